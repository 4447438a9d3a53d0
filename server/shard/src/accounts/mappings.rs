//! The subject mappings of all accounts, prepared for look-up.

use crate::auth::account_policy::{Destination, SubjectMapping};
use crate::base::ids::AccountId;
use crate::base::random::Random;
use crate::budget::steps::{MEMBER_STEPS, steps_of_rules};
use ringbolt_protocol::subject::{is_literal, matches};
use ringbolt_protocol::transform::Transform;
use std::collections::BTreeMap;

#[derive(Default, Debug)]
pub struct Mappings(BTreeMap<AccountId, Table>);

#[derive(Debug)]
pub struct Table {
    /// Sorted by source.
    literals: Vec<Rule>,
    /// The most specific first.
    wildcards: Vec<Rule>,
}

#[derive(Debug)]
pub struct Rule {
    source: String,
    destinations: Vec<(Destination, Transform)>,
}

impl Mappings {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn of(&self, account: AccountId) -> Option<&Table> {
        self.0.get(&account)
    }

    pub fn replace(&mut self, account: AccountId, mappings: &[SubjectMapping]) {
        if mappings.is_empty() {
            self.0.remove(&account);
            return;
        }
        let (mut literals, mut wildcards): (Vec<_>, Vec<_>) =
            mappings.iter().map(Rule::new).partition(|rule| is_literal(&rule.source));
        literals.sort_by(|one, other| one.source.cmp(&other.source));
        let breadth = |token: &str| ["*", ">"].iter().position(|&wildcard| wildcard == token);
        wildcards.sort_by_cached_key(|rule| rule.source.split('.').map(breadth).collect::<Vec<_>>());
        self.0.insert(account, Table { literals, wildcards });
    }
}

impl Table {
    pub fn sources(&self) -> impl Iterator<Item = &String> {
        self.literals.iter().chain(&self.wildcards).map(|rule| &rule.source)
    }

    /// The cost of [`Table::find`].
    pub fn steps(&self, subject: &str) -> usize {
        steps_of_rules(1 + self.wildcards.len(), subject.len())
    }

    pub fn find(&self, subject: &str) -> Option<&Rule> {
        match self.literals.binary_search_by(|rule| rule.source.as_str().cmp(subject)) {
            Ok(index) => Some(&self.literals[index]),
            Err(_) => self.wildcards.iter().find(|rule| matches(&rule.source, subject)),
        }
    }
}

impl Rule {
    fn new(SubjectMapping { source, destinations }: &SubjectMapping) -> Rule {
        let prepare = |own: &Destination| (own.clone(), own.transform(source).expect("it was validated"));
        Rule { source: source.clone(), destinations: destinations.iter().map(prepare).collect() }
    }

    pub fn steps(&self) -> usize {
        MEMBER_STEPS + self.destinations.len()
    }

    /// Draws a destination. The share that the weights leave keeps its subject, unless the source is one of
    /// the destinations. Then that share is dropped, and the result is `None`.
    pub fn apply(&self, subject: &str, cluster: &str, random: &mut Random) -> Option<String> {
        let is_scoped = self.destinations.iter().any(|(own, _)| own.cluster == cluster);
        let scope = if is_scoped { cluster } else { "" };
        let (mut draw, mut keeps_rest) = (random.below(100), true);
        for (destination, transform) in self.destinations.iter().filter(|(own, _)| own.cluster == scope) {
            let Some(left) = draw.checked_sub(destination.weight.into()) else {
                transform.reseed(random.number());
                return transform.apply(subject);
            };
            draw = left;
            keeps_rest &= destination.subject != self.source;
        }
        keeps_rest.then(|| subject.to_owned())
    }
}

//! Restates a user's rules for the task requests that an import offers under other subjects.
//!
//! A rule about tasks covers more than its subject, such as other verbs and the answer to an open wait. All
//! of that is written for `$TASKAPI`. So the rules follow the imports into the account that has the tasks,
//! and the same checks apply there.

use super::imports::{DEPTH_MAX, Imports};
use crate::auth::{AccountLink, LinkKind, Rule, Rules};
use crate::base::ids::AccountId;
use crate::base::task_requests::is_task_request;

/// A publish as it arrives at another account's tasks, and its user's rules in the subjects of that account.
pub struct RenamedRequest {
    pub subject: String,
    pub rules: Rules,
}

impl Imports {
    /// The task requests that a publish becomes.
    pub fn renamed_requests(&self, account: AccountId, subject: &str, rules: &Rules) -> Vec<RenamedRequest> {
        let mut found = Vec::new();
        self.follow((account, subject), rules, DEPTH_MAX, &mut found);
        found
    }

    fn follow(&self, from: (AccountId, &str), rules: &Rules, depth: usize, found: &mut Vec<RenamedRequest>) {
        let (account, subject) = from;
        for link in self.services_of(account).filter(|_| depth > 0) {
            let Some(subject) = link.map(subject) else { continue };
            let to = AccountId(link.to);
            let leads_on = to != account && self.has_services(to);
            if !leads_on && !is_task_request(&subject) {
                continue;
            }
            let rules = restated(rules, self.services_of(account).filter(|other| other.to == link.to));
            if leads_on {
                self.follow((to, &subject), &rules, depth - 1, found);
            }
            found.extend(is_task_request(&subject).then_some(RenamedRequest { subject, rules }));
        }
    }

    /// The rules, and what they say about the task requests that the account imports under other subjects.
    pub fn with_renamed_rules(&self, account: AccountId, rules: &Rules) -> Rules {
        let renames = |link: &&AccountLink| {
            !is_task_request(&link.pattern) && link.image_of(">").is_some_and(|all| is_task_request(&all))
        };
        let mut all = restated(rules, self.services_of(account).filter(renames));
        all.allow.iter_mut().for_each(|allow| allow.extend(rules.allow.iter().flatten().cloned()));
        all.deny.extend_from_slice(&rules.deny);
        all
    }

    /// Whether an account imports any service.
    pub fn has_services(&self, account: AccountId) -> bool {
        self.services_of(account).next().is_some()
    }

    fn services_of(&self, account: AccountId) -> impl Iterator<Item = &AccountLink> + Clone {
        self.of(account).iter().filter(|link| link.kind == LinkKind::Service)
    }
}

fn restated<'a>(rules: &Rules, links: impl Iterator<Item = &'a AccountLink> + Clone) -> Rules {
    let restate = |rules: &Vec<Rule>| {
        let patterns =
            rules.iter().flat_map(|rule| links.clone().filter_map(|link| link.image_of(&rule.pattern)));
        patterns.map(|pattern| Rule { pattern, group: None }).collect()
    };
    Rules { allow: rules.allow.as_ref().map(restate), deny: restate(&rules.deny) }
}

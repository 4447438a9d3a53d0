//! The permissions of one direction of a link.

use super::reports::Role;
use crate::auth::{Rule, Rules};
use crate::base::reserved::{LOOP_PREFIX, MQTT_PEERS, denies_subject_or_original};
use crate::base::task_requests::is_task_request;
use ringbolt_protocol::nats::link::SubjectPermission;
use ringbolt_protocol::subject::{covers, matches, overlap};
use serde::{Deserialize, Serialize};

/// Replies that servers generate, which permissions cannot name. The rules apply to the messages in the
/// frames of MQTT stores.
const EXEMPT_SUBJECTS: [&str; 5] = ["_R_.", "$JS.ACK.", "_GR_.", "$GR.", MQTT_PEERS];
const EXEMPT_INTEREST: [&str; 4] = [LOOP_PREFIX, "_GR_.", "$GR.", MQTT_PEERS];

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Filter(pub Rules);

impl Filter {
    pub fn from_wire(permission: &SubjectPermission) -> Filter {
        let allow = permission.allow.as_deref().map(|texts| parse(texts).collect());
        Filter(Rules { allow, deny: Vec::new() }).denying(&permission.deny)
    }

    pub fn to_wire(rules: &Rules) -> SubjectPermission {
        let text = |rule: &Rule| match &rule.group {
            Some(group) => format!("{} {group}", rule.pattern),
            None => rule.pattern.clone(),
        };
        let texts = |rules: &Vec<Rule>| rules.iter().map(text).collect();
        SubjectPermission { allow: rules.allow.as_ref().map(texts), deny: texts(&rules.deny) }
    }

    pub fn denying(mut self, patterns: &[String]) -> Filter {
        self.0.deny.extend(parse(patterns));
        self
    }

    pub fn has_rules(&self) -> bool {
        self.0.allow.is_some() || !self.0.deny.is_empty()
    }

    /// The cost of a check.
    #[inline]
    pub fn steps(&self) -> usize {
        self.0.count()
    }

    #[inline]
    pub fn allows(&self, subject: &str) -> bool {
        self.0.allow.is_none() && self.0.deny.is_empty() || self.allows_by_rules(subject)
    }

    #[inline(never)]
    fn allows_by_rules(&self, subject: &str) -> bool {
        let applies = |rule: &Rule| matches(&rule.pattern, subject);
        self.0.allow.as_ref().is_none_or(|rules| rules.iter().any(applies))
            && !self.0.deny.iter().any(|rule| rule.group.is_none() && denies(rule, subject))
            && !(is_task_request(subject) && self.0.bars_task_request(subject))
            || EXEMPT_SUBJECTS.iter().any(|prefix| subject.starts_with(prefix))
    }

    /// Whether the rules allow a message for a queue group or for plain interest, without exemptions.
    pub fn allows_strictly(&self, subject: &str, group: Option<&str>) -> bool {
        let applies = |rule: &Rule| matches(&rule.pattern, subject) && names_group(rule, group);
        self.0.allow.as_ref().is_none_or(|rules| rules.iter().any(applies))
            && !self.0.deny.iter().any(|rule| denies(rule, subject) && names_group(rule, group))
    }

    /// As in nats-server, a leaf link also carries interest that is wider than its permissions.
    pub fn allows_interest(&self, pattern: &str, group: Option<&str>, role: Role) -> bool {
        let fits = if role == Role::Route { matches } else { overlap };
        let allows = |rule: &Rule| fits(&rule.pattern, pattern) && names_group(rule, group);
        self.0.allow.as_ref().is_none_or(|rules| rules.iter().any(allows))
            && !self.0.deny.iter().any(|rule| covers(&rule.pattern, pattern) && names_group(rule, group))
            || EXEMPT_INTEREST.iter().any(|prefix| pattern.starts_with(prefix))
    }
}

fn parse(texts: &[String]) -> impl Iterator<Item = Rule> {
    texts.iter().filter_map(|text| Rule::parse(text))
}

fn denies(rule: &Rule, subject: &str) -> bool {
    denies_subject_or_original(subject, |text| matches(&rule.pattern, text))
}

fn names_group(rule: &Rule, group: Option<&str>) -> bool {
    rule.group.as_deref().is_none_or(|wanted| group.is_some_and(|name| matches(wanted, name)))
}

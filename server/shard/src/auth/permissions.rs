//! Publish and subscribe permissions.

use crate::base::reserved::{DEAD_LETTERS, denies_subject_or_original};
use crate::base::task_requests::is_task_request;
use ringbolt_protocol::mqtt::sparkplug::CERTIFICATES;
use ringbolt_protocol::subject::{Pattern, Subject, covers, overlap};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Permissions {
    pub publish: Rules,
    pub subscribe: Rules,
    /// Allows replies to received requests, regardless of `publish`.
    pub responses: Option<Responses>,
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Rules {
    /// `None` allows everything.
    pub allow: Option<Vec<Rule>>,
    pub deny: Vec<Rule>,
}

/// A subject pattern, optionally restricted to a queue group.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Rule {
    pub pattern: String,
    /// A name, or a pattern of names.
    pub group: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Responses {
    /// Replies per request. `None` is unlimited.
    pub messages_max: Option<u32>,
    /// Time allowed after the request. `None` is unlimited.
    pub nanos_max: Option<u64>,
}

/// The two names of a queue group that rules apply to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GroupName<'a> {
    /// The base name. Deny rules use it, so that options cannot bypass them.
    pub own: &'a str,
    /// The name with the options that make it a distinct group. Allow rules use it.
    pub whole: &'a str,
}

impl<'a> GroupName<'a> {
    pub fn plain(name: &'a str) -> GroupName<'a> {
        GroupName { own: name, whole: name }
    }
}

impl Rule {
    /// `pattern`, or `pattern group`. `None` if it is neither.
    pub fn parse(text: &str) -> Option<Rule> {
        let mut words = text.split_ascii_whitespace();
        let pattern = words.next()?;
        let group = words.next();
        Pattern::relaxed(pattern.as_bytes()).ok()?;
        words.next().is_none().then(|| Rule { pattern: pattern.to_owned(), group: group.map(str::to_owned) })
    }

    fn matches(&self, text: &str) -> bool {
        matches(&self.pattern, text)
    }

    /// Whether the rule, as an allow rule, applies to a plain subscription or to a member of this group.
    fn admits(&self, group: Option<GroupName<'_>>) -> bool {
        self.group.as_ref().is_none_or(|wanted| group.is_some_and(|name| matches(wanted, name.whole)))
    }

    /// Whether some subject matches both, or `pattern` matches a dead letter or a Sparkplug certificate of
    /// one of the rule's subjects.
    fn overlaps(&self, pattern: &str) -> bool {
        let overlaps_dead_letters = |original: &str| overlap(&format!("{DEAD_LETTERS}*.{original}"), pattern);
        let overlaps_certificates = || {
            let certificates = format!("{CERTIFICATES}{}", self.pattern);
            overlap(&certificates, pattern) || overlaps_dead_letters(&certificates)
        };
        overlap(&self.pattern, pattern)
            || pattern.starts_with(['$', '*', '>'])
                && (overlaps_dead_letters(&self.pattern)
                    || overlaps_dead_letters("$DLQ.*.>")
                    || overlap(&self.pattern, "spBv1//0.>") && overlaps_certificates())
    }
}

/// Text with empty tokens matches nothing.
fn matches(pattern: &str, text: &str) -> bool {
    // Fast rejection: most rules differ in their last byte or before their first wildcard.
    let is_wild = |letter: u8| letter == b'*' || letter == b'>';
    if pattern
        .bytes()
        .next_back()
        .is_some_and(|last| !is_wild(last) && text.bytes().next_back() != Some(last))
    {
        return false;
    }
    let first = pattern.bytes().zip(text.bytes()).find(|&(wanted, given)| wanted != given || is_wild(wanted));
    first.is_none_or(|(wanted, _)| is_wild(wanted)) && matches_by_tokens(pattern, text)
}

#[inline(never)]
fn matches_by_tokens(pattern: &str, text: &str) -> bool {
    match (Pattern::relaxed(pattern.as_bytes()), Subject::relaxed(text.as_bytes())) {
        (Ok(pattern), Ok(subject)) => pattern.matches(&subject),
        _ => false,
    }
}

impl Responses {
    /// The defaults of nats-server.
    pub const DEFAULT: Responses = Responses { messages_max: Some(1), nanos_max: Some(120_000_000_000) };
}

impl Rules {
    fn all(&self) -> impl Iterator<Item = &Rule> {
        self.allow.iter().flatten().chain(&self.deny)
    }

    pub fn count(&self) -> usize {
        self.allow.as_ref().map_or(0, Vec::len) + self.deny.len()
    }

    /// Whether these rules may refuse something that `before` allowed.
    pub fn narrow(&self, before: &Rules) -> bool {
        let lacks =
            |rules: &[Rule], of: &[Rule]| !BTreeSet::from_iter(rules).is_superset(&BTreeSet::from_iter(of));
        let allows_less = |allow: &Vec<Rule>| before.allow.as_ref().is_none_or(|before| lacks(allow, before));
        lacks(&before.deny, &self.deny) || self.allow.as_ref().is_some_and(allows_less)
    }
}

impl Permissions {
    /// Permissions that deny everything.
    pub fn nothing() -> Permissions {
        let none = Rules { allow: Some(Vec::new()), deny: Vec::new() };
        Permissions { publish: none.clone(), subscribe: none, responses: None }
    }

    /// Approximate memory use.
    pub fn own_bytes(&self) -> usize {
        let of =
            |rule: &Rule| size_of::<Rule>() + rule.pattern.len() + rule.group.as_ref().map_or(0, String::len);
        size_of::<Permissions>() + self.publish.all().chain(self.subscribe.all()).map(of).sum::<usize>()
    }

    pub fn may_publish(&self, subject: &str) -> bool {
        if is_task_request(subject) {
            return self.may_request_task(subject);
        }
        let allowed =
            self.publish.allow.as_ref().is_none_or(|rules| rules.iter().any(|rule| rule.matches(subject)));
        allowed && !self.denies_publish(subject)
    }

    pub(crate) fn denies_publish(&self, subject: &str) -> bool {
        self.publish.deny.iter().any(|rule| rule.matches(subject))
    }

    /// Allow rules with a group take precedence for queue subscriptions on their subject. A deny rule without
    /// a group applies to all groups.
    pub fn may_subscribe(&self, pattern: &str, group: Option<GroupName<'_>>) -> bool {
        let allows = |rules: &[Rule]| {
            let fitting = || rules.iter().filter(|rule| rule.matches(pattern));
            let of_groups = || fitting().filter_map(|rule| rule.group.as_deref());
            match group {
                Some(name) if of_groups().next().is_some() => {
                    of_groups().any(|wanted| matches(wanted, name.whole))
                }
                _ => fitting().any(|rule| rule.group.is_none()),
            }
        };
        self.subscribe.allow.as_deref().is_none_or(allows)
            && self.may_receive(pattern, group.map(|name| name.own))
            && !self.task_observer().is_denied_queue(pattern)
    }

    /// Whether an allow rule covers a subject, or every subject of a pattern.
    pub(crate) fn allows_all_of(&self, pattern: &str, group: Option<GroupName<'_>>) -> bool {
        let allows = |rule: &Rule| covers(&rule.pattern, pattern) && rule.admits(group);
        self.subscribe.allow.as_ref().is_none_or(|rules| rules.iter().any(allows))
    }

    /// Whether deliveries must be filtered, because the wildcard overlaps a deny rule or exceeds an allow
    /// rule, or because they may show tasks that are hidden from the user.
    pub fn filters(&self, pattern: Pattern<'_>) -> bool {
        let text = pattern.as_str();
        pattern.has_wildcard()
            && (self.subscribe.deny.iter().any(|rule| rule.overlaps(text)) || self.exceeds_allow_rule(text))
            || self.task_observer().filters(text)
    }

    /// The subscribe rules that can matter for the deliveries to a pattern.
    pub(crate) fn rules_for(&self, pattern: &str) -> Rules {
        let relevant =
            |rules: &[Rule]| Vec::from_iter(rules.iter().filter(|rule| rule.overlaps(pattern)).cloned());
        Rules { allow: self.subscribe.allow.as_deref().map(relevant), deny: relevant(&self.subscribe.deny) }
    }

    /// Whether a permitted subscription to `pattern` may receive a subject that it matches.
    #[inline(always)]
    pub(crate) fn lets_through(&self, pattern: &str, subject: &str, group: Option<GroupName<'_>>) -> bool {
        self.may_receive(subject, group.map(|name| name.own))
            && (!pattern.ends_with('>') || self.allows_all_of(subject, group))
    }

    /// A subscription is matched like a subject, so the rule `a.*` admits the wider `a.>`.
    fn exceeds_allow_rule(&self, pattern: &str) -> bool {
        let mut admitting = self.subscribe.allow.iter().flatten().filter(|rule| rule.matches(pattern));
        pattern.ends_with('>')
            && admitting.any(|rule| {
                !covers(&rule.pattern, pattern)
                    && !self.allows_all_of(pattern, rule.group.as_deref().map(GroupName::plain))
            })
    }

    /// Whether no deny rule matches a subscription or a delivery, or the original subject of a dead letter.
    pub fn may_receive(&self, subject: &str, group: Option<&str>) -> bool {
        !self.subscribe.deny.iter().any(|rule| {
            denies_subject_or_original(subject, |text| rule.matches(text))
                && match (&rule.group, group) {
                    (None, _) => true,
                    (Some(wanted), Some(name)) => matches(wanted, name),
                    (Some(_), None) => false,
                }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(allow: Option<&[&str]>, deny: &[&str]) -> Rules {
        let parse = |texts: &[&str]| texts.iter().map(|text| Rule::parse(text).expect("a rule")).collect();
        Rules { allow: allow.map(parse), deny: parse(deny) }
    }

    #[test]
    fn publishing_needs_an_allow_and_no_deny() {
        let permissions =
            Permissions { publish: rules(Some(&["a.>", "b"]), &["a.secret.*"]), ..Permissions::default() };
        for (subject, allowed) in [
            ("a.b", true),
            ("b", true),
            ("a", false),
            ("c", false),
            ("a.secret.x", false),
            ("a.secret", true),
        ] {
            assert_eq!(permissions.may_publish(subject), allowed, "{subject}");
        }
        assert!(Permissions::default().may_publish("anything"));
    }

    #[test]
    fn a_rule_for_a_group_is_about_that_group() {
        let permissions = Permissions {
            subscribe: rules(Some(&["a", "b v1", "b v2.*"]), &["c", "a bad"]),
            ..Permissions::default()
        };
        for (pattern, group, allowed) in [
            ("a", None, true),
            ("a", Some("any"), true),
            ("a", Some("bad"), false),
            ("b", None, false),
            ("b", Some("v1"), true),
            ("b", Some("v2.x"), true),
            ("b", Some("v3"), false),
            ("c", None, false),
        ] {
            assert_eq!(
                permissions.may_subscribe(pattern, group.map(GroupName::plain)),
                allowed,
                "{pattern} {group:?}"
            );
        }
    }

    #[test]
    fn a_group_with_a_key_is_another_one_and_shares_what_is_denied() {
        let keyed = |own, whole| Some(GroupName { own, whole });
        for (allow, deny, allowed) in [
            (Some(&["a g"][..]), &[][..], false),
            (Some(&["a g;ack;key=K"]), &[], true),
            (Some(&["a *"]), &[], true),
            (Some(&["a"]), &[], true),
            (Some(&["a g;ack;key=K"]), &["a g"], false),
            (None, &["a g"], false),
            (None, &["a other"], true),
        ] {
            let permissions = Permissions { subscribe: rules(allow, deny), ..Permissions::default() };
            let found = permissions.may_subscribe("a", keyed("g", "g;ack;key=K"));
            assert_eq!(found, allowed, "{allow:?} but {deny:?}");
        }
    }

    #[test]
    fn what_is_denied_without_a_group_is_denied_to_every_group() {
        // Results from nats-server 2.15.1: allow rules, deny rules, the subscription, and whether it is
        // permitted.
        for (allow, deny, (pattern, group), allowed) in [
            (None, &["a", "a bad"][..], ("a", Some("ok")), false),
            (None, &["a", "a bad"], ("a", Some("bad")), false),
            (None, &["a", "a bad"], ("a", None), false),
            (None, &["a", "a bad"], ("b", Some("bad")), true),
            (None, &["a.*", "> q"], ("a.b", Some("s")), false),
            (None, &["a.*", "> q"], ("a.>", Some("s")), false),
            (None, &["a.*", "> q"], ("b", Some("s")), true),
            (None, &["a *"], ("a", Some("s")), false),
            (None, &["a *"], ("a", None), true),
            (None, &["a q.*"], ("a", Some("q.x")), false),
            (None, &["a q.*"], ("a", Some("q")), true),
            // Once a group rule matches the subject, other rules do not admit other groups.
            (Some(&["a", "a ok"][..]), &["zz"], ("a", Some("other")), false),
            (Some(&["a", "a ok"]), &["zz"], ("a", Some("ok")), true),
            (Some(&["a", "a ok"]), &["zz"], ("a", None), true),
            (Some(&["> r", "a *"]), &["> q", "*"], ("a", Some("r")), false),
        ] {
            let permissions = Permissions { subscribe: rules(allow, deny), ..Permissions::default() };
            let found = permissions.may_subscribe(pattern, group.map(GroupName::plain));
            assert_eq!(found, allowed, "{allow:?} but {deny:?}: {pattern} {group:?}");
        }
    }

    #[test]
    fn a_wildcard_gets_nothing_of_what_is_denied() {
        let permissions =
            Permissions { subscribe: rules(None, &["a.secret", "b q"]), ..Permissions::default() };
        let wild = Pattern::relaxed(b"a.*").expect("a pattern");
        assert!(permissions.may_subscribe("a.*", None) && permissions.filters(wild));
        assert!(!permissions.may_subscribe("a.secret", None));
        assert!(permissions.may_receive("a.b", None) && !permissions.may_receive("a.secret", None));
        assert!(permissions.may_receive("b", None) && !permissions.may_receive("b", Some("q")));
    }

    #[test]
    fn a_rule_is_a_pattern_and_perhaps_a_group() {
        assert_eq!(Rule::parse("a.* g").and_then(|rule| rule.group), Some("g".to_owned()));
        for wrong in ["", "a..b", "a b c"] {
            assert_eq!(Rule::parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn deny_rules_apply_to_the_original_subject_of_a_dead_letter() {
        let permissions =
            Permissions { subscribe: rules(None, &["secret.>", "b q"]), ..Permissions::default() };
        let filters = |text: &str| permissions.filters(Pattern::new(text.as_bytes()).expect("a pattern"));
        assert!(["$DLQ.>", "*.*.secret.x", "$DLQ.*.$DLQ.*.secret.x"].into_iter().all(filters));
        assert!(!["$DLQ.*.open.>", "$DLQ.*.open", "open.>"].into_iter().any(filters));
        assert!(!permissions.may_subscribe("$DLQ.expired.secret.x", None));
        assert!(!permissions.may_receive("$DLQ.rejected.$DLQ.expired.secret.x", None));
        assert!(permissions.may_receive("$DLQ.rejected.b", None));
        assert!(!permissions.may_receive("$DLQ.rejected.b", Some("q")));
    }
}

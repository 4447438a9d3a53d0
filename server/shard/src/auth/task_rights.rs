//! Permissions for task requests.
//!
//! A caller's verb is granted by an allow rule under `$TASKAPI.`, or by one that allows everything. The verbs
//! of workers follow from the right to work. A rule for the streams of tasks grants no verb, but one that
//! denies them also denies the verbs that use them, unless an allow rule names the request. Otherwise a
//! request would get around a rule such as `$JS.API.>`.
//!
//! A deny rule covers more than its subject: the verbs with the same effect here, and the other ways to name
//! a task in `task_visibility`.

use super::permissions::{GroupName, Permissions, Rule, Rules};
use crate::base::task_requests::{GET_RECORD, group_of, is_task_request, split_request};
use ringbolt_protocol::subject::{matches, overlap};
use ringbolt_streams::group_protocol::GROUP_CONSUMER;
use ringbolt_streams::task_protocol::{
    JOBS, QUEUES, SUBMISSION_PATTERN as SUBMISSIONS, Verb, is_capability, queue_stream,
};
use std::collections::BTreeSet;

const DESCRIBE_RECORDS: &str = "$JS.API.STREAM.INFO.TASKS";
const DELETE_RECORD: &str = "$JS.API.STREAM.MSG.DELETE.TASKS";
const PURGE_RECORDS: &str = "$JS.API.STREAM.PURGE.TASKS";
const ALL_JOBS: &str = "$TASK.job.>";
const CHANGE_ANY_QUEUE: &str = "$JS.API.CONSUMER.CREATE.*.members";
const GET_OUTPUT: &str = "$JS.API.STREAM.MSG.GET.TASK_OUTPUT";
const GET_SCHEDULE: &str = "$JS.API.STREAM.MSG.GET.TASK_SCHEDULES";
const DELETE_SCHEDULE: &str = "$JS.API.STREAM.MSG.DELETE.TASK_SCHEDULES";
const SIGNALS: &str = "$TASK.state.*.signal.*";
const ENDS: &str = "$TASK.state.*.final";

/// The subjects that stand for the effect of a verb on the streams, where `*` is any token. `None` for the
/// verbs of workers, and for a request that is refused anyway.
fn equivalents(verb: Verb, capability: &str) -> Option<Vec<String>> {
    let job = format!("{JOBS}{capability}");
    let change = format!("$JS.API.CONSUMER.CREATE.{}.{GROUP_CONSUMER}", queue_stream(capability));
    let subjects: &[&str] = match verb {
        Verb::Get | Verb::Wait | Verb::Inspect => &[GET_RECORD],
        Verb::Delete if capability.is_empty() => {
            &[GET_RECORD, ENDS, DELETE_RECORD, PURGE_RECORDS, DELETE_SCHEDULE, ALL_JOBS, CHANGE_ANY_QUEUE]
        }
        Verb::Delete => &[GET_RECORD, ENDS, DELETE_RECORD, PURGE_RECORDS, DELETE_SCHEDULE, &change],
        Verb::List => &[DESCRIBE_RECORDS, GET_RECORD],
        Verb::Output => &[GET_RECORD, GET_OUTPUT],
        Verb::Schedules => &[GET_RECORD, GET_SCHEDULE],
        _ if !is_capability(capability) => return None,
        Verb::Cancel => &[GET_RECORD, ENDS],
        Verb::Submit | Verb::Call => &[DESCRIBE_RECORDS, GET_RECORD, ENDS, SUBMISSIONS, &job],
        Verb::Retry => &[DESCRIBE_RECORDS, GET_RECORD, ENDS, SUBMISSIONS, &job, DELETE_RECORD],
        Verb::Signal => &[GET_RECORD, ENDS, SIGNALS],
        Verb::Schedule => &[DESCRIBE_RECORDS, GET_RECORD, ENDS, SUBMISSIONS, &job, DELETE_SCHEDULE],
        Verb::Unschedule => &[DELETE_SCHEDULE],
        Verb::Configure => &[DESCRIBE_RECORDS, &change],
        Verb::Resume | Verb::Checkpoint | Verb::Children | Verb::Write | Verb::Cut => return None,
    };
    Some(subjects.iter().map(|&subject| subject.to_owned()).collect())
}

/// Whether a rule is about task requests, and matches this one.
fn names(rule: &Rule, request: &str) -> bool {
    is_task_request(&rule.pattern) && matches(&rule.pattern, request)
}

impl Rules {
    fn allows_subject(&self, subject: &str) -> bool {
        self.allow.as_ref().is_none_or(|rules| rules.iter().any(|rule| matches(&rule.pattern, subject)))
    }

    pub(super) fn permits(&self, subject: &str) -> bool {
        self.allows_subject(subject) && !self.denies_any_of(subject)
    }

    fn denies_any_of(&self, pattern: &str) -> bool {
        self.deny.iter().any(|rule| overlap(&rule.pattern, pattern))
    }

    fn grants_by_name(&self, request: &str) -> bool {
        self.allow.iter().flatten().any(|rule| names(rule, request))
    }

    fn denies_by_name(&self, request: &str) -> bool {
        self.deny.iter().any(|rule| names(rule, request))
    }

    /// Whether a rule that does not match a request grants it, or one that is not about task requests.
    fn grants_otherwise(&self, request: &str, verb: Verb) -> bool {
        let Some(rules) = &self.allow else { return true };
        let is_catch_all = |rule: &&Rule| rule.pattern.trim_start_matches("*.") == ">";
        match verb {
            Verb::Delete => {
                let (_, capability) = split_request(request).unwrap_or_default();
                self.deletable_capabilities().iter().flatten().any(|own| matches(own, capability))
            }
            // A user that may read all inputs and results needs no further rule.
            Verb::Inspect => self.allows_subject(GET_RECORD),
            _ => rules.iter().filter(is_catch_all).any(|rule| matches(&rule.pattern, request)),
        }
    }

    /// Whether an allow rule grants a request without a wildcard for its verb.
    fn grants_verb(&self, request: &str, verb: Verb) -> bool {
        let has_verb =
            |rule: &Rule| split_request(&rule.pattern).is_some_and(|(named, _)| named == verb.name());
        self.allow.iter().flatten().any(|rule| has_verb(rule) && names(rule, request))
    }

    /// Whether an allow rule under `$TASKAPI.` grants a caller's request.
    fn grants(&self, request: &str, verb: Verb) -> bool {
        if verb.needs_own_rule() { self.grants_verb(request, verb) } else { self.grants_by_name(request) }
    }

    /// Whether the subject is a task request that a deny rule for another subject forbids.
    #[cold]
    pub(crate) fn bars_task_request(&self, subject: &str) -> bool {
        let Some((verb, capability)) = Verb::of(subject).filter(|_| !self.deny.is_empty()) else {
            return false;
        };
        if !capability.is_empty() && self.denies_any_of(&format!("{JOBS}{capability}")) {
            return true;
        }
        if !capability.is_empty() && self.denied_capabilities(verb).any(|denied| matches(denied, capability))
        {
            return true;
        }
        !self.grants(subject, verb)
            && equivalents(verb, capability).iter().flatten().any(|other| self.denies_any_of(other))
    }
}

impl Permissions {
    #[cold]
    #[inline(never)]
    pub(super) fn may_request_task(&self, subject: &str) -> bool {
        let rules = &self.publish;
        let Some((verb, capability)) = Verb::of(subject) else { return rules.permits(subject) };
        let is_granted = if !verb.is_of_worker() || !is_capability(capability) {
            rules.grants(subject, verb) || rules.grants_otherwise(subject, verb)
        } else if self.may_work_on(capability) {
            // Like its acks, a worker's requests need no publish permission.
            return !rules.denies_by_name(subject);
        } else {
            // A rule such as `$TASKAPI.*.echo` must not let a submitter forge checkpoints and output.
            rules.grants_verb(subject, verb)
        };
        is_granted && !self.denies_publish(subject) && !rules.bars_task_request(subject)
    }

    /// Whether the user may tie a task of the capability `child` to one of `parent`. That holds up the
    /// parent, and lets its worker read the child's result.
    pub(crate) fn may_add_child(&self, parent: &str, child: &str) -> bool {
        let may = |verb: Verb, name: &str| self.may_request_task(&verb.subject(name));
        is_capability(parent)
            && may(Verb::Children, parent)
            && (may(Verb::Wait, child) || may(Verb::Call, child))
    }

    /// Whether the server may create streams and write records for this user as a worker. If no rule names
    /// the job subject, a deny rule for the records still keeps the user from tasks.
    pub(crate) fn may_work_on(&self, capability: &str) -> bool {
        let job = format!("{JOBS}{capability}");
        let own = &group_of(capability);
        let whole = &format!("{own};ack;durable");
        let names_job = |rule: &Rule| rule.pattern.starts_with("$TASK.") && matches(&rule.pattern, &job);
        let is_named = self.subscribe.allow.iter().flatten().any(names_job)
            || self.publish.grants_by_name(&Verb::Configure.subject(capability));
        let is_barred = [DESCRIBE_RECORDS, ENDS].iter().any(|other| self.publish.denies_any_of(other));
        self.may_subscribe(&job, Some(GroupName { own, whole })) && (is_named || !is_barred)
    }

    /// The requests that the user may not send, although it may publish to the subjects that stand for them.
    /// Version 0.6.0 took that for a grant. `*` stands for each capability that no rule names.
    pub fn withdrawn_task_requests(&self) -> BTreeSet<String> {
        const OTHER: &str = "_other_";
        let rules = &self.publish;
        let named = rules.allow.iter().flatten().filter_map(|rule| {
            let queue = || rule.pattern.split('.').find_map(|token| token.strip_prefix(QUEUES));
            let name = rule.pattern.strip_prefix(JOBS).or_else(queue)?;
            Some(name.replace('~', ".").replace(['*', '>'], OTHER))
        });
        let capabilities = BTreeSet::from_iter(named.chain([String::new(), OTHER.to_owned()]));
        let mut withdrawn = BTreeSet::new();
        for &verb in Verb::ALL.iter().filter(|verb| !verb.needs_own_rule()) {
            for capability in &capabilities {
                let Some(subjects) = equivalents(verb, capability) else { continue };
                let allowed = subjects.iter().filter(|other| rules.allows_subject(other)).count();
                let needed = if matches!(verb, Verb::Output | Verb::Schedules) { 1 } else { subjects.len() };
                let request = verb.subject(capability);
                let is_denied = self.denies_publish(&request) || rules.bars_task_request(&request);
                if allowed >= needed && !is_denied && !self.may_request_task(&request) {
                    withdrawn.insert(request.replace(OTHER, "*"));
                }
            }
        }
        withdrawn
    }

    /// Whether the subject is that of `configure`, and the user may send it without options.
    pub(crate) fn may_prepare_queue(&self, subject: &str) -> bool {
        let Some((Verb::Configure, capability)) = Verb::of(subject) else { return false };
        is_capability(capability) && self.may_work_on(capability) && !self.publish.denies_by_name(subject)
    }
}

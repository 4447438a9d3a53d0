//! Permissions for task requests.
//!
//! An allow rule under `$TASKAPI.` grants a verb by itself. Without one, a user has a verb if it may publish
//! to the subjects with which a client could do the same step by step. So rules that were written for those
//! subjects keep their meaning, whether they allow or deny.

use super::permissions::{GroupName, Permissions, Rule, Rules};
use crate::base::task_requests::{GET_RECORD, group_of, is_task_request, split_request};
use ringbolt_protocol::subject::{matches, overlap};
use ringbolt_streams::group_protocol::GROUP_CONSUMER;
use ringbolt_streams::task_protocol::{JOBS, REQUESTS, is_capability, queue_stream};

const DESCRIBE_RECORDS: &str = "$JS.API.STREAM.INFO.TASKS";
const DELETE_RECORD: &str = "$JS.API.STREAM.MSG.DELETE.TASKS";
const SUBMISSIONS: &str = "$TASK.state.*.submitted";
const ENDS: &str = "$TASK.state.*.final";

/// The subjects that a verb stands for, where `*` is any token. `None` for a request that is refused anyway.
fn equivalents(verb: &str, capability: &str) -> Option<Vec<String>> {
    let job = format!("{JOBS}{capability}");
    let change = format!("$JS.API.CONSUMER.CREATE.{}.{GROUP_CONSUMER}", queue_stream(capability));
    let subjects: &[&str] = match verb {
        "get" | "wait" => &[GET_RECORD],
        "list" => &[DESCRIBE_RECORDS, GET_RECORD],
        _ if !is_capability(capability) => return None,
        "cancel" => &[GET_RECORD, ENDS],
        "submit" | "call" => &[DESCRIBE_RECORDS, GET_RECORD, ENDS, SUBMISSIONS, &job],
        "retry" => &[DESCRIBE_RECORDS, GET_RECORD, ENDS, SUBMISSIONS, &job, DELETE_RECORD],
        "configure" => &[DESCRIBE_RECORDS, &change],
        _ => return None,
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

    fn denies_any_of(&self, pattern: &str) -> bool {
        self.deny.iter().any(|rule| overlap(&rule.pattern, pattern))
    }

    fn grants_by_name(&self, request: &str) -> bool {
        self.allow.iter().flatten().any(|rule| names(rule, request))
    }

    /// Whether the subject is a task request that a deny rule for another subject forbids.
    #[cold]
    pub(crate) fn bars_task_request(&self, subject: &str) -> bool {
        let Some((verb, capability)) = split_request(subject).filter(|_| !self.deny.is_empty()) else {
            return false;
        };
        if !capability.is_empty() && self.denies_any_of(&format!("{JOBS}{capability}")) {
            return true;
        }
        !self.grants_by_name(subject)
            && equivalents(verb, capability).iter().flatten().any(|other| self.denies_any_of(other))
    }
}

impl Permissions {
    #[cold]
    #[inline(never)]
    pub(super) fn may_request_task(&self, subject: &str) -> bool {
        let rules = &self.publish;
        let is_implied = || match split_request(subject).and_then(|(verb, name)| equivalents(verb, name)) {
            Some(subjects) => subjects.iter().all(|other| rules.allows_subject(other)),
            None => rules.allows_subject(subject),
        };
        (rules.grants_by_name(subject) || is_implied())
            && !self.denies_publish(subject)
            && !rules.bars_task_request(subject)
    }

    /// Whether the server may create streams and write records for this user as a worker. If no rule names
    /// the job subject, a deny rule for the records still keeps the user from tasks.
    pub(crate) fn may_work_on(&self, capability: &str) -> bool {
        let job = format!("{JOBS}{capability}");
        let own = &group_of(capability);
        let whole = &format!("{own};ack;durable");
        let names_job = |rule: &Rule| rule.pattern.starts_with("$TASK.") && matches(&rule.pattern, &job);
        let is_named = self.subscribe.allow.iter().flatten().any(names_job)
            || self.publish.grants_by_name(&format!("{REQUESTS}configure.{capability}"));
        let is_barred = [DESCRIBE_RECORDS, ENDS].iter().any(|other| self.publish.denies_any_of(other));
        self.may_subscribe(&job, Some(GroupName { own, whole })) && (is_named || !is_barred)
    }

    /// Whether the subject is that of `configure`, and the user may send it without options.
    pub(crate) fn may_prepare_queue(&self, subject: &str) -> bool {
        let Some(("configure", capability)) = split_request(subject) else { return false };
        is_capability(capability)
            && self.may_work_on(capability)
            && !self.publish.deny.iter().any(|rule| names(rule, subject))
    }
}

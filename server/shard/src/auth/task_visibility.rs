//! Which tasks a user may see where no subject names their capability: in the answer to a request by id, in a
//! list, as children, in events, and in the answer to a wait that has outlasted a reload.

use super::permissions::{Permissions, Rule, Rules};
use crate::base::reserved::{
    ACKNOWLEDGEMENT_PATTERN, DEAD_LETTERS, denies_subject_or_original, is_task_input,
};
use crate::base::task_requests::{GET_RECORD, is_task_request, split_request};
use ringbolt_protocol::headers;
use ringbolt_protocol::subject::{matches, overlap};
use ringbolt_streams::task_protocol::{
    CAPABILITY, CURSOR, DENIED, EVENT_PATTERN, EVENTS, JOBS, QUEUES, RECORD_PATTERN, RECORDS, REQUESTS,
    STATE, Verb,
};
use std::collections::BTreeSet;

impl Rule {
    /// The pattern for what follows these tokens in the subjects that the rule matches.
    fn rest_after<'t>(&self, tokens: impl Iterator<Item = &'t str>) -> Option<&str> {
        let mut rest = self.pattern.as_str();
        for token in tokens {
            if rest != ">" {
                (_, rest) = rest.split_once('.').filter(|&(first, _)| first == token || first == "*")?;
            }
        }
        Some(rest)
    }

    /// The pattern of the capabilities for which the rule matches a verb.
    fn capabilities_of(&self, verb: Verb) -> Option<&str> {
        self.rest_after(REQUESTS.split_terminator('.').chain([verb.name()]))
    }

    fn capabilities_of_jobs(&self) -> Option<&str> {
        self.rest_after(JOBS.split_terminator('.'))
    }
}

/// A rule for all capabilities only says that its user sends no such requests, as a monitor does not.
fn singles_out(pattern: &&str) -> bool {
    !matches!(*pattern, ">" | "*" | "*.>")
}

/// These methods are for publish rules.
impl Rules {
    /// The patterns of the capabilities for which a rule denies a verb or its effect.
    pub(super) fn denied_capabilities(&self, verb: Verb) -> impl Iterator<Item = &str> {
        self.deny
            .iter()
            .flat_map(move |rule| verb.denied_with().filter_map(|verb| rule.capabilities_of(verb)))
    }

    fn denied_jobs(&self) -> impl Iterator<Item = &str> {
        self.deny.iter().filter_map(Rule::capabilities_of_jobs).filter(singles_out)
    }

    /// Whether any request may need the header [`DENIED`].
    pub(crate) fn hides_tasks(&self) -> bool {
        let reads = Verb::ALL.iter().filter(|verb| verb.may_omit_capability());
        reads.flat_map(|&verb| self.denied_capabilities(verb)).chain(self.denied_jobs()).next().is_some()
            || self.deletable_capabilities().is_some()
    }

    /// The patterns of the capabilities to which a rule for `$TASKAPI.delete` is limited, because the user
    /// has no other right to the rest. A user that only deletes has no such limit.
    pub(super) fn deletable_capabilities(&self) -> Option<Vec<&str>> {
        let allowed = self.allow.as_ref()?;
        let requests = allowed.iter().filter_map(|rule| split_request(&rule.pattern));
        let (deletions, others): (Vec<_>, Vec<_>) =
            requests.partition(|&(verb, _)| verb == Verb::Delete.name());
        let is_limited = deletions.iter().any(|(_, capabilities)| capabilities.is_empty())
            && deletions.iter().all(|(_, capabilities)| singles_out(capabilities))
            && !others.is_empty()
            && others.iter().all(|(_, capabilities)| !capabilities.is_empty() && singles_out(capabilities))
            && !self.permits(GET_RECORD);
        is_limited.then(|| others.into_iter().map(|(_, capabilities)| capabilities).collect())
    }

    /// The value of [`DENIED`] with which a permitted request goes on, if these rules add anything to it.
    pub(crate) fn denials_for(&self, subject: &str, block: &[u8]) -> Option<String> {
        let (verb, capability) = Verb::of(subject)?;
        let mut unreadable = self.denied_capabilities(Verb::Get);
        let patterns: BTreeSet<&str> = match verb {
            Verb::Delete if capability.is_empty() && self.deletable_capabilities().is_some() => [">"].into(),
            _ if self.deny.is_empty() => return None,
            _ if capability.is_empty() => self.denied_capabilities(verb).chain(self.denied_jobs()).collect(),
            // Its descendants may be of other capabilities.
            Verb::Delete => self.denied_capabilities(verb).chain(self.denied_jobs()).collect(),
            Verb::Children => unreadable.filter(singles_out).collect(),
            // These answer with a task's status, or with the task that has caused a pause.
            Verb::Cancel | Verb::Retry | Verb::Signal | Verb::Configure => {
                [unreadable.find(|own| matches(own, capability))?].into()
            }
            _ => return None,
        };
        // A link's rules add to those of the client behind it.
        let earlier = headers::find(block, DENIED).map(String::from_utf8_lossy);
        let earlier = earlier.iter().flat_map(|text| text.split(' ')).filter(|own| !patterns.contains(own));
        (!patterns.is_empty()).then(|| Vec::from_iter(patterns.iter().copied().chain(earlier)).join(" "))
    }
}

/// The rules of a client or a leaf node, as they apply to what the server publishes about tasks.
#[derive(Clone, Copy)]
pub struct TaskObserver<'a> {
    pub publish: &'a Rules,
    pub subscribe: &'a Rules,
}

impl<'a> TaskObserver<'a> {
    /// The capabilities that a deny rule hides. A rule for the job subject leaves the events to a user that
    /// may read the records, which say more.
    fn denied(self) -> impl Iterator<Item = &'a str> {
        let reads_records = self.publish.permits(GET_RECORD);
        let jobs = self.publish.denied_jobs().filter(move |_| !reads_records);
        self.publish.denied_capabilities(Verb::Get).chain(jobs).filter(singles_out)
    }

    /// Whether an allow rule makes the user a worker of exactly this capability.
    fn is_named_worker(self, capability: &str) -> bool {
        self.subscribe.allow.iter().flatten().any(|rule| rule.pattern.strip_prefix(JOBS) == Some(capability))
    }

    fn is_denied(self, capability: &str) -> bool {
        self.denied().any(|pattern| matches(pattern, capability)) && !self.is_named_worker(capability)
    }

    /// The capabilities for which an allow rule grants some verb.
    fn granted(self) -> impl Iterator<Item = &'a str> {
        let named = self.publish.allow.iter().flatten().filter_map(|rule| split_request(&rule.pattern));
        named.map(|(_, capabilities)| if capabilities.is_empty() { ">" } else { capabilities })
    }

    /// Whether the allow rules give the user some capabilities, and no way to read the others.
    fn is_confined(self) -> bool {
        self.publish.allow.iter().flatten().any(|rule| is_task_request(&rule.pattern))
            && self.granted().all(|pattern| pattern != ">")
            && !self.publish.permits(GET_RECORD)
    }

    fn is_restricted(self) -> bool {
        self.is_confined() || self.denied().next().is_some()
    }

    fn sees_events_of(self, capability: &str) -> bool {
        let worked = self.subscribe.allow.iter().flatten().filter_map(|rule| rule.pattern.strip_prefix(JOBS));
        let is_own = self.granted().chain(worked).any(|pattern| matches(pattern, capability));
        (is_own || !self.is_confined()) && !self.is_denied(capability)
    }

    /// Records and acknowledgements need not name their capability, so a user that is denied one sees none.
    /// A user that may read the stored records could learn nothing more from them.
    fn hides_inputs(self) -> bool {
        self.denied().next().is_some() && !self.publish.permits(GET_RECORD)
    }

    /// Whether a client may watch this message on its way to the server.
    pub fn may_watch(self, subject: &str) -> bool {
        !(is_task_input(subject) && self.hides_inputs())
    }

    /// Like [`TaskObserver::may_watch`], for a leaf link. The queues of other capabilities may be behind it.
    pub fn may_carry(self, subject: &str) -> bool {
        let queue = || subject.split('.').find_map(|token| token.strip_prefix(QUEUES));
        self.may_watch(subject)
            || !subject.starts_with(RECORDS)
                && queue().is_some_and(|name| !self.is_denied(&name.replace('~', ".")))
    }

    /// Whether a subscription may match a message that this user may not see or watch.
    pub fn filters(self, pattern: &str) -> bool {
        let has_letters_of = |denied: &str| overlap(&format!("{DEAD_LETTERS}*.{JOBS}{denied}"), pattern);
        let has_inputs = || overlap(RECORD_PATTERN, pattern) || overlap(ACKNOWLEDGEMENT_PATTERN, pattern);
        pattern.starts_with(['$', '*', '>'])
            && (overlap(EVENT_PATTERN, pattern) && self.is_restricted()
                || has_inputs() && self.hides_inputs()
                || self.denied().any(has_letters_of))
    }

    /// Whether a message is neither an event nor a dead letter of a hidden task. A worker's progress may name
    /// no capability, and is then only for a receiver that `knows_id`.
    #[cold]
    pub fn may_see(self, subject: &str, block: &[u8], knows_id: bool) -> bool {
        if subject.starts_with(EVENTS) {
            return match capability_in(block) {
                Some(capability) => self.sees_events_of(capability),
                None => knows_id || !self.is_restricted(),
            };
        }
        let is_denied_job = |text: &str| text.strip_prefix(JOBS).is_some_and(|own| self.is_denied(own));
        !(subject.starts_with(DEAD_LETTERS)
            && subject.contains(JOBS)
            && denies_subject_or_original(subject, is_denied_job))
    }

    /// Whether a pattern is the job subject of a capability for which all verbs of workers are denied.
    pub(super) fn is_denied_queue(self, pattern: &str) -> bool {
        let Some(capability) = pattern.strip_prefix(JOBS) else { return false };
        let is_denied = |&verb: &Verb| {
            self.publish.denied_capabilities(verb).filter(singles_out).any(|own| matches(own, capability))
        };
        Verb::ALL.iter().filter(|verb| verb.is_of_worker()).all(is_denied)
            && !self.is_named_worker(capability)
    }
}

fn capability_in(block: &[u8]) -> Option<&str> {
    str::from_utf8(headers::find(block, CAPABILITY)?).ok()
}

impl Permissions {
    pub(crate) fn task_observer(&self) -> TaskObserver<'_> {
        TaskObserver { publish: &self.publish, subscribe: &self.subscribe }
    }

    /// Whether the user could ask for the result or the output with these headers. True for other messages.
    pub(crate) fn may_have_task_answer(&self, block: &[u8]) -> bool {
        let Some(capability) = capability_in(block) else { return true };
        let verbs: &[Verb] = match (headers::find(block, CURSOR), headers::find(block, STATE)) {
            (Some(_), _) => &[Verb::Output],
            (None, Some(_)) => &[Verb::Wait, Verb::Call],
            (None, None) => return true,
        };
        verbs.iter().any(|&verb| {
            let mut denied = self.publish.denied_capabilities(verb).chain(self.publish.denied_jobs());
            self.may_publish(&verb.subject(capability))
                || verb.only_reads()
                    && self.may_publish(&verb.subject(""))
                    && !denied.any(|pattern| matches(pattern, capability))
        })
    }
}

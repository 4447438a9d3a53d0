//! The subjects of a schedule, its description, and the check of its authors.

use serde_json::{Value, json};

use crate::base::task_protocol::{Author, CRON, SCHEDULE_SUBJECTS, SERIES, TENANT, decode};
use crate::base::task_relay::header_text;
use crate::base::time::Time;
use crate::context::turn::Turn;
use crate::index::messages::Stored;
use crate::machine::ages::Ages;
use crate::machine::schedule_headers::Schedule;
use crate::stream::tasks::records::job_in;

/// The kinds of messages.
pub const PLAN: &str = "plan";
pub const FIRING: &str = "due";
pub const ZONE: &str = "Nats-Schedule-Time-Zone";
pub const UNREADABLE: &str = "its record is unreadable: create the schedule again";

/// A schedule's `key` is its encoded name, a dot and its capability.
pub fn subject(kind: &str, key: &str) -> String {
    [SCHEDULE_SUBJECTS, kind, ".", key].concat()
}

/// The kind and the key in a subject.
pub fn split(subject: &str) -> Option<(&str, &str)> {
    subject.strip_prefix(SCHEDULE_SUBJECTS)?.split_once('.')
}

/// Why the plan with these headers submits nothing. One without an author always goes on.
pub fn stop_reason(block: &[u8], account: &str, turn: &mut Turn<'_>) -> Option<String> {
    turn.budget.charge_bytes(16 * block.len());
    Author::read_all(block).iter().find_map(|author| turn.host.author_fault(account, author))
}

pub fn capability_of(subject: &str) -> &str {
    split(subject).and_then(|(_, key)| key.split_once('.')).map_or("", |(_, capability)| capability)
}

pub fn tenant_of(plan: Stored<'_>) -> Option<&str> {
    header_text(job_in(plan)?.0, TENANT)
}

pub fn describe(plan: Stored<'_>, ages: Ages, account: &str, turn: &mut Turn<'_>) -> Option<Value> {
    let (block, _) = plan.parts();
    let (name, capability) = split(plan.subject)?.1.split_once('.')?;
    let schedule = Schedule::stored(block, None)?;
    turn.budget.charge(32 + schedule.steps());
    let mut fields = json!({
        "name": decode(name.as_bytes()), "capability": capability, "cron": header_text(block, CRON)?,
        "next": schedule.next(ages.shifted(plan.sequence, plan.time), turn.clock.unix).map(Time),
    });
    if let Some(zone) = header_text(block, ZONE) {
        fields["time_zone"] = zone.into();
    }
    if job_in(plan).is_some_and(|(options, _)| header_text(options, SERIES).is_some()) {
        fields["overlap"] = "skip".into();
    }
    if let Some(tenant) = tenant_of(plan) {
        fields["tenant"] = decode(tenant.as_bytes()).into();
    }
    let authors = Vec::from_iter(Author::read_all(block).into_iter().map(|author| author.user));
    if !authors.is_empty() {
        fields["author"] = authors.join(" via ").into();
    }
    if let Some(why) = stop_reason(block, account, turn) {
        fields["stopped"] = why.into();
        fields.as_object_mut()?.remove("next");
    }
    Some(fields)
}

/// A damaged plan stays in the list, or nobody would learn that its tasks are missing.
pub fn describe_unreadable(subject: &str) -> Option<Value> {
    let (name, capability) = split(subject)?.1.split_once('.')?;
    let name = decode(name.as_bytes());
    Some(json!({ "name": name, "capability": capability, "cron": "", "stopped": UNREADABLE }))
}

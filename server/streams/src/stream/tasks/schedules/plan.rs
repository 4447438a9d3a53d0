//! The subjects of a schedule, and its description.

use serde_json::{Value, json};

use crate::base::task_protocol::{CRON, SCHEDULE_SUBJECTS, decode};
use crate::base::task_relay::header_text;
use crate::base::time::Time;
use crate::context::turn::Turn;
use crate::index::messages::Stored;
use crate::machine::ages::Ages;
use crate::machine::schedule_headers::Schedule;

/// The kinds of messages.
pub const PLAN: &str = "plan";
pub const FIRING: &str = "due";
pub const ZONE: &str = "Nats-Schedule-Time-Zone";

/// A schedule's `key` is its encoded name, a dot and its capability.
pub fn subject(kind: &str, key: &str) -> String {
    [SCHEDULE_SUBJECTS, kind, ".", key].concat()
}

/// The kind and the key in a subject.
pub fn split(subject: &str) -> Option<(&str, &str)> {
    subject.strip_prefix(SCHEDULE_SUBJECTS)?.split_once('.')
}

pub fn describe(plan: Stored<'_>, ages: Ages, turn: &mut Turn<'_>) -> Option<Value> {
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
    Some(fields)
}

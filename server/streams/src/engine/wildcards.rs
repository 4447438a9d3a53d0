//! Handles published subjects that contain a wildcard, which nats-server treats as a filter in rollups and
//! expected-sequence checks.
//!
//! The log treats every subject as literal, and replicas of all versions must agree on that. The leader
//! therefore refuses or rewrites these messages before they enter the log.

use crate::base::codes;
use crate::base::error::{Result, refuse};
use crate::base::filter::is_literal;
use crate::base::headers::with_header;
use crate::context::input::Input;
use crate::context::turn::Turn;
use crate::machine::HeaderOptions;
use crate::stream::state::Stream;

/// Whether the message needs [`review`]. A wildcard has an effect only together with headers.
#[inline]
pub fn may_matter(input: &Input<'_>) -> bool {
    !input.headers.is_empty() && !is_literal(input.subject)
}

/// Passes a message for which wildcards [may matter](may_matter) to its stream.
#[cold]
pub fn publish(stream: &mut Stream, input: Input<'_>, admission: Result<()>, turn: &mut Turn<'_>) {
    match review(stream, &input) {
        Ok(Some(headers)) => stream.publish(Input { headers: &headers, ..input }, admission, turn),
        result => stream.publish(input, result.and(admission), turn),
    }
}

/// Refuses the message, or returns replacement headers if it needs them to behave as in nats-server.
fn review(stream: &Stream, input: &Input<'_>) -> Result<Option<Vec<u8>>> {
    let mapped = stream.transform.as_ref().and_then(|transform| transform.apply(input.subject));
    let subject = mapped.as_deref().unwrap_or(input.subject);
    if is_literal(subject) {
        return Ok(None);
    }
    let asked = HeaderOptions::read(input.headers);
    let config = &stream.machine.config;
    refuse! {
        asked.schedule.is_some() && config.allow_msg_schedules
            => codes::SCHEDULE_ROLLUP_INVALID,
            "the subject of a schedule cannot have wildcards, but {subject:.255?} has";
        asked.rolls_up(b"sub") && config.allow_rollup_hdrs
            => codes::ROLLUP_FAILED,
            "rollup not permitted on {subject:.255?}, which has wildcards: purge with a filter";
    }
    let expects_filter = asked.last_of_subject.is_some() && asked.subject.is_none();
    Ok(expects_filter
        .then(|| with_header(input.headers, "Nats-Expected-Last-Subject-Sequence-Subject", subject)))
}

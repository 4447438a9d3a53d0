//! Sends a consumer's failed messages to the dead-letter stream. A message stays pending until that stream
//! acknowledges it.

use super::delivery::{StreamView, write_ack_subject};
use super::lanes::GROUPS;
use super::progress::{Death, Next, Pending, Standing};
use super::state::Consumer;
use crate::base::headers::{put_headers, without_headers};
use crate::base::task_protocol::QUEUES;
use crate::base::time::{MILLISECOND, SECOND, Time};
use crate::context::content::Content;
use crate::context::host::Incident;
use crate::context::reply::Destination;
use crate::context::turn::Turn;
use crate::index::messages::{ReadError, Stored};
use ringbolt_protocol::headers::{
    ACCEPTED, CLASS, DEADLINE, DELIVERED, DELIVERIES, ERROR, MESSAGE_ID, REASON, SUBJECT,
};
use std::fmt;

/// Why a message has become a dead letter. It is displayed as header lines, without the last line end.
pub(super) struct Cause<'a> {
    reason: &'static str,
    class: &'static str,
    deliveries: u64,
    /// One line, or empty.
    error: &'a str,
}

impl fmt::Display for Cause<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Cause { reason, class, deliveries, error } = self;
        write!(formatter, "{REASON}: {reason}\r\n{CLASS}: {class}\r\n{DELIVERIES}: {deliveries}")?;
        if error.is_empty() { Ok(()) } else { write!(formatter, "\r\n{ERROR}: {error}") }
    }
}

impl Consumer {
    /// Whether the consumer belongs to a durable group.
    pub fn is_durable_group(&self) -> bool {
        self.config.deliver_subject.starts_with(GROUPS)
    }

    pub fn has_dead_letters(&self) -> bool {
        self.is_durable_group() || self.config.wants_dead_letters()
    }

    pub(super) fn cause_of_death(&self, sequence: u64, death: Death) -> Cause<'_> {
        let history = self.dispatch.as_ref().and_then(|group| group.histories.get(&sequence));
        let (reason, class) = match (death, history) {
            (Death::Exhausted, Some(history)) if history.is_poison => ("poison", "poison"),
            (Death::Exhausted, Some(history)) if history.is_overload => ("exhausted", "overload"),
            (Death::Exhausted, _) => ("exhausted", "transient"),
            (Death::Rejected, _) => ("rejected", "permanent"),
            (Death::Expired | Death::ExpiredWaiting, _) => ("expired", "overload"),
        };
        let deliveries = if death == Death::ExpiredWaiting { 0 } else { self.sent_deliveries(sequence) };
        Cause { reason, class, deliveries, error: history.map_or("", |history| &history.error) }
    }

    /// Marks a message as a dead letter, if it is pending. Its timer is then due at once, and sends it.
    pub(super) fn mark_dead_letter(&mut self, sequence: u64, death: Death) {
        if let Some(&pending) = self.progress.pending.get(&sequence) {
            let pending = Pending { death: Some(death), next: Next::Unknown, ..pending };
            self.progress.set(sequence, Standing::Pending(pending));
            self.has_progress_changed = true;
        }
    }

    /// Has the host create the account's dead-letter stream, if the configuration asks for dead letters.
    pub fn prepare_dead_letters(&self, origin: &StreamView<'_>, turn: &mut Turn<'_>) {
        if self.config.wants_dead_letters() {
            turn.host.prepare_dead_letters(origin.account, origin.config.num_replicas as u8);
        }
    }

    /// The dead-letter stream may have been deleted, or may refuse messages.
    fn on_unconfirmed_dead_letter(&self, sequence: u64, origin: &StreamView<'_>, turn: &mut Turn<'_>) {
        turn.host.prepare_dead_letters(origin.account, origin.config.num_replicas as u8);
        turn.common.refused_dead_letters += 1;
        turn.host.report(
            Incident::Refused,
            format_args!(
                "stream {:?} of account {:?}: no stream has stored the dead letter of message {sequence}, \
                 which stays pending; if this repeats, check the subjects and limits of DEAD_LETTERS",
                origin.name, origin.account
            ),
        );
    }

    /// Publishes a dead letter. Returns the nanoseconds to wait before the next attempt.
    #[cold]
    pub(super) fn send_dead_letter(
        &mut self,
        sequence: u64,
        death: Death,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) -> u64 {
        let pending = self.progress.pending[&sequence];
        let mut reply = Vec::new();
        if pending.next != Next::Unknown && self.times.watched_dead_letter == sequence {
            self.on_unconfirmed_dead_letter(sequence, origin, turn);
        }
        let message = match origin.messages.read(sequence, false) {
            Ok(message) => message,
            Err(ReadError::Cold) => return MILLISECOND,
            // The message was removed after the consumer's filter had changed.
            Err(ReadError::Absent) => {
                self.has_progress_changed |= self.progress.settle(sequence);
                self.forget(sequence);
                return 0;
            }
            Err(_) => return 60 * SECOND,
        };
        // In a copy of the dead-letter stream, each failure would otherwise cause another.
        if message.subject.starts_with("$DLQ.") && !self.is_durable_group() {
            self.give_up(sequence);
            self.has_progress_changed = true;
            return 0;
        }
        write_ack_subject(&mut reply, self.delivery_info(origin.name, message, pending.deliveries));
        let cause = self.cause_of_death(sequence, death);
        let subject = format!("$DLQ.{}.{}", cause.reason, message.subject);
        let owner = if self.is_durable_group() {
            origin.name
        } else {
            &format!("{}.{}", origin.name, self.config.name)
        };
        let id = format!("{owner}:{sequence}:{}:{}", message.time, self.definition.created);
        turn.compose(Destination::new(origin.account, &subject), &reply, Content::DeadLetter, |out| {
            write_dead_letter(message, &id, &cause, out)
        });
        turn.common.dead_letters += u64::from(!origin.name.starts_with(QUEUES));
        if self
            .progress
            .pending
            .get(&self.times.watched_dead_letter)
            .is_none_or(|watched| watched.death.is_none())
        {
            self.times.watched_dead_letter = sequence;
        }
        // The retry interval grows with the number of unconfirmed dead letters.
        5 * SECOND + self.progress.dead_letters as u64 * 10 * MILLISECOND
    }
}

/// Appends a dead letter to `out` and returns the length of its headers. `id` is the same for every attempt,
/// so that the dead-letter stream drops duplicates.
fn write_dead_letter(message: Stored<'_>, id: &str, cause: &Cause<'_>, out: &mut Vec<u8>) -> usize {
    let Stored { time, subject, .. } = message;
    let (block, payload) = message.parts();
    let lines =
        format_args!("{MESSAGE_ID}: {id}\r\n{SUBJECT}: {subject}\r\n{cause}\r\n{ACCEPTED}: {}", Time(time));
    put_headers(out, &without_headers(block, &["Nats-", DEADLINE, DELIVERED]), lines);
    let header_bytes = out.len();
    out.extend_from_slice(payload);
    header_bytes
}

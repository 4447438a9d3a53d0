//! Sends a consumer's failed messages to the dead-letter stream. A message stays pending until that stream
//! acknowledges it.

use super::delivery::{StreamView, write_ack_subject};
use super::lanes::GROUPS;
use super::progress::{Death, Next, Pending, Standing};
use super::state::Consumer;
use crate::base::headers::{put_headers, without_headers};
use crate::base::time::{MILLISECOND, SECOND, Time};
use crate::context::content::Content;
use crate::context::reply::Destination;
use crate::context::turn::Turn;
use crate::index::messages::{ReadError, Stored};
use ringbolt_protocol::headers::{
    ACCEPTED, CLASS, DEADLINE, DELIVERED, DELIVERIES, MESSAGE_ID, REASON, SUBJECT,
};

impl Death {
    fn reason_and_class(self) -> (&'static str, &'static str) {
        match self {
            Death::Exhausted => ("exhausted", "transient"),
            Death::Rejected => ("rejected", "permanent"),
            Death::Expired | Death::ExpiredWaiting => ("expired", "overload"),
        }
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
        if pending.next != Next::Unknown {
            self.prepare_dead_letters(origin, turn);
        }
        let message = match origin.messages.read(sequence, false) {
            Ok(message) => message,
            Err(ReadError::Cold) => return MILLISECOND,
            // The message was removed after the consumer's filter had changed.
            Err(ReadError::Absent) => {
                self.has_progress_changed |= self.progress.settle(sequence);
                return 0;
            }
            Err(_) => return 60 * SECOND,
        };
        // In a copy of the dead-letter stream, each failure would otherwise cause another.
        if message.subject.starts_with("$DLQ.") && !self.is_durable_group() {
            self.progress.set(sequence, Standing::Exhausted);
            self.has_progress_changed = true;
            return 0;
        }
        write_ack_subject(&mut reply, self.delivery_info(origin.name, message, pending.deliveries));
        let (reason, _) = death.reason_and_class();
        let subject = format!("$DLQ.{reason}.{}", message.subject);
        let owner = if self.is_durable_group() {
            origin.name
        } else {
            &format!("{}.{}", origin.name, self.config.name)
        };
        let id = format!("{owner}:{sequence}:{}:{}", message.time, self.definition.created);
        turn.compose(Destination::new(origin.account, &subject), &reply, Content::DeadLetter, |out| {
            write_dead_letter(message, &id, pending, death, out)
        });
        // The retry interval grows with the number of unconfirmed dead letters.
        5 * SECOND + self.progress.dead_letters as u64 * 10 * MILLISECOND
    }
}

/// Appends a dead letter to `out` and returns the length of its headers. `id` is the same for every attempt,
/// so that the dead-letter stream drops duplicates.
fn write_dead_letter(
    message: Stored<'_>,
    id: &str,
    pending: Pending,
    death: Death,
    out: &mut Vec<u8>,
) -> usize {
    let Stored { time, subject, .. } = message;
    let (block, payload) = message.parts();
    let (reason, class) = death.reason_and_class();
    let deliveries = if death == Death::ExpiredWaiting { 0 } else { pending.deliveries };
    let lines = format_args!(
        "{MESSAGE_ID}: {id}\r\n{SUBJECT}: {subject}\r\n{REASON}: {reason}\r\n\
         {CLASS}: {class}\r\n{DELIVERIES}: {deliveries}\r\n{ACCEPTED}: {}",
        Time(time)
    );
    put_headers(out, &without_headers(block, &["Nats-", DEADLINE, DELIVERED]), lines);
    let header_bytes = out.len();
    out.extend_from_slice(payload);
    header_bytes
}

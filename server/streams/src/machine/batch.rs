//! Applies atomic batches, and the messages of fast batches that stop at their first failure.

use super::bookmarks::STOPPED_BATCHES;
use super::command::{Message, Outcome};
use super::publish::HeaderOptions;
use super::state::{BatchProgress, Machine};
use crate::base::budget::Budget;
use crate::base::codes;
use crate::base::error::{Error, Result, SUBJECT_FULL, refuse};
use crate::base::mqtt_protocol;
use crate::base::time::SECOND;
use crate::config::stream::Discard;
use ringbolt_protocol::headers;
use std::task::{Poll, ready};

/// A leader that crashes cannot remove the bookmarks of its stopped batches. They are dropped at this age.
const STOPPED_NANOS: u64 = 3600 * SECOND;

impl Machine {
    /// Checks all messages against the state before the batch, and then stores all of them.
    pub(super) fn batch(&mut self, time: u64, messages: &[u8], budget: &mut Budget) -> Poll<Outcome> {
        let was_blocking_reads = self.is_storing_batch();
        let mut progress = self.batch.take().unwrap_or_default();
        let Poll::Ready(result) = self.advance_batch(time, messages, &mut progress, budget) else {
            self.batch = Some(progress);
            return Poll::Pending;
        };
        if was_blocking_reads {
            // Readers have waited for this batch. Spend the budget, so that they run before the next batch.
            budget.0 = budget.0.min(0);
        }
        Poll::Ready(result.map_or_else(Outcome::Refused, |()| Outcome::Stored(self.counters.last, None)))
    }

    fn advance_batch(
        &mut self,
        time: u64,
        messages: &[u8],
        progress: &mut BatchProgress,
        budget: &mut Budget,
    ) -> Poll<Result<()>> {
        while let Some((message, rest)) = Message::take(&messages[progress.checked_bytes..]) {
            ready!(budget.take(0));
            ready!(self.check_batched(time, message, progress, budget))?;
            budget.charge(1 + message.headers.len() / 32);
            progress.checked_bytes = messages.len() - rest.len();
            progress.searched_to = None;
        }
        loop {
            ready!(self.run_cleanup(budget));
            let Some((message, rest)) = Message::take(&messages[progress.stored_bytes..]) else {
                return Poll::Ready(Ok(()));
            };
            ready!(budget.take(0));
            let stamp = self.stamp(time);
            let previous = ready!(self.previous_for_republish(message.subject, budget));
            match progress.counted.get(progress.stored) {
                Some(counted) => _ = self.accept_counted(stamp, previous, message.subject, counted, budget),
                None => self.accept_derived(stamp, previous, message, budget),
            }
            progress.stored_bytes = messages.len() - rest.len();
            progress.stored += 1;
        }
    }

    fn check_batched(
        &self,
        time: u64,
        message: Message<'_>,
        progress: &mut BatchProgress,
        budget: &mut Budget,
    ) -> Poll<Result<()>> {
        let mut options = HeaderOptions::read(message.headers);
        options.batch = None;
        check_conditions(message, &options, progress, self.counters.last)?;
        let end = progress.searched_to.get_or_insert(self.end());
        let is_duplicate = ready!(self.validate(time, message, &options, end, budget))?.is_some();
        ready!(self.messages.find_named(message.subject));
        if self.config.allow_msg_schedules {
            ready!(self.check_cancelled(message, Some(progress), budget))?;
            progress.schedules.insert(message.subject.to_owned(), options.schedule.is_some());
        }
        Poll::Ready(self.add_checked(message, &options, is_duplicate, progress, budget))
    }

    /// Runs the checks that depend on the batch's earlier messages, and adds the message to `progress`.
    fn add_checked(
        &self,
        message: Message<'_>,
        options: &HeaderOptions<'_>,
        is_duplicate: bool,
        progress: &mut BatchProgress,
        budget: &mut Budget,
    ) -> Result<()> {
        let Message { subject, headers, payload } = message;
        let config = &self.config;
        let earlier = match progress.subjects.get_mut(subject) {
            Some(count) => std::mem::replace(count, *count + 1),
            None => progress.subjects.insert(subject.into(), 1).unwrap_or(0),
        };
        let is_first = progress.checked_bytes == 0;
        refuse! {
            is_duplicate || options.id.is_some_and(|id| !progress.ids.insert(id.to_vec()))
                => codes::ATOMIC_DUPLICATE, "atomic publish batch contains duplicate message id";
            options.rolls_up(b"sub") && earlier > 0 => codes::ROLLUP_FAILED, "batch rollup sub invalid";
            options.rolls_up(b"all") && !is_first => codes::ROLLUP_FAILED, "batch rollup all invalid";
        }
        if config.allow_msg_counter {
            let counted = self.add_to_total(message, progress.totals.remove(subject).flatten(), budget)?;
            progress.totals.insert(subject.to_owned(), Some(counted.total.clone()));
            progress.counted.push(counted);
        }
        if config.discard == Discard::New && !self.is_exempt_upkeep(message) {
            let replaces = self.messages.count_of(subject) + earlier >= config.max_msgs_per_subject as u64;
            progress.added += u64::from(!replaces);
            progress.added_bytes += self.messages.size(subject, true, headers.len() + payload.len());
            SUBJECT_FULL.when(replaces && config.discard_new_per_subject && options.rollup.is_none())?;
            refuse! {
                !replaces && self.messages.count + progress.added > config.max_msgs as u64
                    => codes::STORE_FAILED, "maximum messages exceeded";
                self.messages.bytes + progress.added_bytes > config.max_bytes as u64
                    => codes::STORE_FAILED, "maximum bytes exceeded";
            }
        }
        Ok(())
    }

    /// Whether a message deletes MQTT state, or notes a session's progress. A full store takes it, because no
    /// client could empty the store otherwise.
    pub fn is_exempt_upkeep(&self, Message { subject, headers: block, payload }: Message<'_>) -> bool {
        let notes_progress = || {
            subject.starts_with(mqtt_protocol::RECORDS)
                && self.messages.count_of(subject) > 0
                && headers::find(block, mqtt_protocol::GROWS).is_none()
        };
        self.traits.exempts_upkeep && (payload.is_empty() || notes_progress())
    }

    /// Stores a message of a fast batch. When a message is refused, later ones may be in the log already, so
    /// a bookmark makes the stream ignore them.
    pub(super) fn append(
        &mut self,
        time: u64,
        batch: u64,
        message: Message<'_>,
        budget: &mut Budget,
    ) -> Poll<Outcome> {
        if self.has_stopped(batch) {
            return Poll::Ready(Outcome::Done);
        }
        let outcome = ready!(self.publish(time, message, budget));
        if matches!(outcome, Outcome::Refused(_)) {
            let positions = &mut self.counters.positions;
            budget.charge(positions.len());
            STOPPED_BATCHES.update(positions, |at| (time.saturating_sub(at) < STOPPED_NANOS).then_some(at));
            STOPPED_BATCHES.of(&batch).set(positions, time);
        }
        Poll::Ready(outcome)
    }

    /// Whether a message of this fast batch was refused.
    pub fn has_stopped(&self, batch: u64) -> bool {
        let positions = &self.counters.positions;
        // Avoid formatting the key in the common case that no batch has stopped.
        STOPPED_BATCHES.next(positions, None).is_some() && STOPPED_BATCHES.of(&batch).get(positions).is_some()
    }

    pub(super) fn forget_batch(&mut self, batch: u64) {
        STOPPED_BATCHES.of(&batch).remove(&mut self.counters.positions);
    }
}

/// Refuses the `Nats-Expected-*` headers that cannot be checked against the state before the batch.
fn check_conditions(
    message: Message<'_>,
    options: &HeaderOptions<'_>,
    progress: &BatchProgress,
    last: u64,
) -> Result<()> {
    if let Some(expected) = options.expected_last.filter(|_| progress.checked_bytes > 0) {
        let last = (last + progress.subjects.values().sum::<u64>()).to_string();
        refuse! { expected != last.as_bytes() => codes::WRONG_SEQUENCE, "wrong last sequence: {last}"; }
        return Err(Error::new(codes::SEQUENCE_CONFLICT, "wrong last sequence"));
    }
    let subject = || options.subject.map_or(message.subject.into(), String::from_utf8_lossy);
    refuse! {
        options.expected_last_id.is_some()
            => 10177, "atomic publish unsupported header used: Nats-Expected-Last-Msg-Id";
        options.last_of_subject.is_some() && progress.subjects.contains_key(&*subject())
            => codes::SEQUENCE_CONFLICT, "wrong last sequence";
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::base::budget::Budget;
    use crate::machine::command::{Birth, try_read};
    use crate::machine::state::Machine;

    #[test]
    fn logged_commands_17_to_21_keep_their_encoding() {
        let config = r#"{"allow_msg_counter":true,"max_msgs":-1,"max_bytes":-1,"max_msg_size":-1,
            "max_msgs_per_subject":-1}"#;
        let mut machine = Machine::new(Birth { account: String::new(), created: 0, seed: 0 }, config, 512);
        let commands: [&[u8]; 5] = [
            b"\x01\x11\x1e\x01a\x1aNATS/1.0\r\nNats-Incr: 1\r\n\r\n\x00",
            b"\x01\x14\x01\x01a\x01\x0240\x00",
            b"\x01\x12\x07\x01a\x1aNATS/1.0\r\nNats-Incr: 2\r\n\r\n\x00",
            b"\x01\x13\x07",
            b"\x01\x15\x02\x03\x02\x09\x01b\x00\x01x",
        ];
        for bytes in commands {
            let ((time, command), rest) = try_read(bytes).expect("it decodes");
            assert!(rest.is_empty() && machine.apply(time, &command, &mut Budget::unbounded()).is_ready());
        }
        for (sequence, payload) in (1..).zip([r#"{"val":"1"}"#, r#"{"val":"42"}"#, "x"]) {
            assert_eq!(
                machine.messages.read(sequence, false).map(|message| message.parts().1),
                Ok(payload.as_bytes())
            );
        }
        assert_eq!(machine.fired_to().time, 9);
    }
}

//! Passes a published message to the feature that it uses (atomic batch, fast batch, schedule or dead-letter
//! eviction), and times out idle batches.

use super::eviction::evicts_unroutable;
use super::state::Publishing;
use crate::base::error::Result;
use crate::base::headers::put;
use crate::base::scheduler::earliest;
use crate::context::content::Content;
use crate::context::input::Input;
use crate::context::reply::Destination;
use crate::context::turn::Turn;
use crate::machine::command::Message;
use crate::machine::schedule_headers::{self, Schedule};
use crate::stream::conditions::Conditions;
use crate::stream::state::Stream;
use ringbolt_protocol::headers;
use std::fmt::Arguments;

impl Stream {
    /// The publishing state, which is allocated on first use.
    pub fn publishing(&mut self) -> &mut Publishing {
        self.publishing.get_or_insert_default()
    }

    pub fn configure_publishing(&mut self) {
        let config = &self.machine.config;
        let allows_atomic = config.allow_atomic;
        self.log.needs_totals = config.allow_msg_counter;
        let uses_features = allows_atomic
            || config.allow_msg_counter
            || config.allow_batched
            || config.allow_msg_schedules
            || evicts_unroutable(config);
        if uses_features {
            self.publishing();
        }
        if !allows_atomic && let Some(publishing) = &mut self.publishing {
            publishing.atomic.clear();
            publishing.staged_bytes = 0;
        }
    }

    /// Handles a message that may use a feature. A refused message is passed here too, because the refusal
    /// affects its batch.
    #[inline(never)]
    pub fn publish_with_features(
        &mut self,
        input: &Input<'_>,
        admitted: Result<Message<'_>>,
        turn: &mut Turn<'_>,
    ) {
        let mut rewritten = None;
        let checked = admitted.and_then(|message| {
            rewritten = self.check_schedule(message, turn)?;
            Ok(message)
        });
        let checked = checked
            .map(|message| Message { headers: rewritten.as_deref().unwrap_or(message.headers), ..message });
        if input.is_fast_batch() {
            return self.publish_fast(input, checked, turn);
        }
        match (headers::find(input.headers, "Nats-Batch-Id").filter(|id| !id.is_empty()), checked) {
            (Some(_), checked) if self.is_packed_batch(input, turn) => {
                self.publish_packed(input, checked, turn);
            }
            (Some(id), checked) => self.publish_atomic(id, input, checked, turn),
            (None, Ok(message)) => match self.make_room(message, turn) {
                Ok(()) => self.propose_message(message, input.client, self.reply_subject(input), turn),
                Err(error) => self.confirm(&self.reply_to(input), 0, &Err(error), turn),
            },
            (None, Err(error)) => self.confirm(&self.reply_to(input), 0, &Err(error), turn),
        }
    }

    /// Returns the headers to store, if the message is a schedule.
    fn check_schedule(&self, message: Message<'_>, turn: &mut Turn<'_>) -> Result<Option<Vec<u8>>> {
        let Message { subject, headers, .. } = message;
        let config = &self.machine.config;
        if !config.allow_msg_schedules {
            return Ok(None);
        }
        schedule_headers::check_cancellation(subject, headers)?;
        let Some(schedule) = Schedule::read(headers)? else { return Ok(None) };
        turn.budget.charge(schedule.steps() + config.subjects.len());
        schedule.admit(subject, headers, config, turn.clock.unix).map(Some)
    }

    /// Sends an acknowledgement with further JSON members, each of which begins with a comma.
    pub fn confirm_with(
        &self,
        to: Destination<'_>,
        sequence: u64,
        members: Arguments<'_>,
        turn: &mut Turn<'_>,
    ) {
        let content = Content::PubAck { stream: &self.machine.config.name, sequence, duplicate: false };
        turn.compose(to, b"", content, |out| {
            put(out, format_args!("{}{sequence}{members}}}", self.ack_head));
            0
        });
    }

    /// Does the background work of the publishing features. Returns when to run again.
    #[inline(never)]
    pub fn serve_publishing(&mut self, conditions: Conditions, turn: &mut Turn<'_>) -> Option<u64> {
        self.forget_closed_batches(conditions, turn);
        earliest([
            self.supply_totals(turn),
            self.time_out_batches(turn),
            self.fire_schedules(conditions, turn),
            self.find_unroutable(turn),
        ])
    }

    fn time_out_batches(&mut self, turn: &mut Turn<'_>) -> Option<u64> {
        let now = turn.clock.now;
        let timeout = turn.common.batch_limits.timeout_nanos;
        let publishing = self.publishing();
        if publishing.atomic.is_empty() && publishing.fast.is_empty() {
            return None;
        }
        if publishing.timeouts_due <= now {
            turn.budget.charge(publishing.atomic.len() + publishing.fast.len());
            publishing.timeouts_due = now + (timeout / 16).max(1);
            let is_idle = |active_at: u64| now.saturating_sub(active_at) >= timeout;
            for (_, batch) in
                publishing.fast.extract_if(.., |_, batch| batch.pending == 0 && is_idle(batch.active_at))
            {
                publishing.tokens.remove(&batch.id);
            }
            let idle = publishing.atomic.iter().filter(|(_, batch)| is_idle(batch.active_at));
            for id in idle.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
                self.abandon_batch(&id, "timeout", turn);
            }
        }
        Some(self.publishing().timeouts_due)
    }
}

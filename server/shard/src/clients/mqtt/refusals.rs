//! Keeps a client connected while the full store refuses its messages, so that it can empty its queue.
//!
//! The refused messages leave the pipeline, where they would hold up pings, subscriptions and the session's
//! record. They are offered again in their order, and stay unacknowledged meanwhile.

use super::client::{MqttClient, Phase};
use super::state::{Accepted, Refusal, Step};
use crate::base::ids::Nanos;
use crate::bus::Bus;
use crate::event::turn::Turn;
use ringbolt_protocol::mqtt::{AckKind, Qos, Reason, Violation};

const RETRY_NANOS: u64 = 500_000_000;
/// The time after the last delivery in which the store frees its space, and other nodes report that.
const RELEASE_NANOS: u64 = 5_000_000_000;

pub(super) const REFUSED: Violation = Violation::new(
    Reason::QUOTA_EXCEEDED,
    "the store of sessions and messages is full, or refuses the request",
);

impl Step {
    pub(super) fn is_stored(&self) -> bool {
        matches!(self, Step::Publish(message) if message.is_queued || message.is_retained)
    }

    /// Whether the step must not overtake a refused message.
    pub(super) fn follows_refused(&self) -> bool {
        self.is_stored() || matches!(self, Step::Ack(AckKind::PubAck | AckKind::PubRec, ..))
    }
}

impl MqttClient {
    fn is_writing_messages(&self) -> bool {
        let count = self.pipeline.writing.map_or(0, |writing| writing.steps);
        self.pipeline.steps.range(self.pipeline.done..).take(count).any(Step::is_stored)
    }

    /// Whether the connection continues after the store has refused the current write.
    pub(super) fn outlasts_refusal(&self) -> bool {
        let has_queue =
            !self.members.is_empty() || self.session.as_ref().is_some_and(|session| session.has_queued);
        self.phase == Phase::Online && has_queue && self.is_writing_messages()
    }

    /// Undoes the current write, and takes the messages out of the pipeline.
    pub(super) fn set_write_aside(&mut self, turn: &mut Turn<'_>) {
        let pipeline = &mut self.pipeline;
        let writing = pipeline.writing.take().expect("a write was refused");
        let refusal = pipeline.refusal.get_or_insert_with(|| {
            Box::new(Refusal { steps: Vec::new(), retry_at: turn.now, active_at: turn.now, has_gap: false })
        });
        refusal.retry_at = Nanos(turn.now.0 + RETRY_NANOS);
        turn.charge(pipeline.steps.len());
        for (index, step) in pipeline.steps.split_off(pipeline.done).into_iter().enumerate() {
            if let Step::Publish(Accepted { qos: Qos::ExactlyOnce, id: id @ 1.., .. }) = step
                && index < writing.steps
            {
                self.received.remove(id);
            }
            if step.follows_refused() {
                refusal.steps.push(step);
            } else {
                pipeline.steps.push_back(step);
            }
        }
        if let Some(session) = self.session.as_mut().filter(|_| writing.has_record) {
            session.is_dirty = true;
            session.has_new_lifetime = true;
            session.unsaved.splice(..0, std::mem::take(&mut session.saving));
        }
    }

    /// Call this when the store has taken the current write.
    pub(super) fn end_refusal(&mut self) {
        if self.pipeline.refusal.as_ref().is_some_and(|refusal| !refusal.is_holding())
            && self.is_writing_messages()
        {
            self.pipeline.refusal = None;
        }
    }

    /// Offers the refused messages again, or ends the connection once waiting cannot help.
    pub(super) fn review_refusal(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        let Some(mut refusal) = self.pipeline.refusal.take() else { return };
        let is_closed = self.phase == Phase::Closed;
        // Pausing the client would stop its acknowledgements too.
        refusal.has_gap |= refusal.is_holding() && self.is_pipeline_full(bus);
        if is_closed || refusal.has_gap {
            turn.charge(refusal.steps.len());
            for step in std::mem::take(&mut refusal.steps) {
                self.give_up(step, bus);
            }
        }
        if is_closed {
            return;
        }
        if refusal.retry_at <= turn.now {
            refusal.retry_at = Nanos(turn.now.0 + RETRY_NANOS);
            let timeout = bus.limits().mqtt.store_timeout_nanos;
            let patience = if self.has_open_deliveries() { timeout } else { RELEASE_NANOS };
            if turn.now.since(refusal.active_at) >= patience {
                self.refuse(REFUSED, bus, turn);
            } else if self.change.is_none() {
                self.pipeline.steps.extend(std::mem::take(&mut refusal.steps));
            }
        }
        self.pipeline.refusal = Some(refusal);
    }

    /// The client sends an unacknowledged message again on its next connection. Any other is still published,
    /// and after the close it gets a last write.
    fn give_up(&mut self, mut step: Step, bus: &mut Bus) {
        let Step::Publish(message @ Accepted { id: 0, .. }) = &mut step else {
            return self.forget_step(&step, bus);
        };
        message.is_retained &= self.phase == Phase::Closed;
        self.pipeline.steps.push_back(step);
    }

    fn has_open_deliveries(&self) -> bool {
        let mut queue = self.session.iter().map(|session| &session.queue);
        queue.any(|queue| !queue.open.is_empty() || !queue.is_caught_up)
            || self.members.iter().any(|member| !member.open.is_empty())
    }
}

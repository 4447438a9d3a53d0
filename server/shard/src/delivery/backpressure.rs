//! Backpressure: pauses and resumes publishers.

use super::{Delivery, slow_consumer};
use crate::base::ids::{ConnectionId, Nanos, PublisherId};
use crate::event::Receive;
use crate::event::follow_up::FollowUp;
use crate::event::turn::Turn;
use crate::limits::SlowConsumerPolicy;
use crate::message::{Message, Publication};
use crate::metrics::Counter;
use ringbolt_protocol::native::control::{Control, Flow};
use std::collections::BTreeSet;

/// Publishers are not throttled for a subscriber that has read nothing for this long.
const STALLED_AFTER_NANOS: u64 = 500_000_000;

impl Delivery {
    /// When a connection's socket was last seen empty.
    pub fn seen_empty_at(&self, id: ConnectionId) -> Nanos {
        let behind = self.receivers.get(id).filter(|receiver| receiver.is_behind(self.polled_at));
        behind.map_or(self.polled_at, |receiver| receiver.behind_since.min(self.polled_at))
    }

    /// Stops reading while a client has deferred input. The wait is short, so no FLOW frame is sent.
    pub fn receive_later(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        let Some(receiver) = self.receivers.get_mut(id) else { return };
        receiver.fall_behind(self.polled_at, turn.now);
        if !std::mem::replace(&mut receiver.deferred, true) {
            turn.effects.receive.push((id, Receive::Pause));
        }
    }

    /// Resumes reading once the deferred input is processed.
    pub fn receive_again(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        let Some(receiver) = self.receivers.get_mut(id) else { return };
        let was_deferred = std::mem::take(&mut receiver.deferred);
        if was_deferred && receiver.open && receiver.pauses == 0 {
            receiver.received_since = turn.now;
            turn.effects.receive.push((id, Receive::Resume));
        }
    }

    /// Pauses a publisher and defers the rest of its input. Otherwise many publishers in one turn could far
    /// exceed a limit.
    pub fn pause_and_yield(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        self.pause(id, turn);
        if id != ConnectionId::DEAD_LETTERS {
            turn.end();
        }
    }

    pub fn is_paused(&self, id: ConnectionId) -> bool {
        self.receivers.get(id).is_some_and(|receiver| receiver.pauses > 0)
    }

    /// Adds a reason not to read from a local publisher.
    pub fn pause(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        self.dead_letter_pauses += u32::from(id == ConnectionId::DEAD_LETTERS);
        let Some(receiver) = self.receivers.get_mut(id) else { return };
        receiver.fall_behind(self.polled_at, turn.now);
        receiver.pauses += 1;
        if receiver.pauses == 1 {
            turn.counters.add(Counter::PublisherPauses, 1);
            self.paused_publishers += 1;
            debug_assert!(self.paused_publishers <= self.receivers.len() as u64, "paused publishers");
            turn.effects.receive.push((id, Receive::Pause));
            self.report_flow(id, true, turn);
        }
    }

    /// Removes one reason, and resumes reading if it was the last.
    pub fn resume(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        if id == ConnectionId::DEAD_LETTERS {
            assert!(self.dead_letter_pauses > 0, "resume without pause");
            self.dead_letter_pauses -= 1;
        }
        let Some(receiver) = self.receivers.get_mut(id) else { return };
        if receiver.pauses == 0 {
            return;
        }
        receiver.pauses -= 1;
        if receiver.pauses == 0 {
            assert!(self.paused_publishers > 0, "resume without pause");
            self.paused_publishers -= 1;
            if receiver.open {
                if receiver.deferred {
                    turn.follow_ups.push(FollowUp::Reschedule(id));
                } else {
                    receiver.received_since = turn.now;
                    turn.effects.receive.push((id, Receive::Resume));
                }
                self.report_flow(id, false, turn);
            }
        }
    }

    /// Sends a FLOW frame if the publisher enabled them.
    fn report_flow(&mut self, id: ConnectionId, paused: bool, turn: &mut Turn<'_>) {
        if self.receivers.get(id).is_some_and(|receiver| receiver.flow) {
            self.send_control(id, &Control::Flow(Flow { correlation_id: 0, paused }), turn);
        }
    }

    /// Whether dead-letter publishing is paused.
    #[inline]
    pub fn dead_letters_paused(&self) -> bool {
        self.dead_letter_pauses > 0
    }

    pub(super) fn resume_publishers(&mut self, publishers: BTreeSet<PublisherId>, turn: &mut Turn<'_>) {
        for publisher in publishers {
            if publisher.shard == self.own {
                self.resume(publisher.connection, turn);
            } else {
                turn.follow_ups.push(FollowUp::Resume(publisher));
            }
        }
    }

    /// Throttles the publisher of a message or run to a filling outbox, if the policy calls for it and the
    /// subscriber is reading.
    #[cold]
    pub(super) fn throttle_if_filling(
        &mut self,
        (slot, queued_bytes): (u32, usize),
        policy: Option<SlowConsumerPolicy>,
        message: &Message<'_>,
        bytes: usize,
        turn: &mut Turn<'_>,
    ) {
        if queued_bytes <= self.throttle_from_bytes() || message.publication.publisher.is_server() {
            return;
        }
        let should_throttle = match policy.unwrap_or_else(|| self.limits.slow_consumer_for(message.subject)) {
            SlowConsumerPolicy::Hold => true,
            // Memory may run short before the outbox is full.
            SlowConsumerPolicy::PausePublisher => self.pressure.is_throttling(),
            _ => false,
        };
        if should_throttle {
            self.throttle_for(slot, message.publication.publisher, bytes, turn);
        }
    }

    /// Throttles a publisher, unless the subscriber has stalled. A link carries other clients' messages too,
    /// so it is throttled only when memory runs short and messages would be dropped.
    fn throttle_for(&mut self, slot: u32, publisher: PublisherId, bytes: usize, turn: &mut Turn<'_>) {
        let stuck_nanos = self.receivers.at(slot).map(|receiver| receiver.outbox.stuck_nanos(turn.now));
        if stuck_nanos.is_none_or(|nanos| nanos < STALLED_AFTER_NANOS)
            && (self.pressure.is_throttling() || !self.link_publishers.contains(&publisher))
        {
            self.throttle(publisher, bytes, turn);
        }
    }

    /// The outbox size at which throttling starts. It is lower under memory pressure.
    fn throttle_from_bytes(&self) -> usize {
        let half = slow_consumer::throttle_from_bytes(&self.limits);
        if self.pressure.is_throttling() { half.min(self.fair_bytes()) } else { half }
    }

    /// Counts bytes sent to a lagging subscriber, and pauses the publisher when its allowance is spent.
    #[cold]
    pub fn throttle(&mut self, publisher: PublisherId, bytes: usize, turn: &mut Turn<'_>) {
        if !self.throttles.count(publisher, (turn.now, turn.left()), bytes) {
            return;
        }
        if publisher.shard == self.own {
            self.pause_and_yield(publisher.connection, turn);
        } else {
            turn.follow_ups.push(FollowUp::Outruns(publisher));
        }
    }

    /// When the next throttled publisher resumes.
    pub fn throttles_due(&self) -> Option<Nanos> {
        self.throttles.due()
    }

    /// Resumes the throttled publishers whose pause has ended.
    pub fn resume_throttled(&mut self, turn: &mut Turn<'_>) {
        while let Some(publisher) = self.throttles.resume(turn.now, self.limits.outbox_bytes_max) {
            // A remote publisher is resumed by its own shard.
            if publisher.shard == self.own {
                self.resume(publisher.connection, turn);
            }
        }
    }

    /// Pauses a publisher until the outbox has space. The dead-letter publisher serves all clients, so it is
    /// only throttled.
    pub(super) fn pause_for(&mut self, slot: u32, publication: &Publication<'_>, turn: &mut Turn<'_>) {
        let publisher = publication.publisher;
        if publisher.is_dead_letter_publisher() {
            return self.throttle_for(slot, publisher, publication.payload.bytes().len(), turn);
        }
        let Some(receiver) = self.receivers.at(slot).filter(|receiver| receiver.open) else { return };
        if self.link_publishers.contains(&publisher) || !receiver.outbox.paused.insert(publisher) {
            return;
        }
        if publisher.shard == self.own {
            self.pause_and_yield(publisher.connection, turn);
        } else {
            turn.follow_ups.push(FollowUp::Pause(publisher));
        }
    }
}

//! Holding back who sends more than others take.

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

/// Who has taken nothing of what was sent for so long is waited for by nobody.
const DEAF_AFTER_NANOS: u64 = 500_000_000;

impl Delivery {
    /// Receives no more from a client of this shard until it has been heard: nobody is told, it is soon.
    pub fn receive_later(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        let Some(receiver) = self.receivers.get_mut(id) else { return };
        if !std::mem::replace(&mut receiver.deferred, true) {
            turn.effects.receive.push((id, Receive::Pause));
        }
    }

    /// It has been heard.
    pub fn receive_again(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        let Some(receiver) = self.receivers.get_mut(id) else { return };
        let was_deferred = std::mem::take(&mut receiver.deferred);
        if was_deferred && receiver.open && receiver.pauses == 0 {
            receiver.received_since = turn.now;
            turn.effects.receive.push((id, Receive::Resume));
        }
    }

    /// Likewise, with what it has just said: the rest of that waits, or many that are heard in one turn would
    /// go far beyond what there is room for.
    pub fn hold_back_and_end(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        self.hold_back(id, turn);
        if id != ConnectionId::LETTERS {
            turn.end();
        }
    }

    /// Whether a publisher of this shard is held back.
    pub fn holds_back(&self, id: ConnectionId) -> bool {
        self.receivers.get(id).is_some_and(|receiver| receiver.pauses > 0)
    }

    /// Stops receiving from a publisher of this shard, for one more reason.
    pub fn hold_back(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        self.letters_pauses += u32::from(id == ConnectionId::LETTERS);
        let Some(receiver) = self.receivers.get_mut(id) else { return };
        receiver.pauses += 1;
        if receiver.pauses == 1 {
            turn.counters.add(Counter::PublisherPauses, 1);
            self.paused_publishers += 1;
            debug_assert!(self.paused_publishers <= self.receivers.len() as u64, "each is counted once");
            turn.effects.receive.push((id, Receive::Pause));
            self.report_flow(id, true, turn);
        }
    }

    /// One reason less.
    pub fn let_go(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        if id == ConnectionId::LETTERS {
            assert!(self.letters_pauses > 0, "they were held back");
            self.letters_pauses -= 1;
        }
        let Some(receiver) = self.receivers.get_mut(id) else { return };
        if receiver.pauses == 0 {
            return;
        }
        receiver.pauses -= 1;
        if receiver.pauses == 0 {
            assert!(self.paused_publishers > 0, "it was counted when it was held back");
            self.paused_publishers -= 1;
            if receiver.open {
                if receiver.deferred {
                    turn.outcomes.push(FollowUp::GoOn(id));
                } else {
                    receiver.received_since = turn.now;
                    turn.effects.receive.push((id, Receive::Resume));
                }
                self.report_flow(id, false, turn);
            }
        }
    }

    /// Says to a publisher that asked for it that it is not read from, or is again.
    fn report_flow(&mut self, id: ConnectionId, paused: bool, turn: &mut Turn<'_>) {
        if self.receivers.get(id).is_some_and(|receiver| receiver.flow) {
            self.send_control(id, &Control::Flow(Flow { correlation_id: 0, paused }), turn);
        }
    }

    /// Whether dead letters are to wait.
    #[inline]
    pub fn letters_wait(&self) -> bool {
        self.letters_pauses > 0
    }

    pub(super) fn resume_publishers(&mut self, publishers: BTreeSet<PublisherId>, turn: &mut Turn<'_>) {
        for publisher in publishers {
            if publisher.shard == self.own {
                self.let_go(publisher.connection, turn);
            } else {
                turn.outcomes.push(FollowUp::Resume(publisher));
            }
        }
    }

    /// An outbox that is not full comes to hold so much by a message, or a run of them, of so many bytes. Who
    /// outruns its receiver is held back for a while, if that is the policy and the receiver takes something.
    #[cold]
    pub(super) fn heed_half_full(
        &mut self,
        (slot, queued_bytes): (u32, usize),
        policy: Option<SlowConsumerPolicy>,
        message: &Message<'_>,
        bytes: usize,
        turn: &mut Turn<'_>,
    ) {
        if queued_bytes <= self.hold_from_bytes() || message.publication.publisher.is_server() {
            return;
        }
        let holds = match policy.unwrap_or_else(|| self.limits.slow_consumer_for(message.subject)) {
            SlowConsumerPolicy::Hold => true,
            // Memory may run short before its outbox is full.
            SlowConsumerPolicy::PausePublisher => self.emergency.is_tight(),
            _ => false,
        };
        if holds {
            self.hold_back_for(slot, message.publication.publisher, bytes, turn);
        }
    }

    /// Holds a publisher back briefly that outruns a receiver which takes something.
    fn hold_back_for(&mut self, slot: u32, publisher: PublisherId, bytes: usize, turn: &mut Turn<'_>) {
        let stuck_nanos = self.receivers.at(slot).map(|receiver| receiver.outbox.stuck_nanos(turn.now));
        if stuck_nanos.is_none_or(|nanos| nanos < DEAF_AFTER_NANOS) {
            self.hold_back_briefly(publisher, bytes, turn);
        }
    }

    /// What an outbox holds before publishers that go on are slowed down: less, where memory is tight.
    fn hold_from_bytes(&self) -> usize {
        let half = slow_consumer::hold_from_bytes(&self.limits);
        if self.emergency.is_tight() { half.min(self.fair_bytes()) } else { half }
    }

    /// A publisher has sent so many bytes to a receiver that it outruns.
    #[cold]
    pub fn hold_back_briefly(&mut self, publisher: PublisherId, bytes: usize, turn: &mut Turn<'_>) {
        if !self.holds.outruns(publisher, (turn.now, turn.left()), bytes) {
            return;
        }
        if publisher.shard == self.own {
            self.hold_back_and_end(publisher.connection, turn);
        } else {
            turn.outcomes.push(FollowUp::Outruns(publisher));
        }
    }

    /// When publishers are let go that were held back briefly.
    pub fn holds_due(&self) -> Option<Nanos> {
        self.holds.due()
    }

    /// Lets those go whose time is over.
    pub fn let_go_in_time(&mut self, turn: &mut Turn<'_>) {
        while let Some(publisher) = self.holds.let_go(turn.now, self.limits.outbox_bytes_max) {
            // Its own shard lets go of one of another.
            if publisher.shard == self.own {
                self.let_go(publisher.connection, turn);
            }
        }
    }

    /// Holds a publisher back until a receiver has room. Dead letters, which are everybody's, wait no longer
    /// than for who reads what it is sent.
    pub(super) fn pause_for(&mut self, slot: u32, publication: &Publication<'_>, turn: &mut Turn<'_>) {
        let publisher = publication.publisher;
        if publisher.is_of_letters() {
            return self.hold_back_for(slot, publisher, publication.payload.bytes().len(), turn);
        }
        let Some(receiver) = self.receivers.at(slot).filter(|receiver| receiver.open) else { return };
        if !receiver.outbox.paused.insert(publisher) {
            return;
        }
        if publisher.shard == self.own {
            self.hold_back_and_end(publisher.connection, turn);
        } else {
            turn.outcomes.push(FollowUp::Pause(publisher));
        }
    }
}

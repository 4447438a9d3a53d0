//! Redelivery: ack timeouts, NAKs and the `max_deliver` limit.
//!
//! Each pending message either has a timer or is in the redelivery queue (see [`Next`]). This file moves
//! messages into that queue, which the delivery loop empties before it sends new messages.

use super::delivery::StreamView;
use super::progress::{Death, Next, Pending, Standing};
use super::state::Consumer;
use crate::base::delivery::Delivery;
use crate::context::turn::Turn;
use serde_json::json;
use std::task::{Poll, ready};

impl Consumer {
    /// Handles the timers that are due: ack timeouts, NAK delays and attempts to store a dead letter.
    pub(super) fn handle_ack_timeouts(
        &mut self,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) -> Poll<()> {
        let now = turn.clock.now;
        while let Some((_, sequence)) = self.progress.timer().filter(|&(due, _)| due <= now) {
            ready!(turn.budget.take(8));
            let pending = self.progress.pending[&sequence];
            let mut wait = self.config.wait(pending.deliveries);
            if let Some(death) = pending.death {
                wait = self.send_dead_letter(sequence, death, origin, turn);
            } else if pending.next != Next::Unknown {
                self.redeliver_or_give_up(sequence, origin, turn);
                continue;
            } else if pending.not_before > 0 {
                // Timers are not stored. After a restart, a NAK delay continues from its Unix time.
                self.progress.delay(sequence, pending.not_before.saturating_sub(turn.clock.unix), turn.clock);
                continue;
            }
            self.progress.reschedule(sequence, Next::Timer(now + wait));
        }
        Poll::Ready(())
    }

    /// Keeps the length of the delays and pauses that run while the wall clock jumps by `nanos`.
    #[cold]
    pub fn follow_jump(&mut self, nanos: i64, clock: crate::base::time::Clock) {
        let delayed = self.progress.pending.iter().filter(|(_, pending)| pending.not_before > 0);
        let timers = delayed.filter_map(|(sequence, pending)| match pending.next {
            Next::Timer(due) if due > clock.now => Some((sequence, due)),
            _ => None,
        });
        for (sequence, due) in Vec::from_iter(timers) {
            self.progress.delay(sequence, due - clock.now, clock);
            self.has_progress_changed = true;
        }
        self.move_pauses(nanos, clock.unix);
    }

    /// Handles a negative acknowledgement of a pending message. `delay` is in nanoseconds.
    pub(super) fn on_nak(
        &mut self,
        delivery: Delivery,
        delay: Option<u64>,
        pending: Pending,
        origin: &StreamView<'_>,
        turn: &mut Turn<'_>,
    ) {
        let sequence = delivery.sequence;
        self.advise("MSG_NAKED", "nak", delivery.fields(), origin.stream_name(), turn);
        match (delay, pending.next) {
            (Some(nanos), _) => {
                self.progress.delay(sequence, nanos, turn.clock);
                self.has_progress_changed = true;
            }
            (None, Next::Queued(_)) => {}
            (None, _) if self.has_dead_letters() => self.redeliver_or_give_up(sequence, origin, turn),
            (None, _) => self.progress.queue_redelivery(sequence),
        }
    }

    /// Stops delivering a message, which stays in the stream.
    pub(super) fn give_up(&mut self, sequence: u64) {
        // In lanes, an exhausted message would count as parked.
        let standing = if self.has_lanes() { Standing::Settled } else { Standing::Exhausted };
        self.progress.set(sequence, standing);
        self.forget(sequence);
    }

    /// Whether a message is pending and has been delivered `max_deliver` times.
    #[inline]
    pub(super) fn has_reached_max_deliver(&self, sequence: u64) -> bool {
        let pending = self.progress.pending.get(&sequence);
        pending.is_some_and(|pending| pending.deliveries >= self.config.max_deliver as u64)
    }

    /// Queues a pending message for redelivery. After `max_deliver` deliveries, dead-letters the message or
    /// marks it as exhausted instead.
    pub(super) fn redeliver_or_give_up(
        &mut self,
        sequence: u64,
        origin: &StreamView<'_>,
        turn: &mut Turn<'_>,
    ) {
        let deliveries = self.progress.pending[&sequence].deliveries;
        if deliveries < self.config.max_deliver as u64 {
            self.progress.queue_redelivery(sequence);
            return;
        }
        if self.has_dead_letters() {
            self.mark_dead_letter(sequence, Death::Exhausted);
        } else {
            self.give_up(sequence);
        }
        self.has_progress_changed = true;
        let fields = json!({ "stream_seq": sequence, "deliveries": deliveries });
        self.advise("MAX_DELIVERIES", "max_deliver", fields, origin.stream_name(), turn);
    }
}

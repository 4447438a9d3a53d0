//! Writes a run of messages to its subscribers' outboxes.

use super::Delivery;
use super::run::{Run, Shape};
use super::subscription::Subscription;
use crate::base::lanes::Lane;
use crate::budget::step_check;
use crate::budget::steps::BYTES_PER_STEP;
use crate::event::turn::Turn;
use crate::message::Message;
use crate::metrics::Counter;
use crate::router::{MatchSet, Target};

/// The most that headers for the fields of a native frame add to a delivery.
const ADDED_HEADER_BYTES_MAX: usize = 128;

/// Who else needs the encoding of a run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    /// More targets follow.
    Earlier,
    /// The target takes the encoding without a copy.
    Last,
    /// The run is one member's share, which is mostly too short for a segment of its own.
    Member,
}

impl Delivery {
    /// Whether each target is certain to take every message of the run, whichever subject it has.
    pub fn take_all(&mut self, targets: &[Target], run: &Run<'_>, common: &Message<'_>) -> bool {
        let room = self.outbox_room.saturating_sub(run.spans().len() * ADDED_HEADER_BYTES_MAX);
        targets.iter().all(|target| {
            let subscription = self.subscriptions.at(target.subscription);
            let Some(receiver) = self.receivers.at(target.slot) else { return false };
            let may_decline = receiver.checks.as_ref().is_some_and(|checks| {
                checks.rights.is_some() || receiver.declines_echo(common.publication.publisher, self.own)
            });
            // A mixed run has the id of its first subject only.
            let needs_ids = receiver.names.is_some() && !subscription.exact && run.form().is_mixed();
            receiver.open
                && !(may_decline || needs_ids || subscription.needs_check())
                && subscription.ack_group().is_none()
                && run.messages() < subscription.left
                && receiver.outbox.queued_bytes() + bytes_for(subscription, run, common.subject) <= room
        })
    }

    /// Delivers a queue group member's share of a run.
    pub fn deliver_share(
        &mut self,
        member: Target,
        share: &Run<'_>,
        common: &Message<'_>,
        turn: &mut Turn<'_>,
    ) {
        self.deliver_run_to(member, (self.outbox_room, Place::Member), share, common, turn);
        self.encoded.forget();
    }

    /// The part of a run that can be delivered to a costly match set within `steps`.
    pub fn fit_run<'r>(
        &mut self,
        match_set: &MatchSet,
        run: Run<'r>,
        common: &Message<'_>,
        steps: i64,
    ) -> Run<'r> {
        let (bytes, bytes_max) = (run.bytes_to(common.subject), match_set.bytes_within(steps));
        if bytes <= bytes_max || self.share_batch(&match_set.plain, &run, common) {
            return run;
        }
        run.at_most(run.messages() as usize * bytes_max / bytes)
    }

    /// Whether the run is a batch with one encoding for all targets, which is cheap at any size.
    #[cold]
    fn share_batch(&mut self, targets: &[Target], run: &Run<'_>, common: &Message<'_>) -> bool {
        let mut shapes = targets.iter().map(|target| {
            let subscription = self.subscriptions.at(target.subscription);
            let receiver = self.receivers.at(target.slot)?;
            let is_plain = !subscription.needs_check()
                && run.messages() < subscription.left
                && receiver.checks.is_none();
            let bytes = bytes_for(subscription, run, common.subject);
            let has_room = bytes <= 2 * self.limits.outbox_segment_bytes
                && receiver.outbox.queued_bytes() + bytes <= self.outbox_room;
            Shape::of(receiver, subscription, run, common.publication).filter(|_| is_plain && has_room)
        });
        let first @ Some(Some(Shape::Batch(_))) = shapes.next() else { return false };
        common.publication.lane() == Lane::Normal && shapes.all(|shape| Some(shape) == first)
    }

    /// Delivers a run to every target. `common` holds the fields that its messages share.
    pub fn deliver_run(
        &mut self,
        targets: &[Target],
        run: &Run<'_>,
        common: &Message<'_>,
        turn: &mut Turn<'_>,
    ) {
        self.encoded.forget();
        let Some((last, others)) = targets.split_last() else { return };
        let room = self.outbox_room;
        others
            .iter()
            .for_each(|&target| self.deliver_run_to(target, (room, Place::Earlier), run, common, turn));
        self.deliver_run_to(*last, (room, Place::Last), run, common, turn);
        self.encoded.forget();
    }

    /// An outbox that would exceed `room` takes the slow path.
    fn deliver_run_to(
        &mut self,
        target: Target,
        (room, place): (usize, Place),
        run: &Run<'_>,
        common: &Message<'_>,
        turn: &mut Turn<'_>,
    ) {
        step_check::record(1 + run.bytes() / BYTES_PER_STEP);
        let subscription = self.subscriptions.at_mut(target.subscription);
        let Some(receiver) = self.receivers.at(target.slot) else { return };
        debug_assert_eq!(subscription.details.slot, target.slot, "the target's slot is stale");
        let run_bytes = bytes_for(subscription, run, common.subject);
        let plain = common.publication.lane() == Lane::Normal
            && (!subscription.needs_check() || subscription.passes(common, turn))
            && run.messages() < subscription.left
            && receiver.open
            && receiver.checks.is_none()
            && run_bytes <= 2 * self.limits.outbox_segment_bytes;
        let queued = receiver.outbox.queued_bytes() + run_bytes;
        let shape = match &receiver.mqtt {
            _ if !plain => None,
            None => Shape::of(receiver, subscription, run, common.publication),
            Some(output) => Shape::of_mqtt(output, subscription, run, common),
        };
        let shape = match shape {
            Some(shape) if queued <= room => shape,
            Some(_) if run.is_alone() => {
                // Still share the encoding: copies would use more memory when it is short.
                let policy = subscription.policy;
                if self.admit_over_limit(target.slot, policy, common, turn) {
                    self.deliver_run_to(target, (usize::MAX, place), run, common, turn);
                }
                return;
            }
            _ => {
                if queued > room && !receiver.outbox.is_empty() && !run.is_alone() {
                    let policy = subscription.policy;
                    self.throttle_if_filling((target.slot, queued), policy, common, run_bytes, turn);
                }
                turn.charge(run.messages() as usize);
                return run.each(common, |message| {
                    self.deliver(target, message, turn);
                });
            }
        };
        let written = if place == Place::Member && run_bytes <= self.pool.segment_bytes / 4 {
            let tail = receiver.outbox.tail(run_bytes, self.pool.segment_bytes, &mut self.pool);
            self.encoded.write((shape, subscription), run, common, tail)
        } else {
            self.encoded.fill(shape, subscription, run, common);
            self.encoded.put(&mut receiver.outbox, place != Place::Earlier, &self.overcount, &mut self.pool)
        };
        debug_assert!(written <= run_bytes, "the size estimate was too low");
        self.outbox_bytes += written;
        if receiver.outbox.wrote(written) {
            turn.effects.send.push(receiver.id);
        }
        receiver.messages_out += run.messages();
        receiver.bytes_out += run.payload_bytes as u64;
        subscription.left -= run.messages();
        turn.counters.add(Counter::MessagesOut, run.messages());
        turn.counters.add(Counter::MessageBytesOut, run.payload_bytes as u64);
        if self.latency.is_due(Lane::Normal, run.messages()) {
            self.latency.follow(receiver.id, &mut receiver.outbox, Lane::Normal, turn.received);
        }
    }
}

/// An upper bound on a run's encoded size. Long lines can far exceed small payloads.
#[inline]
fn bytes_for(subscription: &Subscription, run: &Run<'_>, subject: &str) -> usize {
    run.bytes() + run.messages() as usize * (subscription.line.len() + subject.len())
}

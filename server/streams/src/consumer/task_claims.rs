//! Lets a worker keep its jobs when its node goes away.
//!
//! The end of a node says nothing about the handlers behind it, and their work is expensive to repeat. So
//! their jobs wait for a few seconds, in which the worker can join the queue through any node and *claim*
//! them. A claim names its run, because the number of an attempt repeats after an interruption.

use ringbolt_protocol::headers;

use super::delivery::StreamView;
use super::members::Hold;
use super::progress::Next;
use super::state::Consumer;
use super::task_attempts::STOPPED;
use crate::base::delivery::Delivery;
use crate::base::task_protocol::CLAIM;
use crate::base::task_run::Run;
use crate::base::time::SECOND;
use crate::context::content::Status;
use crate::context::input::Input;
use crate::context::turn::Turn;

/// Clients stop a job with a key after 3 s without a granted claim.
const CLAIM_NANOS: u64 = 5 * SECOND;
const CLAIMED: Status = Status::new(202, "Claimed");

impl Consumer {
    pub(super) fn is_attended(&self, sequence: u64) -> bool {
        self.tasks().is_some_and(|tasks| tasks.attended.contains(sequence))
    }

    /// Takes a job from a member that has lost its node. Without a claim, it returns and uses no attempt.
    pub(super) fn await_claim(&mut self, sequence: u64, now: u64) {
        let is_alive = self.progress.pending.get(&sequence).is_some_and(|pending| pending.death.is_none());
        if !is_alive || self.has_task_ended(sequence) {
            return self.recall(sequence);
        }
        let group = self.group();
        group.members.release(sequence);
        group.orphans.insert(sequence);
        if let Some(tasks) = &mut group.tasks {
            tasks.attended.insert(sequence);
        }
        self.progress.reschedule(sequence, Next::Timer(now + CLAIM_NANOS));
    }

    /// Handles the claim in a `+WPI`. Returns false if the message only counts as progress.
    pub(super) fn on_claim(
        &mut self,
        delivery: Delivery,
        input: Input<'_>,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let claim = headers::find(input.headers, CLAIM).and_then(|text| str::from_utf8(text).ok());
        let Some(run) = claim.and_then(Run::parse) else { return false };
        let (sequence, now) = (delivery.sequence, turn.clock.now);
        let sent = self.sent_deliveries(sequence);
        let is_alive = self.progress.pending.get(&sequence).is_some_and(|pending| pending.death.is_none());
        let has_key = self.lanes().has_key(sequence);
        let group = self.group();
        let holder = group.members.holder(sequence);
        let claimant =
            group.members.worker_at(input.client, turn).filter(|&key| group.members.all[key].is_listed);
        let is_free = match holder {
            // The end of the worker's earlier connection may not be known yet.
            Some((_, hold)) if hold.sent_at > 0 => hold.sent_at == run.time,
            // An earlier leader has made the delivery, so its run is unknown.
            Some((key, _)) => claimant == Some(key) || group.members.all[key].is_cut_off(turn),
            None => group.orphans.contains(sequence),
        };
        let Some(key) = claimant.filter(|_| delivery.deliveries == sent && is_alive && is_free) else {
            if has_key && self.is_replaced(delivery, Some(run)) {
                turn.status(input.reply().within(input.account), &STOPPED);
            }
            // A confirmation would tell the worker that the key is still its own.
            return has_key;
        };
        self.extend_job(sequence, delivery.deliveries, origin, now);
        let group = self.group();
        group.orphans.remove(sequence);
        group.members.release(sequence);
        let hold = Hold {
            deliveries: delivery.deliveries,
            // A report that lacks the job may be older than the claim.
            serial: u64::MAX,
            since: holder.map_or(now, |(_, hold)| hold.since),
            stored_at: None,
            sent_at: run.time,
            may_want_outcome: true,
        };
        group.members.assign(key, sequence, hold);
        if let Some(tasks) = &mut group.tasks {
            tasks.attended.remove(sequence);
        }
        turn.status(input.reply().within(input.account), &CLAIMED);
        true
    }
}

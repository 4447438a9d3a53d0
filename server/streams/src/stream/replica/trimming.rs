//! Frees space on a full replica. It cannot reach a purge in the log, because it drops the messages that
//! precede it. The leader therefore tells it which messages are gone.

use super::state::{Group, Replicator};
use crate::base::budget::Budget;
use crate::base::node::NodeId;
use crate::cluster::wire::{CatchUp, CatchUpStep, Health, ReplicaMessage};
use crate::context::content::Status;
use crate::context::turn::Turn;
use crate::index::page::Entry;
use crate::machine::state::Machine;
use crate::stream::conditions::Conditions;
use crate::stream::state::Stream;
use std::ops::Range;
use std::task::{Poll, ready};

/// The maximum number of removed ranges in one message.
const GAPS_MAX: usize = 4096;
/// The number of messages that the leader examines for one offer.
const OFFER_STEPS: i64 = 4096;

/// Moves the start of `unchecked` forward, and collects the ranges of removed sequences that it passes.
/// Removals from the front of the stream are left out.
pub(super) fn find_gaps(
    machine: &Machine,
    unchecked: &mut Range<u64>,
    gaps: &mut Vec<Range<u64>>,
    budget: &mut Budget,
) -> Poll<()> {
    let has_gaps = machine.first() + machine.messages.count < machine.end();
    unchecked.start = if has_gaps { unchecked.start.max(machine.first()) } else { unchecked.end };
    while !unchecked.is_empty() && gaps.len() < GAPS_MAX {
        ready!(budget.take(1));
        let Range { start, end } = *unchecked;
        let next = ready!(machine.messages.at_least(start)).map_or(end, |entry| entry.sequence.min(end));
        if start < next {
            gaps.push(start..next);
        }
        unchecked.start = next + 1;
    }
    Poll::Ready(())
}

impl Replicator<'_> {
    /// On the leader: sends full replicas the stream's first sequence, and the next ranges of removed
    /// messages.
    pub(super) fn offer_trim(&mut self, turn: &mut Turn<'_>) {
        let group = &*self.group;
        let may_be_full = |&(replica, _): &(u64, NodeId)| {
            matches!(group.health_of(replica), Health::Full | Health::Partial)
                && !group.is_current(replica, &turn.common.network.view)
        };
        let nodes: Vec<NodeId> =
            group.consensus.members.all().filter(may_be_full).map(|(_, node)| node).collect();
        if nodes.is_empty() || !self.is_serving || self.log.uses_reserve {
            return;
        }
        let mut gaps = Vec::new();
        let mut unchecked = self.group.leading.trim_from..self.machine.end();
        let mut budget = Budget(OFFER_STEPS);
        _ = find_gaps(self.machine, &mut unchecked, &mut gaps, &mut budget);
        turn.budget.charge((OFFER_STEPS - budget.0) as usize);
        self.group.leading.trim_from = if unchecked.is_empty() { 0 } else { unchecked.start };
        let consensus = &self.group.consensus;
        for node in nodes {
            let step = if gaps.is_empty() || turn.host.is_congested(node) {
                CatchUpStep::Trim(self.machine.first())
            } else {
                CatchUpStep::Removed(std::iter::once(0..self.machine.first()).chain(gaps.clone()).collect())
            };
            let message = CatchUp {
                term: consensus.term(),
                leader: consensus.id(),
                ticket: 0,
                point: consensus.point(consensus.commit()),
                members: self.machine.replication.members.clone(),
                step,
            };
            ReplicaMessage::CatchUp(Box::new(message)).send(node, self.group.id, turn);
        }
    }

    /// On a follower: the offered ranges in which it may have messages, if they are worth a log entry.
    pub(super) fn useful_gaps(
        &self,
        mut gaps: Vec<Range<u64>>,
        conditions: Conditions,
        turn: &mut Turn<'_>,
    ) -> Option<Vec<Range<u64>>> {
        if !conditions.is_node_full || !self.has_applied_base() {
            return None;
        }
        let held = self.machine.first()..self.machine.end();
        turn.budget.charge(gaps.len());
        gaps.retain_mut(|gap| {
            *gap = gap.start.max(held.start)..gap.end.min(held.end);
            let is_in_gap = |next: Option<Entry>| next.is_some_and(|entry| entry.sequence < gap.end);
            gap.start < gap.end
                && self.machine.messages.at_least(gap.start).map(is_in_gap) != Poll::Ready(false)
        });
        // The entry uses the reserve of the write-ahead log. The last of that is for large trims.
        let sequences: u64 = gaps.iter().map(|gap| gap.end - gap.start).sum();
        let is_worthwhile = !conditions.is_wal_reserve_low || sequences > (held.end - held.start) / 4;
        (!gaps.is_empty() && is_worthwhile).then_some(gaps)
    }
}

impl Stream {
    /// Drops the entries that a full disk cannot take, as a restart would. They would otherwise block the
    /// votes, purges and deletions of all streams on the volume. No quorum has counted this replica for them.
    pub(super) fn drop_unwritable_entries(&mut self, turn: &mut Turn<'_>) {
        let Some(base) = self.machine.replication.base.filter(|_| self.log.has_unwritten_messages()) else {
            return;
        };
        let Some(mut replicator) = self.replicator(turn) else { return };
        // The first step of a catch-up replaces entries that were acknowledged, so it must stay.
        let has_only_steps =
            base.is_partial && replicator.log.written_index() == replicator.log.applied_index();
        if !(replicator.has_applied_base() || has_only_steps) || replicator.group.health == Health::Lossy {
            return;
        }
        if replicator.group.is_leader() {
            replicator.give_way("its disk is full", turn);
        }
        self.stop_serving(&Status::LEADERSHIP_CHANGE, turn);
        let Some(Replicator { group, machine, log, .. }) = self.replicator(turn) else { return };
        log.drop_unwritten();
        group.replace(Group::resume(group.id, base, machine, log));
    }
}

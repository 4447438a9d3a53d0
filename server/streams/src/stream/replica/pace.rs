//! Decides which timer a replica has. A tick is a whole turn of its stream, so with thousands of groups the
//! ticks would cost far more than the messages. Ticks only repair faults, and a healthy group has none.
//!
//! - A *ticking* replica runs Raft's timers. Every event other than ordinary traffic leads here.
//! - A *steady* replica is healthy and in use. Its only timer is a deadline that progress moves ahead. A
//!   leader waits for its members to store the entries, and a follower for more traffic or for `Quiesce`.
//! - A *quiesced* replica has no timer. The heartbeats between nodes stand in for those of its group.
//!
//! No lost message can leave a group stuck, because whoever lacks one has a deadline, and ticks after it. A
//! follower thus needs no acknowledgement for `Quiesce`, which carries the last commit: without that message
//! it nudges its leader. Safety depends on none of this.

use super::state::{Awaited, Pace, Replicator, SLOW_TICKS};
use super::tail::QUIESCED_TAIL_BYTES;
use crate::base::members::{METADATA, Point, ReplicaId};
use crate::base::node::NodeId;
use crate::base::time::SECOND;
use crate::cluster::shard_watch::STALL_TIMEOUTS;
use crate::cluster::wire::{Health, ReplicaMessage};
use crate::context::network::{ELECTION_TICKS, Network, View};
use crate::context::turn::Turn;
use std::collections::BTreeMap;

/// A ticking leader quiesces its group after this many ticks without activity.
const IDLE_TICKS: u64 = 10;
/// An account can have thousands of task queues that each get a job now and then. While they cannot be
/// steady, ten ticks after each job would cost more than the job.
const QUEUE_IDLE_TICKS: u64 = 3;
/// Steady leaders quiesce at the multiples of this many ticks, so that their messages share a frame and their
/// commit indexes share a sync.
const BATCH_TICKS: u64 = 4;
/// How long a steady leader waits for its members.
const LEADER_WAIT_TICKS: u64 = SLOW_TICKS;
/// The same if clients read from the followers, of which a slow one must not keep a commit from the others.
const LOCAL_READS_WAIT_TICKS: u64 = 2;
/// How long a steady follower waits for its leader, and for its own disk. It then nudges the leader at once.
const FOLLOWER_WAIT_TICKS: u64 = 2 * ELECTION_TICKS as u64;
/// The elections of idle groups are spread over this much time per replica of the shard.
const STAGGER_NANOS: u64 = 100_000;
/// A quiesced replica that is full checks its health this often.
const FULL_RECHECK_NANOS: u64 = SECOND;

impl Replicator<'_> {
    /// Call this at the end of each turn. Changes the pace if that is due, and returns when the replica needs
    /// its next turn.
    pub fn keep_pace(&mut self, turn: &mut Turn<'_>) -> Option<u64> {
        let now = turn.clock.now;
        if self.group.pace == Pace::Steady {
            if let Some(due) = self.run_steadily(turn) {
                return Some(due);
            }
            if self.group.pace == Pace::Steady {
                self.resume_ticks(turn);
            }
        }
        if self.group.is_quiesced() {
            // The leader refuses messages until it hears that this replica has space again.
            return (self.group.health == Health::Full).then_some(now + FULL_RECHECK_NANOS);
        }
        Some(self.group.tick_at)
    }

    /// Returns the deadline of a replica that stays steady. An idle leader may quiesce its group instead.
    fn run_steadily(&mut self, turn: &mut Turn<'_>) -> Option<u64> {
        let now = turn.clock.now;
        let tick = turn.common.network.tick_nanos();
        if now >= self.group.checked_at + SLOW_TICKS * tick {
            self.run_periodic_checks(turn);
        }
        let network = &turn.common.network;
        let deadline = self.steady_deadline(network, now)?;
        if !self.is_serving || !self.has_arrived(self.outstanding(now), &network.view) {
            return Some(deadline);
        }
        // Clients read from these followers, which must therefore learn of a commit soon.
        let batch_ticks = if self.machine.config.has_local_reads() { 1 } else { BATCH_TICKS };
        let idle_at = (self.group.active_at + tick).next_multiple_of(batch_ticks * tick);
        if now < idle_at {
            return Some(idle_at);
        }
        // A transfer, and the end of the tail for an absent member, wait until the group has long been idle.
        let consensus = &self.group.consensus;
        let last = consensus.last().index;
        let keeps_tail = consensus.tail_bytes() > QUIESCED_TAIL_BYTES
            && consensus.members.all().any(|(replica, _)| consensus.matched(replica) < last);
        if self.applied() == last
            && self.is_settled(&network.view, now)
            && !keeps_tail
            && self.preferred_successor(false, &network.view).is_none()
        {
            self.quiesce_group(turn);
        }
        None
    }

    /// After a tick: stops the ticks of a group that is in use, and has had no other event for a while.
    pub(super) fn try_steady_pace(&mut self, turn: &Turn<'_>) {
        let network = &turn.common.network;
        let now = turn.clock.now;
        if self.steady_deadline(network, now).is_some()
            && self.group.ticks >= self.group.ticks_until
            && now < self.group.active_at + BATCH_TICKS * network.tick_nanos()
        {
            self.group.pace = Pace::Steady;
            self.group.view_summary = self.view_summary(&network.view);
        }
    }

    /// Until when the replica can do without ticks. `None` if it needs them now.
    fn steady_deadline(&mut self, network: &Network, now: u64) -> Option<u64> {
        if !self.is_healthy(network) {
            return None;
        }
        let group = &*self.group;
        let deadline = if group.is_leader() {
            if self.has_arrived(group.leading.awaited, &network.view) {
                self.group.leading.awaited = self.outstanding(now);
            }
            let ticks = if self.machine.config.has_local_reads() {
                LOCAL_READS_WAIT_TICKS
            } else {
                LEADER_WAIT_TICKS
            };
            self.group.leading.awaited.since + ticks * network.tick_nanos()
        } else {
            let since = group.consensus.unsynced_since().unwrap_or(now).min(group.active_at);
            since + FOLLOWER_WAIT_TICKS * network.tick_nanos()
        };
        (now < deadline).then_some(deadline)
    }

    /// Whether a tick would find nothing to check, to repeat or to change.
    fn is_healthy(&self, network: &Network) -> bool {
        let group = &*self.group;
        let members = &group.consensus.members;
        let is_fit = network.is_loaded()
            // With a long election timeout, a follower's wait would delay the election. Such ticks are cheap.
            && network.pause_ticks() > FOLLOWER_WAIT_TICKS
            && group.ticks >= group.abstains_until
            && group.id != METADATA
            && group.health == Health::Fit
            && group.is_confirmed
            && group.comparison.landmark.is_none()
            && group.vacancy.is_none()
            && !group.is_lagging()
            && self.is_wanted
            && !self.is_new;
        if !group.is_leader() {
            let leader = group.consensus.leader();
            return is_fit && leader.is_some_and(|leader| group.is_reachable(leader, &network.view));
        }
        let targets = &self.machine.replication.targets;
        let are_assigned = |replicas: &BTreeMap<ReplicaId, NodeId>, nodes: &[NodeId]| {
            replicas.len() == nodes.len() && replicas.values().all(|node| nodes.contains(node))
        };
        is_fit
            && self.is_serving
            && group.leading.catch_up.is_none()
            && group.leading.pin.is_none()
            && group.leading.successor.is_none()
            && group.outgoing_voters().is_none()
            && are_assigned(&members.voters, &targets.voters)
            && are_assigned(&members.learners, &targets.learners)
            && members.all().all(|(replica, node)| {
                group.health_of(replica) == Health::Fit || !network.view.is_responsive(node)
            })
    }

    /// On the leader: all that it has to wait for now.
    fn outstanding(&self, now: u64) -> Awaited {
        let group = &*self.group;
        Awaited { index: group.consensus.last().index, round: group.leading.wanted_round, since: now }
    }

    fn has_arrived(&self, Awaited { index, round, .. }: Awaited, view: &View) -> bool {
        let consensus = &self.group.consensus;
        let has_entry = |(replica, node)| consensus.matched(replica) >= index || !view.is_responsive(node);
        consensus.commit() >= index
            && consensus.confirmed_round >= round
            && consensus.members.all().all(has_entry)
    }

    /// Ends a time without ticks. A follower counts the ticks that its leader's silence would have taken.
    fn resume_ticks(&mut self, turn: &Turn<'_>) {
        let has_stalled =
            self.leader_node().is_some_and(|node| self.has_stalled(node, &turn.common.network.view));
        let group = &mut *self.group;
        let now = turn.clock.now;
        if !group.is_leader() {
            group.consensus.silent_ticks = match group.pace {
                // The leader's shard, or its node, has been silent for about this long.
                Pace::Quiesced if has_stalled => STALL_TIMEOUTS * ELECTION_TICKS as u64,
                Pace::Quiesced => ELECTION_TICKS as u64,
                // This process may have been paused, which is not the leader's fault.
                _ => ((now - group.active_at) / turn.common.network.tick_nanos()).min(FOLLOWER_WAIT_TICKS),
            };
        }
        group.wake(now);
    }

    /// Schedules the first tick of a new replica, and of one without ticks whose view has changed.
    pub(super) fn watch_view(&mut self, turn: &mut Turn<'_>) {
        let network = &turn.common.network;
        let now = turn.clock.now;
        if self.group.pace != Pace::Ticking && self.group.view_summary != self.view_summary(&network.view) {
            self.resume_ticks(turn);
        } else if self.group.tick_at == 0 {
            self.group.wake(now);
        } else {
            return;
        }
        let tick = network.tick_nanos();
        let is_in_use = self.group.active_at > 0 && now < self.group.active_at + IDLE_TICKS * tick;
        let replicas = if is_in_use || self.group.id == METADATA { 0 } else { network.gauges.replicas };
        self.group.tick_at = now + 1 + turn.random() % (tick + replicas * STAGGER_NANOS);
    }

    /// Makes the replica tick soon, because a request is waiting for a leader. A steady replica has its
    /// deadline.
    pub fn hurry(&mut self, turn: &mut Turn<'_>) {
        self.watch_view(turn);
        let group = &mut *self.group;
        if group.pace != Pace::Steady {
            group.wake(turn.clock.now);
            group.tick_at = group.tick_at.min(turn.clock.now + turn.common.network.tick_nanos());
        }
    }

    /// On a ticking leader: whether the group has been idle for long enough to quiesce.
    pub(super) fn is_long_idle(&self, view: &View, now: u64) -> bool {
        // A leader that is not the preferred one waits the full time, because it then hands the group back.
        let is_preferred = self.leader_node() == self.machine.replication.targets.voters.first().copied();
        let is_queue = is_preferred && self.machine.config.task_capability().is_some();
        self.group.idle_ticks >= (if is_queue { QUEUE_IDLE_TICKS } else { IDLE_TICKS })
            && self.log.is_empty()
            && self.is_settled(view, now)
    }

    /// On the leader: whether nothing is under way, and every responsive member has the whole log.
    fn is_settled(&self, view: &View, now: u64) -> bool {
        let group = &*self.group;
        let leading = &self.group.leading;
        let members = &self.group.consensus.members;
        let has_whole_log = |replica| {
            let has_responded =
                group.contacts.get(&replica).is_some_and(|contact| contact.received_at >= group.woke_at);
            (has_responded || replica == group.base.replica)
                && group.health_of(replica) <= Health::Unfit
                && group.consensus.matched(replica) == group.consensus.last().index
        };
        self.is_serving
            // Followers report new space in answer to heartbeats.
            && group.has_log_space(view)
            && leading.catch_up.is_none()
            && leading.successor.is_none()
            // An unhealthy leader whose transfer has failed must try again.
            && (group.health == Health::Fit || leading.transfer_at <= now)
            && leading.wanted_round <= group.consensus.confirmed_round
            && group.outgoing_voters().is_none()
            && members.has_quorum(|replica| group.is_reachable(replica, view))
            && members.all().all(|(replica, node)| has_whole_log(replica) || !view.is_responsive(node))
            && self
                .machine
                .replication
                .targets
                .all()
                .all(|node| group.replica_on(node).is_some() || !view.is_responsive(node))
    }

    /// On the leader: quiesces all replicas, and tells them the last commit.
    pub(super) fn quiesce_group(&mut self, turn: &mut Turn<'_>) {
        let last = self.group.consensus.last();
        for (_, node) in self.group.consensus.members.all() {
            ReplicaMessage::QuiesceOn(last, turn.common.shard).send(node, self.group.id, turn);
        }
        self.quiesce(turn);
    }

    /// On a follower: quiesces if it has the leader's whole log, and nothing to tell or to ask the leader.
    pub(super) fn on_quiesce(&mut self, last: Point, leader_shard: Option<u16>, turn: &mut Turn<'_>) {
        let group = &mut *self.group;
        let consensus = &mut group.consensus;
        let agrees =
            consensus.term() == last.term && consensus.last() == last && consensus.leader().is_some();
        let is_settled = group.health <= Health::Unfit && group.comparison.landmark.is_none();
        if agrees && is_settled && consensus.learn_commit(last) {
            consensus.silent_ticks = 0;
            group.vacancy = None;
            group.leader_shard = leader_shard;
            // An entry that is not applied yet may give this replica its vote.
            self.group.is_confirmed |= self.group.has_full_vote() || self.applied() < last.index;
            self.quiesce(turn);
        }
    }

    /// Drops the replica's timer, if the heartbeats between nodes vouch for its leader.
    fn quiesce(&mut self, turn: &mut Turn<'_>) {
        let view = &turn.common.network.view;
        if self.leader_node().is_some_and(|node| view.is_reachable(node) && !self.has_stalled(node, view)) {
            self.group.pace = Pace::Quiesced;
            self.group.view_summary = self.view_summary(view);
            self.group.leading.recent_commits = [self.group.consensus.commit(); 2];
            // A short wake may have its only periodic check just after the proposal.
            self.group.leading.stuck_checks = 0;
            self.exchange(turn);
            self.log.flush_commit();
        }
    }

    fn leader_node(&self) -> Option<NodeId> {
        let consensus = &self.group.consensus;
        consensus.members.node_of(consensus.leader()?)
    }

    /// Whether the leader's node reports that the leader's shard is stalled. No node reports that to itself.
    fn has_stalled(&self, leader: NodeId, view: &View) -> bool {
        self.group.leader_shard.is_some_and(|shard| view.is_stalled(leader, shard))
    }

    /// A number that changes when the view changes for a node that this replica depends on. A follower
    /// depends only on its leader's node, and a leader on the nodes of all members and targets.
    fn view_summary(&self, view: &View) -> u64 {
        let consensus = &self.group.consensus;
        let targets = &self.machine.replication.targets;
        if !consensus.is_leader() {
            let summary = |node| view.changes(node) << 1 | u64::from(self.has_stalled(node, view));
            return self.leader_node().map_or(0, summary);
        }
        let preferred =
            targets.voters.first().filter(|&&node| Some(node) != consensus.members.node_of(consensus.id()));
        let may_return = preferred.and_then(|node| view.nodes.get(node)).is_some_and(|node| node.is_stable);
        let nodes = consensus.members.all().map(|(_, node)| node).chain(targets.all());
        let summary = |node| {
            view.changes(node) << 16
                | u64::from(view.is_responsive(node)) << 8
                | u64::from(view.is_down(node)) << 1
        };
        nodes.map(summary).sum::<u64>() + u64::from(may_return)
    }
}

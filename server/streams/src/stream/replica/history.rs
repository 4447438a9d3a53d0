//! Detects that a replica's committed history differs from its leader's. That happens only after a node has
//! forgotten what it acknowledged, such as when it starts from an old copy of its store.
//!
//! Terms show most conflicts, but not those behind a catch-up or in a term that was used twice. A replica
//! therefore also compares the timestamp of its last message with each new leader.
//!
//! The history of a leader that has committed is kept. A replica is given up only while the others are a
//! quorum.

use super::state::{Comparison, Group, Replicator};
use crate::base::members::{EPOCH_SHIFT, Point, ReplicaId};
use crate::base::node::NodeId;
use crate::cluster::wire::{Health, Landmark, RaftMessage, ReplicaMessage};
use crate::context::turn::Turn;
use std::task::{Poll, ready};

impl Replicator<'_> {
    /// Call this before an append, a heartbeat or a catch-up changes the replica. `committed` are entries
    /// that the leader has committed. Returns whether the replica may follow.
    pub(super) fn meet_leader(
        &mut self,
        node: NodeId,
        leader: (u64, ReplicaId),
        mut committed: impl Iterator<Item = Point> + Clone,
        turn: &mut Turn<'_>,
    ) -> bool {
        let (term, _) = leader;
        let consensus = &self.group.consensus;
        if term < consensus.term() || term >> EPOCH_SHIFT != consensus.term() >> EPOCH_SHIFT {
            return true;
        }
        if committed.clone().any(|point| consensus.contradicts(point)) {
            // Until the leader has committed in its own term, it may be the one that a majority contradicts.
            if committed.any(|point| point.term == term) {
                self.give_up_history("has committed other entries than its leader", turn);
            }
            return false;
        }
        if self.group.comparison.leader != leader {
            let landmark = self.group.comparison.landmark.or_else(|| self.landmark());
            self.group.comparison = Comparison { leader, node, landmark };
        }
        if !self.group.consensus.has_takeover_request() {
            self.group.vacancy = None;
        }
        true
    }

    /// Like [`Replicator::meet_leader`], for an append or a heartbeat.
    pub(super) fn meet_sender(
        &mut self,
        node: NodeId,
        message: &RaftMessage<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let entries = message.entries.iter().map(|&(term, _)| term);
        let points =
            [message.log.term].into_iter().chain(entries).zip(message.log.index..=message.commit.index);
        let committed = points.map(|(term, index)| Point { term, index });
        self.meet_leader(node, (message.term, message.from), committed, turn)
    }

    fn landmark(&self) -> Option<Landmark> {
        let counters = &self.machine.counters;
        let is_consistent = self.has_applied_base()
            && !self.group.base.is_partial
            && !self.is_applying
            && !self.machine.is_restoring;
        let landmark = Landmark { index: self.applied(), sequence: counters.last, time: counters.last_time };
        (is_consistent && landmark.time > 0).then_some(landmark)
    }

    /// On a follower: asks the leader about the landmark, until it has answered.
    pub(super) fn compare_history(&mut self, turn: &mut Turn<'_>) {
        let is_leader = self.group.is_leader();
        let comparison = &mut self.group.comparison;
        comparison.landmark.take_if(|_| is_leader);
        if let Some(landmark) = comparison.landmark {
            ReplicaMessage::Compare(landmark).send(comparison.node, self.group.id, turn);
        }
    }

    /// On the leader: answers once it can. The follower repeats its question until then.
    pub(super) fn on_compare(&mut self, from: NodeId, landmark: Landmark, turn: &mut Turn<'_>) {
        if !self.is_serving {
            return;
        }
        let Poll::Ready(differs) = self.differs_at(from, landmark) else { return };
        if differs && !self.can_spare(from, turn) {
            let name = &self.machine.config.name;
            let server = turn.common.network.view.name(from);
            let text = format_args!(
                "the replica of stream {name:?} on server {server:?} has other messages than its leader, and \
                 cannot be copied again yet; a server may have started from an old copy of its store"
            );
            return turn.common.network.warn(text, turn.clock.now, turn.host);
        }
        self.group.leading.ahead.remove(&from);
        ReplicaMessage::Compared(landmark, differs).send(from, self.group.id, turn);
    }

    /// On the leader: whether the replica on a node may be given up now. Voters take turns.
    fn can_spare(&mut self, node: NodeId, turn: &Turn<'_>) -> bool {
        let group = &mut *self.group;
        let members = &group.consensus.members;
        let Some(replica) = group.replica_on(node).filter(|replica| !members.learners.contains_key(replica))
        else {
            return true;
        };
        let is_busy =
            group.leading.given_up.is_some_and(|other| other != replica && members.node_of(other).is_some());
        let remains = |other| other != replica && group.is_current(other, &turn.common.network.view);
        if is_busy || !members.has_quorum(remains) {
            return false;
        }
        group.leading.given_up = Some(replica);
        true
    }

    fn differs_at(&mut self, from: NodeId, landmark: Landmark) -> Poll<bool> {
        let Group { consensus, leading, .. } = &mut *self.group;
        if consensus.last().index < landmark.index {
            // A deposed leader may lack committed entries too, so a quorum must confirm this one first.
            let round = match leading.ahead.get(&from) {
                Some(&(asked, round)) if asked == landmark => round,
                _ => leading.round + 1,
            };
            leading.ahead.insert(from, (landmark, round));
            leading.wanted_round = leading.wanted_round.max(round);
            return if consensus.confirmed_round >= round { Poll::Ready(true) } else { Poll::Pending };
        }
        if self.applied() < landmark.index {
            return Poll::Pending;
        }
        let entry = ready!(self.machine.messages.get(landmark.sequence));
        let has_other_time = entry.is_some_and(|entry| entry.time != landmark.time);
        Poll::Ready(has_other_time || landmark.sequence >= self.machine.end())
    }

    pub(super) fn on_compared(&mut self, landmark: Landmark, differs: bool, turn: &mut Turn<'_>) {
        let was_asked = self.group.comparison.landmark.take_if(|asked| *asked == landmark).is_some();
        if was_asked && differs {
            self.give_up_history("has other messages than its leader", turn);
        }
    }

    /// Takes the replica out of Raft, so that the leader has it copied again.
    pub(super) fn give_up_history(&mut self, problem: &str, turn: &mut Turn<'_>) {
        let name = &self.machine.config.name;
        turn.host.log(
            true,
            format_args!(
                "the replica of stream {name:?} {problem}, and is copied again; a server may have started \
                 from an old copy of its store, which can lose acknowledged writes"
            ),
        );
        self.machine.replication.is_lossy = true;
        self.group.health = Health::Lossy;
        self.group.wake(turn.clock.now);
    }
}

//! Membership changes: the leader moves the Raft configuration towards the assigned targets and replaces
//! damaged replicas, and each replica finds out whether it is a current voter.

use super::state::{Inquiry, Replicator};
use crate::base::members::{Members, Point, ReplicaId};
use crate::base::node::NodeId;
use crate::base::time::SECOND;
use crate::cluster::wire::{Health, ReplicaMessage};
use crate::config::stream::Storage;
use crate::context::network::View;
use crate::context::turn::Turn;
use crate::machine::command::ClusterCommand;
use crate::stream::state::Stream;
use crate::stream::waiters::Waiter;
use std::collections::BTreeMap;

/// A new stream waits this long for a slow node, and then starts with the others.
const FOUNDING_NANOS: u64 = SECOND;

impl Replicator<'_> {
    /// On the leader, if `needs_review` is set: starts a catch-up, chooses a successor and proposes the next
    /// membership change, as needed.
    pub fn review(&mut self, turn: &mut Turn<'_>) {
        if !std::mem::take(&mut self.group.leading.needs_review) || !self.group.is_leader() {
            return;
        }
        turn.budget.charge(16);
        self.begin_catch_up(turn);
        let is_outgoing = !self.group.consensus.members.voters.contains_key(&self.group.base.replica);
        self.choose_successor(is_outgoing, turn);
        if !self.is_serving || is_outgoing || !self.log.has_applied(self.group.leading.change) {
            return;
        }
        match self.next_members(&turn.common.network.view, turn.clock.now) {
            Some(members) => {
                let command = ClusterCommand::Members(members).into();
                self.group.leading.change = self.log.propose(turn.clock.unix, &command, Waiter::Nobody);
            }
            None => self.recopy_damaged(turn),
        }
    }

    /// The next configuration to propose, if any. A new replica becomes a learner first. Voters change
    /// together, through a joint configuration.
    fn next_members(&self, view: &View, now: u64) -> Option<Members> {
        let group = &*self.group;
        let targets = &self.machine.replication.targets;
        let members = &self.group.consensus.members;
        let replica_on = |node| Some((group.replica_on(node)?, node));
        let mut learners: BTreeMap<_, _> = targets
            .all()
            .filter_map(replica_on)
            .filter(|(replica, _)| !members.voters.contains_key(replica))
            .collect();
        // The configuration after a joint one is logged twice, unless another entry has followed it.
        if group.outgoing_voters().is_some() || learners != members.learners {
            return Some(Members { voters: members.voters.clone(), outgoing: BTreeMap::new(), learners });
        }
        // A group of two voters cannot spare one, so a voter that is only in memory becomes a learner before
        // it is copied again.
        let in_memory = |replica| {
            group.health_of(replica) == Health::Damaged && self.machine.config.storage == Storage::Memory
        };
        let is_pair = members.voters.len() == 2 && targets.voters.len() == 2;
        if is_pair && group.health == Health::Fit && members.voters.keys().any(|&replica| in_memory(replica))
        {
            let voters =
                members.voters.clone().into_iter().filter(|&(replica, _)| !in_memory(replica)).collect();
            return Some(Members { voters, outgoing: members.voters.clone(), learners });
        }
        let may_vote = |replica| group.is_current(replica, view) && !in_memory(replica);
        let is_impatient = self.is_new && now > group.leading.since + FOUNDING_NANOS;
        let mut voters = BTreeMap::new();
        for &node in &targets.voters {
            let ready = replica_on(node)
                .filter(|&(replica, _)| members.voters.contains_key(&replica) || may_vote(replica));
            if ready.is_none() && view.can_store(node) && !is_impatient {
                return None;
            }
            if let Some((replica, node)) = ready {
                voters.insert(replica, node);
            }
        }
        learners.retain(|replica, _| !voters.contains_key(replica));
        let is_enough = voters.len() >= targets.voters.len().clamp(1, members.voters.len());
        let next = Members { voters, outgoing: members.voters.clone(), learners };
        (is_enough
            && next.voters != members.voters
            && next.has_quorum(|replica| group.is_current(replica, view)))
        .then_some(next)
    }

    /// Allows damaged and lossy replicas to delete themselves, so that they are copied again. A damaged voter
    /// may do so only while all voters are current.
    fn recopy_damaged(&mut self, turn: &mut Turn<'_>) {
        let group = &mut *self.group;
        let view = &turn.common.network.view;
        let voters = &group.consensus.members.voters;
        let is_damaged = |replica: &ReplicaId| {
            voters.contains_key(replica) && group.health_of(*replica) == Health::Damaged
        };
        let can_spare = voters.len() > 2
            && group.health < Health::Damaged
            && voters.keys().all(|&replica| group.is_current(replica, view));
        group.leading.recopying =
            group.leading.recopying.into_iter().chain(voters.keys().copied()).find(is_damaged);
        for (&replica, contact) in &group.contacts {
            let is_spare = can_spare && group.leading.recopying == Some(replica)
                || group.consensus.members.learners.contains_key(&replica);
            if contact.health == Health::Lossy || contact.health == Health::Damaged && is_spare {
                ReplicaMessage::Recopy(replica, group.consensus.term()).send(contact.node, group.id, turn);
            }
        }
    }

    /// Updates `is_confirmed`. A follower does not know where the leader's log ends, so it asks the leader.
    pub(super) fn confirm_current(&mut self, turn: &mut Turn<'_>) {
        let group = &mut *self.group;
        let network = &turn.common.network;
        let Some(leader) =
            group.consensus.leader().and_then(|leader| group.consensus.members.node_of(leader))
        else {
            group.is_confirmed = false;
            return;
        };
        // A leader that cannot commit the first entry of its term serves nobody.
        group.is_confirmed &= self.is_serving || !group.is_leader();
        if group.is_confirmed || group.health > Health::Unfit || !group.has_full_vote() {
            return;
        }
        if group.is_leader() {
            group.is_confirmed = self.is_serving && group.has_current_voter(network.node, &network.view);
        } else {
            ReplicaMessage::AskCurrent(group.base.replica).send(leader, group.id, turn);
        }
    }

    /// On the leader: confirms a follower that keeps up, once it has what was committed when it first asked.
    /// Keeping up is not enough, because it allows a lag of two periodic checks, which may hold a burst.
    pub(super) fn on_ask_current(&mut self, from: NodeId, replica: ReplicaId, turn: &mut Turn<'_>) {
        let group = &mut *self.group;
        let view = &turn.common.network.view;
        if !self.is_serving || group.replica_on(from) != Some(replica) {
            return;
        }
        let keeps_up = group.has_current_voter(from, view);
        let Some(contact) = group.contacts.get_mut(&replica) else { return };
        let latest = Inquiry { commit: group.consensus.commit(), node_changes: view.changes(from) };
        let first = contact.inquiry.take().filter(|first| first.node_changes == latest.node_changes);
        let inquiry = first.unwrap_or(latest);
        if keeps_up && group.consensus.matched(replica) >= inquiry.commit {
            ReplicaMessage::Current(replica, group.consensus.term()).send(from, group.id, turn);
        } else {
            contact.inquiry = Some(inquiry);
        }
    }
}

impl Stream {
    /// Continues as the only voter if the other stores that a quorum needs are gone, and no entry can have
    /// been committed without this replica. That is the case with two replicas, and loses nothing.
    pub(super) fn recover_without_partner(&mut self, turn: &mut Turn<'_>) {
        let network = &turn.common.network;
        let view = &network.view;
        let Some(group) = self.group().filter(|group| group.consensus.leader().is_none()) else { return };
        let members = &group.consensus.members;
        let is_left = |replica| members.node_of(replica).is_some_and(|node| !view.is_gone(node));
        if members.has_quorum(is_left) {
            return;
        }
        let is_other = |replica| replica != group.base.replica;
        // Entries after a joint configuration may have been committed by its outgoing voters alone.
        let voters = if members.is_joint() { &members.outgoing } else { &members.voters };
        let oldest = Members { voters: voters.clone(), ..Members::default() };
        let is_in_every_quorum = [oldest]
            .into_iter()
            .chain(self.log.pending_members())
            .all(|members| !members.has_quorum(is_other));
        let is_intact = group.health <= Health::Unfit
            && self.machine.counters.index >= group.base.local_index
            && self.log.written_index() == self.log.last_index();
        let is_wanted = view.is_current
            && view.is_member
            && self.record().is_some_and(|record| record.assignment.targets.contains(network.node));
        if !(is_in_every_quorum && is_intact && is_wanted) {
            return;
        }
        let point = Point { term: group.consensus.term() + 1, index: group.consensus.last().index + 1 };
        let name = &self.machine.config.name;
        let account = self.account();
        turn.host.log(
            true,
            format_args!(
                "stream {name:?} of account {account:?} continues from this node's replica, which has every \
                 acknowledged write: the other store is gone"
            ),
        );
        self.log.commit_all();
        self.lead_alone(point, Vec::new(), turn);
    }
}

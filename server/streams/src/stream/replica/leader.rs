//! A leader moves the membership towards the targets, and chooses its successor.

use super::state::{Group, Replicator};
use crate::base::members::{Members, ReplicaId};
use crate::base::node::NodeId;
use crate::cluster::wire::{Health, ReplicaMessage};
use crate::config::stream::Storage;
use crate::context::network::View;
use crate::context::turn::Turn;
use crate::machine::command::ClusterCommand;
use crate::stream::log::Waiter;
use std::collections::BTreeMap;

impl Group {
    /// The voters that could take over, the best last.
    pub fn successors(&self, view: &View) -> Vec<(ReplicaId, NodeId)> {
        let voters = self.consensus.members.voters.iter().map(|(&replica, &node)| (replica, node));
        let mut able: Vec<_> =
            voters.filter(|own| own.0 != self.base.replica && self.is_current(own.0, view)).collect();
        able.sort_by_key(|own| (std::cmp::Reverse(self.health_of(own.0)), self.consensus.matched(own.0)));
        able
    }
}

impl Replicator<'_> {
    pub fn review(&mut self, turn: &mut Turn<'_>) {
        if !std::mem::take(&mut self.group.leading.needs_review) || !self.group.is_leader() {
            return;
        }
        turn.budget.charge(16);
        self.begin_catch_up(turn);
        let (group, view) = (&mut *self.group, &turn.common.network.view);
        let is_outgoing = !group.consensus.members.voters.contains_key(&group.base.replica);
        if (is_outgoing || group.health > Health::Fit) && group.leading.transfer_at <= turn.clock.now {
            let best = group.successors(view).pop().map(|own| own.0);
            group.leading.successor = best
                .filter(|&best| is_outgoing || group.health_of(best) < group.health)
                .or(group.leading.successor);
        }
        if !self.is_serving || is_outgoing || !self.log.has_applied(group.leading.change) {
            return;
        }
        match self.next_members(view) {
            Some(members) => {
                let command = ClusterCommand::Members(members).into();
                self.group.leading.change = self.log.propose(turn.clock.unix, &command, Waiter::Nobody);
            }
            None => self.recopy_damaged(turn),
        }
    }

    /// A new replica becomes a learner first. Voters change together, through a joint configuration.
    fn next_members(&self, view: &View) -> Option<Members> {
        let (group, targets, members) =
            (&*self.group, &self.machine.replication.targets, &self.group.consensus.members);
        let replica_on = |node| Some((group.replica_on(node)?, node));
        let mut learners: BTreeMap<_, _> =
            targets.all().filter_map(replica_on).filter(|own| !members.voters.contains_key(&own.0)).collect();
        // The configuration after a joint one is logged twice, unless another entry has followed it.
        if group.outgoing_voters().is_some() || learners != members.learners {
            return Some(Members { voters: members.voters.clone(), outgoing: BTreeMap::new(), learners });
        }
        // Of two voters none can be spared, so one that is only in memory is recopied as a learner.
        let in_memory =
            |own| group.health_of(own) == Health::Damaged && self.machine.config.storage == Storage::Memory;
        if members.voters.len() == 2
            && targets.voters.len() == 2
            && group.health == Health::Fit
            && members.voters.keys().any(|&own| in_memory(own))
        {
            let voters = members.voters.clone().into_iter().filter(|own| !in_memory(own.0)).collect();
            return Some(Members { voters, outgoing: members.voters.clone(), learners });
        }
        let may_vote = |own| group.is_current(own, view) && !in_memory(own);
        let mut voters = BTreeMap::new();
        for &node in &targets.voters {
            let ready = replica_on(node).filter(|own| members.voters.contains_key(&own.0) || may_vote(own.0));
            if ready.is_none() && !view.is_down(node) {
                return None;
            }
            voters.extend(ready);
        }
        learners.retain(|replica, _| !voters.contains_key(replica));
        let is_enough = voters.len() >= targets.voters.len().clamp(1, members.voters.len());
        let next = Members { voters, outgoing: members.voters.clone(), learners };
        (is_enough && next.voters != members.voters && next.has_quorum(|own| group.is_current(own, view)))
            .then_some(next)
    }

    /// Lets damaged replicas delete themselves. One that still votes goes only while all others are current.
    fn recopy_damaged(&mut self, turn: &mut Turn<'_>) {
        let (group, view) = (&mut *self.group, &turn.common.network.view);
        let voters = &group.consensus.members.voters;
        let is_damaged = |replica: &ReplicaId| {
            voters.contains_key(replica) && group.health_of(*replica) == Health::Damaged
        };
        let can_spare = voters.len() > 2
            && group.health < Health::Damaged
            && voters.keys().all(|&own| group.is_current(own, view));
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

    /// Returns whether the preferred node is to take over. Unless `is_forced`, it must be stable.
    pub fn return_to_preferred(&mut self, is_forced: bool, turn: &Turn<'_>) -> bool {
        let (group, view) = (&mut *self.group, &turn.common.network.view);
        let is_ready = |&(replica, node): &(ReplicaId, NodeId)| {
            self.machine.replication.targets.voters.first() == Some(&node)
                && group.health_of(replica) == Health::Fit
                && (is_forced
                    || !group.is_chosen && view.nodes[&node].is_stable && group.leading.transfer_at == 0)
        };
        let preferred = group.successors(view).into_iter().find(is_ready).filter(|_| self.is_serving);
        preferred.inspect(|own| group.leading.successor = Some(own.0)).is_some()
    }

    pub fn hand_over(&mut self, turn: &mut Turn<'_>) {
        self.propose(true, turn);
        if let Some(successor) = self.group.leading.successor.take() {
            self.end_catch_up();
            self.group.leading.transfer_at = turn.clock.now + 8 * turn.common.network.settings.election_nanos;
            self.group.consensus.transfer(successor);
            self.group.wake(turn.clock.now);
        }
    }
}

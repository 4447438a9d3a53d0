//! Ticks, quiescence, and the length of the tail.

use super::state::Replicator;
use crate::base::features::Features;
use crate::base::members::METADATA;
use crate::base::time::SECOND;
use crate::cluster::wire::{Health, Message, ReplicaMessage};
use crate::context::network::View;
use crate::context::turn::Turn;

const IDLE_TICKS: u64 = 10;
/// The period of the slower checks, and how much slower a group ticks that cannot reach a quorum.
const SLOW_TICKS: u64 = 8;
/// The elections of quiesced groups are spread over this much time per replica of the shard.
const STAGGER_NANOS: u64 = 100_000;
const CONTACT_NANOS: u64 = 10 * SECOND;
/// A replica that is further behind needs a catch-up.
const LEADER_TAIL_BYTES: usize = 16 << 20;
const FOLLOWER_TAIL_BYTES: usize = 1 << 20;

impl Replicator<'_> {
    /// Returns when the next tick is due.
    pub fn run_timers(&mut self, turn: &mut Turn<'_>) -> Option<u64> {
        let (now, tick) = (turn.clock.now, turn.common.network.tick_nanos());
        let is_stirred =
            self.group.quiesced.is_some_and(|summary| summary != self.summary(&turn.common.network.view));
        if is_stirred || self.group.tick_at == 0 {
            if is_stirred && !self.group.is_leader() {
                self.group.consensus.suspect_leader();
            }
            let replicas = if self.group.id == METADATA { 0 } else { turn.common.network.gauges.replicas };
            self.group.tick_at = now + 1 + turn.random() % (tick + replicas * STAGGER_NANOS);
            self.group.wake(now);
        }
        if self.group.quiesced.is_none() && self.group.tick_at <= now {
            let (group, view) = (&mut *self.group, &turn.common.network.view);
            let has_chance = group.consensus.leader().is_some()
                || group.consensus.members.has_quorum(|own| group.is_reachable(own, view));
            let slowdown = if has_chance && group.health < Health::Lossy { 1 } else { SLOW_TICKS };
            group.tick_at = now + tick * slowdown;
            self.tick(turn);
        }
        self.group.quiesced.is_none().then_some(self.group.tick_at)
    }

    fn tick(&mut self, turn: &mut Turn<'_>) {
        let is_eligible = self.has_applied_base() && !self.group.base.is_partial && !turn.common.is_leaving;
        let (group, now) = (&mut *self.group, turn.clock.now);
        turn.budget.charge(16);
        (group.ticks, group.idle_ticks, group.leading.needs_review) =
            (group.ticks + 1, group.idle_ticks + 1, true);
        if group.ticks % SLOW_TICKS == 0 {
            let members = &group.consensus.members;
            group.contacts.retain(|&replica, own| {
                members.node_of(replica).is_some() || now < own.heard_at + CONTACT_NANOS
            });
            // Messages that full followers drop would block every deletion. Their leader overwrites them.
            let commit = group.consensus.commit();
            let is_stuck =
                commit < group.consensus.last().index && group.leading.recent_commits == [commit; 2];
            if group.is_leader()
                && group.id != METADATA
                && is_stuck
                && self.log.has_sealed_messages()
                && !group.has_room()
            {
                group.consensus.follow(group.consensus.term(), 0);
                group.abstains_until = group.ticks + 8 * SLOW_TICKS;
            }
            group.leading.recent_commits = [group.leading.recent_commits[1], group.consensus.commit()];
            self.log.flush_commit();
        }
        if self.group.ticks.is_multiple_of(SLOW_TICKS) {
            self.offer_trim(turn);
        }
        self.confirm_current(turn);
        let group = &*self.group;
        if !self.is_wanted && group.ticks.is_multiple_of(4 * SLOW_TICKS) {
            Message::Replica(ReplicaMessage::Stray(group.base.replica)).broadcast(group.id, turn);
        }
        if self.may_quiesce(&turn.common.network.view) && !self.return_to_preferred(false, turn) {
            for (_, node) in self.group.consensus.members.all() {
                ReplicaMessage::Quiesce(self.group.consensus.last()).send(node, self.group.id, turn);
            }
            self.quiesce(turn);
        } else if self.group.health < Health::Lossy {
            self.group
                .consensus
                .tick(is_eligible && self.group.ticks >= self.group.abstains_until, turn.random());
        }
    }

    /// A follower cannot tell how far the log reaches, so it asks the leader whether it is current.
    fn confirm_current(&mut self, turn: &mut Turn<'_>) {
        let (group, network) = (&mut *self.group, &turn.common.network);
        let Some(leader) = group.consensus.leader().and_then(|own| group.consensus.members.node_of(own))
        else {
            return group.is_confirmed = false;
        };
        if group.is_confirmed || group.health > Health::Unfit || !group.has_full_vote() {
            return;
        }
        if group.is_leader() {
            group.is_confirmed = self.is_serving && group.has_current_voter(network.node, &network.view);
        } else if network.has(Features::CURRENT_REPLICAS) {
            ReplicaMessage::AskCurrent(group.base.replica).send(leader, group.id, turn);
        } else {
            group.is_confirmed = network.view.is_current;
        }
    }

    fn may_quiesce(&self, view: &View) -> bool {
        let (group, leading, members) = (&*self.group, &self.group.leading, &self.group.consensus.members);
        let has_all = |replica| {
            let is_heard = group.contacts.get(&replica).is_some_and(|own| own.heard_at >= group.woke_at);
            (is_heard || replica == group.base.replica)
                && group.health_of(replica) <= Health::Unfit
                && group.consensus.matched(replica) == group.consensus.last().index
        };
        self.is_serving
            && group.idle_ticks >= IDLE_TICKS
            && self.log.is_empty()
            && leading.catch_up.is_none()
            && leading.successor.is_none()
            && leading.wanted_round <= group.consensus.confirmed_round
            && group.outgoing_voters().is_none()
            && members.has_quorum(|replica| group.is_reachable(replica, view))
            && members.all().all(|(replica, node)| has_all(replica) || !view.is_reachable(node))
            && self
                .machine
                .replication
                .targets
                .all()
                .all(|node| group.replica_on(node).is_some() || !view.is_reachable(node))
    }

    pub(super) fn quiesce(&mut self, turn: &mut Turn<'_>) {
        let (group, view) = (&*self.group, &turn.common.network.view);
        // The node's heartbeats stand in for the leader's.
        if group.consensus.leader().is_some_and(|leader| group.is_reachable(leader, view)) {
            self.group.quiesced = Some(self.summary(view));
            self.group.leading.recent_commits = [self.group.consensus.commit(); 2];
            self.exchange(turn);
            self.log.flush_commit();
        }
    }

    /// A follower depends only on its leader's node, and a leader on those of all members and targets.
    fn summary(&self, view: &View) -> u64 {
        let (consensus, targets) = (&self.group.consensus, &self.machine.replication.targets);
        if !consensus.is_leader() {
            return consensus
                .leader()
                .and_then(|leader| consensus.members.node_of(leader))
                .map_or(0, |node| view.changes(node));
        }
        let preferred =
            targets.voters.first().filter(|&&node| Some(node) != consensus.members.node_of(consensus.id()));
        let may_return = preferred.and_then(|node| view.nodes.get(node)).is_some_and(|node| node.is_stable);
        let nodes = consensus.members.all().map(|member| member.1).chain(targets.all());
        nodes.map(|node| view.changes(node) << 16 | u64::from(view.is_down(node)) << 1).sum::<u64>()
            + u64::from(may_return)
    }

    pub fn compact(&mut self, turn: &Turn<'_>) {
        let (applied, group, common) = (self.applied(), &mut *self.group, &*turn.common);
        let (consensus, leading) = (&mut group.consensus, &mut group.leading);
        let room = (common.settings.memory_bytes_max / 16 + consensus.tail_bytes())
            .saturating_sub(common.network.tail_bytes);
        let (unneeded, bytes_max) = match (group.quiesced, consensus.is_leader()) {
            (Some(_), _) => (u64::MAX, 0),
            (None, true) => (
                consensus.members.all().map(|own| consensus.matched(own.0)).min().unwrap_or(0),
                room.min(LEADER_TAIL_BYTES),
            ),
            (None, false) => (0, room.min(FOLLOWER_TAIL_BYTES)),
        };
        leading.pin.take_if(|pin| {
            consensus.matched(pin.replica) >= applied
                || pin.until <= turn.clock.now
                || group.quiesced.is_some()
        });
        let pinned = leading.pin.map_or(u64::MAX, |pin| pin.index.max(consensus.matched(pin.replica)));
        consensus.compact(unneeded, pinned, bytes_max);
        leading.throttles = leading.pin.is_some() && consensus.tail_bytes() > bytes_max;
    }
}

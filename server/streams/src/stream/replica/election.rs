//! Leader election and leadership transfer.
//!
//! [`Replicator::run_timers`] ticks Raft, which starts an election when an eligible follower's timeout
//! passes. The voting itself is in `cluster/consensus.rs`. A leader transfers leadership by setting
//! `Leading::successor`: when it is unhealthy or no longer a voter, when the preferred node is ready, or when
//! a client asks it to step down. `liveness.rs` decides when a leader has failed. The winner starts serving
//! clients in `serving.rs`.

use super::state::{Group, Pace, Replicator, SLOW_TICKS};
use crate::api::requests::StepDown;
use crate::base::codes;
use crate::base::error::{NOT_CLUSTERED, Result, refuse};
use crate::base::members::ReplicaId;
use crate::base::node::NodeId;
use crate::base::time::SECOND;
use crate::cluster::wire::{Health, Message, ReplicaMessage};
use crate::context::network::{Network, NodeView, View};
use crate::context::turn::Turn;
use crate::stream::state::Stream;
use std::cmp::Reverse;

/// A replica whose sync takes longer is unfit, so a leader transfers its leadership.
const STALL_NANOS: u64 = SECOND;
/// The contact of a replica that is not a member is dropped this long after its last message.
const CONTACT_NANOS: u64 = 10 * SECOND;

impl Replicator<'_> {
    /// Wakes the group if the view has changed, and ticks if a tick is due.
    pub fn run_timers(&mut self, turn: &mut Turn<'_>) {
        let now = turn.clock.now;
        self.watch_view(turn);
        self.watch_connection(turn);
        if self.group.pace == Pace::Ticking && self.group.tick_at <= now {
            let group = &mut *self.group;
            let view = &turn.common.network.view;
            let may_have_leader = group.consensus.leader().is_some()
                || group.consensus.members.has_quorum(|replica| group.is_reachable(replica, view));
            // Such a follower may not hear its leader, and would keep the whole group awake with its
            // campaigns.
            let may_be_deaf = turn.common.network.has_stalled_shard && !group.is_leader();
            let is_slow = !may_have_leader || may_be_deaf || group.health >= Health::Lossy;
            let slowdown = if is_slow { SLOW_TICKS } else { 1 };
            group.tick_at = now + turn.common.network.tick_nanos() * slowdown;
            self.tick(turn);
        }
    }

    /// Runs the periodic checks, then either quiesces the group or advances Raft's heartbeat and election
    /// timers.
    fn tick(&mut self, turn: &mut Turn<'_>) {
        let is_eligible = self.is_eligible(turn);
        let group = &mut *self.group;
        let now = turn.clock.now;
        turn.budget.charge(16);
        group.ticks += 1;
        group.idle_ticks += 1;
        group.leading.needs_review = true;
        group.stalled_ticks = if group.is_sync_overdue(now) { group.stalled_ticks + 1 } else { 0 };
        if group.ticks.is_multiple_of(SLOW_TICKS) {
            self.run_periodic_checks(turn);
        }
        self.compare_history(turn);
        self.confirm_current(turn);
        let group = &*self.group;
        if !self.is_wanted && group.ticks.is_multiple_of(4 * SLOW_TICKS) {
            Message::Replica(ReplicaMessage::Stray(group.base.replica)).broadcast(group.id, turn);
        }
        if self.is_long_idle(&turn.common.network.view, now) && !self.return_to_preferred(false, turn) {
            self.quiesce_group(turn);
        } else if self.group.health < Health::Lossy {
            self.watch_leader(turn);
            self.watch_quorum(turn);
            let may_campaign = is_eligible && self.group.ticks >= self.group.abstains_until;
            self.group.consensus.tick(may_campaign, turn.random());
            self.try_steady_pace(turn);
        }
    }

    pub(super) fn run_periodic_checks(&mut self, turn: &mut Turn<'_>) {
        let group = &mut *self.group;
        group.checked_at = turn.clock.now;
        let members = &group.consensus.members;
        group.contacts.retain(|&replica, contact| {
            members.node_of(replica).is_some() || turn.clock.now < contact.received_at + CONTACT_NANOS
        });
        if group.is_leader() {
            self.report_lag(turn);
            self.offer_trim(turn);
            self.watch_progress(turn);
        }
        let group = &mut *self.group;
        group.leading.recent_commits = [group.leading.recent_commits[1], group.consensus.commit()];
        self.log.flush_commit();
    }

    /// Whether this replica may campaign for leadership: it is complete, and its node is not shutting down.
    fn is_eligible(&self, turn: &Turn<'_>) -> bool {
        self.has_applied_base() && !self.group.base.is_partial && !turn.common.is_shutting_down
    }

    /// Chooses a successor if this leader is no longer a voter (`is_outgoing`), or if another voter is
    /// healthier.
    pub(super) fn choose_successor(&mut self, is_outgoing: bool, turn: &Turn<'_>) {
        let group = &mut *self.group;
        if (is_outgoing || group.health > Health::Fit) && group.leading.transfer_at <= turn.clock.now {
            let own = group.leader_rank(group.base.replica, turn.common.network.node, turn);
            let candidates = group.successors(&turn.common.network, turn.clock.now).into_iter().rev();
            let rank = |&(replica, node): &(ReplicaId, NodeId)| group.leader_rank(replica, node, turn);
            // Nodes that reach a limit together learn that of each other only with the next heartbeat. Until
            // then, they would hand the stream back and forth.
            let is_recent =
                turn.clock.now < group.leading.since + turn.common.network.settings.election_nanos;
            let waits =
                is_recent && group.health == Health::Unfit && !is_outgoing && !turn.common.is_shutting_down;
            let candidates =
                candidates.filter(|&(replica, _)| !waits || group.health_of(replica) == Health::Fit);
            let best = candidates.min_by_key(rank).filter(|best| is_outgoing || rank(best) < own);
            group.leading.successor = best.map(|(replica, _)| replica).or(group.leading.successor);
        }
    }

    /// The preferred node's replica, if it is fit and current and may take over. Unless `is_forced`, that
    /// node must be stable, and this leader must not be a client's choice or have attempted a transfer.
    pub(super) fn preferred_successor(&self, is_forced: bool, view: &View) -> Option<ReplicaId> {
        let group = &*self.group;
        let node = *self.machine.replication.targets.voters.first().filter(|_| self.is_serving)?;
        let is_ready = |&(&replica, &voter_node): &(&ReplicaId, &NodeId)| {
            voter_node == node
                && replica != group.base.replica
                && group.is_current(replica, view)
                && group.health_of(replica) == Health::Fit
                && !view.nodes[&node].is_cut_off
                && (is_forced
                    || !group.is_chosen && view.nodes[&node].is_stable && group.leading.transfer_at == 0)
        };
        group.consensus.members.voters.iter().find(is_ready).map(|(&replica, _)| replica)
    }

    /// Makes the [preferred successor](Replicator::preferred_successor) the successor. Returns whether there
    /// is one.
    pub fn return_to_preferred(&mut self, is_forced: bool, turn: &Turn<'_>) -> bool {
        let preferred = self.preferred_successor(is_forced, &turn.common.network.view);
        self.group.leading.successor = preferred.or(self.group.leading.successor);
        preferred.is_some()
    }

    /// Gives all proposed commands to Raft, then starts the transfer to the successor.
    pub fn transfer_leadership(&mut self, turn: &mut Turn<'_>) {
        self.propose(true, turn);
        if let Some(successor) = self.group.leading.successor.take() {
            self.log_transfer(successor, turn);
            self.end_catch_up();
            self.group.leading.transfer_at = turn.clock.now + 8 * turn.common.network.settings.election_nanos;
            self.group.consensus.transfer(successor);
            self.group.wake(turn.clock.now);
        }
    }

    fn log_transfer(&self, successor: ReplicaId, turn: &mut Turn<'_>) {
        let group = &*self.group;
        let members = &group.consensus.members;
        let Some(node) = members.node_of(successor) else { return };
        let network = &turn.common.network;
        let reason = match group.health {
            _ if turn.common.is_shutting_down => "this node is stopping",
            _ if !members.voters.contains_key(&group.base.replica) => "its replica is being moved away",
            Health::Fit if group.leading.is_asked_to_step_down => "a client has asked for that",
            Health::Fit => "that is the preferred leader",
            _ if network.is_cut_off(network.node) => "this node has a cut link or a stalled shard",
            Health::Full => "this node is full",
            Health::Unfit if group.is_stalled(turn.clock.now) => "this node's disk is stalled",
            Health::Unfit => "this node is not fit to lead",
            _ => "its replica is damaged",
        };
        let name = network.view.name(node);
        self.log_change(false, "hands over", format_args!(" to server {name:?}: {reason}"), turn);
    }
}

impl Group {
    fn is_sync_overdue(&self, now: u64) -> bool {
        self.consensus.unsynced_since().is_some_and(|since| now > since + STALL_NANOS)
    }

    /// Whether the disk is stalled. After a pause of the process, a sync is overdue for one tick at most.
    pub fn is_stalled(&self, now: u64) -> bool {
        self.stalled_ticks > 1 && self.is_sync_overdue(now)
    }

    /// Orders replicas by how well they would lead, the best first. An unfit replica whose node can store,
    /// such as one with a wrong clock, still takes messages, and is better than one that is cut off.
    fn leader_rank(&self, replica: ReplicaId, node: NodeId, turn: &Turn<'_>) -> (Health, bool, bool) {
        let network = &turn.common.network;
        let is_unable = self.is_stalled(turn.clock.now) || turn.common.is_shutting_down;
        let can_store = network.view.can_store(node) && !(replica == self.base.replica && is_unable);
        let is_unfit = self.health_of(replica) == Health::Unfit;
        let health = if is_unfit && can_store { Health::Fit } else { self.health_of(replica) };
        (health, network.is_cut_off(node), is_unfit)
    }

    /// The other current voters, which could take over. The best candidate is last.
    pub fn successors(&self, network: &Network, now: u64) -> Vec<(ReplicaId, NodeId)> {
        // While a shard is stalled, only the group's own messages show whom this leader reaches.
        let is_present = |replica| match network.has_stalled_shard {
            true => self
                .contacts
                .get(&replica)
                .is_some_and(|contact| now < contact.received_at + network.settings.election_nanos),
            false => self.is_reachable(replica, &network.view),
        };
        let voters = self.consensus.members.voters.iter().map(|(&replica, &node)| (replica, node));
        let mut candidates: Vec<_> = voters
            .filter(|&(replica, _)| {
                replica != self.base.replica && is_present(replica) && self.keeps_up(replica)
            })
            .collect();
        candidates.sort_by_key(|&(replica, node)| {
            (Reverse((self.health_of(replica), network.is_cut_off(node))), self.consensus.matched(replica))
        });
        candidates
    }
}

impl Stream {
    /// Gives the proposed commands to Raft, and transfers leadership if a successor is chosen. A fit leader
    /// first completes the API calls that it has logged.
    pub(super) fn propose_or_transfer(&mut self, turn: &mut Turn<'_>) {
        let transfers = self.group().is_some_and(|group| {
            group.leading.successor.is_some() && (group.health > Health::Fit || !self.log.has_caller())
        });
        if transfers && self.is_serving() {
            self.log_all_progress(turn);
        }
        match self.replicator(turn) {
            Some(mut replicator) if transfers => replicator.transfer_leadership(turn),
            Some(mut replicator) => replicator.propose(false, turn),
            None => {}
        }
    }

    /// Handles a `LEADER.STEPDOWN` call: chooses the best successor that matches the requested placement.
    pub fn step_down(&mut self, StepDown { placement }: StepDown, turn: &mut Turn<'_>) -> Result<()> {
        let cluster = self.cluster.as_mut().ok_or(NOT_CLUSTERED)?;
        let network = &turn.common.network;
        let preferred = &placement.preferred;
        refuse! {
            *preferred == turn.common.settings.server_name
                => codes::NO_PEERS, "preferred server {preferred:?} is already leader";
            !placement.allows_cluster(&network.settings.name)
                => codes::NO_PEERS, "no replacement peer connected";
        }
        let Some(group) = cluster.group.as_mut().filter(|group| group.consensus.members.voters.len() > 1)
        else {
            refuse! {
                !preferred.is_empty() => codes::NO_PEERS, "preferred server {preferred:.255?} not known";
            }
            return Ok(());
        };
        let mut candidates = group.successors(network, turn.clock.now);
        candidates.retain(|(_, node)| {
            network.view.nodes.get(node).is_some_and(|NodeView { profile, .. }| {
                (preferred.is_empty() || profile.name == *preferred) && profile.has_tags(&placement.tags)
            })
        });
        refuse! {
            candidates.is_empty() && !preferred.is_empty()
                => codes::NO_PEERS, "preferred server {preferred:.255?} not known or not current";
            candidates.is_empty() => codes::NO_PEERS, "no replacement peer connected";
        }
        let (replica, node) = candidates[candidates.len() - 1];
        group.leading.successor = Some(replica);
        group.leading.is_asked_to_step_down = true;
        ReplicaMessage::Chosen.send(node, group.id, turn);
        Ok(())
    }
}

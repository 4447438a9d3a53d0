//! Decides when a leader has failed, and logs why leadership changes.
//!
//! A follower gives a silent leader a second to continue, unless it knows that the leader is gone. A leader
//! steps down when it has lost its quorum, and gives way when its followers respond but nothing commits.

use super::state::{Cause, Replicator, SLOW_TICKS, Vacancy};
use crate::base::members::{METADATA, ReplicaId};
use crate::base::node::NodeId;
use crate::base::time::SECOND;
use crate::cluster::wire::{Health, ReplicaMessage};
use crate::context::network::ELECTION_TICKS;
use crate::context::turn::Turn;
use std::cmp::Reverse;
use std::fmt::Arguments;

const TIMEOUT_TICKS: u64 = ELECTION_TICKS as u64;
/// A leader gives way after this many periodic checks without a commit, which is two seconds by default.
const STUCK_CHECKS_MAX: u64 = 10;
/// A large entry gets one more check for each such part.
const BYTES_PER_CHECK: usize = 200_000;
/// A follower is lagging after this many periodic checks at which it was not current.
const BEHIND_CHECKS_MAX: u64 = 10;
/// A leader that could not commit is unfit for this long.
const UNFIT_NANOS: u64 = 30 * SECOND;
/// Its node reports the problem for this long.
const NO_PROGRESS_NANOS: u64 = 10 * SECOND;

impl Vacancy {
    fn describe(self, turn: &Turn<'_>) -> String {
        let event = match self.cause {
            Cause::Disconnected => "closed its connection",
            Cause::Silent => "stopped responding",
            Cause::SteppedDown => "stepped down",
            Cause::HandedOver => "handed over",
        };
        format!("server {:?} {event}", turn.common.network.view.name(self.node))
    }
}

impl Replicator<'_> {
    /// Logs a change of leadership: "this node", the verb, the group's name, and `rest`.
    pub(super) fn log_change(&self, is_warning: bool, verb: &str, rest: Arguments<'_>, turn: &mut Turn<'_>) {
        if self.group.id == METADATA {
            return turn.host.log(is_warning, format_args!("this node {verb} the cluster's metadata{rest}"));
        }
        let name = &self.machine.config.name;
        let account = &self.machine.birth.account;
        let text = format_args!("this node {verb} stream {name:?} of account {account:?}{rest}");
        turn.common.network.election_log.write(is_warning, text, turn.clock.now, turn.host);
    }

    /// Logs that this replica has started to serve, and why. The only voter of a stream needs no election.
    pub(super) fn log_election(&mut self, turn: &mut Turn<'_>) {
        let vacancy = self.group.vacancy.take();
        if self.group.id == METADATA || self.group.consensus.members.voters.len() > 1 {
            let cause = vacancy.map_or("it knew no leader".to_owned(), |vacancy| vacancy.describe(turn));
            let term = self.group.consensus.term();
            self.log_change(false, "now leads", format_args!(" in term {term}: {cause}"), turn);
        }
    }

    /// On a follower: its leader, and that leader's node.
    fn followed(&self) -> Option<(ReplicaId, NodeId)> {
        let group = &*self.group;
        let leader = group.consensus.leader().filter(|_| !group.consensus.is_leader())?;
        let contact = || Some(group.contacts.get(&leader)?.node);
        Some((leader, group.consensus.members.node_of(leader).or_else(contact)?))
    }

    /// On a follower: starts an election without the usual wait, if `replica` is its leader.
    pub(super) fn abandon_leader(&mut self, replica: ReplicaId, cause: Cause) {
        if let Some((_, node)) = self.followed().filter(|&(leader, _)| leader == replica) {
            self.group.vacancy = Some(Vacancy { node, cause });
            self.group.consensus.abandon_leader();
        }
    }

    /// On a follower: abandons its leader at the moment when that node's routes close.
    pub(super) fn watch_connection(&mut self, turn: &Turn<'_>) {
        let Some((leader, node)) = self.followed() else { return };
        let is_connected = turn.common.network.view.is_connected(node);
        if std::mem::replace(&mut self.group.is_leader_connected, is_connected) && !is_connected {
            self.abandon_leader(leader, Cause::Disconnected);
        }
    }

    /// On a follower, before each tick: holds back the election timer while the leader may only be paused.
    pub(super) fn watch_leader(&mut self, turn: &Turn<'_>) {
        let Some((_, node)) = self.followed() else { return };
        let group = &mut *self.group;
        let silent_ticks = group.consensus.silent_ticks;
        if group.vacancy.is_some() {
            return;
        }
        if !group.is_leader_connected {
            group.vacancy = Some(Vacancy { node, cause: Cause::Disconnected });
        } else if silent_ticks >= turn.common.network.pause_ticks() {
            // With a long election timeout, a quiesced leader has had no nudge yet.
            group.consensus.nudge_leader();
            group.vacancy = Some(Vacancy { node, cause: Cause::Silent });
        } else {
            group.consensus.wait_for_leader();
            if silent_ticks > 0 && silent_ticks.is_multiple_of(TIMEOUT_TICKS) {
                group.consensus.nudge_leader();
            }
        }
    }

    /// On the leader, before each tick: steps down if a quorum has been silent for too long.
    pub(super) fn watch_quorum(&mut self, turn: &mut Turn<'_>) {
        let network = &turn.common.network;
        let consensus = &self.group.consensus;
        if !consensus.is_leader() || consensus.silent_ticks <= 2 * TIMEOUT_TICKS {
            return;
        }
        let may_be_paused = |replica| {
            consensus.members.node_of(replica).is_some_and(|node| network.view.is_connected(node))
                && self.group.health_of(replica) < Health::Lossy
        };
        if consensus.silent_ticks > 2 * TIMEOUT_TICKS + network.pause_ticks()
            || !consensus.members.has_quorum(may_be_paused)
        {
            self.step_aside("a majority of the replicas does not respond", turn);
        }
    }

    fn step_aside(&mut self, reason: &str, turn: &mut Turn<'_>) {
        self.log_change(true, "stops leading", format_args!(": {reason}"), turn);
        let group = &mut *self.group;
        group.consensus.follow(group.consensus.term(), 0);
        group.vacancy = Some(Vacancy { node: turn.common.network.node, cause: Cause::SteppedDown });
    }

    /// Steps down with entries that cannot commit, and has the follower with the longest log campaign. A
    /// transfer would wait for that follower to have them all.
    pub(super) fn give_way(&mut self, reason: &str, turn: &mut Turn<'_>) {
        let group = &mut *self.group;
        let can_lead = |&replica: &ReplicaId| {
            replica != group.base.replica
                && group.is_reachable(replica, &turn.common.network.view)
                && group.health_of(replica) <= Health::Damaged
        };
        let candidates = group.consensus.members.voters.keys().copied().filter(can_lead);
        let rank =
            |&replica: &ReplicaId| (group.consensus.matched(replica), Reverse(group.health_of(replica)));
        if let Some(successor) = candidates.max_by_key(rank) {
            group.consensus.request_takeover(successor);
            group.abstains_until = group.ticks + 8 * SLOW_TICKS;
        }
        // A leader's messages do not wait for its disk.
        self.exchange(turn);
        self.step_aside(reason, turn);
    }

    /// On the leader, at each periodic check: gives way if the other replicas could commit and it does not.
    pub(super) fn watch_progress(&mut self, turn: &mut Turn<'_>) {
        let group = &mut *self.group;
        let view = &turn.common.network.view;
        let commit = group.consensus.commit();
        let is_waiting = commit < group.consensus.last().index && group.leading.recent_commits[1] == commit;
        // Others may reach a node that this one does not.
        let may_store = |node| view.can_store(node) || !view.is_reachable(node) && !view.is_down(node);
        let could_commit = |worst: Health| {
            group.consensus.members.has_quorum(|replica| {
                let health = group.health_of(replica);
                let can_store = group.consensus.members.node_of(replica).is_some_and(may_store);
                replica != group.base.replica && can_store && health != Health::Full && health <= worst
            })
        };
        let cannot_serve = self.has_outdated_record && !self.is_serving;
        let is_at_fault = (is_waiting || cannot_serve) && could_commit(Health::Unfit);
        // An unfit follower may be waiting for its disk, so the leader is slower to blame itself.
        let checks_max = if could_commit(Health::Fit) { STUCK_CHECKS_MAX } else { 2 * STUCK_CHECKS_MAX };
        let extra_checks = (group.consensus.first_uncommitted_bytes() / BYTES_PER_CHECK) as u64;
        group.leading.stuck_checks = if is_at_fault { group.leading.stuck_checks + 1 } else { 0 };
        if group.leading.stuck_checks >= checks_max + extra_checks {
            group.unfit_until = turn.clock.now + UNFIT_NANOS;
            turn.common.network.no_progress_until = turn.clock.now + NO_PROGRESS_NANOS;
            let reason = if cannot_serve {
                "its copy of the cluster's metadata is outdated"
            } else {
                "it has committed nothing, although a majority responds"
            };
            return self.give_way(reason, turn);
        }
        // Uncommitted messages that full followers drop would block every deletion. The next leader
        // overwrites them. If there can be none, this one still serves reads.
        let is_stuck = is_waiting && group.leading.recent_commits[0] == commit;
        let could_win = |&replica: &ReplicaId| {
            replica != group.base.replica
                && group.is_reachable(replica, view)
                && group.consensus.matched(replica) >= commit
        };
        let is_needed = self.is_serving && !group.consensus.members.voters.keys().any(could_win);
        let is_blocked = group.id != METADATA
            && !group.has_capacity(view)
            && (self.log.has_sealed_messages() || !group.has_log_space(view));
        if is_stuck && is_blocked && !is_needed {
            group.consensus.disown_uncommitted();
            self.give_way("most replicas are too full for its messages", turn);
        }
    }

    /// On the leader, at each periodic check: tells the followers that have been behind for a while. A
    /// follower that gets no entries cannot know that by itself.
    pub(super) fn report_lag(&mut self, turn: &mut Turn<'_>) {
        let group = &mut *self.group;
        for (replica, node) in group.consensus.members.all() {
            let view = &turn.common.network.view;
            let is_behind = view.is_reachable(node) && !group.is_current(replica, view);
            let Some(contact) = group.contacts.get_mut(&replica) else { continue };
            contact.behind_checks = if is_behind { contact.behind_checks + 1 } else { 0 };
            if contact.behind_checks >= BEHIND_CHECKS_MAX {
                ReplicaMessage::Lagging(replica).send(node, group.id, turn);
            }
        }
    }
}

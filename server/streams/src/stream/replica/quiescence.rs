//! Quiescence: an idle Raft group stops its ticks and heartbeats until a request arrives or the view changes.

use super::state::Replicator;
use crate::cluster::wire::Health;
use crate::context::network::View;
use crate::context::turn::Turn;

/// A leader quiesces its group after this many ticks without activity.
const IDLE_TICKS: u64 = 10;
/// An account can have thousands of task queues that each get a job now and then. Ticks and heartbeats after
/// each job would cost more than the job.
const QUEUE_IDLE_TICKS: u64 = 3;

impl Replicator<'_> {
    /// A leader that is not the preferred one waits the full time, because it then hands the group back.
    fn is_idle(&self) -> bool {
        let consensus = &self.group.consensus;
        let preferred = self.machine.replication.targets.voters.first().copied();
        self.group.idle_ticks >= IDLE_TICKS
            || self.group.idle_ticks >= QUEUE_IDLE_TICKS
                && self.machine.config.task_capability().is_some()
                && consensus.members.node_of(consensus.id()) == preferred
    }

    /// On the leader: whether the group is idle, and every reachable member has the whole log.
    pub(super) fn may_quiesce(&self, view: &View, now: u64) -> bool {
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
            && self.is_idle()
            && self.log.is_empty()
            // Followers report new space in answer to heartbeats.
            && group.has_log_space(view)
            && leading.catch_up.is_none()
            && leading.successor.is_none()
            // An unhealthy leader whose transfer has failed must try again.
            && (group.health == Health::Fit || leading.transfer_at <= now)
            && leading.wanted_round <= group.consensus.confirmed_round
            && group.outgoing_voters().is_none()
            && members.has_quorum(|replica| group.is_reachable(replica, view))
            && members.all().all(|(replica, node)| has_whole_log(replica) || !view.is_reachable(node))
            && self
                .machine
                .replication
                .targets
                .all()
                .all(|node| group.replica_on(node).is_some() || !view.is_reachable(node))
    }

    /// Stops the group's ticks, if the leader's node is reachable.
    pub(super) fn quiesce(&mut self, turn: &mut Turn<'_>) {
        let group = &*self.group;
        let view = &turn.common.network.view;
        // The heartbeats between nodes replace those of the group's leader.
        if group.consensus.leader().is_some_and(|leader| group.is_reachable(leader, view)) {
            self.group.quiesced = Some(self.view_summary(view));
            self.group.leading.recent_commits = [self.group.consensus.commit(); 2];
            // A short wake may have its only periodic check just after the proposal.
            self.group.leading.stuck_checks = 0;
            self.exchange(turn);
            self.log.flush_commit();
        }
    }

    /// A number that changes when the view changes for a node that this replica depends on. A follower
    /// depends only on its leader's node, and a leader on the nodes of all members and targets.
    pub(super) fn view_summary(&self, view: &View) -> u64 {
        let consensus = &self.group.consensus;
        let targets = &self.machine.replication.targets;
        if !consensus.is_leader() {
            return consensus
                .leader()
                .and_then(|leader| consensus.members.node_of(leader))
                .map_or(0, |node| view.changes(node));
        }
        let preferred =
            targets.voters.first().filter(|&&node| Some(node) != consensus.members.node_of(consensus.id()));
        let may_return = preferred.and_then(|node| view.nodes.get(node)).is_some_and(|node| node.is_stable);
        let nodes = consensus.members.all().map(|(_, node)| node).chain(targets.all());
        nodes.map(|node| view.changes(node) << 16 | u64::from(view.is_down(node)) << 1).sum::<u64>()
            + u64::from(may_return)
    }
}

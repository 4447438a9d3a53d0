//! The in-memory state of a Raft replica: its group, its peers, and what it keeps while it leads.
//!
//! Times are monotonic, in nanoseconds. Indexes are Raft indexes unless they are called local.

use crate::base::frame;
use crate::base::members::{Base, GroupId, METADATA, Members, Point, ReplicaId};
use crate::base::node::NodeId;
use crate::cluster::consensus::{Consensus, Journal};
use crate::cluster::wire::{Health, Landmark};
use crate::context::network::View;
use crate::machine::command::{ClusterCommand, Command};
use crate::machine::export::Exporter;
use crate::machine::state::Machine;
use crate::store::flush::{HardState, Mark};
use crate::stream::log::Log;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

/// The number of ticks between periodic checks. A group that cannot reach a quorum also ticks this many times
/// more slowly.
pub(super) const SLOW_TICKS: u64 = 8;

/// Why a group has lost its leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    Disconnected,
    Silent,
    SteppedDown,
    HandedOver,
}

/// The node of a group's last leader, and what became of that leader.
#[derive(Clone, Copy, Debug)]
pub struct Vacancy {
    pub node: NodeId,
    pub cause: Cause,
}

/// A follower's comparison with its latest leader.
#[derive(Clone, Copy, Debug, Default)]
pub struct Comparison {
    /// That leader's term and id.
    pub leader: (u64, ReplicaId),
    pub node: NodeId,
    /// `Some` until the leader has answered.
    pub landmark: Option<Landmark>,
}

/// What this replica knows about another one from its last message.
#[derive(Clone, Copy, Debug)]
pub struct Contact {
    pub node: NodeId,
    pub health: Health,
    /// The replica has sent [`crate::cluster::wire::ReplicaMessage::LogFull`], and is still full.
    pub is_log_full: bool,
    /// When the last message arrived.
    pub received_at: u64,
    /// This leader has completed a catch-up of the replica, so the replica can become a learner.
    pub is_copied: bool,
    /// On the leader: the consecutive periodic checks at which the replica was reachable and not current.
    pub behind_checks: u64,
    /// On the leader: the replica has asked whether it is current, and has no answer yet.
    pub inquiry: Option<Inquiry>,
}

/// What a follower must have before its leader confirms that it is current.
#[derive(Clone, Copy, Debug)]
pub struct Inquiry {
    /// The commit index when the follower first asked.
    pub commit: u64,
    /// [`View::changes`] of the follower's node at that time. A node that has restarted asks anew.
    pub node_changes: u64,
}

/// Which timer a replica has. See `pace.rs`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pace {
    Ticking,
    /// The replica is healthy and in use. It has a deadline, which moves while the group makes progress.
    Steady,
    /// The group is idle, and has no timer.
    Quiesced,
}

/// What a leader has waited for since some time: that all responsive members store an entry, and that a
/// quorum confirms a round of reads.
#[derive(Clone, Copy, Debug, Default)]
pub struct Awaited {
    pub index: u64,
    pub round: u64,
    pub since: u64,
}

/// Where the export of a catch-up begins, according to the receiver's first receipt.
#[derive(Clone, Copy, Debug)]
pub struct CatchUpStart {
    /// The first sequence whose message the receiver lacks, and the first whose message id it lacks.
    pub lacks: [u64; 2],
    /// The index that the leader must have applied before it exports.
    pub index: u64,
}

/// The leader's side of a catch-up.
#[derive(Debug)]
pub struct OutgoingCatchUp {
    /// The node that receives the catch-up.
    pub node: NodeId,
    /// [`View::changes`] of that node at the start. The catch-up ends if the count changes.
    pub node_changes: u64,
    /// The receiving replica, or 0 until its first receipt.
    pub replica: ReplicaId,
    /// Identifies the last step that was sent. It starts at a random number and grows by one per step.
    pub ticket: u64,
    /// The receiver has not confirmed the last step yet.
    pub awaits_receipt: bool,
    /// When the catch-up fails unless it has made progress.
    pub deadline: u64,
    /// `None` until the first receipt.
    pub start: Option<CatchUpStart>,
    /// Produces the records. `None` before the export begins and after it ends.
    pub exporter: Option<Exporter>,
    /// The sequences that the receiver has and that the leader has not yet checked for removals.
    pub unchecked: Range<u64>,
    /// The ranges of removed sequences collected for the next step.
    pub gaps: Vec<Range<u64>>,
    /// The encoded backup records collected for the next step.
    pub records: Vec<u8>,
    /// The commands of the steps that are complete and not sent yet.
    pub steps: VecDeque<Vec<u8>>,
    /// Set once the export has ended: the entry whose state it shows.
    pub end: Option<Point>,
}

/// The receiver's side of a catch-up.
#[derive(Clone, Copy, Debug)]
pub struct IncomingCatchUp {
    /// The leader's node.
    pub node: NodeId,
    /// The ticket of the last accepted step.
    pub ticket: u64,
    /// A receipt is due once this entry is applied. `None` after the receipt was sent.
    pub unconfirmed: Option<Point>,
    /// The earliest time for that receipt, or the time at which it was sent.
    pub receipt_at: u64,
    /// The end of the replica's messages when the catch-up began.
    pub first_end: u64,
}

/// Keeps entries in the leader's tail for a replica that has just been caught up.
#[derive(Clone, Copy, Debug)]
pub struct Pin {
    pub replica: ReplicaId,
    /// The last index that the catch-up covered. Later entries are kept.
    pub index: u64,
    /// When the pin expires, even if the replica is still behind.
    pub until: u64,
}

/// The state of a leader. It is reset whenever the replica starts or stops leading.
#[derive(Debug, Default)]
pub struct Leading {
    /// The term in which this replica leads, or 0 if it does not lead.
    pub term: u64,
    /// When that term began.
    pub since: u64,
    /// The catch-up in progress. A leader runs one at a time.
    pub catch_up: Option<Box<OutgoingCatchUp>>,
    /// The earliest time for the next catch-up, after a refusal.
    pub catch_up_at: u64,
    /// The number of consecutive catch-ups that timed out. Each doubles the timeout of a step.
    pub catch_up_failures: u32,
    /// The nodes whose catch-up has timed out. Other nodes go first, so that a stalled one delays them once.
    pub stalled_nodes: BTreeSet<NodeId>,
    /// Set after a catch-up, until the replica has the entries that followed it.
    pub pin: Option<Pin>,
    /// The sequence from which the next offer to full replicas looks for removed messages.
    pub trim_from: u64,
    /// The consecutive periodic checks at which this leader alone kept an entry from committing.
    pub stuck_checks: u64,
    /// The proposal number (see [`Log::propose`]) of the last membership change.
    pub change: u64,
    /// The outgoing voters of the last joint configuration, and the last index of the log when this leader
    /// left that configuration.
    pub left_joint: Option<(BTreeMap<ReplicaId, NodeId>, u64)>,
    /// The damaged voter that is next to delete itself and be copied again.
    pub recopying: Option<ReplicaId>,
    /// The replica to which leadership is about to be transferred.
    pub successor: Option<ReplicaId>,
    /// A client has asked for a transfer.
    pub is_asked_to_step_down: bool,
    /// The earliest time at which the leader chooses another successor by itself. 0 before its first
    /// transfer.
    pub transfer_at: u64,
    /// The number of the last ReadIndex round that was started. A round confirms the leadership for reads.
    pub round: u64,
    /// The highest round that a read waits for.
    pub wanted_round: u64,
    pub awaited: Awaited,
    /// The followers that have applied more than this leader has logged, each with the round that must
    /// confirm this leader before that counts as a conflict.
    pub ahead: BTreeMap<NodeId, (Landmark, u64)>,
    /// The last voter that was told that its history differs.
    pub given_up: Option<ReplicaId>,
    /// The commit index at the last two periodic checks, older first. A member that has the older one is
    /// current.
    pub recent_commits: [u64; 2],
    /// An event may require a catch-up, a leadership transfer or a membership change. See
    /// [`Replicator::review`].
    pub needs_review: bool,
}

/// This node's replica in the Raft group of one stream.
#[derive(Debug)]
pub struct Group {
    /// The stream's id in the cluster.
    pub id: GroupId,
    /// This replica's id, and the mapping between local and Raft indexes. It is newer than the machine's base
    /// while a local entry is in the log.
    pub base: Base,
    /// The Raft state machine, and the tail of entries in memory.
    pub consensus: Consensus,
    /// The health of this replica, which each of its Raft messages carries.
    pub health: Health,
    /// The other replicas from which a message has arrived.
    pub contacts: BTreeMap<ReplicaId, Contact>,
    /// The state that only a leader uses.
    pub leading: Leading,
    /// The last catch-up that this replica has received a step of.
    pub incoming: Option<IncomingCatchUp>,
    /// When the next tick is due, or 0 before the first is scheduled.
    pub tick_at: u64,
    /// The number of ticks since this value was created.
    pub ticks: u64,
    /// The number of ticks since the last activity other than responses to heartbeats.
    pub idle_ticks: u64,
    /// When the group last carried entries or reads. On a follower: when it last heard from its leader.
    pub active_at: u64,
    /// When the periodic checks last ran, or the group left quiescence.
    pub checked_at: u64,
    /// The replica does not become steady until `ticks` reaches this value.
    pub ticks_until: u64,
    /// When the group last left quiescence.
    pub woke_at: u64,
    /// The replica does not campaign on a timeout until `ticks` reaches this value.
    pub abstains_until: u64,
    /// The replica is unfit until this time, because it could not commit as a leader.
    pub unfit_until: u64,
    /// The consecutive ticks at which a sync was overdue.
    pub stalled_ticks: u64,
    /// The replica counts as lagging until `ticks` reaches this value.
    pub lags_until: u64,
    /// The leader's node had a route to this one at the last turn.
    pub is_leader_connected: bool,
    /// Why the last leader no longer leads. `None` while this replica follows it.
    pub vacancy: Option<Vacancy>,
    pub comparison: Comparison,
    pub pace: Pace,
    /// A summary of the view when the ticks stopped. The group wakes if the summary changes.
    pub view_summary: u64,
    /// On a follower: the shard on which its leader last quiesced the group.
    pub leader_shard: Option<u16>,
    /// A client has chosen this leader, so it does not transfer leadership to the preferred node by itself.
    pub is_chosen: bool,
    /// The last node that campaigned with a more recent log, and when. A forced recovery refers to that node.
    pub ahead: Option<(NodeId, u64)>,
    /// The leader has allowed this replica to be deleted.
    pub is_dismissed: bool,
    /// The leader has confirmed that this replica is a current voter, and it has missed nothing since.
    pub is_confirmed: bool,
}

impl Group {
    /// Restores the group after a restart, from a machine whose local entries are all applied.
    pub fn resume(id: GroupId, base: Base, machine: &Machine, log: &Log) -> Group {
        let stored = log.replica(Mark::default()).unwrap_or_default();
        let index = base.to_raft(machine.counters.index);
        let applied =
            if index == base.point.index { base.point } else { Point { term: stored.applied_term, index } };
        let state = HardState { commit: base.to_raft(stored.hard_state.commit), ..stored.hard_state };
        let entries = stored.tail.iter().map(|(term, commands)| (*term, &commands[..]));
        let members = machine.replication.members.clone();
        Group::new(id, base, Consensus::new(base.replica, id == METADATA, members, state, applied, entries))
    }

    /// Logs `commands` and a new [`Base`] in a local entry, and starts Raft from that base.
    pub fn rebase(
        id: GroupId,
        replica: ReplicaId,
        point: Point,
        is_partial: bool,
        members: Members,
        mut commands: Vec<u8>,
        log: &mut Log,
    ) -> Group {
        let base = Base { replica, point, local_index: log.next_local_index(), is_partial };
        put_local(ClusterCommand::Rebase(base, members.clone()), &mut commands);
        log.put_local(commands);
        let state = HardState { commit: point.index, ..log.hard_state() };
        Group::new(
            id,
            base,
            Consensus::new(replica, id == METADATA, members, state, point, std::iter::empty()),
        )
    }

    fn new(id: GroupId, base: Base, consensus: Consensus) -> Group {
        Group {
            id,
            base,
            consensus,
            health: if base.is_partial { Health::Partial } else { Health::Fit },
            contacts: BTreeMap::new(),
            leading: Leading::default(),
            incoming: None,
            tick_at: 0,
            ticks: 0,
            idle_ticks: 0,
            active_at: 0,
            checked_at: 0,
            ticks_until: 0,
            woke_at: 0,
            abstains_until: 0,
            unfit_until: 0,
            stalled_ticks: 0,
            lags_until: 0,
            is_leader_connected: false,
            vacancy: None,
            comparison: Comparison::default(),
            pace: Pace::Ticking,
            view_summary: 0,
            leader_shard: None,
            is_chosen: false,
            ahead: None,
            is_dismissed: false,
            is_confirmed: false,
        }
    }

    /// Continues as `new`, whose Raft state starts afresh from the log.
    pub fn replace(&mut self, new: Group) {
        *self = Group {
            abstains_until: self.abstains_until.saturating_sub(self.ticks),
            unfit_until: self.unfit_until,
            vacancy: self.vacancy,
            comparison: self.comparison,
            ..new
        };
    }

    pub fn is_lagging(&self) -> bool {
        self.base.is_partial || !self.is_quiesced() && self.ticks < self.lags_until
    }

    pub fn is_quiesced(&self) -> bool {
        self.pace == Pace::Quiesced
    }

    /// For how long another replica has not been heard, or 0 if it never was. While the group is quiesced,
    /// the heartbeats of a reachable node stand in for its replica.
    pub fn silence_of(&self, replica: ReplicaId, is_reachable: bool, now: u64) -> u64 {
        let Some(contact) = self.contacts.get(&replica) else { return 0 };
        let vouched_until = match (is_reachable, self.is_quiesced()) {
            (false, _) => 0,
            (true, true) => now,
            (true, false) => self.woke_at,
        };
        now.saturating_sub(contact.received_at.max(vouched_until))
    }

    pub fn is_leader(&self) -> bool {
        self.consensus.is_leader() && self.health < Health::Lossy
    }

    /// The last reported health of a replica. A replica that has sent nothing counts as fit.
    pub fn health_of(&self, replica: ReplicaId) -> Health {
        if replica == self.base.replica {
            self.health
        } else {
            self.contacts.get(&replica).map_or(Health::Fit, |contact| contact.health)
        }
    }

    /// On the leader: whether enough replicas have the capacity for new messages to commit them.
    pub fn has_capacity(&self, view: &View) -> bool {
        let check_accepts_messages = |replica| {
            let has_room = !matches!(self.health_of(replica), Health::Full | Health::Partial);
            let is_connected =
                self.consensus.members.node_of(replica).is_some_and(|node| view.is_connected(node));
            replica == self.base.replica || has_room && is_connected
        };
        self.contacts.values().all(|contact| contact.health != Health::Full)
            || self.consensus.members.has_quorum(check_accepts_messages)
    }

    /// On the leader: whether enough replicas have the log space that accepted tasks need.
    pub fn has_log_space(&self, view: &View) -> bool {
        let has_space = |replica| {
            let is_full = self.contacts.get(&replica).is_some_and(|contact| contact.is_log_full);
            replica == self.base.replica || !is_full && self.is_reachable(replica, view)
        };
        self.contacts.values().all(|contact| !contact.is_log_full)
            || self.consensus.members.has_quorum(has_space)
    }

    pub fn is_reachable(&self, replica: ReplicaId, view: &View) -> bool {
        self.consensus.members.node_of(replica).is_some_and(|node| view.is_reachable(node))
    }

    /// On the leader: whether a member is reachable, and keeps up with the log.
    pub fn is_current(&self, replica: ReplicaId, view: &View) -> bool {
        replica == self.base.replica || self.is_reachable(replica, view) && self.keeps_up(replica)
    }

    pub(super) fn keeps_up(&self, follower: ReplicaId) -> bool {
        self.health_of(follower) <= Health::Damaged
            && self.consensus.matched(follower) >= self.leading.recent_commits[0]
    }

    /// The replica on a node that is a member, or that has been caught up to become one.
    pub fn replica_on(&self, node: NodeId) -> Option<ReplicaId> {
        let copied = self
            .contacts
            .iter()
            .filter(|(_, contact)| contact.is_copied)
            .map(|(&replica, contact)| (replica, contact.node));
        let mut all = self.consensus.members.all().chain(copied);
        all.find(|&(replica, replica_node)| {
            replica_node == node && self.health_of(replica) != Health::Missing
        })
        .map(|(replica, _)| replica)
    }

    /// On the leader: the former voters, while an election may still need a quorum of them.
    ///
    /// A follower leaves a joint configuration only when it learns that the change is committed. Each later
    /// entry carries that commit index, so a quorum has stored it once such an entry is committed.
    pub fn outgoing_voters(&self) -> Option<&BTreeMap<ReplicaId, NodeId>> {
        let members = &self.consensus.members;
        let left = self.leading.left_joint.as_ref().filter(|(_, index)| self.consensus.commit() <= *index);
        left.map(|(voters, _)| voters).or(members.is_joint().then_some(&members.outgoing))
    }

    /// On the leader: whether a node has a current replica whose vote counts.
    pub fn has_current_voter(&self, node: NodeId, view: &View) -> bool {
        let members = &self.consensus.members;
        let votes = |replica| {
            members.voters.contains_key(&replica)
                && self.outgoing_voters().is_none_or(|voters| voters.contains_key(&replica))
        };
        self.replica_on(node).is_some_and(|replica| votes(replica) && self.is_current(replica, view))
    }

    /// Whether this replica votes, in both halves of a joint configuration.
    pub fn has_full_vote(&self) -> bool {
        let members = &self.consensus.members;
        let replica = &self.base.replica;
        members.voters.contains_key(replica)
            && (!members.is_joint() || members.outgoing.contains_key(replica))
    }

    /// Panics if Raft, the log and the machine disagree.
    pub fn check(&self, machine: &Machine, log: &Log) {
        let consensus = &self.consensus;
        assert!(log.is_replicated() && consensus.id() == self.base.replica);
        assert!(consensus.members.is_valid(), "{consensus:?}");
        assert!(log.hard_state().term <= consensus.term(), "the log stores a term that Raft has reached");
        assert!(self.leading.term <= consensus.term());
        let commit = consensus.commit();
        assert!((self.base.point.index..=consensus.last().index).contains(&commit), "{consensus:?}");
        assert!(log.hard_state().commit <= self.base.to_local(commit), "only Raft commits entries");
        assert!(self.base.to_raft(machine.counters.index) <= commit, "only committed entries are applied");
        assert!(!self.base.is_partial || !consensus.is_leader(), "a partial replica does not lead");
    }

    /// Records the traffic of a healthy group, which ends quiescence and needs no ticks.
    pub fn record_traffic(&mut self, now: u64) {
        self.idle_ticks = 0;
        self.active_at = now;
        if self.is_quiesced() {
            self.pace = Pace::Steady;
            self.woke_at = now;
            self.checked_at = now;
        }
    }

    /// Records any other event. The replica ticks for a while, so that it repeats what gets lost.
    pub fn wake(&mut self, now: u64) {
        self.idle_ticks = 0;
        self.ticks_until = self.ticks + SLOW_TICKS;
        if std::mem::replace(&mut self.pace, Pace::Ticking) == Pace::Quiesced {
            self.woke_at = now;
        }
    }
}

/// Appends a command of a local entry.
pub fn put_local<'a>(command: impl Into<Command<'a>>, out: &mut Vec<u8>) {
    frame::append(&(0u64, command.into()), out);
}

/// A group, borrowed together with the parts of its stream that replication needs.
pub struct Replicator<'a> {
    pub group: &'a mut Group,
    pub machine: &'a mut Machine,
    pub log: &'a mut Log,
    /// This node serves the stream's clients.
    pub is_serving: bool,
    /// An entry is partly applied.
    pub is_applying: bool,
    /// A backup is using the machine's only exporter.
    pub is_exporting: bool,
    /// The stream is being created, so it has no messages and no clients.
    pub is_new: bool,
    /// The metadata assigns a replica to this node, or has no record of the stream.
    pub is_wanted: bool,
    /// This node's copy of the metadata is older than the stream's log, so it cannot serve the stream.
    pub has_outdated_record: bool,
    /// See `Clustered::unsupported_until`.
    pub unsupported_until: &'a mut u64,
}

impl Replicator<'_> {
    /// The Raft index of the last applied entry.
    pub fn applied(&self) -> u64 {
        self.group.base.to_raft(self.machine.counters.index)
    }

    /// Whether the local entry that set the current base is applied.
    pub fn has_applied_base(&self) -> bool {
        self.machine.counters.index >= self.group.base.local_index
    }
}

/// Presents the log to Raft, and converts Raft indexes to local ones.
pub struct RaftJournal<'a> {
    pub log: &'a mut Log,
    pub base: Base,
}

impl Journal for RaftJournal<'_> {
    fn append(&mut self, point: Point, commands: &bytes::Bytes) {
        self.log.put(point.term, self.base.to_local(point.index), commands);
    }

    fn set_hard_state(&mut self, state: HardState) {
        self.log.set_hard_state(HardState { commit: self.base.to_local(state.commit), ..state });
    }

    fn synced_vote(&self) -> (u64, u64) {
        (self.log.written_hard_state().term, self.log.written_hard_state().vote)
    }

    fn has_synced(&self, index: u64) -> bool {
        self.log.written_index() >= self.base.to_local(index)
    }
}

//! The state of a Raft replica that is not on disk.

use crate::base::frame;
use crate::base::members::{Base, GroupId, METADATA, Members, Point, ReplicaId};
use crate::base::node::NodeId;
use crate::cluster::consensus::{Consensus, Journal};
use crate::cluster::wire::Health;
use crate::context::network::View;
use crate::machine::command::{ClusterCommand, Command};
use crate::machine::export::Exporter;
use crate::machine::state::Machine;
use crate::store::flush::{HardState, Mark};
use crate::stream::log::Log;
use std::collections::BTreeMap;
use std::ops::Range;

/// Another replica, as of its last message.
#[derive(Clone, Copy, Debug)]
pub struct Contact {
    pub node: NodeId,
    pub health: Health,
    pub heard_at: u64,
    /// This leader has caught it up, so it can become a learner.
    pub is_copied: bool,
}

#[derive(Debug)]
pub struct OutgoingCatchUp {
    pub node: NodeId,
    /// [`View::changes`] of that node at the start.
    pub node_changes: u64,
    pub replica: ReplicaId,
    pub ticket: u64,
    pub awaits_receipt: bool,
    pub deadline: u64,
    /// What the replica lacks, and the index that the leader must apply before it exports.
    pub start: Option<([u64; 2], u64)>,
    pub exporter: Option<Exporter>,
    /// Sequences that the replica has and that are not yet checked for removals.
    pub unchecked: Range<u64>,
    pub gaps: Vec<Range<u64>>,
    pub records: Vec<u8>,
}

#[derive(Clone, Copy, Debug)]
pub struct IncomingCatchUp {
    pub node: NodeId,
    pub ticket: u64,
    /// A receipt is due once this entry is applied.
    pub unconfirmed: Option<Point>,
}

/// Keeps the tail for a replica that has just been caught up.
#[derive(Clone, Copy, Debug)]
pub struct Pin {
    pub replica: ReplicaId,
    pub index: u64,
    pub until: u64,
}

/// It is dropped when the replica stops leading.
#[derive(Debug, Default)]
pub struct Leading {
    pub term: u64,
    pub catch_up: Option<Box<OutgoingCatchUp>>,
    pub catch_up_at: u64,
    pub catch_up_failures: u32,
    pub pin: Option<Pin>,
    /// The pinned tail is so long that publishers must wait.
    pub throttles: bool,
    /// The number of the last proposed membership change.
    pub change: u64,
    /// The outgoing voters of the last joint configuration, and the last index when this leader left it.
    pub left_joint: Option<(BTreeMap<ReplicaId, NodeId>, u64)>,
    pub recopying: Option<ReplicaId>,
    pub successor: Option<ReplicaId>,
    pub transfer_at: u64,
    /// The last round of reads that was started, and the last that a read waits for.
    pub round: u64,
    pub wanted_round: u64,
    /// The commit index at the last two checks. A member that has the older one is current.
    pub recent_commits: [u64; 2],
    /// Something has happened that may call for a catch-up or a membership change.
    pub needs_review: bool,
}

#[derive(Debug)]
pub struct Group {
    pub id: GroupId,
    /// Ahead of the machine's while a local entry is in the log.
    pub base: Base,
    pub consensus: Consensus,
    pub health: Health,
    pub contacts: BTreeMap<ReplicaId, Contact>,
    pub leading: Leading,
    pub incoming: Option<IncomingCatchUp>,
    pub tick_at: u64,
    pub ticks: u64,
    pub idle_ticks: u64,
    pub woke_at: u64,
    /// It starts no election before this tick.
    pub abstains_until: u64,
    /// While quiesced: a summary of the view, whose change ends that.
    pub quiesced: Option<u64>,
    /// A client has chosen this leader, so it does not return to the preferred node by itself.
    pub is_chosen: bool,
    /// A node that has campaigned with a longer log, and when.
    pub ahead: Option<(NodeId, u64)>,
    /// The leader has allowed this replica to be deleted.
    pub is_dismissed: bool,
    /// The leader has confirmed that this replica is a current voter, and it has missed nothing since.
    pub is_confirmed: bool,
}

impl Group {
    /// Continues from a machine whose local entries are all applied.
    pub fn resume(id: GroupId, base: Base, machine: &Machine, log: &Log) -> Group {
        let (stored, index) =
            (log.replica(Mark::default()).unwrap_or_default(), base.to_raft(machine.counters.index));
        let applied =
            if index == base.point.index { base.point } else { Point { term: stored.applied_term, index } };
        let state = HardState { commit: base.to_raft(stored.hard_state.commit), ..stored.hard_state };
        let entries = stored.tail.iter().map(|(term, commands)| (*term, &commands[..]));
        let members = machine.replication.members.clone();
        Group::new(id, base, Consensus::new((base.replica, id == METADATA), members, state, applied, entries))
    }

    /// Logs `commands` and a new base in a local entry, and starts Raft from that base.
    pub fn rebase(
        id: GroupId,
        (replica, point, is_partial): (ReplicaId, Point, bool),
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
            Consensus::new((replica, id == METADATA), members, state, point, std::iter::empty()),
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
            woke_at: 0,
            abstains_until: 0,
            quiesced: None,
            is_chosen: false,
            ahead: None,
            is_dismissed: false,
            is_confirmed: false,
        }
    }

    pub fn is_leader(&self) -> bool {
        self.consensus.is_leader() && self.health < Health::Lossy
    }

    pub fn health_of(&self, replica: ReplicaId) -> Health {
        if replica == self.base.replica {
            self.health
        } else {
            self.contacts.get(&replica).map_or(Health::Fit, |own| own.health)
        }
    }

    /// On the leader: whether enough followers take messages to commit them.
    pub fn has_room(&self) -> bool {
        let takes =
            |own| own == self.base.replica || !matches!(self.health_of(own), Health::Full | Health::Partial);
        self.contacts.values().all(|own| own.health != Health::Full)
            || self.consensus.members.has_quorum(takes)
    }

    pub fn is_reachable(&self, replica: ReplicaId, view: &View) -> bool {
        self.consensus.members.node_of(replica).is_some_and(|node| view.is_reachable(node))
    }

    /// On the leader: whether a member keeps up with the log.
    pub fn is_current(&self, replica: ReplicaId, view: &View) -> bool {
        replica == self.base.replica
            || self.is_reachable(replica, view)
                && self.health_of(replica) <= Health::Damaged
                && self.consensus.matched(replica) >= self.leading.recent_commits[0]
    }

    /// The replica of a node that is a member or is about to be one.
    pub fn replica_on(&self, node: NodeId) -> Option<ReplicaId> {
        let copied =
            self.contacts.iter().filter(|(_, own)| own.is_copied).map(|(&replica, own)| (replica, own.node));
        let mut all = self.consensus.members.all().chain(copied);
        all.find(|&(replica, own)| own == node && self.health_of(replica) != Health::Missing)
            .map(|member| member.0)
    }

    /// On the leader: the former voters, while an election may still need a quorum of them.
    ///
    /// A follower leaves a joint configuration only when it hears that the change is committed. Each later
    /// entry carries that news, so a quorum has stored it once such an entry is committed.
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
        let (members, own) = (&self.consensus.members, &self.base.replica);
        members.voters.contains_key(own) && (!members.is_joint() || members.outgoing.contains_key(own))
    }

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

    pub fn wake(&mut self, now: u64) {
        self.idle_ticks = 0;
        if self.quiesced.take().is_some() {
            self.woke_at = now;
        }
    }
}

/// Appends a command of a local entry.
pub fn put_local<'a>(command: impl Into<Command<'a>>, out: &mut Vec<u8>) {
    frame::append(&(0u64, command.into()), out);
}

/// A group together with the parts of its stream that it works on.
pub struct Replicator<'a> {
    pub group: &'a mut Group,
    pub machine: &'a mut Machine,
    pub log: &'a mut Log,
    pub is_serving: bool,
    pub is_applying: bool,
    /// A backup is using the machine's one exporter.
    pub is_exporting: bool,
    /// The metadata wants a replica on this node, or says nothing.
    pub is_wanted: bool,
    pub unsupported_until: &'a mut u64,
}

impl Replicator<'_> {
    pub fn applied(&self) -> u64 {
        self.group.base.to_raft(self.machine.counters.index)
    }

    pub fn has_applied_base(&self) -> bool {
        self.machine.counters.index >= self.group.base.local_index
    }
}

impl Journal for (&mut Log, Base) {
    fn append(&mut self, point: Point, commands: &[u8]) {
        self.0.put(point.term, self.1.to_local(point.index), commands);
    }

    fn set_hard_state(&mut self, state: HardState) {
        self.0.set_hard_state(HardState { commit: self.1.to_local(state.commit), ..state });
    }

    fn synced_vote(&self) -> (u64, u64) {
        (self.0.written_hard_state().term, self.0.written_hard_state().vote)
    }

    fn has_synced(&self, index: u64) -> bool {
        self.0.written_index() >= self.1.to_local(index)
    }
}

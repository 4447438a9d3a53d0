//! The controller's state, and the records that it proposes.

use crate::api::requests::Call;
use crate::base::frame;
use crate::base::members::GroupId;
use crate::base::node::NodeId;
use crate::cluster::node_health::Peer;
use crate::config::metadata_records::{MetadataRecord, NodeRecord, NodeState, Phase, StreamRecord};
use crate::context::turn::Turn;
use crate::engine::catalogue::Catalogue;
use crate::engine::cluster::homes::Homes;
use crate::engine::cluster::metadata_copy::Metadata;
use crate::engine::directory::Directory;
use crate::engine::usage::Usage;
use crate::machine::command::{Command, Message};
use crate::stream::state::Stream;
use crate::stream::waiters::Waiter;
use std::collections::BTreeMap;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    /// Any call, before the catalogue sees it: this node is loading the call's account.
    Loading,
    /// Not enough nodes are available yet.
    Placing,
    /// The stream is checking an update under this ticket. With ticket 0, it is being created.
    Preparing(u64),
    /// The stream's leader, with its node, has accepted this configuration. The change takes effect once this
    /// node has read the stream's previous record. Until then the next controller can take it over.
    Prepared(NodeId, String),
    /// The record with this sequence is on its way to all nodes.
    Publishing(u64),
}

/// A create, update, delete, adoption or removal that is under way.
#[derive(Debug)]
pub(super) struct Change {
    pub call: Call,
    pub group: GroupId,
    pub stage: Stage,
    /// The monotonic time at which the stage ends.
    pub deadline: u64,
}

/// A stream's record that this node has not read back from the metadata yet.
#[derive(Debug)]
pub(super) struct Proposed {
    pub sequence: u64,
    pub record: StreamRecord,
}

/// What an account will store once the replicas of recent updates are copied.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ExpectedUsage {
    pub bytes: u64,
    pub until: u64,
}

/// Exists for one tenure of the metadata leader, and afterwards until its changes are answered.
#[derive(Debug, Default)]
pub struct ControllerState {
    tenure: u64,
    /// The sequence that the last proposed record will have in the metadata stream.
    last_sequence: u64,
    /// The sequence of this tenure's last committed record.
    pub(super) committed_sequence: u64,
    /// The sequence of this tenure's first record that will never be committed.
    pub(super) abandoned_sequence: Option<u64>,
    /// The sequence of the last proposed record about a node.
    pub(super) last_node_sequence: u64,
    pub(super) proposed: BTreeMap<GroupId, Proposed>,
    pub(super) changes: Vec<Change>,
    /// By account, tier if the account has tiers, and kind of storage.
    pub(super) expected_usage: BTreeMap<(String, Option<usize>, usize), ExpectedUsage>,
    /// The next stream that the current sweep compares with the nodes.
    pub(super) sweep: Option<GroupId>,
    /// The nodes have changed since that sweep began.
    pub(super) needs_sweep: bool,
    /// Something has happened since the controller's last turn.
    pub(super) is_woken: bool,
}

impl ControllerState {
    /// `last_sequence` is that of the metadata stream, which all shards must have applied.
    pub fn new(tenure: u64, last_sequence: u64) -> ControllerState {
        ControllerState {
            tenure,
            last_sequence,
            needs_sweep: true,
            is_woken: true,
            ..ControllerState::default()
        }
    }

    pub fn wake(&mut self) {
        self.is_woken = true;
    }

    /// Has every stream compared with the nodes again.
    pub fn request_sweep(&mut self) {
        self.needs_sweep = true;
    }

    pub fn tenure(&self) -> u64 {
        self.tenure
    }

    /// Holds while the tenure lasts.
    pub fn check(&self, metadata: &Metadata, stream: &Stream) {
        assert!(stream.machine.counters.last <= self.last_sequence, "only the controller writes records");
        assert!(self.last_node_sequence <= self.last_sequence);
        for (group, Proposed { sequence, record }) in &self.proposed {
            assert!(*sequence <= self.last_sequence);
            // A tombstone has no assignment.
            let is_newer = *sequence > metadata.read && record.phase != Phase::Deleted;
            if is_newer && let Some(stored) = metadata.streams.get(group) {
                assert!(stored.assignment.revision < record.assignment.revision, "revisions increase");
            }
        }
        for change in &self.changes {
            if let Stage::Publishing(sequence) = change.stage {
                assert!(sequence <= self.last_sequence, "a change waits for a record that was proposed");
            }
        }
    }
}

/// The controller's state together with the parts of shard 0 that it works on.
pub struct Controller<'a> {
    pub state: &'a mut ControllerState,
    /// The metadata stream. The engine gives it a turn if the controller has proposed a command.
    pub stream: &'a mut Stream,
    pub metadata: &'a Metadata,
    /// Including this node.
    pub peers: &'a BTreeMap<NodeId, Peer>,
    pub homes: &'a Homes,
    pub directory: &'a Directory,
    pub catalogue: &'a mut Catalogue,
    pub usage: &'a Usage,
}

impl Controller<'_> {
    /// Proposes the next revision of a stream's record. Returns its sequence.
    pub(super) fn write_stream(
        &mut self,
        group: GroupId,
        mut record: StreamRecord,
        turn: &mut Turn<'_>,
    ) -> u64 {
        record.assignment.revision += 1;
        let sequence = self.write(&MetadataRecord::Stream(group, record.clone()), turn);
        self.state.proposed.insert(group, Proposed { sequence, record });
        sequence
    }

    /// Proposes a node's record. Returns its sequence.
    pub(super) fn write_node(&mut self, node: NodeId, record: NodeRecord, turn: &mut Turn<'_>) -> u64 {
        let event = match record.state {
            NodeState::Member => "is a member of the cluster",
            NodeState::Replaced => "has a new store; its replicas are copied again",
            NodeState::Removed => "was removed",
        };
        turn.host.log(false, format_args!("server {:?} ({node}) {event}", record.profile.name));
        self.state.last_node_sequence = self.write(&MetadataRecord::Node(node, record), turn);
        self.state.last_node_sequence
    }

    pub(super) fn write(&mut self, record: &MetadataRecord, turn: &mut Turn<'_>) -> u64 {
        assert!(self.stream.is_serving(), "the controller runs only on the metadata leader");
        let message = Message { subject: &record.key(), headers: b"", payload: &frame::encode(record) };
        self.state.last_sequence += 1;
        let waiter = Waiter::Controller { tenure: self.state.tenure, sequence: self.state.last_sequence };
        self.stream.log.propose(turn.clock.unix, &Command::Publish(message), waiter);
        turn.budget.charge(32);
        self.state.last_sequence
    }

    /// A stream's record as it will be once all proposals are applied.
    pub(super) fn stream_record(&self, group: GroupId) -> Option<&StreamRecord> {
        let proposed = self.state.proposed.get(&group).map(|proposed| &proposed.record);
        proposed.or(self.metadata.streams.get(&group))
    }
}

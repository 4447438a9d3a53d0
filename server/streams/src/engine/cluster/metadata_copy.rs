//! The records that shard 0 has read from this node's replica of the metadata stream.

use crate::base::features::Release;
use crate::base::members::GroupId;
use crate::base::node::NodeId;
use crate::cluster::placement::Assigned;
use crate::config::metadata_records::{NodeRecord, NodeState, StreamRecord};
use std::collections::{BTreeMap, VecDeque};

/// Older tombstones are removed once every member has applied them.
pub const TOMBSTONES_KEPT: usize = 1024;

/// This node's copy of the metadata.
#[derive(Debug, Default)]
pub struct Metadata {
    /// The last sequence of the metadata stream that shard 0 has read.
    pub read: u64,
    /// The last sequence whose record all shards have received.
    pub applied: u64,
    /// All records that the replica held have been read at least once.
    pub is_loaded: bool,
    pub nodes: BTreeMap<NodeId, NodeRecord>,
    pub releases: BTreeMap<NodeId, Release>,
    pub streams: BTreeMap<GroupId, StreamRecord>,
    /// The totals of the replicas that the records assign to each node.
    pub assigned: BTreeMap<NodeId, Assigned>,
    /// The sequence and group of each record of a deleted stream, oldest first.
    pub tombstones: VecDeque<(u64, GroupId)>,
}

impl Metadata {
    pub fn state_of(&self, node: NodeId) -> Option<NodeState> {
        self.nodes.get(&node).map(|record| record.state)
    }

    pub fn is_member(&self, node: NodeId) -> bool {
        self.state_of(node) == Some(NodeState::Member)
    }

    pub fn members(&self) -> impl Iterator<Item = (NodeId, &NodeRecord)> {
        let members = self.nodes.iter().filter(|(_, record)| record.state == NodeState::Member);
        members.map(|(&node, record)| (node, record))
    }
}

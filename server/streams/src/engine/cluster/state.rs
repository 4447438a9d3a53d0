//! What an engine has only in a cluster.

use crate::api::requests::Call;
use crate::base::features::Release;
use crate::base::members::{GroupId, METADATA};
use crate::base::node::{NodeId, NodeLoad};
use crate::base::scheduler::Scheduler;
use crate::cluster::detector::Detector;
use crate::cluster::forward_queue::ForwardQueue;
use crate::cluster::node_health::Peer;
use crate::cluster::placement::Assigned;
use crate::cluster::readiness::Readiness;
use crate::config::metadata_records::{NodeRecord, StreamRecord};
use crate::context::host::StreamId;
use crate::context::tiers::StoredByTier;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

pub const METADATA_ID: StreamId = StreamId { volume: 0, number: METADATA };
#[derive(Debug, Default)]
pub struct Nodes {
    pub linked: Vec<NodeId>,
    pub have_all_routes_answered: bool,
    pub load: NodeLoad,
    /// Including this node.
    pub peers: BTreeMap<NodeId, Peer>,
    pub detector: Option<Detector>,
    pub started_at: u64,
    pub beat_at: u64,
    pub check_at: u64,
    /// For how many heartbeats all have agreed that this node forms the cluster.
    pub agreed_beats: u32,
    pub orphaned_beats: u32,
    pub is_view_stale: bool,
    /// The epoch of the system clock when the peers' clocks were last compared with it.
    pub system_epoch: i64,
    pub usage: BTreeMap<NodeId, Vec<(String, StoredByTier)>>,
    pub counts: BTreeMap<u16, [u64; 2]>,
}

/// This node's copy of the metadata.
#[derive(Debug, Default)]
pub struct Metadata {
    /// The last sequence that was read, and the last that all shards know.
    pub read: u64,
    pub applied: u64,
    pub is_loaded: bool,
    pub nodes: BTreeMap<NodeId, NodeRecord>,
    pub releases: BTreeMap<NodeId, Release>,
    pub streams: BTreeMap<GroupId, StreamRecord>,
    pub assigned: BTreeMap<NodeId, Assigned>,
    /// Sequences and groups.
    pub tombstones: VecDeque<(u64, GroupId)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    /// Any call, before the catalogue sees it: this node is loading its account.
    Loading,
    /// Not enough nodes are available yet.
    Placing,
    /// The stream is being created, or is checking an update, under this ticket.
    Preparing(u64),
    /// The record with this sequence is on its way to all nodes.
    Publishing(u64),
}

/// A create, update, delete, adoption or removal that is under way.
#[derive(Debug)]
pub struct Change {
    pub call: Call,
    pub group: GroupId,
    pub stage: Stage,
    pub deadline: u64,
}

/// What an account will store once the replicas of recent updates are copied.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExpectedUsage {
    pub bytes: u64,
    pub until: u64,
}

/// It exists for one tenure of the metadata leader.
#[derive(Debug, Default)]
pub struct Controller {
    pub tenure: u64,
    /// The sequences of the last proposed record, and of the last about a node.
    pub written: u64,
    pub node_written: u64,
    /// Proposed records that were not read back yet, with their sequences.
    pub proposed: BTreeMap<GroupId, (u64, StreamRecord)>,
    pub changes: Vec<Change>,
    /// By account, tier if the account has tiers, and kind of storage.
    pub expected_usage: BTreeMap<(String, Option<usize>, usize), ExpectedUsage>,
    /// The next stream to compare with the nodes, and whether they have changed since that pass began.
    pub sweep: Option<GroupId>,
    pub needs_sweep: bool,
    pub is_stirred: bool,
}

#[derive(Debug, Default)]
pub struct ClusterState {
    pub shards: u16,
    /// Where the replicas were found at the start.
    pub homes: BTreeMap<GroupId, StreamId>,
    /// The groups of streams that a standalone server created.
    pub adopted: BTreeMap<StreamId, GroupId>,
    /// Those of them that have no record yet, with the streams of this shard that they copy.
    pub unlisted_copiers: BTreeMap<GroupId, Vec<StreamId>>,
    /// Of the groups whose home is this shard.
    pub records: BTreeMap<GroupId, Arc<StreamRecord>>,
    pub routes: BTreeMap<GroupId, ForwardQueue>,
    pub busy_routes: Scheduler<GroupId>,
    /// Probes that wait for a backlogged stream: the tenure and the bytes.
    pub probes: BTreeMap<(GroupId, NodeId), (u64, usize)>,
    pub probed_second: u64,
    /// See [`crate::Streams::avoid_leading`].
    pub avoided_accounts: Vec<String>,
    /// First steps of catch-ups that have overtaken their records.
    pub early_catch_ups: BTreeMap<GroupId, (NodeId, Vec<u8>)>,
    pub replicas_created: u64,
    pub sent_counts: [u64; 2],
    /// Replicas that have become current or ceased to be, until shard 0 is told.
    pub current_changes: Vec<(GroupId, bool)>,
    /// The groups of this shard whose record this version cannot decode.
    pub unsupported_records: BTreeSet<GroupId>,
    /// These four are used only on shard 0.
    pub readiness: Readiness,
    pub nodes: Nodes,
    pub metadata: Metadata,
    pub controller: Option<Controller>,
}

impl ClusterState {
    /// A group's id on this node, whether or not the node has a replica.
    pub fn home(&self, group: GroupId) -> StreamId {
        let volume = (group.wrapping_sub(METADATA) % u64::from(self.shards)) as u16;
        self.homes.get(&group).copied().unwrap_or(StreamId { volume, number: group })
    }

    pub fn home_shard(&self, group: GroupId) -> u16 {
        self.home(group).shard(self.shards)
    }

    pub fn group_of(&self, id: StreamId) -> GroupId {
        self.adopted.get(&id).copied().unwrap_or(id.number)
    }
}

/// The id by which mirrors and sources are known on all nodes.
pub fn key_of(group: GroupId) -> StreamId {
    StreamId { volume: 0, number: group }
}

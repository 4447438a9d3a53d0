//! What an engine has only in a cluster.

use super::controller::ControllerState;
use super::homes::Homes;
use super::metadata_copy::Metadata;
use crate::base::members::{GroupId, METADATA};
use crate::base::node::{NodeId, NodeLoad};
use crate::cluster::detector::Detector;
use crate::cluster::forwarder::Forwarder;
use crate::cluster::node_health::Peer;
use crate::cluster::readiness::Readiness;
use crate::config::metadata_records::StreamRecord;
use crate::context::host::StreamId;
use crate::context::tiers::StoredByTier;
use std::collections::{BTreeMap, BTreeSet};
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

#[derive(Debug, Default)]
pub struct ClusterState {
    pub homes: Homes,
    /// The groups of standalone streams that have no record yet, with the streams of this shard that they copy.
    pub unlisted_copiers: BTreeMap<GroupId, Vec<StreamId>>,
    /// Of the groups whose home is this shard.
    pub records: BTreeMap<GroupId, Arc<StreamRecord>>,
    pub forwarder: Forwarder,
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
    pub controller: Option<ControllerState>,
}

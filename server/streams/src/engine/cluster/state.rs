//! The state that an engine has only in a cluster. Times are monotonic, in nanoseconds, unless noted.

use super::controller::ControllerState;
use super::homes::Homes;
use super::metadata_copy::Metadata;
use crate::base::health::Problems;
use crate::base::members::{GroupId, METADATA};
use crate::base::node::{NodeId, NodeLoad};
use crate::cluster::detector::Detector;
use crate::cluster::forwarder::Forwarder;
use crate::cluster::node_health::Peer;
use crate::cluster::reach::ReachWatch;
use crate::cluster::readiness::Readiness;
use crate::cluster::shard_watch::{PingWatch, ShardWatch};
use crate::config::metadata_records::StreamRecord;
use crate::context::host::StreamId;
use crate::context::tiers::StoredByTier;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub const METADATA_ID: StreamId = StreamId { volume: 0, number: METADATA };

/// What shard 0 knows about the nodes of the cluster.
#[derive(Debug, Default)]
pub struct Nodes {
    /// The other nodes that have a route to this one.
    pub linked: Vec<NodeId>,
    /// Every configured route has reached a server.
    pub have_all_routes_answered: bool,
    /// This node's load, as the host last reported it.
    pub load: NodeLoad,
    /// The last heartbeat and the health of each node, including this one.
    pub peers: BTreeMap<NodeId, Peer>,
    /// The gossip failure detector. It is created with the first heartbeat.
    pub detector: Option<Detector>,
    /// When this node sent its first heartbeat.
    pub started_at: u64,
    /// When the next heartbeat is due.
    pub beat_at: u64,
    /// When the next health check and usage report are due.
    pub check_at: u64,
    /// For how many consecutive heartbeats all nodes have named this one as the founder of the cluster.
    pub agreed_beats: u32,
    /// For how many consecutive heartbeats the cluster has been empty and without a quorum of its metadata.
    pub orphaned_beats: u32,
    /// The view must be computed again.
    pub is_view_stale: bool,
    /// The epoch of the system clock when the peers' clocks were last compared with it.
    pub system_epoch: i64,
    /// The stored bytes of accounts with limits, as each other node last reported them.
    pub usage: BTreeMap<NodeId, Vec<(String, StoredByTier)>>,
    /// By shard: the number of streams that it leads, and its number of replicas.
    pub counts: BTreeMap<u16, [u64; 2]>,
    /// The problems that each shard has reported.
    pub problems: BTreeMap<u16, Problems>,
    pub shard_watch: ShardWatch,
    pub reach_watch: ReachWatch,
}

impl Nodes {
    /// See [`Peer::lasting_problems`].
    pub fn lasting_problems(&self, node: NodeId) -> Problems {
        self.peers.get(&node).map(Peer::lasting_problems).unwrap_or_default()
    }
}

#[derive(Debug, Default)]
pub struct ClusterState {
    pub homes: Homes,
    /// The groups of standalone streams that have no record yet, each with the streams that it mirrors or
    /// sources.
    pub unlisted_copiers: BTreeMap<GroupId, Vec<StreamId>>,
    /// The records of the groups that belong to this shard.
    pub records: BTreeMap<GroupId, Arc<StreamRecord>>,
    pub forwarder: Forwarder,
    /// The probes that wait for a backlogged stream, by group and sender: the tenure and the bytes to credit.
    pub probes: BTreeMap<(GroupId, NodeId), (u64, usize)>,
    /// The last second of the monotonic clock in which probes ignored blocked republishing.
    pub probed_second: u64,
    /// See [`crate::Streams::avoid_leading`].
    pub avoided_accounts: Vec<String>,
    /// The first steps of catch-ups that arrived before their stream's record: the sender and the encoded
    /// message.
    pub early_catch_ups: BTreeMap<GroupId, (NodeId, Vec<u8>)>,
    /// The number of replicas that this shard has created since it started.
    pub replicas_created: u64,
    /// The numbers of leaders and replicas that were last sent to shard 0.
    pub sent_counts: [u64; 2],
    /// The problems that were last sent to shard 0.
    pub sent_problems: Problems,
    /// This shard's disk counts as stalled until this time.
    pub stalled_until: u64,
    /// The replicas that have become current (true) or ceased to be, and are not yet reported to shard 0.
    pub current_changes: Vec<(GroupId, bool)>,
    /// The groups of this shard whose record this version cannot decode.
    pub unsupported_records: BTreeSet<GroupId>,
    pub ping_watch: PingWatch,
    /// This field and those below are used only on shard 0.
    pub readiness: Readiness,
    pub nodes: Nodes,
    pub metadata: Metadata,
    /// `Some` while this node leads the metadata and has read all of it.
    pub controller: Option<ControllerState>,
    /// The controllers of earlier tenures that have unanswered changes.
    pub ended_controllers: Vec<ControllerState>,
}

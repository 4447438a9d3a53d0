//! The types by which a host connects its streams to the other nodes of a cluster.

use super::health::Problems;
use super::time::MILLISECOND;
use serde::{Deserialize, Serialize};

/// Identifies a store. A node whose store is wiped comes back with another id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct NodeId(pub u64);

impl std::fmt::Display for NodeId {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{:016x}", self.0)
    }
}

/// The traffic class of a frame between nodes. Frames from one shard to one node in one lane arrive in order,
/// or not at all.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Lane {
    /// Heartbeats and votes. They must not wait behind data.
    Control,
    /// All other traffic.
    Data,
}

/// The maximum length of a frame between nodes. Only a large message makes a frame longer than 1 MiB.
pub const FRAME_BYTES_MAX: usize = 48 << 20;

/// The cluster settings of a node. The node's name is [`crate::Settings::server_name`], which must be unique
/// in the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ClusterSettings {
    /// The cluster's name.
    pub name: String,
    /// The node's tags, which a stream's placement can require or exclude.
    pub tags: Vec<String>,
    /// The node's zone. The replicas of a stream are spread over zones.
    pub zone: String,
    /// If not empty, the replicas of a stream must differ in their tag with this prefix.
    pub unique_tag: String,
    /// A follower starts an election after one to two times this long without a leader. It waits about a
    /// second longer while the leader's node is still connected.
    pub election_nanos: u64,
    /// The bytes per second at which the node receives catch-ups.
    #[doc(hidden)]
    pub catch_up_rate: u64,
}

impl Default for ClusterSettings {
    fn default() -> ClusterSettings {
        ClusterSettings {
            name: String::new(),
            tags: Vec::new(),
            zone: String::new(),
            unique_tag: String::new(),
            election_nanos: 150 * MILLISECOND,
            catch_up_rate: 256 << 20,
        }
    }
}

/// The load of a node, as measured by its host.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NodeLoad {
    pub cpu_percent: u8,
    /// Memory use as a percentage of the memory limit.
    pub memory_percent: u8,
    /// Bytes queued for sending.
    pub queued_bytes: u64,
}

/// The cluster metrics of one shard. The fields about nodes and metadata are zero except on shard 0.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct ClusterGauges {
    pub nodes: u64,
    pub nodes_down: u64,
    pub nodes_unhealthy: u64,
    /// 1 if this node has caught up with the metadata and is in contact with its leader.
    pub metadata_current: u64,
    /// 1 if this node is the metadata leader.
    pub metadata_leader: u64,
    /// Replicas on this shard.
    pub replicas: u64,
    /// Replicas that lead their stream.
    pub leaders: u64,
    /// Replicas that know no leader.
    pub leaderless: u64,
    /// Replicas that are quiesced because their stream is idle.
    pub quiesced: u64,
    /// Replicas that are catching up.
    pub catching_up: u64,
    /// Streams that this shard leads and that have fewer current replicas than they should have.
    pub under_replicated: u64,
    /// Replicas that this node should have and that are absent or behind, including that of the metadata.
    #[doc(hidden)]
    pub missing: u64,
    /// Records that this version cannot decode, plus one if it has just received such a frame or command.
    #[doc(hidden)]
    pub unsupported: u64,
    /// The problems of this node, while it is unhealthy.
    #[doc(hidden)]
    pub problems: Problems,
    /// This field and the following ones are totals since the server started.
    pub elections_won: u64,
    pub catch_ups: u64,
    pub forwarded: u64,
    pub refused_without_leader: u64,
    pub invalid_frames: u64,
}

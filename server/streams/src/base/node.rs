//! The types by which a host connects its streams to the other nodes of a cluster.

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

/// Frames from one shard to one node in one lane arrive in order, or not at all.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Lane {
    /// Heartbeats and votes. They must not wait behind data.
    Control,
    Data,
}

/// No frame is longer. Only a large message makes one longer than 1 MiB.
pub const FRAME_BYTES_MAX: usize = 48 << 20;

/// The node's name is [`crate::Settings::server_name`], which must be unique in the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ClusterSettings {
    pub name: String,
    pub tags: Vec<String>,
    /// Replicas are spread over zones.
    pub zone: String,
    /// If not empty, the replicas of a stream must differ in their tag with this prefix.
    pub unique_tag: String,
    /// A follower starts an election after one to two times this long without a leader.
    pub election_nanos: u64,
}

impl Default for ClusterSettings {
    fn default() -> ClusterSettings {
        let (name, tags, zone, unique_tag) = Default::default();
        ClusterSettings { name, tags, zone, unique_tag, election_nanos: 150 * MILLISECOND }
    }
}

/// What a host measures of its node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NodeLoad {
    pub cpu_percent: u8,
    /// Of the memory limit.
    pub memory_percent: u8,
    /// Bytes that wait to be sent.
    pub queued_bytes: u64,
}

/// The counts of one shard. Those of nodes and metadata are zero except on shard 0.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct ClusterGauges {
    pub nodes: u64,
    pub nodes_down: u64,
    pub nodes_unhealthy: u64,
    /// 1 if this node has caught up with the metadata and is in contact with its leader.
    pub metadata_current: u64,
    pub metadata_leader: u64,
    /// Replicas on this shard, and those that lead, know no leader, are quiesced or are catching up.
    pub replicas: u64,
    pub leaders: u64,
    pub leaderless: u64,
    pub quiesced: u64,
    pub catching_up: u64,
    /// Led streams with fewer current replicas than they should have.
    pub under_replicated: u64,
    /// Replicas that this node should have and that are absent or behind, including that of the metadata.
    #[doc(hidden)]
    pub missing: u64,
    /// Records that this version cannot decode, plus one if it has just received such a frame or command.
    #[doc(hidden)]
    pub unsupported: u64,
    /// Totals since the start.
    pub elections_won: u64,
    pub catch_ups: u64,
    pub forwarded: u64,
    pub refused_without_leader: u64,
    pub invalid_frames: u64,
}

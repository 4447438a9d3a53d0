//! Raft membership and replica placement of a stream. These types are part of the storage and wire formats.

use super::node::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Identifies a stream in the whole cluster. All ids are at least [`METADATA`].
pub type GroupId = u64;
/// The group that replicates the cluster's metadata.
pub const METADATA: GroupId = 1 << 63;

/// Drawn at random when a replica is created, and stored with it, so an id never outlives its data.
pub type ReplicaId = u64;

/// The high bits of a term count forced recoveries. Logs of different epochs cannot be reconciled.
pub const EPOCH_SHIFT: u32 = 32;

/// A Raft configuration. It is joint while `outgoing` is not empty.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Members {
    pub voters: BTreeMap<ReplicaId, NodeId>,
    /// The voters of the previous configuration, during a membership change.
    pub outgoing: BTreeMap<ReplicaId, NodeId>,
    pub learners: BTreeMap<ReplicaId, NodeId>,
}

impl Members {
    pub fn only(replica: ReplicaId, node: NodeId) -> Members {
        Members { voters: [(replica, node)].into(), ..Members::default() }
    }

    pub fn all(&self) -> impl Iterator<Item = (ReplicaId, NodeId)> {
        self.voters
            .iter()
            .chain(&self.outgoing)
            .chain(&self.learners)
            .map(|(&replica, &node)| (replica, node))
    }

    pub fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        self.all().find(|&(member, _)| member == replica).map(|(_, node)| node)
    }

    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Whether `counts` holds for a majority of the voters and, in a joint configuration, also for a majority
    /// of the outgoing voters.
    pub fn has_quorum(&self, counts: impl Fn(ReplicaId) -> bool) -> bool {
        [&self.voters, &self.outgoing].iter().all(|set| {
            set.is_empty() || 2 * set.keys().filter(|&&replica| counts(replica)).count() > set.len()
        })
    }

    /// Whether there is a voter, no replica has the id 0, and no learner is also a voter.
    pub fn is_valid(&self) -> bool {
        let votes = |replica| self.voters.contains_key(replica) || self.outgoing.contains_key(replica);
        !self.voters.is_empty() && self.node_of(0).is_none() && !self.learners.keys().any(votes)
    }
}

/// The nodes that should have a replica. The first voter is the preferred leader.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Targets {
    pub voters: Vec<NodeId>,
    pub learners: Vec<NodeId>,
}

impl Targets {
    pub fn all(&self) -> impl Iterator<Item = NodeId> {
        self.voters.iter().chain(&self.learners).copied()
    }

    pub fn contains(&self, node: NodeId) -> bool {
        self.all().any(|target| target == node)
    }
}

/// The placement and configuration that the metadata prescribes for a stream. The stream's leader logs the
/// assignment and carries it out.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Assignment {
    pub revision: u64,
    pub targets: Targets,
    /// The stream's configuration as JSON.
    pub config: String,
}

/// Identifies an entry of a Raft log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Point {
    pub term: u64,
    pub index: u64,
}

/// Maps between the indexes of a replica's local log and those of the Raft log. The local entry `local_index`
/// stands for all Raft entries up to `point`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Base {
    pub replica: ReplicaId,
    pub point: Point,
    pub local_index: u64,
    /// A catch-up is unfinished. The replica votes as if it had `point`, but neither appends nor campaigns.
    pub is_partial: bool,
}

impl Base {
    pub fn to_local(self, raft_index: u64) -> u64 {
        self.local_index + raft_index.saturating_sub(self.point.index)
    }

    pub fn to_raft(self, local_index: u64) -> u64 {
        self.point.index + local_index.saturating_sub(self.local_index)
    }
}

/// The part of a state machine that exists only in a cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Replication {
    /// The revision of the last logged [`Assignment`].
    pub revision: u64,
    pub targets: Targets,
    pub members: Members,
    /// `None` while the stream runs without Raft.
    pub base: Option<Base>,
    /// The replica may have lost entries or votes, and must take no part in Raft.
    pub is_lossy: bool,
}

impl Replication {
    pub fn is_partial(&self) -> bool {
        self.base.is_some_and(|base| base.is_partial)
    }

    /// Whether the stream has been part of a cluster.
    pub fn is_used(&self) -> bool {
        self.revision > 0 || self.base.is_some()
    }
}

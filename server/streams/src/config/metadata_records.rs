//! The records in the cluster's metadata stream. These types are part of the storage and wire formats.

use super::stream::StreamConfig;
use crate::base::features::Release;
use crate::base::json;
use crate::base::members::{Assignment, GroupId};
use crate::base::node::NodeId;
use serde::{Deserialize, Serialize};

/// The name and placement attributes that a node advertises.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Profile {
    pub name: String,
    pub zone: String,
    pub tags: Vec<String>,
}

impl Profile {
    pub fn has_tags(&self, tags: &[String]) -> bool {
        satisfies(&self.tags, tags)
    }
}

/// Whether a node's tags satisfy all those of a placement. As in nats-server, case does not matter and `!tag`
/// excludes a tag.
pub fn satisfies(present: &[String], wanted: &[String]) -> bool {
    let has = |tag: &str| present.iter().any(|other| other.eq_ignore_ascii_case(tag));
    wanted.iter().all(|tag| tag.strip_prefix('!').map_or_else(|| has(tag), |excluded| !has(excluded)))
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NodeState {
    Member,
    /// A node with another store has taken this node's name. This node becomes a member again if it returns
    /// while the other one is away.
    Replaced,
    /// An administrator has removed the node. It may serve clients, but gets no replicas.
    Removed,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeRecord {
    pub profile: Profile,
    pub state: NodeState,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Phase {
    /// Clients do not see the stream yet.
    Creating,
    Active,
    /// A tombstone: every replica is to be deleted.
    Deleted,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StreamRecord {
    pub account: String,
    pub name: String,
    pub phase: Phase,
    pub assignment: Assignment,
    /// The boot id of the node that creates the first replica. After a restart that node may not create it
    /// again, so lost data is never replaced by an empty stream. Only a memory stream with one replica keeps
    /// a founder, and gets a new one.
    pub founder: Option<u64>,
    /// The revision at which a memory stream last started empty.
    pub refounded: u64,
    /// The stream's `max_bytes`, at index 0 for a memory stream and at index 1 for a file stream.
    pub reserved: [u64; 2],
    pub replicas: usize,
}

impl StreamRecord {
    /// Returns the record of an active stream that is not assigned to any node.
    pub fn new(account: &str, config: &StreamConfig) -> StreamRecord {
        let mut record = StreamRecord {
            account: account.to_owned(),
            name: config.name.clone(),
            phase: Phase::Active,
            assignment: Assignment::default(),
            founder: None,
            refounded: 0,
            reserved: [0; 2],
            replicas: 0,
        };
        record.set_config(config);
        record
    }

    pub fn config(&self) -> StreamConfig {
        json::parse_stored(&self.assignment.config).unwrap_or_default()
    }

    /// Describes the part of the configuration that this version does not support. Returns `None` if all of
    /// it is supported or the stream is deleted.
    pub fn unsupported_part(&self) -> Option<String> {
        let text = &self.assignment.config;
        let part = match json::parse_stored::<StreamConfig>(text) {
            _ if self.phase == Phase::Deleted => return None,
            Ok(_) => format!("option {:?}", json::unknown_member::<StreamConfig>(text)?),
            Err(error) => format!("configuration ({error})"),
        };
        Some(format!("stream {:?} of account {:?} has an unknown {part}", self.name, self.account))
    }

    pub fn set_config(&mut self, config: &StreamConfig) {
        self.assignment.config = config.to_json().to_string();
        self.replicas = config.num_replicas.max(1) as usize;
        self.reserved[config.storage as usize] = config.max_bytes.max(0) as u64;
    }

    pub fn tombstone(self) -> StreamRecord {
        StreamRecord { phase: Phase::Deleted, assignment: Assignment::default(), founder: None, ..self }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub enum MetadataRecord {
    Node(NodeId, NodeRecord),
    Stream(GroupId, StreamRecord),
    /// The version and features that a member last advertised.
    Release(NodeId, Release),
}

impl MetadataRecord {
    /// Returns the group id in the key of a stream's record, or `None` for any other key.
    pub fn group_of(key: &str) -> Option<GroupId> {
        GroupId::from_str_radix(key.strip_prefix("stream.")?, 16).ok()
    }

    pub fn key(&self) -> String {
        match self {
            MetadataRecord::Node(node, _) => format!("node.{node}"),
            MetadataRecord::Release(node, _) => format!("release.{node}"),
            MetadataRecord::Stream(group, _) => format!("stream.{group:x}"),
        }
    }
}

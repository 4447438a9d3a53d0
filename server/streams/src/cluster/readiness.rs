//! Readiness of a node: tracks which of the replicas assigned to it are up to date.

use crate::base::members::GroupId;
use crate::base::node::NodeId;
use crate::config::metadata_records::{Phase, StreamRecord};
use std::collections::BTreeSet;

/// Only shard 0 maintains this state.
#[derive(Debug, Default)]
pub struct Readiness {
    /// The ids of earlier stores that had this node's name.
    pub predecessors: BTreeSet<NodeId>,
    /// The groups whose replica on this node is current.
    pub current: BTreeSet<GroupId>,
    /// The streams that need a replica on this node and have no current one.
    pub missing: BTreeSet<GroupId>,
    /// The streams whose only replica was in one of the earlier stores.
    pub lost: BTreeSet<GroupId>,
}

impl Readiness {
    /// Recomputes whether a stream is missing or lost. `node` is this node's id.
    pub fn update(&mut self, group: GroupId, record: Option<&StreamRecord>, node: NodeId) {
        let record = record.filter(|record| record.phase == Phase::Active);
        // A memory stream with a founder starts again on another node.
        let is_lost = record.is_some_and(|record| match record.assignment.targets.voters[..] {
            [only] => record.founder.is_none() && self.predecessors.contains(&only),
            _ => false,
        });
        if is_lost {
            self.lost.insert(group);
        } else {
            self.lost.remove(&group);
        }
        let is_missing = record.is_some_and(|record| {
            let targets = &record.assignment.targets;
            // The only replica of a stream is lost with its store, and waiting does not bring it back.
            let is_inherited =
                targets.voters.len() > 1 && targets.all().any(|node| self.predecessors.contains(&node));
            is_inherited || (targets.contains(node) && !self.current.contains(&group))
        });
        if is_missing {
            self.missing.insert(group);
        } else {
            self.missing.remove(&group);
        }
    }

    /// Call this when the node has deleted its copy of the metadata.
    pub fn forget_records(&mut self) {
        self.predecessors.clear();
        self.missing.clear();
        self.lost.clear();
    }
}

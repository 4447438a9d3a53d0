//! Counts the replicas that this node should have and that are absent or behind.
//!
//! Each shard reports its replicas to shard 0, which compares them with the metadata. A new record therefore
//! counts as missing before any shard has acted on it.

use crate::base::members::{GroupId, METADATA};
use crate::base::node::NodeId;
use crate::context::turn::Turn;
use crate::engine::state::Engine;
use crate::shard_message::{ClusterMessage, ShardMessage};
use std::collections::BTreeSet;

impl Engine {
    /// Finds the earlier stores that had this node's name, after a node record has changed.
    pub(super) fn find_predecessors(&mut self, turn: &mut Turn<'_>) {
        let this_node = turn.common.network.node;
        let name = &turn.common.settings.server_name;
        let metadata = &self.cluster.metadata;
        let readiness = &mut self.cluster.readiness;
        let others = metadata
            .nodes
            .iter()
            .filter(|(node, record)| **node != this_node && record.profile.name == *name);
        let predecessors: BTreeSet<NodeId> = others.map(|(&node, _)| node).collect();
        if predecessors != readiness.predecessors {
            readiness.predecessors = predecessors;
            turn.budget.charge(metadata.streams.len());
            for (&group, record) in &metadata.streams {
                readiness.update(group, Some(record), this_node);
            }
        }
    }

    pub(super) fn report_current_replicas(&mut self, turn: &mut Turn<'_>) {
        if !self.cluster.current_changes.is_empty() {
            let changes = std::mem::take(&mut self.cluster.current_changes);
            ShardMessage::Cluster(ClusterMessage::Current(changes)).send(0, turn);
        }
    }

    pub(super) fn on_current_replicas(&mut self, changes: &[(GroupId, bool)], turn: &mut Turn<'_>) {
        let metadata = &self.cluster.metadata;
        let readiness = &mut self.cluster.readiness;
        turn.budget.charge(changes.len());
        for &(group, is_current) in changes {
            if is_current {
                readiness.current.insert(group);
            } else {
                readiness.current.remove(&group);
            }
            readiness.update(group, metadata.streams.get(&group), turn.common.network.node);
        }
    }

    /// On shard 0: the number of replicas that this node lacks or that are behind. The metadata counts as
    /// one.
    pub fn missing_replicas(&self, this_node: NodeId) -> u64 {
        let readiness = &self.cluster.readiness;
        let has_metadata = self.metadata_stream().is_some_and(|stream| {
            let replication = &stream.machine.replication;
            let is_current =
                readiness.current.contains(&METADATA) || !replication.targets.voters.contains(&this_node);
            is_current
                && self.cluster.metadata.nodes.contains_key(&this_node)
                && replication.members.all().all(|(_, node)| !readiness.predecessors.contains(&node))
        });
        readiness.missing.len() as u64 + u64::from(!has_metadata)
    }
}

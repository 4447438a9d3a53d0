//! Keeps every stream assigned to enough nodes.

use super::state::{Controller, Proposed};
use crate::base::json;
use crate::base::members::GroupId;
use crate::base::node::NodeId;
use crate::cluster::placement::{Candidate, place};
use crate::config::metadata_records::{NodeState, Phase, StreamRecord};
use crate::context::turn::Turn;

/// A sweep waits while this many records are not read back.
const PROPOSED_MAX: usize = 128;

impl<'a> Controller<'a> {
    /// The members of the cluster. Their assigned streams include the proposed records.
    pub(super) fn candidates(&self) -> Vec<Candidate<'a>> {
        let mut candidates = Vec::new();
        for (node, record) in self.metadata.members() {
            let mut assigned = self.metadata.assigned.get(&node).copied().unwrap_or_default();
            for (group, Proposed { record, .. }) in &self.state.proposed {
                if let Some(before) = self.metadata.streams.get(group) {
                    assigned.count(node, before, -1);
                }
                assigned.count(node, record, 1);
            }
            let peer = self.peers.get(&node);
            candidates.push(Candidate {
                node,
                profile: &record.profile,
                is_available: peer.is_some_and(|peer| peer.accepts_replicas()),
                can_store: peer.is_some_and(|peer| peer.can_store()),
                is_healthy: peer.is_some_and(|peer| !peer.is_unhealthy),
                assigned,
            });
        }
        candidates
    }

    /// Chooses up to `num_replicas` nodes, and keeps those of the record that still qualify.
    pub(super) fn place_stream(
        &self,
        group: GroupId,
        record: &StreamRecord,
        excluded: Option<NodeId>,
        turn: &mut Turn<'_>,
    ) -> Vec<NodeId> {
        let mut candidates = self.candidates();
        candidates.retain(|candidate| Some(candidate.node) != excluded);
        self.place_among(candidates, group, record, turn)
    }

    /// Chooses the nodes of a new stream, with its founder first. If too few nodes are available but they are
    /// a majority, members that are down get the other replicas once they return.
    pub(super) fn place_new_stream(
        &self,
        group: GroupId,
        record: &StreamRecord,
        turn: &mut Turn<'_>,
    ) -> Vec<NodeId> {
        let voters = self.place_stream(group, record, None, turn);
        if voters.len() == record.replicas || 2 * voters.len() <= record.replicas {
            return voters;
        }
        let mut candidates = self.candidates();
        for candidate in &mut candidates {
            candidate.is_available = true;
        }
        let mut record = record.clone();
        record.assignment.targets.voters = voters;
        self.place_among(candidates, group, &record, turn)
    }

    fn place_among(
        &self,
        mut candidates: Vec<Candidate<'_>>,
        group: GroupId,
        record: &StreamRecord,
        turn: &mut Turn<'_>,
    ) -> Vec<NodeId> {
        turn.budget.charge(json::steps(record.assignment.config.len()));
        let config = record.config();
        candidates.retain(|candidate| {
            self.has_storage(candidate, group, record, config.storage as usize, turn)
                && candidate.profile.has_tags(&config.placement.tags)
                && config.placement.allows_cluster(&turn.common.network.settings.name)
        });
        let unique_tag = &turn.common.network.settings.unique_tag;
        let is_pinned = config
            .placement
            .tags
            .iter()
            .any(|tag| tag.to_lowercase().starts_with(&unique_tag.to_lowercase()));
        let unique_tag = if is_pinned || config.num_replicas == 1 { "" } else { unique_tag };
        let voters = &record.assignment.targets.voters;
        let kept: Vec<NodeId> = voters.iter().map(|&node| self.successor_of(node).unwrap_or(node)).collect();
        place(&candidates, &kept, config.num_replicas as usize, unique_tag)
    }

    /// Whether a node's limit for one kind of storage allows what the record reserves.
    fn has_storage(
        &self,
        candidate: &Candidate<'_>,
        group: GroupId,
        record: &StreamRecord,
        kind: usize,
        turn: &mut Turn<'_>,
    ) -> bool {
        let node = candidate.node;
        let Some(limit) = self.peers.get(&node).and_then(|peer| peer.beat.stored_bytes_max[kind]) else {
            return true;
        };
        let current = self.stream_record(group).filter(|current| current.assignment.targets.contains(node));
        let added = i128::from(record.reserved[kind])
            - i128::from(current.map_or(0, |current| current.reserved[kind]));
        let excess = candidate.assigned.reserved[kind] + added - i128::from(limit);
        let is_over = added > 0 && excess > 0 && excess > self.orphaned_bytes(node, kind, turn);
        !is_over && (limit > 0 || current.is_some())
    }

    /// What the streams of removed accounts have reserved on a node. Other streams may use it.
    fn orphaned_bytes(&self, node: NodeId, kind: usize, turn: &mut Turn<'_>) -> i128 {
        let orphans = self.directory.orphans(turn);
        let records = orphans.into_iter().filter_map(|listing| self.stream_record(listing.key.number));
        let on_node = records.filter(|record| record.assignment.targets.contains(node));
        on_node.map(|record| i128::from(record.reserved[kind])).sum()
    }

    /// The new store of a replaced node. It takes the old one's replicas, so that its health covers them.
    fn successor_of(&self, node: NodeId) -> Option<NodeId> {
        let old = self.metadata.nodes.get(&node).filter(|record| record.state == NodeState::Replaced)?;
        self.metadata.members().find(|(_, record)| record.profile == old.profile).map(|(node, _)| node)
    }

    /// Compares the streams with the nodes. Returns whether it has run out of steps.
    pub(super) fn sweep(&mut self, turn: &mut Turn<'_>) -> bool {
        while self.state.proposed.len() < PROPOSED_MAX {
            let from = match self.state.sweep {
                Some(group) => group,
                None if std::mem::take(&mut self.state.needs_sweep) => 0,
                None => break,
            };
            let next = self.metadata.streams.range(from..).next().map(|(&group, _)| group);
            self.state.sweep = next.and_then(|group| group.checked_add(1));
            if let Some(group) = next
                && let Some(record) = self.revised(group, turn)
            {
                self.write_stream(group, record, turn);
            }
            if turn.budget.take(8).is_pending() {
                return true;
            }
        }
        false
    }

    /// Returns a new record if a stream's nodes have changed, or if its creation was interrupted.
    fn revised(&self, group: GroupId, turn: &mut Turn<'_>) -> Option<StreamRecord> {
        let old = self.stream_record(group)?;
        if old.phase != Phase::Active {
            let is_abandoned =
                old.phase == Phase::Creating && self.state.changes.iter().all(|change| change.group != group);
            return is_abandoned.then(|| old.clone().tombstone());
        }
        let before = &old.assignment.targets.voters;
        let is_complete =
            before.len() == old.replicas && before.iter().all(|&node| self.metadata.is_member(node));
        // The only copy stays assigned to a store that may come back.
        let awaits_store = before.len() == 1
            && old.founder.is_none()
            && (self.boot_of(before[0]).is_none()
                || self.metadata.state_of(before[0]) == Some(NodeState::Replaced));
        let voters = if is_complete || awaits_store {
            before.clone()
        } else {
            self.place_stream(group, old, None, turn)
        };
        let has_quorum = 2 * voters.len() > old.replicas;
        if !has_quorum || voters == *before && old.founder.is_none() {
            return None;
        }
        Some(self.moved(old, voters)).filter(|record| record != old)
    }

    /// Identifies the current start of a node, if the node is reachable.
    fn boot_of(&self, node: NodeId) -> Option<u64> {
        self.peers.get(&node).filter(|peer| peer.is_reachable).map(|peer| peer.beat.boot)
    }

    /// The record with these voters. A memory stream starts empty unless its node is still running.
    pub(super) fn moved(&self, old: &StreamRecord, voters: Vec<NodeId>) -> StreamRecord {
        let mut record = old.clone();
        let before = &old.assignment.targets.voters;
        let is_copied = voters != *before && self.boot_of(before[0]) == old.founder;
        record.founder =
            old.founder.filter(|_| !is_copied).map(|founder| self.boot_of(voters[0]).unwrap_or(founder));
        if record.founder.is_some() && record.founder != old.founder {
            record.refounded = old.assignment.revision + 1;
        }
        record.assignment.targets.voters = voters;
        record
    }
}

//! Records the nodes of the cluster, and chooses those that vote on the metadata.

use super::state::Controller;
use crate::base::features::Release;
use crate::base::members::{Assignment, Targets};
use crate::base::node::NodeId;
use crate::cluster::placement::{Assigned, Candidate, place};
use crate::config::metadata_records::{MetadataRecord, NodeRecord, NodeState};
use crate::context::turn::Turn;
use std::collections::BTreeSet;

const VOTERS_MAX: usize = 5;

impl Controller<'_> {
    /// Records new nodes and changed profiles. A node with the name of a silent member replaces that member.
    pub(super) fn record_nodes(&mut self, turn: &mut Turn<'_>) {
        let machine = &self.stream.machine;
        let has_voters = machine.replication.members.voters.len() > 1 || turn.common.network.is_alone;
        let is_formed = machine.counters.last > 0 || has_voters && self.stream.is_settled(turn);
        if !is_formed {
            return;
        }
        let records = &self.metadata.nodes;
        let mut updates = Vec::<(NodeId, NodeRecord)>::new();
        for (&node, peer) in self.peers.iter().filter(|(_, peer)| peer.is_reachable) {
            let profile = &peer.beat.profile;
            let is_recorded = records.get(&node).is_some_and(|record| {
                record.state == NodeState::Removed
                    || record.state == NodeState::Member && record.profile == *profile
            });
            let has_name = |record: &NodeRecord| {
                record.state == NodeState::Member && record.profile.name == profile.name
            };
            if is_recorded || updates.iter().any(|(_, record)| has_name(record)) {
                continue;
            }
            let holder = records.iter().find(|(other, record)| **other != node && has_name(record));
            if holder.is_some_and(|(other, _)| {
                self.peers.get(other).is_some_and(|peer| peer.has_recent_heartbeat())
            }) {
                continue;
            }
            updates.push((node, NodeRecord { profile: profile.clone(), state: NodeState::Member }));
            if let Some((&old, record)) = holder {
                updates.push((old, NodeRecord { state: NodeState::Replaced, ..record.clone() }));
            }
        }
        for (node, record) in updates {
            self.write_node(node, record, turn);
        }
    }

    /// These records give a starting node the features of the members that it cannot reach.
    pub(super) fn record_releases(&mut self, turn: &mut Turn<'_>) {
        let unrecorded = Release::default();
        for (&node, peer) in self.peers {
            let recorded = self.metadata.releases.get(&node).unwrap_or(&unrecorded);
            if peer.is_reachable && self.metadata.is_member(node) && peer.release != *recorded {
                self.state.last_node_sequence =
                    self.write(&MetadataRecord::Release(node, peer.release.clone()), turn);
            }
        }
    }

    /// Every node gets a copy of the metadata, and up to five vote.
    pub(super) fn assign_metadata(&mut self, turn: &Turn<'_>) {
        let mut candidates = self.candidates();
        let reachable = self.peers.iter().filter(|(_, peer)| peer.is_reachable);
        if self.metadata.nodes.is_empty() {
            candidates.extend(reachable.clone().map(|(&node, peer)| Candidate {
                node,
                profile: &peer.beat.profile,
                is_available: true,
                can_store: true,
                is_healthy: true,
                assigned: Assigned::default(),
            }));
        }
        let current = &self.stream.machine.replication;
        let mut kept = if current.revision == 0 {
            vec![turn.common.network.node]
        } else {
            current.targets.voters.clone()
        };
        if kept.len() == VOTERS_MAX
            && let Some(position) = crowded_voter(&kept, &candidates)
        {
            kept.remove(position);
        }
        let voters = place(&candidates, &kept, VOTERS_MAX, "");
        let nodes: BTreeSet<NodeId> = candidates
            .iter()
            .map(|candidate| candidate.node)
            .chain(reachable.map(|(&node, _)| node))
            .collect();
        let learners = nodes.into_iter().filter(|node| !voters.contains(node)).collect();
        let targets = Targets { voters, learners };
        let is_idle =
            self.stream.cluster.as_ref().is_some_and(|cluster| cluster.proposed_revision == current.revision);
        if is_idle && targets != current.targets && !targets.voters.is_empty() {
            let config = self.stream.machine.config_text.clone();
            self.stream.assign(Assignment { revision: current.revision + 1, targets, config }, turn);
        }
    }
}

/// The position of a voter whose zone has at least two more voters than that of an available node.
fn crowded_voter(voters: &[NodeId], candidates: &[Candidate<'_>]) -> Option<usize> {
    let zone_of = |node: &NodeId| {
        candidates.iter().find(|candidate| candidate.node == *node).map(|candidate| &candidate.profile.zone)
    };
    let voters_in = |zone| voters.iter().filter(|node| zone_of(node) == zone).count();
    let others =
        candidates.iter().filter(|candidate| candidate.is_available && !voters.contains(&candidate.node));
    let fewest = others.map(|candidate| voters_in(Some(&candidate.profile.zone))).min()?;
    voters.iter().rposition(|node| voters_in(zone_of(node)) > fewest + 1)
}

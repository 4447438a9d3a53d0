//! Negotiates between nodes: the features that all of them support, and the time that a majority agrees on.

use crate::base::features::{Features, Release};
use crate::base::node::NodeId;
use crate::base::wall_clock::{Agreement, CLOCK_TOLERANCE};
use crate::cluster::clocks::{ClockReport, agree};
use crate::config::metadata_records::NodeState;
use crate::context::turn::Turn;
use crate::engine::state::Engine;
use std::collections::BTreeSet;

impl Engine {
    /// The release that a node has advertised since this node started, or else the one recorded in the
    /// metadata.
    pub(super) fn release_of(&self, node: NodeId) -> Option<&Release> {
        let advertised = self.cluster.nodes.peers.get(&node).map(|peer| &peer.release);
        advertised.or(self.cluster.metadata.releases.get(&node))
    }

    /// The members, and the nodes that are about to join.
    fn participants(&self) -> BTreeSet<NodeId> {
        let records = &self.cluster.metadata.nodes;
        let cluster = self.cluster_id();
        let members = records.iter().filter(|(_, record)| record.state == NodeState::Member);
        let joining = self.cluster.nodes.peers.iter().filter(|(node, peer)| {
            peer.has_recent_heartbeat() && !peer.is_foreign(cluster) && !records.contains_key(node)
        });
        members.map(|(&node, _)| node).chain(joining.map(|(&node, _)| node)).collect()
    }

    pub(super) fn shared_features(&self) -> Features {
        if !self.cluster.metadata.is_loaded {
            return Features::default();
        }
        // A removed node keeps its replicas until they are moved.
        let reachable = self.cluster.nodes.peers.iter().filter(|(_, peer)| peer.is_reachable);
        let nodes = self.participants().into_iter().chain(reachable.map(|(&node, _)| node));
        let features =
            nodes.map(|node| self.release_of(node).map(|release| release.features).unwrap_or_default());
        features.fold(Features::ALL, Features::shared_with)
    }

    /// Compares the clocks that the nodes have reported, and updates each peer's offset from the agreed time.
    pub(super) fn agree_on_time(&mut self, turn: &Turn<'_>) -> Option<Agreement> {
        let network = &turn.common.network;
        let own_epoch = turn.common.wall_clock.system_epoch();
        // If this machine was suspended, its monotonic clock stood still and the reports are out of date.
        if std::mem::replace(&mut self.cluster.nodes.system_epoch, own_epoch) != own_epoch {
            for peer in self.cluster.nodes.peers.values_mut() {
                peer.clock = None;
            }
        }
        let mut others = self.participants();
        others.remove(&network.node);
        let peers = others.iter().filter_map(|node| self.cluster.nodes.peers.get(node));
        let reports: Vec<ClockReport> =
            peers.filter(|peer| peer.has_recent_heartbeat()).filter_map(|peer| peer.clock).collect();
        // Without the metadata, the size of a majority is unknown.
        let nodes = if self.cluster.metadata.is_loaded { others.len() + 1 } else { usize::MAX };
        let agreement = agree(network.view.clock, own_epoch, &reports, nodes);
        let agreed = agreement.filter(|agreement| !agreement.is_disputed);
        for (&node, peer) in &mut self.cluster.nodes.peers {
            let epoch =
                if node == network.node { Some(own_epoch) } else { peer.clock.map(|clock| clock.system) };
            peer.clock_offset = epoch.zip(agreed).map(|(epoch, agreed)| epoch.saturating_sub(agreed.epoch));
            peer.has_wrong_clock =
                peer.clock_offset.is_some_and(|offset| offset.unsigned_abs() > CLOCK_TOLERANCE);
        }
        agreement
    }

    pub(super) fn warn_without_agreed_time(&self, turn: &mut Turn<'_>) {
        let consequence = match turn.common.network.view.clock {
            Some(agreement) if !agreement.is_disputed => return,
            Some(_) => "streams use the earlier of the clocks",
            None => "no message expires and no schedule fires on this server",
        };
        turn.host.log(
            true,
            format_args!(
                "no majority of the servers agrees on the time, so {consequence}; start the missing servers \
                 or synchronise the clocks"
            ),
        );
    }
}

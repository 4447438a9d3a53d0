//! What the clusters of a supercluster know of each other's nodes. That decides where a stream with placement
//! tags is created, and whether a node whose only route is itself may form a cluster.

use super::remote_streams::Location;
use super::state::Links;
use crate::budget::steps::steps_of_text;
use crate::bus::Bus;
use crate::cluster::link::Link;
use crate::cluster::notes::RegionReport;
use crate::cluster::remote_streams::{API_PATTERN, NODES_ACCOUNT, RemotePattern};
use crate::event::turn::Turn;
use crate::monitoring::incidents::{Incident, Severity, quoted};
use ringbolt_streams::WantedNodes;

/// A node waits this long before it forms a cluster alone. Running peers dial their seed once per second.
const ALONE_NANOS: u64 = 4_000_000_000;

impl Links {
    fn entry_of_nodes(&self, cluster: &str) -> Option<&RemotePattern> {
        self.remote_streams.of_account(NODES_ACCOUNT).map(|(key, _)| key).find(|key| key.cluster == cluster)
    }

    /// The tags of each node that another cluster last reported.
    fn nodes_of(&self, cluster: &str, turn: &mut Turn<'_>) -> Vec<Vec<String>> {
        let Some(entry) = self.entry_of_nodes(cluster) else { return Vec::new() };
        turn.charge(steps_of_text(entry.pattern.len()));
        serde_json::from_str(&entry.pattern).unwrap_or_default()
    }

    /// The nearest other cluster with the tags for a new stream, unless this cluster has them.
    pub fn locate_by_tags(
        &self,
        account: &str,
        wanted: &WantedNodes,
        turn: &mut Turn<'_>,
    ) -> Option<Location> {
        let own = &self.regions.own_nodes;
        if wanted.tags.is_empty() || own.is_empty() || wanted.are_among(own) {
            return None;
        }
        let clusters = self.remote_streams.of_pattern(account, API_PATTERN);
        self.locate(clusters.filter(|(key, _)| wanted.are_among(&self.nodes_of(&key.cluster, turn))))
    }

    /// Whether the cluster of a gateway's peer has, or last had, other servers too.
    pub fn knows_peers_of(&self, link: &Link, turn: &mut Turn<'_>) -> bool {
        let cluster = &link.gateway.cluster;
        self.outbound_to(cluster).is_some_and(|other| other.server_name != link.server_name)
            || self.nodes_of(cluster, turn).len() > 1
    }

    /// Whether this server is a region by itself. The seed of a larger cluster can have the same
    /// configuration, and must not form a second cluster after it has lost its store.
    pub fn is_whole_region(&mut self, turn: &mut Turn<'_>) -> bool {
        let regions = &mut self.regions;
        if !regions.has_only_own_routes || self.outbound_gateways.is_empty() {
            regions.alone_since = None;
            return false;
        }
        if turn.now.since(*regions.alone_since.get_or_insert(turn.now)) < ALONE_NANOS {
            return false;
        }
        let Some(witness) = regions.witnesses.first() else { return true };
        if !std::mem::replace(&mut regions.is_wait_logged, true) {
            let words = format!(
                "Streams: waiting for the other nodes of this cluster, of which cluster {} knows. If they \
                 are gone for good, stop this node and run `ringbolt-server nodes forget {}` there",
                quoted(witness.as_bytes()),
                self.settings.cluster_name
            );
            turn.effects.incidents.push(Incident { connection: None, severity: Severity::Warning, words });
        }
        false
    }
}

impl Bus {
    pub(super) fn apply_region_report(&mut self, cluster: String, report: RegionReport, turn: &mut Turn<'_>) {
        let links = &mut self.sinks.links;
        if cluster == links.settings.cluster_name {
            links.regions.own_nodes = report.nodes;
            return;
        }
        if report.knows_peers {
            links.regions.witnesses.insert(cluster.clone());
        } else {
            links.regions.witnesses.remove(&cluster);
        }
        if report.nodes.is_empty() || self.stream_hooks.is_none() {
            return;
        }
        let before = links.entry_of_nodes(&cluster).cloned();
        let pattern = serde_json::to_string(&report.nodes).expect("lists of texts are JSON");
        let entry = RemotePattern { account: NODES_ACCOUNT.to_owned(), pattern, cluster };
        if let Some(before) = before.filter(|before| *before != entry) {
            self.announcer().edit_remote_stream(&before, turn, |sources| sources.is_remembered = false);
        }
        self.announcer().edit_remote_stream(&entry, turn, |sources| sources.is_remembered = true);
    }
}

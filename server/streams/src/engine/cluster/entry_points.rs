//! The entry points that only the host of a cluster node calls.

use super::homes::Homes;
use crate::base::members::METADATA;
use crate::base::node::{ClusterGauges, ClusterSettings, NodeId, NodeLoad};
use crate::base::settings::Settings;
use crate::base::time::Clock;
use crate::config::metadata_records::NodeState;
use crate::context::host::Host;
use crate::context::network::{Network, open_frame};
use crate::context::turn::Common;
use crate::engine::entry_points::{INTAKE_STEPS, Streams};
use crate::engine::state::Engine;
use crate::shard_message::Listing;
use crate::store::recovery::Recovered;

impl Streams {
    /// Like [`Streams::new`], for a node of a cluster. The engine reports its streams through
    /// [`Host::listen`] and [`Host::listed`] once the metadata is loaded. `seed` must differ at each start.
    pub fn clustered(
        (settings, cluster): (Settings, ClusterSettings),
        (shard, shards): (u16, u16),
        seed: u64,
        volumes: Vec<Recovered>,
        listings: Vec<Listing>,
    ) -> Streams {
        let node = volumes.first().expect("each shard has a volume").store.root.node_id();
        let mut engine = Engine::new(seed);
        // The catalogue's numbers only stand in until the controller draws a group id.
        engine.catalogue.last_number = METADATA / 2;
        engine.cluster.homes = Homes::new(node, shards, &listings);
        let network = Network::new(node, cluster);
        let mut streams = Streams::start(
            engine,
            Common { settings, shard, shards, seed, network, ..Common::default() },
            volumes,
        );
        streams.engine.link_standalone_copiers(&listings);
        streams
    }

    /// Whether this node is in a cluster, and has no contact with the metadata leader or has not caught up
    /// with it.
    pub fn lacks_metadata_leader(&self) -> bool {
        self.common.network.is_enabled && !self.common.network.view.is_current
    }

    /// False while a node of a cluster may not know the streams and the nodes that it had before its start.
    #[doc(hidden)]
    pub fn is_loaded(&self) -> bool {
        self.common.network.is_loaded()
    }

    /// This node's id, or `None` on a standalone server.
    pub fn node_id(&self) -> Option<NodeId> {
        self.common.network.is_enabled.then_some(self.common.network.node)
    }

    /// Sets which other nodes have a route to this one, and whether every configured route has reached a
    /// server. A new cluster forms only once all have. Call this on shard 0.
    pub fn set_peers(&mut self, peers: &[NodeId], have_all_routes_answered: bool) {
        let nodes = &mut self.engine.cluster.nodes;
        nodes.linked = peers.to_vec();
        nodes.have_all_routes_answered = have_all_routes_answered;
        // The loss of a route starts elections.
        nodes.is_view_stale = true;
        self.due = Some(0);
    }

    /// Sets the load that this node reports to the others. Call this on shard 0, about once per second.
    pub fn set_load(&mut self, load: NodeLoad) {
        self.engine.cluster.nodes.load = load;
    }

    /// Sets the accounts whose streams this node leads only if no other replica is fit to lead.
    pub fn avoid_leading(&mut self, accounts: Vec<String>) {
        let Engine { cluster, streams, scheduler, .. } = &mut self.engine;
        if cluster.avoided_accounts != accounts {
            cluster.avoided_accounts = accounts;
            self.due = Some(0);
            for id in streams.ids() {
                scheduler.wake(id);
            }
        }
    }

    /// Handles a frame that another node passed to [`Host::send_to_node`]. Any shard accepts any frame.
    pub fn receive(&mut self, from: NodeId, frame: &[u8], host: &mut dyn Host, clock: Clock) -> usize {
        self.enter(host, clock, INTAKE_STEPS, |engine, turn| match open_frame(frame) {
            Some((cluster, items)) if turn.common.network.is_enabled => {
                engine.on_items(from, cluster, items, turn);
            }
            _ => engine.refuse_input(from, None, format_args!("a frame"), turn),
        })
    }

    /// Whether the failure detector has declared a node down, or the node was replaced.
    pub fn is_node_down(&self, node: NodeId) -> bool {
        self.common.network.view.is_down(node)
    }

    /// How many nodes can take a new replica now, this one included.
    pub fn available_nodes(&self) -> usize {
        self.common.network.view.available_nodes.max(1)
    }

    /// Whether this node leads the metadata. Within a majority, at most one node does. True on a standalone
    /// server.
    pub fn leads_metadata(&self) -> bool {
        !self.common.network.is_enabled || self.common.network.view.leads_metadata
    }

    /// On shard 0: the streams whose only replica was in an earlier store of this node.
    #[doc(hidden)]
    pub fn lost_streams(&self) -> u64 {
        self.engine.cluster.readiness.lost.len() as u64
    }

    /// This shard's cluster metrics. Only shard 0 counts nodes, missing replicas and the state of the
    /// metadata.
    pub fn cluster_gauges(&self) -> ClusterGauges {
        let network = &self.common.network;
        let cluster = &self.engine.cluster;
        let members = cluster
            .metadata
            .nodes
            .iter()
            .filter(|(_, record)| record.state == NodeState::Member)
            .map(|(node, _)| node);
        let is_unhealthy =
            |node: &&NodeId| cluster.nodes.peers.get(node).is_none_or(|peer| peer.is_unhealthy);
        ClusterGauges {
            nodes: members.clone().count() as u64,
            nodes_down: members.clone().filter(|&&node| network.view.is_down(node)).count() as u64,
            nodes_unhealthy: members.filter(is_unhealthy).count() as u64,
            metadata_current: (self.common.shard == 0 && network.view.is_current).into(),
            metadata_leader: (self.common.shard == 0 && network.view.leads_metadata).into(),
            missing: if self.common.shard == 0 && network.is_enabled {
                self.engine.missing_replicas(network.node)
            } else {
                0
            },
            unsupported: cluster.unsupported_records.len() as u64
                + u64::from(network.unsupported_until.is_some()),
            problems: cluster.nodes.lasting_problems(network.node),
            ..network.gauges
        }
    }
}

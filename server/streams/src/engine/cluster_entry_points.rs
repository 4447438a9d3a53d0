//! The entry points that only the host of a cluster node calls.

use super::entry_points::Streams;
use crate::host::Host;
use crate::node::{ClusterGauges, ClusterSettings, NodeId, NodeLoad};
use crate::peer_message::Listing;
use crate::settings::Settings;
use crate::store::recovery::Recovered;
use crate::time::Clock;

impl Streams {
    /// Like [`Streams::new`], for a node of a cluster. Its streams are reported through [`Host::listen`] and
    /// [`Host::listed`] once the metadata is loaded. `seed` must differ at each start.
    pub fn clustered(
        (settings, _cluster): (Settings, ClusterSettings),
        shards: (u16, u16),
        seed: u64,
        own: Vec<Recovered>,
        all: Vec<Listing>,
    ) -> Streams {
        Streams::new(settings, shards, seed, own, all)
    }

    /// `None` on a standalone server.
    pub fn node_id(&self) -> Option<NodeId> {
        None
    }

    /// Tells shard 0 which other nodes have a route to this one, and whether every configured route has led to
    /// a server. A new cluster is formed only then.
    pub fn set_peers(&mut self, _peers: &[NodeId], _have_all_routes_answered: bool) {}

    /// Tells shard 0 the node's load, about once a second.
    pub fn set_load(&mut self, _load: NodeLoad) {}

    /// Takes a frame that another node gave to [`Host::send_to_node`]. Any shard can take any frame.
    pub fn receive(&mut self, _from: NodeId, _frame: &[u8], _host: &mut dyn Host, _clock: Clock) -> usize {
        0
    }

    /// Whether the failure detector has declared a node down, or the node was replaced.
    pub fn is_node_down(&self, _node: NodeId) -> bool {
        false
    }

    /// How many nodes can take a new replica now, this one included.
    pub fn available_nodes(&self) -> usize {
        1
    }

    /// Whether this node leads the metadata. At most one node of a majority does.
    pub fn leads_metadata(&self) -> bool {
        true
    }

    pub fn cluster_gauges(&self) -> ClusterGauges {
        ClusterGauges::default()
    }
}

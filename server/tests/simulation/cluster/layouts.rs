//! The arrangements of shards and servers that must not change what clients see.

use super::world::{SECOND, World, hub, leaf};
use ringbolt_server::sim::cluster::{Host, Socket};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Layout {
    OneShard,
    SixteenShards,
    FiveNodes,
    HubAndLeaf,
}

impl Layout {
    const ALL: [Layout; 4] = [Layout::SixteenShards, Layout::FiveNodes, Layout::HubAndLeaf, Layout::OneShard];

    /// One world for each seed of this test tier, with the layouts in rotation. No server is started yet.
    pub fn each(quick: u64) -> impl Iterator<Item = (World, Layout)> {
        World::each(quick).map(|world| {
            let layout = Layout::ALL[world.seed as usize % Layout::ALL.len()];
            (world, layout)
        })
    }

    pub fn hosts(self) -> usize {
        match self {
            Layout::OneShard | Layout::SixteenShards => 1,
            Layout::FiveNodes => 5,
            Layout::HubAndLeaf => 2,
        }
    }

    pub fn start(self, world: &mut World) {
        match self {
            Layout::OneShard | Layout::SixteenShards => {
                world.shards_max = if self == Layout::OneShard { 1 } else { 16 };
                world.shards_min = world.shards_max;
                world.start(0, &Default::default());
            }
            Layout::FiveNodes => world.cluster(5),
            Layout::HubAndLeaf => {
                world.start(0, &hub(0));
                world.start(1, &leaf(hub(1), 0));
                world.run(2 * SECOND);
            }
        }
    }

    /// Connects a client to any server.
    pub fn client(self, world: &mut World, user: &str, text: &str) -> Socket {
        let host = world.below(self.hosts()) as Host;
        world.client(host, user, text)
    }
}

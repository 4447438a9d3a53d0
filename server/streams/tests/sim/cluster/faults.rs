//! Starts and ends nodes, and breaks the links between them.

use super::network::{Channel, Event};
use super::world::{ACCOUNT, Cluster, PATIENCE};
use crate::world::{MILLISECOND, SECOND};
use ringbolt_streams::sim::Disk;
use ringbolt_streams::{Lane, Mode, NodeId, Recovered, Streams};

impl Cluster {
    pub fn recover(&mut self, node: usize, mode: Mode) -> Vec<Recovered> {
        assert!(!self.is_up(node), "n{node} is already up");
        let (own, random) = (&mut self.nodes[node], self.env.dice.below(usize::MAX) as u64);
        let roots = ringbolt_streams::open(&mut own.disk, own.shard_count, random).expect("the store opens");
        own.id = roots[0].node_id();
        let recover = |root| ringbolt_streams::recover(&mut own.disk, root, own.settings.sizes, mode);
        let volumes: Vec<Recovered> =
            roots.into_iter().map(recover).collect::<Result<_, _>>().expect("the volumes recover");
        let findings: Vec<&String> = volumes.iter().flat_map(|volume| &volume.findings).collect();
        let (id, shards) = (own.id, own.shard_count);
        self.env.trace(1, node, format_args!("== {mode:?} as {id} with {shards} shards {findings:?}"));
        volumes
    }

    fn boot(&mut self, node: usize, is_clustered: bool) {
        let mut volumes = self.recover(node, Mode::Serve);
        let listings: Vec<_> = volumes.iter().flat_map(Recovered::listings).collect();
        let (own, dice) = (&mut self.nodes[node], &mut self.env.dice);
        own.skew.now = (dice.pick(&[MILLISECOND, SECOND, 9000 * SECOND])).wrapping_sub(self.env.now);
        for shard in 0..own.shard_count {
            let volumes = volumes.extract_if(.., |it| it.volume() % own.shard_count == shard).collect();
            let (settings, place) = (own.settings.clone(), (shard, own.shard_count));
            let seed = dice.below(usize::MAX) as u64;
            let mut streams = if is_clustered {
                Streams::clustered((settings, own.cluster.clone()), place, seed, volumes, listings.clone())
            } else {
                Streams::new(settings, place, seed, volumes, listings.clone())
            };
            ringbolt_streams::sim::allow_task_writes(&mut streams);
            own.listeners.extend(streams.patterns(ACCOUNT).map(|(text, id)| (shard, text.to_owned(), id)));
            own.shards.push(streams);
        }
    }

    pub fn start(&mut self, node: usize) {
        self.boot(node, true);
        self.env.network.addresses.insert(self.nodes[node].id, node);
        self.announce_routes();
    }

    pub fn start_standalone(&mut self, node: usize) {
        self.boot(node, false);
    }

    /// Tells each node its routes. Every node is configured with a route to every other.
    pub fn announce_routes(&mut self) {
        let (network, count) = (&self.env.network, self.nodes.len());
        for &node in network.addresses.values() {
            let others =
                network.addresses.iter().filter(|&(_, &to)| to != node && network.has_route(node, to));
            let peers: Vec<NodeId> = others.map(|(&id, _)| id).collect();
            self.nodes[node].shards[0].set_peers(&peers, peers.len() + 1 == count);
        }
    }

    /// Ends the process. Its writes in flight may land, unsynced, and its frames in flight may arrive.
    pub fn kill(&mut self, node: usize) {
        self.env.trace(1, node, format_args!("== killed"));
        let (own, network, dice) = (&mut self.nodes[node], &mut self.env.network, &mut self.env.dice);
        own.shards.clear();
        own.listeners.clear();
        own.stalled_shard = None;
        own.paused_clients.clear();
        (own.is_paused, own.is_disk_hung, own.disk.fault, own.disk.capacity) = (false, false, None, None);
        network.addresses.remove(&own.id);
        network.stuck.retain(|&(to, _)| to != node);
        network.queues.retain(|&(to, channel), queue| {
            if to == node {
                if let Some((_, Event::Disk(operation))) = queue.pop_front().filter(|_| dice.one_in(2)) {
                    own.disk.cut_off(operation.file, operation.action);
                }
                queue.clear();
            } else if matches!(channel, Channel::Frames { node: from, .. } if from == node) {
                queue.truncate(dice.below(queue.len() + 1));
            }
            !queue.is_empty()
        });
        self.announce_routes();
    }

    pub fn lose_power(&mut self, node: usize) {
        self.kill(node);
        self.env.trace(1, node, format_args!("== lost power"));
        self.nodes[node].disk.lose_power(&mut self.env.dice);
    }

    /// Shuts a node down as the server does.
    pub fn stop(&mut self, node: usize) {
        self.env.trace(1, node, format_args!("== stopping"));
        for shard in 0..self.nodes[node].shards.len() as u16 {
            self.enter((node, shard), |streams, host, clock| streams.leave(host, clock));
        }
        self.run_until(5 * SECOND, |cluster| !cluster.nodes[node].shards.iter().any(Streams::is_busy));
        let deadline = self.env.now + PATIENCE;
        while self.nodes[node].shards.iter_mut().map(Streams::stop).filter(|is_done| !is_done).count() > 0 {
            assert!(self.step(deadline), "n{node} does not stop\n{}", self.summary());
        }
        self.kill(node);
    }

    /// Cuts the power and starts the node again, with a random number of shards.
    pub fn reboot(&mut self, node: usize) {
        self.lose_power(node);
        self.nodes[node].shard_count = self.env.dice.pick(&[1, 1, 2, 3]);
        self.start(node);
    }

    pub fn wipe(&mut self, node: usize) {
        self.kill(node);
        self.env.trace(1, node, format_args!("== wiped"));
        self.nodes[node].disk = Disk::default();
    }

    pub fn repair(&mut self, node: usize) {
        self.kill(node);
        self.recover(node, Mode::Repair);
    }

    /// Drops the frames of one direction. The nodes are not told.
    pub fn cut(&mut self, from: usize, to: usize) {
        self.env.trace(1, from, format_args!("== cannot send to n{to}"));
        self.env.network.cut.insert((from, to));
    }

    /// Separates some nodes from all others. At random, the nodes notice that their routes are gone.
    pub fn isolate(&mut self, side: &[usize]) {
        for other in self.all().filter(|other| !side.contains(other)) {
            for &node in side {
                self.cut(node, other);
                self.cut(other, node);
            }
        }
        if self.env.dice.one_in(2) {
            self.announce_routes();
        }
    }

    /// Limits all links of a node to a low rate.
    pub fn slow_down_links(&mut self, node: usize) {
        self.env.trace(1, node, format_args!("== has slow links"));
        let links = self.all().flat_map(|other| [(node, other), (other, node)]);
        self.env.network.slow.extend(links);
    }

    /// Drops the large frames that a node sends, and with `both_ways` also those that are sent to it.
    pub fn drop_large_frames(&mut self, node: usize, both_ways: bool) {
        self.env.trace(1, node, format_args!("== loses large frames, both ways: {both_ways}"));
        for other in self.all() {
            self.env.network.narrow.insert((node, other));
            self.env.network.narrow.extend(both_ways.then_some((other, node)));
        }
    }

    /// Stops a node's process for a while.
    pub fn pause(&mut self, node: usize, nanos: u64) {
        self.env.trace(1, node, format_args!("== paused for {} ms", nanos / MILLISECOND));
        self.nodes[node].is_paused = true;
        self.pass(nanos);
        self.nodes[node].is_paused = false;
    }

    /// Stalls one of a node's shards, and with it a random part of the channels that lead to the node.
    pub fn freeze_shard(&mut self, node: usize, shard: u16) {
        self.env.trace(1, node, format_args!("== shard {shard} is frozen"));
        self.nodes[node].stalled_shard = Some(shard);
        let odds = self.env.dice.pick(&[2, 4]);
        for from in self.all().filter(|&from| from != node) {
            for shard in 0..self.nodes[from].shard_count {
                for lane in [Lane::Control, Lane::Data] {
                    let channel = Channel::Frames { node: from, shard, lane };
                    self.env.network.stuck.extend(self.env.dice.one_in(odds).then_some((node, channel)));
                }
            }
        }
    }

    pub fn heal_network(&mut self) {
        self.env.trace(1, 0, format_args!("== the network is healed"));
        let network = &mut self.env.network;
        (network.cut, network.held, network.congested) = Default::default();
        (network.slow, network.narrow, network.cut_shard) = Default::default();
        (network.loss_percent, network.latency) = (0, MILLISECOND);
        self.announce_routes();
    }

    /// Ends every fault, and starts the nodes that are down.
    pub fn heal(&mut self) {
        self.heal_network();
        for node in self.all() {
            let own = &mut self.nodes[node];
            (own.is_paused, own.is_disk_hung, own.disk_latency) = (false, false, MILLISECOND);
            (own.disk.capacity, own.disk.fault, own.stalled_shard) = (None, None, None);
            self.env.network.stuck.clear();
            if !self.is_up(node) {
                self.start(node);
            }
        }
    }
}

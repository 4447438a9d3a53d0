//! Many replicated streams on three nodes, each of which gets a message now and then.
//!
//! Much of that cost comes from timers, so the time advances here. The count is the sum over all nodes.

use crate::case::{Case, Make};
use crate::core::Core;
use ringbolt_shard::auth::Access;
use ringbolt_shard::cluster::{
    Endpoint, LinkEffect, LinkEvent, LinkOpening, LinkSettings, RouteSettings, Url,
};
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{
    ConnectionId, Departure, Dialect, Effects, Event, Nanos, Opening, ServerIdentity, Shard, StreamsEvent,
    TICK_NANOS,
};
use ringbolt_streams::sim::Disk;
use ringbolt_streams::{
    AccountLimits, ClusterSettings, Done, Files, Mode, Operation, Settings, Sizes, Streams,
};
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

pub const CASES: &[(&str, Make)] = &[("one of 200 replicated streams: publish, 1 KiB", publish)];

/// A message costs so much that fewer are counted.
pub const DELIVERIES: u64 = 1000;

const NODES: usize = 3;
const STREAMS: u64 = 200;
/// About 300 publishes per second in all.
const PUBLISH_NANOS: u64 = 3_300_000;

/// A connection on one node.
type End = (usize, ConnectionId);

/// What the I/O layer of a node has yet to do.
enum Work {
    Send(ConnectionId),
    Close(ConnectionId),
    Disk(Operation),
    Link(LinkEffect),
}

struct Cluster {
    now: Nanos,
    shards: Vec<Shard>,
    disks: Vec<Disk>,
    work: VecDeque<(usize, Work)>,
    /// The other end of each open connection between nodes.
    wires: BTreeMap<End, End>,
    slots: u32,
    client: End,
    heard: Vec<u8>,
}

fn endpoint(node: usize) -> Endpoint {
    Endpoint { host: format!("192.0.2.{node}"), port: 6222 }
}

fn start_node(node: usize, disk: &mut Disk) -> Shard {
    let (mut access, seed) = (Access::default(), node as u64 + 1);
    access.allow_streams(0, Some(AccountLimits::NONE));
    let identity = ServerIdentity {
        server_id: format!("N{node}"),
        server_name: format!("n{node}"),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        reply_key: [seed; 4],
        unix_epoch_nanos: 0,
        nats: None,
        websocket: None,
    };
    let sizes = Sizes { wal_bytes: 1 << 20, ..Sizes::default() };
    let server_name = identity.server_name.clone();
    let settings = Settings { server_name, memory_bytes_max: 1 << 28, sizes, ..Settings::default() };
    let mut cluster = ClusterSettings::default();
    "c".clone_into(&mut cluster.name);
    let roots = ringbolt_streams::open(disk, 1, seed).expect("the store opens");
    let recover = |root| ringbolt_streams::recover(disk, root, sizes, Mode::Serve).expect("an empty volume");
    let volumes = roots.into_iter().map(recover).collect();
    let mut shard = Shard::new(0, Core::new().shard.limits(), &access, identity, seed, seed);
    shard.start_streams(Streams::clustered((settings, cluster), (0, 1), seed, volumes, Vec::new()));
    shard
}

impl Cluster {
    fn new() -> Cluster {
        let mut disks: Vec<Disk> = (0..NODES).map(|_| Disk::default()).collect();
        let mut cluster = Cluster {
            now: Nanos(1),
            shards: disks.iter_mut().enumerate().map(|(node, disk)| start_node(node, disk)).collect(),
            disks,
            work: VecDeque::new(),
            wires: BTreeMap::new(),
            slots: 0,
            client: (0, ConnectionId { slot: 0, generation: 1 }),
            heard: Vec::new(),
        };
        for node in 0..NODES {
            let urls = (0..NODES).map(|node| Url { endpoint: endpoint(node), ..Url::default() }).collect();
            let routes = Some(RouteSettings { listen: endpoint(node), urls, ..RouteSettings::default() });
            let settings = LinkSettings { cluster_name: "c".to_owned(), routes, ..LinkSettings::default() };
            cluster.handle(node, Event::Link(&LinkEvent::Configure(Box::new(settings))));
        }
        cluster.pass(100 * TICK_NANOS);
        let opening = Opening { dialect: Dialect::Nats, ..Opening::NATIVE };
        cluster.handle(0, Event::Opened(cluster.client.1, opening));
        cluster.say(b"CONNECT {\"verbose\":false}\r\nSUB _INBOX.a 1\r\n", TICK_NANOS);
        cluster
    }

    /// Sends the client's input and lets time pass. Returns the number of messages for the client.
    fn say(&mut self, input: &[u8], nanos: u64) -> u64 {
        self.heard.clear();
        self.handle(0, Event::Bytes(self.client.1, input));
        self.pass(nanos);
        let heard = str::from_utf8(&self.heard).expect("text");
        assert!(!heard.contains("error"), "{heard}");
        let (messages, has_ping) = (heard.matches("MSG ").count() as u64, heard.contains("PING"));
        if has_ping {
            self.handle(0, Event::Bytes(self.client.1, b"PONG\r\n"));
        }
        messages
    }

    /// Runs the nodes at each time when one of them is due.
    fn pass(&mut self, nanos: u64) {
        let until = Nanos(self.now.0 + nanos);
        self.settle();
        while self.now < until {
            let tick = Nanos((self.now.0 / TICK_NANOS + 1) * TICK_NANOS);
            let dues = self.shards.iter().flat_map(|shard| [shard.due(), shard.streams_due()]).flatten();
            self.now = dues.fold(tick.min(until), Nanos::min);
            if self.now == tick {
                (0..NODES).for_each(|node| self.handle(node, Event::Tick));
            }
            self.settle();
        }
    }

    fn settle(&mut self) {
        let mut worked = true;
        while std::mem::take(&mut worked) {
            for node in 0..NODES {
                if self.shards[node].is_behind() || self.shards[node].due().is_some_and(|due| due <= self.now)
                {
                    self.handle(node, Event::Continue);
                    worked = true;
                }
                if self.shards[node].streams_due().is_some_and(|due| due <= self.now) {
                    self.handle(node, Event::Streams(StreamsEvent::Turn));
                    worked = true;
                }
            }
            while let Some((node, work)) = self.work.pop_front() {
                self.perform(node, work);
                worked = true;
            }
        }
    }

    fn perform(&mut self, node: usize, work: Work) {
        match work {
            Work::Send(id) => self.send((node, id)),
            Work::Close(id) => {
                for (node, id) in
                    self.wires.get(&(node, id)).map(|&other| [(node, id), other]).into_iter().flatten()
                {
                    self.wires.remove(&(node, id));
                    self.handle(node, Event::Closed(id, Departure::Ordinary));
                }
            }
            Work::Disk(Operation { tag, file, action }) => {
                let result = self.disks[node].run(file, action);
                self.handle(node, Event::Streams(StreamsEvent::Disk(&mut Done { tag, result })));
            }
            Work::Link(LinkEffect::Dial(dial)) => {
                let to = (0..NODES).find(|&to| endpoint(to) == dial.endpoint).expect("a node");
                let [own, other] = [1, 2].map(|more| ConnectionId { slot: self.slots + more, generation: 1 });
                self.slots += 2;
                self.wires.extend([((node, own), (to, other)), ((to, other), (node, own))]);
                let opening = |peer: usize| Opening {
                    dialect: Dialect::Nats,
                    peer: Some(SocketAddr::from(([192, 0, 2, peer as u8], 1))),
                    ..Opening::NATIVE
                };
                self.handle(node, Event::LinkOpened(own, opening(to), LinkOpening::Dialled(dial.ticket)));
                self.handle(to, Event::LinkOpened(other, opening(node), LinkOpening::AcceptedRoute));
            }
            Work::Link(_) => unreachable!("the routes have no keys and no compression"),
        }
    }

    fn send(&mut self, (node, id): End) {
        let mut segments = Vec::new();
        if self.shards[node].take_segments(self.now, id, &mut segments) == 0 {
            return;
        }
        for segment in segments {
            if (node, id) == self.client {
                self.heard.extend_from_slice(segment.bytes());
            } else if let Some(&(to, other)) = self.wires.get(&(node, id)) {
                self.handle(to, Event::Bytes(other, segment.bytes()));
            }
            self.shards[node].recycle(segment);
        }
        self.handle(node, Event::Sent(id));
    }

    fn handle(&mut self, node: usize, event: Event<'_>) {
        let mut effects = Effects::default();
        self.shards[node].handle(self.now, event, &mut effects);
        let work = (effects.send.into_iter().map(Work::Send))
            .chain(effects.close.into_iter().map(|(id, ..)| Work::Close(id)))
            .chain(effects.disk.into_iter().map(Work::Disk))
            .chain(effects.links.into_iter().map(Work::Link));
        self.work.extend(work.map(|work| (node, work)));
    }
}

fn request(subject: &str, body: &str) -> Vec<u8> {
    format!("PUB {subject} _INBOX.a {}\r\n{body}\r\n", body.len()).into_bytes()
}

/// A round publishes once to each stream, and counts the acknowledgements.
fn publish() -> Case {
    let mut cluster = Cluster::new();
    let create = |number| {
        let config = format!(r#"{{"name":"S{number}","subjects":["orders.{number}"],"num_replicas":3}}"#);
        request(&format!("$JS.API.STREAM.CREATE.S{number}"), &config)
    };
    let mut created: u64 = (0..STREAMS).map(|number| cluster.say(&create(number), PUBLISH_NANOS)).sum();
    created += cluster.say(b"PING\r\n", 50 * TICK_NANOS);
    assert_eq!(created, STREAMS, "all streams exist");
    let publishes: Vec<_> =
        (0..STREAMS).map(|number| request(&format!("orders.{number}"), &"x".repeat(1024))).collect();
    let round = move |counting: &mut Core| {
        let acknowledged = publishes.iter().map(|input| cluster.say(input, PUBLISH_NANOS)).sum();
        counting.shard.counters_mut().add(Counter::MessagesOut, acknowledged);
    };
    Case { core: Core::new(), round: Box::new(round), messages: STREAMS, counter: Counter::MessagesOut }
}

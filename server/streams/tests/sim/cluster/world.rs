//! The nodes and the scheduler that picks their next event. Computation takes no simulated time.

use super::host::{Environment, Listeners, ShardHost, asker_on};
use super::invariants::Invariants;
use super::network::{Channel, Event, Network, Request};
use crate::backpressure::{Paused, Window};
use crate::world::{BURST, MILLISECOND, SECOND, World};
use ringbolt_protocol::subject::{Pattern, Subject};
use ringbolt_streams::sim::{self, Dice, Disk};
use ringbolt_streams::{
    Clock, ClusterSettings, Done, Files, Incoming, NodeId, Operation, Settings, StreamId, Streams,
};
use ringbolt_testkit::seeds;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The account of the format 1 fixtures.
pub const ACCOUNT: &str = "SHOP";
/// More events than this at one instant are a busy loop.
const BURST_MAX: u64 = 300_000;
const CHECKED_STREAMS_MAX: u64 = 16;
/// How long a healthy cluster may take to reach an expected state.
pub const PATIENCE: u64 = 60 * SECOND;

pub struct Node {
    pub id: NodeId,
    pub settings: Settings,
    pub cluster: ClusterSettings,
    /// Empty while the node is down.
    pub shards: Vec<Streams>,
    /// The number of shards at the next start.
    pub shard_count: u16,
    pub turn_steps: i64,
    pub listeners: Listeners,
    pub paused_clients: Paused<Request>,
    pub disk: Disk,
    pub disk_latency: u64,
    pub disk_operations: u64,
    pub is_disk_hung: bool,
    pub is_paused: bool,
    /// This shard gets no events, while the others go on. Another one gets its links, unless they are stuck.
    pub stalled_shard: Option<u16>,
    /// How far the node's clocks are ahead of simulated time.
    pub skew: Clock,
}

impl Node {
    /// The stream that stores a subject, as the last shard knows it.
    fn listener(&self, subject: &str) -> Option<StreamId> {
        let last = self.shards.len() as u16 - 1;
        let matches = |pattern: &str| Pattern::trusted(pattern, true).matches(&Subject::trusted(subject));
        let found = self.listeners.iter().find(|(shard, pattern, _)| *shard == last && matches(pattern));
        found.map(|&(.., id)| id)
    }
}

pub struct Cluster {
    pub nodes: Vec<Node>,
    pub env: Environment,
    pub invariants: Invariants,
    pub events: u64,
    pub requests: u64,
    burst: u64,
    ready: Vec<(usize, Choice)>,
}

#[derive(Clone, Copy, Debug)]
enum Choice {
    Work(u16),
    Take(Channel),
}

/// Runs a test with each seed, and names the seeds that fail.
pub fn each_seed(quick: u64, mut test: impl FnMut(u64)) {
    let fails = |&seed: &u64| {
        catch_unwind(AssertUnwindSafe(|| test(seed))).inspect_err(|_| println!("seed {seed} failed")).is_err()
    };
    let failed: Vec<u64> = seeds::range(quick).filter(fails).take(3).collect();
    assert!(failed.is_empty(), "to repeat a failure, set RINGBOLT_SEED to one of {failed:?}");
}

impl Cluster {
    /// Nodes named `n0`, `n1` and so on, with empty disks. None is started.
    pub fn new(seed: u64, nodes: usize) -> Cluster {
        let env = Environment {
            now: 0,
            dice: Dice(seed),
            network: Network::new(),
            inboxes: Default::default(),
            warnings: Vec::new(),
            notices: Vec::new(),
            trace_level: seeds::number("RINGBOLT_TRACE").unwrap_or(0),
            digest: 0,
        };
        let (invariants, events, requests, burst, ready) = Default::default();
        let mut cluster = Cluster { nodes: Vec::new(), env, invariants, events, requests, burst, ready };
        for _ in 0..nodes {
            cluster.add_node();
        }
        cluster
    }

    pub fn add_node(&mut self) -> usize {
        let (node, dice, mut cluster) = (self.nodes.len(), &mut self.env.dice, ClusterSettings::default());
        cluster.name = "test".to_owned();
        self.nodes.push(Node {
            id: NodeId::default(),
            settings: Settings { server_name: format!("n{node}"), ..World::new(0).settings },
            cluster,
            shards: Vec::new(),
            shard_count: dice.pick(&[1, 1, 2, 3]),
            turn_steps: 10_000,
            listeners: Listeners::new(),
            paused_clients: Paused::new(),
            disk: Disk::default(),
            disk_latency: MILLISECOND,
            disk_operations: 0,
            is_disk_hung: false,
            is_paused: false,
            stalled_shard: None,
            skew: Clock { now: 0, unix: 1_800_000_000 * SECOND + dice.below(2000) as u64 * MILLISECOND },
        });
        node
    }

    pub fn all(&self) -> std::ops::Range<usize> {
        0..self.nodes.len()
    }

    pub fn is_up(&self, node: usize) -> bool {
        !self.nodes[node].shards.is_empty()
    }

    /// The nodes that are up and not paused.
    pub fn running(&self) -> Vec<usize> {
        self.all().filter(|&node| self.is_up(node) && !self.nodes[node].is_paused).collect()
    }

    /// Calls an entry point of a shard.
    pub fn enter<T>(
        &mut self,
        (node, shard): (usize, u16),
        call: impl FnOnce(&mut Streams, &mut ShardHost<'_>, Clock) -> T,
    ) {
        let Node { id, ref mut shards, ref mut listeners, disk_latency, skew, .. } = self.nodes[node];
        let clock = Clock { now: self.env.now.wrapping_add(skew.now), unix: self.env.now + skew.unix };
        let mut host = ShardHost { env: &mut self.env, listeners, node, id, shard, disk_latency };
        let streams = &mut shards[usize::from(shard)];
        call(streams, &mut host, clock);
        // With many streams, checking all of them after each event would take most of the time.
        if streams.gauges().streams <= CHECKED_STREAMS_MAX {
            sim::check_replication(streams);
        }
    }

    /// Collects the events that can happen first, and returns their time.
    fn collect_ready(&mut self) -> u64 {
        let (now, network, mut first) = (self.env.now, &self.env.network, u64::MAX);
        let mut offer = |at: u64, node: usize, choice: Choice| {
            if at.max(now) < first {
                first = at.max(now);
                self.ready.clear();
            }
            if at <= first {
                self.ready.push((node, choice));
            }
        };
        for (index, node) in self.nodes.iter().enumerate().filter(|(_, node)| !node.is_paused) {
            for (shard, streams) in node.shards.iter().enumerate() {
                if let Some(due) = streams.due().filter(|_| node.stalled_shard != Some(shard as u16)) {
                    let wait = due.saturating_sub(now.wrapping_add(node.skew.now));
                    offer(now.saturating_add(wait), index, Choice::Work(shard as u16));
                }
            }
        }
        for (&(to, channel), queue) in &network.queues {
            match channel {
                _ if self.nodes[to].is_paused => {}
                Channel::Disk { shard, .. } | Channel::Notes { to: shard, .. }
                    if self.nodes[to].stalled_shard == Some(shard) => {}
                Channel::Disk { .. } if self.nodes[to].is_disk_hung => {}
                Channel::Frames { .. } if network.stuck.contains(&(to, channel)) => {}
                Channel::Frames { node, .. } if network.held.contains(&(node, to)) => {}
                _ => offer(queue[0].0, to, Choice::Take(channel)),
            }
        }
        first
    }

    /// Runs the next event. If there is none up to `deadline`, advances to it and returns false.
    pub fn step(&mut self, deadline: u64) -> bool {
        let at = self.collect_ready();
        if at > deadline {
            self.env.now = self.env.now.max(deadline);
            return false;
        }
        let (node, choice) = self.env.dice.pick(&self.ready);
        self.burst = if at == self.env.now { self.burst + 1 } else { 0 };
        assert!(self.burst < BURST_MAX, "busy loop: n{node} {choice:?}\n{}", self.summary());
        (self.env.now, self.events) = (at, self.events + 1);
        match choice {
            Choice::Work(shard) => {
                let steps = self.nodes[node].turn_steps;
                self.enter((node, shard), |streams, host, clock| streams.work(steps, host, clock));
                self.invariants.observe((node, shard), &self.nodes[node], &self.env);
                self.resume_clients(node);
            }
            Choice::Take(channel) => self.deliver(node, channel),
        }
        true
    }

    pub fn deliver(&mut self, node: usize, channel: Channel) {
        match (channel, self.env.network.pop(node, channel)) {
            (_, Event::Request(request)) => self.read_client(node, request),
            (_, Event::DeadLetter(letter)) => self.ingest(node, &letter),
            (_, Event::DeadLetterStored(reply)) => {
                let shard = self.nodes[node].shards[0].shard_of(ACCOUNT, &reply);
                self.enter((node, shard), |streams, host, clock| {
                    streams.confirm_dead_letter(ACCOUNT, &reply, host, clock)
                });
            }
            (Channel::Notes { to, .. }, Event::Note(note)) => {
                self.enter((node, to), |streams, host, clock| streams.note(&note, host, clock));
            }
            (Channel::Frames { node: from, shard, lane }, Event::Frame(id, frame)) => {
                if self.env.trace_level >= 3 {
                    for item in sim::describe_frame(&frame).lines() {
                        self.env.trace(3, node, format_args!("from n{from}: {item:.400}"));
                    }
                }
                // Each link ends on one arbitrary shard.
                let shard = (from as u16 + shard + lane as u16) % self.nodes[node].shards.len() as u16;
                let is_stalled = self.nodes[node].stalled_shard == Some(shard);
                let shard = if is_stalled { u16::from(shard == 0) } else { shard };
                self.enter((node, shard), |streams, host, clock| streams.receive(id, &frame, host, clock));
            }
            (Channel::Disk { shard, .. }, Event::Disk(Operation { tag, file, action })) => {
                self.env.trace(3, node, format_args!("{tag:?} {file}"));
                self.nodes[node].disk_operations += 1;
                let done = Done { tag, result: self.nodes[node].disk.run(file, action) };
                self.enter((node, shard), |streams, host, clock| streams.disk(done, host, clock));
            }
            _ => unreachable!("an event is in the wrong channel"),
        }
    }

    fn read_client(&mut self, index: usize, request: Request) {
        let node = &mut self.nodes[index];
        let window = if ringbolt_streams::is_request(request.subject.as_bytes()) {
            let last = node.shards.last().expect("the node is up");
            Window::of_request(last, ACCOUNT, &request.subject, &request.reply)
        } else {
            node.listener(&request.subject).map(Window::Messages)
        };
        match window {
            Some(window) if node.paused_clients.must_wait(ACCOUNT, window, &node.shards) => {
                node.paused_clients.push(ACCOUNT, window, request);
            }
            _ => self.ingest(index, &request),
        }
    }

    fn resume_clients(&mut self, index: usize) {
        loop {
            let node = &mut self.nodes[index];
            let Some(requests) = node.paused_clients.resume(&node.shards, BURST) else { return };
            for request in requests {
                self.ingest(index, &request);
            }
        }
    }

    /// Clients are connected to the node's last shard.
    fn ingest(&mut self, node: usize, Request { subject, reply, headers, payload }: &Request) {
        self.env.trace(2, node, format_args!("<- {subject} {reply} {headers:?} {payload:.200}"));
        let (headers, payload) = (headers.as_bytes(), payload.as_bytes());
        let incoming = Incoming { account: ACCOUNT, asker: asker_on(node), subject, reply, headers, payload };
        let shards = &self.nodes[node].shards;
        let last = shards.len() as u16 - 1;
        if ringbolt_streams::is_request(subject.as_bytes()) || subject.starts_with("$CLUSTER.") {
            let shard = shards[usize::from(last)].shard_of(ACCOUNT, subject);
            return self.enter((node, shard), |streams, host, clock| streams.request(incoming, host, clock));
        }
        if let Some(id) = self.nodes[node].listener(subject) {
            let place = (node, id.shard(last + 1));
            self.enter(place, |streams, host, clock| streams.publish(id, incoming, host, clock));
        }
    }

    pub fn steps(&mut self, count: usize) {
        for _ in 0..count {
            self.step(self.env.now + SECOND);
        }
    }

    pub fn pass(&mut self, nanos: u64) {
        let deadline = self.env.now + nanos;
        while self.step(deadline) {}
    }

    /// Runs until a condition holds, testing it after each event. Returns false after `nanos`.
    pub fn run_until(&mut self, nanos: u64, mut holds: impl FnMut(&Cluster) -> bool) -> bool {
        let deadline = self.env.now + nanos;
        while !holds(self) {
            if !self.step(deadline) {
                return false;
            }
        }
        true
    }

    /// Polls a condition, which may send requests, at growing intervals.
    #[track_caller]
    pub fn wait_for(&mut self, what: &str, mut holds: impl FnMut(&mut Cluster) -> bool) {
        let start = self.env.now;
        while !holds(self) {
            assert!(self.env.now < start + PATIENCE, "timed out waiting for {what}\n{}", self.summary());
            self.pass(10 * MILLISECOND + (self.env.now - start) / 4);
        }
    }
}

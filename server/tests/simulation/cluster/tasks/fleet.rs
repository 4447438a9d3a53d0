//! Servers with callers and workers that act by themselves while time passes.

use super::callers::Callers;
use super::workers::{Start, Worker};
use crate::simulation::cluster::durable_groups::Site;
use crate::simulation::cluster::machine_faults::note;
use crate::simulation::cluster::streams::leader_of;
use crate::simulation::cluster::world::{MILLISECOND, Message, SECOND, World, publish};
use ringbolt_server::sim::cluster::{CLIENT_PORT, Host, Socket};
use ringbolt_shard::metrics::Counter;
use serde_json::{Value, json};

pub const MINUTE: u64 = 60 * SECOND;
pub const DAY: u64 = 24 * 60 * MINUTE;
/// The queue of the capability `c`, which all tests use.
pub const QUEUE: &str = "GROUP_task-c";
/// Clients look at their timers this often.
const TICK_NANOS: u64 = 20 * MILLISECOND;

pub struct Fleet {
    pub site: Site,
    pub callers: Callers,
    pub workers: Vec<Worker>,
    /// Every run of a handler so far.
    pub starts: Vec<Start>,
    /// Every handler fails.
    pub is_provider_down: bool,
    /// No two handlers may work on one key. A restore or a deletion makes the server forget who holds it.
    pub checks_keys: bool,
    /// A job that ran when `TASKS` lost its records keeps its state, but counts its steps from 1 again.
    pub has_lost_records: bool,
    /// Time stops passing when the network has made this many transfers.
    pub transfers_max: u64,
    /// No caller or worker connects to this node.
    pub avoided: Option<Host>,
    /// The callers and a worker move to each node that starts, before it has loaded its metadata.
    pub rushes_starts: bool,
    /// The starting node to which they have moved.
    rushed: Option<Host>,
    is_traced: bool,
}

impl Message {
    /// The status in the first line of the headers, or 200.
    pub fn task_status(&self) -> u16 {
        let code = self.headers.strip_prefix("NATS/1.0 ").and_then(|rest| rest.get(..3));
        code.map_or(200, |code| code.parse().expect("a status"))
    }

    #[track_caller]
    pub fn task_json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|_| panic!("{self:?} has no JSON"))
    }
}

impl Fleet {
    pub fn new(world: World, nodes: Host) -> Fleet {
        Fleet::with_shards(world, nodes, if nodes == 1 { 3 } else { 2 })
    }

    pub fn with_shards(mut world: World, nodes: Host, shards_max: usize) -> Fleet {
        world.unix_epoch_nanos = 1_800_000_000 * SECOND;
        world.payload_bytes_max = world.payload_bytes_max.max(32 << 10);
        Fleet {
            site: Site::new(world, nodes, shards_max),
            callers: Callers::default(),
            workers: Vec::new(),
            starts: Vec::new(),
            is_provider_down: false,
            checks_keys: true,
            has_lost_records: false,
            transfers_max: u64::MAX,
            avoided: None,
            rushes_starts: false,
            rushed: None,
            is_traced: std::env::var_os("RINGBOLT_TRACE").is_some(),
        }
    }

    /// Standalone servers and clusters in turn. With `quick` 1, only the long tier has clusters. A test may
    /// publish records and jobs to these.
    pub fn each(quick: u64) -> impl Iterator<Item = Fleet> {
        World::each(quick).map(|mut world| {
            world.takes_task_writes = true;
            Fleet::by_seed(world)
        })
    }

    /// A standalone server and a cluster, each with a worker that has these slots.
    pub fn each_with_worker(slots: usize) -> impl Iterator<Item = Fleet> {
        Fleet::each(2).map(move |mut fleet| {
            fleet.configure(&["Task-Ack-Wait: 5s", "Task-Backoff: 10ms..100ms"]);
            fleet.add_worker(slots);
            fleet
        })
    }

    pub fn by_seed(world: World) -> Fleet {
        let nodes = [1, 3][world.seed as usize % 2];
        Fleet::new(world, nodes)
    }

    pub fn now(&self) -> u64 {
        self.site.now.0
    }

    pub fn note(&mut self, text: &str) {
        note(&mut self.site, text);
    }

    /// A random node, if it serves clients.
    pub fn serving_host(&mut self) -> Option<Host> {
        let nodes = self.site.nodes;
        let host = self.site.below(nodes.into()) as Host;
        let is_serving =
            self.site.is_running(host) && (nodes == 1 || self.site.count(host, Counter::ClusterStarted) > 0);
        (is_serving && self.avoided != Some(host)).then_some(host)
    }

    /// Connects a client, whose inbox is `inbox.SOCKET.>` with the subscription id `inbox`.
    pub fn connect(&mut self) -> Option<Socket> {
        self.rushed
            .filter(|&host| self.site.is_running(host))
            .or_else(|| self.serving_host())
            .map(|host| self.connect_to(host))
    }

    pub fn connect_to(&mut self, host: Host) -> Socket {
        let socket = self.site.connect(host, CLIENT_PORT);
        let options = json!({
            "verbose": false, "headers": true, "no_responders": true, "protocol": 1, "user": "A", "pass": "p",
        });
        self.write(socket, &format!("CONNECT {options}\r\nSUB inbox.{socket}.> inbox\r\n"));
        socket
    }

    pub fn write(&mut self, socket: Socket, text: &str) {
        self.trace(socket, '>', &text);
        self.site.write(socket, text.as_bytes());
    }

    pub fn read(&mut self, socket: Socket) -> Vec<Message> {
        let messages = self.site.arrived(socket);
        for message in &messages {
            self.trace(socket, '<', message);
        }
        messages
    }

    fn trace(&mut self, socket: Socket, direction: char, what: &dyn std::fmt::Debug) {
        if self.is_traced {
            for line in self.site.log.drain(..) {
                println!("{line}");
            }
            println!("{} ms: {socket} {direction} {:.700}", self.now() / MILLISECOND, format!("{what:?}"));
        }
    }

    /// Runs the servers until a client has input, for at most `nanos`, and then lets the clients act.
    fn step(&mut self, nanos: u64) {
        let sockets =
            Vec::from_iter(self.workers.iter().filter_map(|worker| worker.socket).chain(self.callers.socket));
        let transfers_max = self.transfers_max;
        let answers = self.site.answers.len();
        self.site.run_until(nanos, |network| {
            network.transfers >= transfers_max
                || network.answers.len() > answers
                || sockets.iter().any(|&socket| network.has_input(socket))
        });
        if self.rushes_starts && self.site.nodes > 1 {
            self.rush_starting_node();
        }
        self.serve_callers();
        self.serve_workers();
    }

    fn rush_starting_node(&mut self) {
        let mut hosts = 0..self.site.nodes;
        let site = &mut self.site;
        let is_starting =
            |&host: &Host| site.is_running(host) && site.count(host, Counter::ClusterStarted) == 0;
        let starting = hosts.find(is_starting);
        if std::mem::replace(&mut self.rushed, starting) != starting && starting.is_some() {
            self.reconnect_callers();
            self.restart_worker(0);
        }
    }

    pub fn pass(&mut self, nanos: u64) {
        self.within(nanos, |_| false);
    }

    /// Lets time pass until the condition holds. Returns false if that takes longer than `nanos`.
    pub fn within(&mut self, nanos: u64, mut is_done: impl FnMut(&mut Fleet) -> bool) -> bool {
        let end = self.now() + nanos;
        while !is_done(self) {
            if self.now() >= end || self.site.transfers >= self.transfers_max {
                return false;
            }
            self.step(TICK_NANOS.min(end - self.now()));
        }
        true
    }

    /// Like [`Fleet::within`], for a condition that makes requests.
    #[track_caller]
    pub fn eventually(&mut self, what: &str, mut is_done: impl FnMut(&mut Fleet) -> bool) {
        let end = self.now() + 2 * MINUTE;
        while !is_done(self) {
            assert!(self.now() < end, "timed out waiting for {what}");
            self.pass(SECOND / 2);
        }
    }

    pub fn leader(&mut self, stream: &str) -> Host {
        if self.site.nodes == 1 {
            0
        } else {
            leader_of(&self.api(&format!("STREAM.INFO.{stream}"), &json!({})))
        }
    }

    /// Sends an API call once, and ignores its answer.
    pub fn order(&mut self, call: &str) {
        self.note(call);
        if let Some(socket) = self.callers.socket {
            self.write(socket, &publish(&format!("$JS.API.{call} nobody"), "", ""));
        }
    }

    /// In a cluster, gives `TASKS` and the queue different leaders. Returns both.
    pub fn separate_leaders(&mut self) -> [Host; 2] {
        loop {
            let leaders = [self.leader("TASKS"), self.leader(QUEUE)];
            if self.site.nodes == 1 || leaders[0] != leaders[1] {
                return leaders;
            }
            self.order(&format!("STREAM.LEADER.STEPDOWN.{QUEUE}"));
            self.pass(SECOND);
        }
    }

    /// Puts the clocks of all nodes this far ahead of simulated time. A step forward is time that passes.
    pub fn put_clocks_ahead(&mut self, nanos: u64) {
        for host in 0..self.site.nodes {
            self.site.sleep_until(host, nanos as i64);
        }
        self.pass(3 * SECOND);
    }

    /// Moves the callers and the workers off a node of a cluster.
    pub fn avoid(&mut self, host: Host) {
        self.avoided = Some(host);
        self.reconnect_callers();
        (0..self.workers.len()).for_each(|place| self.restart_worker(place));
    }

    /// Makes a new ledger read the records.
    pub fn crash_ledger(&mut self) {
        let leader = self.leader("TASKS");
        self.crash(leader, SECOND);
    }

    /// Cuts the power of a node, and starts it again after `nanos`.
    pub fn crash(&mut self, host: Host, nanos: u64) {
        self.note(&format!("{host} crashes"));
        self.site.kill(host);
        self.pass(nanos);
        self.site.start_node(host);
    }
}

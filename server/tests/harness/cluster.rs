//! Clusters and leaf topologies of ringbolt and nats-server processes. Both read the same `nats.conf` text.

use super::http;
use super::nats::Nats;
use super::server::{Server, await_some, nats_mode, scratch};
use ringbolt_testkit::Program;
use serde_json::Value;
use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

/// The program that runs a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// With this many shards.
    Ringbolt(u16),
    Nats,
    Nats2_10,
}

impl Kind {
    pub fn command(self) -> Command {
        match self {
            Kind::Ringbolt(shards) => nats_mode(shards),
            Kind::Nats => ringbolt_testkit::nats_server(),
            Kind::Nats2_10 => ringbolt_testkit::nats_server_2_10(),
        }
    }

    pub fn is_ringbolt(self) -> bool {
        matches!(self, Kind::Ringbolt(_))
    }

    pub fn on_one_shard(self) -> Kind {
        if self.is_ringbolt() { Kind::Ringbolt(1) } else { self }
    }

    /// The two ends of a link between this program and ringbolt, in each order that differs.
    pub fn pairings(self) -> Vec<[Kind; 2]> {
        let ringbolt = Program::Ringbolt.into();
        if self == ringbolt { vec![[ringbolt; 2]] } else { vec![[ringbolt, self], [self, ringbolt]] }
    }
}

impl From<Program> for Kind {
    fn from(program: Program) -> Kind {
        match program {
            Program::Ringbolt => Kind::Ringbolt(2),
            Program::NatsServer => Kind::Nats,
        }
    }
}

/// A server process. Its log is printed if the test fails.
pub struct Node {
    server: Server,
    pub name: String,
}

impl Node {
    /// Starts a node with a unique name, and free client and monitoring ports.
    pub fn start(kind: Kind, configuration: &str) -> Node {
        Node::start_with(kind.command(), ("127.0.0.1", -1), configuration)
    }

    pub fn start_with(mut command: Command, (host, port): (&str, i32), configuration: &str) -> Node {
        let (folder, name) = (scratch(), format!("node{}", unique()));
        write_configuration(folder.path(), configuration);
        command.current_dir(&folder).stdout(Stdio::null());
        command.args(["-c", "nats.conf", "-l", "log", "-n", &name, "-a", host, "-m", "-1"]);
        command.args(["-p", &port.to_string()]);
        let started = Server::try_start_with_urls(folder, command);
        let node = Node { server: started.unwrap_or_else(|exit| panic!("{exit}: {configuration}")), name };
        node.await_log("Server is ready");
        node
    }

    /// Starts a member of the cluster `test` that dials `seeds`. `extra` is more top-level configuration.
    pub fn member(kind: Kind, seeds: &[&Node], extra: &str) -> Node {
        Node::start(kind, &format!("{}\n{extra}", cluster_block(seeds, "")))
    }

    pub fn hub(kind: Kind, extra: &str) -> Node {
        Node::start(kind, &format!("leafnodes {{ listen: \"127.0.0.1:-1\" }}\n{extra}"))
    }

    /// Starts a leaf of `hub` without credentials, and waits for the link.
    pub fn leaf(kind: Kind, hub: &Node, extra: &str) -> Node {
        let remote = format!("{{ url: \"nats://{}\" }}", hub.leaf_address());
        let leaf = Node::start(kind, &format!("leafnodes {{ remotes: [{remote}] }}\n{extra}"));
        leaf.await_leaves(1);
        leaf
    }

    pub fn route_address(&self) -> String {
        self.await_log("Listening for route connections on ")
    }

    pub fn leaf_address(&self) -> String {
        self.await_log("Listening for leafnode connections on ")
    }

    pub fn gateway_address(&self) -> String {
        self.await_log("Listening for gateways connections on ")
    }

    pub fn mqtt_address(&self) -> String {
        self.await_log("Listening for MQTT clients on ").split_once("://").expect("a URL").1.to_owned()
    }

    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.folder.path().join("log")).unwrap_or_default()).into()
    }

    /// Waits for `text` in the log, and returns the rest of that line.
    pub fn await_log(&self, text: &str) -> String {
        await_some(text, || Some(self.log().split_once(text)?.1.split_once('\n')?.0.to_owned()))
    }

    /// Replaces the configuration. Returns whether the node accepted it.
    pub fn reload(&self, configuration: &str) -> bool {
        write_configuration(self.folder.path(), configuration);
        self.reload_logged_to(&self.folder.path().join("log"))
    }

    /// A monitoring page, such as `/routez`.
    pub fn page(&self, path: &str) -> Value {
        http::get(&self.admin, path).json()
    }

    /// Waits until the node has routes to exactly `count` other nodes.
    pub fn await_peers(&self, count: usize) {
        await_some(&format!("{count} peers of {}", self.name), || {
            let page = self.page("/routez");
            let routes = page["routes"].as_array().into_iter().flatten();
            let peers: BTreeSet<&str> = routes.filter_map(|route| route["remote_id"].as_str()).collect();
            (peers.len() == count).then_some(())
        });
    }

    pub fn await_leaves(&self, count: usize) {
        let what = format!("{count} leaf connections of {}", self.name);
        await_some(&what, || (self.page("/leafz")["leafnodes"] == count).then_some(()));
    }
}

/// A `cluster` block with a free port. `options` go inside it.
pub fn cluster_block(seeds: &[&Node], options: &str) -> String {
    let routes: Vec<String> = seeds.iter().map(|seed| format!("nats://{}", seed.route_address())).collect();
    format!("cluster {{ name: test, listen: \"127.0.0.1:-1\", routes: {routes:?}\n{options} }}\n")
}

/// A `gateway` block with a free port, and with one node of each of the `remotes`. `options` go inside it.
pub fn gateway_block(name: &str, remotes: &[(&str, &Node)], options: &str) -> String {
    let remote = |(name, node): &(&str, &Node)| {
        format!("{{ name: {name}, url: \"nats://{}\" }}", node.gateway_address())
    };
    let remotes = remotes.iter().map(remote).collect::<Vec<_>>().join(", ");
    format!("gateway {{ name: {name}, listen: \"127.0.0.1:-1\", gateways: [{remotes}]\n{options} }}\n")
}

/// Starts a cluster whose nodes find each other through the first, and waits for the full mesh. A route pool
/// may still be filling: use [`await_interest`] before publishing.
pub fn cluster(kinds: &[Kind], extra: &str) -> Vec<Node> {
    let mut nodes: Vec<Node> = Vec::new();
    for &kind in kinds {
        nodes.push(Node::member(kind, nodes.first().as_slice(), extra));
        nodes.iter().for_each(|node| node.await_peers(nodes.len() - 1));
    }
    nodes
}

/// Waits until the publisher's node knows the subscriptions that the subscriber's node has confirmed so far
/// in the account of `user`.
pub fn await_interest(publisher: &Server, subscriber: &Server, user: &str) {
    let (mut sender, mut receiver) = (Nats::connect(publisher, user), Nats::connect(subscriber, user));
    // A new link sends the existing interest in any order, so only the second probe is sure to follow it.
    for _ in 0..2 {
        let subject = format!("probe.{}", unique());
        receiver.subscribe(&subject);
        await_some("a message between the nodes", || {
            sender.publish(&subject, "", &[], "");
            sender.drain();
            receiver.drain().into_iter().find(|message| message.subject == subject)
        });
    }
}

pub fn unique() -> u32 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

fn write_configuration(folder: &Path, text: &str) {
    std::fs::write(folder.join("nats.conf"), text).expect("a writable directory");
}

impl Deref for Node {
    type Target = Server;

    fn deref(&self) -> &Server {
        &self.server
    }
}

impl DerefMut for Node {
    fn deref_mut(&mut self) -> &mut Server {
        &mut self.server
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- log of {}\n{}", self.name, self.log());
        }
    }
}

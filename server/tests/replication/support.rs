//! A cluster with streams whose nodes keep their names, route addresses and stores over restarts.

use crate::harness::cluster::Kind;
use crate::harness::nats::Nats;
use crate::harness::server::{Server, await_some, program, scratch};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use tempfile::TempDir;

pub const RINGBOLT: Kind = Kind::Ringbolt(2);

/// Node `i` has the name `n{i}`, the tag `t{i}`, and the directory `n{i}` for its store.
pub struct Cluster {
    nodes: Vec<Option<Server>>,
    pub folder: TempDir,
    kind: Kind,
    routes: Vec<String>,
    extra: String,
}

impl Cluster {
    pub fn start(count: usize, extra: &str) -> Cluster {
        let cluster = Cluster::start_in(scratch(), RINGBOLT, count, extra);
        cluster.await_nodes(count);
        cluster
    }

    /// `extra` is more configuration, in which `NODE` stands for the node's name.
    pub fn start_in(folder: TempDir, kind: Kind, count: usize, extra: &str) -> Cluster {
        static PORT: AtomicUsize = AtomicUsize::new(20_000);
        // No other test process uses this loopback address.
        let [low, high, ..] = std::process::id().to_le_bytes();
        let route = |_| (None, format!("127.{high}.{low}.250:{}", PORT.fetch_add(1, Ordering::Relaxed)));
        let (nodes, routes) = (0..count).map(route).unzip();
        let mut cluster = Cluster { nodes, folder, kind, routes, extra: extra.to_owned() };
        (0..count).for_each(|index| cluster.revive(index));
        cluster
    }

    pub fn revive(&mut self, index: usize) {
        let urls: Vec<String> = self.routes.iter().map(|route| format!("nats://{route}")).collect();
        let (name, route) = (format!("n{index}"), &self.routes[index]);
        let text = format!(
            "server_name: {name}, server_tags: [t{index}], log_file: {name}.log
             jetstream {{ store_dir: {name} }}
             cluster {{ name: test, listen: {route:?}, routes: {urls:?} }}\n{}",
            self.extra.replace("NODE", &name)
        );
        std::fs::write(self.path(index, "conf"), text).expect("a writable directory");
        let mut command = self.kind.command();
        command.current_dir(&self.folder).args(format!("-a 127.0.0.1 -p -1 -m -1 -c {name}.conf").split(' '));
        if self.kind != Kind::Nats {
            // A busy test machine must not cause elections.
            command.args(["--cluster-election-timeout", "1s"]);
        }
        await_some("a free route port", || std::net::TcpListener::bind(route).ok());
        self.nodes[index] = Some(Server::try_start_with_urls(scratch(), command).expect("the node starts"));
    }

    pub fn kill(&mut self, index: usize) {
        self.nodes[index] = None;
    }

    pub fn path(&self, index: usize, extension: &str) -> PathBuf {
        self.folder.path().join(format!("n{index}")).with_extension(extension)
    }

    /// The address of a running node, if `extra` has an `mqtt` block.
    pub fn mqtt_address(&self, index: usize) -> String {
        self.logged_address(index, "MQTT clients on mqtt://")
    }

    /// The address that follows these words in the log of a running node.
    pub fn logged_address(&self, index: usize, words: &str) -> String {
        await_some(words, || {
            let log = std::fs::read_to_string(self.path(index, "log")).ok()?;
            let start = log.rsplit_once("Server is ready")?.0;
            Some(start.rsplit_once(words)?.1.lines().next()?.to_owned())
        })
    }

    pub fn node(&self, index: usize) -> &Server {
        self.nodes[index].as_ref().expect("the node runs")
    }

    /// Waits until each running node is current and sees this many healthy nodes.
    pub fn await_nodes(&self, count: usize) {
        self.nodes.iter().flatten().for_each(|node| await_nodes(node, count));
    }

    /// Runs `ringbolt-server nodes` against a node. Returns its output, or its error text.
    pub fn command(&self, index: usize, arguments: &str) -> Result<String, String> {
        let mut command = program();
        command.arg("nodes").args(arguments.split(' ')).args(["--admin", &self.node(index).admin]);
        let output = command.output().expect("it runs");
        let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for index in (0..self.nodes.len()).filter(|_| std::thread::panicking()) {
            eprintln!(
                "--- n{index}\n{}",
                std::fs::read_to_string(self.path(index, "log")).unwrap_or_default()
            );
        }
    }
}

pub fn status(node: &Server) -> Value {
    crate::harness::http::get(&node.admin, "/cluster").json()
}

pub fn await_nodes(node: &Server, count: usize) {
    await_some("healthy nodes", || {
        let status = status(node);
        let is_well = |node: &&Value| {
            ["online", "reachable", "healthy", "current", "voter"].iter().all(|key| node[key] == true)
        };
        (status["current"] == true && status["nodes"].as_array()?.iter().filter(is_well).count() == count)
            .then_some(())
    });
}

/// Waits until a stream has exactly `count` replicas, all current. Returns their nodes, the leader first.
pub fn await_replicas(client: &mut Nats, stream: &str, count: usize) -> Vec<usize> {
    await_some(&format!("{count} replicas of {stream}"), || {
        let cluster = client.try_api(&format!("STREAM.INFO.{stream}"), "")?["cluster"].take();
        let index = |name: &Value| name.as_str()?.strip_prefix('n')?.parse().ok();
        let followers = cluster["replicas"].as_array().into_iter().flatten();
        let followers =
            followers.map(|replica| index(&replica["name"]).filter(|_| replica["current"] == true));
        let nodes: Vec<usize> =
            [index(&cluster["leader"])].into_iter().chain(followers).collect::<Option<_>>()?;
        (nodes.len() == count).then_some(nodes)
    })
}

/// Makes a node the leader of a stream with three replicas.
pub fn move_leader(client: &mut Nats, stream: &str, node: usize) {
    await_some("the preferred leader", || {
        if await_replicas(client, stream, 3)[0] == node {
            return Some(());
        }
        let request = json!({ "placement": { "preferred": format!("n{node}") } });
        client.try_api(&format!("STREAM.LEADER.STEPDOWN.{stream}"), &request.to_string());
        None
    });
}

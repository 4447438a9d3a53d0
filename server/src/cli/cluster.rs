//! `ringbolt-server cluster`: starts, shows and stops clusters on this host, for development and tests.
//!
//! Each node has its own subdirectory, with a log, a ports file and a lock that it holds while it lives.

use crate::io::files::{create, named, replace};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, arg, value_parser};
use ringbolt_commands::local_admin;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs::{File, TryLockError};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{self, Child};
use std::time::{Duration, Instant};

/// The node with the default NATS port also takes the other default ports, if they are free.
const NATS_PORT: u16 = 4222;
const NATIVE_PORT: u16 = 7700;
const ADMIN_PORT: u16 = 9090;
const NODES_MAX: u16 = 64;
/// A copy of the ports file that outlasts the node.
const LAST_PORTS: &str = "last-ports";
/// The log of the node's previous run, which may tell why that ended.
const LAST_LOG: &str = "last-log";
/// The file with the arguments of the last start.
const PLAN: &str = "plan";
/// The file with the password of routes and gateways.
const PASSWORD: &str = "link-password";
const WAIT_MAX: Duration = Duration::from_secs(30);

pub fn command() -> Command {
    let directory = Arg::new("directory")
        .long("directory")
        .value_name("DIR")
        .default_value("ringbolt-cluster")
        .value_parser(value_parser!(PathBuf))
        .global(true)
        .help("Directory for the logs and addresses of the nodes");
    let nodes =
        Arg::new("nodes").value_name("NODES").default_value("3").help("Number of nodes in each cluster");
    let port = Arg::new("port")
        .long("port")
        .value_name("PORT")
        .default_value("4222")
        .help("NATS port of the first node; the others count up. 0 picks free ports");
    let start = Command::new("start")
        .about("Start the nodes that are not running, and wait until all are connected")
        .arg(nodes.value_parser(value_parser!(u16).range(1..=i64::from(NODES_MAX))))
        .arg(port.value_parser(value_parser!(u16).range(..=i64::from(u16::MAX - NODES_MAX))))
        .arg(
            arg!(--clusters <N> "Number of clusters, which gateways connect")
                .default_value("1")
                .value_parser(value_parser!(u16).range(1..=i64::from(NODES_MAX))),
        )
        .arg(arg!(--streams "Enable replicated streams, with a store in each node's directory"))
        .arg(
            Arg::new("flags").value_name("FLAG").num_args(0..).last(true).help("Server flags for every node"),
        );
    Command::new("cluster")
        .about("Start, show or stop one or several clusters on this host")
        .subcommand_required(true)
        .arg(directory)
        .subcommand(start)
        .subcommand(Command::new("status").about("Show the addresses, peers and clients of each node"))
        .subcommand(Command::new("stop").about("Stop all nodes"))
}

/// Names the links that need a login, and get none from these server flags.
pub type LackingLogins = fn(&[String]) -> Vec<&'static str>;

pub fn main(matches: &ArgMatches, lacking_logins: LackingLogins) -> Result<String, String> {
    let (name, matches) = matches.subcommand().expect("clap requires it");
    let directory: &PathBuf = matches.get_one("directory").expect("it has a default");
    if name == "start" {
        let mut children = Vec::new();
        if let Err(error) = start(directory, matches, lacking_logins, &mut children) {
            children.iter_mut().for_each(|child| drop(child.kill().and_then(|()| child.wait())));
            return Err(error);
        }
    }
    let nodes: Vec<Node> = Node::all(directory).filter(|node| node.folder.exists()).collect();
    match name {
        _ if nodes.is_empty() => Err(format!("{} has no cluster: run `cluster start`", directory.display())),
        "stop" => stop(directory, &nodes),
        _ => Ok(status(&nodes)),
    }
}

/// The arguments of `cluster start`.
#[derive(serde::Serialize, serde::Deserialize)]
struct Plan {
    nodes: u16,
    port: u16,
    #[serde(default)]
    streams: bool,
    flags: Vec<String>,
    /// The number of clusters, if there are several.
    #[serde(default)]
    clusters: Option<u16>,
}

impl Plan {
    /// The cluster of the node with this index.
    fn cluster_of(&self, index: u16) -> String {
        self.clusters.map_or("local".to_owned(), |_| format!("cluster{}", index / self.nodes + 1))
    }
}

/// Until `cluster stop`, omitted arguments keep their earlier values, so a revived node is as it was.
fn plan(directory: &Path, matches: &ArgMatches) -> Result<Plan, String> {
    let number = |key| *matches.get_one::<u16>(key).expect("it has a default");
    let (nodes, port, clusters) =
        (number("nodes"), number("port"), Some(number("clusters")).filter(|&count| count > 1));
    let flags: Vec<String> = matches.get_many::<String>("flags").into_iter().flatten().cloned().collect();
    let streams = matches.get_flag("streams");
    let is_running = Node::all(directory).any(|node| node.is_running());
    let earlier =
        std::fs::read(directory.join(PLAN)).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
    if earlier.is_none() && !is_running {
        return Ok(Plan { nodes, port, streams, flags, clusters });
    }
    let earlier: Plan = earlier.ok_or("an earlier start did not finish: run `cluster stop` first")?;
    if is_running && streams && !earlier.streams {
        return Err("the running nodes have no streams: run `cluster stop` first".to_owned());
    }
    let is_given = |key| matches.value_source(key) == Some(ValueSource::CommandLine);
    let has_other_size = earlier.clusters.is_some() && is_given("nodes") && nodes != earlier.nodes;
    let has_other_links = is_given("clusters") && clusters.is_some() != earlier.clusters.is_some();
    if is_running && (has_other_size || has_other_links) {
        return Err("the running nodes are grouped differently: run `cluster stop` first".to_owned());
    }
    let has_other_flags = is_given("flags") && flags != earlier.flags;
    if is_running && (has_other_flags || is_given("port") && port != earlier.port) {
        return Err("the running nodes have other flags: run `cluster stop` first".to_owned());
    }
    Ok(Plan {
        clusters: if is_given("clusters") { clusters } else { earlier.clusters },
        nodes: if is_given("nodes") { nodes } else { earlier.nodes },
        port: if is_given("port") { port } else { earlier.port },
        streams: streams || earlier.streams,
        flags: if is_given("flags") { flags } else { earlier.flags },
    })
}

fn start(
    directory: &Path,
    matches: &ArgMatches,
    lacking_logins: LackingLogins,
    children: &mut Vec<Child>,
) -> Result<(), String> {
    let plan = plan(directory, matches)?;
    let (count, port) = (plan.nodes * plan.clusters.unwrap_or(1), plan.port);
    if count > NODES_MAX {
        return Err(format!("all clusters together may have {NODES_MAX} nodes"));
    }
    if plan.streams && count < 2 {
        return Err("--streams needs at least 2 nodes".to_owned());
    }
    let logins = link_logins(directory, &lacking_logins(&plan.flags))?;
    let running = || {
        let nodes = (0..).zip(Node::all(directory));
        nodes.filter_map(|(index, node)| Some((plan.cluster_of(index), node.ports()?))).collect::<Vec<_>>()
    };
    for (index, node) in (0..count).zip(Node::all(directory)).filter(|(_, node)| !node.is_running()) {
        let (cluster, others) = (plan.cluster_of(index), running());
        let listeners = |name: &str, key: &str| {
            let nodes = others.iter().filter(|(other, _)| other == name);
            nodes.map(|(_, ports)| text(&ports[key])).collect::<Vec<_>>().join(",")
        };
        let mut command =
            node.command(if port == 0 { 0 } else { port + index }, &cluster).map_err(named(&node.folder))?;
        if plan.clusters.is_none() || plan.nodes > 1 {
            command.args(["--cluster", "127.0.0.1:0", "--cluster-routes", &listeners(&cluster, "cluster")]);
        }
        if plan.clusters.is_some() {
            command.args(["--gateway", &node.address("gateway", None)]);
            // The remaining clusters are discovered.
            if let Some((name, _)) = others.iter().find(|(other, _)| *other != cluster) {
                command.args([
                    "--gateway-remote-name",
                    name,
                    "--gateway-remote-urls",
                    &listeners(name, "gateway"),
                ]);
            }
        }
        if plan.streams {
            command.arg("--streams-directory").arg(node.folder.join("store"));
            command.args(["--cluster-expected-nodes", &plan.nodes.to_string()]);
        } else if !may_lead_to_streams(&plan.flags) {
            command.env("RINGBOLT_MQTT_AWAIT_STORE", "no");
        }
        command.args(&plan.flags).envs(logins.iter().cloned());
        children.push(command.spawn().map_err(|error| format!("cannot start {}: {error}", node.name))?);
        // The command has a copy of the lock.
        drop(command);
        if !wait_until(|| !node.is_running() || node.ports().is_some()) || !node.is_running() {
            let log = std::fs::read_to_string(node.folder.join("log")).unwrap_or_default();
            return Err(format!("{} did not start:\n{}", node.name, log.trim_end()));
        }
        std::fs::copy(node.folder.join("ports"), node.folder.join(LAST_PORTS))
            .map_err(named(&node.folder))?;
    }
    let (all, file) = (running(), directory.join(PLAN));
    replace(&file, &serde_json::json!(plan).to_string()).map_err(named(&file))?;
    wait_until(|| all.iter().all(|node| is_connected(node, &all, &plan)))
        .then_some(())
        .ok_or_else(|| format!("the nodes did not connect: see the logs in {}", directory.display()))
}

/// Whether the nodes' own settings could link them to other servers, or decide on that themselves.
fn may_lead_to_streams(flags: &[String]) -> bool {
    let keys = ["config", "leaf-remote-urls", "gateway-remote-urls", "cluster-routes", "mqtt-await-store"];
    keys.iter().any(|key| {
        flags.iter().any(|flag| flag.trim_start_matches('-').starts_with(key))
            || std::env::var_os(format!("RINGBOLT_{}", key.to_uppercase().replace('-', "_"))).is_some()
    })
}

/// The variables that give these links, named by their keys, a login.
fn link_logins(directory: &Path, links: &[&str]) -> Result<Vec<(String, String)>, String> {
    if links.is_empty() {
        return Ok(Vec::new());
    }
    let file = directory.join(PASSWORD);
    if !file.exists() {
        std::fs::create_dir_all(directory).map_err(named(directory))?;
        create(&file, &nkeys::KeyPair::new_user().public_key()).map_err(named(&file))?;
    }
    let password = std::fs::read_to_string(&file).map_err(named(&file))?;
    let login = |key: &&str| {
        [("USER", "node"), ("PASSWORD", password.trim())]
            .map(|(name, value)| (format!("RINGBOLT_{}_{name}", key.to_uppercase()), value.to_owned()))
    };
    Ok(links.iter().flat_map(login).collect())
}

/// Whether a node has all its routes and gateways. Each node is given with its cluster.
fn is_connected((cluster, ports): &(String, Value), all: &[(String, Value)], plan: &Plan) -> bool {
    let (varz, peers) = (page(ports, "/varz"), all.iter().filter(|(other, _)| other == cluster).count() - 1);
    let (pool, gateways) = (varz["cluster"]["pool_size"].as_u64().unwrap_or(0), page(ports, "/gatewayz"));
    varz["remotes"] == peers
        && varz["routes"].as_u64() >= Some((pool + 1) * peers as u64)
        && all.iter().all(|(other, _)| other == cluster || gateways["outbound_gateways"][other].is_object())
        && (!plan.streams || plan.nodes == 1 || can_place_replicas(ports, peers + 1))
}

fn can_place_replicas(ports: &Value, count: usize) -> bool {
    let status = page(ports, "/cluster");
    let is_ready = |node: &&Value| ["online", "healthy", "current"].iter().all(|key| node[key] == true);
    status["nodes"].as_array().is_some_and(|nodes| nodes.iter().filter(is_ready).count() >= count)
}

fn stop(directory: &Path, nodes: &[Node]) -> Result<String, String> {
    let pids: Vec<Pid> = nodes
        .iter()
        .filter_map(|node| Pid::from_raw(node.ports()?["pid"].as_u64()?.try_into().ok()?))
        .collect();
    for &pid in &pids {
        // The wait below reports a node that did not get the signal.
        let _ = kill_process(pid, Signal::INT);
    }
    if wait_until(|| !nodes.iter().any(Node::is_running)) {
        let plan = directory.join(PLAN);
        if plan.exists() {
            std::fs::remove_file(&plan).map_err(named(&plan))?;
        }
        Ok(format!("stopped {} nodes\n", pids.len()))
    } else {
        Err(format!("some nodes did not stop:\n{}", status(nodes).trim_end()))
    }
}

fn status(nodes: &[Node]) -> String {
    let has_gateways = nodes.iter().filter_map(Node::ports).any(|ports| ports["gateway"].is_string());
    let line = |[name, pid, nats, native, admin, peers, clients, cluster]: [String; 8]| {
        let last = if has_gateways { format!("{clients:<8} {cluster}") } else { clients };
        format!("{name:<7} {pid:<8} {nats:<16} {native:<16} {admin:<16} {peers:<6} {last}\n")
    };
    let mut table =
        line(["node", "pid", "nats", "native", "admin", "peers", "clients", "cluster"].map(str::to_owned));
    for node in nodes {
        table += &node.ports().map_or(format!("{:<7} stopped\n", node.name), |ports| {
            let [pid, nats, native, admin] = ["pid", "nats", "native", "admin"].map(|key| text(&ports[key]));
            let page = page(&ports, "/varz");
            line([
                node.name.clone(),
                pid,
                nats,
                native,
                admin,
                text(&page["remotes"]),
                text(&page["connections"]),
                text(&page["gateway"]["name"]),
            ])
        });
    }
    table
}

struct Node {
    name: String,
    folder: PathBuf,
}

impl Node {
    fn all(directory: &Path) -> impl Iterator<Item = Node> {
        (1..=NODES_MAX)
            .map(|number| format!("node{number}"))
            .map(|name| Node { folder: directory.join(&name), name })
    }

    /// The lock, unlike a process id, cannot come to mean another process.
    fn is_running(&self) -> bool {
        File::open(self.folder.join("lock"))
            .is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
    }

    /// The addresses and process id of a node that is ready.
    fn ports(&self) -> Option<Value> {
        serde_json::from_slice(&std::fs::read(self.folder.join("ports")).ok()?)
            .ok()
            .filter(|_| self.is_running())
    }

    /// A listener's address. Without a free `preferred` port, it keeps its last one if that is free, so that
    /// clients can reconnect.
    fn address(&self, listener: &str, preferred: Option<u16>) -> String {
        let last_port = || {
            let ports: Value =
                serde_json::from_slice(&std::fs::read(self.folder.join(LAST_PORTS)).ok()?).ok()?;
            Some(ports[listener].as_str()?.parse::<SocketAddr>().ok()?.port())
        };
        let last_port = last_port().filter(|port| ![NATS_PORT, NATIVE_PORT, ADMIN_PORT].contains(port));
        let is_free = |&port: &u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
        format!("127.0.0.1:{}", preferred.into_iter().chain(last_port).find(is_free).unwrap_or(0))
    }

    fn command(&self, port: u16, cluster: &str) -> std::io::Result<process::Command> {
        std::fs::create_dir_all(&self.folder)?;
        let lock = File::create(self.folder.join("lock"))?;
        lock.try_lock()?;
        File::create(self.folder.join("ports"))?;
        let log = self.folder.join("log");
        if log.exists() {
            std::fs::rename(&log, self.folder.join(LAST_LOG))?;
        }
        let log = File::create(log)?;
        crate::io::huge_pages::restore();
        let mut command = process::Command::new(std::env::current_exe()?);
        command.process_group(0).stdin(lock).stdout(log.try_clone()?).stderr(log);
        let nats = if port == 0 { self.address("nats", None) } else { format!("127.0.0.1:{port}") };
        command.args(["--name", &self.name, "--nats", &nats]);
        let admin = self.address("admin", (port == NATS_PORT).then_some(ADMIN_PORT));
        command.args(["--admin", &admin, "--ports-file"]).arg(self.folder.join("ports"));
        // These are variables so that flags can override them.
        let native = self.address("native", (port == NATS_PORT).then_some(NATIVE_PORT));
        let defaults =
            [("NATIVE", &*native), ("CLUSTER_NAME", cluster), ("SHARDS", "1"), ("WAIT", "efficient")];
        command.envs(defaults.map(|(key, value)| (format!("RINGBOLT_{key}"), value)));
        Ok(command)
    }
}

/// A JSON page of a node, or null if it does not answer.
fn page(ports: &Value, path: &str) -> Value {
    let fetch = || {
        let stream = local_admin::connect(ports["admin"].as_str()?.parse().ok()?)?;
        let response = local_admin::exchange(stream, "GET", path, Duration::from_secs(2)).ok()?;
        serde_json::from_slice(local_admin::split(&response)?.1).ok()
    };
    fetch().unwrap_or_default()
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

fn wait_until(is_done: impl Fn() -> bool) -> bool {
    let started = Instant::now();
    while !is_done() {
        if started.elapsed() > WAIT_MAX {
            return false;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    true
}

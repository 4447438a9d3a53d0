//! How one server is started: the command line and the configuration file of each program.

use super::program::{Program, find_ringbolt};
use crate::dialect::Dialect;
use crate::parse::{io_choice, parse_cores};
use crate::transport::Transport;
use ringbolt_ring::{Address, Backend};
use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::io::Write;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use tempfile::NamedTempFile;

const PRODUCTION_CONFIG: &str = include_str!("../../workloads/production.conf");
const ANY_LOCAL_PORT: &str = "127.0.0.1:0";
const CONNECT_TIME_MAX: Duration = Duration::from_millis(200);
const CLUSTER_NAME: &str = "tasks";

/// Everything that decides how one server starts.
///
/// It holds values and no open files or chosen ports, so it can be sent to the server's host, and can start
/// the server again after a crash.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Launch {
    program: Program,
    cores: String,
    dialect: Dialect,
    is_unix: bool,
    /// Of the listener that is driven. The others stay on loopback.
    pub(crate) ip: IpAddr,
    /// ringbolt-server admits only the clients that present it.
    pub(super) token: Option<String>,
    websocket: bool,
    production: bool,
    /// The certificate with its key, and whether the handshake comes first.
    tls: Option<(String, bool)>,
    pub(super) storage: Storage,
    /// The server's place in a cluster, and the cluster address of each node.
    pub(super) cluster: Option<(usize, Vec<SocketAddr>)>,
    /// A command before the program, which must replace itself with the words that follow.
    pub(crate) wrapper: Vec<String>,
}

/// Where a started server gets a new directory for its streams.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Storage {
    None,
    /// In the temporary directory of the server's host.
    Temporary,
    Below(PathBuf),
}

/// How a server shows that it is ready.
pub(super) enum Listener {
    /// It accepts connections here.
    Known(SocketAddr),
    /// ringbolt-server writes `{"native": "127.0.0.1:7700", …}` to this file.
    Announced { ports: PathBuf, name: &'static str, ip: IpAddr, socket: Option<PathBuf> },
}

impl Storage {
    /// Below this directory, or else in the temporary one.
    pub fn at(directory: Option<PathBuf>) -> Storage {
        directory.map_or(Storage::Temporary, Storage::Below)
    }

    /// The directory of this host in which the server's own is made.
    pub fn parent(&self) -> Option<PathBuf> {
        match self {
            Storage::None => None,
            Storage::Temporary => Some(std::env::temp_dir()),
            Storage::Below(directory) => Some(directory.clone()),
        }
    }
}

impl Launch {
    /// A single server without streams, which takes `dialect` over `transport` on a free port of loopback.
    pub fn new(
        program: Program,
        cores: &str,
        dialect: Dialect,
        transport: &Transport,
    ) -> Result<Launch, String> {
        let made = transport.tls.as_ref().and_then(|tls| Some((tls.certificate.as_ref()?, tls.first)));
        let tls = made.map(|(made, first)| std::fs::read_to_string(&made.path).map(|pem| (pem, first)));
        let launch = Launch {
            program,
            cores: cores.to_owned(),
            dialect,
            is_unix: false,
            ip: [127, 0, 0, 1].into(),
            token: None,
            websocket: transport.websocket,
            production: transport.production,
            tls: tls
                .transpose()
                .map_err(|error| format!("cannot read the generated certificate: {error}"))?,
            storage: Storage::None,
            cluster: None,
            wrapper: Vec::new(),
        };
        if matches!(launch.program, Program::Ringbolt { .. }) {
            launch.ringbolt_listener()?;
        }
        Ok(launch)
    }

    /// ringbolt-server is driven over a Unix socket instead.
    pub fn on_unix_socket(self) -> Result<Launch, String> {
        if self.dialect != Dialect::Native {
            return Err("--unix requires --dialect native".to_owned());
        }
        if self.tls.is_some() || self.websocket {
            return Err("--unix cannot be combined with TLS or WebSocket".to_owned());
        }
        Ok(Launch { is_unix: true, ..self })
    }

    /// Chooses the port, and writes the configuration to `files`. The limits at which a peer would drop
    /// messages are lifted.
    pub(super) fn prepare(&self, files: &Path, store: Option<&Path>) -> Result<(Command, Listener), String> {
        let (mut command, address) = match &self.program {
            Program::Ringbolt { path, flags } => {
                let program = path.clone().map_or_else(find_ringbolt, Ok)?;
                return self.prepare_ringbolt(&program, flags, files, store);
            }
            Program::Nats { path, syncs_always } => {
                let (mut command, address) = (self.command(path), free_address()?);
                let text = self.nats_config(address, *syncs_always, files, store)?;
                command.arg("-c").arg(write_file(files, &text)?);
                (command, address)
            }
            Program::Redis(path) => {
                let (mut command, address) = (self.command(path), free_address()?);
                command.args(["--bind", "127.0.0.1", "--port", &address.port().to_string()]);
                command.args(["--save", "", "--appendonly", "no"]);
                command.args(["--client-output-buffer-limit", "pubsub 0 0 0"]);
                (command, address)
            }
            Program::Mosquitto(path) => {
                let (mut command, address) = (self.command(path), free_address()?);
                let text = format!(
                    "listener {} 127.0.0.1\nallow_anonymous true\nmax_queued_messages 0\n\
                     max_inflight_messages 0\nset_tcp_nodelay true\nlog_dest none\n",
                    address.port()
                );
                command.arg("-c").arg(write_file(files, &text)?);
                (command, address)
            }
            Program::Relay { spins } => {
                let own =
                    std::env::current_exe().map_err(|error| format!("cannot find this program: {error}"))?;
                let (mut command, address) = (self.command(own), free_address()?);
                command.args(["limit", "--listen", &address.to_string()]).args(spins.then_some("--spin"));
                (command, address)
            }
            Program::Command { words, address } => {
                let (program, arguments) = words.split_first().ok_or("the server's command is empty")?;
                if accepts(address) {
                    return Err(format!("another process is listening on {address}: stop it first"));
                }
                let mut command = self.command(program);
                command.args(arguments);
                (command, *address)
            }
        };
        command.stderr(Stdio::null());
        Ok((command, Listener::Known(address)))
    }

    /// None for ringbolt-server, which pins itself. But a wrapper limits its resources, and its recovery runs
    /// before its shards are pinned.
    pub(super) fn pinned_to(&self) -> Result<Vec<usize>, String> {
        let pins_itself = matches!(self.program, Program::Ringbolt { .. }) && self.wrapper.is_empty();
        if pins_itself { Ok(Vec::new()) } else { parse_cores(&self.cores) }
    }

    fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut words = self.wrapper.iter().map(OsStr::new).chain([program.as_ref()]);
        let mut command = Command::new(words.next().expect("the program is the last word"));
        command.args(words).stdin(Stdio::null()).stdout(Stdio::null());
        // ringbolt-server and the baseline relay inherit an explicit `--io`.
        command.envs(Backend::forced().map(|_| ("RINGBOLT_IO", io_choice())));
        command
    }

    fn prepare_ringbolt(
        &self,
        program: &Path,
        flags: &[String],
        files: &Path,
        store: Option<&Path>,
    ) -> Result<(Command, Listener), String> {
        let (mut command, name) = (self.command(program), self.ringbolt_listener()?);
        if self.production {
            command.args(["nats", "-c"]).arg(write_file(files, PRODUCTION_CONFIG)?);
            // In this mode `--log` names a file, and every start would warn of the plain passwords.
            command.env("RINGBOLT_LOG", "error");
        } else if !self.ip.is_loopback() || self.token.is_some() {
            // The links of a cluster and the admin listener stay on loopback, and need no login there.
            command.env("RINGBOLT_OPEN", "yes");
        }
        if let Some(token) = &self.token {
            let users = write_file(files, &format!("authorization {{ token: {token:?} }}\n"))?;
            command.env("RINGBOLT_ACCESS_FILE", users).env("RINGBOLT_AUTH_PLAINTEXT", "yes");
        }
        command.args(["--cores", &self.cores]);
        for (setting, value) in self.ringbolt_defaults(name) {
            let flag = format!("--{setting}");
            if self.program.given(&flag).is_none() {
                command.args([flag, value]);
            }
        }
        if let Some((pem, is_first)) = &self.tls {
            let path = write_file(files, pem)?;
            for flag in ["--tls-cert-file", "--tls-key-file", "--tls-ca-file"] {
                command.arg(flag).arg(&path);
            }
            command.args(is_first.then_some("--tls-handshake-first=yes"));
            // It keeps to its cores, unless its flags say otherwise: the others are the generator's.
            command.env("RINGBOLT_TLS_HANDSHAKE_THREADS", "0");
        }
        let (ports, socket) = (files.join("ports"), self.is_unix.then(|| files.join("socket")));
        command.arg("--ports-file").arg(&ports);
        if let Some(socket) = &socket {
            command.arg("--native-unix").arg(socket);
        }
        if let Some(store) = store {
            command.arg("--streams-directory").arg(store);
        }
        command.args(flags);
        Ok((command, Listener::Announced { ports, name, ip: self.ip, socket }))
    }

    /// The name of the listener that is driven.
    fn ringbolt_listener(&self) -> Result<&'static str, String> {
        match self.dialect {
            Dialect::Redis | Dialect::Raw => {
                Err("--address is required: ringbolt-server does not support this dialect".to_owned())
            }
            _ if self.websocket => Ok("websocket"),
            Dialect::Native => Ok("native"),
            Dialect::Nats => Ok("nats"),
            Dialect::Mqtt | Dialect::MqttQos1 | Dialect::MqttSessions => Ok("mqtt"),
        }
    }

    /// The settings that the server's flags may replace.
    fn ringbolt_defaults(&self, driven: &'static str) -> Vec<(&'static str, String)> {
        // The metrics show how several shards have shared the work.
        let has_shards = self.cores.contains([',', '-']) || self.program.given("--shards").is_some();
        let admin = if has_shards { ANY_LOCAL_PORT } else { "off" };
        let mut defaults =
            vec![("admin", admin.to_owned()), (driven, SocketAddr::new(self.ip, 0).to_string())];
        for other in ["native", "nats"].into_iter().filter(|&name| name != driven) {
            defaults.push((other, ANY_LOCAL_PORT.to_owned()));
        }
        if !self.production {
            defaults.push(("log", "warn".to_owned()));
        }
        if let Some((node, routes)) = &self.cluster {
            let earlier: Vec<String> = routes[..*node].iter().map(SocketAddr::to_string).collect();
            defaults.extend([
                ("name", format!("node{node}")),
                ("cluster-name", CLUSTER_NAME.to_owned()),
                ("cluster", routes[*node].to_string()),
                ("cluster-routes", earlier.join(",")),
            ]);
            if !matches!(self.storage, Storage::None) {
                defaults.push(("cluster-expected-nodes", routes.len().to_string()));
            }
        }
        defaults
    }

    fn nats_config(
        &self,
        address: SocketAddr,
        syncs_always: bool,
        files: &Path,
        store: Option<&Path>,
    ) -> Result<String, String> {
        let mut text = format!("listen: \"{address}\"\n");
        if let Some((pem, _)) = &self.tls {
            text += &format!("tls {{ cert_file: {0:?}, key_file: {0:?} }}\n", write_file(files, pem)?);
        }
        if self.websocket {
            let plain = if self.tls.is_none() { "no_tls: true\n" } else { "" };
            text = format!("listen: \"127.0.0.1:-1\"\nwebsocket {{\n{text}{plain}}}\n");
        }
        if let Some(store) = store {
            let sync = if syncs_always { ", sync_interval: always" } else { "" };
            text += &format!("jetstream {{ store_dir: {store:?}{sync} }}\n");
        }
        if let Some((node, routes)) = &self.cluster {
            let urls: Vec<String> = routes.iter().map(|route| format!("nats://{route}")).collect();
            let block = format!("name: {CLUSTER_NAME}, listen: \"{}\", routes: {urls:?}", routes[*node]);
            text += &format!("server_name: node{node}\ncluster {{ {block} }}\n");
        }
        if self.production {
            text += PRODUCTION_CONFIG;
        }
        Ok(text)
    }
}

impl Listener {
    /// The address to drive and the admin listener, once the server is ready.
    pub fn find(&self) -> Option<(Address, Option<SocketAddr>)> {
        match self {
            Listener::Known(address) => accepts(address).then(|| ((*address).into(), None)),
            Listener::Announced { ports, name, ip, socket } => {
                let ports: serde_json::Value = serde_json::from_slice(&std::fs::read(ports).ok()?).ok()?;
                let port = |name: &str| ports[name].as_str()?.parse::<SocketAddr>().ok();
                let mut tcp = port(name)?;
                if tcp.ip().is_unspecified() {
                    tcp.set_ip(*ip);
                }
                Some((socket.clone().map_or(tcp.into(), Address::Unix), port("admin")))
            }
        }
    }
}

fn accepts(address: &SocketAddr) -> bool {
    TcpStream::connect_timeout(address, CONNECT_TIME_MAX).is_ok()
}

/// A new file in `folder`, which only its owner can read.
fn write_file(folder: &Path, text: &str) -> Result<PathBuf, String> {
    let written = NamedTempFile::new_in(folder).and_then(|mut file| {
        file.write_all(text.as_bytes())?;
        Ok(file.keep()?.1)
    });
    written.map_err(|error| format!("cannot write to {}: {error}", folder.display()))
}

/// A port nobody listens on now.
///
/// A closed connection stays on it in TIME_WAIT for a minute. So the kernel chooses it for no other socket,
/// such as a listener of the node that starts first, while a server that names it can still listen.
pub(super) fn free_address() -> Result<SocketAddr, String> {
    let reserve = |listener: TcpListener| {
        let address = listener.local_addr()?;
        let _client = TcpStream::connect(address)?;
        // The end that closes first is the one that waits.
        drop(listener.accept()?);
        Ok(address)
    };
    TcpListener::bind(ANY_LOCAL_PORT).and_then(reserve).map_err(|error| format!("no free port: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn a_free_address_is_kept_for_its_server() {
        let addresses = BTreeSet::from_iter((0..500).map(|_| free_address().expect("a port")));
        assert_eq!(addresses.len(), 500, "a port was given away twice");
        for address in addresses {
            TcpListener::bind(address).expect("a server can listen on it");
        }
    }
}

//! Servers the generator starts itself: pinned, awaited, and stopped whatever happens.

use crate::dialect::Dialect;
use crate::host::{Link, Order};
use crate::interrupts::{self, Guard};
use crate::parse::parse_cores;
use crate::production;
use crate::transport::Transport;
use ringbolt_ring::{Address, Backend};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use rustix::thread::{CpuSet, sched_setaffinity};
use serde::{Deserialize, Serialize};
use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::{NamedTempFile, TempDir};

/// A server has this long to listen.
const START_TIME_MAX: Duration = Duration::from_secs(20);
/// And this long to stop before it is killed.
const STOP_TIME_MAX: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub struct ServerProcess {
    process: Process,
    /// TCP, or the Unix socket if that was asked for.
    pub address: Address,
    admin: Option<SocketAddr>,
    /// Both directories are removed after the server has stopped.
    _files: Option<TempDir>,
    _store: Option<TempDir>,
}

#[derive(Debug)]
enum Process {
    Here {
        child: Child,
        _guard: Guard,
    },
    /// The helper on the server's host owns the process and its directories.
    There(Arc<Link>, u32),
}

/// Which of the server's listeners is driven.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Door {
    Native,
    NativeUnix,
    Nats,
    Mqtt,
}

impl Door {
    /// The listener for a dialect; none if ringbolt does not speak it.
    pub fn of(dialect: Dialect, unix: bool) -> Result<Door, String> {
        match (dialect, unix) {
            (Dialect::Native, false) => Ok(Door::Native),
            (Dialect::Native, true) => Ok(Door::NativeUnix),
            (Dialect::Nats, false) => Ok(Door::Nats),
            (Dialect::Mqtt | Dialect::MqttQos1 | Dialect::MqttSessions, false) => Ok(Door::Mqtt),
            (Dialect::Nats | Dialect::Mqtt | Dialect::MqttQos1 | Dialect::MqttSessions, true) => {
                Err("--unix requires --dialect native".to_owned())
            }
            (Dialect::Redis | Dialect::Raw, _) => {
                Err("--address is required: ringbolt-server does not support this dialect".to_owned())
            }
        }
    }
}

/// ringbolt-server and the baseline relay inherit an explicit `--io`.
fn server_command(program: impl AsRef<std::ffi::OsStr>) -> Command {
    let forced = Backend::CHOICES.into_iter().find(|(_, io)| io.is_some() && *io == Backend::forced());
    let mut command = Command::new(program);
    command.envs(forced.map(|(name, _)| ("RINGBOLT_IO", name)));
    command
}

/// How ringbolt-server is started, in a form that can be sent to another host.
#[derive(Serialize, Deserialize)]
pub(crate) struct Launch {
    pub cores: String,
    pub flags: Vec<String>,
    pub door: Door,
    /// Of the listener that is driven. The others stay on loopback.
    pub ip: IpAddr,
    pub websocket: bool,
    pub production: bool,
    /// The certificate with its key, and whether the handshake comes first.
    pub tls: Option<(String, bool)>,
    pub has_store: bool,
    /// Where the store is made, if not in the temporary directory.
    pub store_parent: Option<PathBuf>,
}

impl Launch {
    pub fn new(cores: &str, flags: &[String], door: Door, transport: &Transport) -> Result<Launch, String> {
        if door == Door::NativeUnix && !transport.is_plain() {
            return Err("--unix cannot be combined with TLS or WebSocket".to_owned());
        }
        let made = transport.tls.as_ref().and_then(|tls| Some((tls.certificate.as_ref()?, tls.first)));
        let tls = made.map(|(made, first)| std::fs::read_to_string(&made.path).map(|pem| (pem, first)));
        Ok(Launch {
            cores: cores.to_owned(),
            flags: flags.to_vec(),
            door,
            ip: [127, 0, 0, 1].into(),
            websocket: transport.websocket,
            production: transport.production,
            tls: tls
                .transpose()
                .map_err(|error| format!("cannot read the generated certificate: {error}"))?,
            has_store: false,
            store_parent: None,
        })
    }

    /// Starts the server on this host, on free ports.
    pub fn start(&self, program: &Path) -> Result<ServerProcess, String> {
        let folder = |parent: Option<&PathBuf>, prefix| {
            let parent = parent.cloned().unwrap_or_else(std::env::temp_dir);
            TempDir::with_prefix_in(prefix, &parent)
                .map_err(|error| format!("cannot make a directory in {}: {error}", parent.display()))
        };
        let files = folder(None, "ringbolt-")?;
        let store =
            self.has_store.then(|| folder(self.store_parent.as_ref(), "ringbolt-streams-")).transpose()?;
        let (ports, socket) = (files.path().join("ports"), files.path().join("socket"));
        let mut command = self.command(program, files.path())?;
        command.arg("--ports-file").arg(&ports);
        if self.door == Door::NativeUnix {
            command.arg("--native-unix").arg(&socket);
        }
        if let Some(store) = &store {
            command.arg("--streams-directory").arg(store.path());
        }
        command.args(&self.flags).stdin(Stdio::null()).stdout(Stdio::null());
        // A second signal would not stop a server that starts during its cleanup.
        interrupts::check()?;
        let child = start(command, &[]).map_err(|error| {
            format!("cannot start {} ({error}): build it with `cargo build --release`", program.display())
        })?;
        let mut server = ServerProcess::new(child, Address::Unix(socket), Some(files), store);
        let tcp = server.await_until(|| read_port(&ports, self.listener()))?;
        if self.door != Door::NativeUnix {
            let ip = if tcp.ip().is_unspecified() { self.ip } else { tcp.ip() };
            server.address = SocketAddr::new(ip, tcp.port()).into();
        }
        server.admin = read_port(&ports, "admin");
        Ok(server)
    }

    fn listener(&self) -> &'static str {
        match self.door {
            _ if self.websocket => "websocket",
            Door::Nats => "nats",
            Door::Mqtt => "mqtt",
            Door::Native | Door::NativeUnix => "native",
        }
    }

    fn command(&self, program: &Path, files: &Path) -> Result<Command, String> {
        let mut command = server_command(program);
        // The metrics show how several shards have shared the work.
        let has_shards =
            self.cores.contains([',', '-']) || self.flags.iter().any(|flag| flag.starts_with("--shards"));
        let (driven, local) = (SocketAddr::new(self.ip, 0).to_string(), "127.0.0.1:0");
        let mut defaults =
            vec![("admin", if has_shards { local } else { "off" }), (self.listener(), &driven)];
        defaults
            .extend([("native", local), ("nats", local)].iter().filter(|(name, _)| *name != self.listener()));
        if self.production {
            command.args(with_file(Path::new("nats"), &files.join("conf"), production::CONFIG)?);
            // In this mode `--log` names a file, and every start would warn of the plain passwords.
            command.env("RINGBOLT_LOG", "error");
        } else {
            defaults.push(("log", "warn"));
            command.envs((!self.ip.is_loopback()).then_some(("RINGBOLT_OPEN", "yes")));
        }
        command.args(["--cores", &self.cores]);
        for (flag, value) in defaults.into_iter().map(|(name, value)| (format!("--{name}"), value)) {
            if !self.flags.iter().any(|given| given.split('=').next() == Some(&flag)) {
                command.args([&flag, value]);
            }
        }
        if let Some((pem, is_first)) = &self.tls {
            // Only the owner can read a temporary file.
            let written = NamedTempFile::new_in(files).and_then(|mut file| {
                file.write_all(pem.as_bytes())?;
                Ok(file.keep()?.1)
            });
            let path = written.map_err(|error| format!("cannot write the certificate: {error}"))?;
            for flag in ["--tls-cert-file", "--tls-key-file", "--tls-ca-file"] {
                command.arg(flag).arg(&path);
            }
            command.args(is_first.then_some("--tls-handshake-first=yes"));
            // It keeps to its cores, unless its flags say otherwise: the others are the generator's.
            command.env("RINGBOLT_TLS_HANDSHAKE_THREADS", "0");
        }
        Ok(command)
    }
}

impl ServerProcess {
    fn new(child: Child, address: Address, files: Option<TempDir>, store: Option<TempDir>) -> ServerProcess {
        let pid = Pid::from_child(&child);
        let folders: Vec<PathBuf> =
            files.iter().chain(&store).map(|folder| folder.path().to_owned()).collect();
        let _guard = interrupts::guard(move || {
            // Until it has ended it has its ports.
            if kill_process(pid, Signal::KILL).is_ok() {
                let _ = waitpid(Some(pid), WaitOptions::empty());
            }
            folders.iter().for_each(|folder| drop(std::fs::remove_dir_all(folder)));
        });
        ServerProcess {
            process: Process::Here { child, _guard },
            address,
            admin: None,
            _files: files,
            _store: store,
        }
    }

    /// Starts ringbolt-server on `cores` and free ports, to be driven at `door`.
    pub fn ringbolt(
        program: &Path,
        cores: &str,
        flags: &[String],
        door: Door,
        transport: &Transport,
    ) -> Result<ServerProcess, String> {
        Launch::new(cores, flags, door, transport)?.start(program)
    }

    /// Has the helper on another host start a server.
    pub(crate) fn through(link: Arc<Link>, order: &impl Serialize) -> Result<ServerProcess, String> {
        interrupts::check()?;
        let (pid, address, admin): (u32, String, _) = link.ask(order)?;
        let address = parse_address(&address)?;
        Ok(ServerProcess { process: Process::There(link, pid), address, admin, _files: None, _store: None })
    }

    /// Starts any server by its command line, pinned to `cores`, and waits until `address` accepts.
    pub fn command(words: &[String], cores: &str, address: SocketAddr) -> Result<ServerProcess, String> {
        let (program, arguments) = words.split_first().ok_or("the server's command is empty")?;
        if TcpStream::connect_timeout(&address, Duration::from_millis(200)).is_ok() {
            return Err(format!("another process is listening on {address}: stop it first"));
        }
        let cores = parse_cores(cores)?;
        let mut command = server_command(program);
        command.args(arguments).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        interrupts::check()?;
        let child = start(command, &cores).map_err(|error| format!("cannot start {program}: {error}"))?;
        let mut server = ServerProcess::new(child, address.into(), None, None);
        server.await_until(|| TcpStream::connect_timeout(&address, Duration::from_millis(200)).ok())?;
        Ok(server)
    }

    /// Returns whether it ended without being killed.
    pub fn stop(&mut self) -> bool {
        let child = match &mut self.process {
            Process::Here { child, .. } => child,
            Process::There(link, pid) => {
                return link.ask(&Order::Stop { pid: *pid, at_once: false }) == Ok(true);
            }
        };
        // SIGTERM first, so that it leaves in order.
        let runs = matches!(child.try_wait(), Ok(None));
        let asked = runs && kill_process(Pid::from_child(child), Signal::TERM).is_ok();
        let started = Instant::now();
        while asked && started.elapsed() < STOP_TIME_MAX {
            if let Ok(Some(_)) = child.try_wait() {
                return true;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        self.kill();
        false
    }

    /// `kill -9`, and waits until it is gone.
    pub fn kill(&mut self) {
        // Already gone is as good.
        match &mut self.process {
            Process::Here { child, .. } => drop((child.kill(), child.wait())),
            Process::There(link, pid) => drop(link.ask::<bool>(&Order::Stop { pid: *pid, at_once: true })),
        }
    }

    /// Where ringbolt-server shows its metrics, if it has several shards or its flags asked for that.
    pub fn admin(&self) -> Option<SocketAddr> {
        self.admin
    }

    /// On the server's host.
    pub fn pid(&self) -> u32 {
        match &self.process {
            Process::Here { child, .. } => child.id(),
            Process::There(_, pid) => *pid,
        }
    }

    fn await_until<T>(&mut self, mut ready: impl FnMut() -> Option<T>) -> Result<T, String> {
        let started = Instant::now();
        loop {
            if let Some(value) = ready() {
                return Ok(value);
            }
            if let Process::Here { child, .. } = &mut self.process
                && let Ok(Some(status)) = child.try_wait()
            {
                return Err(format!("the server exited during startup ({status}): see its output above"));
            }
            if started.elapsed() > START_TIME_MAX {
                return Err(format!("the server did not listen within {START_TIME_MAX:?}"));
            }
            crate::interrupts::check()?;
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Reads an address as it is displayed.
pub(crate) fn parse_address(text: &str) -> Result<Address, String> {
    match text.strip_prefix("unix:") {
        Some(path) => Ok(Address::Unix(path.into())),
        None => text.parse().map(Address::Inet).map_err(|error| format!("{text}: {error}")),
    }
}

/// Starts a server, on `cores` if any are given: a child inherits the affinity of the thread that starts it.
/// It has a process group of its own, so that Ctrl-C in a terminal does not stop it before the run has ended.
fn start(mut command: Command, cores: &[usize]) -> io::Result<Child> {
    command.process_group(0);
    if cores.is_empty() {
        return command.spawn();
    }
    let mut set = CpuSet::new();
    cores.iter().filter(|&&core| core < CpuSet::MAX_CPU).for_each(|&core| set.set(core));
    let refused = io::Error::other(format!("cannot pin to cores {cores:?}"));
    let thread = std::thread::spawn(move || {
        sched_setaffinity(None, &set).map_err(|_| refused)?;
        command.spawn()
    });
    thread.join().map_err(|_| io::Error::other("the starting thread panicked"))?
}

/// `{"native": "127.0.0.1:7700", …}`, written by the server once it is ready.
fn read_port(path: &Path, key: &str) -> Option<SocketAddr> {
    let text = std::fs::read_to_string(path).ok()?;
    let ports: serde_json::Value = serde_json::from_str(&text).ok()?;
    ports[key].as_str()?.parse().ok()
}

/// ringbolt-server: `RINGBOLT_SERVER`, else beside this program, else on the `PATH`.
pub fn find_ringbolt() -> Result<PathBuf, String> {
    if let Some(path) = std::env::var_os("RINGBOLT_SERVER") {
        return Ok(path.into());
    }
    crate::programs::installed("ringbolt-server").ok_or_else(|| {
        "ringbolt-server is neither beside this program nor on the PATH: install it, build it with \
         `cargo build --release`, or set RINGBOLT_SERVER"
            .to_owned()
    })
}

/// The command line of a program with this configuration file, which is written.
pub fn with_file(program: &Path, file: &Path, text: &str) -> Result<Vec<String>, String> {
    std::fs::write(file, text).map_err(|error| format!("cannot write {}: {error}", file.display()))?;
    Ok(words(program, &["-c", &file.to_string_lossy()]))
}

pub fn words(program: &Path, arguments: &[&str]) -> Vec<String> {
    let program = program.to_string_lossy().into_owned();
    [program].into_iter().chain(arguments.iter().map(|&word| word.to_owned())).collect()
}

/// A port nobody listens on now.
pub fn free_address() -> Result<SocketAddr, String> {
    TcpListener::bind("127.0.0.1:0")
        .and_then(|listener| listener.local_addr())
        .map_err(|error| format!("no free port: {error}"))
}

//! Servers the generator starts itself: pinned, awaited, and stopped whatever happens.

use crate::dialect::Dialect;
use crate::interrupts::{self, Guard};
use crate::parse::parse_cores;
use crate::production;
use crate::transport::Transport;
use ringbolt_ring::{Address, Backend};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use rustix::thread::{CpuSet, sched_setaffinity};
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// A server has this long to listen.
const START_TIME_MAX: Duration = Duration::from_secs(20);
/// And this long to stop before it is killed.
const STOP_TIME_MAX: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub struct ServerProcess {
    child: Child,
    /// TCP, or the Unix socket if that was asked for.
    pub address: Address,
    ports_file: Option<PathBuf>,
    /// Removed after the server has stopped.
    pub(crate) store: Option<tempfile::TempDir>,
    _guard: Guard,
}

/// Which of the server's listeners is driven.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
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

impl ServerProcess {
    fn new(child: Child, address: Address, ports_file: Option<PathBuf>) -> ServerProcess {
        let (pid, file) = (Pid::from_child(&child), ports_file.clone());
        let guard = interrupts::guard(move || {
            // Until it has ended it has its ports.
            if kill_process(pid, Signal::KILL).is_ok() {
                let _ = waitpid(Some(pid), WaitOptions::empty());
            }
            remove_files(file.as_deref());
        });
        ServerProcess { child, address, ports_file, store: None, _guard: guard }
    }

    /// Starts ringbolt-server on `cores` and free ports, to be driven at `door`.
    pub fn ringbolt(
        program: &Path,
        cores: &str,
        flags: &[String],
        door: Door,
        transport: &Transport,
    ) -> Result<ServerProcess, String> {
        if door == Door::NativeUnix && !transport.is_plain() {
            return Err("--unix cannot be combined with TLS or WebSocket".to_owned());
        }
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let ports_file = std::env::temp_dir().join(format!("ringbolt-{}-{number}.ports", std::process::id()));
        let _ = std::fs::remove_file(&ports_file);
        let mut command = server_command(program);
        // The metrics show how several shards have shared the work.
        let has_shards = cores.contains([',', '-']) || flags.iter().any(|flag| flag.starts_with("--shards"));
        let mut defaults = vec![["--admin", if has_shards { "127.0.0.1:0" } else { "off" }]];
        if transport.production {
            let file = ports_file.with_extension("conf");
            command.args(with_file(Path::new("nats"), &file, production::CONFIG)?);
            // In this mode `--log` names a file, and every start would warn of the plain passwords.
            command.env("RINGBOLT_LOG", "error");
        } else {
            defaults.push(["--log", "warn"]);
        }
        command.args(["--cores", cores, "--native", "127.0.0.1:0", "--nats", "127.0.0.1:0"]);
        for default in defaults {
            if !flags.iter().any(|flag| flag == default[0]) {
                command.args(default);
            }
        }
        command.arg("--ports-file").arg(&ports_file).args(flags).stdin(Stdio::null()).stdout(Stdio::null());
        let socket = ports_file.with_extension("socket");
        if door == Door::NativeUnix {
            command.arg("--native-unix").arg(&socket);
        }
        if door == Door::Mqtt {
            command.args(["--mqtt", "127.0.0.1:0"]);
        }
        if transport.websocket {
            command.args(["--websocket", "127.0.0.1:0"]);
        }
        if let Some(tls) = &transport.tls
            && let Some(made) = &tls.certificate
        {
            for flag in ["--tls-cert-file", "--tls-key-file", "--tls-ca-file"] {
                command.arg(flag).arg(&made.path);
            }
            command.args(tls.first.then_some("--tls-handshake-first=yes"));
            // It keeps to its cores, unless its flags say otherwise: the others are the generator's.
            command.env("RINGBOLT_TLS_HANDSHAKE_THREADS", "0");
        }
        // A second signal would not stop a server that starts during its cleanup.
        interrupts::check()?;
        let child = start(command, &[]).map_err(|error| {
            format!("cannot start {} ({error}): build it with `cargo build --release`", program.display())
        })?;
        let mut server = ServerProcess::new(child, Address::Unix(socket), Some(ports_file.clone()));
        let key = match door {
            _ if transport.websocket => "websocket",
            Door::Nats => "nats",
            Door::Mqtt => "mqtt",
            Door::Native | Door::NativeUnix => "native",
        };
        let tcp = server.await_until(|| read_port(&ports_file, key))?;
        if door != Door::NativeUnix {
            server.address = tcp.into();
        }
        Ok(server)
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
        let mut server = ServerProcess::new(child, address.into(), None);
        server.await_until(|| TcpStream::connect_timeout(&address, Duration::from_millis(200)).ok())?;
        Ok(server)
    }

    /// Returns whether it ended without being killed.
    pub fn stop(&mut self) -> bool {
        // SIGTERM first, so that it leaves in order.
        let runs = matches!(self.child.try_wait(), Ok(None));
        let asked = runs && kill_process(Pid::from_child(&self.child), Signal::TERM).is_ok();
        let started = Instant::now();
        while asked && started.elapsed() < STOP_TIME_MAX {
            if let Ok(Some(_)) = self.child.try_wait() {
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
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Where ringbolt-server shows its metrics, if it has several shards or its flags asked for that.
    pub fn admin(&self) -> Option<SocketAddr> {
        read_port(self.ports_file.as_ref()?, "admin")
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    fn await_until<T>(&mut self, mut ready: impl FnMut() -> Option<T>) -> Result<T, String> {
        let started = Instant::now();
        loop {
            if let Some(value) = ready() {
                return Ok(value);
            }
            if let Ok(Some(status)) = self.child.try_wait() {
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
        remove_files(self.ports_file.as_deref());
    }
}

/// The ports file, and the Unix socket and configuration beside it.
fn remove_files(ports_file: Option<&Path>) {
    if let Some(path) = ports_file {
        let _ = std::fs::remove_file(path);
        let _ = std::fs::remove_file(path.with_extension("socket"));
        let _ = std::fs::remove_file(path.with_extension("conf"));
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

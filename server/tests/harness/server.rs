//! A server process for one test, stopped with it.

use super::http;
use super::native::Client;
pub use ringbolt_testkit::launch::{PATIENCE, Running, await_some, program};
use ringbolt_testkit::launch::{remove_inherited_settings, spawn};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

/// `ringbolt-server nats`, which takes the flags of nats-server.
pub fn nats_mode(shards: u16) -> Command {
    let mut command = program();
    command.args(["nats", "-wait", "efficient", "-shards", &shards.to_string()]);
    command
}

pub fn scratch() -> tempfile::TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

pub struct Server {
    process: Running,
    pub native: String,
    pub nats: String,
    /// Empty if it is off.
    pub websocket: String,
    pub admin: String,
    pub folder: tempfile::TempDir,
}

impl Server {
    /// On two shards and free ports, sleeping when idle, unless `flags` say otherwise.
    pub fn start(flags: &[&str]) -> Server {
        let folder = tempfile::tempdir().expect("a temporary directory");
        Server::start_in(folder, program(), flags)
    }

    pub fn start_in(folder: tempfile::TempDir, mut command: Command, flags: &[&str]) -> Server {
        let ports = folder.path().join("ports");
        let _ = std::fs::remove_file(&ports);
        let defaults = [
            ("--native", "127.0.0.1:0"),
            ("--nats", "127.0.0.1:0"),
            ("--admin", "127.0.0.1:0"),
            ("--wait", "efficient"),
            ("--log", "warn"),
        ];
        for (flag, value) in defaults {
            if !flags.contains(&flag) {
                command.args([flag, value]);
            }
        }
        command.arg("--ports-file").arg(&ports).args(flags);
        remove_inherited_settings(&mut command);
        let (process, ports) = spawn(&mut command, || Some(ports.clone())).expect("the server starts");
        let field = |name: &str| ports[name].as_str().unwrap_or_default().to_owned();
        let [native, nats, websocket, admin] = ["native", "nats", "websocket", "admin"].map(field);
        Server { process, native, nats, websocket, admin, folder }
    }

    /// In the place of nats-server, on free ports, without a native address.
    pub fn start_as_nats(folder: tempfile::TempDir, mut command: Command, flags: &[&str]) -> Server {
        command.args(["nats", "-a", "127.0.0.1", "-p", "-1", "-m", "-1", "-wait", "efficient"]).args(flags);
        Server::start_with_urls(folder, command)
    }

    /// Starts nats-server or [`nats_mode`], and discards its standard error.
    pub fn start_with_urls(folder: tempfile::TempDir, mut command: Command) -> Server {
        command.stderr(Stdio::null());
        Server::try_start_with_urls(folder, command).expect("the server starts")
    }

    /// Returns the exit status if the server exits before it listens.
    pub fn try_start_with_urls(
        folder: tempfile::TempDir,
        mut command: Command,
    ) -> Result<Server, ExitStatus> {
        command.arg("-ports_file_dir").arg(folder.path());
        remove_inherited_settings(&mut command);
        let (process, ports) = spawn(&mut command, || {
            let mut paths = folder.path().read_dir().ok()?.flatten().map(|entry| entry.path());
            paths.find(|path| path.extension().is_some_and(|extension| extension == "ports"))
        })?;
        let address = |name: &str| Some(ports[name][0].as_str()?.split_once("://")?.1.to_owned());
        let [nats, websocket, admin] =
            ["nats", "websocket", "monitoring"].map(|name| address(name).unwrap_or_default());
        Ok(Server { process, native: String::new(), nats, websocket, admin, folder })
    }

    /// Sends SIGHUP and waits for the outcome in a nats-server style log. Returns whether it succeeded.
    pub fn reload_logged_to(&self, log: &Path) -> bool {
        let counts = || {
            let text = std::fs::read_to_string(log).expect("a log").to_lowercase();
            ["reloaded server configuration", "failed to reload"].map(|line| text.matches(line).count())
        };
        let before = counts();
        self.signal("HUP");
        await_some("the reload", || Some(counts()).filter(|now| *now != before))[0] > before[0]
    }

    /// The MQTT address of a server that was started with its own flags.
    pub fn mqtt(&self) -> String {
        let file = std::fs::read(self.folder.path().join("ports")).expect("a ports file");
        serde_json::from_slice::<Value>(&file).expect("JSON")["mqtt"].as_str().expect("an address").to_owned()
    }

    pub fn connect(&self) -> Client {
        Client::connect(&self.native)
    }

    /// A client of that shard. The server chooses the shard, so several connections are tried.
    pub fn connect_to_shard(&self, shard: u16) -> Client {
        for _ in 0..200 {
            let client = self.connect();
            if client.shard == shard {
                return client;
            }
        }
        panic!("200 connections, and none on shard {shard}");
    }

    /// The sum of a metric over all shards; `name` may end in labels.
    pub fn metric(&self, name: &str) -> f64 {
        let (name, label) = name.split_once('{').unwrap_or((name, ""));
        let text = http::get(&self.admin, "/metrics").body;
        let of_metric =
            |line: &&str| line.strip_prefix(name).is_some_and(|rest| rest.starts_with(['{', ' ']));
        let lines = text.lines().filter(of_metric).filter(|line| line.contains(label.trim_end_matches('}')));
        let values: Vec<f64> =
            lines.map(|line| line.rsplit(' ').next().expect("a value").parse().expect("a number")).collect();
        assert!(!values.is_empty(), "{name} is a metric");
        values.iter().sum()
    }

    pub fn await_metric(&self, name: &str, right: impl Fn(f64) -> bool) {
        await_some(name, || right(self.metric(name)).then_some(()));
    }

    pub fn pid(&self) -> u32 {
        self.process.0.id()
    }

    pub fn resident_bytes(&self) -> u64 {
        self.status_bytes("VmRSS")
    }

    /// Resident memory without the program's own pages, which come and go.
    pub fn anonymous_bytes(&self) -> u64 {
        self.status_bytes("RssAnon")
    }

    pub fn status_bytes(&self, name: &str) -> u64 {
        let text = std::fs::read_to_string(format!("/proc/{}/status", self.pid())).expect("it runs");
        let line = text.lines().find(|line| line.starts_with(name)).expect("a size");
        line.split_whitespace().nth(1).expect("kibibytes").parse::<u64>().expect("a number") << 10
    }

    /// User and system time so far.
    pub fn cpu_time(&self) -> Duration {
        let text = std::fs::read_to_string(format!("/proc/{}/stat", self.pid())).expect("it runs");
        let fields: Vec<&str> = text.rsplit(')').next().expect("fields").split_whitespace().collect();
        let ticks: u64 = [11, 12].iter().map(|&place| fields[place].parse::<u64>().expect("ticks")).sum();
        Duration::from_millis(ticks * 10)
    }

    pub fn signal(&self, name: &str) {
        send_signal(self.pid(), name);
    }

    pub fn await_exit(&mut self) -> ExitStatus {
        let child = &mut self.process.0;
        await_some("the server's end", || child.try_wait().expect("a child"))
    }
}

/// Sends the signal of that name, such as `TERM`. A minimal system has no kill(1).
pub fn send_signal(pid: u32, name: &str) {
    let signal = match name {
        "CONT" => Signal::CONT,
        "HUP" => Signal::HUP,
        "INT" => Signal::INT,
        "KILL" => Signal::KILL,
        "STOP" => Signal::STOP,
        "TERM" => Signal::TERM,
        "USR1" => Signal::USR1,
        "USR2" => Signal::USR2,
        _ => panic!("add the signal {name} to this list"),
    };
    let pid = Pid::from_raw(pid.cast_signed()).expect("a process id");
    kill_process(pid, signal).unwrap_or_else(|error| panic!("cannot send {name}: {error}"));
}

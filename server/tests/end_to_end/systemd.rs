//! Readiness and watchdog messages, received on a mock of systemd's socket, and log levels for its journal.

use ringbolt_testkit::server_program;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::net::TcpStream;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::{Child, Command};
use std::time::{Duration, Instant};
use tempfile::TempDir;

const WAIT_MAX: Duration = Duration::from_secs(60);
const EXTEND: &str = "EXTEND_TIMEOUT_USEC=30000000";

struct Service {
    directory: TempDir,
    socket: UnixDatagram,
    child: Option<Child>,
}

impl Service {
    fn new() -> Service {
        let directory = TempDir::new().expect("a directory");
        let socket = UnixDatagram::bind(directory.path().join("notify")).expect("a socket");
        Service { directory, socket, child: None }
    }

    fn start(&mut self, environment: &[(&str, &str)]) {
        let path = self.directory.path();
        let child = Command::new(server_program())
            .args(["--nats", "127.0.0.1:0", "--native", "127.0.0.1:0", "--admin", "off"])
            .args(["--ports-file", "ports", "--streams-directory", "store"])
            .current_dir(path)
            .env("NOTIFY_SOCKET", path.join("notify"))
            .env("WATCHDOG_USEC", "400000")
            .env_remove("WATCHDOG_PID")
            .envs(environment.iter().copied())
            .stderr(File::create(path.join("log")).expect("a log file"))
            .spawn();
        self.child = Some(child.expect("the server starts"));
    }

    /// The next message other than `skipped`.
    fn next(&self, skipped: &str) -> String {
        self.socket.set_read_timeout(Some(WAIT_MAX)).expect("a timeout");
        let (mut buffer, start) = ([0; 256], Instant::now());
        loop {
            let length = self.socket.recv(&mut buffer).expect("a message");
            let message = String::from_utf8_lossy(&buffer[..length]);
            if message != skipped || start.elapsed() > WAIT_MAX {
                return message.into_owned();
            }
        }
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.directory.path().join(name)).unwrap_or_default()
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(self.child.as_ref().expect("started")), signal).expect("a signal");
    }

    fn wait(&mut self) -> Option<i32> {
        self.child.take().expect("started").wait().expect("the server exits").code()
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

#[test]
fn server_reports_ready_then_watchdog_then_stopping() {
    for signal in [Signal::TERM, Signal::USR2] {
        let mut service = Service::new();
        service.start(&[]);
        assert_eq!(service.next(EXTEND), "READY=1");
        let ports: serde_json::Value = serde_json::from_str(&service.read("ports")).expect("the ports file");
        let _client = TcpStream::connect(ports["nats"].as_str().expect("an address")).expect("it listens");
        for _ in 0..3 {
            assert_eq!(service.next(""), "WATCHDOG=1");
        }
        service.signal(signal);
        assert_eq!(service.next("WATCHDOG=1"), "STOPPING=1");
    }
}

#[test]
fn start_timeout_is_extended_until_the_store_is_open() {
    let mut service = Service::new();
    let store = service.directory.path().join("store");
    std::fs::create_dir(&store).expect("a directory");
    let lock = File::open(store).expect("it opens");
    lock.lock().expect("the lock");
    service.start(&[]);
    assert_eq!([service.next(""), service.next("")], [EXTEND; 2]);
    lock.unlock().expect("it unlocks");
    assert_eq!(service.next(EXTEND), "READY=1");
}

#[test]
fn failed_start_never_reports_ready() {
    let mut service = Service::new();
    // Writing the ports file is the last step of a start.
    std::fs::create_dir(service.directory.path().join("ports")).expect("a directory in the way");
    service.start(&[]);
    assert_eq!(service.wait(), Some(1));
    service.socket.set_nonblocking(true).expect("nonblocking");
    let mut buffer = [0; 256];
    while let Ok(length) = service.socket.recv(&mut buffer) {
        assert_eq!(&buffer[..length], EXTEND.as_bytes());
    }
}

#[test]
fn abstract_socket_works_and_watchdog_of_another_process_is_not_fed() {
    let mut service = Service::new();
    let name = service.directory.path().display().to_string();
    let address = SocketAddr::from_abstract_name(&name).expect("a name");
    service.socket = UnixDatagram::bind_addr(&address).expect("a socket");
    let other = std::process::id().to_string();
    service.start(&[("NOTIFY_SOCKET", &format!("@{name}")), ("WATCHDOG_PID", &other)]);
    assert_eq!(service.next(EXTEND), "READY=1");
    std::thread::sleep(Duration::from_millis(500));
    service.signal(Signal::TERM);
    assert_eq!(service.next(""), "STOPPING=1");
    assert_eq!(service.wait(), Some(0));
}

#[test]
fn missing_socket_is_logged_once_and_the_server_runs() {
    let mut service = Service::new();
    std::fs::remove_file(service.directory.path().join("notify")).expect("it is removed");
    service.start(&[]);
    let start = Instant::now();
    while service.read("ports").is_empty() {
        assert!(start.elapsed() < WAIT_MAX, "{}", service.read("log"));
        std::thread::sleep(Duration::from_millis(10));
    }
    service.signal(Signal::TERM);
    assert_eq!(service.wait(), Some(0));
    assert_eq!(service.read("log").matches("NOTIFY_SOCKET").count(), 1);
}

/// What a server has written by its end, if `JOURNAL_STREAM` names this file. Its standard error is `log`.
fn journal(file: &str, environment: &[(&str, &str)], starts: bool) -> String {
    let mut service = Service::new();
    let stream = File::create(service.directory.path().join(file)).and_then(|file| file.metadata());
    let stream = stream.map(|file| format!("{}:{}", file.dev(), file.ino())).expect("a file");
    service.start(&[&[("JOURNAL_STREAM", &*stream), ("RINGBOLT_SHARDS", "1")], environment].concat());
    if starts {
        assert_eq!(service.next(EXTEND), "READY=1");
        service.signal(Signal::TERM);
    }
    service.wait();
    service.read("log") + &service.read("own")
}

#[test]
fn lines_for_the_journal_start_with_their_level() {
    let has = |log: &str, level: &str, words: &str| {
        log.lines().any(|line| line.starts_with(level) && line.contains(words))
    };
    // The unknown variable is reported before the log is set up, and the route through the log.
    let warnings = [
        ("RINGBOLT_COLOUR", "1"),
        ("RINGBOLT_CLUSTER", "127.0.0.1:0"),
        ("RINGBOLT_CLUSTER_ROUTES", "nats://:1"),
        ("RINGBOLT_CLUSTER_STREAMS", "local"),
    ];
    for format in ["text", "json", "nats"] {
        let log = journal("log", &[&warnings[..], &[("RINGBOLT_LOG_FORMAT", format)]].concat(), true);
        assert!(has(&log, "<4>", "RINGBOLT_COLOUR") && has(&log, "<4>", "has no host"), "{log}");
        assert!(has(&log, "<6>", "stopped") && log.lines().all(|line| line.starts_with('<')), "{log}");
    }
    let log = journal("log", &[("RINGBOLT_WAIT", "never")], false);
    assert!(has(&log, "<3>ringbolt-server: ", "never"), "{log}");
    for log in [journal("other", &warnings, true), journal("log", &[("RINGBOLT_LOG_FILE", "own")], true)] {
        assert!(has(&log, "", "stopped") && !has(&log, "<", ""), "{log}");
    }
}

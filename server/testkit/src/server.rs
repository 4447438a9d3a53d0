//! A server process for the tests of clients.

use crate::launch::{Running, await_some, program, spawn};
use std::net::TcpStream;
use std::process::Command;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;
use tempfile::TempDir;

/// A server with one shard and streams. Dropping it kills the process.
pub struct Server {
    pub native: String,
    pub nats: String,
    pub admin: String,
    // The process must end before its directory is removed.
    process: Option<Running>,
    /// The server's working directory.
    pub directory: TempDir,
    command: Command,
}

impl Server {
    /// Starts the server and waits until it listens. `flags` override the defaults.
    pub fn start(flags: &[&str]) -> Self {
        // With a loopback address of its own, no other test takes the server's ports during a restart.
        static NEXT: AtomicU8 = AtomicU8::new(1);
        let [low, high, ..] = std::process::id().to_le_bytes();
        let any = format!("127.{}.{low}.{}:0", high % 128 + 64, NEXT.fetch_add(1, Ordering::Relaxed));
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut command = program();
        command.current_dir(&directory).args(["--ports-file", "ports"]).args(flags);
        let defaults =
            [("SHARDS", "1"), ("LOG", "error"), ("WAIT", "efficient"), ("STREAMS_DIRECTORY", "data")];
        for (key, value) in defaults.into_iter().chain(["NATIVE", "NATS", "ADMIN"].map(|key| (key, &*any))) {
            command.env(format!("RINGBOLT_{key}"), value);
        }
        let [native, nats, admin] = Default::default();
        let mut server = Self { native, nats, admin, directory, command, process: None };
        server.restart();
        server
    }

    /// Ends the process with SIGKILL.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Stops the process with SIGSTOP, and returns. It continues after this time.
    pub fn freeze(&self, time: Duration) {
        let id = self.process.as_ref().expect("the server runs").0.id();
        let send = move |signal: &str| {
            let kill = Command::new("sh").args(["-c", &format!("kill -{signal} {id}")]).status();
            kill.is_ok_and(|status| status.success())
        };
        assert!(send("STOP"), "the server has ended");
        std::thread::spawn(move || {
            std::thread::sleep(time);
            send("CONT")
        });
    }

    /// Kills the server, and starts it with the same data and the same native address.
    pub fn restart(&mut self) {
        self.kill();
        if !self.native.is_empty() {
            // io_uring closes the sockets of a dead process asynchronously.
            await_some("the old listener to close", || TcpStream::connect(&self.native).err());
            self.command.env("RINGBOLT_NATIVE", &self.native);
        }
        let file = self.directory.path().join("ports");
        let (process, ports) = spawn(&mut self.command, || Some(file.clone())).expect("the server starts");
        self.process = Some(process);
        std::fs::remove_file(file).expect("the file exists");
        [self.native, self.nats, self.admin] =
            ["native", "nats", "admin"].map(|key| ports[key].as_str().unwrap_or_default().to_owned());
    }
}

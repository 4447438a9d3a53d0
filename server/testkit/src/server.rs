//! A server process for the tests of clients.

use std::net::TcpStream;
use std::process::{Child, Command};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// A server with one shard and streams. Dropping it kills the process.
pub struct Server {
    pub native: String,
    pub nats: String,
    pub admin: String,
    /// The server's working directory.
    pub directory: TempDir,
    command: Command,
    process: Option<Child>,
}

impl Server {
    /// Starts the server and waits until it listens. `flags` override the defaults.
    pub fn start(flags: &[&str]) -> Self {
        // With a loopback address of its own, no other test takes the server's ports during a restart.
        static NEXT: AtomicU8 = AtomicU8::new(1);
        let [low, high, ..] = std::process::id().to_le_bytes();
        let any = format!("127.{}.{low}.{}:0", high % 128 + 64, NEXT.fetch_add(1, Ordering::Relaxed));
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut command = Command::new(crate::programs::server_program());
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
        if let Some(mut process) = self.process.take() {
            process.kill().and_then(|()| process.wait()).expect("the server is a child process");
        }
    }

    /// Stops the process with SIGSTOP, and returns. It continues after this time.
    pub fn freeze(&self, time: Duration) {
        let id = self.process.as_ref().expect("the server runs").id();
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
        let process = self.process.insert(self.command.spawn().expect("the server starts"));
        let ports: serde_json::Value = await_some("the server", || {
            assert_eq!(process.try_wait().expect("a child process"), None, "the server exited");
            serde_json::from_slice(&std::fs::read(&file).ok()?).ok()
        });
        std::fs::remove_file(file).expect("the file exists");
        [self.native, self.nats, self.admin] =
            ["native", "nats", "admin"].map(|key| ports[key].as_str().unwrap_or_default().to_owned());
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

fn await_some<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(start.elapsed() < Duration::from_secs(60), "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

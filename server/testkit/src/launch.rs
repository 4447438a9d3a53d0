//! Starts the server processes of all test suites, and waits for things with one patience.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::Value;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// Only a broken server takes this long for anything.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// A child process that is killed when the test ends or fails.
pub struct Running(pub Child);

impl Drop for Running {
    fn drop(&mut self) {
        // Already gone is as good.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The server binary, without the settings in the environment of the test run.
pub fn program() -> Command {
    let mut command = Command::new(crate::server_program());
    remove_inherited_settings(&mut command);
    command
}

pub fn remove_inherited_settings(command: &mut Command) {
    // The long tier sets this one for the servers of a whole test run.
    const KEPT: &str = "RINGBOLT_ORDINARY_DESCRIPTORS";
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("RINGBOLT_") && name != KEPT) {
            command.env_remove(name);
        }
    }
}

/// Starts a server and waits for the JSON file that lists its addresses. Returns the exit status if the
/// server exits first.
pub fn spawn(
    command: &mut Command,
    ports: impl Fn() -> Option<PathBuf>,
) -> Result<(Running, Value), ExitStatus> {
    raise_open_file_limit();
    let mut process = Running(command.stdin(Stdio::null()).spawn().expect("the server binary runs"));
    let ports = await_some("the server's ports file", || match process.0.try_wait().expect("a child") {
        Some(status) => Some(Err(status)),
        None => serde_json::from_slice(&std::fs::read(ports()?).ok()?).ok().map(Ok),
    })?;
    Ok((process, ports))
}

/// A login's soft limit is 1024, and the clients of all tests that run at the same time share it.
fn raise_open_file_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("the soft limit can be raised");
}

/// Waits for the thing itself.
pub fn await_some<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let limit = Instant::now() + PATIENCE;
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < limit, "waited in vain for {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

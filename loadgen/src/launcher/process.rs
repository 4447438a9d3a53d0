//! A server that the generator has started: its process and its directories.

use super::launch::{Launch, Listener};
use super::watchdog::Watchdog;
use crate::host::{Link, Order};
use crate::interrupts::{self, Guard, await_exit, kill_and_collect};
use crate::parse::parse_address;
use ringbolt_ring::Address;
use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{CpuSet, sched_setaffinity};
use std::io;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// A server has this long to listen.
const START_TIME_MAX: Duration = Duration::from_secs(20);
/// And this long to stop before it is killed.
const STOP_TIME_MAX: Duration = Duration::from_secs(15);

/// A started server, on this host or behind `--server-via`.
///
/// It owns the process and the store, so dropping it stops the one and then removes the other. The store
/// outlasts a restart.
#[derive(Debug)]
pub struct ServerProcess {
    process: Process,
    launch: Launch,
    address: Address,
    admin: Option<SocketAddr>,
    store: Option<TempDir>,
}

#[derive(Debug)]
enum Process {
    Here(Local),
    /// The helper on the server's host owns the process and its directories.
    There(Arc<Link>, u32),
}

/// One life of a server on this host. Dropping it stops the process, and then removes its configuration.
#[derive(Debug)]
struct Local {
    child: Child,
    /// Until the process has ended, after which another may get its id.
    watchdog: Option<Watchdog>,
    _guard: Guard,
    _files: TempDir,
}

impl ServerProcess {
    /// Starts the server on this host, and waits until it listens.
    pub fn start(launch: &Launch) -> Result<ServerProcess, String> {
        let store = launch.storage.parent().map(|parent| folder("ringbolt-streams-", &parent)).transpose()?;
        let (mut local, listener) = Local::spawn(launch, store.as_ref())?;
        let (address, admin) = local.await_ready(&listener)?;
        Ok(ServerProcess { process: Process::Here(local), launch: launch.clone(), address, admin, store })
    }

    /// Has the helper on another host start the server.
    pub(crate) fn start_through(link: Arc<Link>, launch: Launch) -> Result<ServerProcess, String> {
        interrupts::check()?;
        let (pid, address, admin): (u32, String, _) = link.ask(&Order::Start(Box::new(launch.clone())))?;
        let address = parse_address(&address)?;
        Ok(ServerProcess { process: Process::There(link, pid), launch, address, admin, store: None })
    }

    /// Starts it on the same store and new ports, after it was stopped or killed.
    pub(crate) fn restart(&mut self) -> Result<(), String> {
        assert!(
            matches!(self.process, Process::Here(_)),
            "only this host keeps the store of an ended server"
        );
        let (mut local, listener) = Local::spawn(&self.launch, self.store.as_ref())?;
        (self.address, self.admin) = local.await_ready(&listener)?;
        self.process = Process::Here(local);
        Ok(())
    }

    /// Returns whether it ended without being killed.
    pub fn stop(&mut self) -> bool {
        match &mut self.process {
            Process::Here(local) => local.stop(),
            Process::There(link, pid) => link.ask(&Order::Stop { pid: *pid, at_once: false }) == Ok(true),
        }
    }

    /// `kill -9`, and waits until it is gone.
    pub fn kill(&mut self) {
        match &mut self.process {
            Process::Here(local) => local.kill(),
            Process::There(link, pid) => drop(link.ask::<bool>(&Order::Stop { pid: *pid, at_once: true })),
        }
    }

    /// Stops it, and leaves its store for whoever wants to know what happened.
    pub(crate) fn keep_store(mut self) -> Option<PathBuf> {
        self.store.take().map(TempDir::keep)
    }

    /// TCP, or the Unix socket if that was asked for.
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// Where ringbolt-server shows its metrics, if it has several shards or its flags asked for that.
    pub fn admin(&self) -> Option<SocketAddr> {
        self.admin
    }

    /// On the server's host.
    pub fn pid(&self) -> u32 {
        match &self.process {
            Process::Here(local) => local.child.id(),
            Process::There(_, pid) => *pid,
        }
    }

    /// The directory with its streams, if that is on this host.
    pub(crate) fn store(&self) -> Option<&Path> {
        self.store.as_ref().map(TempDir::path)
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Local {
    fn spawn(launch: &Launch, store: Option<&TempDir>) -> Result<(Local, Listener), String> {
        let files = folder("ringbolt-", &std::env::temp_dir())?;
        let streams = store.map(|store| store.path().join("store"));
        let (command, listener) = launch.prepare(files.path(), streams.as_deref())?;
        let program = PathBuf::from(command.get_program());
        let advice = match listener {
            Listener::Announced { .. } => ": build it with `cargo build --release`",
            Listener::Known(_) => "",
        };
        // A second signal would not stop a server that starts during its cleanup.
        interrupts::check()?;
        let child = spawn_on(command, &launch.pinned_to()?)
            .map_err(|error| format!("cannot start {} ({error}){advice}", program.display()))?;
        let pid = Pid::from_child(&child);
        let folders =
            Vec::from_iter(store.into_iter().chain([&files]).map(|folder| folder.path().to_owned()));
        let _guard = interrupts::guard(move || {
            // Until it has ended it has its ports.
            kill_and_collect(pid);
            folders.iter().for_each(|folder| drop(std::fs::remove_dir_all(folder)));
        });
        Ok((Local { watchdog: Watchdog::of(&child), child, _guard, _files: files }, listener))
    }

    fn await_ready(&mut self, listener: &Listener) -> Result<(Address, Option<SocketAddr>), String> {
        let (mut found, mut exit) = (None, None);
        interrupts::wait_while(Instant::now() + START_TIME_MAX, || {
            (found, exit) = (listener.find(), self.child.try_wait().ok().flatten());
            found.is_none() && exit.is_none()
        })?;
        found.ok_or_else(|| match exit {
            Some(status) => format!("the server exited during startup ({status}): see its output above"),
            None => format!("the server did not listen within {START_TIME_MAX:?}"),
        })
    }

    fn stop(&mut self) -> bool {
        // SIGTERM first, so that it leaves in order.
        let runs = matches!(self.child.try_wait(), Ok(None));
        let asked = runs && kill_process(Pid::from_child(&self.child), Signal::TERM).is_ok();
        let has_ended = asked && await_exit(&mut self.child, STOP_TIME_MAX).is_some();
        self.kill();
        has_ended
    }

    fn kill(&mut self) {
        // Already gone is as good.
        let _ = (self.child.kill(), self.child.wait());
        self.watchdog = None;
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        self.stop();
    }
}

fn folder(prefix: &str, parent: &Path) -> Result<TempDir, String> {
    TempDir::with_prefix_in(prefix, parent)
        .map_err(|error| format!("cannot make a directory in {}: {error}", parent.display()))
}

/// Starts a server, on `cores` if any are given: a child inherits the affinity of the thread that starts it.
/// It has a process group of its own, so that Ctrl-C in a terminal does not stop it before the run has ended.
fn spawn_on(mut command: Command, cores: &[usize]) -> io::Result<Child> {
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

//! Checks before a start: which I/O backend the host allows, and what prevents the server from running.
//! `check-host` and a start use the same functions.

use super::open_files::OpenFiles;
use crate::config::{Config, Listener, Resources, address_limit, allowed_cores, mapped_bytes};
use crate::io::os::{affinity, numa};
use crate::io::platform::WorkKind;
use crate::io::transport::sockets;
use crate::io::workers::sizes::{self, Cpus};
use ringbolt_ring::{Backend, uring_unavailable};
use rustix::process::{Resource, getrlimit};
use std::io;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::sync::RwLock;
use std::thread;
use std::time::{Duration, Instant};

/// Threads of every server: log, admin, pinning, purge, TLS watch, and four for the control plane.
const THREADS_BASE: usize = 9;
/// What a start takes besides the receive buffers: for the process, for each shard, and for each mesh link.
const MEMORY_BYTES_BASE: usize = 16 << 20;
const MEMORY_BYTES_PER_SHARD: usize = 1 << 20;
const MEMORY_BYTES_PER_LINK: usize = 2 << 10;
/// A stack with its guard, and the allocator's pages of a thread.
const ADDRESS_BYTES_PER_THREAD: usize = 4 << 20;
/// Two more of the allocator's arenas.
const ADDRESS_BYTES_SPARE: usize = 64 << 20;
/// A killed server's listeners stay bound until the kernel has torn down its rings.
const RELEASE_TIME_MAX: Duration = Duration::from_secs(1);

/// The inputs of the check, as plain data so that tests can describe other hosts.
#[derive(Clone, Debug)]
pub struct HostFacts {
    /// Why the shards cannot use io_uring. Not checked if the settings ask for epoll.
    pub uring_problem: Option<String>,
    /// How many more threads the server needs than the process may start.
    pub threads_missing: usize,
    /// Hard limit, to which the server raises its soft one; `u64::MAX` is unlimited.
    pub open_files_max: u64,
    pub cores_allowed: Vec<usize>,
    pub unbindable: Vec<Unbindable>,
    /// Why the start would exceed a limit on memory.
    pub memory_shortfall: Option<String>,
}

/// An address that cannot be bound: the setting, the address, the error kind and the message.
pub type Unbindable = (&'static str, String, io::ErrorKind, String);

impl HostFacts {
    /// Inspects this host and tries to bind the addresses of `config`.
    pub fn gather(config: &Config) -> HostFacts {
        let give_up_at = Instant::now() + RELEASE_TIME_MAX;
        let mut unbindable = try_addresses(config);
        let in_use = |(_, _, kind, _): &Unbindable| *kind == io::ErrorKind::AddrInUse;
        while unbindable.iter().any(in_use) && Instant::now() < give_up_at {
            std::thread::sleep(RELEASE_TIME_MAX / 50);
            unbindable = try_addresses(config);
        }
        // Counting threads starts them, which takes memory.
        let memory_shortfall = memory_shortfall(config);
        let has_memory = memory_shortfall.is_none();
        HostFacts {
            threads_missing: if has_memory { threads_missing(threads_needed(config)) } else { 0 },
            uring_problem: uring_problem(config),
            open_files_max: open_files_max(),
            cores_allowed: cores_allowed(config),
            unbindable,
            memory_shortfall,
        }
    }
}

/// What a start with these settings does on this host, for `check-host`.
pub fn describe(config: &Config) -> String {
    let fallback = uring_problem(config).map(|problem| format!(", because {problem}")).unwrap_or_default();
    let notes: String = notes(config).map(|line| line + "\n").collect();
    let (io, shards, mebibytes) = (backend(config), describe_shards(config), config.memory_bytes_max >> 20);
    format!("I/O: {io}{fallback}\n{shards}\nmemory for clients and streams: {mebibytes} MiB\n{notes}")
}

/// Selects the backend for the process, and logs where the host makes the server depart from its defaults.
pub fn apply(config: &Config) {
    backend(config).force();
    numa::include(&config.cores);
    if let (None, Some(problem)) = (config.placement.io, uring_problem(config)) {
        tracing::warn!("using epoll because {problem}");
    }
    if config.placement.limited_by.is_some() {
        tracing::info!("{}", describe_shards(config));
    }
    for line in notes(config) {
        tracing::info!("{line}");
    }
}

/// Looks beyond the inherited affinity only if the settings name a core outside it.
fn cores_allowed(config: &Config) -> Vec<usize> {
    let inherited = allowed_cores();
    if config.cores.iter().all(|core| inherited.contains(core)) {
        return inherited;
    }
    affinity::permitted().unwrap_or(inherited)
}

fn open_files_max() -> u64 {
    getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX)
}

fn notes(config: &Config) -> impl Iterator<Item = String> {
    describe_executors(config).into_iter().chain(describe_capacity(config))
}

fn describe_executors(config: &Config) -> Option<String> {
    let host = Resources::of_host();
    let shards = config.cores.len();
    let missing = shards - host.executors(shards);
    if missing == 0 || backend(config) != Backend::Uring {
        return None;
    }
    let reason = if host.has_topology {
        format!("RLIMIT_MEMLOCK is {} KiB (`ulimit -l`, LimitMEMLOCK=)", host.memlock_bytes >> 10)
    } else {
        "the CPU topology in /sys/devices/system cannot be read".to_owned()
    };
    Some(format!("{missing} of {shards} shards use io_uring without a glommio executor, because {reason}"))
}

fn describe_capacity(config: &Config) -> Option<String> {
    OpenFiles::new(config).shortfall(backend(config), open_files_max())
}

fn describe_shards(config: &Config) -> String {
    let limit = config.placement.limited_by.as_ref().map(|limit| format!(", limited by {limit}"));
    format!("shards: {} (cores {}){}", config.cores.len(), join(&config.cores), limit.unwrap_or_default())
}

fn backend(config: &Config) -> Backend {
    config.placement.io.unwrap_or_else(|| uring_problem(config).map_or(Backend::Uring, |_| Backend::Epoll))
}

fn uring_problem(config: &Config) -> Option<String> {
    // Not even probed, because a seccomp profile may kill the process for that.
    if config.placement.io == Some(Backend::Epoll) {
        return None;
    }
    let host = Resources::of_host();
    let (limit, needed) = (host.memlock_bytes >> 10, host.memlock_bytes_needed(config.cores.len()) >> 10);
    match uring_unavailable() {
        Some(reason) => Some(reason.to_owned()),
        None if limit < needed => Some(format!(
            "io_uring needs {needed} KiB of locked memory and RLIMIT_MEMLOCK is {limit} KiB: raise it with \
             `ulimit -l {needed}` or LimitMEMLOCK="
        )),
        None => None,
    }
}

/// Includes the workers that start on demand, since io_uring fails an operation that gets no worker.
fn threads_needed(config: &Config) -> usize {
    let shards = config.cores.len();
    // With io_uring, the kernel has a worker for each shard's sockets, and each executor has a second thread.
    let for_uring =
        if backend(config) == Backend::Uring { shards + Resources::of_host().executors(shards) } else { 0 };
    let per_shard = 1 + usize::from(config.streams.is_some()) + usize::from(config.capture.is_some());
    let offload: usize = WorkKind::ALL.map(|kind| Cpus::of(config).verification_threads(kind)).iter().sum();
    // A store on XFS is watched for copies.
    let for_store = usize::from(config.streams.is_some());
    THREADS_BASE + for_store + offload + sizes::handshake_threads(config) + shards * per_shard + for_uring
}

/// Starts threads to find out: RLIMIT_NPROC and a cgroup's `pids.max` also count other processes.
fn threads_missing(needed: usize) -> usize {
    // The main thread aside, running threads are among the needed ones.
    let running = std::fs::read_dir("/proc/self/task").map_or(1, Iterator::count);
    let (wanted, latch) = ((needed + 1).saturating_sub(running), RwLock::new(()));
    thread::scope(|scope| {
        let closed = latch.write();
        let spawn =
            |_| thread::Builder::new().stack_size(64 << 10).spawn_scoped(scope, || drop(latch.read())).ok();
        let started: Vec<_> = (0..wanted).map_while(spawn).collect();
        drop(closed);
        wanted - started.into_iter().flat_map(|thread| thread.join()).count()
    })
}

/// Everything that prevents a start, each as a sentence with its fix.
pub fn obstacles(facts: &HostFacts, config: &Config) -> Vec<String> {
    let mut found = Vec::new();
    if let (Some(Backend::Uring), Some(problem)) = (config.placement.io, &facts.uring_problem) {
        found.push(format!("{problem}; or use --io auto to fall back to epoll"));
    }
    if facts.threads_missing > 0 {
        found.push(format!(
            "the thread limit is too low by {}: raise it with `ulimit -u`, TasksMax= or the container's pids \
             limit, or use fewer --shards",
            facts.threads_missing
        ));
    }
    let descriptors = OpenFiles::new(config).limit_min;
    if facts.open_files_max < descriptors {
        found.push(format!(
            "only {} files may be open, and {descriptors} are needed: raise the hard limit with \
             `ulimit -Hn 65536` as root or LimitNOFILE= in the service file, or lower --shards",
            facts.open_files_max
        ));
    }
    found.extend(facts.memory_shortfall.clone());
    let missing: Vec<usize> =
        config.cores.iter().copied().filter(|core| !facts.cores_allowed.contains(core)).collect();
    if !missing.is_empty() {
        found.push(format!(
            "core {} does not exist, is offline or is outside this process's cpuset: choose --cores from {}",
            join(&missing),
            join(&facts.cores_allowed)
        ));
    }
    for (key, address, kind, error) in &facts.unbindable {
        let fix = match kind {
            io::ErrorKind::AddrInUse => "stop the process that uses it",
            io::ErrorKind::AlreadyExists => "move or delete the file",
            io::ErrorKind::NotFound => "create it",
            io::ErrorKind::AddrNotAvailable => "assign the address to this host",
            io::ErrorKind::PermissionDenied => "grant CAP_NET_BIND_SERVICE, which ports below 1024 need",
            _ => "check that the host supports this address family",
        };
        let of_nats = match *key {
            "nats" => " (in nats mode: -p)",
            "admin" => " (in nats mode: -m)",
            _ => "",
        };
        found.push(format!(
            "cannot listen on {address} ({error}): {fix}, or choose another with --{key}{of_nats}"
        ));
    }
    found
}

/// The start touches all receive buffers, so the kernel would kill a server that has too little memory.
fn memory_shortfall(config: &Config) -> Option<String> {
    let (shards, of_shard) = (config.cores.len(), config.receive_buffers * config.receive_buffer_bytes);
    let of_shards = shards * (of_shard + MEMORY_BYTES_PER_SHARD + shards * MEMORY_BYTES_PER_LINK);
    let describe = |what: &str, needed: usize, limit: usize, settings: &str| {
        (needed > limit).then(|| {
            format!(
                "the start needs {} MiB of {what}, and this process can have {} MiB: raise the limit \
                 ({settings}), or use fewer --shards or --receive-buffers",
                needed.div_ceil(1 << 20),
                limit >> 20
            )
        })
    };
    let of_address_space = address_limit().and_then(|limit| {
        let stacks = (threads_needed(config) + shards) * ADDRESS_BYTES_PER_THREAD;
        let needed = mapped_bytes() + ADDRESS_BYTES_SPARE + 2 * of_shards + stacks;
        describe("address space", needed, limit, "`ulimit -v`, `ulimit -d`, LimitAS= or LimitDATA=")
    });
    let in_huge_pages =
        if config.huge_pages { Resources::bytes_in_huge_pages(&config.cores, of_shard) } else { 0 };
    let (needed, limit) =
        (MEMORY_BYTES_BASE + of_shards - in_huge_pages, Resources::of_host().usable_memory());
    of_address_space
        .or_else(|| describe("memory", needed, limit, "MemoryMax=, MemoryHigh= or the container's"))
}

fn join(cores: &[usize]) -> String {
    cores.iter().map(usize::to_string).collect::<Vec<_>>().join(", ")
}

fn try_addresses(config: &Config) -> Vec<Unbindable> {
    let inet = Listener::ALL.into_iter().filter_map(|which| {
        let (key, address) = (which.key(), config.address_of(which)?);
        let error = sockets::try_bind(address).err()?;
        Some((key, address.to_string(), error.kind(), error.to_string()))
    });
    let unix = config.native_unix.iter().filter_map(|path| {
        let (kind, error) = unix_obstacle(path)?;
        Some(("native-unix", path.display().to_string(), kind, error.to_owned()))
    });
    inet.chain(unix).collect()
}

/// What prevents binding a Unix socket at `path`. A file that is not a socket must never be replaced.
fn unix_obstacle(path: &Path) -> Option<(io::ErrorKind, &'static str)> {
    let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty());
    match path.symlink_metadata() {
        Ok(found) if !found.file_type().is_socket() => {
            Some((io::ErrorKind::AlreadyExists, "the path exists and is not a socket"))
        }
        Ok(_) if !sockets::is_abandoned(path) => {
            Some((io::ErrorKind::AddrInUse, "another process is listening on it"))
        }
        Err(_) if directory.is_some_and(|directory| !directory.is_dir()) => {
            Some((io::ErrorKind::NotFound, "its directory does not exist"))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Sources;

    fn good() -> HostFacts {
        HostFacts {
            uring_problem: None,
            threads_missing: 0,
            open_files_max: 1024,
            cores_allowed: vec![0, 1],
            unbindable: Vec::new(),
            memory_shortfall: None,
        }
    }

    fn config(cores: &str) -> Config {
        let mut sources = Sources::defaults();
        sources
            .add_toml(&format!("io = 'uring'\ncores = \"{cores}\""), std::path::Path::new("t"))
            .expect("valid");
        Config::from_sources(&sources).expect("valid")
    }

    #[test]
    fn a_good_host_has_no_obstacles() {
        assert_eq!(obstacles(&good(), &config("0,1")), Vec::<String>::new());
    }

    #[test]
    fn each_obstacle_names_its_fix() {
        let unbindable = |kind: io::ErrorKind| HostFacts {
            unbindable: vec![("native", "127.0.0.1:7700".to_owned(), kind, kind.to_string())],
            ..good()
        };
        let cases = [
            (HostFacts { uring_problem: Some("blocked".into()), ..good() }, "--io auto"),
            (HostFacts { threads_missing: 3, ..good() }, "ulimit -u"),
            (HostFacts { open_files_max: 32, ..good() }, "ulimit -Hn"),
            (HostFacts { cores_allowed: vec![0], ..good() }, "core 1 does not exist"),
            (
                unbindable(io::ErrorKind::AddrInUse),
                "stop the process that uses it, or choose another with --native",
            ),
            (unbindable(io::ErrorKind::PermissionDenied), "CAP_NET_BIND_SERVICE"),
            (unbindable(io::ErrorKind::AddrNotAvailable), "assign the address to this host"),
        ];
        for (facts, fix) in cases {
            let found = obstacles(&facts, &config("0,1"));
            assert_eq!(found.len(), 1, "{found:?}");
            assert!(found[0].contains(fix), "{found:?}");
        }
    }

    #[test]
    fn several_obstacles_are_all_named() {
        let facts = HostFacts { threads_missing: 1, open_files_max: 3, cores_allowed: vec![7], ..good() };
        assert_eq!(obstacles(&facts, &config("0,1")).len(), 3);
    }

    #[test]
    fn a_unix_socket_replaces_nothing_but_an_abandoned_socket() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let at = |name: &str| unix_obstacle(&directory.path().join(name)).map(|(kind, _)| kind);
        assert_eq!(at("new"), None);
        assert_eq!(at("missing/new"), Some(io::ErrorKind::NotFound));
        std::fs::write(directory.path().join("data"), "precious").expect("writes");
        assert_eq!(at("data"), Some(io::ErrorKind::AlreadyExists));
        let listener =
            std::os::unix::net::UnixListener::bind(directory.path().join("socket")).expect("binds");
        assert_eq!(at("socket"), Some(io::ErrorKind::AddrInUse));
        drop(listener);
        assert_eq!(at("socket"), None, "abandoned");
    }
}

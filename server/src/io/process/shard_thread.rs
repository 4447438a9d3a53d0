//! A shard's thread: its pinned executor, its ring, and the start of its event loop.

use super::open_files::OpenFiles;
use crate::capture::{Header, Payloads, Recorder};
use crate::config::{Config, Resources, WaitMode};
use crate::io::channels::commands::Commands;
use crate::io::channels::control::ControlEndpoint;
use crate::io::channels::hand_overs::HandOverEndpoint;
use crate::io::channels::mesh::MeshEndpoint;
use crate::io::channels::placer::Capacity;
use crate::io::error::{RunError, failed};
use crate::io::linux::{Linux, LinuxRing};
use crate::io::os::affinity;
use crate::io::os::clock::{Clock, unix_nanos};
use crate::io::os::numa::Node;
use crate::io::os::pinning::Pin;
use crate::io::shard_loop::{LoopSetup, ShardLoop};
use crate::io::storage::ShardStore;
use crate::io::telemetry::capture_file::CaptureFile;
use crate::io::telemetry::log;
use crate::io::telemetry::metrics::SharedCounters;
use crate::io::transport::connection_limiter::ConnectionLimiter;
use crate::io::transport::listeners::ShardListeners;
use crate::io::transport::shm;
use crate::io::transport::tls::TlsAcceptors;
use crate::io::workers::dialler::Dialler;
use crate::io::workers::handshake_pool::HandshakePool;
use crate::io::workers::verification_pool::PoolEndpoint;
use glommio::{LocalExecutor, LocalExecutorBuilder, Placement};
use ringbolt_ring::{
    Backend, BufferRingConfig, Doorbell, Region, RegionBacking, Ring, RingConfig, descriptor_limit,
};
use ringbolt_shard::auth::Access;
use ringbolt_shard::control::RegistrySettings;
use ringbolt_shard::internal::router::SharedIndex;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{ServerIdentity, ShardId, Transport, TurnLength};
use std::os::fd::OwnedFd;
use std::sync::{Arc, mpsc};
use std::{io, thread};

/// Minimal, because a shard does not use its executor's rings.
const EXECUTOR_IO_MEMORY_BYTES: usize = 64 << 10;
/// Slots beyond `connections_max`, so that clients over the limit can be sent an error.
const SLOTS_SPARE: u32 = 64;
/// The most to read from a socket, which may hold megabytes, before the core can pause it.
const RECEIVE_BYTES_MAX: usize = 1 << 20;
/// The same limit in buffers. The kernel misses a reset behind more than 32.
const RECEIVE_BUFFERS_MAX: usize = 32;
/// The buffers that circulate under light load: enough for one full receive and a few others.
const FAVOURED_BUFFERS: u16 = RECEIVE_BUFFERS_MAX as u16 + 8;
/// Queued verifications per kind and shard.
const VERIFICATIONS_WAITING_MAX: usize = 1024;

/// The result of a shard's startup.
pub(super) type Report = (ShardId, Result<(RegionBacking, bool), String>);

/// The inputs of a shard's thread.
pub(super) struct ShardSetup {
    pub id: ShardId,
    pub mesh: MeshEndpoint<Doorbell>,
    pub listeners: ShardListeners,
    pub hand_overs: Option<HandOverEndpoint<OwnedFd>>,
    pub dialler: Option<Dialler>,
    pub offload: PoolEndpoint,
    pub control: ControlEndpoint,
    pub capture: Option<CaptureFile>,
    pub limiter: Arc<ConnectionLimiter>,
    pub acceptors: TlsAcceptors,
    pub handshakes: Option<HandshakePool>,
    pub streams: Option<ShardStore>,
    pub shared: Arc<SharedCounters>,
    pub commands: Arc<Commands>,
    pub report: mpsc::Sender<Report>,
    pub options: ShardOptions,
    pub limits: Limits,
    pub access: Access,
    pub identity: ServerIdentity,
    pub interest: SharedIndex,
    pub hash_seed: u64,
    pub random_seed: u64,
    pub pin: Pin,
    pub receive_buffers: Region,
}

/// The settings that a shard's thread needs and its core does not.
#[derive(Clone)]
pub(super) struct ShardOptions {
    /// Common to all shards, so that times in mesh batches are comparable.
    clock: Clock,
    shm: shm::Budget,
    wait: WaitMode,
    turns: Option<TurnLength>,
    traced_payload_bytes_max: usize,
    huge_pages: bool,
    /// Whether epoll may replace io_uring on this shard alone.
    may_fall_back: bool,
    open_files: OpenFiles,
    registry: Option<RegistrySettings>,
}

impl ShardOptions {
    pub fn new(config: &Config) -> ShardOptions {
        let &Config { wait, turns, traced_payload_bytes_max, huge_pages, .. } = config;
        let may_fall_back = config.placement.io.is_none();
        let open_files = OpenFiles::new(config);
        let registry = config.registry.then(|| RegistrySettings { zone: config.labels.zone.clone() });
        ShardOptions {
            clock: Clock::new(),
            registry,
            shm: shm::Budget::new(config.shm),
            wait,
            turns,
            traced_payload_bytes_max,
            huge_pages,
            may_fall_back,
            open_files,
        }
    }
}

/// Starts a shard. When it stops, it sends the number of connections that were still open to `ended`.
pub(super) fn spawn_shard(setup: ShardSetup, ended: mpsc::Sender<usize>) -> Result<(), RunError> {
    let id = setup.id;
    let run = move || {
        let guard = AbortOnPanic(id);
        let left_open = run_pinned(setup).unwrap_or_else(|error| {
            // Its clients would hang and the other shards depend on it, so a restart is the only recovery.
            tracing::error!("shard {id} failed ({error}): the server exits");
            log::flush();
            std::process::exit(1)
        });
        std::mem::forget(guard);
        let _ = ended.send(left_open);
    };
    let spawned = thread::Builder::new().name(format!("shard-{id}")).spawn(run);
    spawned.map(drop).map_err(|error| failed(&format!("cannot start the thread of shard {id}"), &error))
}

fn run_pinned(setup: ShardSetup) -> io::Result<usize> {
    let core = setup.pin.core();
    let executor = make_executor(&setup);
    if executor.is_none()
        && let Err(error) = affinity::set(&[core])
    {
        let _ = setup.report.send((setup.id, Err(format!("cannot run on core {core}: {error}"))));
        return Ok(0);
    }
    setup.pin.attach();
    match executor {
        // The loop waits on its own ring and never on the executor's (docs/decisions/0002).
        Some(executor) => executor.run(async move { serve(setup) }),
        None => serve(setup),
    }
}

/// The shard's executor, if the host allows it one. Its placement pins the calling thread.
fn make_executor(setup: &ShardSetup) -> Option<LocalExecutor> {
    let executors = Resources::of_host().executors(setup.limits.shards);
    if Backend::current() != Backend::Uring || usize::from(setup.id) >= executors {
        return None;
    }
    LocalExecutorBuilder::new(Placement::Fixed(setup.pin.core()))
        .io_memory(EXECUTOR_IO_MEMORY_BYTES)
        .ring_depth(16)
        .make()
        .inspect_err(|error| tracing::info!("shard {} runs without a glommio executor: {error}", setup.id))
        .ok()
}

/// io_uring can fail after the host check has passed, because all processes of a user share RLIMIT_MEMLOCK.
fn with_fallback<T>(may_fall_back: bool, mut make: impl FnMut(Backend) -> io::Result<T>) -> io::Result<T> {
    let backend = Backend::current();
    match make(backend) {
        Err(error) if backend == Backend::Uring => {
            let reason = format!("io_uring set-up failed ({error}): check RLIMIT_MEMLOCK (`ulimit -l`)");
            if !may_fall_back {
                return Err(io::Error::other(reason));
            }
            tracing::warn!("one shard is using epoll because {reason}");
            make(Backend::Epoll)
        }
        made => made,
    }
}

fn serve(setup: ShardSetup) -> io::Result<usize> {
    let ShardSetup { id, limits, report, .. } = setup;
    let clock = setup.options.clock;
    let header = Header {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        shard: id,
        payloads: setup.capture.as_ref().map_or(Payloads::Lengths, |file| file.settings.payloads),
        limits: limits.clone(),
        access: setup.access,
        identity: ServerIdentity {
            unix_epoch_nanos: unix_nanos().saturating_sub(clock.now().0),
            ..setup.identity
        },
        hash_seed: setup.hash_seed,
        random_seed: setup.random_seed,
    };
    let mut shard = header.shard(&setup.interest);
    let capture = setup
        .capture
        .map(|file| Box::new(Recorder::new(header, file.settings.bytes_max as u64, Box::new(file))));
    ringbolt_ring::ask_for_short_slices();
    // Build the ring on the pinned thread, so that first touch places its memory near this CPU.
    let mut buffers = Some(setup.receive_buffers);
    let build = |backend| build_ring(&limits, &setup.options, backend, buffers.take());
    let built = with_fallback(setup.options.may_fall_back, build).and_then(|mut ring| {
        Node::of_core(setup.pin.core()).add_buffers(ring.buffers_addresses());
        let memory = (ring.buffers_backing(), ring.buffers_locked());
        shard.counters_mut().set(Counter::MemoryHugePages, u64::from(memory.0 == RegionBacking::HugePages));
        ring.listen_to(&setup.mesh.wakers[usize::from(id)].doorbell)?;
        let ShardListeners { of_clients, of_links, sockets } = setup.listeners;
        let has_unix = of_clients.iter().any(|listener| listener.kind.transport == Transport::Unix);
        let shm = has_unix.then(|| shm::Sessions::new(setup.options.shm, &limits));
        let disk = setup.streams.map(|share| share.start(&mut shard, &mut ring)).transpose()?;
        // The store's lock takes a slot.
        let slots = ring.slots() as usize - usize::from(disk.is_some());
        let capacity = Capacity { connections: limits.connections_max.min(slots), slots };
        setup.hand_overs.iter().for_each(|endpoint| endpoint.set_capacity(capacity));
        setup.acceptors.warm_up();
        let parts = LoopSetup::<Linux> {
            platform: Linux::new(clock),
            shard,
            connections_max: limits.connections_max.min(ring.slots() as usize),
            ring: LinuxRing::new(ring, sockets, shm, disk, setup.pin),
            mesh: setup.mesh,
            offload: setup.offload,
            control: setup.control,
            listeners: of_clients,
            hand_overs: setup.hand_overs,
            limiter: setup.limiter,
            acceptors: setup.acceptors,
            handshakes: setup.handshakes,
            commands: setup.commands,
            shared: setup.shared,
            wait: setup.options.wait,
            turns: setup.options.turns,
            limits: limits.clone(),
            verifications_waiting_max: VERIFICATIONS_WAITING_MAX,
            capture,
            traced_payload_bytes_max: setup.options.traced_payload_bytes_max,
        };
        let mut shard_loop = ShardLoop::new(parts)?;
        setup.options.registry.map(|settings| shard_loop.enable_registry(settings)).transpose()?;
        setup.dialler.map(|dialler| shard_loop.enable_links(dialler, of_links)).transpose()?;
        Ok((shard_loop, memory))
    });
    match built {
        Ok((shard_loop, memory)) => {
            let _ = report.send((id, Ok(memory)));
            drop(report);
            shard_loop.run()
        }
        Err(error) => {
            let _ = report.send((id, Err(error.to_string())));
            Ok(0)
        }
    }
}

/// A failed attempt frees `region`, so the next one maps its own.
fn build_ring(
    limits: &Limits,
    options: &ShardOptions,
    backend: Backend,
    region: Option<Region>,
) -> io::Result<Ring> {
    let wanted = limits.connections_max as u32 + SLOTS_SPARE;
    let (&ShardOptions { huge_pages, open_files, .. }, limit) = (options, descriptor_limit().into());
    let slots = wanted.min(open_files.capacity(backend, limit) as u32);
    let (buffer_bytes, buffers) = (limits.receive_buffer_bytes, limits.receive_buffers);
    let config = RingConfig {
        entries: limits.ring_entries,
        completion_entries: limits.ring_entries * 8,
        slots,
        buffers: BufferRingConfig { buffer_bytes, buffers, favoured: Some(FAVOURED_BUFFERS), huge_pages },
    };
    let mut ring = match region {
        Some(region) => Ring::with_region(config, backend, region)?,
        None => Ring::with_backend(config, backend)?,
    };
    ring.limit_receives(RECEIVE_BYTES_MAX.min(RECEIVE_BUFFERS_MAX * buffer_bytes as usize) as u32)?;
    Ok(ring)
}

pub(super) fn await_shards(
    reports: &mpsc::Receiver<Report>,
    count: usize,
    huge_pages: bool,
) -> Result<(), RunError> {
    for _ in 0..count {
        let gone = |_| RunError("a shard thread exited during startup".to_owned());
        let (id, result) = reports.recv().map_err(gone)?;
        let (backing, locked) = result.map_err(|error| failed(&format!("shard {id}"), &error))?;
        if huge_pages && backing == RegionBacking::Pages {
            tracing::info!(
                shard = id,
                "no reserved huge pages on its NUMA node, or none for this cgroup: receive buffers use \
                 normal pages (sysctl vm.nr_hugepages)"
            );
        }
        if !locked {
            tracing::info!(shard = id, "receive buffers are not locked: raise the locked-memory limit");
        }
    }
    Ok(())
}

/// Aborts the process if a shard panics, because the other shards must not continue without it.
struct AbortOnPanic(ShardId);

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        tracing::error!("shard {} panicked: aborting", self.0);
        log::flush();
        std::process::abort();
    }
}

//! A shard's thread: its pinned executor, its ring, and the start of its event loop.

use super::capture_file::CaptureFile;
use super::clock::{Clock, unix_nanos};
use super::entrances::Entrances;
use super::gate::Gate;
use super::handshakes::Handshakes;
use super::linux::{Linux, LinuxRing};
use super::mesh::MeshEnds;
use super::metrics::SharedCounters;
use super::offload::OffloadEnd;
use super::pinning::Pin;
use super::post::PostEnd;
use super::run_error::{RunError, failed};
use super::shard_loop::{Orders, Parts, ShardLoop};
use super::storage::Share;
use super::tls::Protections;
use super::{log, pages};
use crate::capture::{Header, Payloads, Recorder};
use crate::config::WaitMode;
use glommio::{LocalExecutorBuilder, Placement};
use ringbolt_ring::{Backend, BufferRingConfig, Doorbell, RegionBacking, Ring, RingConfig, descriptor_limit};
use ringbolt_shard::auth::Access;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{ServerIdentity, ShardId, TurnLength};
use std::sync::{Arc, mpsc};
use std::{io, thread};

/// A data shard keeps nothing in its executor's own rings.
const EXECUTOR_IO_MEMORY_BYTES: usize = 64 << 10;
/// Slots beyond `connections_max`, so that one too many can be told so.
const SLOTS_SPARE: u32 = 64;
/// What is taken from a socket before the shard is asked whether it wants more: it may hold many megabytes.
const RECEIVE_BYTES_MAX: usize = 1 << 20;
/// Likewise. Behind more than 32 buffers the kernel does not notice a reset.
const RECEIVE_BUFFERS_MAX: usize = 32;
/// Receive buffers that go round while no more are needed: those of a receive, and some for others.
const FAVOURED_BUFFERS: u16 = RECEIVE_BUFFERS_MAX as u16 + 8;
/// With epoll every connection is a descriptor. This many per shard are kept for the store, the admin API
/// and the log, so that clients cannot use them all up.
const DESCRIPTORS_RESERVED: u32 = 384;
/// Proofs of identity of one kind that may wait on a shard.
const PROOFS_WAITING_MAX: usize = 1024;

/// What a shard's thread says once it serves, or cannot.
pub(super) type Report = (ShardId, Result<(RegionBacking, bool), String>);

/// Everything one shard's thread is given.
pub(super) struct ShardSetup {
    pub id: ShardId,
    pub mesh: MeshEnds<Doorbell>,
    pub listeners: Entrances,
    pub offload: OffloadEnd,
    pub post: PostEnd,
    pub capture: Option<CaptureFile>,
    pub gate: Arc<Gate>,
    pub protections: Protections,
    pub handshakes: Option<Handshakes>,
    pub streams: Option<Share>,
    pub shared: Arc<SharedCounters>,
    pub orders: Arc<Orders>,
    pub report: mpsc::Sender<Report>,
    pub wait: WaitMode,
    pub turns: Option<TurnLength>,
    pub traced_payload_bytes_max: usize,
    pub huge_pages: bool,
    pub limits: Limits,
    pub access: Access,
    pub identity: ServerIdentity,
    pub hash_seed: u64,
    pub random_seed: u64,
    pub pin: Pin,
    /// Whether epoll may replace io_uring on this shard alone.
    pub may_fall_back: bool,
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
    let executor = setup.pin.attach().and_then(|()| {
        with_fallback(Backend::current(), setup.may_fall_back, |backend| {
            let builder = LocalExecutorBuilder::new(Placement::Fixed(core));
            let make = || builder.io_memory(EXECUTOR_IO_MEMORY_BYTES).ring_depth(16).make();
            Ok((backend == Backend::Uring).then(make).transpose()?)
        })
    });
    match executor {
        // The loop waits on its own ring and never on the executor's (docs/decisions/0002).
        Ok(Some(executor)) => executor.run(async move { serve(setup, Backend::Uring) }),
        Ok(None) => serve(setup, Backend::Epoll),
        Err(error) => {
            let _ = setup.report.send((setup.id, Err(format!("cannot run on core {core}: {error}"))));
            Ok(0)
        }
    }
}

/// io_uring can fail after the host check has passed, because all processes of a user share RLIMIT_MEMLOCK.
fn with_fallback<T>(
    backend: Backend,
    may_fall_back: bool,
    make: impl Fn(Backend) -> io::Result<T>,
) -> io::Result<T> {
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

fn serve(setup: ShardSetup, backend: Backend) -> io::Result<usize> {
    let ShardSetup { id, limits, report, .. } = setup;
    let clock = Clock::new();
    let header = Header {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        shard: id,
        payloads: setup.capture.as_ref().map_or(Payloads::Lengths, |file| file.settings.payloads),
        limits: limits.clone(),
        access: setup.access,
        identity: ServerIdentity { unix_epoch_nanos: unix_nanos(), ..setup.identity },
        hash_seed: setup.hash_seed,
        random_seed: setup.random_seed,
    };
    let mut shard = header.shard();
    let capture = setup
        .capture
        .map(|file| Box::new(Recorder::new(header, file.settings.bytes_max as u64, Box::new(file))));
    ringbolt_ring::ask_for_short_slices();
    // Made here, on the pinned thread: its memory is touched first, and so placed, by this core.
    let build = |backend| pages::allow_huge(|| build_ring(&limits, setup.huge_pages, backend));
    let built = with_fallback(backend, setup.may_fall_back, build).and_then(|mut ring| {
        let memory = (ring.buffers_backing(), ring.buffers_locked());
        let huge = memory.0 == RegionBacking::HugePages;
        shard.counters_mut().set(Counter::MemoryHugePages, u64::from(huge));
        ring.listen_to(&setup.mesh.beds[usize::from(id)].doorbell)?;
        let (entrances, listeners) = setup.listeners.into_iter().unzip();
        let disk = setup.streams.map(|share| share.start(&mut shard, &mut ring)).transpose()?;
        setup.protections.warm_up();
        let parts = Parts::<Linux> {
            platform: Linux::new(clock),
            shard,
            connections_max: limits.connections_max.min(ring.slots() as usize),
            ring: LinuxRing::new(ring, listeners, disk, setup.pin),
            mesh: setup.mesh,
            offload: setup.offload,
            post: setup.post,
            entrances,
            gate: setup.gate,
            protections: setup.protections,
            handshakes: setup.handshakes,
            orders: setup.orders,
            shared: setup.shared,
            wait: setup.wait,
            turns: setup.turns,
            nats_connections_max: limits.nats_connections_max,
            hello_timeout_nanos: limits.hello_timeout_nanos,
            proofs_waiting_max: PROOFS_WAITING_MAX,
            send_steps: limits.turn_steps as usize,
            receive_buffer_bytes: limits.receive_buffer_bytes as usize,
            capture,
            traced_payload_bytes_max: setup.traced_payload_bytes_max,
        };
        Ok((ShardLoop::new(parts)?, memory))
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

fn build_ring(limits: &Limits, huge_pages: bool, backend: Backend) -> io::Result<Ring> {
    let wanted = limits.connections_max as u32 + SLOTS_SPARE;
    let slots = wanted.min(match backend {
        Backend::Uring => descriptor_limit(),
        Backend::Epoll => {
            let share = descriptor_limit() / limits.shards as u32;
            share - DESCRIPTORS_RESERVED.min(share / 4 * 3)
        }
    });
    let (buffer_bytes, buffers) = (limits.receive_buffer_bytes, limits.receive_buffers);
    let config = RingConfig {
        entries: limits.ring_entries,
        completion_entries: limits.ring_entries * 8,
        slots,
        buffers: BufferRingConfig { buffer_bytes, buffers, favoured: Some(FAVOURED_BUFFERS), huge_pages },
    };
    let mut ring = Ring::with_backend(config, backend)?;
    ring.limit_receives(RECEIVE_BYTES_MAX.min(RECEIVE_BUFFERS_MAX * buffer_bytes as usize) as u32)?;
    Ok(ring)
}

pub(super) fn await_shards(
    reports: &mpsc::Receiver<Report>,
    count: usize,
    huge_pages: bool,
) -> Result<(), RunError> {
    for _ in 0..count {
        let gone = |_| RunError("a shard's thread ended before it served".to_owned());
        let (id, result) = reports.recv().map_err(gone)?;
        let (backing, locked) = result.map_err(|error| failed(&format!("shard {id}"), &error))?;
        if huge_pages && backing == RegionBacking::Pages {
            tracing::info!(
                shard = id,
                "no reserved huge pages: receive buffers lie in ordinary ones (sysctl vm.nr_hugepages)"
            );
        }
        if !locked {
            tracing::info!(shard = id, "receive buffers are not locked: raise the locked-memory limit");
        }
    }
    Ok(())
}

/// A shard that panics has a bug; the other shards must not go on without it.
struct AbortOnPanic(ShardId);

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        tracing::error!("shard {} panicked: the server ends", self.0);
        log::flush();
        std::process::abort();
    }
}

//! Threads and their life: one pinned glommio executor a shard, the admin thread, signals, and the
//! orderly stop.

pub use super::run_error::RunError;

use super::admin::{self, AdminState, Hosts, Inquire, ServerFacts};
use super::announce::{self, Bound};
use super::capture_file::CaptureFile;
use super::clock::{Clock, unix_nanos};
use super::ending::{Ending, Reload, SIGNALS, ShardThread, secure};
use super::entrances::{self, Entrances};
use super::files::named;
use super::gate::Gate;
use super::handshakes::{self, Handshakes};
use super::linux::{Linux, LinuxRing};
use super::log;
use super::mesh::{self, Beds, MeshEnds};
use super::metrics::SharedCounters;
use super::office;
use super::offload::{self, OffloadEnd};
use super::post::{self, Post, PostEnd};
use super::run_error::failed;
use super::shard_loop::{Inquiry, Orders, Parts, ShardLoop};
use super::storage::{Share, Store};
use super::tls::{Protections, Renewal};
use super::verifier::Proven;
use super::{pages, purge};
use crate::authority::Server;
use crate::capture::{Header, Payloads, Recorder};
use crate::config::{Config, Listener, WaitMode};
use glommio::{LocalExecutorBuilder, Placement};
use ringbolt_ring::{BufferRingConfig, Doorbell, RegionBacking, Ring, RingConfig};
use ringbolt_shard::access::{Access, Verification};
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{ServerIdentity, ShardId, TurnLength};
use signal_hook::iterator::Signals;
use std::cell::RefCell;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc;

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
/// Proofs of identity of one kind that may wait on a shard.
const PROOFS_WAITING_MAX: usize = 1024;

/// What a shard's thread says once it serves, or cannot.
type Report = (ShardId, Result<(RegionBacking, bool), String>);

/// Runs the server until it is told to stop. `reload` reads the settings again.
pub fn run(config: &Config, limits: &Limits, reload: &Reload<'_>) -> Result<(), RunError> {
    let store = lock_store(config, limits)?;
    // Before any thread: they inherit the handlers, and this thread reads them.
    let mut signals = Signals::new(SIGNALS).map_err(|error| failed("signals", &error))?;
    let protections = protections(config)?;
    let (listeners, mut bound) = entrances::bind(config, &protections)?;
    announce::write_pid(config).map_err(RunError)?;
    let orders = &Arc::new(Orders::default());
    let counters: Vec<Arc<SharedCounters>> = (0..limits.shards).map(|_| Arc::default()).collect();
    let ends = mesh::connect(limits, Doorbell::new).map_err(|error| failed("mesh", &error))?;
    let (beds, seeds) = (Arc::clone(&ends[0].beds), Seeds::new());
    let (server, identity) = identity(config, &seeds, &bound);
    let bells = Arc::clone(&beds);
    let (post, posts, trays) = post::connect(limits.shards, move |to| bells[usize::from(to)].doorbell.ring());
    let inquirer = Inquirer { orders: Arc::clone(orders), beds: Arc::clone(&beds) };
    let facts = facts(config, &identity, &bound, &protections, &post, store.as_ref());
    let gate = Arc::clone(&facts.gate);
    let admin_state = admin_state(config, limits, facts, &counters, inquirer);
    let office = office::open(config, &server, &admin_state, trays)?;
    let admin = config.admin.map(|address| spawn_admin(address, &admin_state)).transpose()?;
    let mut shares = recover(config, store, &identity)?.into_iter();
    let proven = &Arc::new(Proven::default());
    let (offloads, handshakes) = start_threads(config, &beds, proven, &protections, post)?;
    let (mut handshakes, captures) = (handshakes.into_iter(), captures(config, limits.shards)?);
    let ((report, reports), mut shards) = (mpsc::channel(), Vec::new());
    let parts = ends.into_iter().zip(listeners).zip(offloads).zip(captures).zip(posts);
    for (id, ((((end, listeners), offload), capture), post)) in parts.enumerate() {
        let seat = Seat {
            id: id as ShardId,
            mesh: end,
            listeners,
            offload,
            capture,
            gate: Arc::clone(&gate),
            protections: protections.clone(),
            handshakes: handshakes.next(),
            streams: shares.next(),
            shared: Arc::clone(&counters[id]),
            post,
            orders: Arc::clone(orders),
            report: report.clone(),
            wait: config.wait,
            turns: config.turns,
            traced_payload_bytes_max: config.traced_payload_bytes_max,
            huge_pages: config.huge_pages,
            limits: limits.clone(),
            access: config.access.clone(),
            identity: identity.clone(),
            hash_seed: seeds.hash,
            random_seed: seeds.random(id),
        };
        shards.push(spawn_shard(config.cores[id], seat)?);
    }
    drop(report);
    let wake_all = &|| beds.iter().for_each(|bed| bed.doorbell.ring());
    if let Err(error) = await_shards(&reports, limits.shards, config.huge_pages) {
        give_up(config, shards, orders, wake_all);
        return Err(error);
    }
    admin_state.ready.store(true, Ordering::Relaxed);
    bound.admin = admin.as_ref().map(|admin| admin.address);
    announce::announce(config, &bound, &identity).map_err(RunError)?;
    let (access, limits) = (RefCell::new(config.access.clone()), RefCell::new(limits.clone()));
    let ending = Ending { config, limits, orders, admin: &admin_state, proven, wake_all, reload, access };
    let left_open = ending.serve(shards, &mut signals)?;
    admin.into_iter().for_each(|admin| admin.stop());
    drop(office);
    announce::take_leave(config, left_open);
    Ok(())
}

/// Ends a start that has failed.
fn give_up(config: &Config, shards: Vec<ShardThread>, orders: &Orders, wake_all: &dyn Fn()) {
    orders.stop.store(true, Ordering::Relaxed);
    wake_all();
    shards.into_iter().for_each(|shard| drop(shard.join()));
    announce::withdraw(config);
}

/// First of all: a server that waits for the directory takes nothing from the one that has it.
fn lock_store(config: &Config, limits: &Limits) -> Result<Option<Store>, RunError> {
    let Some(settings) = &config.streams else { return Ok(None) };
    Store::lock(settings, limits).map(Some).map_err(named(&settings.directory)).map_err(RunError)
}

fn recover(config: &Config, store: Option<Store>, identity: &ServerIdentity) -> Result<Vec<Share>, RunError> {
    let Some(store) = store else { return Ok(Vec::new()) };
    let shares =
        store.recover(&identity.server_name, &config.cores).inspect_err(|_| announce::withdraw(config));
    shares.map_err(named(&store.settings.directory)).map_err(RunError)
}

fn protections(config: &Config) -> Result<Protections, RunError> {
    Renewal::load(&config.tls).map(Protections::new).map_err(|(_, error)| RunError(error.to_string()))
}

/// Starts the threads that work for the shards. Returns the ends of each shard.
fn start_threads(
    config: &Config,
    beds: &Beds<Doorbell>,
    proven: &Arc<Proven>,
    protections: &Protections,
    post: Arc<Post>,
) -> Result<(Vec<OffloadEnd>, Vec<Handshakes>), RunError> {
    let verifier = Arc::clone(proven);
    let check = move |verification: &Verification| {
        let Verification::Login(login) = verification else { return Some(verifier.check(verification)) };
        post.login((**login).clone());
        None
    };
    let offloads = offload::start(beds, check).map_err(|error| failed("threads for slow work", &error))?;
    let handshakes = handshakes::start(config, beds, protections)
        .map_err(|error| failed("tls_handshake_threads", &error))?;
    protections.watch(config.security.tls_watch).map_err(|error| failed("tls_watch", &error))?;
    purge::start().map_err(|error| failed("the thread that gives memory back", &error))?;
    Ok((offloads, handshakes))
}

fn spawn_admin(address: SocketAddr, state: &Arc<AdminState>) -> Result<admin::AdminHandle, RunError> {
    let failed = |error| failed(&format!("admin address {address}"), &error);
    admin::spawn(address, Arc::clone(state)).map_err(failed)
}

/// The files that shards are recorded to, if that is wanted. They are made, and their writers started, here:
/// threads of shards are pinned, and so would be theirs.
fn captures(config: &Config, shards: usize) -> Result<Vec<Option<CaptureFile>>, RunError> {
    let create = |shard| {
        let Some(settings) = &config.capture else { return Ok(None) };
        let what = || format!("capture_directory {}", settings.directory.display());
        CaptureFile::create(settings, shard).map(Some).map_err(|error| failed(&what(), &error))
    };
    (0..shards as ShardId).map(create).collect()
}

/// Everything one shard's thread is given.
struct Seat {
    id: ShardId,
    mesh: MeshEnds<Doorbell>,
    listeners: Entrances,
    offload: OffloadEnd,
    post: PostEnd,
    capture: Option<CaptureFile>,
    gate: Arc<Gate>,
    protections: Protections,
    handshakes: Option<Handshakes>,
    streams: Option<Share>,
    shared: Arc<SharedCounters>,
    orders: Arc<Orders>,
    report: mpsc::Sender<Report>,
    wait: WaitMode,
    turns: Option<TurnLength>,
    traced_payload_bytes_max: usize,
    huge_pages: bool,
    limits: Limits,
    access: Access,
    identity: ServerIdentity,
    hash_seed: u64,
    random_seed: u64,
}

fn spawn_shard(core: usize, seat: Seat) -> Result<ShardThread, RunError> {
    let name = format!("shard-{}", seat.id);
    LocalExecutorBuilder::new(Placement::Fixed(core))
        .name(&name)
        .io_memory(EXECUTOR_IO_MEMORY_BYTES)
        .ring_depth(16)
        .spawn(move || async move {
            // The loop waits on its own ring and never on the executor's: the executor gives the
            // shard its thread, pinned to its core (docs/decisions/0002).
            let guard = AbortOnPanic(seat.id);
            let id = seat.id;
            let result = serve(seat);
            std::mem::forget(guard);
            if let Err(error) = &result {
                // Its clients hang and the other shards count on it: better to be started anew.
                tracing::error!("shard {id} failed ({error}): the server ends");
                log::flush();
                std::process::exit(1);
            }
            result
        })
        .map_err(|error| failed(&format!("starting {name} on core {core}"), &error))
}

fn serve(seat: Seat) -> io::Result<usize> {
    let Seat { id, limits, report, .. } = seat;
    let clock = Clock::new();
    let header = Header {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        shard: id,
        payloads: seat.capture.as_ref().map_or(Payloads::Lengths, |file| file.settings.payloads),
        limits: limits.clone(),
        access: seat.access,
        identity: ServerIdentity { unix_epoch_nanos: unix_nanos(), ..seat.identity },
        hash_seed: seat.hash_seed,
        random_seed: seat.random_seed,
    };
    let mut shard = header.shard();
    let capture = seat
        .capture
        .map(|file| Box::new(Recorder::new(header, file.settings.bytes_max as u64, Box::new(file))));
    ringbolt_ring::ask_for_short_slices();
    // Made here, on the pinned thread: its memory is touched first, and so placed, by this core.
    let built = pages::allow_huge(|| build_ring(&limits, seat.huge_pages)).and_then(|mut ring| {
        let memory = (ring.buffers_backing(), ring.buffers_locked());
        let huge = memory.0 == RegionBacking::HugePages;
        shard.counters_mut().set(Counter::MemoryHugePages, u64::from(huge));
        ring.listen_to(&seat.mesh.beds[usize::from(id)].doorbell)?;
        let (entrances, listeners) = seat.listeners.into_iter().unzip();
        let disk = seat.streams.map(|share| share.start(&mut shard, &mut ring)).transpose()?;
        seat.protections.warm_up();
        let parts = Parts::<Linux> {
            platform: Linux::new(clock),
            shard,
            ring: LinuxRing::new(ring, listeners, disk),
            mesh: seat.mesh,
            offload: seat.offload,
            post: seat.post,
            entrances,
            gate: seat.gate,
            protections: seat.protections,
            handshakes: seat.handshakes,
            connections_max: limits.connections_max.min(ringbolt_ring::descriptor_limit() as usize),
            orders: seat.orders,
            shared: seat.shared,
            wait: seat.wait,
            turns: seat.turns,
            nats_connections_max: limits.nats_connections_max,
            hello_timeout_nanos: limits.hello_timeout_nanos,
            proofs_waiting_max: PROOFS_WAITING_MAX,
            send_steps: limits.turn_steps as usize,
            receive_buffer_bytes: limits.receive_buffer_bytes as usize,
            capture,
            traced_payload_bytes_max: seat.traced_payload_bytes_max,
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

fn build_ring(limits: &Limits, huge_pages: bool) -> io::Result<Ring> {
    let wanted = limits.connections_max as u32 + SLOTS_SPARE;
    let slots = wanted.min(ringbolt_ring::descriptor_limit());
    let (buffer_bytes, buffers) = (limits.receive_buffer_bytes, limits.receive_buffers);
    let mut ring = Ring::new(RingConfig {
        entries: limits.ring_entries,
        completion_entries: limits.ring_entries * 8,
        slots,
        buffers: BufferRingConfig { buffer_bytes, buffers, favoured: Some(FAVOURED_BUFFERS), huge_pages },
    })?;
    ring.limit_receives(RECEIVE_BYTES_MAX.min(RECEIVE_BUFFERS_MAX * buffer_bytes as usize) as u32)?;
    Ok(ring)
}

fn await_shards(reports: &mpsc::Receiver<Report>, count: usize, huge_pages: bool) -> Result<(), RunError> {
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

fn identity(config: &Config, seeds: &Seeds, bound: &Bound) -> (Arc<Server>, ServerIdentity) {
    let nats = told(config.nats_advertise.as_ref(), bound.nats);
    let mut server =
        Server::new(&config.server_name, nats.as_ref().map_or("", |(host, _)| host), &config.trust.tags);
    server.streams_domain = config.streams.as_ref().map(|streams| streams.rules.domain.clone());
    let by_websocket = config.websocket.as_ref().and_then(|websocket| websocket.advertise.as_ref());
    let identity = ServerIdentity {
        server_name: server.name.clone(),
        server_id: server.id.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        reply_key: [0, 1, 2, 3].map(|part| seeds.state.hash_one(("reply key", part))),
        unix_epoch_nanos: unix_nanos(),
        nats,
        websocket: told(by_websocket, bound.websocket),
    };
    (Arc::new(server), identity)
}

/// Where clients are told to connect: to what is advertised, or to what was bound.
fn told(advertised: Option<&String>, bound: Option<SocketAddr>) -> Option<(String, u16)> {
    let advertised = advertised.map(|text| match text.rsplit_once(':') {
        Some((host, port)) => (host.trim_matches(['[', ']']).to_owned(), port.parse().unwrap_or_default()),
        None => (text.clone(), bound.map_or(0, |address| address.port())),
    });
    advertised.or_else(|| bound.map(|address| (address.ip().to_string(), address.port())))
}

fn facts(
    config: &Config,
    identity: &ServerIdentity,
    bound: &Bound,
    protections: &Protections,
    post: &Arc<Post>,
    store: Option<&Store>,
) -> ServerFacts {
    let (host, port) = identity.nats.clone().unwrap_or_default();
    ServerFacts {
        server_id: identity.server_id.clone(),
        server_name: identity.server_name.clone(),
        host,
        port,
        websocket: admin::websocket(config.websocket.as_ref().zip(bound.websocket)),
        monitor_host: config.admin.map(|address| address.ip().to_string()).unwrap_or_default(),
        monitor_port: config.admin.map_or(0, |address| address.port()),
        cores: config.cores.len(),
        streams: store.map(|store| store.settings.clone()),
        base_path: config.admin_base_path.clone(),
        origins: config.admin_origins.clone(),
        health_is_readiness: config.file.is_of_nats,
        hosts: Hosts::new(&config.admin_hosts),
        is_exposed: config.exposed(Listener::Admin).is_some(),
        post: Arc::clone(post),
        gate: Arc::new(Gate::new(config.security.gate.clone())),
        protections: protections.clone(),
    }
}

/// What the admin address answers from.
fn admin_state(
    config: &Config,
    limits: &Limits,
    facts: ServerFacts,
    counters: &[Arc<SharedCounters>],
    inquirer: Inquirer,
) -> Arc<AdminState> {
    let (counters, digest) = (counters.to_vec(), config.file.digest.clone());
    let state = AdminState::new(counters, facts, &config.access, limits, digest, Some(Box::new(inquirer)));
    secure(config, config, &state);
    Arc::new(state)
}

/// Carries questions of the admin thread to the shards.
#[derive(Debug)]
struct Inquirer {
    orders: Arc<Orders>,
    beds: Beds<Doorbell>,
}

impl Inquire for Inquirer {
    fn ask(&self, shard: ShardId, inquiry: Inquiry) {
        self.orders.ask(shard, inquiry);
        self.beds[usize::from(shard)].doorbell.ring();
    }
}

/// Randomness of this process: clients must not be able to choose colliding subjects.
struct Seeds {
    state: RandomState,
    hash: u64,
}

impl Seeds {
    fn new() -> Seeds {
        let state = RandomState::new();
        Seeds { hash: state.hash_one("hash"), state }
    }

    fn random(&self, number: usize) -> u64 {
        self.state.hash_one(number)
    }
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

//! Threads and their life: one pinned thread per shard, the admin thread, signals, and the
//! orderly stop.

pub use super::run_error::RunError;

use super::admin::{self, AdminState, Hosts, Inquire, ServerFacts};
use super::announce::{self, Bound};
use super::capture_file::CaptureFile;
use super::clock::unix_nanos;
use super::ending::{Ending, Reload, SIGNALS, secure};
use super::entrances;
use super::files::named;
use super::gate::Gate;
use super::handshakes::{self, Handshakes};
use super::mesh::{self, Beds};
use super::metrics::SharedCounters;
use super::notify::Notifier;
use super::office;
use super::offload::{self, OffloadEnd};
use super::pinning::{self, Pin};
use super::post::{self, Post};
use super::purge;
use super::run_error::failed;
use super::shard_loop::{Inquiry, Orders};
use super::shard_thread::{ShardSetup, await_shards, spawn_shard};
use super::storage::{Share, Store};
use super::tls::{Protections, Renewal};
use super::verifier::Proven;
use crate::authority::Server;
use crate::config::{Config, Listener, Resources};
use ringbolt_ring::Doorbell;
use ringbolt_shard::auth::Verification;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::{ServerIdentity, ShardId};
use signal_hook::iterator::Signals;
use std::cell::RefCell;
use std::hash::{BuildHasher, RandomState};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc;

/// Runs the server until it is told to stop. `reload` reads the settings again.
pub fn run(config: &Config, limits: &Limits, reload: &Reload<'_>) -> Result<(), RunError> {
    let notifier = Notifier::start();
    super::host_check::apply(config);
    let store = lock_store(config, limits)?;
    // Before any thread: they inherit the handlers, and this thread reads them.
    let mut signals = Signals::new(SIGNALS).map_err(|error| failed("signals", &error))?;
    let protections = protections(config)?;
    let admin = config.admin.map(bind_admin).transpose()?;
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
    let admin = admin.map(|listener| spawn_admin(listener, &admin_state)).transpose()?;
    let mut shares = recover(config, store, &identity)?.into_iter();
    let proven = &Arc::new(Proven::default());
    let (offloads, handshakes) = start_threads(config, &beds, proven, &protections, post)?;
    let (mut handshakes, captures) = (handshakes.into_iter(), captures(config, limits.shards)?);
    let ((report, reports), (ended, stopped), pins) = (mpsc::channel(), mpsc::channel(), pins(config)?);
    let parts = ends.into_iter().zip(listeners).zip(offloads).zip(captures).zip(posts);
    for (id, ((((end, listeners), offload), capture), post)) in parts.enumerate() {
        let setup = ShardSetup {
            pin: pins[id].clone(),
            may_fall_back: config.placement.io.is_none(),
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
        spawn_shard(setup, ended.clone())?;
    }
    drop((report, ended));
    let wake_all = &|| beds.iter().for_each(|bed| bed.doorbell.ring());
    if let Err(error) = await_shards(&reports, limits.shards, config.huge_pages) {
        give_up(config, &stopped, orders, wake_all);
        return Err(error);
    }
    admin_state.ready.store(true, Ordering::Relaxed);
    bound.admin = admin.as_ref().map(|admin| admin.address);
    announce::announce(config, &bound, &identity).map_err(RunError)?;
    notifier.ready(&admin_state, &counters);
    let (access, limits) = (RefCell::new(config.access.clone()), RefCell::new(limits.clone()));
    let ending = Ending { config, limits, orders, admin: &admin_state, proven, wake_all, reload, access };
    let left_open = ending.serve(&stopped, &mut signals);
    admin.into_iter().for_each(|admin| admin.stop());
    drop(office);
    announce::take_leave(config, left_open);
    Ok(())
}

/// Returns each shard's pin, and starts their monitor if shards may move.
fn pins(config: &Config) -> Result<Vec<Pin>, RunError> {
    let pins: Vec<Pin> = config.cores.iter().copied().map(Pin::new).collect();
    if !config.placement.is_fixed && Resources::of_host().cores.len() > 1 {
        pinning::start_monitor(pins.clone()).map_err(|error| failed("the pinning thread", &error))?;
    }
    Ok(pins)
}

/// Ends a start that has failed.
fn give_up(config: &Config, stopped: &mpsc::Receiver<usize>, orders: &Orders, wake_all: &dyn Fn()) {
    orders.stop.store(true, Ordering::Relaxed);
    wake_all();
    stopped.iter().for_each(drop);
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

/// Called before the client ports open, so that a probe sent right after that is not refused.
fn bind_admin(address: SocketAddr) -> Result<(TcpListener, SocketAddr), RunError> {
    let failed = |error| failed(&format!("admin address {address}"), &error);
    Ok((super::listener::bind(address).map_err(failed)?, address))
}

fn spawn_admin(
    (listener, address): (TcpListener, SocketAddr),
    state: &Arc<AdminState>,
) -> Result<admin::AdminHandle, RunError> {
    let failed = |error| failed(&format!("admin address {address}"), &error);
    admin::spawn_on(listener, address, Arc::clone(state)).map_err(failed)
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

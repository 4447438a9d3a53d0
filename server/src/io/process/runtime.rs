//! Starts the server's threads, runs until shutdown, and stops them.

pub use crate::io::error::RunError;

use super::announce;
use super::notify::Notifier;
use super::open_files::OpenFiles;
use super::shard_thread::{ShardOptions, ShardSetup, await_shards, spawn_shard};
use super::signals::{Reload, SIGNALS, Supervisor, apply_security};
use crate::auth::ServerKeys;
use crate::config::{Config, Links, Listener, Resources};
use crate::io::admin::{self, AdminState, QueryShards, ServerInfo};
use crate::io::channels::commands::{Commands, ShardQuery};
use crate::io::channels::control::{self, ControlChannels};
use crate::io::channels::hand_overs::{self, HandOverEndpoint};
use crate::io::channels::mesh::{self, ShardWakers};
use crate::io::channels::placer::{Capacity, Location, Placer};
use crate::io::control_plane;
use crate::io::error::failed;
use crate::io::os::clock::unix_nanos;
use crate::io::os::files::named;
use crate::io::os::numa::Node;
use crate::io::os::pinning::{self, Pin};
use crate::io::os::{huge_pages, memory_purge};
use crate::io::storage::{ShardStore, Store};
use crate::io::telemetry::capture_file::CaptureFile;
use crate::io::telemetry::metrics::SharedCounters;
use crate::io::transport::connection_limiter::ConnectionLimiter;
use crate::io::transport::hosts::Hosts;
use crate::io::transport::listeners::{self, Bound};
use crate::io::transport::tls::{LoadedTls, TlsAcceptors};
use crate::io::workers::credentials::VerifiedSecrets;
use crate::io::workers::dialler::Dialler;
use crate::io::workers::discovery;
use crate::io::workers::handshake_pool::{self, HandshakePool};
use crate::io::workers::sizes::Cpus;
use crate::io::workers::verification_pool::{self, PoolEndpoint};
use ringbolt_ring::{Backend, Doorbell, Region, descriptor_limit};
use ringbolt_shard::auth::Verification;
use ringbolt_shard::cluster::LinkEvent;
use ringbolt_shard::internal::router::SharedIndex;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::{ServerIdentity, ShardId};
use signal_hook::iterator::Signals;
use std::cell::RefCell;
use std::hash::{BuildHasher, RandomState};
use std::net::{SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc;

/// The version in greetings. Load generators mark the figures of a server that announces the demo build.
const ANNOUNCED_VERSION: &str = if ringbolt_commands::IS_DEMO_BUILD {
    concat!(env!("CARGO_PKG_VERSION"), "+demo")
} else {
    env!("CARGO_PKG_VERSION")
};

/// Runs the server until it is told to stop. `reload` reads the settings again.
pub fn run(config: &Config, limits: &Limits, reload: &Reload<'_>) -> Result<(), RunError> {
    let notifier = Notifier::start();
    super::host_check::apply(config);
    let store = lock_store(config, limits)?;
    let mut buffers = reserve(config, limits)?.into_iter();
    // Install the handlers before starting the other threads. This thread reads the signals.
    let mut signals = Signals::new(SIGNALS).map_err(|error| failed("signals", &error))?;
    let (acceptors, admin) = (acceptors(config)?, config.admin.map(bind_admin).transpose()?);
    let (listeners, mut bound) = listeners::bind(config, &acceptors)?;
    announce::write_pid(config).map_err(RunError)?;
    let commands = &Arc::new(Commands::default());
    let counters: Vec<Arc<SharedCounters>> = (0..limits.shards).map(|_| Arc::default()).collect();
    let ends = mesh::connect(limits, Doorbell::new).map_err(|error| failed("mesh", &error))?;
    let (wakers, seeds) = (Arc::clone(&ends[0].wakers), Seeds::new());
    let (server, identity) = identity(config, &seeds, &bound);
    let (control, endpoints, receivers) = control::connect(limits.shards, ring_doorbell(&wakers));
    let query_sender = QuerySender { commands: Arc::clone(commands), wakers: Arc::clone(&wakers) };
    let dialler = start_links(config, &bound, &acceptors, query_sender.clone())?;
    let server_info = server_info(config, &identity, &bound, &acceptors, &control, store.as_ref());
    let admin_state = admin_state(config, limits, server_info, &counters, query_sender);
    let control_plane = control_plane::open(config, &server, &admin_state, receivers)?;
    let admin = admin.map(|listener| spawn_admin(listener, &admin_state)).transpose()?;
    let mut stores = recover(config, store, &identity)?.into_iter();
    let (verified, options) = (&Arc::new(VerifiedSecrets::default()), ShardOptions::new(config));
    let (offloads, handshakes) = start_threads(config, &wakers, verified, &acceptors, control, &counters)?;
    let (mut handshakes, captures) = (handshakes.into_iter(), captures(config, limits.shards)?);
    let ((report, reports), (ended, stopped), pins) = (mpsc::channel(), mpsc::channel(), pins(config)?);
    let (interest, mut hand_overs) = (SharedIndex::new(seeds.hash), hand_overs(config, limits).into_iter());
    let parts = ends.into_iter().zip(listeners).zip(offloads).zip(captures).zip(endpoints);
    for (id, ((((end, listeners), offload), capture), control)) in parts.enumerate() {
        let setup = ShardSetup {
            pin: pins[id].clone(),
            receive_buffers: buffers.next().expect("each shard has buffers"),
            id: id as ShardId,
            mesh: end,
            listeners,
            hand_overs: hand_overs.next(),
            offload,
            capture,
            dialler: dialler.clone(),
            limiter: Arc::clone(&admin_state.info.limiter),
            acceptors: acceptors.clone(),
            handshakes: handshakes.next(),
            streams: stores.next(),
            shared: Arc::clone(&counters[id]),
            control,
            commands: Arc::clone(commands),
            report: report.clone(),
            options: options.clone(),
            limits: shard_limits(config, limits),
            access: config.access.clone(),
            identity: identity.clone(),
            interest: interest.clone(),
            hash_seed: seeds.hash,
            random_seed: seeds.random(id),
        };
        spawn_shard(setup, ended.clone())?;
    }
    drop((report, ended));
    let wake_all = &|| wakers.iter().for_each(|waker| waker.doorbell.ring());
    await_shards(&reports, limits.shards, config.huge_pages)
        .inspect_err(|_| abort_start(config, &stopped, commands, wake_all))?;
    admin_state.ready.store(true, Ordering::Relaxed);
    bound.admin = admin.as_ref().map(|admin| admin.address);
    announce::announce(config, &bound, &identity).map_err(RunError)?;
    announce::show_live_link(config, &bound, &admin_state);
    notifier.ready(&admin_state, &counters);
    let (access, limits) = (RefCell::new(config.access.clone()), RefCell::new(limits.clone()));
    let supervisor =
        Supervisor { config, limits, commands, admin: &admin_state, verified, wake_all, reload, access };
    let left_open = supervisor.serve(&stopped, &mut signals);
    admin.into_iter().for_each(|admin| admin.stop());
    drop(control_plane);
    announce::announce_stop(config, left_open);
    Ok(())
}

/// Takes what is slow to get while other threads run. Returns each shard's receive buffers.
fn reserve(config: &Config, limits: &Limits) -> Result<Vec<Region>, RunError> {
    OpenFiles::new(config).grow_table(Backend::current(), descriptor_limit().into());
    let bytes = usize::from(limits.receive_buffers) * limits.receive_buffer_bytes as usize;
    huge_pages::map_receive_buffers(&config.cores, bytes, config.huge_pages)
        .map_err(|error| failed("cannot map the receive buffers", &error))
}

/// Publishes the link settings and starts discovery and the dialler, if the server has links.
fn start_links(
    config: &Config,
    bound: &Bound,
    acceptors: &TlsAcceptors,
    shards: QuerySender,
) -> Result<Option<Dialler>, RunError> {
    if !config.links.is_enabled {
        return Ok(None);
    }
    acceptors.connectors().configure(&config.links);
    shards.commands.set_links(bound.links(config, acceptors));
    let coordinator = shards.clone();
    let found = move |endpoint| coordinator.query(0, ShardQuery::Link(LinkEvent::Discovered(endpoint)));
    discovery::start(&Arc::new(bound.links(config, acceptors)), found)
        .map_err(|error| failed("cannot start the discovery threads", &error))?;
    let report = move |shard, ticket, result| shards.query(shard, ShardQuery::Dialled { ticket, result });
    Dialler::start(acceptors.clone(), report)
        .map(Some)
        .map_err(|error| failed("cannot start the dialler thread", &error))
}

fn ring_doorbell(wakers: &ShardWakers<Doorbell>) -> impl Fn(ShardId) + use<> {
    let wakers = Arc::clone(wakers);
    move |shard| wakers[usize::from(shard)].doorbell.ring()
}

/// Lowers `connections_max` where clients would otherwise take the open files that routes need.
fn shard_limits(config: &Config, limits: &Limits) -> Limits {
    let (open_files, backend, limit) =
        (OpenFiles::new(config), Backend::current(), descriptor_limit().into());
    let most = open_files.clients_max(backend, limit);
    let most = if most < open_files.capacity(backend, limit) { most as usize } else { usize::MAX };
    Limits { connections_max: limits.connections_max.min(most), ..limits.clone() }
}

/// Returns each shard's endpoint for hand-overs, or none if shards keep what they accept.
fn hand_overs(config: &Config, limits: &Limits) -> Vec<HandOverEndpoint<OwnedFd>> {
    let policy = config.placement.connections;
    if !policy.hands_over(limits.shards) {
        return Vec::new();
    }
    let locations = config.cores.iter().map(|&core| Location { core, node: Node::of_core(core).cpus() });
    let (open_files, limit) = (OpenFiles::new(config), u64::from(descriptor_limit()));
    // A shard corrects this once it has its ring.
    let slots = limits.connections_max.min(open_files.capacity(Backend::current(), limit) as usize);
    let capacity = Capacity { connections: slots, slots };
    hand_overs::connect(Placer::new(policy, locations.collect(), capacity, open_files.in_transit_max(limit)))
}

/// Returns each shard's pin, and starts their monitor if shards may move.
fn pins(config: &Config) -> Result<Vec<Pin>, RunError> {
    let pins: Vec<Pin> = config.cores.iter().copied().map(Pin::new).collect();
    if !config.placement.is_fixed && Resources::of_host().cores.len() > 1 {
        pinning::start_monitor(pins.clone())
            .map_err(|error| failed("cannot start the pinning thread", &error))?;
    }
    Ok(pins)
}

/// Stops the shards and removes the files after a failed start.
fn abort_start(config: &Config, stopped: &mpsc::Receiver<usize>, commands: &Commands, wake_all: &dyn Fn()) {
    commands.stop.store(true, Ordering::Relaxed);
    wake_all();
    stopped.iter().for_each(drop);
    announce::withdraw(config);
}

/// This comes first, so that a server waiting for the lock takes no ports or files from the one that holds
/// it.
fn lock_store(config: &Config, limits: &Limits) -> Result<Option<Store>, RunError> {
    let Some(settings) = &config.streams else { return Ok(None) };
    Store::lock(settings, limits).map(Some).map_err(named(&settings.directory)).map_err(RunError)
}

fn recover(
    config: &Config,
    store: Option<Store>,
    identity: &ServerIdentity,
) -> Result<Vec<ShardStore>, RunError> {
    let Some(store) = store else { return Ok(Vec::new()) };
    let stores =
        store.recover(&identity.server_name, &config.cores).inspect_err(|_| announce::withdraw(config));
    stores.map_err(named(&store.settings.directory)).map_err(RunError)
}

fn acceptors(config: &Config) -> Result<TlsAcceptors, RunError> {
    LoadedTls::load(&config.tls).map(TlsAcceptors::new).map_err(|(_, error)| RunError(error.to_string()))
}

/// Starts the worker and housekeeping threads. Returns each shard's handles to the pools.
fn start_threads(
    config: &Config,
    wakers: &ShardWakers<Doorbell>,
    verified: &Arc<VerifiedSecrets>,
    acceptors: &TlsAcceptors,
    control: Arc<ControlChannels>,
    counters: &[Arc<SharedCounters>],
) -> Result<(Vec<PoolEndpoint>, Vec<HandshakePool>), RunError> {
    let verifier = Arc::clone(verified);
    let check = move |verification: &Verification| {
        let Verification::Login(login) = verification else { return Some(verifier.check(verification)) };
        control.login((**login).clone());
        None
    };
    let offloads = verification_pool::start(wakers, Cpus::of(config), check)
        .map_err(|error| failed("cannot start the verification threads", &error))?;
    let handshakes = handshake_pool::start(config, wakers, acceptors)
        .map_err(|error| failed("tls_handshake_threads", &error))?;
    acceptors.watch(config.security.tls_watch).map_err(|error| failed("tls_watch", &error))?;
    let shards = counters.to_vec();
    memory_purge::start(move || shards.iter().map(|shard| shard.report().profile.memory_bytes_max).sum())
        .map_err(|error| failed("cannot start the memory purge thread", &error))?;
    Ok((offloads, handshakes))
}

/// Called before the client ports open, so that a probe sent right after that is not refused.
fn bind_admin(address: SocketAddr) -> Result<(TcpListener, SocketAddr), RunError> {
    let failed = |error| failed(&format!("admin address {address}"), &error);
    Ok((crate::io::transport::sockets::bind(address).map_err(failed)?, address))
}

fn spawn_admin(
    (listener, address): (TcpListener, SocketAddr),
    state: &Arc<AdminState>,
) -> Result<admin::AdminHandle, RunError> {
    let failed = |error| failed(&format!("admin address {address}"), &error);
    admin::spawn_on(listener, address, Arc::clone(state)).map_err(failed)
}

/// Creates the capture files, if enabled. Their writers start here so that they do not inherit a shard's CPU
/// affinity.
fn captures(config: &Config, shards: usize) -> Result<Vec<Option<CaptureFile>>, RunError> {
    let create = |shard| {
        let Some(settings) = &config.capture else { return Ok(None) };
        let what = || format!("capture_directory {}", settings.directory.display());
        CaptureFile::create(settings, shard).map(Some).map_err(|error| failed(&what(), &error))
    };
    (0..shards as ShardId).map(create).collect()
}

fn identity(config: &Config, seeds: &Seeds, bound: &Bound) -> (Arc<ServerKeys>, ServerIdentity) {
    let nats = advertised_address(config.nats_advertise.as_ref(), bound.nats);
    // Tags may also stand in an access file.
    let tags = if config.trust.tags.is_empty() { &config.labels.tags } else { &config.trust.tags };
    let mut server = ServerKeys::new(&config.server_name, nats.as_ref().map_or("", |(host, _)| host), tags);
    server.streams_domain = config.streams.as_ref().map(|streams| streams.rules.domain.clone());
    server.set_cluster(config.links.settings.cluster_name.clone());
    let by_websocket = config.websocket.as_ref().and_then(|websocket| websocket.advertise.as_ref());
    let identity = ServerIdentity {
        server_name: server.name.clone(),
        server_id: server.id.clone(),
        version: ANNOUNCED_VERSION.to_owned(),
        reply_key: [0, 1, 2, 3].map(|part| seeds.state.hash_one(("reply key", part))),
        unix_epoch_nanos: unix_nanos(),
        nats,
        websocket: advertised_address(by_websocket, bound.websocket),
    };
    (Arc::new(server), identity)
}

/// The address announced to clients: the configured one, or else the bound one.
fn advertised_address(advertised: Option<&String>, bound: Option<SocketAddr>) -> Option<(String, u16)> {
    let advertised = advertised.map(|text| match text.rsplit_once(':') {
        Some((host, port)) => (host.trim_matches(['[', ']']).to_owned(), port.parse().unwrap_or_default()),
        None => (text.clone(), bound.map_or(0, |address| address.port())),
    });
    advertised.or_else(|| bound.map(|address| (address.ip().to_string(), address.port())))
}

fn server_info(
    config: &Config,
    identity: &ServerIdentity,
    bound: &Bound,
    acceptors: &TlsAcceptors,
    control: &Arc<ControlChannels>,
    store: Option<&Store>,
) -> ServerInfo {
    let (host, port) = identity.nats.clone().unwrap_or_default();
    ServerInfo {
        server_id: identity.server_id.clone(),
        server_name: identity.server_name.clone(),
        host,
        port,
        websocket: admin::websocket(config.websocket.as_ref().zip(bound.websocket)),
        mqtt: admin::mqtt(&config.mqtt.limits, bound.mqtt),
        monitor_host: config.admin.map(|address| address.ip().to_string()).unwrap_or_default(),
        monitor_port: config.admin.map_or(0, |address| address.port()),
        cores: config.cores.len(),
        streams: store.map(|store| store.settings.clone()),
        base_path: config.admin_base_path.clone(),
        origins: config.admin_origins.clone(),
        health_is_readiness: config.file.is_of_nats,
        hosts: Hosts::new(&config.admin_hosts),
        bound: bound.clone(),
        is_exposed: config.exposed(Listener::Admin).is_some(),
        control: Arc::clone(control),
        limiter: Arc::new(ConnectionLimiter::new(config.security.gate.clone())),
        acceptors: acceptors.clone(),
    }
}

fn admin_state(
    config: &Config,
    limits: &Limits,
    server_info: ServerInfo,
    counters: &[Arc<SharedCounters>],
    query_sender: QuerySender,
) -> Arc<AdminState> {
    let (counters, digest) = (counters.to_vec(), config.file.digest.clone());
    let state =
        AdminState::new(counters, server_info, &config.access, limits, digest, Some(Box::new(query_sender)));
    apply_security(config, config, &state);
    Arc::new(state)
}

/// Sends admin queries to shards and wakes them.
#[derive(Clone, Debug)]
struct QuerySender {
    commands: Arc<Commands>,
    wakers: ShardWakers<Doorbell>,
}

impl QueryShards for QuerySender {
    fn links(&self) -> Option<Arc<Links>> {
        self.commands.links()
    }

    fn query(&self, shard: ShardId, query: ShardQuery) {
        self.commands.query(shard, query);
        self.wakers[usize::from(shard)].doorbell.ring();
    }
}

/// Random seeds per process, so that clients cannot choose colliding subjects.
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

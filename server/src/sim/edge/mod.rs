//! A whole server in simulated time: the loops that serve, over a kernel whose every step is chosen by the
//! caller.
//!
//! Operations complete in any order and any portions, buffers run out, accepts fail, slots come back, shards
//! sleep and are woken; a run is repeated from its seed.

mod network;
mod platform;

pub use network::{Kernel, Move, Network, Whim, Wire};
pub use platform::{Sabotage, SimBell, SimMesh, SimOffload, SimRing, SimSocket, Simulated};

use crate::capture::{Header, Payloads, Recorder, Refused, Sink};
use crate::config::{ConnectionPlacement, GateSettings, WaitMode};
use crate::io::control::{self, EventMessage, QueueReceiver};
use crate::io::hand_overs::{self, HandOverEndpoint};
use crate::io::mesh::{self, ShardWakers};
use crate::io::placer::{Capacity, Location, Placer};
use crate::io::platform::WorkKind;
use crate::io::tls::TlsAcceptors;
use crate::io::{
    Commands, ConnectionKind, ConnectionLimiter, LayerFactory, ListenerSpec, LoopSetup, ReloadedSettings,
    ShardLoop, Step,
};
use ringbolt_ring::{Completion, FileOutcome};
use ringbolt_shard::auth::{Access, Protocol, Verdict, Verification};
use ringbolt_shard::internal::router::SharedIndex;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{Nanos, ServerIdentity, ShardId, Transport, TurnLength};
use ringbolt_streams::sim::Disk;
use ringbolt_streams::{Done, Files, Operation, Settings};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub const NATIVE: ConnectionKind = ConnectionKind { protocol: Protocol::Native, transport: Transport::Tcp };
pub const NATS: ConnectionKind = ConnectionKind { protocol: Protocol::Nats, transport: Transport::Tcp };
pub const NATIVE_UNIX: ConnectionKind =
    ConnectionKind { protocol: Protocol::Native, transport: Transport::Unix };
/// By number.
pub const LISTENERS: [ConnectionKind; 3] = [NATIVE, NATS, NATIVE_UNIX];

/// A capture in memory.
#[derive(Clone, Debug, Default)]
pub struct File(pub Rc<RefCell<Vec<u8>>>);

impl Sink for File {
    fn put(&mut self, bytes: Vec<u8>) -> Result<(), Refused> {
        self.0.borrow_mut().extend(bytes);
        Ok(())
    }

    fn finish(&mut self, bytes: Vec<u8>) {
        self.0.borrow_mut().extend(bytes);
    }
}

/// Shape of a simulated server.
#[derive(Clone, Debug)]
pub struct Shape {
    pub limits: Limits,
    pub access: Access,
    pub wait: WaitMode,
    pub turns: Option<TurnLength>,
    /// Sockets a shard may have.
    pub slots: usize,
    /// Proofs of one kind that may wait on a shard.
    pub proofs_waiting_max: usize,
    pub seed: u64,
}

/// Accepted sockets that may wait for one shard. Few, so that runs reach the limit.
pub const IN_TRANSIT_MAX: usize = 3;

/// What a server has beyond its shape.
#[derive(Default)]
struct Extras {
    unix_epoch_nanos: u64,
    wrap: Option<LayerFactory>,
    /// Without one, a connection stays on the shard that the test has named.
    placement: Option<ConnectionPlacement>,
    /// With these limits, the audit log is on too.
    gate: Option<GateSettings>,
}

struct Seat {
    /// None once it is over.
    shard_loop: Option<ShardLoop<Simulated>>,
    offload: SimOffload,
    left_open: usize,
}

pub struct Server {
    pub network: Rc<RefCell<Network>>,
    seats: Vec<Seat>,
    wakers: ShardWakers<SimBell>,
    commands: Arc<Commands>,
    sabotage: Rc<Cell<Option<Sabotage>>>,
    events: QueueReceiver<EventMessage>,
}

/// Shard n runs on core n.
fn hand_overs(shape: &Shape, policy: Option<ConnectionPlacement>) -> Vec<HandOverEndpoint<SimSocket>> {
    let Shape { limits, slots, .. } = shape;
    let Some(policy) = policy.filter(|policy| policy.hands_over(limits.shards)) else { return Vec::new() };
    let locations = (0..limits.shards).map(|core| Location { core, node: Vec::new() }).collect();
    let capacity = Capacity { connections: limits.connections_max.min(*slots), slots: *slots };
    hand_overs::connect(Placer::new(policy, locations, capacity, IN_TRANSIT_MAX))
}

fn identity(seed: u64, unix_epoch_nanos: u64) -> ServerIdentity {
    ServerIdentity {
        server_id: "0".to_owned(),
        server_name: "simulated".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        reply_key: [seed ^ 1, seed ^ 2, 3, 4],
        unix_epoch_nanos,
        nats: None,
        websocket: None,
    }
}

impl Server {
    pub fn new(shape: &Shape) -> Server {
        Server::build(shape, Extras::default(), |_| None)
    }

    /// The shard that a client connects to only accepts it, and `policy` chooses the one that serves it.
    pub fn placing(shape: &Shape, policy: ConnectionPlacement, gate: Option<GateSettings>) -> Server {
        Server::build(shape, Extras { placement: Some(policy), gate, ..Extras::default() }, |_| None)
    }

    /// Starts a server with streams on the store in `disk`, at the given wall-clock time. The caller keeps
    /// the disk and passes it to [`Server::complete_disk_operation`] and [`Server::kill`].
    pub fn with_streams(
        shape: &Shape,
        settings: &Settings,
        disk: &mut Disk,
        unix_nanos: u64,
    ) -> Result<Server, String> {
        let engines = ringbolt_streams::sim::start(disk, settings, shape.limits.shards as u16, shape.seed)?;
        let extras = Extras { unix_epoch_nanos: unix_nanos, ..Extras::default() };
        let mut server = Server::build(shape, extras, |_| None);
        for (shard_loop, engine) in server.seats.iter_mut().flat_map(|seat| &mut seat.shard_loop).zip(engines)
        {
            shard_loop.shard_mut().start_streams(engine);
        }
        Ok(server)
    }

    /// Connections have layers between them and the shards.
    pub fn layered(shape: &Shape, wrap: LayerFactory) -> Server {
        Server::build(shape, Extras { wrap: Some(wrap), ..Extras::default() }, |_| None)
    }

    /// Shards that record themselves to files in memory, and balance their connections.
    pub fn captured(shape: &Shape, payloads: Payloads, bytes_max: u64) -> (Server, Vec<File>) {
        let files: Vec<File> = (0..shape.limits.shards).map(|_| File::default()).collect();
        let extras = Extras { placement: Some(ConnectionPlacement::Balanced), ..Extras::default() };
        let server = Server::build(shape, extras, |header| {
            let file = files[usize::from(header.shard)].clone();
            Some(Box::new(Recorder::new(Header { payloads, ..header }, bytes_max, Box::new(file))))
        });
        (server, files)
    }

    fn build(shape: &Shape, extras: Extras, capture: impl Fn(Header) -> Option<Box<Recorder>>) -> Server {
        let Shape { limits, access, wait, turns, slots, proofs_waiting_max, seed } = shape;
        let Extras { unix_epoch_nanos, wrap, placement, gate } = extras;
        let proxied = gate.as_ref().is_some_and(|gate| !gate.proxy_protocol.is_empty());
        let entrance = |kind| ListenerSpec { kind, wrap: wrap.clone(), proxied, is_local: false };
        let bell = || Ok(SimBell::default());
        // There is no office: only leases are answered.
        let (control, endpoints, receivers) = control::connect(limits.shards, |_| {});
        control.is_audited.store(gate.is_some(), Ordering::Relaxed);
        let limiter = Arc::new(gate.map_or_else(ConnectionLimiter::default, ConnectionLimiter::new));
        let (mut endpoints, mut hand_overs) =
            (endpoints.into_iter(), hand_overs(shape, placement).into_iter());
        let ends = mesh::connect(limits, bell).expect("nothing of the system's is asked for");
        let wakers = Arc::clone(&ends[0].wakers);
        let buffer_bytes = limits.receive_buffer_bytes as usize;
        let kernel = || Kernel::new(*slots, LISTENERS.len(), limits.receive_buffers, buffer_bytes);
        let kernels = (0..limits.shards).map(|_| kernel()).collect();
        let network = Network { now: Nanos(1), unix_epoch_nanos, kernels, ..Network::default() };
        let network = Rc::new(RefCell::new(network));
        let sabotage = Rc::new(Cell::new(None));
        let commands = Arc::new(Commands::default());
        let identity = identity(*seed, unix_epoch_nanos);
        let interest = SharedIndex::new(*seed);
        let seats = ends.into_iter().enumerate().map(|(id, ends)| {
            let offload = SimOffload::default();
            let header = Header {
                version: identity.version.clone(),
                shard: id as ShardId,
                payloads: Payloads::Lengths,
                limits: limits.clone(),
                access: access.clone(),
                identity: identity.clone(),
                hash_seed: *seed,
                random_seed: seed ^ id as u64,
            };
            let parts = LoopSetup {
                platform: Simulated { network: Rc::clone(&network), nonces: 0 },
                shard: header.shard(&interest),
                ring: SimRing { network: Rc::clone(&network), shard: id },
                mesh: SimMesh { ends, sabotage: Rc::clone(&sabotage), kept: VecDeque::new() },
                offload: offload.clone(),
                control: endpoints.next().expect("one for each shard"),
                listeners: LISTENERS.map(entrance).to_vec(),
                hand_overs: hand_overs.next(),
                limiter: Arc::clone(&limiter),
                acceptors: TlsAcceptors::default(),
                handshakes: None,
                // Nobody has to make room.
                connections_max: usize::MAX,
                commands: Arc::clone(&commands),
                shared: Arc::default(),
                wait: *wait,
                turns: *turns,
                limits: limits.clone(),
                verifications_waiting_max: *proofs_waiting_max,
                capture: capture(header),
                traced_payload_bytes_max: 0,
            };
            let shard_loop = Some(ShardLoop::new(parts).expect("a simulated ring takes everything"));
            Seat { shard_loop, offload, left_open: 0 }
        });
        let seats = seats.collect();
        Server { network, seats, wakers, commands, sabotage, events: receivers.events }
    }

    pub fn shards(&self) -> usize {
        self.seats.len()
    }

    /// A client connects to a listener of a shard. Returns its wire.
    pub fn connect(&mut self, shard: ShardId, listening: ConnectionKind) -> usize {
        let listener = LISTENERS.iter().position(|&other| other == listening).expect("one of them");
        self.network.borrow_mut().connect(shard, listener as u32)
    }

    /// Does something wrong the next time there is an occasion.
    pub fn sabotage(&mut self, sabotage: Sabotage) {
        self.sabotage.set(Some(sabotage));
    }

    /// Whether the shard would go on by itself.
    pub fn is_awake(&self, shard: usize) -> bool {
        let network = self.network.borrow();
        self.seats[shard].shard_loop.is_some() && network.kernels[shard].is_awake(network.now)
    }

    /// The shard's loop goes one step, if it is awake. Returns whether it did.
    pub fn run(&mut self, shard: usize) -> bool {
        if !self.is_awake(shard) {
            return false;
        }
        self.network.borrow_mut().kernels[shard].asleep_until = None;
        let seat = &mut self.seats[shard];
        let Some(shard_loop) = &mut seat.shard_loop else { return false };
        let step = shard_loop.step().expect("a simulated ring does not fail");
        shard_loop.shard_mut().check();
        match step {
            Step::Over(left_open) => {
                seat.left_open = left_open;
                seat.shard_loop = None;
            }
            Step::Awake | Step::Slept => {}
        }
        true
    }

    /// The doorbell of a shard is heard. Returns whether it had been rung.
    pub fn hear_bell(&mut self, shard: usize) -> bool {
        let bell = &self.wakers[shard].doorbell;
        let rung = bell.is_rung();
        if rung {
            bell.silence();
            let kernel = &mut self.network.borrow_mut().kernels[shard];
            kernel.completions.push_back(Completion::Doorbell);
        }
        rung
    }

    /// What the kernel of a shard could do next.
    pub fn moves(&self, shard: usize) -> Vec<Move> {
        self.network.borrow().moves(shard)
    }

    pub fn take(&mut self, shard: usize, taken: Move, whim: Whim) {
        self.network.borrow_mut().take(shard, taken, whim);
    }

    /// The number of disk operations that a shard has in flight.
    pub fn disk_operations(&self, shard: usize) -> usize {
        self.network.borrow().kernels[shard].disk_operations.len()
    }

    /// Performs one of a shard's disk operations and queues its completion.
    pub fn complete_disk_operation(&mut self, shard: usize, index: usize, disk: &mut Disk) {
        let kernel = &mut self.network.borrow_mut().kernels[shard];
        let Operation { tag, file, action } = kernel.disk_operations.remove(index);
        kernel.disk_results.push_back(Done { tag, result: disk.run(file, action) });
        kernel.completions.push_back(Completion::File { ticket: 0, outcome: FileOutcome::Done(Vec::new()) });
    }

    /// Ends the process. Writes in flight reach the disk unsynced, where [`Disk::lose_power`] can lose them.
    pub fn kill(self, disk: &mut Disk) {
        for kernel in &mut self.network.borrow_mut().kernels {
            kernel
                .disk_operations
                .drain(..)
                .for_each(|operation| disk.cut_off(operation.file, operation.action));
        }
    }

    /// One proof of a shard's and of that kind is decided. Returns whether there was one.
    pub fn verify(&mut self, shard: usize, kind: WorkKind, judge: impl Fn(&Verification) -> Verdict) -> bool {
        let offload = &self.seats[shard].offload;
        let next = offload.waiting.borrow_mut()[kind as usize].pop_front();
        let Some((id, verification)) = next else { return false };
        offload.outcomes.borrow_mut().push_back((id, judge(&verification)));
        self.wakers[shard].wake();
        true
    }

    pub fn pass(&mut self, nanos: u64) {
        let mut network = self.network.borrow_mut();
        network.now = Nanos(network.now.0 + nanos);
    }

    /// Publishes new settings; each shard takes them when it goes on.
    pub fn change(&mut self, access: Access, limits: Limits) {
        self.commands.change(ReloadedSettings { access, limits });
        self.ring_all();
    }

    pub fn lame_duck(&mut self) {
        self.commands.lame_duck.store(true, Ordering::Relaxed);
        self.ring_all();
    }

    pub fn drain(&mut self) {
        self.commands.drain.store(true, Ordering::Relaxed);
        self.ring_all();
    }

    fn ring_all(&self) {
        use crate::io::mesh::Bell;
        self.wakers.iter().for_each(|waker| waker.doorbell.ring());
    }

    /// A shard that sleeps although there is work that nothing will wake it for.
    pub fn sleeps_on_work(&mut self) -> Option<usize> {
        (0..self.seats.len()).find(|&shard| {
            let asleep = !self.is_awake(shard) && !self.wakers[shard].doorbell.is_rung();
            let shard_loop = self.seats[shard].shard_loop.as_mut();
            asleep && shard_loop.is_some_and(|shard_loop| shard_loop.has_work())
        })
    }

    /// Shards whose loops are over, and the connections they cut then.
    pub fn over(&self) -> (usize, usize) {
        let over = self.seats.iter().filter(|seat| seat.shard_loop.is_none());
        (over.count(), self.seats.iter().map(|seat| seat.left_open).sum())
    }

    /// A counter or gauge, summed over the shards that are not over.
    pub fn count(&mut self, counter: Counter) -> u64 {
        let loops = self.seats.iter_mut().filter_map(|seat| seat.shard_loop.as_mut());
        loops
            .map(|shard_loop| {
                shard_loop.shard_mut().refresh_gauges();
                shard_loop.shard_mut().counters().get(counter)
            })
            .sum()
    }

    /// For each shard that is not over and places connections: those that it has, and the placer's count of
    /// them without those in transit.
    pub fn placed_connections(&self) -> Vec<(usize, usize)> {
        let loops = self.seats.iter().filter_map(|seat| seat.shard_loop.as_ref());
        let both = |shard_loop: &ShardLoop<Simulated>| {
            let (counted, in_transit) = shard_loop.placed_connections()?;
            Some((shard_loop.connections(), counted - in_transit))
        };
        loops.filter_map(both).collect()
    }

    /// Takes the events that the loops have written for the audit log, as their kinds and data.
    pub fn audit_events(&self) -> Vec<(&'static str, serde_json::Value)> {
        let audited = |message| match message {
            EventMessage::Event(event) => Some((event.kind, event.data)),
            _ => None,
        };
        std::iter::from_fn(|| self.events.take(Duration::ZERO)).filter_map(audited).collect()
    }

    /// Connections that the loops know, whatever their shards do.
    pub fn connections(&self) -> usize {
        self.seats.iter().filter_map(|seat| seat.shard_loop.as_ref()).map(ShardLoop::connections).sum()
    }
}

//! Several servers on a simulated network. Each runs the production core, and every receive, send, mesh batch
//! and dial takes a seeded random time. Links can be cut, disks broken and clocks set.

use crate::io::mailbox::Mailboxes;
use ringbolt_shard::auth::{Access, Verdict};
use ringbolt_shard::cluster::{
    ClusterStatus, Dial, LinkEffect, LinkEvent, LinkOpening, LinkReport, LinkSettings,
};
use ringbolt_shard::control::{ControlCommand, RegistrySettings};
use ringbolt_shard::internal::mesh::{Read, Record};
use ringbolt_shard::internal::random::Random;
use ringbolt_shard::internal::router::SharedIndex;
use ringbolt_shard::internal::step_check;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{
    Close, ConnectionId, Departure, Dialect, Effects, Event, Nanos, Opening, Receive, ServerIdentity, Shard,
    ShardId, StreamsEvent, TICK_NANOS,
};
use ringbolt_streams::sim::{Dice, Disk, Fault};
use ringbolt_streams::{
    ClusterSettings, Done, Files, LeaderReports, Mode, MqttQueueOwner, Operation, Recovered, Settings, Sizes,
    Streams, TaskReport,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{Ipv4Addr, SocketAddr};

pub const MQTT_PORT: u16 = 1883;
pub const CLIENT_PORT: u16 = 4222;
pub const ROUTE_PORT: u16 = 6222;
pub const GATEWAY_PORT: u16 = 7222;
pub const LEAF_PORT: u16 = 7422;
pub const NATIVE_PORT: u16 = 7600;

/// A send completes once the receiver has no more than this unread.
const WINDOW_BYTES: usize = 16 << 10;
const DIAL_TIMEOUT_NANOS: u64 = 1_000_000_000;

/// A machine, which runs one server at a time.
pub type Host = u8;

/// One end of a connection. Flipping the lowest bit gives the other.
pub type Socket = usize;

pub fn address(host: Host) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, host)
}

/// A lasting fault of a host's disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskFault {
    /// The files cannot grow beyond their present total. Writes into allocated space succeed.
    Full,
    /// Every operation other than a read meets this fault.
    Failing(Fault),
    /// No operation completes.
    Stalled,
}

/// A shard of one run of a server.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Core {
    server: usize,
    shard: ShardId,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Step {
    Tick(Core),
    Continue(Core),
    Timer(Core, Nanos),
    Batch(Core, ShardId),
    Mail(Core),
    Dial(Core, u64),
    Send(Socket),
    Receive(Socket),
    Verify(Socket),
    Streams(Core),
    StreamsTimer(Core, Nanos),
    Disk(Core),
}

#[derive(Debug)]
struct Server {
    host: Host,
    /// Empty once the server has stopped.
    shards: Vec<Shard>,
    /// By shard. Only urgent mail is read without another cause, as in the event loop.
    mailboxes: Vec<Mailboxes>,
    drained: BTreeSet<ShardId>,
    limits: Limits,
    stalled_until: Nanos,
    /// One shard that does not run until this time.
    frozen: (ShardId, Nanos),
}

#[derive(Debug, Default)]
struct End {
    /// `None` for the end that a test holds.
    owner: Option<(Core, ConnectionId)>,
    unread: VecDeque<u8>,
    is_sending: bool,
    is_paused: bool,
    closing: Option<Close>,
    is_closed: bool,
}

#[derive(Debug)]
pub struct Network {
    pub now: Nanos,
    /// The log lines of all servers.
    pub log: Vec<String>,
    /// A shard recounts its totals after one in this many events.
    pub events_per_check: u32,
    /// The result of checking a hashed password or a signature.
    pub verdict: Verdict,
    /// A host with a disk runs clustered streams.
    pub disks: BTreeMap<Host, Disk>,
    /// The sizes of the files and buffers of servers that start later.
    pub store_sizes: Sizes,
    /// The limit on the file streams of servers that start later, as `max_file_store` sets it.
    pub stored_bytes_max: Option<u64>,
    /// The memory for streams of each shard of servers that start later.
    pub stream_memory_bytes_max: usize,
    /// Publishers may write the records and the queues of tasks on servers that start later.
    pub takes_task_writes: bool,
    /// The JetStream domains of the hosts that have one.
    pub domains: BTreeMap<Host, String>,
    /// The versions that hosts announce on their links, if not the current one.
    pub versions: BTreeMap<Host, &'static str>,
    /// The answers to [`Network::administer`], by ticket.
    pub answers: BTreeMap<u64, Vec<u8>>,
    /// The number of sends, mesh batches and disk operations so far.
    pub transfers: u64,
    /// The steps of all events so far, and the most that one has taken. Only debug builds count them.
    pub steps: usize,
    pub event_steps_max: usize,
    /// The number of times that a disk operation has failed or was held back.
    pub disk_faults_hit: u64,
    /// The number of blocks that have passed from a client's shard to another.
    pub blocks_passed: u64,
    /// The right Unix time at which [`Network::now`] was 0. Set it before the first server starts.
    pub unix_epoch_nanos: u64,
    /// The time that each receive on a link from or to a host takes in addition.
    pub delays: BTreeMap<Host, u64>,
    /// The gateways' ends that receive interest, and whether they stop reading.
    interest_ends: BTreeSet<Socket>,
    is_interest_stalled: bool,
    /// The time until which one shard's batches do not reach another.
    mesh_delays: BTreeMap<(Core, ShardId), Nanos>,
    mail_wake_ups: u64,
    disk_faults: BTreeMap<Host, DiskFault>,
    clock_offsets: BTreeMap<Host, i64>,
    operations: BTreeMap<Core, VecDeque<Operation>>,
    random: Random,
    servers: Vec<Server>,
    running: BTreeMap<Host, usize>,
    ends: Vec<End>,
    sockets: BTreeMap<(Core, u32), Socket>,
    /// The uses of each slot. As in production, a restarted server gives out the same ids again.
    generations: BTreeMap<(Core, u32), u32>,
    dials: BTreeMap<(Core, u64), Dial>,
    /// The directions in which nothing arrives.
    cuts: BTreeSet<(Host, Host)>,
    agenda: BTreeSet<(Nanos, Step)>,
    scheduled: BTreeSet<Step>,
}

impl Network {
    pub fn new(seed: u64) -> Network {
        step_check::be_strict();
        Network {
            now: Nanos(1),
            log: Vec::new(),
            events_per_check: 4,
            verdict: Verdict::Proven,
            random: Random::new(seed),
            disks: BTreeMap::new(),
            store_sizes: Sizes { wal_bytes: 64 << 10, ..Sizes::default() },
            stored_bytes_max: None,
            stream_memory_bytes_max: 256 << 20,
            takes_task_writes: false,
            domains: BTreeMap::new(),
            versions: BTreeMap::new(),
            answers: BTreeMap::new(),
            transfers: 0,
            steps: 0,
            event_steps_max: 0,
            disk_faults_hit: 0,
            blocks_passed: 0,
            unix_epoch_nanos: 0,
            disk_faults: BTreeMap::new(),
            clock_offsets: BTreeMap::new(),
            delays: BTreeMap::new(),
            interest_ends: BTreeSet::new(),
            is_interest_stalled: false,
            mesh_delays: BTreeMap::new(),
            mail_wake_ups: 0,
            operations: BTreeMap::new(),
            servers: Vec::new(),
            running: BTreeMap::new(),
            ends: Vec::new(),
            sockets: BTreeMap::new(),
            generations: BTreeMap::new(),
            dials: BTreeMap::new(),
            cuts: BTreeSet::new(),
            agenda: BTreeSet::new(),
            scheduled: BTreeSet::new(),
        }
    }

    /// Starts a server with a new id. Its name is that of its host.
    pub fn start(&mut self, host: Host, limits: &Limits, access: &Access, settings: &LinkSettings) {
        let (seed, server) = (self.random.number(), self.servers.len());
        let identity = ServerIdentity {
            server_id: format!("N{seed:016X}"),
            server_name: format!("n{host}"),
            version: self.versions.get(&host).copied().unwrap_or(env!("CARGO_PKG_VERSION")).to_owned(),
            reply_key: [seed; 4],
            unix_epoch_nanos: self.epoch_of(host),
            nats: None,
            websocket: None,
        };
        let shard = |id| Shard::new(id, limits, access, identity.clone(), seed, self.random.number());
        let mut shards: Vec<Shard> = (0..limits.shards as ShardId).map(shard).collect();
        let interest = SharedIndex::new(seed);
        shards.iter_mut().for_each(|shard| shard.share_interest(&interest));
        if let Some(disk) = self.disks.get_mut(&host) {
            let store = Settings {
                server_name: identity.server_name.clone(),
                memory_bytes_max: self.stream_memory_bytes_max,
                stored_bytes_max: [None, self.stored_bytes_max],
                domain: self.domains.get(&host).cloned().unwrap_or_default(),
                sizes: self.store_sizes,
                ..Settings::default()
            };
            start_streams(&mut shards, disk, &store, (settings, self.takes_task_writes), seed);
        }
        let mailboxes =
            shards.iter().map(|_| Mailboxes::new(limits.shards, limits.mesh_batch_bytes)).collect();
        self.servers.push(Server {
            host,
            shards,
            mailboxes,
            drained: BTreeSet::new(),
            limits: limits.clone(),
            stalled_until: Nanos(0),
            frozen: (0, Nanos(0)),
        });
        assert!(self.running.insert(host, server).is_none(), "host {host} is in use");
        for core in self.cores(host) {
            self.handle(core, Event::Link(&LinkEvent::Configure(Box::new(settings.clone()))));
            self.soon(Step::Tick(core));
        }
    }

    /// Reloads one shard after the other, while traffic goes on.
    pub fn reload(&mut self, host: Host, access: &Access, settings: &LinkSettings) {
        for core in self.cores(host).rev() {
            self.handle(core, Event::Settings(access, &self.servers[core.server].limits.clone()));
            self.handle(core, Event::Link(&LinkEvent::Configure(Box::new(settings.clone()))));
            self.run(200_000);
        }
    }

    /// Must directly follow [`Network::start`].
    pub fn enable_registry(&mut self, host: Host, zone: &str) {
        let command = ControlCommand::Registry(RegistrySettings { zone: zone.to_owned() });
        self.cores(host).for_each(|core| self.handle(core, Event::Decree(&command)));
    }

    pub fn forget_cluster(&mut self, host: Host, name: &str) {
        let core = Core { server: self.running[&host], shard: 0 };
        self.handle(core, Event::Link(&LinkEvent::ForgetCluster(name.to_owned())));
    }

    /// Holds back the interest on all gateways, while their messages still flow.
    pub fn stall_interest(&mut self, is_stalled: bool) {
        self.is_interest_stalled = is_stalled;
        self.interest_ends.clone().into_iter().for_each(|socket| self.soon(Step::Receive(socket)));
        self.settle();
    }

    /// The number of times that a shard was woken for its mail.
    pub fn mail_wake_ups(&self) -> u64 {
        self.mail_wake_ups
    }

    /// Holds back the batches from one shard of a host to another, as a backlog does.
    pub fn delay_mesh(&mut self, host: Host, (from, to): (ShardId, ShardId), nanos: u64) {
        let core = Core { server: self.running[&host], shard: from };
        self.mesh_delays.insert((core, to), Nanos(self.now.0 + nanos));
    }

    /// Keeps a server from running for this long, as SIGSTOP does. Its sockets stay open.
    pub fn stall(&mut self, host: Host, nanos: u64) {
        self.servers[self.running[&host]].stalled_until = Nanos(self.now.0 + nanos);
    }

    /// Keeps one of several shards from running for this long. New connections go to the others.
    pub fn freeze_shard(&mut self, host: Host, shard: ShardId, nanos: u64) {
        self.servers[self.running[&host]].frozen = (shard, Nanos(self.now.0 + nanos));
    }

    pub fn lame_duck(&mut self, host: Host) {
        self.cores(host).for_each(|core| self.handle(core, Event::LameDuck));
    }

    pub fn drain(&mut self, host: Host) {
        self.cores(host).for_each(|core| self.handle(core, Event::Drain));
    }

    /// Makes a host's clock differ from the right time by `offset_nanos`, also after restarts.
    pub fn set_clock(&mut self, host: Host, offset_nanos: i64) {
        self.clock_offsets.insert(host, offset_nanos);
        if self.is_running(host) {
            let epoch = self.epoch_of(host);
            self.cores(host).for_each(|core| self.handle(core, Event::ClockSet(epoch)));
        }
    }

    /// Like [`Network::set_clock`], but a step forward is time for which the host was suspended.
    pub fn sleep_until(&mut self, host: Host, offset_nanos: i64) {
        let slept = offset_nanos - self.clock_offsets.get(&host).copied().unwrap_or(0);
        if self.is_running(host) {
            for core in self.cores(host) {
                self.read_mail(core);
                self.shard(core).into_iter().for_each(|shard| shard.add_sleep(slept.max(0) as u64));
            }
        }
        self.set_clock(host, offset_nanos);
    }

    fn epoch_of(&self, host: Host) -> u64 {
        let offset = self.clock_offsets.get(&host).copied().unwrap_or(0);
        self.unix_epoch_nanos.checked_add_signed(offset).expect("a clock that is behind needs a later epoch")
    }

    /// Gives the disk of a running server a fault, until [`Network::mend_disk`] or the server's end.
    pub fn break_disk(&mut self, host: Host, fault: DiskFault) {
        self.mend_disk(host);
        let disk = self.disks.get_mut(&host).expect("the host has a disk");
        disk.capacity = (fault == DiskFault::Full).then(|| disk.used());
        self.disk_faults.insert(host, fault);
    }

    /// Ends a disk's fault. A volume that has met an I/O error stays read-only until its server restarts.
    pub fn mend_disk(&mut self, host: Host) {
        if self.disk_faults.remove(&host).is_some() {
            let disk = self.disks.get_mut(&host).expect("the host has a disk");
            disk.capacity = None;
            disk.fault = None;
            self.cores(host).for_each(|core| self.soon(Step::Disk(core)));
        }
    }

    pub fn kill(&mut self, host: Host) {
        self.mend_disk(host);
        let server = self.running.remove(&host).expect("the host runs a server");
        self.servers[server].shards.clear();
        if let Some(disk) = self.disks.get_mut(&host) {
            disk.lose_power(&mut Dice(self.random.number()));
        }
        for (_, socket) in
            self.sockets.extract_if(.., |(core, _), _| core.server == server).collect::<Vec<_>>()
        {
            self.close(socket);
        }
    }

    pub fn is_running(&self, host: Host) -> bool {
        self.running.contains_key(&host)
    }

    /// Holds back everything from one host to another, including closes.
    pub fn cut(&mut self, from: Host, to: Host) {
        self.cuts.insert((from, to));
    }

    pub fn heal(&mut self) {
        self.cuts.clear();
        self.sockets.clone().into_values().for_each(|socket| self.soon(Step::Receive(socket)));
    }

    /// Breaks a server's connections to other servers, and loses the bytes that are on their way.
    pub fn reset_links(&mut self, host: Host) {
        let server = self.running[&host];
        for ((core, _), socket) in self.sockets.clone() {
            if core.server != server || self.ends[socket ^ 1].owner.is_none() {
                continue;
            }
            for end in [socket, socket ^ 1] {
                if let Some((core, id)) = self.ends[end].owner.filter(|_| !self.ends[end].is_closed) {
                    self.close(end);
                    self.handle(core, Event::Closed(id, Departure::Ordinary));
                }
            }
        }
    }

    /// Sends an administrator's request to the streams of an account. Returns the ticket of its answer.
    pub fn administer(&mut self, host: Host, account: &str, subject: &str, payload: &[u8]) -> u64 {
        let core = Core { server: self.running[&host], shard: 0 };
        let ticket = self.random.number();
        self.handle(core, Event::Streams(StreamsEvent::Ask { ticket, account, subject, payload }));
        ticket
    }

    /// Whether the caller's connection has bytes to read.
    pub fn has_input(&self, socket: Socket) -> bool {
        !self.ends[socket].unread.is_empty()
    }

    /// Connects the caller to a port of a server.
    pub fn connect(&mut self, host: Host, port: u16) -> Socket {
        let socket = self.pair();
        self.accept(socket ^ 1, (host, port), Host::MAX);
        socket
    }

    pub fn write(&mut self, socket: Socket, bytes: &[u8]) {
        self.ends[socket ^ 1].unread.extend(bytes);
        self.soon(Step::Receive(socket ^ 1));
    }

    pub fn read(&mut self, socket: Socket) -> Vec<u8> {
        self.soon(Step::Send(socket ^ 1));
        std::mem::take(&mut self.ends[socket].unread).into()
    }

    pub fn close(&mut self, socket: Socket) {
        self.ends[socket].is_closed = true;
        self.soon(Step::Receive(socket ^ 1));
    }

    /// Whether the server has closed the caller's connection.
    pub fn is_closed(&self, socket: Socket) -> bool {
        self.ends[socket ^ 1].is_closed
    }

    /// A counter or gauge, summed over a server's shards.
    pub fn count(&mut self, host: Host, counter: Counter) -> u64 {
        let shards = &mut self.servers[self.running[&host]].shards;
        shards.iter_mut().for_each(Shard::refresh_gauges);
        shards.iter().map(|shard| shard.counters().get(counter)).sum()
    }

    pub fn status(&self, host: Host) -> ClusterStatus {
        self.servers[self.running[&host]].shards.last().expect("a server has shards").cluster_status()
    }

    pub fn replay_dead_letters(&mut self, host: Host) {
        for core in self.cores(host) {
            let shard = &self.servers[core.server].shards[usize::from(core.shard)];
            for letter in shard.letters(0, usize::MAX, false) {
                self.handle(core, Event::ReplayLetters(letter.number..=letter.number));
            }
        }
    }

    /// Purges the dead letters in a host's memory, and returns their bodies.
    pub fn take_dead_letters(&mut self, host: Host) -> Vec<Vec<u8>> {
        let mut bodies = Vec::new();
        for core in self.cores(host) {
            let shard = &self.servers[core.server].shards[usize::from(core.shard)];
            for letter in shard.letters(0, usize::MAX, true) {
                self.handle(core, Event::PurgeLetters(letter.number..=letter.number));
                bodies.extend(letter.contents.map(|(_, body)| body));
            }
        }
        bodies
    }

    /// The pages of all shards' figures of the streams that they lead.
    pub fn leader_reports(&self, host: Host) -> Vec<LeaderReports> {
        let mut pages = Vec::new();
        for shard in &self.servers[self.running[&host]].shards {
            let mut next = Some(Default::default());
            while let Some(from) = next {
                let page;
                (page, next) = shard.report_led(&from, self.now);
                pages.push(page);
            }
        }
        pages
    }

    pub fn task_reports(&self, host: Host) -> Vec<TaskReport> {
        self.leader_reports(host).into_iter().flat_map(|page| page.tasks).collect()
    }

    /// The longest queue of each account whose MQTT queues are nearly full.
    pub fn long_mqtt_queues(&self, host: Host) -> Vec<(MqttQueueOwner, u64)> {
        self.leader_reports(host).into_iter().flat_map(|page| page.mqtt_queues).collect()
    }

    pub fn links(&self, host: Host) -> Vec<LinkReport> {
        let shards = &self.servers[self.running[&host]].shards;
        shards.iter().flat_map(|shard| shard.report_links(0, usize::MAX, usize::MAX).0).collect()
    }

    /// Advances the time.
    pub fn run(&mut self, nanos: u64) {
        self.run_until(nanos, |_| false);
    }

    /// Advances the time, but stops after the first step after which `is_done` returns true.
    pub fn run_until(&mut self, nanos: u64, is_done: impl Fn(&Network) -> bool) {
        let until = Nanos(self.now.0 + nanos);
        while let Some(&(at, step)) = self.agenda.first().filter(|(at, _)| *at <= until) {
            self.agenda.pop_first();
            self.scheduled.remove(&step);
            self.now = self.now.max(at);
            match self.stall_of(step) {
                0 => _ = self.take(step),
                nanos => {
                    let spread = self.random.below(1_000_000);
                    self.schedule(step, nanos + u64::from(spread));
                }
            }
            if is_done(self) {
                return;
            }
        }
        self.now = until;
    }

    /// Lets time pass while all hosts are suspended, which is much quicker than running them.
    pub fn suspend(&mut self, nanos: u64) {
        self.now = Nanos(self.now.0 + nanos);
        self.run(0);
    }

    /// Runs until only timers remain.
    pub fn settle(&mut self) {
        while self.scheduled.iter().any(|&step| !self.is_timed(step)) {
            self.run(2_000_000);
        }
    }

    /// How long a step has yet to wait for its server or its shards.
    fn stall_of(&self, step: Step) -> u64 {
        let server = self.core_of(step).map(|core| &self.servers[core.server]);
        server.map_or(0, |server| server.stalled_until.since(self.now)).max(self.freeze_of(step))
    }

    fn freeze_of(&self, step: Step) -> u64 {
        let Some(core) = self.core_of(step) else { return 0 };
        let (frozen, until) = self.servers[core.server].frozen;
        let waits = core.shard == frozen || step == Step::Batch(core, frozen);
        if waits { until.since(self.now) } else { 0 }
    }

    fn core_of(&self, step: Step) -> Option<Core> {
        match step {
            Step::Send(socket) | Step::Receive(socket) | Step::Verify(socket) => {
                self.ends[socket].owner.map(|(core, _)| core)
            }
            Step::Tick(core) | Step::Continue(core) | Step::Mail(core) | Step::Streams(core) => Some(core),
            Step::Timer(core, _) | Step::StreamsTimer(core, _) | Step::Disk(core) => Some(core),
            Step::Batch(core, _) | Step::Dial(core, _) => Some(core),
        }
    }

    /// Whether a step waits for its time.
    fn is_timed(&self, step: Step) -> bool {
        match step {
            _ if self.freeze_of(step) > 0 => true,
            Step::Batch(core, shard) => self.mesh_delays.get(&(core, shard)) > Some(&self.now),
            _ => matches!(step, Step::Tick(_) | Step::Timer(..) | Step::Dial(..) | Step::StreamsTimer(..)),
        }
    }

    fn cores(&self, host: Host) -> impl DoubleEndedIterator<Item = Core> + use<> {
        let server = self.running[&host];
        (0..self.servers[server].shards.len() as ShardId).map(move |shard| Core { server, shard })
    }

    fn shard(&mut self, core: Core) -> Option<&mut Shard> {
        self.servers[core.server].shards.get_mut(usize::from(core.shard))
    }

    /// Most steps take microseconds, and a few up to a millisecond.
    fn soon(&mut self, step: Step) {
        let most = if self.random.below(16) == 0 { 1_000_000 } else { 30_000 };
        let nanos = 1 + self.random.below(most);
        let delay = if let Step::Receive(socket) = step { self.delay_of(socket) } else { 0 };
        self.schedule(step, u64::from(nanos) + delay);
    }

    fn delay_of(&self, socket: Socket) -> u64 {
        let delay = |end: Socket| {
            let host = self.servers[self.ends[end].owner?.0.server].host;
            Some(self.delays.get(&host).copied().unwrap_or(0))
        };
        delay(socket).zip(delay(socket ^ 1)).map_or(0, |(own, other)| own + other)
    }

    fn schedule(&mut self, step: Step, nanos: u64) {
        if self.scheduled.insert(step) {
            self.agenda.insert((Nanos(self.now.0 + nanos), step));
        }
    }

    /// Returns `None` if the step has become pointless.
    fn take(&mut self, step: Step) -> Option<()> {
        match step {
            Step::Tick(core) => {
                self.shard(core)?;
                self.handle(core, Event::Tick);
                self.schedule(step, TICK_NANOS);
            }
            Step::Continue(core) | Step::Timer(core, _) => self.handle(core, Event::Continue),
            Step::Batch(core, shard) if self.is_timed(step) => {
                self.schedule(step, self.mesh_delays[&(core, shard)].since(self.now));
            }
            Step::Batch(core, shard) => self.pass_batch(core, shard)?,
            Step::Mail(core) => {
                self.mail_wake_ups += 1;
                self.read_mail(core);
            }
            Step::Dial(core, ticket) => {
                let dial = self.dials.remove(&(core, ticket))?;
                self.shard(core)?;
                let Some(host) = self.reachable(core, &dial) else {
                    self.handle(
                        core,
                        Event::Link(&LinkEvent::DialFailed { ticket, error: "timed out".into() }),
                    );
                    return None;
                };
                let socket = self.pair();
                self.interest_ends.extend((dial.endpoint.port == GATEWAY_PORT).then_some(socket));
                self.open(socket, core, Dialect::Nats, Some(LinkOpening::Dialled(ticket)), host);
                self.accept(socket ^ 1, (host, dial.endpoint.port), self.servers[core.server].host);
            }
            Step::Streams(core) | Step::StreamsTimer(core, _) => {
                self.shard(core)?.streams_due().filter(|&due| due <= self.now)?;
                self.handle(core, Event::Streams(StreamsEvent::Turn));
            }
            Step::Disk(core) => self.run_disk_operation(core)?,
            Step::Send(socket) => self.send(socket)?,
            Step::Receive(socket) if self.is_interest_stalled && self.interest_ends.contains(&socket) => {}
            Step::Receive(socket) => self.receive(socket)?,
            Step::Verify(socket) => {
                let (core, id) = self.ends[socket].owner?;
                self.handle(core, Event::Verified(id, self.verdict));
            }
        }
        Some(())
    }

    /// Passes a batch on, unless control records still wait for a full mailbox.
    fn pass_batch(&mut self, core: Core, shard: ShardId) -> Option<()> {
        self.post_mail(core);
        if !self.shard(core)?.has_control(shard)
            && let Some(batch) = self.shard(core)?.take_batch(shard)
        {
            let blocks = batch.records().filter(|read| matches!(read, Read::Control(Record::Block { .. })));
            self.transfers += 1;
            self.blocks_passed += blocks.count() as u64;
            self.handle(Core { shard, ..core }, Event::Mesh(core.shard, &batch));
        }
        self.handle(core, Event::MeshRoom(shard));
        Some(())
    }

    fn post_mail(&mut self, core: Core) {
        for shard in 0..self.servers[core.server].shards.len() as ShardId {
            let Server { shards, mailboxes, .. } = &mut self.servers[core.server];
            let (own, mailboxes) = (&mut shards[usize::from(core.shard)], &mailboxes[usize::from(shard)]);
            let mut is_urgent = false;
            while own.has_control(shard)
                && self.mesh_delays.get(&(core, shard)) <= Some(&self.now)
                && !mailboxes.is_full(core.shard)
                && let Some(batch) = own.take_control(shard)
            {
                self.transfers += 1;
                is_urgent |= mailboxes.post(core.shard, &batch);
            }
            if is_urgent {
                self.soon(Step::Mail(Core { shard, ..core }));
            }
        }
    }

    fn read_mail(&mut self, core: Core) {
        let own = usize::from(core.shard);
        if self.servers[core.server].mailboxes[own].has_mail() {
            let senders = self.servers[core.server].mailboxes[own].take_senders();
            for from in (0..u128::BITS as ShardId).filter(|from| senders >> from & 1 == 1) {
                let batch = self.servers[core.server].mailboxes[own].take(from);
                self.run_core(core, Event::Mesh(from, &batch));
            }
        }
    }

    fn run_disk_operation(&mut self, core: Core) -> Option<()> {
        self.shard(core)?;
        let host = self.servers[core.server].host;
        let disk = self.disks.get_mut(&host)?;
        let operations = self.operations.get_mut(&core).filter(|operations| !operations.is_empty())?;
        match self.disk_faults.get(&host) {
            Some(DiskFault::Stalled) => {
                self.disk_faults_hit += 1;
                return None;
            }
            Some(&DiskFault::Failing(fault)) => disk.fault = Some((0, fault)),
            Some(DiskFault::Full) | None => {}
        }
        let Operation { tag, file, action } = operations.pop_front()?;
        let result = disk.run(file, action);
        self.transfers += 1;
        self.disk_faults_hit += u64::from(result.is_err());
        self.handle(core, Event::Streams(StreamsEvent::Disk(&mut Done { tag, result })));
        self.soon(Step::Disk(core));
        Some(())
    }

    fn reachable(&self, core: Core, dial: &Dial) -> Option<Host> {
        let (from, to) =
            (self.servers[core.server].host, dial.endpoint.host.parse::<Ipv4Addr>().ok()?.octets()[3]);
        (self.is_running(to) && !self.cuts.contains(&(from, to)) && !self.cuts.contains(&(to, from)))
            .then_some(to)
    }

    fn pair(&mut self) -> Socket {
        self.ends.extend([End::default(), End::default()]);
        self.ends.len() - 2
    }

    fn accept(&mut self, socket: Socket, (host, port): (Host, u16), from: Host) {
        let server = self.running[&host];
        let shards = self.servers[server].shards.len() as ShardId;
        let shard = self.random.below(shards.into()) as ShardId;
        let is_frozen = self.freeze_of(Step::Tick(Core { server, shard })) > 0;
        let shard = (shard + ShardId::from(is_frozen)) % shards;
        let link = match port {
            ROUTE_PORT => Some(LinkOpening::AcceptedRoute),
            GATEWAY_PORT => Some(LinkOpening::AcceptedGateway),
            LEAF_PORT => Some(LinkOpening::AcceptedLeaf),
            _ => None,
        };
        if port == MQTT_PORT {
            self.servers[server].shards[usize::from(shard)].expect_mqtt();
        }
        let dialect = if port == NATIVE_PORT { Dialect::Native } else { Dialect::Nats };
        self.open(socket, Core { server, shard }, dialect, link, from);
    }

    fn open(&mut self, socket: Socket, core: Core, dialect: Dialect, link: Option<LinkOpening>, peer: Host) {
        let used = self.sockets.range((core, 0)..=(core, u32::MAX));
        let slot = used.zip(0..).take_while(|(((_, slot), _), next)| slot == next).count() as u32;
        let generation = self.generations.entry((core, slot)).or_default();
        *generation += 1;
        let id = ConnectionId { slot, generation: *generation };
        self.sockets.insert((core, slot), socket);
        self.ends[socket].owner = Some((core, id));
        let opening =
            Opening { dialect, peer: Some(SocketAddr::from((address(peer), 1))), ..Opening::NATIVE };
        self.handle(
            core,
            link.map_or(Event::Opened(id, opening), |link| Event::LinkOpened(id, opening, link)),
        );
    }

    fn send(&mut self, socket: Socket) -> Option<()> {
        let (end, now) = (&self.ends[socket], self.now);
        let ((core, id), closing) = (end.owner.filter(|_| !end.is_closed)?, end.closing);
        if end.is_sending && (closing.is_some() || self.ends[socket ^ 1].unread.len() <= WINDOW_BYTES) {
            self.ends[socket].is_sending = false;
            self.handle(core, Event::Sent(id));
        }
        let mut segments = Vec::new();
        if self.shard(core)?.take_segments(now, id, &mut segments) > 0 {
            segments.iter().for_each(|segment| self.write(socket, segment.bytes()));
            self.transfers += 1;
            self.ends[socket].is_sending = true;
            self.soon(Step::Send(socket));
        } else if closing.is_some() {
            self.close(socket);
            self.handle(core, Event::Closed(id, Departure::Ordinary));
        }
        Some(())
    }

    fn receive(&mut self, socket: Socket) -> Option<()> {
        let host = |end: &End| end.owner.map(|(core, _)| self.servers[core.server].host);
        let is_cut = host(&self.ends[socket ^ 1])
            .zip(host(&self.ends[socket]))
            .is_some_and(|way| self.cuts.contains(&way));
        let end = &mut self.ends[socket];
        let (core, id) = end.owner.filter(|_| !is_cut && !end.is_closed && !end.is_paused)?;
        if !end.unread.is_empty() {
            let most = if self.random.below(4) == 0 { 1 + self.random.below(64) as usize } else { 4096 };
            let bytes: Vec<u8> = end.unread.drain(..most.min(end.unread.len())).collect();
            self.handle(core, Event::Bytes(id, &bytes));
            self.soon(Step::Receive(socket));
            self.soon(Step::Send(socket ^ 1));
        } else if self.ends[socket ^ 1].is_closed {
            self.close(socket);
            self.handle(core, Event::Closed(id, Departure::Ordinary));
        }
        Some(())
    }

    fn handle(&mut self, core: Core, event: Event<'_>) {
        // Settings precede mail, and nothing may come between `expect_mqtt` and its connection.
        if !matches!(event, Event::Settings(..) | Event::Link(LinkEvent::Configure(_)) | Event::Opened(..)) {
            self.read_mail(core);
        }
        self.run_core(core, event);
    }

    fn run_core(&mut self, core: Core, event: Event<'_>) {
        let (mut effects, server) = (Effects::default(), &mut self.servers[core.server]);
        let Some(shard) = server.shards.get_mut(usize::from(core.shard)) else { return };
        shard.handle(self.now, event, &mut effects);
        self.steps += step_check::charged_for_event();
        self.event_steps_max = self.event_steps_max.max(step_check::charged_for_event());
        if self.random.below(self.events_per_check) == 0 {
            shard.check();
        }
        for incident in &effects.incidents {
            let who = incident.connection.map(|id| shard.who(id)).unwrap_or_default();
            self.log.push(format!(
                "{} ms n{}: {who} - {}",
                self.now.0 / 1_000_000,
                server.host,
                incident.words
            ));
        }
        for (_, line) in &effects.stream_lines {
            self.log.push(format!("{} ms n{}: {line}", self.now.0 / 1_000_000, server.host));
        }
        server.drained.extend(effects.drained.then_some(core.shard));
        let (is_behind, due, host) = (shard.is_behind(), shard.due(), server.host);
        let streams_due = shard.streams_due();
        if server.drained.len() == server.shards.len() {
            return self.kill(host);
        }
        if is_behind {
            self.soon(Step::Continue(core));
        } else if let Some(due) = due {
            self.schedule(Step::Timer(core, due), due.since(self.now).max(1));
        }
        match streams_due {
            Some(due) if due <= self.now => self.soon(Step::Streams(core)),
            Some(due) => self.schedule(Step::StreamsTimer(core, due), due.since(self.now)),
            None => {}
        }
        self.apply(core, effects);
    }

    fn apply(&mut self, core: Core, effects: Effects) {
        self.answers.extend(effects.stream_answers);
        for operation in effects.disk {
            self.operations.entry(core).or_default().push_back(operation);
            self.soon(Step::Disk(core));
        }
        for id in effects.send {
            self.soon(Step::Send(self.sockets[&(core, id.slot)]));
        }
        for (id, receive) in effects.receive {
            let socket = self.sockets[&(core, id.slot)];
            self.ends[socket].is_paused = receive == Receive::Pause;
            self.soon(Step::Receive(socket));
        }
        for (id, close, _) in effects.close {
            let socket = self.sockets[&(core, id.slot)];
            self.ends[socket].closing = Some(close);
            self.soon(Step::Send(socket));
        }
        for (id, _) in effects.verify {
            self.soon(Step::Verify(self.sockets[&(core, id.slot)]));
        }
        effects.forgotten.iter().for_each(|id| _ = self.sockets.remove(&(core, id.slot)));
        effects.mesh.iter().for_each(|&shard| self.soon(Step::Batch(core, shard)));
        self.post_mail(core);
        for effect in effects.links {
            let LinkEffect::Dial(dial) = effect else {
                unreachable!("simulated links have no keys and no compression")
            };
            match self.reachable(core, &dial) {
                Some(_) => self.soon(Step::Dial(core, dial.ticket)),
                None => self.schedule(Step::Dial(core, dial.ticket), DIAL_TIMEOUT_NANOS),
            }
            assert!(self.dials.insert((core, dial.ticket), dial).is_none(), "one dial per ticket at a time");
        }
    }
}

/// A server without a cluster's name stands alone.
fn start_streams(
    shards: &mut [Shard],
    disk: &mut Disk,
    settings: &Settings,
    (links, takes_task_writes): (&LinkSettings, bool),
    seed: u64,
) {
    let (count, mut cluster) = (shards.len() as u16, ClusterSettings::default());
    cluster.name.clone_from(&links.cluster_name);
    cluster.tags.extend(links.gateways.iter().flat_map(|gateways| gateways.tags.clone()));
    let roots = ringbolt_streams::open(disk, count, seed).expect("the store opens");
    let recover = |root| {
        ringbolt_streams::recover(disk, root, settings.sizes, Mode::Serve).expect("the volume recovers")
    };
    let mut volumes: Vec<Recovered> = roots.into_iter().map(recover).collect();
    let all: Vec<_> = volumes.iter().flat_map(Recovered::listings).collect();
    for (id, shard) in (0..).zip(shards) {
        let own = volumes.extract_if(.., |volume| volume.volume() % count == id).collect();
        let (settings, seed) = (settings.clone(), seed ^ u64::from(id));
        let mut streams = if cluster.name.is_empty() {
            Streams::new(settings, (id, count), seed, own, all.clone())
        } else {
            Streams::clustered((settings, cluster.clone()), (id, count), seed, own, all.clone())
        };
        if takes_task_writes {
            ringbolt_streams::sim::allow_task_writes(&mut streams);
        }
        shard.start_streams(streams);
    }
}

//! The public entry points of the stream engine. After each call, call [`Streams::work`] once the time from
//! [`Streams::due`] has come.

use super::client_input::no_responders;
use super::cluster::state::METADATA_ID;
use super::state::Engine;
use super::usage::Amount;
use crate::api::subjects::{self, RequestKind, Target, Verb};
use crate::base::budget::Budget;
use crate::base::disk::{Done, Tag};
use crate::base::filter::{covers, is_literal};
use crate::base::scheduler::earliest;
use crate::base::settings::{BatchLimits, Settings};
use crate::base::time::Clock;
use crate::cluster::wire::Request;
use crate::context::content::Status;
use crate::context::host::{Gauges, Host, Incoming, StreamId};
use crate::context::input::Input;
use crate::context::turn::{Common, Turn};
use crate::shard_message::Listing;
use crate::store::recovery::Recovered;
use crate::stream::state::Stream;

/// The maximum number of push consumers that a change of interest wakes. The others notice within a second.
const WOKEN_MAX: usize = 16;
/// The work budget for one input. Further work that can be deferred waits for [`Streams::work`].
pub const INTAKE_STEPS: i64 = 256;

/// The streams of one shard.
///
/// The engine does no I/O and reads no clock. It acts through the [`Host`] that each call receives. Methods
/// that take input return the number of steps, the unit of the work budget, that they used. After any input,
/// call [`Streams::work`] when [`Streams::due`] asks for it.
#[derive(Debug)]
pub struct Streams {
    pub(crate) engine: Engine,
    pub(crate) common: Common,
    pub(crate) due: Option<u64>,
}

impl Streams {
    /// Creates the engine of shard number `shard`, of `shards`, on a standalone server.
    ///
    /// `volumes` are the recovered volumes that this shard runs, and `listings` describes the streams of all
    /// the server's volumes. `seed` seeds the engine's random numbers and must be secret.
    pub fn new(
        settings: Settings,
        (shard, shards): (u16, u16),
        seed: u64,
        volumes: Vec<Recovered>,
        listings: Vec<Listing>,
    ) -> Streams {
        let mut engine = Engine::new(seed);
        engine.catalogue.last_number = listings.iter().map(|listing| listing.id.number).max().unwrap_or(0);
        for listing in &listings {
            engine.directory.insert(listing.clone());
        }
        let mut streams =
            Streams::start(engine, Common { settings, shard, shards, seed, ..Common::default() }, volumes);
        for listing in &listings {
            streams.engine.link_copier(None, Some(listing));
        }
        streams
    }

    pub(super) fn start(mut engine: Engine, common: Common, volumes: Vec<Recovered>) -> Streams {
        for Recovered { store, machines, mut replicas, .. } in volumes {
            let volume = store.root.volume;
            let settings = &common.settings;
            assert_eq!(volume % common.shards, common.shard, "a volume is run by one shard");
            engine.volumes.insert(volume, store);
            for (number, machine) in machines {
                let mut stream =
                    Stream::new(StreamId { volume, number }, machine, settings.sizes, &settings.domain);
                if common.network.is_enabled {
                    engine.add_to_cluster(stream, replicas.remove(&number));
                } else {
                    if let Some(replica) = replicas.remove(&number) {
                        stream.log.follow(replica);
                    }
                    engine.add(stream);
                }
            }
            engine.begin_compaction(volume);
        }
        assert!(engine.volumes.contains_key(&common.shard), "each shard has a volume for new streams");
        Streams { engine, common, due: Some(0) }
    }

    /// Sets the limits for atomic and fast publish batches.
    pub fn set_batch_limits(&mut self, limits: BatchLimits) {
        self.common.batch_limits = limits;
    }

    /// Sets the time zone `Local` of schedules, which is UTC by default.
    #[doc(hidden)]
    pub fn set_local_zone(&mut self, zone: jiff::tz::TimeZone) {
        self.common.local_zone = Some(zone);
    }

    /// Tells the engine of shard 0, with a bit for each, which shards should get no new streams.
    #[doc(hidden)]
    pub fn set_busy_shards(&mut self, shards: u128) {
        self.engine.catalogue.placer.busy_shards = shards;
    }

    /// The configured JetStream domain.
    pub fn domain(&self) -> &str {
        &self.common.settings.domain
    }

    /// The subject patterns of an account's streams on all shards, each with its stream. [`Host::listen`]
    /// reports changes.
    pub fn patterns(&self, account: &str) -> impl Iterator<Item = (&str, StreamId)> {
        self.engine
            .directory
            .of(account)
            .flat_map(|listing| listing.subjects.iter().map(|subject| (subject.as_str(), listing.id)))
    }

    /// The names of an account's streams on all shards.
    pub fn names(&self, account: &str) -> impl Iterator<Item = &str> {
        self.engine.directory.of(account).map(|listing| listing.name.as_str())
    }

    /// Whether the stream exists and has this pattern among its subjects.
    pub fn stores(&self, account: &str, name: &str, pattern: &str) -> bool {
        self.engine
            .directory
            .get(account, name)
            .is_some_and(|listing| listing.subjects.iter().any(|subject| subject == pattern))
    }

    /// Whether the subject is an API call that the engine serves, a backup request, or a request to a stream
    /// that exists in this account.
    pub fn has_target(&self, account: &str, subject: &str) -> bool {
        subjects::read(subject).is_some_and(|target| match target.kind {
            RequestKind::Call(verb, _) => verb != Verb::Unsupported,
            RequestKind::Backup | RequestKind::Task => true,
            _ => self.engine.directory.serving(account, target).is_some(),
        })
    }

    /// The first account after this one, in order of name, that has or had streams, and its number of
    /// streams.
    pub fn account_after(&self, account: &str) -> Option<(&str, usize)> {
        self.engine.directory.account_after(account)
    }

    /// Whether dead letters are moved from memory to a stream.
    pub fn keeps_letters(&self) -> bool {
        self.common.settings.keeps_letters
    }

    /// The streams of dead letters that this shard leads, and that will soon refuse failed jobs.
    #[doc(hidden)]
    pub fn full_dead_letter_streams(&self) -> u64 {
        self.engine.usage.all.here[super::usage::Amount::FullLetterStreams]
    }

    /// The dead letters that consumers on this shard have sent, without those of tasks.
    #[doc(hidden)]
    pub fn dead_letters(&self) -> u64 {
        self.common.dead_letters
    }

    /// How often a consumer on this shard has had to repeat a dead letter.
    #[doc(hidden)]
    pub fn refused_dead_letters(&self) -> u64 {
        self.common.refused_dead_letters
    }

    /// The id of an account's stream, which may be on any shard.
    pub fn find(&self, account: &str, name: &str) -> Option<StreamId> {
        self.engine.directory.get(account, name).map(|listing| listing.id)
    }

    /// The shard on which to call [`Streams::request`] for this subject.
    pub fn shard_of(&self, account: &str, subject: &str) -> u16 {
        let Common { shard, shards, .. } = self.common;
        match (shards > 1).then(|| subjects::read(subject)).flatten() {
            Some(target) if matches!(target.kind, RequestKind::Call(..)) => 0,
            target => target
                .and_then(|target| self.engine.directory.serving(account, target))
                .map_or(shard, |listing| listing.id.shard(shards)),
        }
    }

    /// Runs `act` in a turn with a budget of `steps` and a corrected clock. Returns the steps that it used.
    pub(super) fn enter(
        &mut self,
        host: &mut dyn Host,
        clock: Clock,
        steps: i64,
        act: impl FnOnce(&mut Engine, &mut Turn<'_>),
    ) -> usize {
        self.engine.settle_credit();
        self.common.is_out_of_memory = self.engine.retained_bytes() > self.common.retained_bytes_max();
        let mut turn = Turn { host, common: &mut self.common, clock, budget: Budget(steps) };
        match turn.common.wall_clock.read(clock) {
            Some(corrected) => turn.clock = corrected,
            None => self.engine.update_clock(clock, &mut turn),
        }
        act(&mut self.engine, &mut turn);
        self.due = Some(0);
        (steps - turn.budget.0) as usize
    }

    /// Handles a message published to one of a stream's subjects.
    pub fn publish(
        &mut self,
        id: StreamId,
        incoming: Incoming<'_>,
        host: &mut dyn Host,
        clock: Clock,
    ) -> usize {
        let input = Input::from(incoming);
        if let Some(clock) = self.common.wall_clock.read(clock)
            && let Some(stream) = self.engine.use_credit(id, input)
        {
            let mut turn = Turn { host, common: &mut self.common, clock, budget: Budget(INTAKE_STEPS) };
            stream.publish(input, Ok(()), &mut turn);
            return (INTAKE_STEPS - turn.budget.0) as usize;
        }
        self.enter(host, clock, INTAKE_STEPS, |engine, turn| {
            if turn.common.network.is_enabled {
                engine.send_to_leader(engine.cluster.homes.group_of(id), Request::Publish(input), turn);
            } else {
                engine.publish_locally(id, input, turn);
            }
        })
    }

    /// Like [`Streams::publish`], for a message whose headers and payload are `buffer`. The stream may keep
    /// it instead of a copy, and assumes that its allocation is at most 81/64 of its length.
    #[doc(hidden)]
    pub fn publish_shared(
        &mut self,
        id: StreamId,
        incoming: Incoming<'_>,
        buffer: &bytes::Bytes,
        host: &mut dyn Host,
        clock: Clock,
    ) -> usize {
        self.common.input_buffer = Some(buffer.clone());
        let steps = self.publish(id, incoming, host, clock);
        self.common.input_buffer = None;
        steps
    }

    /// Handles a message to a subject for which [`crate::is_request`] returns true, such as an API call, an
    /// ack or a pull request. Call this on the shard given by [`Streams::shard_of`].
    pub fn request(&mut self, incoming: Incoming<'_>, host: &mut dyn Host, clock: Clock) -> usize {
        let Some(target) = subjects::read(incoming.subject) else { return 0 };
        let input = Input::from(incoming);
        // Like consecutive messages, consecutive acks are counted together.
        if matches!(target.kind, RequestKind::Acknowledge(_))
            && input.headers.is_empty()
            && let Some(clock) = self.common.wall_clock.read(clock)
            && let Some((stream, _)) = self.engine.credit.and_then(|(id, _)| self.engine.streams.get_mut(&id))
            && stream.machine.config.name == target.stream
            && stream.account() == input.account
        {
            let mut turn = Turn { host, common: &mut self.common, clock, budget: Budget(INTAKE_STEPS) };
            if !stream.request(target, input, &mut turn) {
                no_responders(input, &mut turn);
            }
            return (INTAKE_STEPS - turn.budget.0) as usize;
        }
        self.enter(host, clock, INTAKE_STEPS, |engine, turn| engine.on_request(target, input, turn))
    }

    /// Reports that a stream has stored the [`crate::Content::DeadLetter`] that had this reply subject. Until
    /// then, the consumer keeps the message and resends it. Call this on the shard given by
    /// [`Streams::shard_of`].
    pub fn confirm_dead_letter(
        &mut self,
        account: &str,
        reply: &str,
        host: &mut dyn Host,
        clock: Clock,
    ) -> usize {
        let Some(Target { kind: RequestKind::Acknowledge(delivery), stream, rest }) = subjects::read(reply)
        else {
            return 0;
        };
        let Some(id) = self.find(account, stream).filter(|&id| self.engine.has_stream(id)) else { return 0 };
        self.enter(host, clock, INTAKE_STEPS, |engine, turn| {
            engine.update_and_wake(id, |stream| {
                let Some(key) = stream.machine.consumers.find(subjects::first(rest).0) else { return };
                stream.with_consumer(key, |consumer, origin| {
                    consumer.confirm_dead_letter(delivery, origin, turn);
                });
                stream.machine.consumers.scheduler.wake(key);
            });
        })
    }

    /// Handles a message that an engine has sent to this shard with [`Host::tell`].
    pub fn note(&mut self, message: &[u8], host: &mut dyn Host, clock: Clock) -> usize {
        let message = postcard::from_bytes(message).expect("another shard has written it");
        self.enter(host, clock, INTAKE_STEPS, |engine, turn| engine.on_shard_message(message, turn))
    }

    /// Handles the result of an operation that was passed to [`Host::disk`].
    pub fn disk(&mut self, Done { tag, result }: Done, host: &mut dyn Host, clock: Clock) -> usize {
        self.enter(host, clock, INTAKE_STEPS, |engine, turn| match tag {
            Tag::Flush(volume) => engine.on_flush_complete(volume, result.map(drop), turn),
            Tag::Upkeep(volume) => engine.on_maintenance_complete(volume, result, turn),
            Tag::Read(read) => engine.on_read_complete(read, result, turn),
        })
    }

    /// Reports that a subscription to a pattern was added or removed, on any shard. Push consumers whose
    /// deliver subject matches then check their interest again.
    pub fn interest(&mut self, account: &str, pattern: &str) {
        if self.engine.bindings.is_empty() {
            return;
        }
        let prefix =
            if is_literal(pattern) { pattern } else { pattern.split(['*', '>']).next().unwrap_or_default() };
        let candidates = self
            .engine
            .bindings
            .range((account.to_owned(), prefix.to_owned(), StreamId::default(), 0)..)
            .take(WOKEN_MAX);
        let woken: Vec<_> = candidates
            .filter(|(bound_account, subject, ..)| bound_account == account && covers(pattern, subject))
            .map(|&(.., id, key)| (id, key))
            .collect();
        for (id, key) in woken {
            self.engine.update_and_wake(id, |stream| stream.machine.consumers.scheduler.wake(key));
            self.due = Some(0);
        }
    }

    /// Whether [`Streams::interest`] can wake a consumer.
    #[doc(hidden)]
    #[inline]
    pub fn follows_interest(&self) -> bool {
        !self.engine.bindings.is_empty()
    }

    /// When [`Streams::work`] should next be called, in the monotonic nanoseconds of [`Clock::now`].
    /// `Some(0)` means at once, and `None` means only after further input.
    pub fn due(&self) -> Option<u64> {
        self.due
    }

    /// Runs the work that is due: API calls, the streams' turns, flushes, checkpoints and reads. Uses at most
    /// about `steps` steps, and returns how many it used.
    pub fn work(&mut self, steps: i64, host: &mut dyn Host, clock: Clock) -> usize {
        let is_stopping = self.common.is_stopping;
        let mut due = None;
        self.common.turn_steps = steps;
        let taken = self.enter(host, clock, steps, |engine, turn| {
            turn.share((steps / 2).max(1), |turn| engine.catalogue.work(&engine.directory, turn));
            turn.share(steps, |turn| {
                while !turn.budget.is_spent()
                    && let Some((id, is_brief)) = engine.scheduler.next_turn(clock.now)
                {
                    if !(is_brief && engine.work_briefly(id, turn)) {
                        engine.work(id, turn);
                    }
                    turn.budget.charge(8);
                }
            });
            due = turn.share(steps, |turn| engine.retry_postponed(turn));
            if turn.common.network.is_enabled && !is_stopping {
                due = earliest([due, engine.work_cluster(turn)]);
            }
            let is_last = is_stopping && engine.scheduler.due() != Some(0);
            let mut number = turn.common.shard;
            while engine.volumes.contains_key(&number) {
                turn.share(steps, |turn| engine.run_maintenance(number, is_last, turn));
                due = earliest([due, engine.volume(number).due(turn.common.settings.sync)]);
                number += turn.common.shards;
            }
            if turn.common.network.is_enabled && !is_stopping {
                due = earliest([due, engine.report_problems(turn)]);
            }
            let evicts = engine.evict(turn);
            let reads = engine.start_reads(turn);
            let calls = engine.catalogue.has_work().then_some(0);
            due = earliest([due, calls, evicts, reads, engine.scheduler.due(), engine.send_usage(turn)]);
        });
        self.due = due;
        taken
    }

    /// Begins a shutdown: ends the waiting pull requests with status 409, and stops delivering messages.
    pub fn leave(&mut self, host: &mut dyn Host, clock: Clock) {
        self.common.is_shutting_down = true;
        self.enter(host, clock, INTAKE_STEPS, |engine, turn| {
            for id in engine.streams.ids().collect::<Vec<StreamId>>() {
                engine.update_and_wake(id, |stream| {
                    for key in stream.machine.consumers.names.values().copied().collect::<Vec<usize>>() {
                        stream.with_consumer(key, |consumer, origin| {
                            while let Some(pull) = consumer.pulls.pop() {
                                pull.end(&Status::new(409, "Server Shutdown"), origin.account, turn);
                            }
                        });
                    }
                });
            }
        });
    }

    /// Whether a write or request is still unanswered, or a node that is shutting down still has work due at
    /// once, such as a leadership transfer.
    pub fn is_busy(&self) -> bool {
        let is_transferring = self.common.network.is_enabled
            && self.common.is_shutting_down
            && self.engine.scheduler.due() == Some(0);
        is_transferring
            || !self.engine.cluster.ended_controllers.is_empty()
            || self.engine.cluster.forwarder.has_requests()
            || self.engine.usage.all.here[Amount::Busy] > 0
            || self.engine.catalogue.has_work()
    }

    /// Starts the final checkpoint, after the last input. Returns whether it is complete. Until then, keep
    /// calling [`Streams::work`] and [`Streams::disk`].
    pub fn stop(&mut self) -> bool {
        if !std::mem::replace(&mut self.common.is_stopping, true) {
            self.due = Some(0);
        }
        self.due != Some(0) && self.engine.volumes.values().all(|volume| volume.can_stop())
    }

    /// The memory that this shard's streams use, including the cache and the Raft entries in memory.
    pub fn memory_bytes(&self) -> usize {
        self.engine.footprint().total() + self.common.network.tail_bytes
    }

    /// The memory of the streams of all shards, as last reported, divided by the number of shards.
    pub fn average_memory_bytes(&self) -> usize {
        (self.memory_bytes() + self.engine.usage.others.total()) / usize::from(self.common.shards)
    }

    /// Whether a stream of this shard has so much unwritten data that its publishers should pause. The stream
    /// still accepts the messages that are in flight. The backlog ends through disk writes alone, without any
    /// client; check again after each [`Streams::work`].
    pub fn is_backlogged(&self, id: StreamId) -> bool {
        self.engine.is_backlogged(id, &self.common)
    }

    /// This shard's metrics.
    pub fn gauges(&self) -> Gauges {
        let engine = &self.engine;
        let here = self.engine.usage.all.here;
        let sum = |of: fn(&crate::store::volume::Volume) -> u64| engine.volumes.values().map(of).sum();
        Gauges {
            streams: engine.streams.len() as u64 - u64::from(engine.streams.contains_key(&METADATA_ID)),
            consumers: here[Amount::Consumers],
            messages: here[Amount::Messages],
            stored_bytes: [here[Amount::Memory], here[Amount::File]],
            lost: here[Amount::Lost],

            flushes: sum(|volume| volume.wal.flushes),
            flush_nanos: sum(|volume| volume.wal.flush_nanos),
            checkpoints: sum(|volume| volume.checkpoints),
            checkpointing: sum(|volume| volume.checkpoint.is_some().into()),
            cold_reads: engine.reads.started,
            volumes_full: sum(|volume| volume.is_full.into()),
            volumes_failed: sum(|volume| volume.has_failed.into()),
        }
    }

    /// Checks the invariants of the logs, the replicas, the forwarded requests and the controller. This is
    /// cheap.
    pub(crate) fn check_replication(&self) {
        for stream in self.engine.streams.range(..) {
            stream.check_log(self.common.is_stopping);
        }
        self.engine.cluster.forwarder.check();
        self.engine.check_controller();
    }

    /// For tests: recounts every running sum and checks every invariant. Panics if one is wrong.
    pub fn check(&self) {
        self.check_replication();
        let streams = || self.engine.streams.range(..);
        for stream in streams().filter(|stream| !stream.machine.is_deleted && !stream.machine.is_broken) {
            stream.machine.check(stream.machine.messages.entries(|_| None).as_deref());
        }
        let held = streams().map(|stream| super::usage::Amounts::of(stream)[Amount::Held]).sum::<u64>();
        assert!(
            self.engine.usage.all.here[Amount::Held] == held || self.engine.credit.is_some(),
            "memory of all streams"
        );
    }
}

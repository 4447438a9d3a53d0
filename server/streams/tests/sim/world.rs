//! Shards that are started, take steps in any order, and end in any way.

use crate::backpressure::{Paused, Window};
use ringbolt_protocol::subject::{Pattern, Subject};
use ringbolt_streams::sim::{self, Dice, Disk, Record};
use ringbolt_streams::{
    AccountLimits, Address, Asker, Clock, Content, Done, Files, Gauges, Host, Incident, Incoming, Mode,
    Operation, Outgoing, Reach, Recovered, Settings, Sizes, StreamId, Streams,
};
use std::collections::{BTreeMap, VecDeque};

pub const MILLISECOND: u64 = 1_000_000;
pub const SECOND: u64 = 1000 * MILLISECOND;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sent {
    pub subject: String,
    pub reply: String,
    pub headers: String,
    pub payload: String,
}

/// The inputs that a client has under way when it is paused.
pub const BURST: usize = 4;

/// A message on its way to a stream or to the API.
pub struct Input {
    account: String,
    subject: String,
    reply: String,
    headers: Vec<u8>,
    payload: Vec<u8>,
}

/// What the server passes from one stream to another.
enum Internal {
    DeadLetter(Input),
    DeadLetterStored { account: String, reply: String },
}

/// The host of every shard.
#[derive(Default)]
pub struct Bus {
    /// The host keeps the defaults of [`Host`]: it pauses no client and confirms no dead letter.
    pub has_defaults: bool,
    /// The calls of [`Host::slow_down`].
    pub slowed_down: u64,
    internal: VecDeque<Internal>,
    /// Whose step it is.
    shard: u16,
    /// By sender and receiver.
    notes: BTreeMap<(u16, u16), VecDeque<Vec<u8>>>,
    pub flying: Vec<(u16, Operation)>,
    pub inboxes: BTreeMap<String, Vec<Sent>>,
    /// The answer to a backup request.
    pub answer: Option<Vec<u8>>,
    /// The bytes sent to `snapshot`.
    pub snapshot: Vec<u8>,
    /// Those not named are ready.
    pub reaches: BTreeMap<String, Reach>,
    pub limits: Option<AccountLimits>,
    pub incidents: Vec<Incident>,
    /// Set if the test reports members as a shard does: the tenure in the last message to a member.
    pub tenure: Option<u64>,
}

impl Host for Bus {
    fn send(&mut self, to: Address<'_>, message: Outgoing<'_>) {
        if to.subject == "administrator" {
            return self.answer = Some(message.whole.to_vec());
        }
        if let Some(asker) = to.asker.filter(|_| to.subject == "member") {
            self.tenure = Some(asker.correlation_id);
        }
        let (headers, payload) = message.whole.split_at(message.header_bytes);
        if to.subject == "snapshot" {
            self.snapshot.extend_from_slice(payload);
        }
        let [reply, headers, payload] =
            [message.reply, headers, payload].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        self.inboxes.entry(to.subject.to_owned()).or_default().push(Sent {
            subject: message.shown.to_owned(),
            reply,
            headers,
            payload,
        });
    }

    fn send_typed(&mut self, to: Address<'_>, message: Outgoing<'_>, content: Content<'_>) {
        let (account, subject) = (to.account.to_owned(), to.subject.to_owned());
        match content {
            _ if self.has_defaults => {}
            Content::DeadLetter => {
                let (headers, payload) = message.whole.split_at(message.header_bytes);
                self.internal.push_back(Internal::DeadLetter(Input {
                    account,
                    subject,
                    reply: String::from_utf8_lossy(message.reply).into_owned(),
                    headers: headers.to_vec(),
                    payload: payload.to_vec(),
                }));
            }
            Content::PubAck { .. } if subject.starts_with("$JS.ACK.") => {
                return self.internal.push_back(Internal::DeadLetterStored { account, reply: subject });
            }
            _ => {}
        }
        self.send(to, message);
    }

    fn confirms_dead_letters(&self) -> bool {
        !self.has_defaults
    }

    fn reports_members(&self) -> bool {
        self.tenure.is_some()
    }

    fn is_internal(&self, _: Asker) -> bool {
        self.tenure.is_some()
    }

    fn pauses_publishers(&self) -> bool {
        !self.has_defaults
    }

    fn reach(&mut self, to: Address<'_>) -> Reach {
        self.reaches.get(to.subject).copied().unwrap_or(Reach::Ready)
    }

    fn system_account(&self) -> Option<String> {
        Some("SYS".to_owned())
    }

    fn steps(&mut self) -> usize {
        1
    }

    fn listen(&mut self, _: &str, _: &str, _: StreamId, _: bool) {}

    fn tell(&mut self, shard: u16, note: &[u8]) {
        self.notes.entry((self.shard, shard)).or_default().push_back(note.to_vec());
    }

    fn disk(&mut self, operation: Operation) {
        assert!(
            !self.flying.iter().any(|(shard, other)| (*shard, other.tag) == (self.shard, operation.tag)),
            "one of a tag is in flight"
        );
        self.flying.push((self.shard, operation));
    }

    fn slow_down(&mut self, _: Asker, _: usize) {
        self.slowed_down += 1;
    }

    fn allowance(&mut self, _: &str) -> Option<AccountLimits> {
        Some(self.limits.unwrap_or(AccountLimits::NONE))
    }

    fn report(&mut self, incident: Incident, _: std::fmt::Arguments<'_>) {
        self.incidents.push(incident);
    }
}

pub struct World {
    pub disk: Disk,
    pub bus: Bus,
    pub dice: Dice,
    pub settings: Settings,
    pub keys: Option<ringbolt_streams::Keys>,
    pub shards: Vec<Streams>,
    pub clock: Clock,
    pub findings: Vec<String>,
    /// What a turn may take, the most that one took, and how many there were.
    pub turn_steps: i64,
    pub steps_max: usize,
    pub turns: u64,
    /// The steps of all turns, events and inputs.
    pub steps_total: usize,
    /// No operation of the disk ends.
    pub is_stalled: bool,
    pub account: &'static str,
    /// If set, it collects the entries that flushes carry.
    pub entries: Option<BTreeMap<StreamId, Vec<Vec<u8>>>>,
    pub paused: Paused<Input>,
    inboxes: u64,
}

impl World {
    /// Not started. Its files and its cache are tiny.
    pub fn new(seed: u64) -> World {
        let sizes = Sizes {
            wal_bytes: 16 << 10,
            checkpoint_bytes: 48 << 10,
            chunk_bytes: 512,
            cache_bytes_max: 4096,
        };
        World {
            disk: Disk::default(),
            bus: Bus::default(),
            dice: Dice(seed),
            settings: Settings { strict: true, memory_bytes_max: 1 << 30, sizes, ..Settings::default() },
            keys: None,
            shards: Vec::new(),
            clock: Clock { now: SECOND, unix: 1_800_000_000 * SECOND },
            findings: Vec::new(),
            turn_steps: 10_000,
            steps_max: 0,
            turns: 0,
            steps_total: 0,
            is_stalled: false,
            account: "A",
            entries: None,
            paused: Paused::new(),
            inboxes: 0,
        }
    }

    pub fn recover(&mut self, shards: u16, mode: Mode) -> Result<Vec<Recovered>, String> {
        let keys = self.keys.as_ref().map(|keys| (keys, std::array::from_fn(|_| self.dice.below(256) as u8)));
        let roots = ringbolt_streams::open_with_keys(
            &mut self.disk,
            shards,
            self.dice.below(usize::MAX) as u64,
            keys,
        )?;
        let all: Vec<Recovered> = roots
            .into_iter()
            .map(|root| ringbolt_streams::recover(&mut self.disk, root, self.settings.sizes, mode))
            .collect::<Result<_, _>>()?;
        self.findings = all.iter().flat_map(|volume| volume.findings.clone()).collect();
        Ok(all)
    }

    pub fn start(&mut self, shards: u16) {
        assert!(self.shards.is_empty(), "one process has the store");
        let all = self.recover(shards, Mode::Serve).expect("it starts");
        self.serve(all, shards);
    }

    pub fn serve(&mut self, mut all: Vec<Recovered>, shards: u16) {
        let listings: Vec<_> = all.iter().flat_map(Recovered::listings).collect();
        for shard in 0..shards {
            let (own, seed) = (
                all.extract_if(.., |volume| volume.volume() % shards == shard).collect(),
                self.dice.below(usize::MAX),
            );
            let mut streams =
                Streams::new(self.settings.clone(), (shard, shards), seed as u64, own, listings.clone());
            ringbolt_streams::sim::allow_task_writes(&mut streams);
            self.shards.push(streams);
        }
    }

    /// What is in flight lands, and is not synced.
    pub fn kill(&mut self) {
        self.shards.clear();
        self.bus.notes.clear();
        self.bus.internal.clear();
        self.paused.clear();
        (self.is_stalled, self.disk.fault) = (false, None);
        self.bus
            .flying
            .drain(..)
            .for_each(|(_, operation)| self.disk.cut_off(operation.file, operation.action));
    }

    pub fn lose_power(&mut self) {
        self.kill();
        self.disk.lose_power(&mut self.dice);
    }

    pub fn stop(&mut self) {
        for (shard, streams) in self.shards.iter_mut().enumerate() {
            self.bus.shard = shard as u16;
            streams.leave(&mut self.bus, self.clock);
        }
        self.settle();
        while !self.shards.iter_mut().all(Streams::stop) {
            assert!(self.step(), "it comes to an end");
        }
        self.kill();
    }

    /// Loses power and starts again, with nothing to report.
    pub fn crash(&mut self) {
        let shards = self.shards.len().max(1) as u16;
        self.lose_power();
        self.start(shards);
        assert_eq!(self.findings, [""; 0]);
    }

    /// One of all that can happen now. Returns whether there was any.
    pub fn step(&mut self) -> bool {
        let is_due = |&shard: &usize| self.shards[shard].due().is_some_and(|due| due <= self.clock.now);
        let due: Vec<usize> = (0..self.shards.len()).filter(is_due).collect();
        let (bus, flying) = (&mut self.bus, !self.is_stalled);
        let choices = due.len() + bus.notes.len() + if flying { bus.flying.len() } else { 0 };
        if choices == 0 && bus.internal.is_empty() {
            return false;
        }
        let choice = self.dice.below(choices + usize::from(!bus.internal.is_empty()));
        if choice == choices {
            self.deliver_internal();
            return true;
        }
        let steps = if let Some(&shard) = due.get(choice) {
            (bus.shard, self.turns) = (shard as u16, self.turns + 1);
            let before = bus.flying.len();
            let steps = self.shards[shard].work(self.turn_steps, bus, self.clock);
            self.collect_entries(before);
            if self.shards[shard].gauges().streams <= 16 && self.turns.is_multiple_of(4) {
                sim::check_replication(&self.shards[shard]);
            }
            self.resume_clients();
            steps
        } else if let Some((&(_, shard), notes)) = bus.notes.iter_mut().nth(choice - due.len()) {
            let note = notes.pop_front().expect("empty ones are dropped");
            bus.notes.retain(|_, notes| !notes.is_empty());
            bus.shard = shard;
            self.shards[usize::from(shard)].note(&note, bus, self.clock)
        } else {
            let (shard, Operation { tag, file, action }) = bus.flying.remove(choices - 1 - choice);
            bus.shard = shard;
            self.shards[usize::from(shard)].disk(
                Done { tag, result: self.disk.run(file, action) },
                bus,
                self.clock,
            )
        };
        self.steps_max = self.steps_max.max(steps);
        self.steps_total += steps;
        true
    }

    fn resume_clients(&mut self) {
        while let Some(inputs) = self.paused.resume(&self.shards, BURST) {
            for input in inputs {
                self.deliver(&input);
            }
        }
    }

    fn deliver_internal(&mut self) {
        match self.bus.internal.pop_front().expect("one is queued") {
            Internal::DeadLetter(input) => self.deliver(&input),
            Internal::DeadLetterStored { account, reply } => {
                self.bus.shard = self.shards[0].shard_of(&account, &reply);
                let streams = &mut self.shards[usize::from(self.bus.shard)];
                streams.confirm_dead_letter(&account, &reply, &mut self.bus, self.clock);
            }
        }
    }

    /// Acts as if a stream had stored a dead letter.
    pub fn confirm_dead_letter(&mut self, letter: &Sent) {
        let stored =
            Internal::DeadLetterStored { account: self.account.to_owned(), reply: letter.reply.clone() };
        self.bus.internal.push_back(stored);
    }

    fn collect_entries(&mut self, first_operation: usize) {
        let Some(entries) = &mut self.entries else { return };
        for (shard, operation) in &self.bus.flying[first_operation..] {
            for (number, record) in sim::records(&self.shards[usize::from(*shard)], operation) {
                if let Record::Entry { index, commands, .. } = record {
                    // An index is used again if a crash has lost its entry.
                    let log = entries.entry(StreamId { volume: operation.file.volume, number }).or_default();
                    log.truncate(index as usize - 1);
                    log.push(commands.to_vec());
                }
            }
        }
    }

    pub fn shard_of(&self, id: StreamId) -> &Streams {
        &self.shards[usize::from(id.shard(self.shards.len() as u16))]
    }

    pub fn describe(&self, id: StreamId) -> Vec<String> {
        sim::describe(self.shard_of(id), id, &self.disk)
    }

    /// Returns whether there were so many to take.
    pub fn steps(&mut self, count: usize) -> bool {
        (0..count).all(|_| self.step())
    }

    pub fn settle(&mut self) {
        assert!(!self.steps(2_000_000), "it comes to rest");
    }

    /// Lets time pass, with all that it brings.
    pub fn pass(&mut self, nanos: u64) {
        let until = self.clock.now + nanos;
        self.settle();
        while self.clock.now < until {
            self.jump(self.shards.iter().filter_map(Streams::due).fold(until, u64::min) - self.clock.now);
            self.settle();
        }
    }

    pub fn jump(&mut self, nanos: u64) {
        self.clock = Clock { now: self.clock.now + nanos, unix: self.clock.unix + nanos };
    }

    pub fn check(&self) {
        self.shards.iter().for_each(|streams| sim::check(streams, &self.disk));
    }

    pub fn gauge(&self, of: fn(Gauges) -> u64) -> u64 {
        self.shards.iter().map(|streams| of(streams.gauges())).sum()
    }

    /// Publishes; `lines` are headers. Returns where it is answered.
    pub fn send(&mut self, subject: &str, lines: &str, payload: impl AsRef<[u8]>) -> String {
        self.inboxes += 1;
        let reply = format!("inbox.{}", self.inboxes);
        self.send_from(&reply, subject, lines, payload.as_ref());
        reply
    }

    pub fn send_from(&mut self, reply: &str, subject: &str, lines: &str, payload: &[u8]) {
        let headers = if lines.is_empty() { String::new() } else { format!("NATS/1.0\r\n{lines}\r\n\r\n") };
        let input = Input {
            account: self.account.to_owned(),
            subject: subject.to_owned(),
            reply: reply.to_owned(),
            headers: headers.into_bytes(),
            payload: payload.to_vec(),
        };
        let window = if ringbolt_streams::is_request(subject.as_bytes()) {
            Window::of_request(&self.shards[0], self.account, subject, reply)
        } else {
            self.listener(self.account, subject).map(Window::Messages)
        };
        match window.filter(|_| !self.bus.has_defaults) {
            Some(window) if self.paused.must_wait(self.account, window, &self.shards) => {
                self.paused.push(self.account, window, input);
            }
            _ => self.deliver(&input),
        }
    }

    fn listener(&self, account: &str, subject: &str) -> Option<StreamId> {
        let matches = |pattern: &str| Pattern::trusted(pattern, true).matches(&Subject::trusted(subject));
        self.shards[0].patterns(account).find(|(pattern, _)| matches(pattern)).map(|(_, id)| id)
    }

    fn deliver(&mut self, Input { account, subject, reply, headers, payload }: &Input) {
        let incoming = Incoming { account, asker: Asker::default(), subject, reply, headers, payload };
        if ringbolt_streams::is_request(subject.as_bytes()) || matches!(&**reply, "administrator" | "member")
        {
            self.bus.shard = self.shards[0].shard_of(account, subject);
            self.steps_total +=
                self.shards[usize::from(self.bus.shard)].request(incoming, &mut self.bus, self.clock);
        } else if let Some(id) = self.listener(account, subject) {
            self.bus.shard = id.shard(self.shards.len() as u16);
            self.steps_total +=
                self.shards[usize::from(self.bus.shard)].publish(id, incoming, &mut self.bus, self.clock);
        }
    }

    pub fn take(&mut self, inbox: &str) -> Vec<Sent> {
        self.bus.inboxes.remove(inbox).unwrap_or_default()
    }
}

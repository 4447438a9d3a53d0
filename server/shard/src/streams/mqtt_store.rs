//! Carries out the requests of MQTT clients on their accounts' stores. It creates a store on first use, and
//! repeats what a leader change has lost.

use super::host::ShardHost;
use super::mqtt_output::StoreOutput;
use super::mqtt_requests::{self as requests, PULL_BYTES, PULL_NANOS, Problem, problem_of};
use super::tickets::{CLUSTER_TIMEOUT_NANOS, Tickets};
use crate::base::ids::{AccountId, ConnectionId, Nanos};
use crate::budget::steps::{MEMBER_STEPS, steps_of};
use crate::bus::mqtt::leases::Lease;
use crate::bus::mqtt::store_peers::{OUTBOX_KEY, StoreName, store_of_outbox};
use crate::bus::mqtt::store_relay::{DUPLICATE, LEAF_SLOT, OUTBOX_SLOT, is_relay};
use crate::bus::mqtt::store_requests::{GROUP_KEY, Page, PullEnd, PullEvent, StoreAnswer, StoreRequest};
use crate::clients::mqtt::{remove_copies, with_copies};
use crate::metrics::Counter;
use ringbolt_streams::codes::texts;
use ringbolt_streams::mqtt_protocol::{RECORDS, RETAINED, STREAM};
use ringbolt_streams::own_api::Call;
use ringbolt_streams::{Host, Incident, StreamId, Streams};
use std::collections::{BTreeSet, VecDeque};

const RETRY_NANOS: u64 = 200_000_000;
/// So many API calls can share a sync. Further ones wait here, where they cannot time out.
const CALLS_MAX: usize = 128;
/// Limit on the reads and writes that are under way, each of which counts as at least `REQUEST_BYTES`.
const BYTES_MAX: usize = 8 << 20;
const REQUEST_BYTES: usize = 4 << 10;
/// Limit on the widened pulls that are under way.
const WIDENED_MAX: usize = 8;

/// What is sent next for a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Own,
    CreateStream,
    CreateKeeper,
    /// Creates the write's outbox with this index, or only looks for it if its store may be given up.
    CreateOutbox(usize),
    /// Lists the consumers from this offset, to find the regions that an earlier run has discovered.
    FindOutboxes(usize),
    /// Reads the record after a repeated write was refused, since the first attempt may have succeeded.
    VerifyWrite,
    /// Asks whether the consumer exists, after a pull found no responder.
    FindConsumer,
}

#[derive(Debug)]
struct Entry {
    client: ConnectionId,
    account: AccountId,
    request: StoreRequest,
    stage: Stage,
    /// From its first attempt on, a write has a copy of each message for each of these outboxes.
    outboxes: Option<Vec<String>>,
    /// When the request was first sent. It fails if it has not succeeded in the store's timeout.
    since: Option<Nanos>,
    /// An attempt got no answer.
    is_repeated: bool,
    /// The progress of a read or a pull.
    page: Page,
    pulled: (usize, usize),
    /// The limit of a pull, or 0.
    bytes_max: usize,
    /// The next message has exceeded the pull's limit.
    is_widened: bool,
}

impl Entry {
    fn outboxes(&self) -> &[String] {
        self.outboxes.as_deref().unwrap_or_default()
    }

    /// The stage that creates an outbox, or repeats the request after the last one.
    fn stage_for_outbox(&self, index: usize) -> Stage {
        if index < self.outboxes().len() { Stage::CreateOutbox(index) } else { Stage::Own }
    }

    /// Adds the copies for other regions to a write, before its first attempt. Returns false if they do not
    /// fit. Writing them separately would let another write come between, and the regions disagree.
    fn add_copies(&mut self, host: &mut ShardHost<'_, '_>) -> bool {
        let (StoreRequest::Write { batch, .. }, None) = (&mut self.request, &self.outboxes) else {
            return true;
        };
        let outboxes = self.outboxes.insert(host.bus.mqtt_stores().outboxes(self.client, self.account));
        if outboxes.is_empty() {
            return true;
        }
        let Some(whole) = with_copies(batch, outboxes, host.turn) else { return false };
        *batch = whole;
        true
    }

    /// The store of an outbox, if the outbox's removal gives it up.
    fn dispensable_store(&self, index: usize, host: &ShardHost<'_, '_>) -> Option<StoreName> {
        let store = store_of_outbox(&self.outboxes()[index]);
        store.filter(|&store| host.bus.mqtt_stores().may_give_up(self.account, store))
    }

    fn ensure_outbox(&self, index: usize, host: &ShardHost<'_, '_>) -> Call {
        match self.dispensable_store(index, host) {
            Some(_) => Call::consumer_info(STREAM, &self.outboxes()[index]),
            None => requests::create_outbox(&self.outboxes()[index]),
        }
    }

    /// Starts a write again after it has found no such consumer.
    fn without_consumer(mut self, host: &mut ShardHost<'_, '_>) -> Entry {
        let Stage::CreateOutbox(index) = self.stage else {
            return Entry { stage: Stage::CreateKeeper, ..self };
        };
        let name = self.dispensable_store(index, host);
        if let Some(store) = name.and_then(|name| host.bus.mqtt.peers.get(self.account, name)) {
            store.is_absent = true;
        }
        if let StoreRequest::Write { batch, .. } = &mut self.request {
            remove_copies(batch, host.turn);
        }
        Entry { stage: Stage::Own, outboxes: None, ..self }
    }

    fn is_call(&self) -> bool {
        matches!(self.request, StoreRequest::Define { .. })
            || !matches!(self.stage, Stage::Own | Stage::VerifyWrite)
    }

    /// The share of [`BYTES_MAX`] while the request is under way.
    fn weight(&self) -> usize {
        match &self.request {
            StoreRequest::Write { batch, .. } => REQUEST_BYTES + batch.len(),
            StoreRequest::Pull(pull) if pull.waits || self.is_widened => 0,
            _ => REQUEST_BYTES,
        }
    }
}

/// A request for the bridge to dispatch.
pub enum Dispatch<'a> {
    Write(StreamId, &'a [u8]),
    Api(Call),
    SessionPull(Call),
}

#[derive(Debug, Default)]
pub struct MqttStore {
    waiting: VecDeque<Entry>,
    waiting_calls: VecDeque<Entry>,
    waiting_widened: VecDeque<Entry>,
    sent: Tickets<Entry>,
    delayed: VecDeque<(Nanos, Entry)>,
    /// The accounts whose outboxes were looked for.
    searched: BTreeSet<AccountId>,
    calls: usize,
    widened: usize,
    /// Set while memory pressure allows no further widened pull.
    widened_at: Option<Nanos>,
    bytes: usize,
}

impl MqttStore {
    #[inline]
    pub fn may_send(&self) -> bool {
        !self.waiting.is_empty() && self.bytes < BYTES_MAX
            || !self.waiting_calls.is_empty() && self.calls < CALLS_MAX
            || self.may_send_widened()
    }

    fn may_send_widened(&self) -> bool {
        !self.waiting_widened.is_empty() && self.widened < WIDENED_MAX && self.widened_at.is_none()
    }

    #[inline]
    pub fn due(&self) -> Option<Nanos> {
        self.sent
            .due()
            .into_iter()
            .chain(self.delayed.front().map(|&(at, _)| at))
            .chain(self.widened_at)
            .min()
    }

    /// Recounts the totals of the requests that are under way.
    pub fn check(&self) {
        let sent = || self.sent.requests();
        assert_eq!(self.calls, sent().filter(|entry| entry.is_call()).count(), "MQTT store calls");
        assert_eq!(self.widened, sent().filter(|entry| entry.is_widened).count(), "widened MQTT pulls");
        assert_eq!(self.bytes, sent().map(Entry::weight).sum::<usize>(), "bytes of MQTT store requests");
        self.sent.check();
    }

    /// Handles one output, timeout or new request. Returns false if there is none.
    pub fn receive(&mut self, host: &mut ShardHost<'_, '_>) -> bool {
        let now = host.turn.now;
        self.widened_at.take_if(|at| *at <= now);
        if let Some((ticket, output)) = host.state.mqtt_outputs.pop_front() {
            self.on_output(ticket, output, host);
        } else if let Some(ticket) = self.sent.overdue(now) {
            let entry = self.take(ticket).expect("a timeout has its request");
            self.retry(Entry { is_repeated: true, ..entry }, "the stream does not answer", host);
        } else if self.delayed.front().is_some_and(|&(at, _)| at <= now) {
            let (_, entry) = self.delayed.pop_front().expect("there is a first");
            self.queue(entry);
        } else if let Some((client, account, request)) = host.bus.mqtt.requests.pop_front() {
            let (stage, page) = (Stage::Own, Page::default());
            let (since, is_repeated, pulled, bytes_max) = (None, false, (0, 0), PULL_BYTES);
            self.queue(Entry {
                client,
                account,
                request,
                stage,
                outboxes: None,
                since,
                is_repeated,
                page,
                pulled,
                bytes_max,
                is_widened: false,
            });
        } else {
            return false;
        }
        host.turn.charge(4);
        true
    }

    fn queue(&mut self, entry: Entry) {
        match (entry.is_call(), entry.is_widened) {
            (true, _) => self.waiting_calls.push_back(entry),
            (false, true) => self.waiting_widened.push_back(entry),
            (false, false) => self.waiting.push_back(entry),
        }
    }

    fn take(&mut self, ticket: u64) -> Option<Entry> {
        let entry = self.sent.take(ticket)?;
        self.calls -= usize::from(entry.is_call());
        self.widened -= usize::from(entry.is_widened);
        self.bytes -= entry.weight();
        Some(entry)
    }

    /// Takes the next waiting request, and returns it with its ticket if it is to be sent now. One that
    /// expects no answer has ticket 0.
    pub fn next(
        &mut self,
        streams: &Streams,
        host: &mut ShardHost<'_, '_>,
    ) -> Option<(u64, AccountId, Dispatch<'_>)> {
        let call = (self.calls < CALLS_MAX).then(|| self.waiting_calls.pop_front()).flatten();
        let mut entry = call
            .or_else(|| self.may_send_widened().then(|| self.waiting_widened.pop_front())?)
            .or_else(|| (self.bytes < BYTES_MAX).then(|| self.waiting.pop_front())?)?;
        let (account, now) = (entry.account, host.turn.now);
        host.turn.charge(MEMBER_STEPS);
        let stream =
            host.bus.accounts.access().account(account.0).and_then(|own| streams.find(&own.name, STREAM));
        if let StoreRequest::Settle(key, sequence, settlement) = &entry.request {
            host.bus.mqtt.on_settlement(entry.client, account);
            return stream
                .map(|_| (0, account, Dispatch::Api(requests::settle(key, *sequence, *settlement))));
        }
        entry.since.get_or_insert(now);
        if stream.is_none() && entry.stage != Stage::CreateStream || !host.bus.accounts.has(account) {
            self.without_stream(entry, streams, host);
            return None;
        }
        let is_done = match entry.stage {
            Stage::CreateStream => stream.is_some(),
            Stage::FindOutboxes(_) => self.searched.contains(&account),
            _ => false,
        };
        if is_done {
            self.queue(Entry { stage: Stage::Own, ..entry });
            return None;
        }
        if matches!((entry.stage, &entry.request), (Stage::Own, StoreRequest::Write { .. })) {
            if host.bus.sinks.links.is_enabled && !host.bus.draining {
                host.bus.review_own_stores(streams.is_loaded(), host.turn);
            }
            if host.bus.sinks.links.settings.gateways.is_some() && !self.searched.contains(&account) {
                self.queue(Entry { stage: Stage::FindOutboxes(0), ..entry });
                return None;
            }
            if !entry.add_copies(host) {
                fail(&entry, true, "a message is too large with its copies for other regions", host);
                return None;
            }
        }
        if let StoreRequest::Pull(pull) = &mut entry.request {
            pull.messages = pull.messages.min(streams.pull_messages_max());
        }
        if !entry.is_widened {
            // One message may go to all sessions at once, and each gets its own copy.
            let share = host.bus.limits().memory_bytes_max / 32 / (self.sent.count() + 1);
            entry.bytes_max = share.clamp(REQUEST_BYTES, PULL_BYTES);
        } else if let Some(pace) = widened_nanos_per_byte(host) {
            self.widened_at = Some(Nanos(now.0 + REQUEST_BYTES as u64 * pace));
        }
        let limits = &host.bus.limits().mqtt;
        let mut timeout = streams.node_id().map_or(limits.store_timeout_nanos, |_| CLUSTER_TIMEOUT_NANOS);
        let request = match (entry.stage, &entry.request) {
            (Stage::CreateStream, _) => Some(requests::create_stream(account, streams, host)),
            (Stage::CreateKeeper, _) => Some(requests::create_keeper()),
            (Stage::CreateOutbox(index), _) => Some(entry.ensure_outbox(index, host)),
            (Stage::FindOutboxes(offset), _) => Some(requests::consumer_names(offset)),
            (Stage::FindConsumer, StoreRequest::Pull(pull)) => Some(Call::consumer_info(STREAM, &pull.key)),
            (Stage::VerifyWrite, StoreRequest::Write { record: Some((key, _)), .. })
            | (_, StoreRequest::ReadRecord(key)) => Some(requests::read_record(key)),
            (_, StoreRequest::ReadRetained { pattern, from }) => {
                Some(requests::read_page(RETAINED, pattern, *from))
            }
            (_, StoreRequest::ReadRecords { pattern, from }) => {
                Some(requests::read_page(RECORDS, pattern, *from))
            }
            (_, StoreRequest::Define { key, patterns, must_exist, record_sequence }) => {
                Some(requests::define(key, patterns, *must_exist, *record_sequence, limits))
            }
            (_, StoreRequest::Pull(pull)) => {
                timeout += if pull.waits { PULL_NANOS } else { 0 };
                Some(requests::pull(pull, entry.bytes_max, entry.is_widened))
            }
            (_, StoreRequest::Write { .. } | StoreRequest::Settle(..)) => None,
        };
        self.calls += usize::from(entry.is_call());
        self.widened += usize::from(entry.is_widened);
        self.bytes += entry.weight();
        let ticket = self.sent.issue(entry, timeout, host);
        let entry = self.sent.get_mut(ticket).expect("the ticket is new");
        let dispatch = match (request, &entry.request) {
            (Some(request), StoreRequest::Pull(pull)) if pull.waits && !pull.key.starts_with(GROUP_KEY) => {
                Dispatch::SessionPull(request)
            }
            (Some(request), _) => Dispatch::Api(request),
            (None, StoreRequest::Write { batch, .. }) => {
                host.turn.charge(steps_of(batch.len()));
                Dispatch::Write(stream.expect("the stream exists"), batch)
            }
            (None, _) => unreachable!("only a write is no API request"),
        };
        Some((ticket, account, dispatch))
    }

    fn without_stream(&mut self, entry: Entry, streams: &Streams, host: &mut ShardHost<'_, '_>) {
        if !host.bus.mqtt_stores().may_store(entry.account) {
            return fail(&entry, true, "the account has no streams", host);
        }
        if streams.lacks_metadata_leader() {
            return self.retry(entry, "the cluster has no metadata leader", host);
        }
        let answer = match &entry.request {
            StoreRequest::ReadRecord(_) => StoreAnswer::Record(0, Vec::new()),
            StoreRequest::ReadRetained { .. } | StoreRequest::ReadRecords { .. } => {
                StoreAnswer::Retained(Page::default())
            }
            StoreRequest::Pull(pull) => StoreAnswer::Missing(pull.key.clone()),
            // The server's own upkeep must not create a store that a restore has just deleted.
            _ if [ConnectionId::NOBODY.slot, OUTBOX_SLOT].contains(&entry.client.slot) => {
                StoreAnswer::Conflict
            }
            StoreRequest::Write { record: Some((key, _)), .. } if Lease::is_key(key) => StoreAnswer::Conflict,
            _ => return self.queue(Entry { stage: Stage::CreateStream, ..entry }),
        };
        reply(&entry, answer, host);
    }

    /// Sends a request again after a delay, or gives it up.
    fn retry(&mut self, entry: Entry, why: &str, host: &mut ShardHost<'_, '_>) {
        let now = host.turn.now;
        if matches!(entry.request, StoreRequest::Pull(_)) {
            pulled(&entry, PullEvent::Ended(PullEnd::Interrupted), host);
        } else if now.since(entry.since.unwrap_or(now)) >= host.bus.limits().mqtt.store_timeout_nanos {
            fail(&entry, false, why, host);
        } else {
            self.delayed.push_back((Nanos(now.0 + RETRY_NANOS), Entry { page: Page::default(), ..entry }));
        }
    }

    fn on_output(&mut self, ticket: u64, output: StoreOutput, host: &mut ShardHost<'_, '_>) {
        let Some(entry) = self.sent.get_mut(ticket) else { return };
        let is_page =
            matches!(entry.request, StoreRequest::ReadRetained { .. } | StoreRequest::ReadRecords { .. });
        let last = entry.page.messages.back().map_or(0, |last| last.sequence);
        match output {
            StoreOutput::Stored { delivery, previous } if is_page && previous == last => {
                entry.page.messages.push_back(delivery);
            }
            StoreOutput::Delivery { delivery, delivery_number, pending, is_repeated, time, size } => {
                pulled(
                    entry,
                    PullEvent::Message { delivery, delivery_number, pending, is_repeated, time },
                    host,
                );
                if let Some(pace) = widened_nanos_per_byte(host).filter(|_| entry.is_widened) {
                    let from = self.widened_at.unwrap_or(host.turn.now);
                    self.widened_at = Some(Nanos(from.0 + size as u64 * pace));
                }
                entry.pulled = (entry.pulled.0 + 1, entry.pulled.1 + size);
                let has_all =
                    matches!(&entry.request, StoreRequest::Pull(pull) if pull.messages == entry.pulled.0);
                if has_all || entry.pulled.1 == entry.bytes_max {
                    pulled(entry, PullEvent::Ended(PullEnd::Full), host);
                    self.take(ticket);
                }
            }
            StoreOutput::Status { status: 100, .. } => {
                let [delivery_number, sequence] =
                    ["Nats-Last-Consumer", "Nats-Last-Stream"].map(|name| output.number(name));
                pulled(entry, PullEvent::Rewound { delivery_number, sequence }, host);
            }
            _ => {
                let entry = self.take(ticket).expect("the request is under way");
                match (entry.stage, &entry.request) {
                    (Stage::Own, StoreRequest::Pull(_)) => self.on_pull_end(entry, &output, host),
                    (Stage::Own, StoreRequest::ReadRetained { .. } | StoreRequest::ReadRecords { .. }) => {
                        self.on_page_end(entry, &output, host);
                    }
                    _ => self.on_reply(entry, output, host),
                }
            }
        }
    }

    fn on_pull_end(&mut self, mut entry: Entry, output: &StoreOutput, host: &mut ShardHost<'_, '_>) {
        let StoreOutput::Status { status, description, .. } = output else {
            return self.queue(Entry { stage: Stage::FindConsumer, ..entry });
        };
        let end = match (status, &**description) {
            (404, _) => PullEnd::Drained,
            (408, texts::PULL_EXPIRED) => PullEnd::Expired,
            (409, texts::PULL_REPLACED) => PullEnd::Replaced,
            (409, texts::PULL_TOO_SMALL) if entry.pulled.0 == 0 => {
                if let StoreRequest::Pull(pull) = &mut entry.request {
                    (pull.rewinds, pull.waits) = (false, false);
                    if entry.bytes_max == PULL_BYTES {
                        pull.messages = 1;
                    }
                }
                let bytes_max = if entry.bytes_max < PULL_BYTES { PULL_BYTES } else { 0 };
                return self.queue(Entry { bytes_max, is_widened: true, ..entry });
            }
            (409, texts::PULL_TOO_SMALL) => PullEnd::Full,
            _ => PullEnd::Interrupted,
        };
        pulled(&entry, PullEvent::Ended(end), host);
    }

    fn on_page_end(&mut self, mut entry: Entry, output: &StoreOutput, host: &mut ShardHost<'_, '_>) {
        let last = entry.page.messages.back().map_or(0, |last| last.sequence);
        if output.status() != 204 || output.number("Nats-Last-Sequence") != last {
            return self.retry(entry, problem_of(output).map_or("a reply was lost", |(_, why)| why), host);
        }
        let (has_more, end) =
            (output.number("Nats-Num-Pending") > 0, output.number("Nats-UpTo-Sequence") + 1);
        let page = Page { has_more, end, ..std::mem::take(&mut entry.page) };
        reply(&entry, StoreAnswer::Retained(page), host);
    }

    fn on_reply(&mut self, entry: Entry, output: StoreOutput, host: &mut ShardHost<'_, '_>) {
        let is_read =
            entry.stage == Stage::VerifyWrite || matches!(entry.request, StoreRequest::ReadRecord(_));
        if let Some((problem, why)) = problem_of(&output).filter(|_| !(is_read && output.status() == 404)) {
            return self.on_problem(entry, problem, why, host);
        }
        if let (Stage::FindOutboxes(offset), StoreOutput::Status { body, .. }) = (entry.stage, &output) {
            return self.on_consumer_names(entry, offset, body, host);
        }
        let (sequence, bytes) = match output {
            StoreOutput::PubAck(sequence) => (sequence, Vec::new()),
            StoreOutput::Stored { delivery, .. } => (delivery.sequence, delivery.bytes),
            _ => (0, Vec::new()),
        };
        let answer = match (entry.stage, &entry.request) {
            (Stage::CreateStream, _) => return self.queue(Entry { stage: Stage::CreateKeeper, ..entry }),
            (Stage::CreateKeeper, _) => {
                return self.queue(Entry { stage: entry.stage_for_outbox(0), ..entry });
            }
            (Stage::CreateOutbox(index), _) => {
                return self.queue(Entry { stage: entry.stage_for_outbox(index + 1), ..entry });
            }
            (Stage::FindConsumer, _) => return self.retry(entry, "", host),
            (Stage::VerifyWrite, StoreRequest::Write { record: Some((_, own)), .. }) if *own != bytes => {
                StoreAnswer::Conflict
            }
            (_, StoreRequest::Write { .. }) => StoreAnswer::Written(sequence),
            (_, StoreRequest::ReadRecord(_)) => StoreAnswer::Record(sequence, bytes),
            _ => StoreAnswer::Defined,
        };
        reply(&entry, answer, host);
    }

    fn on_consumer_names(&mut self, entry: Entry, offset: usize, body: &[u8], host: &mut ShardHost<'_, '_>) {
        let names = requests::names_in(body);
        host.turn.charge(4 * names.len());
        for store in names.iter().filter_map(|name| store_of_outbox(name)) {
            host.bus.mqtt.peers.recall((entry.account, store), host.turn.now);
        }
        let mut stage = Stage::FindOutboxes(offset + names.len());
        if names.last().is_none_or(|last| last.starts_with(|letter| letter > OUTBOX_KEY)) {
            self.searched.insert(entry.account);
            // As a call, the write would go behind the later ones that wait for the same search.
            stage = Stage::Own;
        }
        self.queue(Entry { stage, ..entry });
    }

    fn on_problem(&mut self, entry: Entry, problem: Problem, why: &str, host: &mut ShardHost<'_, '_>) {
        let answer = match (problem, &entry.request) {
            // A former leader may have stored a write that it reports as failed.
            (Problem::Passing, _) => return self.retry(Entry { is_repeated: true, ..entry }, why, host),
            (Problem::NoConsumer, StoreRequest::Write { .. }) => {
                return self.queue(entry.without_consumer(host));
            }
            (Problem::NoConsumer, StoreRequest::Define { patterns, .. }) if patterns.is_empty() => {
                StoreAnswer::Defined
            }
            (Problem::NoConsumer, StoreRequest::Define { .. }) => StoreAnswer::Undefined,
            (Problem::NoConsumer, StoreRequest::Pull(pull)) => StoreAnswer::Missing(pull.key.clone()),
            // A leaf node repeats its writes itself.
            (Problem::WrongSequence, StoreRequest::Write { record: Some(_), .. })
                if entry.is_repeated || entry.client.slot == LEAF_SLOT =>
            {
                return self.queue(Entry { stage: Stage::VerifyWrite, ..entry });
            }
            (Problem::WrongSequence, _) => StoreAnswer::Conflict,
            (Problem::Duplicate, _) if entry.is_repeated => StoreAnswer::Written(0),
            (Problem::Duplicate, _) if is_relay(entry.client) => StoreAnswer::Written(DUPLICATE),
            (Problem::Duplicate, _) => StoreAnswer::Written(0),
            _ => return fail(&entry, true, why, host),
        };
        reply(&entry, answer, host);
    }
}

/// The pace of widened pulls while memory is short. They never stop, because the memory may be that of
/// stalled clients, which are disconnected only when more is used.
fn widened_nanos_per_byte(host: &ShardHost<'_, '_>) -> Option<u64> {
    let delivery = &host.bus.sinks.delivery;
    if delivery.outbox_bytes() > delivery.pressure.bytes_max() / 4 {
        Some(200)
    } else {
        delivery.pressure.is_throttling().then_some(20)
    }
}

fn reply(entry: &Entry, answer: StoreAnswer, host: &mut ShardHost<'_, '_>) {
    host.bus.mqtt.ready.push_back((entry.client, Some((entry.account, answer))));
}

fn pulled(entry: &Entry, event: PullEvent, host: &mut ShardHost<'_, '_>) {
    if let StoreRequest::Pull(pull) = &entry.request {
        reply(entry, StoreAnswer::Pulled(pull.key.clone(), pull.serial, event), host);
    }
}

fn fail(entry: &Entry, is_refusal: bool, why: &str, host: &mut ShardHost<'_, '_>) {
    host.turn.counters.add(Counter::MqttStoreFailures, 1);
    let account = host.bus.accounts.name(entry.account).to_owned();
    let action = if entry.stage == Stage::CreateStream { "create" } else { "use" };
    host.report(
        Incident::Refused,
        format_args!("cannot {action} stream {STREAM} of account {account:?}: {why}"),
    );
    reply(entry, entry.request.failure(is_refusal), host);
}

//! Holds the copies for other stores in memory, on a server without a store of its own. One write to each
//! store is under way at a time, which keeps the order.
//!
//! Memory does not outlast the server, so a publisher waits until every store has confirmed its write. Only
//! with `mqtt_await_store = "no"` does an MQTT client go on without that.

use super::calls::{Caller, Calls, Destination, LINK_RETRY_NANOS, report_failure};
use super::entries::{self, Entry, MESSAGE_ID, PUBLISHERS_ID, WRITE_BYTES_MAX};
use super::late_states::stamp_of;
use super::transport::has_capacity;
use crate::base::ids::{AccountId, ConnectionId, Nanos};
use crate::budget::steps::{MEMBER_STEPS, steps_of};
use crate::bus::Bus;
use crate::bus::mqtt::store_access::NO_STORE;
use crate::bus::mqtt::store_peers::{OUTAGE_NANOS_MAX, StoreName};
use crate::bus::mqtt::store_relay::{COMMAND_SLOT, LEAF_SLOT, is_relay};
use crate::bus::mqtt::store_requests::{FailedRequest, Failure, StoreAnswer, StoreRequest};
use crate::clients::link::ADDED_HEADER_BYTES;
use crate::clients::mqtt::record::{self, COPIED, StoredMessage};
use crate::cluster::link::Link;
use crate::event::turn::Turn;
use crate::metrics::Counter;
use ringbolt_protocol::headers;
use ringbolt_streams::mqtt_protocol::{QUEUED, RETAINED};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

/// A store is behind once a message has waited for it this long. MQTT clients may then go on without it.
const BEHIND_NANOS: u64 = 2_000_000_000;
/// A large copy that nobody waits for is dropped after being refused for this long, since it may never fit.
const REFUSED_NANOS_MAX: u64 = 600_000_000_000;
pub(super) const QOS: &str = "Nmqtt-Pub";

const UNANSWERED: Failure = Failure { request: FailedRequest::Write, is_refusal: false };

/// A client that waits for stores, with its deadline and the serial number of its write.
type Waiter = (Nanos, u64, ConnectionId, AccountId);

#[derive(Debug)]
struct Awaited {
    /// The stores that have yet to confirm the write.
    stores: usize,
    /// The store whose sequence the client gets.
    nearest: Option<StoreName>,
    sequence: u64,
}

/// The messages of one write.
#[derive(Debug)]
struct Part {
    serial: u64,
    entries: Rc<[Entry]>,
    bytes: usize,
    since: Nanos,
    refused_at: Option<Nanos>,
    waiter: Option<Waiter>,
}

impl Part {
    fn has(&self, prefix: &str) -> bool {
        self.entries.iter().any(|entry| entry.prefix == prefix)
    }

    /// Whether a hub would discard one of the messages for its size, and confirm the write all the same.
    fn exceeds(&self, link: &Link) -> bool {
        let bytes_max = link.payload_bytes_max.saturating_sub(ADDED_HEADER_BYTES);
        let mut messages = self.entries.iter().filter_map(|entry| StoredMessage::decode(&entry.body));
        link.is_leaf()
            && self.bytes > bytes_max
            && messages.any(|(message, _)| message.whole.len() - message.header_bytes as usize > bytes_max)
    }
}

#[derive(Debug, Default)]
struct Queue {
    sent: Vec<Part>,
    waiting: VecDeque<Part>,
    /// The parts up to this serial number were refused together. Each goes alone, to find the cause.
    refused_serial: u64,
    bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Copies {
    queues: BTreeMap<Destination, Queue>,
    /// The queues that have no write under way.
    timers: BTreeSet<(Nanos, Destination)>,
    waiters: BTreeMap<Waiter, Awaited>,
    serial: u64,
    /// The server takes no more answers, so each write follows the previous one at once.
    is_stopping: bool,
    bytes: usize,
}

/// A repetition after a long outage is stored again, so a copy has QoS 1 at most.
pub(super) fn copy_of(mut entry: Entry) -> Entry {
    entry.conditions.retain(|(name, value)| name == MESSAGE_ID && value.starts_with(PUBLISHERS_ID));
    let Some((message, _)) = StoredMessage::decode(&entry.body) else { return entry };
    let (block, payload) = message.whole.split_at(message.header_bytes as usize);
    let mut whole = Vec::new();
    let qos: &[u8] = if matches!(headers::find(block, QOS), Some(b"1" | b"2")) { b"1" } else { b"0" };
    headers::with(block, &[(QOS, qos), (headers::MQTT_STORED, b"")], &mut whole);
    let header_bytes = whole.len() as u32;
    whole.extend_from_slice(payload);
    let mut body = Vec::new();
    let publisher = stamp_of(&entry).map_or(COPIED, |stamp| stamp.for_copy().0);
    record::encode(&StoredMessage { publisher, header_bytes, whole: &whole, ..message }, &mut body);
    if entry.prefix == RETAINED {
        body.extend_from_slice(StoredMessage::authors(&entry.body));
    }
    Entry { body, ..entry }
}

/// Whether a client is still connected, and may get no acknowledgement before a store has its message.
fn needs_confirmation(client: ConnectionId, account: AccountId, bus: &Bus) -> bool {
    bus.mqtt_stores().awaits_peer(account) && bus.sinks.delivery.is_open(client)
}

/// Answers a client for which no store has confirmed the write. Only MQTT clients may go on without that.
fn release(client: ConnectionId, account: AccountId, bus: &mut Bus) {
    let has_failed = is_relay(client) || needs_confirmation(client, account, bus);
    let answer = if has_failed { StoreAnswer::Failed(UNANSWERED) } else { StoreAnswer::Written(0) };
    bus.mqtt.answer_client(client, account, answer);
}

impl Copies {
    /// Queues the messages of a batch for all other stores.
    pub fn add(
        &mut self,
        (client, account): (ConnectionId, AccountId),
        batch: &[u8],
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        let nearest = bus.mqtt_stores().nearest_peer(account).map(|(name, _)| name);
        if is_relay(client) && nearest.is_none() {
            return release(client, account, bus);
        }
        let all = entries::unpack(batch, turn).unwrap_or_default();
        let entries: Rc<[Entry]> = all.into_iter().filter(Entry::is_message).map(copy_of).collect();
        let bytes = entries.iter().map(Entry::bytes).sum();
        turn.charge(8 * entries.len() + 2 * steps_of(bytes));
        let stores: Vec<_> =
            bus.mqtt_stores().peers(account).map(|(name, store)| (name, store.is_behind)).collect();
        let is_strict = needs_confirmation(client, account, bus);
        let awaits_all = bus.mqtt_stores().awaits_peer(account);
        let has_acks = entries.iter().any(|entry| entry.prefix == QUEUED);
        if is_strict && has_acks && bus.mqtt_stores().finds_none(account) {
            report_failure(account, NO_STORE, bus, turn);
            return release(client, account, bus);
        }
        let is_awaited = |&(name, is_behind): &(StoreName, bool)| {
            if is_relay(client) {
                Some(name) == nearest || awaits_all
            } else if is_strict {
                has_acks
            } else {
                Some(name) == nearest && !is_behind
            }
        };
        self.serial += 1;
        let count = stores.iter().filter(|store| is_awaited(store)).count();
        if count == 0 || bytes == 0 {
            bus.mqtt.answer_client(client, account, StoreAnswer::Written(0));
        }
        let awaited = Awaited { stores: count, nearest, sequence: 0 };
        let waiter = (count > 0 && bytes > 0).then(|| self.add_waiter((client, account), awaited, bus, turn));
        for store @ &(name, _) in stores.iter().filter(|_| bytes > 0) {
            let waiter = waiter.filter(|_| is_awaited(store));
            let part = Part {
                serial: self.serial,
                entries: Rc::clone(&entries),
                bytes,
                since: turn.now,
                refused_at: None,
                waiter,
            };
            self.push((account, name), part, bus, turn);
        }
    }

    /// Handles one answer or timer. Returns false if there is none.
    pub fn step(&mut self, calls: &mut Calls, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        if let Some((destination, answer)) = calls.copied.pop_front() {
            if !self.is_stopping {
                self.on_answer(destination, &answer, bus, turn);
            }
        } else if let Some(&(_, serial, client, account)) =
            self.waiters.keys().next().filter(|first| first.0 <= turn.now)
        {
            self.waiters.pop_first();
            // The client may have given up first.
            if bus.mqtt_stores().awaits_peer(account) {
                let why = "another server's store has not confirmed a message. Check the routes, hubs and \
                           regions, or set mqtt_await_store to no if none has a store";
                report_failure(account, why, bus, turn);
            }
            if needs_confirmation(client, account, bus) {
                self.take_back(account, serial, turn);
            }
            release(client, account, bus);
        } else if let Some(&(_, destination)) = self.timers.first().filter(|first| first.0 <= turn.now) {
            self.timers.pop_first();
            self.send(destination, calls, bus, turn);
        } else {
            return false;
        }
        true
    }

    /// Whether messages wait for a store that keeps up.
    pub fn is_busy(&self, bus: &mut Bus) -> bool {
        self.queues.keys().any(|&(account, name)| {
            bus.mqtt.peers.get(account, name).is_some_and(|store| store.link().is_some() && !store.is_behind)
        })
    }

    pub fn stop(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        self.is_stopping = true;
        self.timers.clear();
        for (account, name) in self.queues.keys().copied().collect::<Vec<_>>() {
            let is_reachable = bus.mqtt.peers.get(account, name).is_some_and(|store| store.link().is_some());
            let answer = if is_reachable { StoreAnswer::Written(0) } else { StoreAnswer::Failed(UNANSWERED) };
            self.on_answer((account, name), &answer, bus, turn);
        }
    }

    pub fn due(&self) -> Option<Nanos> {
        let dues =
            [self.timers.first().map(|first| first.0), self.waiters.keys().next().map(|first| first.0)];
        dues.into_iter().flatten().min()
    }

    pub fn check(&self) {
        let parts = self.queues.values().flat_map(|queue| queue.sent.iter().chain(&queue.waiting));
        assert_eq!(self.bytes, parts.map(|part| part.bytes).sum::<usize>(), "bytes of MQTT copies");
        let idle = self.queues.values().filter(|queue| queue.sent.is_empty()).count();
        assert_eq!(self.timers.len(), idle, "each queue of MQTT copies has a write or a timer");
    }

    fn add_waiter(
        &mut self,
        (client, account): (ConnectionId, AccountId),
        awaited: Awaited,
        bus: &Bus,
        turn: &Turn<'_>,
    ) -> Waiter {
        let nanos = match client.slot {
            // A leaf node would send the messages again.
            LEAF_SLOT => OUTAGE_NANOS_MAX,
            COMMAND_SLOT => bus.limits().mqtt.store_timeout_nanos,
            _ if needs_confirmation(client, account, bus) => bus.limits().mqtt.store_timeout_nanos,
            _ => BEHIND_NANOS,
        };
        let waiter = (Nanos(turn.now.0 + nanos), self.serial, client, account);
        self.waiters.insert(waiter, awaited);
        waiter
    }

    /// Removes the unsent copies of a write that its client will repeat. Otherwise a long outage would leave
    /// a duplicate for each attempt.
    fn take_back(&mut self, account: AccountId, serial: u64, turn: &mut Turn<'_>) {
        for (_, queue) in self.queues.range_mut((account, 0)..=(account, StoreName::MAX)) {
            turn.charge(MEMBER_STEPS + queue.waiting.len() / 64);
            let index = queue.waiting.binary_search_by_key(&serial, |part| part.serial).ok();
            if let Some(part) = index.and_then(|index| queue.waiting.remove(index)) {
                queue.bytes -= part.bytes;
                self.bytes -= part.bytes;
            }
        }
    }

    fn queue(&mut self, destination: Destination) -> &mut Queue {
        self.queues.entry(destination).or_default()
    }

    /// A full queue drops its oldest messages, since the newest retained ones are the current state.
    fn push(&mut self, destination: Destination, part: Part, bus: &mut Bus, turn: &mut Turn<'_>) {
        turn.charge(MEMBER_STEPS);
        if !self.queues.contains_key(&destination) {
            self.timers.insert((turn.now, destination));
        }
        while !has_capacity(self.queue(destination).bytes, self.bytes, bus)
            && let Some(oldest) = self.queue(destination).waiting.pop_front()
        {
            self.finish(destination, &oldest, Err(UNANSWERED), bus, turn);
        }
        self.bytes += part.bytes;
        let queue = self.queue(destination);
        queue.bytes += part.bytes;
        queue.waiting.push_back(part);
        let oldest = queue.sent.first().unwrap_or(&queue.waiting[0]);
        if let Some(store) = bus.mqtt.peers.get(destination.0, destination.1) {
            store.is_behind |= turn.now.since(oldest.since) >= BEHIND_NANOS;
        }
    }

    fn send(&mut self, destination: Destination, calls: &mut Calls, bus: &mut Bus, turn: &mut Turn<'_>) {
        let (account, name) = destination;
        let link = bus.mqtt.peers.get(account, name).and_then(|store| store.link()).cloned();
        let is_absent = bus.mqtt.peers.get(account, name).is_some_and(|store| store.is_absent);
        let is_too_late = self.is_stopping && (link.is_none() || bus.draining);
        let queue = self.queues.entry(destination).or_default();
        let Some(first) = queue.waiting.front() else {
            self.queues.remove(&destination);
            return;
        };
        let waiter = first.waiter.filter(|waiter| self.waiters.contains_key(waiter));
        let is_awaited = waiter.is_some_and(|(.., client, _)| needs_confirmation(client, account, bus));
        let is_oversized = is_awaited && link.as_ref().is_some_and(|link| first.exceeds(link));
        if is_absent || is_oversized || is_too_late || turn.now.since(first.since) >= OUTAGE_NANOS_MAX {
            let oldest = queue.waiting.pop_front().expect("there is a first");
            self.timers.insert((turn.now, destination));
            // Without any store, the client's next attempt gets the right answer.
            let stores = bus.mqtt_stores();
            let lacks_store =
                !stores.may_retain(account) && (stores.awaits_peer(account) || oldest.has(RETAINED));
            let result = if is_absent && !(is_awaited && lacks_store) { Ok(0) } else { Err(UNANSWERED) };
            return self.finish(destination, &oldest, result, bus, turn);
        }
        // Otherwise each of the client's attempts would leave a duplicate in the stores that can be reached.
        let is_hopeless = is_awaited && bus.mqtt_stores().peers(account).any(|(_, own)| own.link().is_none());
        let Some(link) = link.filter(|_| !is_hopeless || self.is_stopping) else {
            self.timers.insert((Nanos(turn.now.0 + LINK_RETRY_NANOS), destination));
            return;
        };
        let mut entries = Vec::new();
        let mut bytes = 0;
        while let Some(part) = queue.waiting.front() {
            // The store refuses a whole batch for one id that it knows.
            bytes += if part.entries[0].id().is_some() { WRITE_BYTES_MAX } else { part.bytes };
            let is_apart = bytes > WRITE_BYTES_MAX || part.exceeds(&link);
            if queue.sent.first().is_some_and(|first| is_apart || first.serial <= queue.refused_serial) {
                break;
            }
            turn.charge(steps_of(part.bytes) + part.entries.len() * link.outgoing.steps());
            entries.extend(part.entries.iter().filter(|entry| link.may_send(&entry.name)).cloned());
            queue.sent.extend(queue.waiting.pop_front());
        }
        if entries.is_empty() {
            return self.on_answer(destination, &StoreAnswer::Written(0), bus, turn);
        }
        let request = StoreRequest::Write { batch: entries::pack(entries, turn), record: None };
        calls.start((Caller::Copies(name), account), request, bus, turn);
        if self.is_stopping {
            self.on_answer(destination, &StoreAnswer::Written(0), bus, turn);
        }
    }

    /// A queue of the store may be full, which must not hold up other topics. So a write that is refused
    /// alone ends with the error if a client waits for it, or if it is a will. Other messages wait again,
    /// because the store may be full or in a restore. In the end a large one is dropped.
    fn on_refusal(&mut self, destination: Destination, failure: Failure, bus: &mut Bus, turn: &mut Turn<'_>) {
        let (account, name) = destination;
        let awaits_all = bus.mqtt_stores().awaits_peer(account);
        let queue = self.queue(destination);
        let mut sent = std::mem::take(&mut queue.sent);
        turn.charge(sent.iter().map(|part| part.entries.len()).sum());
        let mut delay = 0;
        if let [part] = &mut sent[..] {
            let is_oversized = part.entries.iter().any(|entry| entry.bytes() > WRITE_BYTES_MAX)
                && turn.now.since(*part.refused_at.get_or_insert(turn.now)) >= REFUSED_NANOS_MAX;
            let is_command = part.waiter.is_some_and(|(.., client, _)| client.slot == COMMAND_SLOT);
            if is_oversized || is_command || awaits_all && (part.waiter.is_some() || part.has(QUEUED)) {
                self.timers.insert((turn.now, destination));
                return self.finish(destination, part, Err(failure), bus, turn);
            }
            delay = BEHIND_NANOS;
            if let Some(store) = bus.mqtt.peers.get(account, name) {
                store.is_behind = true;
                store.is_refusing = !awaits_all;
            }
        }
        for part in sent.into_iter().rev() {
            queue.refused_serial = queue.refused_serial.max(part.serial);
            queue.waiting.push_front(part);
        }
        self.timers.insert((Nanos(turn.now.0 + delay), destination));
    }

    fn on_answer(
        &mut self,
        destination: Destination,
        answer: &StoreAnswer,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        let result = answer.of_write();
        if let Err(failure @ Failure { is_refusal: true, .. }) = result {
            return self.on_refusal(destination, failure, bus, turn);
        }
        let queue = self.queue(destination);
        if let Some(store) = bus.mqtt.peers.get(destination.0, destination.1) {
            store.is_refusing = false;
            store.is_behind =
                queue.waiting.front().is_some_and(|next| turn.now.since(next.since) >= BEHIND_NANOS);
        }
        for part in std::mem::take(&mut queue.sent) {
            self.finish(destination, &part, result, bus, turn);
        }
        self.timers.insert((turn.now, destination));
    }

    /// Accounts for a part that has left its queue.
    fn finish(
        &mut self,
        (account, name): Destination,
        part: &Part,
        result: Result<u64, Failure>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        turn.charge(4);
        self.bytes -= part.bytes;
        self.queue((account, name)).bytes -= part.bytes;
        let awaited = part.waiter.and_then(|waiter| self.waiters.get_mut(&waiter));
        if let (Some(awaited), Ok(sequence)) = (awaited, result) {
            awaited.stores -= 1;
            if awaited.nearest == Some(name) {
                awaited.sequence = sequence;
            }
            if awaited.stores > 0 {
                return;
            }
        }
        if let Some(((_, serial, client, _), awaited)) =
            part.waiter.and_then(|waiter| self.waiters.remove_entry(&waiter))
        {
            match result {
                Ok(_) if !self.is_stopping => {
                    bus.mqtt.answer_client(client, account, StoreAnswer::Written(awaited.sequence));
                }
                Err(failure) if is_relay(client) || needs_confirmation(client, account, bus) => {
                    self.take_back(account, serial, turn);
                    return bus.mqtt.answer_client(client, account, StoreAnswer::Failed(failure));
                }
                _ => release(client, account, bus),
            }
        }
        let Err(failure) = result else { return };
        if let Some(store) = bus.mqtt.peers.get(account, name) {
            store.is_behind = true;
        }
        turn.counters.add(Counter::DropsMqttCopies, part.entries.len() as u64);
        let account = bus.accounts.name(account);
        let why = if failure.is_refusal { "refuses them" } else { "is unreachable, full or too slow" };
        let line = || format!("MQTT messages of account {account:?} are lost to another store, which {why}");
        bus.incidents.warn(line, turn);
    }
}

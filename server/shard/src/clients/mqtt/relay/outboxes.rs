//! Sends the copies that wait in this server's store to the stores of other regions.
//!
//! Each other store has a consumer here, its *outbox*, which the shard that leads the stream reads. Every
//! write ends with a record of the outbox's position, on condition of that record's sequence. So the next
//! leader repeats no message, and the other store refuses a late write of the previous one.

use super::calls::{Caller, Calls};
use super::entries::{self, Entry, POSITIONS, WRITE_BYTES_MAX};
use super::stored_copies::entries_of;
use crate::base::ids::{AccountId, ConnectionId, Nanos};
use crate::budget::steps::steps_of;
use crate::bus::Bus;
use crate::bus::mqtt::store_peers::{StoreName, outbox_key};
use crate::bus::mqtt::store_relay::{DUPLICATE, OUTBOX_SLOT};
use crate::bus::mqtt::store_requests::{
    Failure, Pull, PullEnd, PullEvent, Settlement, StoreAnswer, StoreKey, StoreRequest, StoredDelivery,
};
use crate::clients::mqtt::client::unix_millis;
use crate::clients::mqtt::pipeline::EXPECTED_SEQUENCE;
use crate::clients::mqtt::record::{self, StoredMessage};
use crate::clients::mqtt::withdrawals::is_withdrawn;
use crate::cluster::link::Link;
use crate::event::turn::Turn;
use ringbolt_streams::mqtt_protocol::RECORDS;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

const MILLISECOND: u64 = 1_000_000;
const RETRY_NANOS: u64 = 100 * MILLISECOND;
/// A store that refuses a request may be full or in a restore.
const REFUSAL_NANOS: u64 = 2000 * MILLISECOND;
const PULL_MESSAGES: usize = 256;
/// The lifetime of a position, so that a removed region leaves nothing behind.
const POSITION_SECONDS: u32 = 30 * 86_400;
/// A position that is further in the future stems from a wrong clock.
const SKEW_MILLIS_MAX: u64 = 10_000;

/// The sequence and the timestamp of a copy in its outbox. This is part of the storage format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Position {
    sequence: u64,
    time: u64,
}

impl Position {
    fn read(bytes: &[u8]) -> Position {
        record::decode::<Position, ()>(bytes).map(|(position, _)| position).unwrap_or_default()
    }

    /// A restored or new stream uses sequences again, but at later times unless a clock was wrong.
    fn covers(self, other: Position, unix_millis: u64) -> bool {
        other.sequence <= self.sequence
            && other.time <= self.time
            && self.time / MILLISECOND <= unix_millis + SKEW_MILLIS_MAX
    }
}

/// What an outbox knows of its record in the other store.
#[derive(Clone, Copy, Debug)]
enum Remote {
    Unknown,
    Reading,
    Known { record_sequence: u64, position: Position },
    Writing(Position),
}

#[derive(Debug)]
struct Outbox {
    id: ConnectionId,
    account: AccountId,
    store: StoreName,
    key: StoreKey,
    /// The copies that are pulled and not sent.
    held: VecDeque<(Position, StoredDelivery)>,
    held_bytes: usize,
    /// The serial number of the last pull.
    serial: u32,
    /// A pull or the creation of the consumer is under way.
    is_asking: bool,
    /// The number of the last delivery. Without one, the next pull rewinds.
    delivery_number: Option<u64>,
    remote: Remote,
    retry_at: Nanos,
    /// A write ends once it has this size. It shrinks with each refusal, down to a single copy.
    write_bytes: usize,
}

fn position_key(bus: &Bus) -> String {
    format!("{POSITIONS}{:x}", bus.mqtt_stores().name())
}

impl Outbox {
    fn new(number: u32, account: AccountId, store: StoreName) -> Outbox {
        Outbox {
            id: ConnectionId { slot: OUTBOX_SLOT, generation: number },
            account,
            store,
            key: outbox_key(store).into(),
            held: VecDeque::new(),
            held_bytes: 0,
            serial: 0,
            is_asking: false,
            delivery_number: None,
            remote: Remote::Unknown,
            retry_at: Nanos(0),
            write_bytes: WRITE_BYTES_MAX,
        }
    }

    fn caller(&self) -> Caller {
        Caller::Outbox(self.id.generation, self.store)
    }

    fn advance(&mut self, may_hold_more: bool, calls: &mut Calls, bus: &mut Bus, turn: &mut Turn<'_>) {
        let link = bus.mqtt.peers.get(self.account, self.store).and_then(|store| store.link()).cloned();
        let Some(link) = link.filter(|_| self.retry_at <= turn.now && !bus.draining) else { return };
        if let Some(request) = self.next_request(&link, bus, turn) {
            calls.start((self.caller(), self.account), request, bus, turn);
        }
        if !self.is_asking && (self.held.is_empty() || may_hold_more && self.held_bytes < WRITE_BYTES_MAX) {
            self.is_asking = true;
            self.serial = self.serial.wrapping_add(1);
            let pull = Pull {
                key: self.key.clone(),
                serial: self.serial,
                messages: PULL_MESSAGES,
                rewinds: self.delivery_number.is_none(),
                waits: true,
            };
            bus.ask_mqtt_store(self.id, self.account, StoreRequest::Pull(pull));
        }
    }

    fn next_request(&mut self, link: &Link, bus: &mut Bus, turn: &mut Turn<'_>) -> Option<StoreRequest> {
        let &(mut last, _) = self.held.front()?;
        let (record_sequence, copied) = match self.remote {
            Remote::Known { record_sequence, position } => (record_sequence, position),
            Remote::Reading | Remote::Writing(_) => return None,
            Remote::Unknown => {
                self.remote = Remote::Reading;
                return Some(StoreRequest::ReadRecord(position_key(bus).into()));
            }
        };
        let unix_millis = unix_millis(bus, turn);
        // A held copy with exactly this position proves that the stream is the same, whatever the clock says.
        let index = self.held.partition_point(|(position, _)| position.sequence < copied.sequence);
        let is_same_stream = self.held.get(index).is_some_and(|&(position, _)| position == copied);
        let mut entries = Vec::new();
        let mut bytes = 0;
        while (bytes < self.write_bytes || entries.is_empty())
            && let Some((position, delivery)) = self.held.pop_front()
        {
            turn.charge(8 + 2 * steps_of(delivery.bytes.len()) + link.outgoing.steps());
            bytes += delivery.own_bytes();
            last = position;
            let has_arrived = is_same_stream && position.sequence <= copied.sequence
                || copied.covers(position, unix_millis);
            if !has_arrived {
                entries.extend(entries_of(&delivery, unix_millis).filter(|entry| link.may_send(&entry.name)));
            }
        }
        self.held_bytes -= bytes;
        if entries.is_empty() {
            self.settle(last, bus);
            return None;
        }
        for entry in &mut entries {
            // The other region may not know the author, and so cannot withdraw the message itself.
            if let Some((_, Some(author))) = StoredMessage::decode(&entry.body)
                && is_withdrawn(self.account, &entry.name, author, bus, turn)
            {
                entry.body.clear();
            }
        }
        let mut body = Vec::new();
        record::encode(&last, &mut body);
        entries.push(Entry {
            seconds: POSITION_SECONDS,
            conditions: vec![(EXPECTED_SEQUENCE.to_owned(), record_sequence.to_string())],
            ..Entry::new(RECORDS, &position_key(bus), body)
        });
        self.remote = Remote::Writing(last);
        Some(StoreRequest::Write { batch: entries::pack(entries, turn), record: None })
    }

    fn settle(&self, position: Position, bus: &mut Bus) {
        let request = StoreRequest::Settle(self.key.clone(), position.sequence, Settlement::Done);
        bus.ask_mqtt_store(self.id, self.account, request);
    }

    /// Starts again with the first copy that is not settled.
    fn rewind(&mut self, delay_nanos: u64, turn: &Turn<'_>) {
        self.held = VecDeque::new();
        self.held_bytes = 0;
        self.serial = self.serial.wrapping_add(1);
        self.is_asking = false;
        self.delivery_number = None;
        self.retry_at = Nanos(turn.now.0 + delay_nanos);
    }

    fn on_own_answer(&mut self, answer: StoreAnswer, bus: &mut Bus, turn: &Turn<'_>) {
        match answer {
            StoreAnswer::Pulled(_, serial, event) if serial == self.serial => self.on_pulled(event, turn),
            StoreAnswer::Pulled(..) => {}
            StoreAnswer::Missing(key) => {
                let patterns = vec![">".to_owned()];
                let define = StoreRequest::Define { key, patterns, must_exist: false, record_sequence: None };
                bus.ask_mqtt_store(self.id, self.account, define);
            }
            StoreAnswer::Defined => self.rewind(0, turn),
            _ => self.rewind(REFUSAL_NANOS, turn),
        }
    }

    fn on_pulled(&mut self, event: PullEvent, turn: &Turn<'_>) {
        match event {
            PullEvent::Rewound { delivery_number, .. } => self.delivery_number = Some(delivery_number),
            PullEvent::Message { delivery, delivery_number, time, .. }
                if self.delivery_number == Some(delivery_number - 1) =>
            {
                self.delivery_number = Some(delivery_number);
                self.held_bytes += delivery.own_bytes();
                self.held.push_back((Position { sequence: delivery.sequence, time }, delivery));
            }
            PullEvent::Ended(PullEnd::Full | PullEnd::Drained) => self.is_asking = false,
            PullEvent::Ended(PullEnd::Expired) => self.rewind(0, turn),
            PullEvent::Message { .. } | PullEvent::Ended(_) => self.rewind(RETRY_NANOS, turn),
        }
    }

    fn on_remote_answer(&mut self, answer: StoreAnswer, bus: &mut Bus, turn: &mut Turn<'_>) {
        match (std::mem::replace(&mut self.remote, Remote::Unknown), answer) {
            (Remote::Reading, StoreAnswer::Record(record_sequence, bytes)) => {
                self.remote = Remote::Known { record_sequence, position: Position::read(&bytes) };
            }
            (Remote::Writing(position), StoreAnswer::Written(record_sequence))
                if ![0, DUPLICATE].contains(&record_sequence) =>
            {
                self.write_bytes = WRITE_BYTES_MAX.min(2 * self.write_bytes);
                self.remote = Remote::Known { record_sequence, position };
                self.settle(position, bus);
            }
            // The record shows what an earlier attempt, or another leader, has written.
            (_, StoreAnswer::Written(_) | StoreAnswer::Conflict) => self.rewind(RETRY_NANOS, turn),
            (Remote::Writing(_), StoreAnswer::Failed(Failure { is_refusal: true, .. }))
                if self.write_bytes > 1 =>
            {
                self.write_bytes = self.write_bytes.div_ceil(8);
                self.rewind(RETRY_NANOS, turn);
            }
            _ => self.rewind(REFUSAL_NANOS, turn),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Outboxes {
    all: BTreeMap<u32, Outbox>,
    /// The number of each outbox, by account, other store and stream.
    numbers: BTreeMap<(AccountId, StoreName, u64), u32>,
    last: u32,
    held_bytes: usize,
}

impl Outboxes {
    /// Opens the outboxes of the stores that this shard leads, each with its stream, and closes all others.
    pub fn review(
        &mut self,
        led: &[(AccountId, u64)],
        calls: &mut Calls,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        let mut previous = std::mem::take(&mut self.numbers);
        for &(account, stream) in led {
            for store in bus.mqtt_stores().peers(account).map(|(name, _)| name).collect::<Vec<_>>() {
                let number = previous.remove(&(account, store, stream)).unwrap_or_else(|| {
                    self.last = self.last.wrapping_add(1);
                    self.all.insert(self.last, Outbox::new(self.last, account, store));
                    self.last
                });
                self.numbers.insert((account, store, stream), number);
                self.change(number, calls, bus, turn, |_, _, _| ());
            }
        }
        for outbox in previous.values().filter_map(|number| self.all.remove(number)) {
            self.held_bytes -= outbox.held_bytes;
            calls.cancel(outbox.caller(), turn);
        }
    }

    /// Handles an answer of this server's store.
    pub fn on_answer(
        &mut self,
        (number, answer): (u32, StoreAnswer),
        calls: &mut Calls,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        self.change(number, calls, bus, turn, |outbox, bus, turn| outbox.on_own_answer(answer, bus, turn));
    }

    /// Handles one answer of another store. Returns false if there is none.
    pub fn step(&mut self, calls: &mut Calls, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        let Some((number, answer)) = calls.for_outboxes.pop_front() else { return false };
        self.change(number, calls, bus, turn, |outbox, bus, turn| outbox.on_remote_answer(answer, bus, turn));
        true
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Whether copies are on their way to a reachable store.
    pub fn is_busy(&self, bus: &mut Bus) -> bool {
        self.all.values().any(|outbox| {
            matches!(outbox.remote, Remote::Reading | Remote::Writing(_))
                && bus
                    .mqtt
                    .peers
                    .get(outbox.account, outbox.store)
                    .is_some_and(|store| store.link().is_some())
        })
    }

    pub fn check(&self) {
        let held = self.all.values().flat_map(|outbox| &outbox.held);
        let bytes: usize = held.map(|(_, delivery)| delivery.own_bytes()).sum();
        assert_eq!(self.held_bytes, bytes, "bytes of MQTT outboxes");
        assert_eq!(self.numbers.len(), self.all.len(), "each MQTT outbox has a number");
    }

    /// Changes an outbox unless it is closed, and makes its next requests.
    fn change(
        &mut self,
        number: u32,
        calls: &mut Calls,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
        change: impl FnOnce(&mut Outbox, &mut Bus, &mut Turn<'_>),
    ) {
        let Some(outbox) = self.all.get_mut(&number) else { return };
        let may_hold_more = self.held_bytes < bus.limits().memory_bytes_max / 32;
        turn.charge(4);
        self.held_bytes -= outbox.held_bytes;
        change(outbox, bus, turn);
        outbox.advance(may_hold_more, calls, bus, turn);
        self.held_bytes += outbox.held_bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &[u8] = b"\x01\xac\x02\x80\x90\xdf\xc0\x4a";

    #[test]
    fn a_position_keeps_its_stored_form() {
        let position = Position { sequence: 300, time: 20_000 * MILLISECOND };
        let mut bytes = Vec::new();
        record::encode(&position, &mut bytes);
        assert_eq!(bytes, STORED);
        assert_eq!(Position::read(STORED), position);
    }

    #[test]
    fn a_position_from_a_clock_that_was_ahead_skips_nothing() {
        assert!(!Position::read(STORED).covers(Position { sequence: 1, time: 1000 * MILLISECOND }, 1000));
    }
}

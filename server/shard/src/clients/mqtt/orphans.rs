//! Finds the wills of lapsed leases, one page of one account at a time. Each becomes a closed client, and so
//! passes the checks of any other will.

use super::client::{MqttClient, Phase};
use super::leases::{Leases, ROUND_NANOS, Sighting};
use super::pipeline::Batch;
use super::record::{WILL_KEYS, will_key};
use super::will_record::{Rights, WillRecord};
use super::will_slot::REQUEST_MARK;
use super::will_state::WillSlot;
use crate::auth::{Grant, Method, NO_USER};
use crate::base::ids::{AccountId, ConnectionId, Nanos};
use crate::base::random::stable_hash;
use crate::budget::memory_accounting::MemoryKind;
use crate::budget::steps::steps_of;
use crate::bus::Bus;
use crate::bus::mqtt::leases::Lease;
use crate::bus::mqtt::store_requests::{StoreAnswer, StoreRequest, StoredDelivery};
use crate::event::Opening;
use crate::event::turn::Turn;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

#[derive(Debug, Default)]
pub struct Orphans {
    waiting: VecDeque<AccountId>,
    scan: Option<Scan>,
    /// The clients that are publishing, each with the hash of its topic if it retains its will.
    running: BTreeMap<ConnectionId, Option<u64>>,
    serial: u32,
}

#[derive(Debug)]
struct Scan {
    account: AccountId,
    lapsed: BTreeMap<Lease, Sighting>,
    /// When the first will that was found for each lease is due.
    first_due: BTreeMap<Lease, Nanos>,
    page: VecDeque<StoredDelivery>,
    /// The first sequence of the next page, if there is one.
    next: Option<u64>,
    is_reading: bool,
}

impl Orphans {
    /// Stands for the client in the requests to the store.
    pub const CLIENT: ConnectionId = ConnectionId { slot: u32::MAX, generation: 17 };

    pub fn add_account(&mut self, account: AccountId) {
        if !self.waiting.contains(&account) {
            self.waiting.push_back(account);
        }
    }

    /// Call this when any departed client has finished.
    pub fn on_finished(&mut self, id: ConnectionId, bus: &mut Bus) {
        if self.running.remove(&id).is_some() {
            bus.mqtt.ready.push_back((Orphans::CLIENT, None));
        }
    }

    pub fn on_store_answer(&mut self, answer: StoreAnswer) {
        let (StoreAnswer::Retained(page), Some(scan)) = (answer, &mut self.scan) else {
            return self.scan = None;
        };
        // A will is written together with its lease, so none lies further on.
        let last = scan.lapsed.values().map(|seen| seen.sequence + 1).max().unwrap_or(0);
        let next = page.messages.back().map(|message| message.sequence + 1);
        scan.next = next.filter(|&next| page.has_more && next <= last);
        scan.page = page.messages;
        scan.is_reading = false;
    }

    /// Returns the next client that has a will to publish. Its memory is accounted for.
    pub fn next(
        &mut self,
        leases: &mut Leases,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Option<Box<MqttClient>> {
        loop {
            if !turn.has_budget() {
                bus.mqtt.ready.push_back((Orphans::CLIENT, None));
                return None;
            }
            turn.charge(4);
            let Some(scan) = &mut self.scan else {
                self.scan = Scan::new(self.waiting.pop_front()?, leases, turn.now);
                continue;
            };
            let Some(stored) = scan.page.pop_front() else {
                if scan.is_reading || !self.running.is_empty() || scan.ask_next(leases, bus) {
                    return None;
                }
                self.scan = None;
                continue;
            };
            turn.charge(steps_of(stored.bytes.len()));
            let Some((record, seen)) = scan.take_if_due(&stored, turn.now) else { continue };
            // Two wills that replace one retained message would be in conflict.
            let topic = record.retain.then(|| stable_hash(0, record.topic));
            if topic.is_some() && self.running.values().any(|&other| other == topic) {
                scan.page.push_front(stored);
                return None;
            }
            self.serial = self.serial.wrapping_add(1);
            let id = ConnectionId { slot: REQUEST_MARK - 1, generation: self.serial };
            self.running.insert(id, topic);
            let slot = WillSlot::of_orphan(stored.sequence, (record.lease, seen.sequence));
            return Some(MqttClient::of_orphan((id, scan.account), record, slot, bus, turn));
        }
    }
}

impl Scan {
    fn new(account: AccountId, leases: &Leases, now: Nanos) -> Option<Scan> {
        let lapsed = leases.lapsed(account, now);
        (!lapsed.is_empty()).then(|| Scan {
            account,
            lapsed,
            first_due: BTreeMap::new(),
            page: VecDeque::new(),
            next: Some(1),
            is_reading: false,
        })
    }

    fn take_if_due<'s>(
        &mut self,
        stored: &'s StoredDelivery,
        now: Nanos,
    ) -> Option<(WillRecord<'s>, Sighting)> {
        let record = WillRecord::decode(&stored.bytes)?;
        let seen =
            *self.lapsed.get(&record.lease).filter(|_| *will_key(record.client_id) == *stored.subject)?;
        // No revocation would reach the will of a grant, so that does not wait.
        let seconds = if matches!(record.rights, Rights::Granted(..)) { 0 } else { record.delay_seconds };
        // The server may have lived for a round after its last renewal.
        let due = Nanos(seen.since.0 + ROUND_NANOS + u64::from(seconds) * 1_000_000_000);
        let first_due = self.first_due.entry(record.lease).or_insert(due);
        *first_due = due.min(*first_due);
        (due <= now).then_some((record, seen))
    }

    /// Reads the next page, or deletes the leases without wills. Returns false if there is nothing to ask.
    fn ask_next(&mut self, leases: &mut Leases, bus: &mut Bus) -> bool {
        let request = if let Some(from) = self.next {
            StoreRequest::ReadRecords { pattern: format!("{WILL_KEYS}*"), from }
        } else {
            let mut batch = Batch::default();
            for (&lease, seen) in &self.lapsed {
                match self.first_due.get(&lease) {
                    Some(&due) => leases.postpone(self.account, (lease, seen.sequence), due),
                    None => batch.delete_record(&lease.key(), seen.sequence),
                }
            }
            if batch.bytes.is_empty() {
                return false;
            }
            StoreRequest::Write { batch: batch.bytes, record: None }
        };
        bus.ask_mqtt_store(Orphans::CLIENT, self.account, request);
        self.is_reading = true;
        true
    }
}

impl MqttClient {
    fn of_orphan(
        (id, account): (ConnectionId, AccountId),
        record: WillRecord<'_>,
        slot: WillSlot,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Box<MqttClient> {
        turn.charge(32);
        let opening = Opening { nonce: turn.random.number().into(), ..Opening::NATIVE };
        let mut client = Box::new(MqttClient::new(id, 0, &opening, turn.now));
        bus.sinks.memory.add(MemoryKind::Connections, client.own_bytes());
        client.sender.account = account;
        client.client_id = record.client_id.into();
        client.claim_token = record.token;
        client.phase = Phase::Closed;
        client.store_id = bus.mqtt_stores().id(account);
        client.will = Some(Box::new(record.will()));
        client.will_slot = Some(Box::new(slot));
        client.take_rights(record.rights, bus, turn);
        // A login with this id now waits for the will, as at a takeover.
        bus.mqtt.own_free_client_id(id, account, &client.client_id);
        client.wake(bus);
        client
    }

    fn take_rights(&mut self, rights: Rights<'_>, bus: &mut Bus, turn: &mut Turn<'_>) {
        let account = self.sender.account;
        let principal = &mut self.sender.principal;
        match rights {
            Rights::Anonymous => {}
            Rights::User(name) => {
                principal.method = Method::Password;
                principal.user = Some(bus.find_user(account, name, turn).map_or(NO_USER, |user| user.number));
            }
            Rights::Granted(user, permissions) => {
                let grant = Grant {
                    account: account.0,
                    user: user.to_owned(),
                    issuer: String::new(),
                    method: Method::Jwt,
                    permissions: None,
                    subscriptions_max: 0,
                    payload_bytes_max: usize::MAX,
                    expiry: None,
                };
                let bytes = grant.own_bytes() + permissions.as_ref().map_or(0, |own| own.own_bytes());
                principal.grant = Some(Box::new((grant, bytes)));
                self.sender.set_rights(permissions.map(Rc::new), bus);
            }
        }
    }
}

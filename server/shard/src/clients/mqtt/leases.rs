//! Renews this server's leases, and finds those that their servers no longer renew. Shard 0 does this.
//!
//! A lease holds no time. It has lapsed when its sequence has stayed the same for a while, by the observer's
//! monotonic clock, and while the store has taken writes.

use super::pipeline::Batch;
use crate::base::ids::{AccountId, ConnectionId, Nanos};
use crate::bus::Bus;
use crate::bus::mqtt::leases::Lease;
use crate::bus::mqtt::store_requests::{Page, StoreAnswer, StoreRequest};
use crate::cluster::notes::Note;
use crate::event::turn::Turn;
use std::collections::BTreeMap;

pub(super) const ROUND_NANOS: u64 = 2_000_000_000;
const LAPSE_ROUNDS: u64 = 5;
const LAPSE_NANOS: u64 = LAPSE_ROUNDS * ROUND_NANOS;
/// The store finds so many subjects by name. For more it searches its messages, so a list skips the old ones.
const FEW_LEASES: usize = 16;

#[derive(Debug, Default)]
pub struct Leases {
    accounts: BTreeMap<AccountId, Watch>,
    next_round: Nanos,
}

/// In each round, a server lists the leases of its site, and renews its own if that exists.
#[derive(Debug, Default)]
struct Watch {
    /// The start of the round under way, and of the last one that has succeeded.
    started_at: Option<Nanos>,
    confirmed_at: Nanos,
    /// The leases that this round has found so far, with their sequences.
    listed: BTreeMap<Lease, u64>,
    own_sequence: u64,
    /// The round's write only shows that the other servers could write too.
    is_probing: bool,
    others: BTreeMap<Lease, Sighting>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Sighting {
    pub sequence: u64,
    /// When the lease was first seen with this sequence, and in how many rounds since.
    pub since: Nanos,
    rounds: u64,
    /// None of its wills is due before this.
    scan_at: Nanos,
}

impl Leases {
    /// Stands for the client in the requests to the store.
    pub const CLIENT: ConnectionId = ConnectionId { slot: u32::MAX, generation: 16 };

    pub fn tick(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        if turn.now < self.next_round {
            return;
        }
        self.next_round = Nanos(turn.now.0 + ROUND_NANOS);
        let mut accounts = bus.mqtt.stores.clone();
        accounts.extend(bus.mqtt_stores().remote_accounts());
        accounts.retain(|&account| bus.mqtt_stores().may_store(account));
        self.accounts.retain(|account, watch| accounts.contains(account) || watch.started_at.is_some());
        for account in accounts {
            turn.charge(4);
            let confirmed_at = Nanos(turn.now.0.saturating_sub(ROUND_NANOS));
            let watch = self.accounts.entry(account).or_insert(Watch { confirmed_at, ..Watch::default() });
            if watch.started_at.is_none() {
                watch.started_at = Some(turn.now);
                watch.is_probing = false;
                let listed = std::mem::take(&mut watch.listed);
                let oldest = listed.values().copied().min().filter(|_| listed.len() > FEW_LEASES);
                list(account, oldest.unwrap_or(1), bus);
            }
        }
    }

    /// Returns whether the account may have orphans that are due.
    pub fn on_store_answer(
        &mut self,
        account: AccountId,
        answer: StoreAnswer,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> bool {
        let Some(watch) = self.accounts.get_mut(&account).filter(|_| !bus.draining) else { return false };
        match answer {
            StoreAnswer::Retained(page) => watch.on_page(account, &page, bus, turn),
            StoreAnswer::Record(_, bytes) if bytes.is_empty() => watch.end_round(account, 0, bus, turn),
            StoreAnswer::Record(..) => renew(account, bus),
            StoreAnswer::Written(_) if watch.is_probing => watch.end_round(account, 0, bus, turn),
            StoreAnswer::Written(sequence) => watch.end_round(account, sequence, bus, turn),
            _ => {
                watch.started_at = None;
                watch.others.values_mut().for_each(|seen| seen.rounds = 0);
            }
        }
        watch.started_at.is_none() && !self.lapsed(account, turn.now).is_empty()
    }

    /// The lapsed leases that may have wills to publish now.
    pub(super) fn lapsed(&self, account: AccountId, now: Nanos) -> BTreeMap<Lease, Sighting> {
        let others = self.accounts.get(&account).into_iter().flat_map(|watch| &watch.others);
        let lapsed = others.filter(|(_, seen)| seen.rounds >= LAPSE_ROUNDS && seen.scan_at <= now);
        lapsed.map(|(&lease, &seen)| (lease, seen)).collect()
    }

    pub(super) fn postpone(&mut self, account: AccountId, (lease, sequence): (Lease, u64), until: Nanos) {
        let seen = self.accounts.get_mut(&account).and_then(|watch| watch.others.get_mut(&lease));
        if let Some(seen) = seen.filter(|seen| seen.sequence == sequence) {
            seen.scan_at = until;
        }
    }
}

impl Watch {
    fn on_page(&mut self, account: AccountId, page: &Page, bus: &mut Bus, turn: &mut Turn<'_>) {
        turn.charge(4 * page.messages.len());
        for message in page.messages.iter().filter(|message| !message.bytes.is_empty()) {
            self.listed.extend(Lease::from_key(&message.subject).map(|lease| (lease, message.sequence)));
        }
        if let Some(last) = page.messages.back().filter(|_| page.has_more) {
            return list(account, last.sequence + 1, bus);
        }
        let own = bus.mqtt_stores().own_lease(account);
        let own_sequence = self.listed.get(&own).copied();
        self.compare_others(own, turn.now);
        let is_alone = bus.sinks.links.channels.node.is_none() && own.site == 0;
        match own_sequence {
            // Only its next run reads the lease of a single server, so an idle one writes nothing.
            Some(sequence) if is_alone && sequence + 1 == page.end => {
                self.end_round(account, sequence, bus, turn);
            }
            Some(_) => renew(account, bus),
            // A list can miss a lease that a login rewrites meanwhile.
            None if self.own_sequence > 0 => ask(account, StoreRequest::ReadRecord(own.key().into()), bus),
            None if self.others.values().any(|seen| (1..=LAPSE_ROUNDS).contains(&seen.rounds)) => {
                self.is_probing = true;
                let mut batch = Batch::default();
                batch.add_headers("");
                ask(account, StoreRequest::Write { batch: batch.bytes, record: None }, bus);
            }
            None => self.end_round(account, 0, bus, turn),
        }
    }

    fn compare_others(&mut self, own: Lease, now: Nanos) {
        let before = std::mem::take(&mut self.others);
        for (&lease, &sequence) in self.listed.iter().filter(|&(&lease, _)| lease != own) {
            let seen = match before.get(&lease).filter(|seen| seen.sequence == sequence) {
                Some(seen) => Sighting { rounds: seen.rounds + 1, ..*seen },
                None => {
                    let scan_at = Nanos(now.0 + LAPSE_NANOS - ROUND_NANOS / 4);
                    Sighting { sequence, since: now, rounds: 0, scan_at }
                }
            };
            self.others.insert(lease, seen);
        }
    }

    /// `sequence` is that of the server's own lease, or 0. It goes back after a purge or a restore.
    fn end_round(&mut self, account: AccountId, sequence: u64, bus: &mut Bus, turn: &mut Turn<'_>) {
        let is_late = turn.now.since(self.confirmed_at) > LAPSE_NANOS - ROUND_NANOS;
        if is_late || sequence < self.own_sequence {
            bus.tell_all_shards(Note::MqttLeaseLapse(account), turn);
        }
        self.own_sequence = sequence;
        self.confirmed_at = self.started_at.take().unwrap_or(turn.now);
    }
}

fn list(account: AccountId, from: u64, bus: &mut Bus) {
    let pattern = bus.mqtt_stores().own_lease(account).site_pattern();
    ask(account, StoreRequest::ReadRecords { pattern, from }, bus);
}

fn renew(account: AccountId, bus: &mut Bus) {
    let mut batch = Batch::default();
    let lease = bus.mqtt_stores().own_lease(account);
    batch.renew(lease);
    let record = Some((lease.key().into(), Vec::new()));
    ask(account, StoreRequest::Write { batch: batch.bytes, record }, bus);
}

fn ask(account: AccountId, request: StoreRequest, bus: &mut Bus) {
    bus.ask_mqtt_store(Leases::CLIENT, account, request);
}

//! Deletes the retained messages that this server's users may no longer publish from the stores of other
//! servers, which do not know those users.
//!
//! A leaf node is the only judge of its messages, so it checks them all, also after its start. The nodes of a
//! cluster share theirs, and another may know a new user first. So each checks only the users that its own
//! reload has restricted.

use super::authors::{OWN, list_pattern};
use super::calls::{Caller, Calls, Destination, link_to_store};
use crate::auth::{Access, ConnectionType};
use crate::base::ids::{AccountId, Nanos};
use crate::budget::steps::steps_of;
use crate::bus::Bus;
use crate::bus::mqtt::store_requests::{Page, StoreAnswer, StoreRequest};
use crate::clients::mqtt::pipeline::{Batch, EXPECTED_SEQUENCE};
use crate::clients::mqtt::record::RemoteAuthor;
use crate::clients::mqtt::withdrawals::{has_lost_rights, is_withdrawn};
use crate::cluster::link::Link;
use crate::event::turn::Turn;
use ringbolt_streams::mqtt_protocol::RETAINED;
use std::collections::{BTreeMap, BTreeSet};

/// A scan waits until the other shards have the reload too, and accept no more such messages.
const DELAY_NANOS: u64 = 200_000_000;
const RETRY_NANOS: u64 = 10_000_000_000;

type Users = BTreeSet<String>;

#[derive(Debug, Default)]
pub(super) struct RemoteWithdrawals {
    /// The start of each store's next scan, and the restricted users.
    waiting: BTreeMap<Destination, (Nanos, Users)>,
    scans: BTreeMap<Destination, Scan>,
    /// The hubs that have got a scan for the current users.
    checked_hubs: BTreeSet<Destination>,
}

#[derive(Debug)]
struct Scan {
    users: Users,
    /// The first sequence of the next page, if there is one.
    next: Option<u64>,
    /// Where the store ended when the scan began.
    end: u64,
    /// The subjects and sequences that remain to be deleted. The write under way has the first `at_once`.
    withdrawn: Vec<(Box<str>, u64)>,
    at_once: usize,
}

impl RemoteWithdrawals {
    pub fn on_reload(&mut self, before: &Access, bus: &mut Bus, turn: &mut Turn<'_>) {
        for old in before.users() {
            let account = AccountId(old.account);
            if has_lost_rights(old, bus, turn) {
                turn.charge(self.checked_hubs.len() / 4);
                self.checked_hubs.retain(|hub| hub.0 != account);
                for (store, _) in bus.mqtt_stores().peers(account) {
                    self.schedule((account, store), DELAY_NANOS, turn).insert(old.name.clone());
                }
            }
        }
    }

    /// Starts the scans that are due, and whose store is reachable. Returns whether there were any.
    pub fn review(&mut self, calls: &mut Calls, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        // To its hub, each run of a leaf node without a name is a new server.
        let may_have_any = calls.have_users_changed || bus.identity.server_name != bus.identity.server_id;
        if bus.sinks.own == 0 && may_have_any && bus.accounts.access().required(ConnectionType::MQTT) {
            for hub in bus.mqtt_stores().of_hubs() {
                turn.charge(1);
                if self.checked_hubs.insert(hub) {
                    self.schedule(hub, DELAY_NANOS, turn);
                }
            }
        }
        for (destination, user) in std::mem::take(&mut calls.late_authors) {
            self.schedule(destination, DELAY_NANOS, turn).insert(user);
        }
        turn.charge(self.waiting.len());
        self.waiting.retain(|&(account, _), _| bus.accounts.has(account));
        let is_ready = |destination: &Destination, (due, _): &mut (Nanos, Users)| {
            *due <= turn.now
                && !self.scans.contains_key(destination)
                && link_to_store(*destination, bus).is_some()
        };
        let ready: Vec<_> = self.waiting.extract_if(.., is_ready).collect();
        let has_any = !ready.is_empty();
        for (destination, (_, users)) in ready {
            let scan = Scan { users, next: Some(1), end: u64::MAX, withdrawn: Vec::new(), at_once: 0 };
            self.ask_next(destination, scan, calls, bus, turn);
        }
        has_any
    }

    /// Handles one answer. Returns false if there is none.
    pub fn step(&mut self, calls: &mut Calls, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        let Some((destination, answer)) = calls.for_withdrawals.pop_front() else { return false };
        let Some(mut scan) = self.scans.remove(&destination) else { return true };
        match (answer, link_to_store(destination, bus)) {
            (StoreAnswer::Retained(page), Some(link)) => {
                scan.take_page(page, (&link, destination.0), bus, turn);
            }
            // One of the messages has been replaced, which must not save the others.
            (StoreAnswer::Conflict, _) if scan.at_once > 1 => scan.at_once = 1,
            (StoreAnswer::Conflict | StoreAnswer::Written(_), _) => {
                scan.withdrawn.drain(..scan.at_once.min(scan.withdrawn.len()));
            }
            _ => {
                self.schedule(destination, RETRY_NANOS, turn).append(&mut scan.users);
                return true;
            }
        }
        self.ask_next(destination, scan, calls, bus, turn);
        true
    }

    fn schedule(&mut self, destination: Destination, delay_nanos: u64, turn: &Turn<'_>) -> &mut Users {
        &mut self.waiting.entry(destination).or_insert((Nanos(turn.now.0 + delay_nanos), Users::new())).1
    }

    fn ask_next(
        &mut self,
        (account, store): Destination,
        scan: Scan,
        calls: &mut Calls,
        bus: &Bus,
        turn: &mut Turn<'_>,
    ) {
        if let Some(request) = scan.next_request().filter(|_| bus.accounts.has(account)) {
            calls.start((Caller::Withdrawals(store), account), request, bus, turn);
            self.scans.insert((account, store), scan);
        }
    }
}

impl Scan {
    fn take_page(
        &mut self,
        page: Page,
        (link, account): (&Link, AccountId),
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        self.end = self.end.min(page.end);
        let next = page.messages.back().map(|last| last.sequence.saturating_add(1));
        self.next = next.filter(|&next| page.has_more && next < self.end);
        for message in page.messages {
            turn.charge(4 + steps_of(message.subject.len()) + link.outgoing.steps());
            if let Some(RemoteAuthor { author, .. }) = RemoteAuthor::decode(&message.bytes)
                && (link.is_leaf() || self.users.contains(author.user))
                && link.may_send(&message.subject)
                && is_withdrawn(account, &message.subject, author, bus, turn)
            {
                self.withdrawn.push((message.subject, message.sequence));
            }
        }
        self.at_once = self.withdrawn.len();
    }

    fn next_request(&self) -> Option<StoreRequest> {
        if self.withdrawn.is_empty() {
            return Some(StoreRequest::ReadRetained { pattern: list_pattern(OWN), from: self.next? });
        }
        let mut batch = Batch::default();
        for (subject, sequence) in self.withdrawn.iter().take(self.at_once) {
            batch.replace((RETAINED, subject), &format!("{EXPECTED_SEQUENCE}: {sequence}\r\n"), 0, b"");
        }
        Some(StoreRequest::Write { batch: batch.bytes, record: None })
    }
}

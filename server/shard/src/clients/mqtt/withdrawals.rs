//! Withdraws the retained messages that their users may no longer publish.
//!
//! A server sends no such message. It deletes only those of the users that its own reload has restricted,
//! because another node may know a new user first.

use super::pipeline::{Batch, EXPECTED_SEQUENCE};
use super::record::{self, Author, StoredMessage};
use crate::auth::{Access, ConnectionType, Permissions, User};
use crate::base::ids::{AccountId, ConnectionId};
use crate::budget::steps::{steps_of, steps_of_rules};
use crate::bus::Bus;
use crate::bus::mqtt::store_requests::{Page, StoreAnswer, StoreRequest};
use crate::clients::sender::Sender;
use crate::event::turn::Turn;
use ringbolt_protocol::mqtt::sparkplug::birth_of;
use ringbolt_streams::mqtt_protocol::RETAINED;
use std::collections::{BTreeMap, BTreeSet};

impl Sender {
    /// Empty unless the client is a configured user with a name.
    pub(super) fn encode_author(&self, subject: &str, bus: &Bus, turn: &mut Turn<'_>) -> Box<[u8]> {
        let user = self.principal.user.and_then(|number| bus.accounts.access().user(number));
        let mut bytes = Vec::new();
        if let Some(user) = user.filter(|user| !user.name.is_empty()) {
            let is_response =
                !permitting(subject).any(|subject| self.may_publish_to(subject.as_bytes(), turn));
            record::append(&Author { user: &user.name, is_response }, &mut bytes);
        }
        bytes.into()
    }
}

/// The subjects of which a user needs one to retain a message on this subject.
fn permitting(subject: &str) -> impl Iterator<Item = &str> {
    std::iter::once(subject).chain(birth_of(subject))
}

/// Whether the author of a retained message could not publish it now.
pub(super) fn is_withdrawn(
    account: AccountId,
    subject: &str,
    author: Author<'_>,
    bus: &mut Bus,
    turn: &mut Turn<'_>,
) -> bool {
    // Without logins, anyone could.
    if !bus.accounts.access().required(ConnectionType::MQTT) {
        return false;
    }
    let Some(user) = bus.find_user(account, author.user, turn) else { return true };
    let Some(permissions) = &user.permissions else { return false };
    turn.charge(steps_of_rules(permissions.publish.count(), subject.len()));
    !(permitting(subject).any(|subject| permissions.may_publish(subject))
        || author.is_response && permissions.responses.is_some())
}

/// Whether a reload has removed a user, or may have narrowed what it can publish.
pub(super) fn has_lost_rights(old: &User, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
    let everything = &Permissions::default();
    bus.find_user(AccountId(old.account), &old.name, turn).is_none_or(|new| {
        let [old, new] = [old, new].map(|user| user.permissions.as_ref().unwrap_or(everything));
        new.responses != old.responses || new.publish.narrow(&old.publish)
    })
}

/// Deletes withdrawn messages, one page of one account at a time.
#[derive(Debug, Default)]
pub struct Withdrawals {
    /// The restricted users of the accounts that wait for their scan.
    waiting: BTreeMap<AccountId, BTreeSet<String>>,
    scan: Option<Scan>,
}

#[derive(Debug)]
struct Scan {
    account: AccountId,
    users: BTreeSet<String>,
    /// The first sequence of the current page, and that of the next page if there is one.
    from: u64,
    next: Option<u64>,
    /// Where the store ended when the scan began.
    end: u64,
}

impl Withdrawals {
    /// Stands for the client in the requests to the store.
    pub const CLIENT: ConnectionId = ConnectionId::NOBODY;

    /// Call this when a reload has changed the users.
    pub fn on_reload(&mut self, before: &Access, bus: &mut Bus, turn: &mut Turn<'_>) {
        if bus.sinks.own != 0 || !bus.limits().mqtt.is_enabled {
            return;
        }
        for old in before.users() {
            let account = AccountId(old.account);
            if has_lost_rights(old, bus, turn)
                && bus.mqtt_stores().may_exist(account)
                && !bus.mqtt_stores().is_remote()
            {
                self.waiting.entry(account).or_default().insert(old.name.clone());
            }
        }
        if self.scan.is_none() {
            self.start_next(AccountId::GLOBAL, bus);
        }
    }

    /// The accounts take turns, so that a store without a leader holds up no other.
    fn start_next(&mut self, previous: AccountId, bus: &mut Bus) {
        let mut accounts = self.waiting.keys().copied();
        let account = accounts.clone().find(|&account| account > previous).or(accounts.next());
        if let Some((account, users)) = account.and_then(|account| self.waiting.remove_entry(&account)) {
            self.read(Scan { account, users, from: 1, next: None, end: u64::MAX }, bus);
        }
    }

    fn read(&mut self, scan: Scan, bus: &mut Bus) {
        self.ask(StoreRequest::ReadRetained { pattern: ">".to_owned(), from: scan.from }, scan, bus);
    }

    fn ask(&mut self, request: StoreRequest, scan: Scan, bus: &mut Bus) {
        bus.ask_mqtt_store(Withdrawals::CLIENT, scan.account, request);
        self.scan = Some(scan);
    }

    pub fn on_store_answer(&mut self, answer: StoreAnswer, bus: &mut Bus, turn: &mut Turn<'_>) {
        let Some(mut scan) = self.scan.take() else { return };
        match answer {
            StoreAnswer::Retained(page) => {
                let batch = scan.take_page(&page, bus, turn);
                if !batch.is_empty() {
                    return self.ask(StoreRequest::Write { batch, record: None }, scan, bus);
                }
            }
            // A client has replaced one of the messages, or another node has deleted it.
            StoreAnswer::Conflict => scan.next = Some(scan.from),
            StoreAnswer::Failed(failure) => {
                if !failure.is_refusal {
                    self.waiting.entry(scan.account).or_default().append(&mut scan.users);
                }
                scan.next = None;
            }
            _ => {}
        }
        match scan.next {
            Some(from) => self.read(Scan { from, ..scan }, bus),
            None => self.start_next(scan.account, bus),
        }
    }
}

impl Scan {
    /// Returns the write that deletes the withdrawn messages of a page.
    fn take_page(&mut self, page: &Page, bus: &mut Bus, turn: &mut Turn<'_>) -> Vec<u8> {
        self.end = self.end.min(page.end);
        let next = page.messages.back().map(|last| last.sequence + 1);
        self.next = next.filter(|&next| page.has_more && next < self.end);
        let mut batch = Batch::default();
        for message in &page.messages {
            turn.charge(4 + steps_of(message.subject.len()));
            if let Some((_, Some(author))) = StoredMessage::decode(&message.bytes)
                && self.users.contains(author.user)
                && is_withdrawn(self.account, &message.subject, author, bus, turn)
            {
                let condition = format!("{EXPECTED_SEQUENCE}: {}\r\n", message.sequence);
                batch.replace((RETAINED, &message.subject), &condition, 0, b"");
            }
        }
        batch.bytes
    }
}

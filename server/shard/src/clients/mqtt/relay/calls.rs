//! Requests to the stores of other servers. Each is repeated until it is answered or has had its time.

use super::authors::listed_origin;
use super::frames::{Body, Ticket};
use super::{entries, screen, transport};
use crate::base::ids::{AccountId, ConnectionId, Nanos};
use crate::bus::Bus;
use crate::bus::mqtt::store_peers::{OUTAGE_NANOS_MAX, StoreName};
use crate::bus::mqtt::store_relay::{DUPLICATE, is_relay};
use crate::bus::mqtt::store_requests::{Failure, Page, PullEnd, PullEvent, StoreAnswer, StoreRequest};
use crate::clients::mqtt::record::StoredMessage;
use crate::clients::mqtt::withdrawals::is_withdrawn;
use crate::cluster::link::{Link, LinkId};
use crate::event::turn::Turn;
use crate::metrics::Counter;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

const SECOND: u64 = 1_000_000_000;
/// The interval at which a request without a link looks for one.
pub(super) const LINK_RETRY_NANOS: u64 = SECOND / 4;
/// The time for an answer to the first attempt. It doubles for the next three.
const ANSWER_NANOS: u64 = 3 * SECOND;
/// A store ends a pull sooner.
const PULL_NANOS_MAX: u64 = 25 * SECOND;
/// Live messages wait for a page of retained ones at most this long on a server without a store.
const READ_NANOS_MAX: u64 = 5 * SECOND;

pub(super) type Destination = (AccountId, StoreName);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Caller {
    /// A client of a leaf node whose hub keeps the sessions.
    Session(ConnectionId),
    /// A client of a server without a store, which reads retained messages.
    Reader(ConnectionId, StoreName),
    Copies(StoreName),
    Outbox(u32, StoreName),
    Withdrawals(StoreName),
}

#[derive(Debug)]
struct Call {
    caller: Caller,
    account: AccountId,
    request: StoreRequest,
    /// The link of the last attempt.
    link: Option<LinkId>,
    attempts: u32,
    due: Nanos,
    deadline: Nanos,
}

impl Call {
    fn store(&self) -> StoreName {
        match self.caller {
            Caller::Session(_) => 0,
            Caller::Reader(_, store)
            | Caller::Copies(store)
            | Caller::Outbox(_, store)
            | Caller::Withdrawals(store) => store,
        }
    }
}

pub(super) fn link_to_store((account, store): Destination, bus: &mut Bus) -> Option<Rc<Link>> {
    if bus.mqtt_stores().is_remote() {
        return bus.mqtt_stores().hub(account).cloned();
    }
    bus.mqtt.peers.get(account, store)?.link().cloned()
}

#[derive(Debug, Default)]
pub(super) struct Calls {
    all: BTreeMap<u64, Call>,
    timers: BTreeSet<(Nanos, u64)>,
    last: u64,
    /// The answers for [`Caller::Copies`].
    pub copied: VecDeque<(Destination, StoreAnswer)>,
    pub for_outboxes: VecDeque<(u32, StoreAnswer)>,
    pub for_withdrawals: VecDeque<(Destination, StoreAnswer)>,
    /// A reload has changed the users since the start.
    pub have_users_changed: bool,
    /// The users whose retained messages have reached a store after their withdrawal, and so may have missed
    /// its scan.
    pub late_authors: BTreeSet<(Destination, String)>,
}

pub(super) fn report_failure(account: AccountId, why: &str, bus: &mut Bus, turn: &mut Turn<'_>) {
    turn.counters.add(Counter::MqttStoreFailures, 1);
    let name = bus.accounts.name(account);
    bus.incidents.warn(|| format!("cannot use stream $MQTT of account {name:?}: {why}"), turn);
}

impl Calls {
    pub fn start(
        &mut self,
        (caller, account): (Caller, AccountId),
        mut request: StoreRequest,
        bus: &Bus,
        turn: &mut Turn<'_>,
    ) {
        if let StoreRequest::Write { batch, record: None } = &mut request {
            entries::identify(batch, turn);
        }
        let nanos = match (caller, &request) {
            (_, StoreRequest::Pull(_)) => PULL_NANOS_MAX,
            (Caller::Session(_) | Caller::Withdrawals(_), _) => bus.limits().mqtt.store_timeout_nanos,
            (Caller::Reader(..), _) => READ_NANOS_MAX,
            (Caller::Copies(_) | Caller::Outbox(..), _) => OUTAGE_NANOS_MAX,
        };
        let deadline = Nanos(turn.now.0 + nanos);
        self.last += 1;
        self.keep(
            self.last,
            Call { caller, account, request, link: None, attempts: 0, due: turn.now, deadline },
        );
    }

    /// Sends one request or gives it up. Returns false if none is due.
    pub fn step(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        let Some(&(_, number)) = self.timers.first().filter(|&&(at, _)| at <= turn.now) else { return false };
        let mut call = self.take(number);
        let is_pull = matches!(call.request, StoreRequest::Pull(_));
        if call.deadline <= turn.now || is_pull && call.attempts > 0 {
            self.give_up(&call, bus, turn);
            return true;
        }
        let mut wait = LINK_RETRY_NANOS;
        let is_free = |link: &Link| call.link != Some(link.id) || !link.is_congested.get();
        let store = call.store();
        if let Some(link) = link_to_store((call.account, store), bus).filter(|link| is_free(link)) {
            if !entries::may_send(&link, &call.request, turn) {
                report_failure(call.account, "the link to it may not carry the topic", bus, turn);
                self.answer(&call, call.request.failure(true), bus);
                return true;
            }
            let bytes = Ticket::new(number, bus).encode(Body::Request(store, &call.request));
            transport::send(&link, call.account, bytes, bus, turn);
            wait = if is_pull { PULL_NANOS_MAX } else { ANSWER_NANOS << call.attempts.min(3) };
            call.link = Some(link.id);
            call.attempts += 1;
        }
        match (call.caller, &call.request) {
            (Caller::Session(client), StoreRequest::Settle(..)) => {
                bus.mqtt.on_settlement(client, call.account);
            }
            _ => self.keep(number, Call { due: Nanos(turn.now.0 + wait).min(call.deadline), ..call }),
        }
        true
    }

    pub fn on_answer(
        &mut self,
        (link, account, number): (&Link, AccountId, u64),
        mut answer: StoreAnswer,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        let is_expected =
            |call: &Call| call.account == account && (!link.is_leaf() || call.link == Some(link.id));
        // The next attempt may find a leader.
        let is_passing = matches!(answer, StoreAnswer::Failed(Failure { is_refusal: false, .. }));
        if is_passing || !self.all.get(&number).is_some_and(is_expected) {
            return;
        }
        for delivery in screen::deliveries(&mut answer) {
            turn.charge(1 + link.incoming.steps());
            if screen::reads_messages(&self.all[&number].request) && !link.may_receive(&delivery.subject) {
                delivery.bytes.clear();
            }
        }
        if matches!(answer, StoreAnswer::Failed(_)) {
            report_failure(account, "another server refuses the request, and logs the reason", bus, turn);
        }
        let call = self.take(number);
        self.note_late_authors(&call, bus, turn);
        let is_mqtt_client = matches!(call.caller, Caller::Session(client) if !is_relay(client));
        if matches!(answer, StoreAnswer::Written(DUPLICATE)) && (call.attempts > 1 || is_mqtt_client) {
            answer = StoreAnswer::Written(0);
        }
        let is_last = answer.is_last();
        self.answer(&call, answer, bus);
        if !is_last {
            self.keep(number, call);
        }
    }

    pub fn on_link_down(&mut self, link: LinkId, turn: &mut Turn<'_>) {
        turn.charge(self.all.len() / 4);
        for (&number, call) in self.all.iter_mut().filter(|(_, call)| call.link == Some(link)) {
            self.timers.remove(&(call.due, number));
            self.timers.insert((turn.now, number));
            call.due = turn.now;
            call.attempts = 1;
        }
    }

    pub fn cancel(&mut self, caller: Caller, turn: &mut Turn<'_>) {
        turn.charge(self.all.len() / 4);
        for (number, call) in self.all.extract_if(.., |_, call| call.caller == caller) {
            self.timers.remove(&(call.due, number));
        }
    }

    pub fn due(&self) -> Option<Nanos> {
        self.timers.first().map(|&(at, _)| at)
    }

    pub fn check(&self) {
        let timers: BTreeSet<_> = self.all.iter().map(|(&number, call)| (call.due, number)).collect();
        assert_eq!(self.timers, timers, "timers of requests to other MQTT stores");
    }

    fn keep(&mut self, number: u64, call: Call) {
        self.timers.insert((call.due, number));
        self.all.insert(number, call);
    }

    fn take(&mut self, number: u64) -> Call {
        let call = self.all.remove(&number).expect("the request is under way");
        self.timers.remove(&(call.due, number));
        call
    }

    fn note_late_authors(&mut self, call: &Call, bus: &mut Bus, turn: &mut Turn<'_>) {
        let (StoreRequest::Write { batch, .. }, true) = (&call.request, self.have_users_changed) else {
            return;
        };
        for entry in entries::unpack(batch, turn).iter().flatten().filter(|entry| entry.is_message()) {
            if let Some((_, Some(author))) = StoredMessage::decode(&entry.body)
                && is_withdrawn(call.account, &entry.name, author, bus, turn)
            {
                self.late_authors.insert(((call.account, call.store()), author.user.to_owned()));
            }
        }
    }

    fn give_up(&mut self, call: &Call, bus: &mut Bus, turn: &mut Turn<'_>) {
        if let StoreRequest::Pull(pull) = &call.request {
            let end = PullEvent::Ended(PullEnd::Interrupted);
            return self.answer(call, StoreAnswer::Pulled(pull.key.clone(), pull.serial, end), bus);
        }
        let why = match call.caller {
            Caller::Session(_) if bus.mqtt_stores().hub(call.account).is_none() => {
                "no leaf connection leads to a ringbolt hub of version 0.4 or later in mqtt_domain"
            }
            _ => "another server does not answer",
        };
        report_failure(call.account, why, bus, turn);
        self.note_late_authors(call, bus, turn);
        self.answer(call, call.request.failure(false), bus);
    }

    fn answer(&mut self, call: &Call, answer: StoreAnswer, bus: &mut Bus) {
        match (call.caller, answer) {
            (Caller::Copies(store), answer) => self.copied.push_back(((call.account, store), answer)),
            (Caller::Outbox(number, _), answer) => self.for_outboxes.push_back((number, answer)),
            (Caller::Withdrawals(store), answer) => {
                self.for_withdrawals.push_back(((call.account, store), answer));
            }
            // The clients of a server without a store go on while it is cut off.
            (Caller::Reader(client, _), StoreAnswer::Failed(_)) if listed_origin(&call.request).is_none() => {
                bus.mqtt.answer_client(client, call.account, StoreAnswer::Retained(Page::default()));
            }
            (Caller::Session(client) | Caller::Reader(client, _), answer) => {
                bus.mqtt.answer_client(client, call.account, answer);
            }
        }
    }
}

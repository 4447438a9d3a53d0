//! Uses MQTT stores across links, and for the clients of other dialects.
//!
//! `calls` sends this server's requests to the stores of others. `outboxes` and `copies` make such requests
//! for the messages that every store needs. `service` carries out the requests of other servers, within the
//! rights that `screen` allows. `commands` stores the messages of NATS and native clients.
//! `remote_withdrawals` deletes the retained messages of removed users, from the lists that `authors` makes.

mod authors;
mod calls;
mod commands;
mod copies;
mod entries;
mod frames;
mod late_states;
mod outboxes;
#[cfg(test)]
mod released_frames;
mod remote_withdrawals;
mod screen;
mod service;
mod stored_copies;
mod transport;

pub use stored_copies::{remove_copies, with_copies};

use crate::auth::Access;
use crate::base::ids::{AccountId, ConnectionId, Nanos};
use crate::budget::steps::{MEMBER_STEPS, steps_of};
use crate::bus::Bus;
use crate::bus::mqtt::store_relay::{COMMAND_SLOT, OUTBOX_SLOT, RELAY, RelayEvent};
use crate::bus::mqtt::store_requests::{Page, StoreAnswer, StoreRequest};
use crate::cluster::link::Link;
use crate::cluster::notes::{FrameStage, MqttFrame, Note};
use crate::event::turn::Turn;
use calls::{Caller, Calls};
use commands::Commands;
use copies::Copies;
use frames::{Body, Frame};
use outboxes::Outboxes;
use remote_withdrawals::RemoteWithdrawals;
use service::Service;
use std::rc::Rc;
use transport::Transport;

#[derive(Debug, Default)]
pub struct Relay {
    transport: Transport,
    calls: Calls,
    copies: Copies,
    outboxes: Outboxes,
    service: Service,
    commands: Commands,
    withdrawals: RemoteWithdrawals,
    timer: Option<Nanos>,
}

impl Relay {
    /// Handles an answer of a store, and then events and timers within the budget.
    pub fn advance(
        &mut self,
        (id, answer): (ConnectionId, Option<StoreAnswer>),
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        match answer {
            Some(answer) if id.slot == COMMAND_SLOT => self.commands.on_answer(id.generation, &answer),
            Some(answer) if id.slot == OUTBOX_SLOT => {
                self.outboxes.on_answer((id.generation, answer), &mut self.calls, bus, turn);
            }
            Some(answer) => self.service.on_answer(id.generation, answer, bus, turn),
            None => {}
        }
        let mut has_more = self.step(bus, turn);
        while has_more && turn.has_budget() {
            has_more = self.step(bus, turn);
        }
        let dues = [has_more.then_some(turn.now), self.transport.due(), self.calls.due(), self.copies.due()];
        if let Some(at) = self.timer {
            bus.mqtt.timers.remove(&(at, RELAY));
        }
        self.timer = dues.into_iter().flatten().min();
        bus.mqtt.timers.extend(self.timer.map(|at| (at, RELAY)));
    }

    /// Call this on each tick, with the accounts whose store this shard leads, and a number for each stream.
    pub fn review_outboxes(&mut self, led: &[(AccountId, u64)], bus: &mut Bus, turn: &mut Turn<'_>) {
        if !led.is_empty() || !self.outboxes.is_empty() {
            bus.mqtt.relay.is_used = true;
            self.outboxes.review(led, &mut self.calls, bus, turn);
            self.advance((RELAY, None), bus, turn);
        }
    }

    /// Call this when a reload has changed the users, after `Withdrawals::on_reload`.
    pub fn on_reload(&mut self, before: &Access, bus: &mut Bus, turn: &mut Turn<'_>) {
        self.calls.have_users_changed = true;
        if bus.sinks.own == 0 && bus.sinks.links.is_enabled {
            self.withdrawals.on_reload(before, bus, turn);
        }
    }

    /// Call this on each tick.
    pub fn review_withdrawals(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        if bus.sinks.links.is_enabled && !bus.draining && self.withdrawals.review(&mut self.calls, bus, turn)
        {
            bus.mqtt.relay.is_used = true;
            self.advance((RELAY, None), bus, turn);
        }
    }

    /// Whether closing the links now would lose or delay acknowledged messages.
    pub fn is_busy(&self, bus: &mut Bus) -> bool {
        !bus.mqtt.relay.is_empty() || self.copies.is_busy(bus) || self.outboxes.is_busy(bus)
    }

    /// Sends all waiting copies at a shutdown, whatever the budget. Call this before the shard's fence, and
    /// again before its links close.
    pub fn flush(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        self.copies.stop(bus, turn);
        while self.step(bus, turn) {}
    }

    pub fn check(&self) {
        self.transport.check();
        self.calls.check();
        self.copies.check();
        self.outboxes.check();
        self.service.check();
    }

    /// Gives each part one piece of work. Returns whether any had one.
    fn step(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        let mut has_worked = !bus.mqtt.relay.is_empty();
        if let Some(event) = bus.mqtt.relay.pop() {
            self.on_event(event, bus, turn);
        }
        has_worked |= self.commands.step(bus, turn);
        has_worked |= self.copies.step(&mut self.calls, bus, turn);
        has_worked |= self.outboxes.step(&mut self.calls, bus, turn);
        has_worked |= self.withdrawals.step(&mut self.calls, bus, turn);
        has_worked |= self.calls.step(bus, turn);
        has_worked |= self.transport.step(bus, turn);
        turn.charge(MEMBER_STEPS * usize::from(has_worked));
        has_worked
    }

    fn on_event(&mut self, event: RelayEvent, bus: &mut Bus, turn: &mut Turn<'_>) {
        match event {
            RelayEvent::Request(client, account, request) => {
                self.on_request((client, account), request, bus, turn);
            }
            RelayEvent::Command(command) => self.commands.add(command, bus, turn),
            RelayEvent::LinkDown(link) => {
                self.transport.forget(link);
                self.calls.on_link_down(link, turn);
            }
            RelayEvent::Frame(frame) => {
                turn.charge(steps_of(frame.bytes.len()));
                let link = bus.sinks.links.directory.get(&frame.link).filter(|link| link.is_up.get());
                let Some(link) = link.cloned() else { return };
                let whole = match frame.stage {
                    FrameStage::Outgoing => return self.transport.queue(frame, bus, turn),
                    FrameStage::Piece => self.transport.join(&frame, bus),
                    FrameStage::Whole => Some(frame.bytes),
                };
                if let Some(whole) = whole {
                    self.on_frame((&link, frame.account), whole, bus, turn);
                }
            }
        }
    }

    /// Without a hub for its sessions, a server only stores messages and reads the retained ones.
    fn on_request(
        &mut self,
        (client, account): (ConnectionId, AccountId),
        request: StoreRequest,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        if bus.mqtt_stores().is_remote() {
            return self.calls.start((Caller::Session(client), account), request, bus, turn);
        }
        match (&request, bus.mqtt_stores().nearest_peer(account)) {
            (StoreRequest::Write { batch, record: None }, _) => {
                self.copies.add((client, account), batch, bus, turn);
            }
            (StoreRequest::ReadRetained { .. }, Some((store, _))) => {
                self.calls.start((Caller::Reader(client, store), account), request, bus, turn);
            }
            // An empty list would end a withdrawal.
            (_, None) if authors::listed_origin(&request).is_some() => {
                bus.mqtt.answer_client(client, account, request.failure(false));
            }
            (StoreRequest::ReadRetained { .. }, None) => {
                bus.mqtt.answer_client(client, account, StoreAnswer::Retained(Page::default()));
            }
            (StoreRequest::Settle(..), _) => bus.mqtt.on_settlement(client, account),
            _ => {
                calls::report_failure(account, "the account has no streams", bus, turn);
                bus.mqtt.answer_client(client, account, request.failure(true));
            }
        }
    }

    /// A frame from a gateway may have to cross one more route.
    fn on_frame(
        &mut self,
        (link, account): (&Rc<Link>, AccountId),
        bytes: Vec<u8>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        turn.charge(steps_of(bytes.len()));
        let Ok(frame) = postcard::from_bytes::<Frame>(&bytes) else { return };
        let ticket = frame.ticket;
        let next = match frame.body {
            Body::Request(..) if !link.offers_mqtt_stores() => None,
            Body::Request(store, request)
                if link.is_leaf()
                    || store == bus.mqtt_stores().name() && bus.mqtt_stores().is_local(account) =>
            {
                return self.service.start((link, account, ticket), request, bus, turn);
            }
            Body::Request(store, request) => {
                let route = bus.mqtt.peers.get(account, store).and_then(|store| store.link());
                route.filter(|route| entries::may_send(route, &request, turn)).cloned()
            }
            Body::Answer(_) if !link.leads_to_mqtt_stores() || bus.draining => None,
            Body::Answer(_) if !ticket.is_own(bus) => ticket.way_back(account, bus, turn),
            Body::Answer(answer) if ticket.shard == bus.sinks.own => {
                return self.calls.on_answer((link, account, ticket.number), answer, bus, turn);
            }
            Body::Answer(_) => {
                let whole = MqttFrame { stage: FrameStage::Whole, link: link.id, account, bytes };
                return bus.tell_shard(ticket.shard, Note::MqttFrame(whole), turn);
            }
        };
        if let Some(route) = next.filter(|next| link.is_gateway() && next.is_route()) {
            transport::send(&route, account, bytes, bus, turn);
        }
    }
}

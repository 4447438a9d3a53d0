//! Runs MQTT clients outside their input: for the answers of the store, for timers, and after their close.

use super::ShardState;
use crate::base::ids::{AccountId, ConnectionId};
use crate::budget::memory_accounting::MemoryKind;
use crate::bus::Bus;
use crate::bus::mqtt::certificates::Certificates;
use crate::bus::mqtt::store_relay::is_relay;
use crate::bus::mqtt::store_requests::{GROUP_KEY, PullEvent, Settlement, StoreAnswer, StoreRequest};
use crate::clients::Client;
use crate::clients::mqtt::{Leases, MqttClient, Orphans, Withdrawals, publish_certificates};
use crate::control::ControlCommand;
use crate::event::turn::{Turn, UNBOUNDED};

const TIMERS_PER_TURN: usize = 256;

impl ShardState {
    pub(super) fn serve_mqtt(&mut self, turn: &mut Turn<'_>) {
        for _ in 0..TIMERS_PER_TURN {
            let Some(&(_, id)) = self.bus.mqtt.timers.first().filter(|&&(at, _)| at <= turn.now) else {
                break;
            };
            self.bus.mqtt.timers.pop_first();
            self.with_mqtt_client(id, turn, |client, _, _| client.forget_timer());
            self.bus.mqtt.ready.push_back((id, None));
        }
        // These clients share half of a turn with those whose input was deferred.
        let until = self.budget.left() - (self.budget.left() / 2).max(self.budget.min_share());
        let mut left = self.bus.mqtt.ready.len();
        while left > 0
            && self.budget.left() > until
            && let Some((id, mut answer)) = self.bus.mqtt.ready.pop_front()
        {
            left -= 1;
            // A client continues once, after all deliveries of a pull.
            let is_last = left == 0 || self.bus.mqtt.ready.front().is_none_or(|&(next, _)| next != id);
            turn.allow(self.budget.share());
            if is_relay(id) {
                self.mqtt_relay.advance((id, answer.take().map(|(_, answer)| answer)), &mut self.bus, turn);
            }
            if let Some((_, answer)) = answer.take_if(|_| id == Withdrawals::CLIENT) {
                self.withdrawals.on_store_answer(answer, &mut self.bus, turn);
            }
            if let Some((account, _)) = answer.take_if(|_| id == Certificates::CLIENT) {
                publish_certificates(account, &mut self.bus, turn);
            }
            self.serve_wills(id, &mut answer, turn);
            self.with_mqtt_client(id, turn, |client, bus, turn| {
                if let Some((_, answer)) = answer.take() {
                    client.on_store_answer(answer, bus, turn);
                }
                if is_last {
                    client.advance(bus, turn);
                }
            });
            if let Some((account, StoreAnswer::Pulled(key, _, PullEvent::Message { delivery, .. }))) = answer
                && key.starts_with(GROUP_KEY)
            {
                let returned = StoreRequest::Settle(key, delivery.sequence, Settlement::Returned);
                self.bus.ask_mqtt_store(id, account, returned);
            }
            self.budget.spend(2 + turn.taken());
        }
        turn.allow(UNBOUNDED);
    }

    /// Takes the answer if it concerns a stored will or a lease.
    fn serve_wills(
        &mut self,
        id: ConnectionId,
        answer: &mut Option<(AccountId, StoreAnswer)>,
        turn: &mut Turn<'_>,
    ) {
        if let Some(id) = MqttClient::of_will_request(id)
            && let Some((_, answer)) = answer.take()
        {
            self.with_mqtt_client(id, turn, |client, bus, turn| {
                client.on_will_answer(answer, bus, turn);
                client.advance(bus, turn);
            });
        } else if let Some((account, answer)) = answer.take_if(|_| id == Leases::CLIENT) {
            if self.leases.on_store_answer(account, answer, &mut self.bus, turn) {
                self.orphans.add_account(account);
                self.adopt_orphans(turn);
            }
        } else if id == Orphans::CLIENT {
            if let Some((_, answer)) = answer.take() {
                self.orphans.on_store_answer(answer);
            }
            self.adopt_orphans(turn);
        }
    }

    fn adopt_orphans(&mut self, turn: &mut Turn<'_>) {
        if self.bus.draining || self.drain.finishing.is_some() || self.drain.leaving.is_some() {
            return;
        }
        while let Some(client) = self.orphans.next(&mut self.leases, &mut self.bus, turn) {
            let bytes = client.own_bytes();
            self.departed.clients.insert(client.sender.id, (client, bytes));
        }
    }

    pub(super) fn tick_leases(&mut self, turn: &mut Turn<'_>) {
        if self.bus.sinks.own == 0 && !self.bus.draining {
            self.leases.tick(&mut self.bus, turn);
        }
    }

    pub(super) fn tick_outboxes(&mut self, turn: &mut Turn<'_>) {
        let bus = &mut self.bus;
        let Some(bridge) = self.streams.as_ref().filter(|_| !bus.draining) else { return };
        let mut led = Vec::new();
        if !bus.mqtt.peers.is_empty() {
            turn.charge(bus.mqtt.stores.len());
            for &account in bus.mqtt.stores.iter().filter(|&&account| bus.mqtt_stores().is_local(account)) {
                let name = bus.accounts.access().account(account.0).map(|account| &account.name);
                let stream = name.and_then(|name| bridge.streams.served_mqtt_store(name));
                led.extend(stream.map(|stream| (account, stream)));
            }
        }
        self.mqtt_relay.review_outboxes(&led, bus, turn);
    }

    /// Whether a shutdown would lose a will that is being published, or leave one after a DISCONNECT.
    pub(super) fn is_settling_wills(&self, turn: &Turn<'_>) -> bool {
        self.departed.clients.values().any(|(client, _)| client.is_settling_will(turn.now))
            || self
                .clients
                .iter()
                .any(|client| matches!(client, Client::Mqtt(own) if own.is_settling_will(turn.now)))
    }

    pub(super) fn with_mqtt_client(
        &mut self,
        id: ConnectionId,
        turn: &mut Turn<'_>,
        act: impl FnOnce(&mut MqttClient, &mut Bus, &mut Turn<'_>),
    ) {
        if let Some(Client::Mqtt(client)) = self.clients.get_mut(id) {
            act(client, &mut self.bus, turn);
            return client.end_will_review(turn);
        }
        let Some((client, _)) = self.departed.clients.get_mut(&id) else { return };
        act(client, &mut self.bus, turn);
        client.end_will_review(turn);
        if client.is_finished() {
            let (mut client, bytes) = self.departed.clients.remove(&id).expect("the client has departed");
            self.departed.delayed.remove((client.sender.account, bytes, id));
            self.bus.sinks.memory.subtract(MemoryKind::Connections, client.own_bytes());
            client.release(&mut self.bus);
            self.orphans.on_finished(id, &mut self.bus);
        }
    }

    /// Applies a change of a grant to the delayed will of its closed connection.
    pub(super) fn apply_to_delayed_will(&mut self, command: &ControlCommand, turn: &mut Turn<'_>) {
        match *command {
            ControlCommand::Amend(id, ref grant) => {
                self.with_mqtt_client(id, turn, |client, bus, turn| client.amend_will(grant, bus, turn));
            }
            ControlCommand::Dismiss(id, reason) => {
                self.with_mqtt_client(id, turn, |client, bus, _| client.dismiss_will(reason, bus));
            }
            _ => {}
        }
    }

    /// Recounts the totals of all MQTT clients.
    pub(super) fn check_mqtt(&self) {
        self.mqtt_relay.check();
        let connected = || {
            self.clients
                .iter()
                .filter_map(|client| if let Client::Mqtt(client) = client { Some(client) } else { None })
        };
        let departed = || self.departed.clients.values();
        let clients = connected().chain(departed().map(|(client, _)| client));
        let pending_bytes: usize = clients.map(|client| client.check(&self.bus)).sum();
        assert_eq!(self.bus.mqtt.pending_bytes, pending_bytes, "bytes that wait for the MQTT store");
        assert_eq!(self.bus.mqtt.connections, connected().count() as u64, "MQTT connections");
        self.departed.check();
    }

    /// Keeps a client whose connection is gone for as long as it has work.
    pub(super) fn keep_departed(&mut self, mut client: Box<MqttClient>, turn: &mut Turn<'_>) {
        self.bus.mqtt.connections -= 1;
        if client.is_finished() {
            return client.release(&mut self.bus);
        }
        let bytes = client.own_bytes();
        self.bus.sinks.memory.add(MemoryKind::Connections, bytes);
        if client.has_delayed_will(turn.now) {
            self.departed.delayed.add((client.sender.account, bytes, client.sender.id));
        }
        self.departed.clients.insert(client.sender.id, (client, bytes));
        let bytes_max = self.bus.limits().memory_bytes_max / 8;
        while let Some((account, _, id)) = self.departed.delayed.take_excess(bytes_max) {
            turn.charge(4);
            self.with_mqtt_client(id, turn, |client, bus, _| client.hurry_will(bus));
            let name = self.bus.accounts.name(account);
            let line = || format!("MQTT wills of account {name:?} skip their delay: raise memory_bytes_max");
            self.bus.incidents.warn(line, turn);
        }
    }
}

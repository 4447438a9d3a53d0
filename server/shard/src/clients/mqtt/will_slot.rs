//! Keeps a connection's will in the store, so that it outlasts the server.
//!
//! A client id has one slot there. A login fills or empties it before its CONNACK, and each change names the
//! slot's sequence. So no will is published after a later login. These requests run beside the session's.

use super::client::{MqttClient, Phase};
use super::pipeline::{Batch, EXPECTED_SEQUENCE};
use super::record::will_key;
use super::state::Step;
use super::will_record::WillRecord;
use super::will_state::{Content, Request, WillSlot};
use crate::base::ids::{ConnectionId, Nanos};
use crate::base::random::stable_hash;
use crate::budget::steps::steps_of;
use crate::bus::Bus;
use crate::bus::mqtt::store_requests::{Failure, StoreAnswer, StoreRequest};
use crate::event::turn::Turn;
use ringbolt_protocol::mqtt::{Reason, Violation};
use ringbolt_streams::mqtt_protocol::{GROWS, RECORDS};
use std::ops::Range;

/// Marks the connection's id in a request for its will. No shard has so many connections.
pub(super) const REQUEST_MARK: u32 = 1 << 30;
/// A login that takes longer may have been given up by its device.
const SLOW_LOGIN_NANOS: u64 = 2_000_000_000;

impl MqttClient {
    /// The client for whose will a request was made under this id.
    pub fn of_will_request(id: ConnectionId) -> Option<ConnectionId> {
        (id.slot / REQUEST_MARK == 1).then_some(ConnectionId { slot: id.slot % REQUEST_MARK, ..id })
    }

    pub(super) fn ask_for_will(&self, request: StoreRequest, bus: &mut Bus) {
        let id = ConnectionId { slot: self.sender.id.slot | REQUEST_MARK, ..self.sender.id };
        bus.ask_mqtt_store(id, self.sender.account, request);
    }

    /// `may_exist` is false for a client id that the server has assigned.
    pub(super) fn open_will_slot(&mut self, may_exist: bool, bus: &Bus) {
        let account = self.sender.account;
        let may_be_filled = may_exist && bus.mqtt_stores().may_exist(account);
        if may_be_filled || self.will.is_some() && bus.mqtt_stores().may_store(account) {
            let content = if may_be_filled { Content::Unknown } else { Content::Empty };
            self.will_slot = Some(Box::new(WillSlot { content, ..WillSlot::default() }));
        }
    }

    /// Whether the CONNACK must wait for the slot.
    pub(super) fn awaits_will_slot(&self, bus: &Bus, now: Nanos) -> bool {
        let Some(slot) = &self.will_slot else { return false };
        let is_settled = match slot.content {
            Content::Unknown | Content::Earlier => false,
            Content::Empty => self.will.is_none() || slot.is_refused,
            Content::Own => true,
        };
        !is_settled && self.awaits_will_slot_until(bus).is_none_or(|until| now < until)
    }

    /// A login that no earlier will can harm does not depend on the store.
    fn awaits_will_slot_until(&self, bus: &Bus) -> Option<Nanos> {
        let account = self.sender.account;
        let may_have_store = bus.mqtt.stores.contains(&account) || bus.mqtt_stores().is_remote();
        let is_first = self.login.as_ref()?.is_id_assigned || !may_have_store;
        is_first.then_some(Nanos(self.claimed_at.0 + SLOW_LOGIN_NANOS))
    }

    /// Whether a closed client waits for the store to publish or delete its will.
    pub fn is_settling_will(&self, now: Nanos) -> bool {
        self.phase == Phase::Closed && self.will_slot.is_some() && !self.has_delayed_will(now)
    }

    pub fn has_delayed_will(&self, now: Nanos) -> bool {
        self.will.as_ref().is_some_and(|will| will.due > Some(now))
    }

    pub(super) fn advance_will_slot(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        let Some(slot) = self.will_slot.as_deref_mut() else { return };
        if self.phase == Phase::Online {
            slot.earlier = Vec::new();
        }
        // During shutdown the will would reach nobody, so it is left to the next run or to another node.
        if slot.request.is_none() && slot.publication.is_none() && !bus.draining {
            self.change_will_slot(bus, turn);
        }
        if self.will_slot.is_none() {
            self.publish_due_will(bus, turn);
        } else if let Some(until) = self.awaits_will_slot_until(bus).filter(|&until| until > turn.now) {
            self.retry_at = self.retry_at.or(Some(until));
        }
    }

    fn change_will_slot(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        let slot = self.will_slot.as_deref().expect("the client has a slot");
        let is_closed = self.phase == Phase::Closed;
        let is_due = is_closed && self.will.as_ref().is_some_and(|will| will.due.is_none());
        let wants_filling = self.will.is_some() && !slot.is_refused;
        let request = match slot.content {
            Content::Unknown => Request::Read,
            Content::Own if is_due => return self.start_will_publication(bus, turn),
            Content::Own | Content::Empty if is_closed && !slot.earlier.is_empty() => Request::PutBack,
            Content::Own if !wants_filling => Request::Empty,
            Content::Own if slot.is_outdated => Request::Fill,
            Content::Own if slot.lapses != bus.mqtt.lease_history(self.sender.account).lapses => {
                Request::Read
            }
            Content::Own => return,
            _ if is_closed => return self.will_slot = None,
            // An earlier connection that is alive publishes its will first.
            _ if self.awaits_answers_until().is_some() => return,
            _ if wants_filling => Request::Fill,
            Content::Earlier => Request::Empty,
            Content::Empty if slot.earlier.is_empty() => return self.will_slot = None,
            Content::Empty => return,
        };
        let store_request = match request {
            Request::Read => StoreRequest::ReadRecord(will_key(&self.client_id)),
            _ => self.will_slot_write(slot, request, bus, turn),
        };
        self.ask_for_will(store_request, bus);
        let slot = self.will_slot.as_deref_mut().expect("the client has a slot");
        slot.request = Some(request);
        slot.is_outdated &= request != Request::Fill;
        slot.lapses = bus.mqtt.lease_history(self.sender.account).lapses;
    }

    fn will_slot_write(
        &self,
        slot: &WillSlot,
        request: Request,
        bus: &Bus,
        turn: &mut Turn<'_>,
    ) -> StoreRequest {
        let mut batch = Batch::default();
        let mut headers = format!("{EXPECTED_SEQUENCE}: {}\r\n", slot.sequence);
        let mut bytes = Vec::new();
        if let Some(will) = self.will.as_ref().filter(|_| request == Request::Fill) {
            batch.renew(bus.mqtt_stores().own_lease(self.sender.account));
            bytes = self.encode_will(will, bus);
            if bytes.len() > slot.earlier.len() {
                headers.extend([GROWS, ": 1\r\n"]);
            }
        } else if request == Request::PutBack
            && let Some(mut earlier) = WillRecord::decode(&slot.earlier)
        {
            // Its own lease may be gone. Logins that fail together share one that nobody renews.
            earlier.lease.run = stable_hash(turn.now.0 / SLOW_LOGIN_NANOS, b"failed login");
            batch.renew(earlier.lease);
            bytes = earlier.encoded();
        }
        turn.charge(8 + steps_of(bytes.len()));
        let key = will_key(&self.client_id);
        batch.replace((RECORDS, &key), &headers, 0, &bytes);
        StoreRequest::Write { batch: batch.bytes, record: Some((key, bytes)) }
    }

    pub fn on_will_answer(&mut self, answer: StoreAnswer, bus: &mut Bus, turn: &mut Turn<'_>) {
        let Some(slot) = self.will_slot.as_deref_mut() else { return };
        let Some(request) = slot.request.take() else {
            return self.on_publication_answer(answer, bus, turn);
        };
        let is_closed = self.phase == Phase::Closed;
        match (answer, request) {
            (StoreAnswer::Record(sequence, bytes), _) => self.on_will_read(sequence, bytes, bus, turn),
            (StoreAnswer::Written(_), Request::PutBack) => self.will_slot = None,
            (StoreAnswer::Written(sequence), _) => {
                slot.sequence = sequence;
                slot.has_been_own = request == Request::Fill;
                slot.content = if slot.has_been_own { Content::Own } else { Content::Empty };
            }
            (StoreAnswer::Failed(Failure { is_refusal, .. }), Request::Fill) => {
                slot.is_refused = true;
                if !is_refusal {
                    slot.content = Content::Unknown;
                }
                let text = "the will is not stored, and is lost if this server stops";
                self.report(|| text.to_owned(), bus, turn);
            }
            (StoreAnswer::Failed(Failure { is_refusal: true, .. }), _) => self.will_slot = None,
            // Failed logins must not pile up while the store is away.
            (StoreAnswer::Failed(_), _) if is_closed && self.login.is_some() => self.will_slot = None,
            _ => slot.content = Content::Unknown,
        }
    }

    fn on_will_read(&mut self, sequence: u64, bytes: Vec<u8>, bus: &mut Bus, turn: &mut Turn<'_>) {
        turn.charge(4 + steps_of(bytes.len()));
        let slot = self.will_slot.as_deref_mut().expect("the client has a slot");
        let token = WillRecord::decode(&bytes).map(|record| record.token);
        slot.sequence = sequence;
        if token == Some(self.claim_token) {
            slot.content = Content::Own;
            slot.has_been_own = true;
            return;
        }
        // The next login of this shard then counts as later, whatever the clocks say.
        bus.mqtt.note_claim_token(token.unwrap_or(0));
        let is_overtaken =
            token > Some(self.claim_token) && turn.now.since(self.claimed_at) > SLOW_LOGIN_NANOS;
        if slot.has_been_own || is_overtaken {
            return self.lose_will_slot(bus, turn);
        }
        slot.content = if bytes.is_empty() { Content::Empty } else { Content::Earlier };
        slot.earlier = bytes;
    }

    /// Closes the connection, so that a device that others take for dead announces itself again.
    fn lose_will_slot(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        self.will = None;
        self.will_slot = None;
        let text = "the stored will was published, replaced or deleted";
        self.refuse(Violation::new(Reason::UNAVAILABLE, text), bus, turn);
    }

    /// Call this when the store was deleted.
    pub(super) fn on_will_deleted(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        if self.will_slot.as_ref().is_some_and(|slot| slot.publication.is_none()) {
            self.lose_will_slot(bus, turn);
        }
    }

    /// Keeps the retained messages of these steps older than the lease. A newer one would pass for that of a
    /// later connection, and keep the will from being published.
    pub(super) fn renew_lease_after(&self, steps: Range<usize>, batch: &mut Batch, bus: &Bus) {
        let is_retained = |step: &Step| matches!(step, Step::Publish(message) if message.is_retained);
        if self.will_slot.is_some()
            && self.will.as_ref().is_some_and(|will| will.retain)
            && self.pipeline.steps.range(steps).any(is_retained)
        {
            batch.renew(bus.mqtt_stores().own_lease(self.sender.account));
        }
    }
}

//! Takes the answers of the store, and does whatever a client's state allows.

use super::client::{MqttClient, Phase};
use super::refusals::REFUSED;
use super::state::{ChangeStage, Defining};
use crate::base::ids::Nanos;
use crate::budget::memory_accounting::MemoryKind;
use crate::bus::Bus;
use crate::bus::mqtt::store_access::NO_STORE;
use crate::bus::mqtt::store_requests::{FailedRequest, Failure, GROUP_KEY, StoreAnswer};
use crate::event::turn::Turn;
use ringbolt_protocol::mqtt::{Reason, Violation};

const UNAVAILABLE: Violation =
    Violation::new(Reason::UNAVAILABLE, "the store of sessions and messages does not answer");

impl MqttClient {
    pub fn on_store_answer(&mut self, answer: StoreAnswer, bus: &mut Bus, turn: &mut Turn<'_>) {
        match answer {
            StoreAnswer::Written(sequence) => self.on_written(sequence, bus, turn),
            StoreAnswer::Conflict => self.on_conflict(bus, turn),
            StoreAnswer::Record(sequence, bytes) if self.phase == Phase::Reading => {
                if let Err(violation) = self.on_record(sequence, &bytes, bus, turn) {
                    self.refuse(violation, bus, turn);
                }
            }
            StoreAnswer::Record(..) => {}
            StoreAnswer::Retained(page) => self.replays.on_page(page),
            StoreAnswer::Defined => self.on_defined(),
            StoreAnswer::Missing(key) if key.starts_with(GROUP_KEY) => {
                for member in self.members.iter_mut().filter(|member| member.key == key) {
                    (member.is_defined, member.pull) = (false, None);
                }
            }
            // A pull may have met the deletion of a consumer that the session no longer needs.
            StoreAnswer::Missing(_) => match self.session.as_mut() {
                Some(session) if session.has_queued => self.on_queue_missing(bus, turn),
                Some(session) => {
                    session.queue.restart();
                    session.defined = None;
                }
                None => {}
            },
            StoreAnswer::Undefined => {
                self.defining = None;
                self.on_queue_missing(bus, turn);
            }
            StoreAnswer::Pulled(key, serial, event) if key.starts_with(GROUP_KEY) => {
                self.on_group_event(key, serial, event, bus, turn);
            }
            StoreAnswer::Pulled(_, serial, event) => {
                if let Some(session) = &mut self.session {
                    session.on_pulled(serial, event, turn.now);
                }
            }
            StoreAnswer::Deleted => self.on_store_deleted(bus, turn),
            StoreAnswer::Failed(failure) => self.on_failure(failure, bus, turn),
        }
    }

    fn on_defined(&mut self) {
        match (self.defining.take(), &mut self.session) {
            (Some(Defining::Session(patterns)), Some(session)) => {
                if patterns.is_empty() {
                    session.queue.restart();
                }
                session.defined = Some(patterns);
            }
            (Some(Defining::Member(number)), _) => {
                self.members
                    .iter_mut()
                    .filter(|member| member.number == number)
                    .for_each(|member| member.is_defined = true);
            }
            _ => {}
        }
    }

    fn on_failure(&mut self, Failure { request, is_refusal }: Failure, bus: &mut Bus, turn: &mut Turn<'_>) {
        let is_resuming =
            self.phase == Phase::Claiming && self.login.as_ref().is_some_and(|login| login.has_session);
        match request {
            // Only a session that resumes can empty a full store.
            FailedRequest::Write if is_refusal && is_resuming => return self.pipeline.writing = None,
            FailedRequest::Write if is_refusal && self.outlasts_refusal() => {
                return self.set_write_aside(turn);
            }
            FailedRequest::Write => self.abandon_steps(bus),
            FailedRequest::Define => self.defining = None,
            FailedRequest::Read => {}
        }
        if let Some(session) = self.session.as_mut().filter(|_| request != FailedRequest::Read) {
            session.is_lost = true;
        }
        let (stores, account) = (bus.mqtt_stores(), self.sender.account);
        let violation = if is_refusal {
            REFUSED
        } else if stores.awaits_peer(account) && stores.nearest_peer(account).is_none() {
            Violation::new(Reason::UNAVAILABLE, NO_STORE)
        } else {
            UNAVAILABLE
        };
        self.refuse(violation, bus, turn);
    }

    /// Whether the store has all changes of the session and its consumers.
    pub(super) fn is_stored(&self) -> bool {
        self.pipeline.writing.is_none()
            && self.defining.is_none()
            && self.members.iter().all(|member| member.is_defined)
            && self.session.as_ref().is_none_or(|own| own.is_lost || !own.is_dirty && !own.needs_definition())
    }

    /// Call this after any input, answer or timer.
    pub fn advance(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        if self.phase == Phase::Connecting {
            return self.recount(bus);
        }
        if !bus.accounts.has(self.sender.account) {
            self.will_slot = None;
            (self.will, self.session, self.defining, self.members) = (None, None, None, Vec::new());
            self.answer_successor(bus, turn);
            return self.discard_steps(bus);
        }
        self.retry_at = None;
        self.run_timers(bus, turn);
        self.review_refusal(bus, turn);
        let mut has_more = self.run_steps(bus, turn);
        self.advance_will_slot(bus, turn);
        let is_open = bus.sinks.delivery.is_open(self.sender.id);
        if is_open {
            self.greet(bus, turn);
            self.advance_change(bus, turn);
        }
        if is_open && self.phase == Phase::Online {
            has_more |= self.send_messages(bus, turn);
        }
        // A connection that is closing is told of its close first.
        if is_open || self.phase == Phase::Closed {
            self.store(bus, turn);
        }
        if self.successor.is_some() && self.phase == Phase::Closed && self.has_published_all() {
            self.answer_successor(bus, turn);
        }
        let is_loading = matches!(self.phase, Phase::Reading | Phase::Claiming);
        self.set_paused(
            is_open && (is_loading || self.change.is_some() || self.is_pipeline_full(bus)),
            bus,
            turn,
        );
        if has_more || self.pipeline.done > 0 && self.retry_at.is_none() {
            self.wake(bus);
        }
        self.set_timer(self.next_due(bus), bus);
        self.recount(bus);
    }

    fn run_timers(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        self.publish_due_will(bus, turn);
        self.expire_claim(turn.now);
        bus.sinks.delivery.resend_due(self.sender.id, turn);
        if self.refresh_due(bus).is_some_and(|at| at <= turn.now)
            && let Some(session) = &mut self.session
        {
            (session.is_dirty, session.has_new_lifetime, session.refresh_at) = (true, true, Nanos(u64::MAX));
        }
        if self.login_deadline(bus).is_some_and(|at| at <= turn.now) {
            self.refuse(UNAVAILABLE, bus, turn);
        }
    }

    /// Returns whether the budget may have left work undone.
    fn send_messages(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        let id = self.sender.id;
        let is_changing = self
            .change
            .as_ref()
            .is_some_and(|change| change.stage != ChangeStage::Waiting || !change.reasons.is_empty());
        let has_others = !self.replays.all.is_empty() || !self.members.is_empty();
        let mut may_send = self.session.is_some() || has_others;
        // A client whose user was removed would drop all messages as denied until it is disconnected.
        if may_send && !is_changing && self.sender.may_stay(bus) {
            let awaits_client = self.send_queued(bus, turn);
            may_send = has_others || !awaits_client;
            while self.send_retained(bus, turn) {
                self.send_queued(bus, turn);
            }
            self.serve_groups(bus, turn);
        }
        let is_holding = is_changing || self.is_replaying();
        bus.sinks.delivery.change_mqtt(id, |output| output.is_holding = is_holding);
        bus.sinks.delivery.send_waiting(id, turn) || !turn.has_budget() && (may_send || self.change.is_some())
    }

    fn store(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        if self.defining.is_none() && self.pipeline.writing.is_none() {
            self.define_queue(bus);
        }
        if self.defining.is_none() {
            self.define_group(bus);
        }
        self.start_write(bus, turn);
        self.pull_queued(bus, turn);
    }

    pub(super) fn set_paused(&mut self, is_paused: bool, bus: &mut Bus, turn: &mut Turn<'_>) {
        match (std::mem::replace(&mut self.is_paused, is_paused), is_paused) {
            (false, true) => bus.sinks.delivery.pause_and_yield(self.sender.id, turn),
            (true, false) => bus.sinks.delivery.resume(self.sender.id, turn),
            _ => {}
        }
    }

    fn login_deadline(&self, bus: &Bus) -> Option<Nanos> {
        let is_loading = matches!(self.phase, Phase::Reading | Phase::Claiming)
            && bus.sinks.delivery.is_open(self.sender.id);
        // The store's own timeout, which has the better message, comes first.
        is_loading.then(|| Nanos(self.claimed_at.0 + 2 * bus.limits().mqtt.store_timeout_nanos))
    }

    fn next_due(&self, bus: &Bus) -> Option<Nanos> {
        let session =
            self.session.as_deref().filter(|session| self.phase != Phase::Closed && !session.is_lost);
        let dues = [
            self.retry_at,
            self.pipeline.refusal.as_ref().map(|refusal| refusal.retry_at),
            self.will.as_ref().and_then(|will| will.due).filter(|_| self.phase == Phase::Closed),
            self.login_deadline(bus),
            self.awaits_answers_until(),
            bus.sinks.delivery.next_resend(self.sender.id),
            session.and_then(|_| self.refresh_due(bus)),
            session.filter(|session| !session.wanted.is_empty()).and_then(|session| session.queue.retry_at),
        ];
        let members = self.members.iter().filter(|_| self.change.is_none()).filter_map(|member| member.due());
        dues.into_iter().flatten().chain(members).min()
    }

    pub(super) fn set_timer(&mut self, due: Option<Nanos>, bus: &mut Bus) {
        let id = self.sender.id;
        if let Some(before) = self.timer.filter(|_| self.timer != due) {
            bus.mqtt.timers.remove(&(before, id));
        }
        if self.timer != due {
            bus.mqtt.timers.extend(due.map(|at| (at, id)));
        }
        self.timer = due;
    }

    /// Call this when the bus has removed the client's timer.
    pub fn forget_timer(&mut self) {
        self.timer = None;
    }

    /// Accounts for the memory that the client's state takes now.
    fn recount(&mut self, bus: &mut Bus) {
        let will = self
            .will
            .as_ref()
            .map_or(0, |will| 128 + will.topic.len() + will.properties.len() + will.payload.len());
        let will = will + self.will_slot.as_ref().map_or(0, |slot| slot.bytes());
        let session = self.session.as_deref().map_or(0, |own| {
            let entries = own.queue.open.len() + 2 * own.record.released.len();
            size_of_val(own) + 2 * self.client_id.len() + own.bytes + own.queue.inbox.bytes + 32 * entries
        });
        let change =
            self.change.iter().flat_map(|change| &change.entries).map(|(text, ..)| 160 + 3 * text.len());
        let members = self
            .members
            .iter()
            .map(|own| 512 + 2 * own.filter.pattern.len() + own.inbox.bytes + 16 * own.open.len());
        let aliases = self.aliases.iter().map(|topic| 16 + topic.len());
        let replays = self.replays.page.bytes + 256 * self.replays.all.len();
        let bytes =
            self.client_id.len() + self.received.bytes() + self.pipeline.bytes + will + session + replays;
        let bytes = bytes + change.chain(members).chain(aliases).sum::<usize>();
        bus.sinks.memory.add(MemoryKind::Connections, bytes);
        bus.sinks.memory.subtract(MemoryKind::Connections, std::mem::replace(&mut self.counted_bytes, bytes));
    }
}

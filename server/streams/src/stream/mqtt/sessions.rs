//! Changes, keeps and limits the consumers of sessions.

use std::task::{Poll, ready};

use ringbolt_protocol::decimal;
use serde_json::json;

use super::ceiling::Ceiling;
use super::lengths::waiting;
use super::losses::Owner;
use super::overflow::Overflow;
use crate::api::requests::{Call, Request};
use crate::api::subjects::Verb;
use crate::base::codes;
use crate::base::error::{Error, Result};
use crate::base::mqtt_protocol::{self, KEEPER, QUEUED_MAX, RECORD_SEQUENCE, RECORDS};
use crate::base::scheduler::earliest;
use crate::context::turn::Turn;
use crate::machine::command::Outcome;
use crate::stream::conditions::Conditions;
use crate::stream::state::Stream;
use crate::stream::waiters::Waiter;

impl Stream {
    /// Whether the first call is the server's own change of a session's consumer. It needs no info in its
    /// answer.
    pub fn is_session_call(&self, turn: &Turn<'_>) -> bool {
        let Call { verb, kind, reply, .. } = self.first_call();
        self.machine.traits.has_sessions
            && matches!(verb, Verb::Define | Verb::Dismiss)
            && (kind.is_empty() || mqtt_protocol::is_inbox(&reply.subject) && turn.is_internal(reply.client))
    }

    /// Takes the first call, which is a session call, as the waiter of its command.
    pub fn take_session_call(&mut self) -> Waiter {
        let call = Box::new(Call { payload: Vec::new(), ..self.take_call() });
        Waiter::Session { is_new: self.machine.consumers.find(&call.rest).is_none(), call }
    }

    pub fn on_session_outcome(&mut self, call: &Call, is_new: bool, outcome: Outcome, turn: &mut Turn<'_>) {
        let mut result = Ok(json!({ "success": true }));
        match outcome {
            Outcome::Refused(error) => result = Err(error),
            Outcome::Defined(key) if is_new => self.advise_new_consumer(key, turn),
            Outcome::Dismissed(mut consumer) => self.on_consumer_deleted(&mut consumer, turn),
            _ => self.releases.restart_sweep(),
        }
        if !call.kind.is_empty() {
            call.answer(result, turn);
        }
    }

    /// Refuses the first call if it changes a session's consumer for a connection that has lost the session.
    pub fn check_record_sequence(&self, request: &Request, turn: &mut Turn<'_>) -> Poll<Result<()>> {
        let call = self.first_call();
        let expected = match request {
            Request::Define(define) => {
                define.config.metadata.get(RECORD_SEQUENCE).and_then(|text| text.parse().ok())
            }
            Request::Dismiss => decimal::parse(&call.payload, 19),
            _ => None,
        };
        let Some(expected) = expected else { return Poll::Ready(Ok(())) };
        let subject = format!("{RECORDS}{}", call.rest);
        let last = ready!(self.machine.messages.last_of(&subject, &mut turn.budget)).unwrap_or(0);
        Poll::Ready(Error::new(codes::WRONG_SEQUENCE, "wrong last sequence").when(last != expected))
    }

    /// Whether a consumer stays although it has been inactive for its threshold.
    pub fn keeps_session_consumer(&mut self, key: usize, turn: &mut Turn<'_>) -> bool {
        let consumer = &self.machine.consumers.all[key];
        let queued = waiting(consumer);
        if !consumer.config.metadata.contains_key(QUEUED_MAX) {
            // Even an empty outbox is the only record of a region that was discovered.
            return consumer.config.is_outbox();
        }
        let subjects = &self.machine.messages.subjects;
        if !subjects.is_sorted() {
            return true;
        }
        let name = &consumer.config.name;
        turn.budget.charge(16);
        let prefix = format!("{RECORDS}{name}");
        let has_record =
            subjects.sorted_from(&prefix).next().is_some_and(|(_, first)| first.starts_with(&prefix));
        if !has_record || queued <= turn.host.mqtt_queue_limits().messages_max {
            return has_record;
        }
        let queue = match Owner::of(key, &mut self.machine, &mut turn.budget) {
            Poll::Ready(owner) => owner,
            Poll::Pending => Owner::anonymous(key, &self.machine),
        };
        turn.host.count_mqtt_drops(queued);
        turn.host.log(true, format_args!("{queue} is deleted with {queued} messages: see mqtt_queued_max"));
        false
    }

    /// The longest queue and the thousandths of the queues' share in use, while that is nearly full.
    pub fn longest_queue(&self) -> Option<(&Owner, u64)> {
        self.sessions.as_ref().filter(|_| self.is_serving())?.overflow.longest()
    }

    /// Keeps the queues within their share of the space. Returns when to run again.
    #[inline(never)]
    pub fn limit_queues(&mut self, conditions: Conditions, turn: &mut Turn<'_>) -> Option<u64> {
        // Any client can create a stream with this name, but the server stores nothing without the keeper.
        let is_in_charge = self.is_serving()
            && !self.is_read_only
            && !self.machine.is_restoring
            && !self.machine.is_deleted
            && !conditions.is_disk_full
            && !turn.common.is_shutting_down
            && self.machine.consumers.find(KEEPER).is_some();
        let Stream { sessions, machine, log, .. } = self;
        let sessions = sessions.as_deref_mut()?;
        let mut has_more = false;
        if is_in_charge {
            sessions.ceiling.review(machine.messages.bytes, conditions.space.permitted);
            has_more = sessions.overflow.work(conditions.space, machine, log, &mut sessions.losses, turn);
        } else {
            sessions.ceiling = Ceiling::default();
            sessions.overflow = Overflow::default();
        }
        earliest([has_more.then_some(0), sessions.losses.log(machine, turn)])
    }
}

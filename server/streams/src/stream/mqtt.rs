//! What the stream of MQTT state does beyond others: it takes whole batches, and keeps the consumers of
//! sessions. See [`crate::base::mqtt_protocol`].

use super::state::Stream;
use super::waiters::{Committer, Waiter};
use crate::api::requests::Request;
use crate::base::error::{Error, Result};
use crate::base::json;
use crate::base::mqtt_protocol::{
    BATCH, BATCH_HEADERS, KEEPER, QUEUED_MAX, RECORD_SEQUENCE, RECORDS, STREAM,
};
use crate::context::input::Input;
use crate::context::turn::Turn;
use crate::machine::command::{Command, Message};
use ringbolt_protocol::decimal;
use std::task::{Poll, ready};

impl Stream {
    pub fn is_mqtt(&self) -> bool {
        self.machine.config.name == STREAM
    }

    /// Whether the server has packed a publish's payload. Any client can create a stream with this name and
    /// subject. The server also publishes outcomes and dead letters for clients, but never with these
    /// headers.
    pub(super) fn is_packed_batch(&self, input: &Input<'_>, turn: &Turn<'_>) -> bool {
        input.subject == BATCH
            && input.headers == BATCH_HEADERS
            && self.is_mqtt()
            && turn.is_internal(input.client)
    }

    /// Whether a publish is a batch that a full store takes. Deleting a retained message that does not exist
    /// would only add a marker, under a subject of the client's choice.
    pub fn is_mqtt_upkeep(&self, input: &Input<'_>, turn: &Turn<'_>) -> bool {
        let is_upkeep = |message: Message<'_>| {
            self.machine.is_mqtt_upkeep(message)
                && (message.subject.starts_with(RECORDS)
                    || self.machine.messages.subjects.number(message.subject).is_some())
        };
        self.is_packed_batch(input, turn)
            && std::iter::successors(Message::take(input.payload), |(_, rest)| Message::take(rest))
                .all(|(message, _)| is_upkeep(message))
    }

    pub(super) fn publish_packed(
        &mut self,
        input: &Input<'_>,
        admitted: Result<Message<'_>>,
        turn: &mut Turn<'_>,
    ) {
        let reply = self.reply_to(input);
        // Without that consumer, the stream would acknowledge a record and drop it.
        let has_keeper =
            Error::new(10014, "consumer not found").when(self.machine.consumers.find(KEEPER).is_none());
        match admitted.and(has_keeper) {
            Ok(()) => {
                let waiter = Waiter::Committer(Box::new(Committer { reply, id: String::new(), count: 0 }));
                turn.budget.charge_bytes(input.payload.len());
                self.log.propose(turn.clock.unix, &Command::Batch(input.payload.into()), waiter);
            }
            Err(error) => self.confirm(&reply, 0, &Err(error), turn),
        }
    }

    /// Refuses the first call if it changes a session's consumer for a connection that has lost the session.
    pub(super) fn check_record_sequence(&self, turn: &mut Turn<'_>) -> Poll<Result<()>> {
        let call = self.first_call();
        turn.budget.charge(json::steps(call.payload.len()));
        let expected = match call.read(turn.common) {
            Ok(Request::Define(define)) => {
                define.config.metadata.get(RECORD_SEQUENCE).and_then(|text| text.parse().ok())
            }
            Ok(Request::Dismiss) => decimal::parse(&call.payload, 19),
            _ => None,
        };
        let Some(expected) = expected else { return Poll::Ready(Ok(())) };
        let subject = format!("{RECORDS}{}", call.rest);
        let last = ready!(self.machine.messages.last_of(&subject, &mut turn.budget)).unwrap_or(0);
        Poll::Ready(Error::new(10071, "wrong last sequence").when(last != expected))
    }

    /// Whether a consumer stays although it has been inactive for its threshold.
    pub(super) fn keeps_mqtt_consumer(&self, key: usize, turn: &mut Turn<'_>) -> bool {
        let consumer = &self.machine.consumers.all[key];
        let Some(queued_max) = consumer.config.metadata.get(QUEUED_MAX).filter(|_| self.is_mqtt()) else {
            return false;
        };
        let Some(subjects) = self.machine.messages.subjects.sorted() else { return true };
        let name = &consumer.config.name;
        turn.budget.charge(16);
        let has_record = subjects.starting_with(&format!("{RECORDS}{name}")).next().is_some();
        let queued = consumer.backlog.count() + consumer.progress.pending.len() as u64;
        let is_over = queued_max.parse().is_ok_and(|most| queued > most);
        if has_record && is_over {
            let account = self.account();
            let what = format!("the MQTT queue {name} of account {account:?} is deleted");
            turn.host
                .log(true, format_args!("{what}: it has over {queued_max} messages: see mqtt_queued_max"));
        }
        has_record && !is_over
    }
}

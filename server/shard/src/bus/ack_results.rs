//! Publishes the results of jobs in ack groups. `message::result_address` says where they may go.

use super::Bus;
use super::tracing::recording::Rewritten;
use crate::ack_groups::acks::AckSender;
use crate::base::ids::{ConnectionId, PublisherId};
use crate::base::reserved;
use crate::budget::steps::{MEMBER_STEPS, steps_of, steps_of_rules, steps_of_text};
use crate::event::turn::Turn;
use crate::message::dead_letter_reason::DeadLetterReason;
use crate::message::result_address::{NO_RESULT_HEADERS, ResultAddress, has_result_headers};
use crate::message::retained::{Task, TaskId};
use crate::message::{HeaderOptions, Message, Payload, Publication};
use ringbolt_protocol::headers::{self, CLASS, DELIVERIES, ERROR, REASON};
use ringbolt_protocol::subject::Subject;
use ringbolt_streams::without_headers;
use smallvec::SmallVec;

/// Headers that are not passed on. Some client libraries copy a request's headers into its response.
const JOB_HEADERS: [&str; 4] =
    ["Ringbolt-Ack:", "Ringbolt-Result:", "Ringbolt-Deadline:", "Ringbolt-Unroutable:"];

impl Bus {
    /// Publishes a member's result and acknowledges its job. `result.reply` gets the confirmation. If the
    /// member may not respond, the job stays unacknowledged and the error is the subject.
    #[cold]
    pub fn submit_result(
        &mut self,
        id: TaskId,
        sender: AckSender<'_>,
        result: &Publication<'_>,
        turn: &mut Turn<'_>,
    ) -> Result<(), Box<str>> {
        let ack_groups = &mut self.sinks.ack_groups;
        let address = match ack_groups.acknowledgeable(id, sender) {
            Some(task) => task.result_address(),
            None => ack_groups.acknowledgeable_move(id, sender).and_then(|moved| moved.result.clone()),
        };
        if let Some(address) = address {
            let is_denied = sender.2.is_some_and(|permissions| {
                turn.charge(steps_of_rules(permissions.publish.count(), address.subject.len()));
                permissions.responses.is_none() && !permissions.may_publish(&address.subject)
            });
            if is_denied && !address.is_named {
                return Err(address.subject);
            }
            if !self.take_result(id, result, turn) {
                return Ok(());
            }
        }
        self.sinks.acknowledge(sender, id, b"", result.reply, turn);
        Ok(())
    }

    /// Publishes the result of a job that is about to end, or sends it after a job that has moved. Only the
    /// shard that has the job can tell whether this result is the first. Returns false if the result was
    /// dropped for lack of space, so that the job must go on.
    pub(super) fn take_result(&mut self, id: TaskId, result: &Publication<'_>, turn: &mut Turn<'_>) -> bool {
        let Some(task) = self.sinks.ack_groups.tasks.get_mut(&id) else {
            return self.sinks.forward_result(id, result, turn);
        };
        let Some(address) = task.result_address() else { return true };
        task.owes_outcome = false;
        let (block, body) = result.parts();
        // The member needs no permission for a named subject, and so must not command the stream there.
        let stream_headers = address.is_named.then_some("Nats-");
        let names: SmallVec<[&str; 5]> = JOB_HEADERS.into_iter().chain(stream_headers).collect();
        let mut whole = if block.is_empty() { Vec::new() } else { without_headers(block, &names) };
        if whole.len() == block.len() {
            self.publish_result(&address, result, turn);
            return true;
        }
        let header_bytes = whole.len() as u32;
        turn.charge(steps_of(body.len()));
        whole.extend_from_slice(body);
        let result = Publication { header_bytes, payload: Payload::Copied(&whole), backing: None, ..*result };
        self.publish_result(&address, &result, turn);
        true
    }

    #[cold]
    pub fn publish_empty_result(&mut self, address: &ResultAddress, turn: &mut Turn<'_>) {
        let publisher = PublisherId { shard: self.sinks.own, ..Publication::EMPTY.publisher };
        self.publish_result(address, &Publication { publisher, ..Publication::EMPTY }, turn);
    }

    /// Reports on the result subject of a job that it has become a dead letter.
    #[cold]
    pub(super) fn publish_failure(&mut self, reason: DeadLetterReason, task: &Task, turn: &mut Turn<'_>) {
        let Some(address) = task.result_address() else { return };
        let deliveries = task.attempts.to_string();
        let lines = [
            (REASON, reason.name().as_bytes()),
            (CLASS, reason.class(task.overload).as_bytes()),
            (DELIVERIES, deliveries.as_bytes()),
            (ERROR, task.error.as_deref().unwrap_or_default().as_bytes()),
        ];
        let mut block = Vec::new();
        headers::with(b"", &lines, &mut block);
        let failure = Publication {
            publisher: PublisherId { shard: self.sinks.own, ..Publication::EMPTY.publisher },
            header_bytes: block.len() as u32,
            payload: Payload::Copied(&block),
            ..Publication::EMPTY
        };
        self.publish_result(&address, &failure, turn);
    }

    fn publish_result(&mut self, address: &ResultAddress, result: &Publication<'_>, turn: &mut Turn<'_>) {
        turn.charge(MEMBER_STEPS + steps_of_text(address.subject.len() + result.header_bytes as usize));
        let Some(namespace) = self.accounts.known_namespace(address.account) else { return };
        let header_options = &HeaderOptions::read(result.parts().0, self.identity.unix_epoch_nanos);
        let mut publisher = result.publisher;
        // Streams take no requests from the server.
        if reserved::is_stream_request(&address.subject) {
            publisher.connection = ConnectionId::NOBODY;
        }
        let result = &Publication {
            publisher,
            account: address.account,
            subject: namespace.subjects.resolve(Subject::trusted(&address.subject)),
            correlation_id: address.correlation_id,
            reply: None,
            header_options,
            ..*result
        };
        match &address.private_to {
            Some(origin) => {
                self.answer_privately(
                    origin,
                    &Message { subject: &address.subject, publication: result },
                    turn,
                );
            }
            None => _ = self.publish(result, turn),
        }
    }
}

/// Copies a message for another account, if it [has result headers](has_result_headers).
pub(super) fn without_result_headers(
    publication: &Publication<'_>,
    turn: &mut Turn<'_>,
) -> Option<Rewritten> {
    has_result_headers(publication.parts().0).then(|| Rewritten::new(publication, &NO_RESULT_HEADERS, turn))
}

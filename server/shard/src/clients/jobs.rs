//! What clients of all dialects do for jobs: acknowledge them, send their results, and name where results go.

use super::sender::Sender;
use crate::ack_groups::ack_format::task_of;
use crate::ack_groups::acks::AckSender;
use crate::base::ids::PublisherId;
use crate::base::reserved::ACKNOWLEDGEMENTS;
use crate::bus::Bus;
use crate::bus::private_answers::Marked;
use crate::event::turn::Turn;
use crate::message::origin::Requester;
use crate::message::result_address::is_result_subject;
use crate::message::retained::TaskId;
use crate::message::{Payload, Publication, SanitizedMessage};
use crate::router::subjects::SubjectId;
use ringbolt_protocol::ack::is_result;
use ringbolt_protocol::command::{Flags, Publish, SubjectRef};
use ringbolt_protocol::headers::result_subjects;

impl Sender {
    /// Handles a publish if it is for the ack subject of an in-memory group. The error is the reply subject
    /// that this client may not send a result to.
    #[inline]
    pub fn acknowledge(
        &self,
        subject: &[u8],
        publish: &Publish<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Option<Result<(), Box<str>>> {
        let task = task_of(subject)?;
        let (block, body) = publish.payload.split_at(publish.header_bytes as usize);
        if !is_result(block, body) {
            bus.sinks.acknowledge(self.ack_sender(), task, body, publish.reply, turn);
            return Some(Ok(()));
        }
        Some(self.submit_result(task, publish, bus, turn))
    }

    #[inline]
    pub fn ack_sender(&self) -> AckSender<'_> {
        (self.id, self.account, self.principal.permissions().map(|rights| &**rights))
    }

    /// Takes a publish as the result of a job. The error is the reply subject that this client may not use.
    pub fn submit_result(
        &self,
        task: TaskId,
        publish: &Publish<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<(), Box<str>> {
        let sanitized = SanitizedMessage::new(publish.payload, publish.header_bytes);
        let options = sanitized.header_options(bus.identity.unix_epoch_nanos);
        let framed = publish.flags.without_layout_bits();
        let result = Publication {
            publisher: PublisherId { shard: bus.sinks.own, connection: self.id },
            flags: if framed == Flags::default() { options.flags } else { framed },
            timestamp_nanos: publish.timestamp_nanos,
            reply: publish.reply,
            payload: Payload::Copied(publish.payload),
            ..Publication::EMPTY
        };
        bus.submit_result(task, self.ack_sender(), &sanitized.of(&result, &options), turn)
    }

    /// The result subject in a message's headers, if it is invalid or this client may not publish there.
    #[inline(never)]
    pub fn denied_result<'p>(&self, publish: &Publish<'p>, turn: &mut Turn<'_>) -> Option<&'p [u8]> {
        let subject = if let SubjectRef::Literal(text) = publish.subject { text } else { b"" };
        let block = &publish.payload[..publish.header_bytes as usize];
        denied_result(subject, block, |named| self.may_publish_to(named, turn))
    }

    /// Whether the groups and servers that receive a message may need to know its publisher.
    #[inline]
    pub fn may_need_origin(
        &self,
        publish: &Publish<'_>,
        subject: SubjectId,
        has_echo: bool,
        bus: &mut Bus,
    ) -> bool {
        let has_links = || bus.sinks.links.is_enabled;
        if publish.reply.is_some() && self.principal.rights.is_some() {
            return has_links()
                || bus.sinks.ack_groups.are_known()
                || self.may_need_task_mark(publish, subject, bus);
        }
        !has_echo && has_links() && bus.sinks.ack_groups.are_known()
            || self.may_need_task_mark(publish, subject, bus)
    }

    /// Who may receive a server's answer on this reply subject.
    pub fn requester(&self, reply: Option<&[u8]>, turn: &mut Turn<'_>) -> Requester<'static> {
        let is_private = reply.is_some_and(|reply| !self.may_publish_to(reply, turn));
        if is_private { Requester::PUBLISHER } else { Requester::ANYONE }
    }

    /// Marks a message with its origin, if this client may not publish to its reply subject, or must not
    /// receive it back from an ack group on another server.
    #[cold]
    pub fn with_origin<'a>(
        &self,
        publication: &Publication<'a>,
        has_echo: bool,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Option<Marked<'a>> {
        if !bus.is_answered_elsewhere(publication.account, publication.subject, turn) {
            return None;
        }
        let requester = self.requester(publication.reply, turn);
        (requester.is_private() || !has_echo && bus.sinks.links.is_enabled)
            .then(|| bus.mark(publication, requester, turn))
    }
}

/// The result subject in `block`, if it is invalid, repeated or not permitted. A result is exempt, because
/// some client libraries copy the job's headers into it.
pub fn denied_result<'b>(
    subject: &[u8],
    block: &'b [u8],
    is_permitted: impl FnOnce(&[u8]) -> bool,
) -> Option<&'b [u8]> {
    let (first, second) = result_subjects(block)?;
    if subject.starts_with(ACKNOWLEDGEMENTS) {
        return None;
    }
    second.or_else(|| (!is_result_subject(first) || !is_permitted(first)).then_some(first))
}

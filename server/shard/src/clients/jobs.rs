//! What clients of all dialects do for jobs: acknowledge them, send their results, and name their origin.

use super::admission::{Refusal, Rule};
use super::sender::Sender;
use crate::ack_groups::ack_format::task_of;
use crate::ack_groups::acks::AckSender;
use crate::base::ids::PublisherId;
use crate::bus::Bus;
use crate::bus::private_answers::Marked;
use crate::event::turn::Turn;
use crate::message::origin::Requester;
use crate::message::retained::TaskId;
use crate::message::{Payload, Publication, SanitizedMessage};
use ringbolt_protocol::ack::is_result;
use ringbolt_protocol::command::{Flags, Publish};

impl Sender {
    /// Handles a publish if it is for the ack subject of an in-memory group. Returns whether it was.
    #[inline]
    pub fn acknowledge(
        &self,
        subject: &[u8],
        publish: &Publish<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<bool, Refusal> {
        let Some(task) = task_of(subject) else { return Ok(false) };
        let (block, body) = publish.payload.split_at(publish.header_bytes as usize);
        if !is_result(block, body) {
            bus.sinks.acknowledge(self.ack_sender(), task, body, publish.reply, turn);
            return Ok(true);
        }
        self.submit_result(task, publish, bus, turn).map(|()| true)
    }

    #[inline]
    pub fn ack_sender(&self) -> AckSender<'_> {
        (self.id, self.account, self.principal.permissions().map(|rights| &**rights))
    }

    /// Takes a publish as the result of a job.
    pub fn submit_result(
        &self,
        task: TaskId,
        publish: &Publish<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<(), Refusal> {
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
            .or_else(|reply| Rule::JobReply.refuse(reply.as_bytes()))
    }

    /// Whether the groups and servers that receive a message may need to know its publisher.
    #[inline]
    pub fn may_need_origin(&self, publication: &Publication<'_>, has_echo: bool, bus: &Bus) -> bool {
        let has_links = || bus.sinks.links.is_enabled;
        if publication.reply.is_some() && self.principal.rights.is_some() {
            return has_links() || bus.sinks.ack_groups.are_known();
        }
        !has_echo && has_links() && bus.sinks.ack_groups.are_known()
    }

    /// Who may receive a server's answer on this reply subject.
    pub fn requester(&self, reply: Option<&[u8]>, turn: &mut Turn<'_>) -> Requester<'static> {
        let is_private = reply.is_some_and(|reply| !self.may_publish_to(reply, turn));
        if is_private { Requester::PUBLISHER } else { Requester::ANYONE }
    }

    /// Marks a message with its origin, if this client may not publish to its reply subject, or must not
    /// receive it back from an ack group on another server.
    pub fn with_origin<'a>(
        &self,
        publication: &Publication<'a>,
        has_echo: bool,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Option<Marked<'a>> {
        // The replay of a dead letter may bring it to a group that does not exist yet.
        let is_needed = publication.header_options.dead_letter_if_unroutable
            || self.may_need_origin(publication, has_echo, bus)
                && bus.is_answered_elsewhere(publication.account, publication.subject, turn);
        if !is_needed {
            return None;
        }
        let requester = self.requester(publication.reply, turn);
        (requester.is_private() || !has_echo && bus.sinks.links.is_enabled)
            .then(|| bus.mark(publication, requester, turn))
    }
}

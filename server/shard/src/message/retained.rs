//! A message that an ack group retains until it is acknowledged.

use super::origin::Origin;
use super::result_address::{ResultAddress, named_subject};
use super::{HeaderOptions, Message, Payload, Publication};
use crate::base::ids::{AccountId, ConnectionId, Nanos, PublisherId, ShardId};
use crate::base::lanes::Lane;
use crate::base::reserved::{self, ACKNOWLEDGEMENTS};
use crate::budget::steps::{steps_of, steps_of_text};
use crate::collections::slot_map::Key;
use crate::collections::timers::Timer;
use crate::limits::Limits;
use crate::router::subjects::SubjectId;
use bytes::Bytes;
use ringbolt_protocol::command::Flags;
use ringbolt_protocol::subject::Subject;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

/// Fixed memory per message, including its index entries.
const TASK_BYTES: usize = size_of::<Task>() + 90;

/// Never reused, so a duplicate ack finds nothing.
pub type TaskId = u64;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    /// Waits for a free member.
    Waiting,
    /// Waits for its retry delay.
    Backoff(Timer),
    /// Offered to another shard, which has not answered.
    Offered(ShardId),
    /// Delivered and unacknowledged. The timer is `None` once it has fired.
    InFlight { member: Key, connection: ConnectionId, timer: Option<Timer> },
}

/// Why a message is offered to other shards although a local member may receive it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Cause {
    /// A member rejected it or let it time out.
    Retry,
    /// It waits for members that are all failing.
    Backlog,
    /// It waits, and a member elsewhere has a free slot.
    Idle,
}

/// The peers to which a job is offered although their members are on further servers or in other accounts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Onward {
    No,
    /// It is a replayed dead letter.
    ToAll,
    /// It is one that has passed a stream import. Routes and gateways would lead it through a second one.
    ToLeaves,
}

impl Onward {
    pub fn of_replay(is_imported: bool) -> Onward {
        if is_imported { Onward::ToLeaves } else { Onward::ToAll }
    }
}

/// The fields that determine which members are eligible.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Envelope<'m> {
    pub subject: &'m str,
    pub foreign: bool,
    pub publisher: PublisherId,
}

impl<'m> Envelope<'m> {
    /// `may_be_foreign` is false if the subject is known to be valid for native clients.
    pub fn of(message: &Message<'m>, may_be_foreign: bool) -> Envelope<'m> {
        let Message { subject, publication } = *message;
        let foreign = may_be_foreign && Subject::new(subject.as_bytes()).is_err();
        Envelope { subject, foreign, publisher: publication.publisher }
    }
}

#[derive(Debug)]
pub struct Task {
    pub group: Key,
    pub state: State,
    /// Deliveries so far.
    pub attempts: u16,
    /// Connections that have received the message.
    pub tried: SmallVec<[ConnectionId; 2]>,
    /// Connections of other shards that have received the message.
    pub tried_elsewhere: Box<[(ShardId, ConnectionId)]>,
    /// Set while other shards are to be asked to take it. Meaningless while it is in flight.
    pub relocation: Option<Cause>,
    /// How often the relocation was postponed because those shards were busy.
    pub postponements: u8,
    pub onward: Onward,
    /// The times of acceptance on this shard and of the last delivery.
    pub accepted: Nanos,
    pub delivered: Nanos,
    pub deadline: Option<Nanos>,
    /// Shards without an eligible member, valid while the group's `changes_elsewhere` equals `declined_at`.
    pub declined: SmallVec<[ShardId; 2]>,
    pub declined_at: u64,
    /// The error text of the last failure.
    pub error: Option<Box<str>>,
    /// The last failure was a timeout or a delayed NAK.
    pub overload: bool,
    pub publisher: PublisherId,
    pub account: AccountId,
    pub flags: Flags,
    pub timestamp_nanos: u64,
    pub correlation_id: u64,
    /// Lane, compression and correlation id as given in the headers.
    header_values: (Flags, u64),
    pub subject: Box<str>,
    /// The subject is not valid for native clients.
    pub foreign: bool,
    pub reply: Option<Box<[u8]>>,
    /// The headers hold an [`Origin`], which members do not receive.
    pub has_origin: bool,
    /// The headers name a result subject, which has not had the job's outcome yet.
    pub owes_outcome: bool,
    pub header_bytes: u32,
    pub payload: Bytes,
}

impl Task {
    pub fn of(message: &Message<'_>, group: Key, now: Nanos) -> Task {
        let publication = message.publication;
        let payload = match publication.payload {
            Payload::Copied(bytes) => Bytes::copy_from_slice(bytes),
            Payload::Shared(bytes) => bytes.clone(),
        };
        debug_assert!(publication.header_bytes as usize <= payload.len(), "headers exceed the payload");
        let block = publication.parts().0;
        Task {
            group,
            state: State::Waiting,
            attempts: publication.deliveries,
            tried: SmallVec::new(),
            tried_elsewhere: Box::default(),
            relocation: None,
            postponements: 0,
            onward: Onward::No,
            accepted: now,
            delivered: now,
            deadline: publication.header_options.deadline,
            declined: SmallVec::new(),
            declined_at: 0,
            error: None,
            overload: false,
            publisher: publication.publisher,
            account: publication.account,
            flags: publication.flags,
            timestamp_nanos: publication.timestamp_nanos,
            correlation_id: publication.correlation_id,
            header_values: (publication.header_options.flags, publication.header_options.correlation_id),
            subject: message.subject.into(),
            foreign: Subject::new(message.subject.as_bytes()).is_err(),
            reply: publication.reply.map(Into::into),
            has_origin: !block.is_empty() && Origin::of(block).is_some(),
            owes_outcome: !block.is_empty() && named_subject(message.subject, block).is_some(),
            header_bytes: publication.header_bytes,
            payload,
        }
    }

    /// Starts or ends a relocation. Shards that declined the message for another reason are asked again.
    pub fn set_relocation(&mut self, cause: Option<Cause>) {
        (self.relocation, self.postponements) = (cause, 0);
        self.declined.clear();
    }

    /// Where the result goes, if the publisher has asked for one.
    pub fn result_address(&self) -> Option<ResultAddress> {
        let block = self.parts().0;
        let named = self.owes_outcome.then(|| named_subject(&self.subject, block)).flatten();
        // Other servers have not checked the reply subject.
        let is_allowed = |reply: &&[u8]| !reserved::is_special(reply) && !reply.starts_with(ACKNOWLEDGEMENTS);
        let subject = Subject::relaxed(named.or(self.reply.as_deref().filter(is_allowed))?).ok()?;
        let origin = (self.has_origin && named.is_none()).then(|| Origin::of(block)).flatten();
        Some(ResultAddress {
            account: self.account,
            subject: subject.as_str().into(),
            correlation_id: self.correlation_id,
            is_named: named.is_some(),
            private_to: origin.filter(|origin| origin.is_private).map(|origin| origin.to_string().into()),
        })
    }

    /// Whether the server publishes a job again that a group has confirmed before.
    #[inline]
    pub fn is_replay(&self) -> bool {
        self.publisher.connection == ConnectionId::NOBODY
            && self.reply.is_none()
            && HeaderOptions::read(self.parts().0, 0).confirm.is_some()
    }

    pub fn is_held_by(&self, client: ConnectionId) -> bool {
        matches!(self.state, State::InFlight { connection, .. } if connection == client)
    }

    pub fn envelope(&self) -> Envelope<'_> {
        Envelope { subject: &self.subject, foreign: self.foreign, publisher: self.publisher }
    }

    /// The accounted size in bytes.
    pub fn weight(&self) -> usize {
        let reply_bytes = self.reply.as_ref().map_or(0, |reply| reply.len());
        let error_bytes = self.error.as_ref().map_or(0, |error| error.len());
        let tried_bytes = size_of_val(&*self.tried_elsewhere);
        TASK_BYTES + tried_bytes + self.payload.len() + self.subject.len() + reply_bytes + error_bytes
    }

    /// The cost of copying the message with new headers into mostly fresh memory.
    pub fn rewriting_steps(&self) -> usize {
        let (block, rest) = self.parts();
        steps_of_text(block.len()) + steps_of(4 * rest.len())
    }

    pub fn lane(&self) -> Lane {
        Lane::of(self.flags)
    }

    /// The header block and the body.
    pub fn parts(&self) -> (&[u8], &[u8]) {
        self.payload.split_at(self.header_bytes as usize)
    }

    /// The payload as published.
    pub fn content(&self, limits: &Limits) -> Payload<'_> {
        if self.payload.len() >= limits.shared_payload_bytes_min {
            Payload::Shared(&self.payload)
        } else {
            Payload::Copied(&self.payload)
        }
    }

    /// The header options that apply to every delivery.
    pub fn header_options(&self) -> HeaderOptions<'static> {
        let (flags, correlation_id) = self.header_values;
        HeaderOptions { flags, correlation_id, deadline: self.deadline, ..HeaderOptions::PLAIN }
    }

    /// The original publication with a different payload.
    pub fn publication<'m>(
        &'m self,
        header_options: &'m HeaderOptions<'m>,
        payload: Payload<'m>,
        header_bytes: u32,
    ) -> Publication<'m> {
        Publication {
            publisher: self.publisher,
            account: self.account,
            flags: self.flags,
            timestamp_nanos: self.timestamp_nanos,
            correlation_id: self.correlation_id,
            subject: SubjectId::NONE,
            reply: self.reply.as_deref(),
            foreign: self.foreign,
            header_options,
            header_bytes,
            deliveries: 0,
            payload,
            backing: None,
        }
    }

    /// Whether the shard declined this message, and the remote members have not changed since.
    pub fn was_declined_by(&self, shard: ShardId, changes: u64) -> bool {
        self.declined_at == changes && self.declined.contains(&shard)
    }
}

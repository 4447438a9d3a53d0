//! Work that a lower layer requests from a higher one. The shard runs it in order after each event.

use crate::base::close_reason::CloseReason;
use crate::base::ids::{AccountId, ConnectionId, PublisherId};
use crate::cluster::notes::{ClaimAnswer, MqttClaim, Order, Report};
use crate::collections::slot_map::Key;
use crate::control::{ConnectionEvent, Service, SystemMessage};
use crate::message::dead_letter_reason::DeadLetterReason;
use crate::message::result_address::ResultAddress;
use crate::message::retained::Task;
use crate::monitoring::incidents::SlowConsumerCause;
use crate::monitoring::traces::{TracePart, Unnamed};
use std::collections::VecDeque;
use std::rc::Rc;

#[derive(Debug)]
pub enum FollowUp {
    /// A slow consumer was disconnected and must be torn down.
    Disconnect(ConnectionId, SlowConsumerCause),
    /// Pauses or resumes a publisher on another shard.
    Pause(PublisherId),
    Resume(PublisherId),
    /// A publisher on another shard is too fast for a local subscriber.
    Outruns(PublisherId),
    /// A connection is closing and must be torn down.
    Teardown(ConnectionId, CloseReason),
    /// The I/O layer has released the connection.
    Gone(ConnectionId),
    /// A local publisher with deferred input was resumed.
    Reschedule(ConnectionId),
    /// A message becomes a dead letter.
    DeadLetter(DeadLetterReason, Box<Task>),
    /// A job that names a result subject was acknowledged without a result.
    EmptyResult(Box<ResultAddress>),
    Breaker(BreakerChange),
    Answer(ServerReply),
    TaskRefusal(Box<TaskRefusal>),
    Gathered(Gathered),
    /// A client's permissions changed, so its subscriptions must be rechecked.
    RecheckPermissions(ConnectionId),
    /// A client sent a `$SYS` request.
    Request(ConnectionId, Service, Box<SystemMessage>),
    Happened(ConnectionId, Box<ConnectionEvent>),
    /// For the coordinator of links, and from it.
    LinkReport(Box<Report>),
    LinkOrder(Box<Order>),
    /// Another connection claims the client id of this MQTT client.
    MqttClaim(ConnectionId, Box<MqttClaim>),
    MqttClaimAnswer(ClaimAnswer),
    /// This shard has finished with a traced message.
    Trace(Box<TracePart<Unnamed>>),
}

/// The new state of a member's circuit breaker.
#[derive(Debug)]
pub struct BreakerChange {
    pub group: Key,
    pub connection: ConnectionId,
    pub pattern: Box<str>,
    pub state: &'static str,
}

/// A reply from the server to a client. `account` is the account of the reply subject.
#[derive(Debug)]
pub struct ServerReply {
    pub client: ConnectionId,
    pub account: AccountId,
    pub reply: Box<[u8]>,
    pub words: Box<[u8]>,
}

/// A task request that this server may pass to no cluster now. `reply` includes the requester's origin.
#[derive(Debug)]
pub struct TaskRefusal {
    pub account: AccountId,
    pub reply: String,
    pub correlation_id: u64,
    pub why: String,
}

/// A finished gather request and its reply count.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Gathered {
    pub requester: ConnectionId,
    pub account: AccountId,
    pub reply: Rc<str>,
    pub correlation_id: u64,
    pub replies: u32,
}

#[derive(Debug, Default)]
pub struct FollowUps(VecDeque<FollowUp>);

impl FollowUps {
    pub fn push(&mut self, follow_up: FollowUp) {
        self.0.push_back(follow_up);
    }

    pub fn pop(&mut self) -> Option<FollowUp> {
        self.0.pop_front()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

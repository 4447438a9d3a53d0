//! What a shard and the threads beside it tell each other about identity: decrees in, notices out. Each way
//! keeps its order (docs/decisions/0024).

pub mod shared_rate_limiter;

use crate::auth::{AccountLink, Denial, Grant, Permissions};
use crate::base::close_reason::CloseReason;
use crate::base::ids::{AccountId, ConnectionId};
use crate::monitoring::connections::ConnectionReport;
use serde::{Deserialize, Serialize};
use shared_rate_limiter::{Lease, LeaseRequest};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ControlCommand {
    /// The answer to a login. A grant is given back by [`Notice::Left`].
    Verdict(ConnectionId, Result<Box<Grant>, Denial>),
    /// Other terms for who has a grant.
    Amend(ConnectionId, Box<Grant>),
    /// A connection ends, and does not get what is queued for it.
    Dismiss(ConnectionId, CloseReason),
    /// A NATS client is told to go to another server.
    AskToLeave(ConnectionId),
    /// There is another account, with the next number.
    Account(u16, String),
    /// All that an account has of others from now on.
    Imports(u16, Vec<AccountLink>),
    /// Answered by [`Notice::Reached`].
    Barrier(u64),
    /// The server publishes this.
    Publish(Box<SystemMessage>),
    /// Likewise, as the answer to a request: only where its client may publish, or else to that alone.
    Answer(ConnectionId, Box<SystemMessage>),
    /// A request was dealt with: its client is heard again.
    Served(ConnectionId),
    Lease(Lease),
    /// What streams an account may have from now on.
    Streams(u16, Option<ringbolt_streams::AccountLimits>),
}

/// A message of the server or to it.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SystemMessage {
    pub account: AccountId,
    pub subject: String,
    pub reply: Option<String>,
    pub headers: Vec<u8>,
    pub payload: Vec<u8>,
}

/// That of a callout holds passwords.
impl std::fmt::Debug for SystemMessage {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Bulletin").field("subject", &self.subject).finish_non_exhaustive()
    }
}

#[derive(Debug)]
pub enum ControlEvent {
    /// A connection has no grant any more.
    Left(ConnectionId),
    /// All decrees before that barrier are in force here.
    Reached(u64),
    /// Its client is held back until [`Decree::Served`].
    Request(Box<Request>),
    /// Answered by [`Decree::Lease`].
    Want(LeaseRequest),
    /// For the audit log and the system account.
    Happened(Box<ConnectionReport>, ConnectionEvent),
}

/// A message to one of the server's services.
#[derive(Debug)]
pub struct Request {
    pub service: Service,
    pub message: SystemMessage,
    pub client: ConnectionReport,
    /// That is of another account.
    pub is_imported: bool,
    /// Of its client, if that is what it asks for.
    pub permissions: Option<Permissions>,
}

impl Request {
    /// What answers it; nothing, if it has no reply subject.
    pub fn answer(&self, payload: Vec<u8>) -> Option<ControlCommand> {
        let (account, subject) = (self.message.account, self.message.reply.clone()?);
        let answer = SystemMessage { account, subject, payload, ..SystemMessage::default() };
        Some(ControlCommand::Answer(self.client.at.connection, Box::new(answer)))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Service {
    /// JWTs of accounts, for the system account.
    Claims,
    /// Answers to what the authority has asked.
    Inbox,
    /// Reports and orders, for the system account.
    Server,
    /// What every client may know of itself and its account.
    Own,
}

/// What happened to a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ConnectionEvent {
    Admitted,
    Renewed,
    Refused(Denial),
    /// It may not do that with this subject.
    Denied(Action, String),
    /// It has met the rate of that scope.
    Limited(&'static str),
    /// It was admitted, and has ended.
    Closed(CloseReason),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    Publish,
    Subscribe,
}

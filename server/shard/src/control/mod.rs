//! Commands from the control plane to a shard, and events in the other direction. Each direction preserves
//! order (docs/decisions/0024).

pub mod shared_rate_limiter;

use crate::auth::account_policy::AccountPolicy;
use crate::auth::jwt_authority::JwtAuthority;
use crate::auth::{AccountLink, Denial, Grant, Permissions};
use crate::base::close_reason::CloseReason;
use crate::base::ids::{AccountId, ConnectionId, Nanos};
use crate::cluster::RemotePattern;
use crate::monitoring::connections::ConnectionReport;
use crate::monitoring::traces::Span;
use serde::{Deserialize, Serialize};
use shared_rate_limiter::{Lease, LeaseRequest};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ControlCommand {
    /// The result of a login. [`ControlEvent::Left`] releases the grant.
    Verdict(ConnectionId, Result<Box<Grant>, Denial>),
    /// Replaces a connection's grant.
    Amend(ConnectionId, Box<Grant>),
    /// Disconnects a client and discards its outbox.
    Dismiss(ConnectionId, CloseReason),
    /// Asks a NATS client to reconnect to another server.
    AskToLeave(ConnectionId),
    /// Adds an account with the next number.
    Account(u16, String),
    /// Replaces all imports of an account.
    Imports(u16, Vec<AccountLink>),
    /// Answered by [`ControlEvent::Reached`].
    Barrier(u64),
    /// Publishes a message as the server.
    Publish(Box<SystemMessage>),
    /// Replies to a request. If the requester may not publish to the subject, only it receives the reply.
    Answer(ConnectionId, Box<SystemMessage>),
    /// Resumes a client whose request is complete.
    Served(ConnectionId),
    Lease(Lease),
    /// Sets an account's stream limits.
    Streams(u16, Option<ringbolt_streams::AccountLimits>),
    /// Enables the agent registry. Every shard gets this before its first connection.
    Registry(RegistrySettings),
    /// Records, for monitoring, that a Unix socket has switched to shared memory.
    SharedMemory(ConnectionId),
    /// Replaces the mappings and the trace sampling of an account.
    Policy(u16, Box<AccountPolicy>),
    /// Grants or refuses a seat, or takes it from a connected client.
    Seat(ConnectionId, bool),
    /// Sets the cluster name that a server without links reports.
    ClusterName(String),
    /// Sets which shards have interactive clients, with a bit for each.
    InteractiveShards(u128),
    /// The streams of other clusters that the server knew when it stopped. Links are configured first.
    RemoteStreams(Vec<RemotePattern>),
    /// Replaces what an account's JWT says about its users.
    #[doc(hidden)]
    JwtAuthority(u16, Box<JwtAuthority>),
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct RegistrySettings {
    /// The server's zone, or empty.
    pub zone: String,
}

/// A message to or from the server itself.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SystemMessage {
    pub account: AccountId,
    pub subject: String,
    pub reply: Option<String>,
    pub headers: Vec<u8>,
    pub payload: Vec<u8>,
}

/// Omits the payload, which contains passwords in an auth callout.
impl std::fmt::Debug for SystemMessage {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Bulletin").field("subject", &self.subject).finish_non_exhaustive()
    }
}

#[derive(Debug)]
pub enum ControlEvent {
    /// A connection released its grant.
    Left(ConnectionId),
    /// This shard has applied all commands before the barrier.
    Reached(u64),
    /// The client is paused until [`ControlCommand::Served`].
    Request(Box<Request>),
    /// Answered by [`ControlCommand::Lease`].
    Want(LeaseRequest),
    /// Clustered streams or gateways need this account, which no login has loaded here.
    StreamAccount(Box<str>),
    /// The server begins or ceases to remember a pattern of another cluster's streams.
    RemoteStream(Box<RemotePattern>, bool),
    /// For the audit log and the system account.
    Happened(Box<ConnectionReport>, ConnectionEvent),
    /// Claims or releases a seat.
    Seat { id: ConnectionId, seat: Option<Seat>, is_login: bool },
    /// A span that ends now.
    Span(Box<Span>),
    /// The will of a closed MQTT connection begins or ceases to wait. Meanwhile its grant outlasts
    /// [`ControlEvent::Left`], so that a revocation reaches the will.
    #[doc(hidden)]
    DelayedWill { id: ConnectionId, is_waiting: bool },
}

/// A place among the limited connections of an account.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Seat {
    pub account: AccountId,
    pub is_leaf: bool,
    pub limit: u32,
    pub opened_at: Nanos,
}

/// A message to one of the server's services.
#[derive(Debug)]
pub struct Request {
    pub service: Service,
    pub message: SystemMessage,
    pub client: ConnectionReport,
    /// The client belongs to a different account than the message.
    pub is_imported: bool,
    /// The client's permissions, if the request asks for them.
    pub permissions: Option<Permissions>,
}

impl Request {
    /// Builds the reply, unless the request has no reply subject.
    pub fn answer(&self, payload: Vec<u8>) -> Option<ControlCommand> {
        let (account, subject) = (self.message.account, self.message.reply.clone()?);
        let answer = SystemMessage { account, subject, payload, ..SystemMessage::default() };
        Some(ControlCommand::Answer(self.client.at.connection, Box::new(answer)))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Service {
    /// Account JWTs, for the system account.
    Claims,
    /// Replies to requests from the auth service.
    Inbox,
    /// Monitoring and administration, for the system account.
    Server,
    /// Information about a client's own user and account.
    Own,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ConnectionEvent {
    Admitted,
    Renewed,
    Refused(Denial),
    /// A permissions violation on this subject.
    Denied(Action, String),
    /// The connection reached the rate limit of this scope.
    Limited(&'static str),
    /// An authenticated connection closed.
    Closed(CloseReason),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    Publish,
    Subscribe,
}

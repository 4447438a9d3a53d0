//! The events that a shard handles, and the effects that it requests from the I/O layer.

pub(crate) mod follow_up;
pub(crate) mod incident_log;
pub(crate) mod turn;

use crate::auth::tls::{Tls, TlsInfo};
use crate::auth::{Access, Verdict, Verification};
pub use crate::auth::{Dialect, Transport};
use crate::base::close_reason::CloseReason;
use crate::base::ids::{ConnectionId, ShardId};
use crate::budget::steps::TurnLength;
use crate::cluster::{LinkEffect, LinkEvent, LinkOpening};
use crate::control::{ControlCommand, ControlEvent};
use crate::limits::Limits;
use crate::message::mesh_batch::MeshBatch;
use crate::monitoring::incidents::Incident;
use core::net::SocketAddr;
use core::ops::RangeInclusive;
use serde::{Deserialize, Serialize};

/// A shard's input. Events are plain data, so they can be recorded and replayed. Results are [`Effects`].
#[derive(Debug)]
// An explicit tag is faster to read than one packed into a variant's niche.
#[repr(u8)]
pub enum Event<'a> {
    /// The I/O layer accepted a connection.
    Opened(ConnectionId, Opening),
    /// The TLS handshake completed. Both directions are encrypted from here on.
    Secured(ConnectionId, &'a TlsInfo),
    /// Input of a connection, in order, split at arbitrary points.
    Bytes(ConnectionId, &'a [u8]),
    /// The result of a requested verification.
    Verified(ConnectionId, Verdict),
    /// A command from the control plane.
    Decree(&'a ControlCommand),
    /// The segments last taken from the connection's outbox were sent.
    Sent(ConnectionId),
    /// Part of the send in flight was written.
    SentPart(ConnectionId),
    /// The connection has no more input. Its outbox is flushed before it closes.
    Left(ConnectionId, CloseReason),
    /// The I/O layer released the connection. Its slot may be reused with a new generation.
    Closed(ConnectionId, Departure),
    /// The limit on NATS connections was lowered, and this connection exceeds it.
    Excess(ConnectionId),
    /// A batch from another shard. Batches of one shard arrive in the order they were taken.
    Mesh(ShardId, &'a MeshBatch),
    /// The batch taken for this shard was sent, and the link can take another.
    MeshRoom(ShardId),
    /// Resumes deferred work at the start of a turn. Required while [`crate::Shard::is_behind`].
    Continue,
    /// The wall clock was set. Carries the new Unix time of the start of the shards' clock.
    ClockSet(u64),
    /// Sets the turn mode, which is initially long.
    Turns(TurnLength),
    /// The budget is spent, but the connection's next input is small enough for the reserve. The I/O layer
    /// decides this because a capture does not preserve input lengths.
    Brief(ConnectionId),
    /// The timer tick, required about every [`crate::TICK_NANOS`].
    Tick,
    /// Reloads users and the limits in [`Limits::take_over`]. Clients that lose access are closed.
    Settings(&'a Access, &'a Limits),
    /// Republishes these dead letters. [`Effects::letters`] counts those that a subscriber took.
    ReplayLetters(RangeInclusive<u64>),
    /// Deletes these dead letters. [`Effects::letters`] counts those that existed.
    PurgeLetters(RangeInclusive<u64>),
    /// Asks clients to reconnect elsewhere, closes them gradually, then stops.
    LameDuck,
    /// Refuses new work, delivers accepted messages, then closes all connections.
    Drain,
    /// Valid only after [`crate::Shard::start_streams`].
    Streams(StreamsEvent<'a>),
    /// A connection to another server was accepted or dialled.
    LinkOpened(ConnectionId, Opening, LinkOpening),
    Link(&'a LinkEvent),
}

#[derive(Debug)]
pub enum StreamsEvent<'a> {
    /// Required once per turn when [`crate::Shard::streams_due`] has passed.
    Turn,
    /// A disk result, whose data the shard moves out. Owning it would make all events slower to drop.
    Disk(&'a mut ringbolt_streams::Done),
    /// An administrator's request to an account's API, answered in [`Effects::stream_answers`].
    /// For a task request, `payload` is the header block.
    Ask { ticket: u64, account: &'a str, subject: &'a str, payload: &'a [u8] },
}

/// The properties of a new connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Opening {
    pub dialect: Dialect,
    pub transport: Transport,
    /// The peer address, if known.
    pub peer: Option<SocketAddr>,
    /// Time since the connection was accepted, which counts toward the login timeout.
    pub age_nanos: u64,
    /// An unpredictable value for the client to sign.
    pub nonce: u128,
    pub room: Capacity,
    pub tls: Tls,
}

/// Whether the server as a whole can hold one more connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Capacity {
    Free,
    Full,
}

impl Opening {
    pub const NATIVE: Opening = Opening {
        dialect: Dialect::Native,
        transport: Transport::Tcp,
        peer: None,
        age_nanos: 0,
        nonce: 0,
        room: Capacity::Free,
        tls: Tls::None,
    };
}

/// How a connection ended, as seen by the I/O layer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Departure {
    /// The peer or the shard closed the connection.
    Ordinary,
    /// The socket failed.
    Failed,
    /// A transport layer, such as TLS or WebSocket, failed.
    Layer(CloseReason),
}

impl Departure {
    pub fn reason(self) -> CloseReason {
        match self {
            Departure::Ordinary => CloseReason::Client,
            Departure::Failed => CloseReason::SocketError,
            Departure::Layer(reason) => reason,
        }
    }
}

/// How a connection ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Close {
    /// Stop receiving, flush the outbox, then close.
    Flush,
    /// Discard queued output.
    Now,
}

/// Whether the I/O layer reads from a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Receive {
    Pause,
    Resume,
}

/// Dead letters that were replayed or purged.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeadLettersDone {
    pub count: u64,
    /// The range that did not fit the budget and must be requested again.
    pub left: Option<RangeInclusive<u64>>,
}

/// Work that the I/O layer must apply in full before the next event. Each list is ordered.
#[derive(Debug, Default)]
pub struct Effects {
    /// Outboxes that became ready, to be sent at the end of the turn.
    pub send: Vec<ConnectionId>,
    /// Connections to pause or resume. The last entry for a connection wins.
    pub receive: Vec<(ConnectionId, Receive)>,
    /// Connections to close.
    pub close: Vec<(ConnectionId, Close, CloseReason)>,
    /// Credentials to verify on another thread, answered by [`Event::Verified`] or a control command.
    pub verify: Vec<(ConnectionId, Verification)>,
    /// Mesh links that became ready, to be flushed at the end of the turn.
    pub mesh: Vec<ShardId>,
    /// Connections whose teardown is complete. Their slots may be reused.
    pub forgotten: Vec<ConnectionId>,
    /// Log lines about clients.
    pub incidents: Vec<Incident>,
    /// Events for the control plane.
    pub notices: Vec<ControlEvent>,
    /// Disk operations, each answered by [`StreamsEvent::Disk`].
    pub disk: Vec<ringbolt_streams::Operation>,
    /// Log lines about streams.
    pub stream_lines: Vec<(ringbolt_streams::Incident, String)>,
    /// Responses to [`StreamsEvent::Ask`], with their tickets.
    pub stream_answers: Vec<(u64, Vec<u8>)>,
    /// Work for links to other servers.
    pub links: Vec<LinkEffect>,
    /// The result of replaying or purging dead letters.
    pub letters: Option<DeadLettersDone>,
    /// Every connection is gone and nothing more can arrive: the shard may stop.
    pub drained: bool,
}

impl Effects {
    pub fn is_empty(&self) -> bool {
        self.send.is_empty()
            && self.receive.is_empty()
            && self.close.is_empty()
            && self.verify.is_empty()
            && self.mesh.is_empty()
            && self.forgotten.is_empty()
            && self.incidents.is_empty()
            && self.notices.is_empty()
            && self.disk.is_empty()
            && self.stream_lines.is_empty()
            && self.stream_answers.is_empty()
            && self.links.is_empty()
            && self.letters.is_none()
            && !self.drained
    }

    pub fn clear(&mut self) {
        self.send.clear();
        self.receive.clear();
        self.close.clear();
        self.verify.clear();
        self.mesh.clear();
        self.forgotten.clear();
        self.incidents.clear();
        self.notices.clear();
        self.links.clear();
        debug_assert!(
            self.disk.is_empty() && self.stream_lines.is_empty() && self.stream_answers.is_empty(),
            "stream effects were not taken"
        );
        self.letters = None;
        self.drained = false;
    }
}

//! All that can happen to a shard, and all it can ask of its edge.

pub(crate) mod follow_up;
pub(crate) mod incident_log;
pub(crate) mod turn;

use crate::auth::tls::{Tls, TlsInfo};
use crate::auth::{Access, Verdict, Verification};
pub use crate::auth::{Dialect, Transport};
use crate::base::close_reason::CloseReason;
use crate::base::ids::{ConnectionId, ShardId};
use crate::budget::steps::TurnLength;
use crate::control::{ControlCommand, ControlEvent};
use crate::limits::Limits;
use crate::message::mesh_batch::MeshBatch;
use crate::monitoring::incidents::Incident;
use core::net::SocketAddr;
use core::ops::RangeInclusive;
use serde::{Deserialize, Serialize};

/// The only way in. Events are plain data, so that they can be recorded and replayed; what an event is
/// answered is in the [`Effects`].
#[derive(Debug)]
// A tag of its own is read sooner than one that is hidden in that of a variant.
#[repr(u8)]
pub enum Event<'a> {
    /// The edge accepted a connection.
    Opened(ConnectionId, Opening),
    /// TLS protects the connection from here on: what comes and what leaves.
    Secured(ConnectionId, &'a TlsInfo),
    /// Bytes of a connection, in order, cut anywhere.
    Bytes(ConnectionId, &'a [u8]),
    /// The outcome of a verification that was asked for.
    Verified(ConnectionId, Verdict),
    /// What the authority or a service of the server has decided.
    Decree(&'a ControlCommand),
    /// The segments last taken from this connection's outbox have left.
    Sent(ConnectionId),
    /// Some of their bytes have, the others are still under way.
    SentPart(ConnectionId),
    /// The peer has ended, or the edge cannot go on with it: nothing more comes of it. What is queued for
    /// it leaves before the connection is closed.
    Left(ConnectionId, CloseReason),
    /// The edge has let go of the connection; its slot may come back under a new generation.
    Closed(ConnectionId, Departure),
    /// Fewer NATS clients may be connected from now on, and this one is too many.
    Excess(ConnectionId),
    /// A batch from another shard. Batches of one shard arrive in the order they were taken.
    Mesh(ShardId, &'a MeshBatch),
    /// What was taken for this shard is on its way, and more is taken as soon as it is announced.
    MeshRoom(ShardId),
    /// A turn of the edge begins, and somebody waited for it. Wanted while [`super::Shard::is_behind`].
    Continue,
    /// The wall clock was set: the Unix time of the beginning of the shards' clock is another.
    ClockSet(u64),
    /// Turns are of that length from now on. The first ones are long.
    Turns(TurnLength),
    /// The turn is spent, but the next bytes of this connection are few: they may have its reserve. The edge
    /// says so because a capture does not keep how many they were.
    Brief(ConnectionId),
    /// Time passed. Wanted about every [`super::TICK_NANOS`].
    Tick,
    /// Who may connect from now on, and the limits; clients that no longer may are closed. Only those of
    /// [`Limits::take_over`] change.
    Settings(&'a Access, &'a Limits),
    /// Publish the dead letters of these numbers anew as they were. [`Effects::letters`] counts those that
    /// were taken.
    ReplayLetters(RangeInclusive<u64>),
    /// Forget dead letters likewise. [`Effects::letters`] counts those that were there.
    PurgeLetters(RangeInclusive<u64>),
    /// Tell the clients to leave, close them little by little, and stop when all are gone.
    LameDuck,
    /// Refuse new work, deliver what was accepted, then close.
    Drain,
    /// Only after [`super::Shard::start_streams`].
    Streams(StreamsEvent<'a>),
}

#[derive(Debug)]
pub enum StreamsEvent<'a> {
    /// Wanted once in a turn of the edge, when [`super::Shard::streams_due`] has come.
    Turn,
    /// What was read is taken out: an event that owned it would make all others dearer.
    Disk(&'a mut ringbolt_streams::Done),
    /// A request of the operator to the API of an account, answered in [`Effects::stream_answers`].
    Ask { ticket: u64, account: &'a str, subject: &'a str, payload: &'a [u8] },
}

/// What is known of a connection from the start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Opening {
    pub dialect: Dialect,
    pub transport: Transport,
    /// Where it comes from, if the edge could tell.
    pub peer: Option<SocketAddr>,
    /// How long ago it was accepted: the time to be admitted in is counted from then on.
    pub age_nanos: u64,
    /// What nobody can guess, for a client to sign.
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

/// Who ended a connection, as the edge saw it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Departure {
    /// The peer closed, or the shard had asked for it.
    Ordinary,
    /// The socket failed.
    Failed,
    /// What stands between the socket and the shard could not go on.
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
    /// Stop receiving, send what the outbox holds, then close.
    Flush,
    /// Drop what is queued.
    Now,
}

/// Whether the edge is to receive from a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Receive {
    /// Its publisher is held back.
    Pause,
    Resume,
}

/// Dead letters that were replayed or purged.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeadLettersDone {
    pub count: u64,
    /// Those that a turn had no time for: they are to be asked for in another event.
    pub left: Option<RangeInclusive<u64>>,
}

/// What the edge must do, in full, before the next event. The order within each list is kept.
#[derive(Debug, Default)]
pub struct Effects {
    /// Outboxes that turned from idle to ready: send at the end of the turn.
    pub send: Vec<ConnectionId>,
    /// From whom to receive no more, and from whom again: of a connection the last counts.
    pub receive: Vec<(ConnectionId, Receive)>,
    /// Which to end, how, and why.
    pub close: Vec<(ConnectionId, Close, CloseReason)>,
    /// Proofs to check on another thread; each is answered by [`Event::Verified`], or by a decree.
    pub verify: Vec<(ConnectionId, Verification)>,
    /// Links that turned from idle to ready: take a batch at the end of the turn.
    pub mesh: Vec<ShardId>,
    /// Connections that the edge has nothing of any more and that are forgotten: their places may be others'.
    pub forgotten: Vec<ConnectionId>,
    /// What to tell whoever runs the server.
    pub incidents: Vec<Incident>,
    /// What to tell the authority, the services and the audit log.
    pub notices: Vec<ControlEvent>,
    /// Each is answered by [`StreamsEvent::Disk`].
    pub disk: Vec<ringbolt_streams::Operation>,
    /// What the log is to say of streams.
    pub stream_lines: Vec<(ringbolt_streams::Incident, String)>,
    /// By ticket.
    pub stream_answers: Vec<(u64, Vec<u8>)>,
    /// What became of dead letters, if the event was about some.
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
        debug_assert!(
            self.disk.is_empty() && self.stream_lines.is_empty() && self.stream_answers.is_empty(),
            "those of streams are taken out"
        );
        self.letters = None;
        self.drained = false;
    }
}

//! The I/O state of a connection: its operations in flight and the progress of its close.

use super::layer::LayerFactory;
use ringbolt_ring::Slot;
use ringbolt_shard::auth::Protocol;
use ringbolt_shard::{ConnectionId, Departure, Nanos, Transport};
use std::num::NonZeroU64;
use std::time::Duration;

/// How long a peer has to read the rest of its outbox.
pub const FLUSH_TIME_MAX: Duration = Duration::from_secs(5);
/// How long a peer has to close its side after ours. Closing with unread input would reset the connection,
/// and the peer could lose the final error.
pub const LINGER_TIME_MAX: Duration = Duration::from_secs(1);

/// How long a peer's input is still processed after a send to it has failed.
pub const INPUT_GRACE_TIME: Duration = Duration::from_secs(1);

/// A peer that still sends this long after our shutdown is ignoring it.
pub const CLOSE_NOTICE_TIME: Duration = Duration::from_millis(100);

/// The protocol and transport of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectionKind {
    pub protocol: Protocol,
    pub transport: Transport,
}

/// How a listener's connections are set up.
#[derive(Clone)]
pub struct ListenerSpec {
    pub kind: ConnectionKind,
    /// Creates the layer of each connection, if the listener has one.
    pub wrap: Option<LayerFactory>,
    /// Trusted proxies send a PROXY header first.
    pub proxied: bool,
    /// Only this host can reach the listener.
    pub is_local: bool,
}

/// What the connection limiter is waiting for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AdmissionState {
    ProxyHeader,
    /// The core has not admitted the client yet.
    Unadmitted,
    Done,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReceiveState {
    Idle,
    Armed,
    /// Armed for several buffers, after which the receive ends.
    Quota,
    /// Armed for one buffer.
    Once,
    /// A cancellation is in flight.
    Cancelling,
}

/// The stages of closing a connection, in order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CloseState {
    Open,
    /// Close when the outbox is empty.
    Flushing,
    /// Our side is shut down. Waiting for the peer's end of stream lets it read our last bytes.
    Lingering,
    /// Both sides are shut down. The core is notified once no operation is in flight.
    ShutDown,
    /// The core is freeing the connection's resources. The socket stays open so that its slot is not reused.
    Releasing,
    /// The close is in flight.
    Closing,
}

#[derive(Clone, Copy, Debug)]
pub struct Connection {
    pub id: ConnectionId,
    pub kind: ConnectionKind,
    /// The number of the listener that accepted it; `None` if it was attached.
    pub listener: Option<u8>,
    pub admission: AdmissionState,
    pub accepted: Nanos,
    /// The peer lookup is queued or in flight.
    pub looking_up: bool,
    /// The core knows this connection.
    pub announced: bool,
    pub receiving: ReceiveState,
    /// False while the core has paused the publisher.
    pub wanted: bool,
    /// It has a TLS or WebSocket layer.
    pub layered: bool,
    /// The layer cannot take more input now.
    pub layer_busy: bool,
    pub sending: bool,
    /// The peer has closed its sending side. It may still be reading.
    pub input_ended: bool,
    pub close_state: CloseState,
    /// The client, not the server, began the close.
    pub closed_by_client: bool,
    /// When flushing or lingering ends. On an open connection: the end of the grace time after a failed send,
    /// or 0.
    pub close_deadline: Nanos,
    pub departure: Departure,
    /// The turn of the last receive, wrapping.
    pub received_in_turn: u32,
    /// The last receive filled its buffer, so more input is likely.
    pub filled_buffer: bool,
    /// Whether the client is a bulk sender, and when that classification expires.
    is_bulk: bool,
    classified_until: Nanos,
    /// It is waiting for a receive quota.
    pub queued: bool,
    /// Whether its first packets were received on the shard's core, if that is known.
    pub is_on_packet_cpu: Option<bool>,
    /// Its position among the NATS clients of all shards.
    pub ticket: Option<NonZeroU64>,
}

// Every idle client has one of these, and they are copied when the table grows.
const _: () = assert!(size_of::<Option<Connection>>() <= 64);

impl Connection {
    /// Whether its bytes are NATS protocol lines, which a trace can show without their secrets.
    pub fn speaks_nats(&self) -> bool {
        self.kind.protocol == Protocol::Nats
    }

    pub fn new(id: ConnectionId, listener: Option<u8>, kind: ConnectionKind, accepted: Nanos) -> Connection {
        Connection {
            id,
            kind,
            listener,
            admission: AdmissionState::Done,
            accepted,
            looking_up: false,
            announced: false,
            receiving: ReceiveState::Idle,
            wanted: true,
            layered: false,
            layer_busy: false,
            sending: false,
            input_ended: false,
            close_deadline: Nanos(0),
            close_state: CloseState::Open,
            closed_by_client: false,
            departure: Departure::Ordinary,
            received_in_turn: 0,
            filled_buffer: false,
            is_bulk: false,
            classified_until: Nanos(0),
            queued: false,
            is_on_packet_cpu: None,
            ticket: None,
        }
    }

    /// Whether input is still passed to the core.
    pub fn is_open(&self) -> bool {
        self.close_state == CloseState::Open
    }

    /// Classifies the client by a read, valid until `until`. Returns whether it is interactive.
    #[inline]
    pub fn record_input(&mut self, is_large: bool, now: Nanos, until: Nanos) -> bool {
        if is_large || !self.is_bulk || now >= self.classified_until {
            (self.is_bulk, self.classified_until) = (is_large, until);
        }
        !self.is_bulk
    }

    /// Returns true for the first output after a small read, which is probably an awaited reply.
    #[inline]
    pub fn take_reply_priority(&mut self, now: Nanos) -> bool {
        !self.is_bulk && now < std::mem::take(&mut self.classified_until)
    }

    /// Whether the peer has had time to notice our shutdown.
    pub fn ignores_close(&self, now: Nanos) -> bool {
        let rest = (LINGER_TIME_MAX - CLOSE_NOTICE_TIME).as_nanos() as u64;
        self.close_state == CloseState::Lingering && now.0 + rest >= self.close_deadline.0
    }

    /// Whether to keep receiving, if only to discard the input.
    pub fn wants_more(&self) -> bool {
        let discarding =
            !self.input_ended && matches!(self.close_state, CloseState::Flushing | CloseState::Lingering);
        (self.is_open() && self.wanted && !self.layer_busy) || discarding
    }

    /// Whether no operation is in flight.
    pub fn is_idle(&self) -> bool {
        self.receiving == ReceiveState::Idle && !self.sending && !self.looking_up
    }

    pub fn overdue(&self, now: Nanos) -> bool {
        matches!(self.close_state, CloseState::Flushing | CloseState::Lingering) && now >= self.close_deadline
    }
}

/// A shard's connections, by slot.
#[derive(Debug, Default)]
pub struct Connections {
    slots: Vec<Option<Connection>>,
    generation: u32,
    count: usize,
}

impl Connections {
    pub fn open(
        &mut self,
        slot: Slot,
        listener: Option<u8>,
        kind: ConnectionKind,
        now: Nanos,
    ) -> &mut Connection {
        let index = slot.0 as usize;
        if self.slots.len() <= index {
            self.slots.resize(index + 1, None);
        }
        assert!(self.slots[index].is_none(), "the slot is already in use");
        self.generation = self.generation.wrapping_add(1);
        let id = ConnectionId { slot: slot.0, generation: self.generation };
        self.count += 1;
        self.slots[index].insert(Connection::new(id, listener, kind, now))
    }

    pub fn remove(&mut self, slot: Slot) -> Option<Connection> {
        let connection = self.slots.get_mut(slot.0 as usize)?.take()?;
        self.count -= 1;
        Some(connection)
    }

    #[inline]
    pub fn at(&mut self, slot: Slot) -> Option<&mut Connection> {
        self.slots.get_mut(slot.0 as usize)?.as_mut()
    }

    #[inline]
    pub fn get(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        self.at(Slot(id.slot)).filter(|connection| connection.id == id)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Connection> {
        self.slots.iter().flatten()
    }

    /// An exclusive upper bound on the slots in use.
    pub fn slots(&self) -> u32 {
        self.slots.len() as u32
    }

    pub fn len(&self) -> usize {
        self.count
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }
}

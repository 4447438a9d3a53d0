//! A connection as the edge sees it: which operations the kernel holds, and how far its end has come.

use super::layer::Wrap;
use ringbolt_ring::Slot;
use ringbolt_shard::{ConnectionId, Departure, Dialect, Nanos, Transport};
use std::num::NonZeroU64;
use std::time::Duration;

/// A peer gets this long to read what its outbox still held.
pub const FLUSH_TIME_MAX: Duration = Duration::from_secs(5);
/// A peer gets this long to close its side after ours. Closing with bytes unread would reset the
/// connection, and the peer could lose the frame that tells it why.
pub const LINGER_TIME_MAX: Duration = Duration::from_secs(1);

/// For so long what a peer has said is still handled after a send to it has failed.
pub const HEARD_OUT_TIME_MAX: Duration = Duration::from_secs(1);

/// Who still says something so much later has been told, and does not listen.
pub const TOLD_AFTER: Duration = Duration::from_millis(100);

/// What is known of a connection by its listener.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Listening {
    pub dialect: Dialect,
    pub transport: Transport,
}

/// A listener, as the loops know it.
#[derive(Clone)]
pub struct Entrance {
    pub listening: Listening,
    /// What makes the layers of its connections, if they have one.
    pub wrap: Option<Wrap>,
    /// Proxies begin with a header here.
    pub proxied: bool,
    /// Only this host reaches it.
    pub is_local: bool,
}

/// What the gate still wants of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Arrival {
    /// The header of its proxy.
    Header,
    /// To hear that it was admitted.
    Unadmitted,
    Done,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Receiving {
    Idle,
    Armed,
    /// Armed for a ration of several buffers, with which it ends by itself.
    Rationed,
    /// Likewise, of one.
    Once,
    /// A cancel is on its way to an armed receive.
    Cancelling,
}

/// The end of a connection, in order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ending {
    No,
    /// Close when the outbox is empty.
    Flushing,
    /// Our side is shut; the peer's end of stream is awaited, so that it reads our last bytes.
    Lingering,
    /// Both sides are shut; when no operation is left in the kernel, the shard is told.
    ShutDown,
    /// The shard gives back what the connection had; closed when it has forgotten it, so that nobody else
    /// gets its slot before.
    Forgetting,
    /// The close itself is in the kernel.
    Closing,
}

#[derive(Clone, Copy, Debug)]
pub struct Connection {
    pub id: ConnectionId,
    pub listening: Listening,
    /// The number of its listener.
    pub entrance: u8,
    pub arrival: Arrival,
    pub accepted: Nanos,
    /// The kernel looks its peer up; the shard does not know of it yet.
    pub looking_up: bool,
    /// The shard knows of it.
    pub announced: bool,
    pub receiving: Receiving,
    /// The shard wants bytes; false while it holds the publisher back.
    pub wanted: bool,
    /// There is a layer between it and the shard.
    pub layered: bool,
    /// That has enough to do for now.
    pub held: bool,
    pub sending: bool,
    /// The peer has closed its sending side. It may still be reading.
    pub input_ended: bool,
    pub ending: Ending,
    /// The client, not the server, began the close.
    pub closed_by_client: bool,
    /// When flushing or lingering is over. While it is open: until when what it has said is handled though a
    /// send has failed; 0 while none has.
    pub ends_at: Nanos,
    pub departure: Departure,
    /// The turn in which it last received something, in 32 bits.
    pub fed_in: u32,
    /// That filled a buffer: there is probably more.
    pub filled_buffer: bool,
    /// Whether it has said much at once, or else a little, and until when that is remembered.
    said_much: bool,
    remembered_until: Nanos,
    /// It waits to be received from.
    pub queued: bool,
    /// Its place among the NATS clients of all shards.
    pub place: Option<NonZeroU64>,
}

// Each idle client has one, and they are moved as their table grows.
const _: () = assert!(size_of::<Option<Connection>>() <= 64);

impl Connection {
    pub fn new(id: ConnectionId, entrance: u8, listening: Listening, accepted: Nanos) -> Connection {
        Connection {
            id,
            listening,
            entrance,
            arrival: Arrival::Done,
            accepted,
            looking_up: false,
            announced: false,
            receiving: Receiving::Idle,
            wanted: true,
            layered: false,
            held: false,
            sending: false,
            input_ended: false,
            ends_at: Nanos(0),
            ending: Ending::No,
            closed_by_client: false,
            departure: Departure::Ordinary,
            fed_in: 0,
            filled_buffer: false,
            said_much: false,
            remembered_until: Nanos(0),
            queued: false,
            place: None,
        }
    }

    /// Whether received bytes still concern the shard.
    pub fn is_open(&self) -> bool {
        self.ending == Ending::No
    }

    /// It has said something, which is remembered until then. Returns whether it is one who says little.
    #[inline]
    pub fn has_said(&mut self, is_much: bool, now: Nanos, until: Nanos) -> bool {
        if is_much || !self.said_much || now >= self.remembered_until {
            (self.said_much, self.remembered_until) = (is_much, until);
        }
        !self.said_much
    }

    /// It is sent something. Returns whether that is the first since it said a little, and so waited for.
    #[inline]
    pub fn is_answered(&mut self, now: Nanos) -> bool {
        !self.said_much && now < std::mem::take(&mut self.remembered_until)
    }

    /// Whether its peer has had time to read that nothing it says is heard.
    pub fn has_been_told(&self, now: Nanos) -> bool {
        let rest = (LINGER_TIME_MAX - TOLD_AFTER).as_nanos() as u64;
        self.ending == Ending::Lingering && now.0 + rest >= self.ends_at.0
    }

    /// Whether more is to be received, be it to be discarded.
    pub fn wants_more(&self) -> bool {
        let discarding = !self.input_ended && matches!(self.ending, Ending::Flushing | Ending::Lingering);
        (self.is_open() && self.wanted && !self.held) || discarding
    }

    /// Whether the kernel holds nothing of this connection.
    pub fn is_quiet(&self) -> bool {
        self.receiving == Receiving::Idle && !self.sending && !self.looking_up
    }

    pub fn overdue(&self, now: Nanos) -> bool {
        matches!(self.ending, Ending::Flushing | Ending::Lingering) && now >= self.ends_at
    }
}

/// All connections of a shard's edge, by slot.
#[derive(Debug, Default)]
pub struct Connections {
    slots: Vec<Option<Connection>>,
    generation: u32,
    count: usize,
}

impl Connections {
    pub fn open(&mut self, slot: Slot, entrance: u8, listening: Listening, now: Nanos) -> &mut Connection {
        let index = slot.0 as usize;
        if self.slots.len() <= index {
            self.slots.resize(index + 1, None);
        }
        assert!(self.slots[index].is_none(), "the kernel gave out a slot that is in use");
        self.generation = self.generation.wrapping_add(1);
        let id = ConnectionId { slot: slot.0, generation: self.generation };
        self.count += 1;
        self.slots[index].insert(Connection::new(id, entrance, listening, now))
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

    /// All connections are in so many slots.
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

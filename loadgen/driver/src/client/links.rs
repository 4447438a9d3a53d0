//! Sockets on one ring, or streams in shared memory, each with its transport.

use crate::transport::Wire;
use ringbolt_ring::{
    Address, Chunk, Completion, ReceiveOutcome, ReceivedBuffer, Ring, RingConfig, Slot, Wait,
};
use ringbolt_shm::{Connection, Options, Stream};
use socket2::Socket;
use std::io::{self, ErrorKind, Read, Write};

/// Of shared memory. It is small enough to be parsed from the first-level cache.
const READ_BYTES: usize = 16 << 10;
/// Reads per stream and turn: a ring of the default size.
const READS_MAX: usize = 16;

/// A ring and the links on it, by their index, which is also their slot.
///
/// It owns the buffers, the rearming of receives and the order in which a socket is closed, so its user sees
/// only plain bytes and [`Event`]s. Received bytes stay in the ring's own buffer until the next event.
pub(super) struct Links {
    ring: Ring,
    all: Vec<Link>,
    input: Input,
    /// What a wire has unpacked last.
    plain: Vec<u8>,
    /// What was last read from shared memory. It is empty while the links are sockets.
    copied: Vec<u8>,
    /// The stream that this turn polls next, and how often it has been read.
    polled: (usize, usize),
}

/// Where the bytes of the last [`Event::Received`] are.
enum Input {
    Ring(ReceivedBuffer),
    Copied(usize),
    Plain,
}

#[derive(Default)]
struct Link {
    wire: Option<Box<Wire>>,
    /// Replaces the socket.
    stream: Option<Box<Stream>>,
    /// Bytes for the socket or the stream, and how many of them have gone.
    packed: Vec<u8>,
    gone: usize,
    /// The empty list for the next send.
    chunks: Vec<Chunk>,
    is_open: bool,
    /// It wants more bytes. Otherwise a receive that ends is not armed again.
    is_reading: bool,
    /// A receive is in flight, or the connect before it.
    is_receiving: bool,
    is_sending: bool,
}

/// What has happened to a link.
pub(super) enum Event {
    Connected,
    Unreachable(io::Error),
    /// See [`Links::received`]. Its transport may have something to answer.
    Received,
    /// Its transport has refused what came.
    Damaged(String),
    /// If a send fails, this follows behind what has arrived, which may be the server's reason.
    Ended(Option<io::Error>),
    /// After [`Links::close`], it may connect again.
    Closed,
}

impl Links {
    pub fn new(config: RingConfig) -> io::Result<Links> {
        let all = (0..config.slots).map(|_| Link::default()).collect();
        let (ring, input) = (Ring::new(config)?, Input::Plain);
        Ok(Links { ring, all, input, plain: Vec::new(), copied: Vec::new(), polled: (0, 0) })
    }

    pub fn connect(&mut self, index: usize, socket: Socket, address: &Address) -> io::Result<()> {
        self.all[index] = Link { is_open: true, is_receiving: true, ..Link::default() };
        self.ring.install(Slot(index as u32), socket.into())?;
        self.ring.connect(Slot(index as u32), address)?;
        // At once: no client waits for another, and a server on this core for no long call of the kernel.
        self.ring.turn(Wait::Poll).map(drop)
    }

    /// Connects through shared memory, which has no event for that.
    pub fn share_memory(&mut self, index: usize, address: &Address) -> io::Result<()> {
        let Address::Unix(path) = address else {
            return Err(io::Error::other("--shm requires --address unix:PATH"));
        };
        let Connection::Shared(stream) = ringbolt_shm::connect(path, &Options::default())? else {
            return Err(io::Error::other("the server declined shared memory: check its shm_bytes_max"));
        };
        self.all[index] = Link { stream: Some(Box::new(stream)), is_reading: true, ..Link::default() };
        self.copied.resize(READ_BYTES, 0);
        Ok(())
    }

    /// Set it before the first send.
    #[inline]
    pub fn wire(&mut self, index: usize) -> &mut Option<Box<Wire>> {
        &mut self.all[index].wire
    }

    #[inline]
    pub fn shares_memory(&self) -> bool {
        !self.copied.is_empty()
    }

    /// Takes from `out` what can be sent now, and starts to send all of that or only one byte. Returns
    /// whether it must be called again, although nothing new is written or received.
    #[inline]
    pub fn send(&mut self, index: usize, out: &mut Vec<u8>, trickles: bool) -> io::Result<bool> {
        let link = &mut self.all[index];
        if link.is_sending {
            return Ok(true);
        }
        if link.gone == link.packed.len() {
            link.packed.clear();
            link.gone = 0;
            match &mut link.wire {
                Some(wire) => wire.pack(out, &mut link.packed),
                None => std::mem::swap(out, &mut link.packed),
            }
        }
        let bytes = match (&link.packed[link.gone..], &mut link.stream) {
            ([], _) => return Ok(false),
            (rest, Some(stream)) => {
                // The next read reports a close.
                link.gone += stream.write(rest).unwrap_or(0);
                return Ok(link.gone < link.packed.len() || !out.is_empty());
            }
            (&[first, ..], None) if trickles => {
                link.gone += 1;
                vec![first]
            }
            _ => std::mem::take(&mut link.packed),
        };
        link.is_sending = true;
        link.chunks.push(Chunk::Owned(bytes));
        self.ring.send(Slot(index as u32), std::mem::take(&mut link.chunks)).map(|()| trickles)
    }

    /// Leaves all further bytes to the server.
    pub fn stop_reading(&mut self, index: usize) -> io::Result<()> {
        let link = &mut self.all[index];
        let is_armed = std::mem::take(&mut link.is_reading) && link.is_receiving;
        if is_armed { self.ring.cancel_receive(Slot(index as u32)) } else { Ok(()) }
    }

    /// The server then reads the end of the stream. Returns whether its own end will be reported.
    pub fn stop_writing(&mut self, index: usize) -> io::Result<bool> {
        let link = &self.all[index];
        if !link.is_open {
            return Ok(false);
        }
        self.ring.shut_down_writes(Slot(index as u32)).map(|()| link.is_reading)
    }

    /// Ends a link's operations. The last of them frees its slot, and only that is reported.
    pub fn close(&mut self, index: usize) -> io::Result<()> {
        self.stop_reading(index)?;
        if !std::mem::take(&mut self.all[index].is_open) {
            return Ok(());
        }
        self.ring.shut_down(Slot(index as u32))?;
        self.free_if_idle(index)
    }

    /// Submits what was started, and waits as told. See [`Ring::turn`].
    #[inline]
    pub fn turn(&mut self, wait: Wait) -> io::Result<bool> {
        self.release();
        self.polled = (0, 0);
        // With shared memory, the ring has no sockets, and only serves to sleep.
        if self.shares_memory() && matches!(wait, Wait::Poll) { Ok(false) } else { self.ring.turn(wait) }
    }

    /// The next event of the last turn, with the index of its link.
    #[inline]
    pub fn next_event(&mut self) -> io::Result<Option<(usize, Event)>> {
        self.release();
        if self.shares_memory() {
            return Ok(self.poll_streams());
        }
        while let Some(completion) = self.ring.next() {
            if let Some(event) = self.complete(completion)? {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }

    /// The bytes of the dialect that the last event has brought, cut anywhere.
    #[inline]
    pub fn received(&self) -> &[u8] {
        match &self.input {
            Input::Ring(buffer) => self.ring.bytes(buffer),
            Input::Copied(length) => &self.copied[..*length],
            Input::Plain => &self.plain,
        }
    }

    #[inline]
    fn release(&mut self) {
        if let Input::Ring(buffer) = std::mem::replace(&mut self.input, Input::Plain) {
            self.ring.recycle(buffer);
        }
    }

    #[inline]
    fn poll_streams(&mut self) -> Option<(usize, Event)> {
        loop {
            let (index, reads) = self.polled;
            let link = self.all.get_mut(index)?;
            self.polled = (index + 1, 0);
            let Some(stream) = link.stream.as_mut().filter(|_| link.is_reading) else { continue };
            let event = match stream.read(&mut self.copied) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
                Err(error) => Event::Ended(Some(error)),
                Ok(0) => Event::Ended(None),
                Ok(length) => {
                    if length == READ_BYTES && reads + 1 < READS_MAX {
                        self.polled = (index, reads + 1);
                    }
                    self.input = Input::Copied(length);
                    self.unpack(index)
                }
            };
            return Some((index, event));
        }
    }

    #[inline]
    fn complete(&mut self, completion: Completion) -> io::Result<Option<(usize, Event)>> {
        let (index, event) = match completion {
            Completion::Received { slot, outcome } => (slot.0 as usize, self.receive(slot, outcome)?),
            Completion::Sent { slot, mut chunks, .. } => {
                let link = &mut self.all[slot.0 as usize];
                if let (Some(Chunk::Owned(bytes)), true) = (chunks.pop(), link.packed.is_empty()) {
                    (link.gone, link.packed) = (bytes.len(), bytes);
                }
                (link.is_sending, link.chunks) = (false, chunks);
                (slot.0 as usize, None)
            }
            Completion::Connected { slot, error } => {
                let link = &mut self.all[slot.0 as usize];
                link.is_reading = link.is_open && error.is_none();
                self.arm(slot)?;
                (slot.0 as usize, Some(error.map_or(Event::Connected, Event::Unreachable)))
            }
            Completion::Closed { slot } => return Ok(Some((slot.0 as usize, Event::Closed))),
            _ => return Ok(None),
        };
        if !self.all[index].is_open {
            self.release();
            return self.free_if_idle(index).map(|()| None);
        }
        Ok(event.map(|event| (index, event)))
    }

    #[inline]
    fn receive(&mut self, slot: Slot, outcome: ReceiveOutcome) -> io::Result<Option<Event>> {
        let error = match outcome {
            ReceiveOutcome::Data { buffer, armed } => {
                self.input = Input::Ring(buffer);
                if !armed {
                    self.arm(slot)?;
                }
                return Ok(Some(self.unpack(slot.0 as usize)));
            }
            ReceiveOutcome::BuffersExhausted => return self.arm(slot).map(|()| None),
            ReceiveOutcome::Failed(error) => Some(error),
            _ => None,
        };
        let link = &mut self.all[slot.0 as usize];
        link.is_receiving = false;
        Ok(std::mem::take(&mut link.is_reading).then_some(Event::Ended(error)))
    }

    fn arm(&mut self, slot: Slot) -> io::Result<()> {
        let link = &mut self.all[slot.0 as usize];
        link.is_receiving = link.is_reading;
        if link.is_reading { self.ring.receive(slot) } else { Ok(()) }
    }

    #[inline]
    fn unpack(&mut self, index: usize) -> Event {
        let (Some(wire), input) = (&mut self.all[index].wire, &mut self.input) else {
            return Event::Received;
        };
        let unpacked = match input {
            Input::Ring(buffer) => wire.unpack(self.ring.bytes_mut(buffer), &mut self.plain),
            Input::Copied(length) => wire.unpack(&mut self.copied[..*length], &mut self.plain),
            Input::Plain => unreachable!("it was received"),
        };
        self.all[index].wire.take_if(|wire| wire.is_spent());
        self.release();
        unpacked.map_or_else(Event::Damaged, |()| Event::Received)
    }

    fn free_if_idle(&mut self, index: usize) -> io::Result<()> {
        let link = &self.all[index];
        if link.is_receiving || link.is_sending { Ok(()) } else { self.ring.close(Slot(index as u32)) }
    }
}

//! Sockets on one ring, each with its transport and its unparsed input.

use crate::transport::Wire;
use ringbolt_ring::{Address, Chunk, Completion, ReceiveOutcome, Ring, RingConfig, Slot, Wait};
use socket2::Socket;
use std::io;

/// A ring and the sockets on it, by their index.
///
/// It owns the slots, the buffers and the rearming of receives, so a load sees only plain bytes and
/// [`Event`]s. The driver of messages does not use it, because that parses in the ring's own buffers.
pub struct Links {
    ring: Ring,
    all: Vec<Link>,
    /// By slot: the index of its link, until that gets another socket.
    owners: Vec<Option<usize>>,
    /// What a wire has unpacked last.
    plain: Vec<u8>,
}

/// A socket that has logged in with blocking calls.
pub struct LoggedIn {
    pub socket: Socket,
    pub wire: Option<Box<Wire>>,
    /// What has come behind the confirmation of the login.
    pub input: Vec<u8>,
}

struct Link {
    slot: Slot,
    wire: Option<Box<Wire>>,
    input: Vec<u8>,
    /// Packed bytes that [`Links::send_part`] has held back.
    held: Vec<u8>,
    /// What the next send is made of; none while one is under way, or the connect.
    spare: Option<Vec<Chunk>>,
}

/// What has happened to a link.
pub enum Event {
    /// Its connect or its send has ended. If a send has failed, so will the receive, behind what has arrived.
    Writable,
    /// Its input has grown, or its transport has something to answer.
    Received,
    /// Its transport has refused what came.
    Damaged(String),
    Closed,
}

impl Links {
    pub fn new(config: RingConfig) -> io::Result<Links> {
        Ok(Links { ring: Ring::new(config)?, all: Vec::new(), owners: Vec::new(), plain: Vec::new() })
    }

    /// Adds a link, which has the next index.
    pub fn add(&mut self, socket: LoggedIn) -> io::Result<()> {
        let link = self.install(self.all.len(), socket)?;
        self.all.push(link);
        Ok(())
    }

    /// The same with a socket that has yet to connect. If that fails, so does [`Links::next_event`].
    pub fn connect(&mut self, socket: Socket, address: &Address, wire: Option<Box<Wire>>) -> io::Result<()> {
        let slot = self.take_slot(self.all.len(), socket)?;
        self.all.push(Link { slot, wire, input: Vec::new(), held: Vec::new(), spare: None });
        self.ring.connect(slot, address)
    }

    /// Gives a link another socket. That takes a new slot, so that late completions cannot pass for its own.
    pub fn replace(&mut self, index: usize, socket: LoggedIn) -> io::Result<()> {
        let old = self.all[index].slot;
        self.all[index] = self.install(index, socket)?;
        self.owners[old.0 as usize] = None;
        self.ring.shut_down(old)?;
        self.ring.close(old)
    }

    /// Starts to send `out`, and empties it, unless a send is under way.
    #[inline]
    pub fn send(&mut self, index: usize, out: &mut Vec<u8>) -> io::Result<()> {
        let link = &mut self.all[index];
        let Some(mut chunks) = link.spare.take_if(|_| !out.is_empty()) else { return Ok(()) };
        let mut bytes = if let Some(Chunk::Owned(bytes)) = chunks.pop() { bytes } else { Vec::new() };
        bytes.clear();
        match &mut link.wire {
            Some(wire) => wire.pack(out, &mut bytes),
            None => std::mem::swap(out, &mut bytes),
        }
        chunks.push(Chunk::Owned(bytes));
        self.ring.send(link.slot, chunks)
    }

    /// Starts to send at most so many bytes of the handshakes and of `out`. Returns whether it has.
    pub fn send_part(&mut self, index: usize, out: &mut Vec<u8>, bytes_max: usize) -> io::Result<bool> {
        let link = &mut self.all[index];
        match &mut link.wire {
            Some(wire) => wire.pack(out, &mut link.held),
            None => link.held.append(out),
        }
        if link.spare.take_if(|_| !link.held.is_empty()).is_none() {
            return Ok(false);
        }
        let rest = link.held.split_off(bytes_max.min(link.held.len()));
        let part = std::mem::replace(&mut link.held, rest);
        self.ring.send(link.slot, vec![Chunk::Owned(part)]).map(|()| true)
    }

    /// Submits what was started, and waits as told. See [`Ring::turn`].
    #[inline]
    pub fn turn(&mut self, wait: Wait) -> io::Result<bool> {
        self.ring.turn(wait)
    }

    /// The next event of the last turn, with the index of its link.
    #[inline]
    pub fn next_event(&mut self) -> io::Result<Option<(usize, Event)>> {
        while let Some(completion) = self.ring.next() {
            if let Some(event) = self.complete(completion)? {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }

    /// The received bytes. Whoever parses them removes them.
    #[inline]
    pub fn input(&mut self, index: usize) -> &mut Vec<u8> {
        &mut self.all[index].input
    }

    fn install(&mut self, index: usize, LoggedIn { socket, wire, input }: LoggedIn) -> io::Result<Link> {
        let slot = self.take_slot(index, socket)?;
        self.ring.receive(slot)?;
        Ok(Link { slot, wire, input, held: Vec::new(), spare: Some(Vec::new()) })
    }

    fn take_slot(&mut self, index: usize, socket: Socket) -> io::Result<Slot> {
        let slot = Slot(self.owners.len() as u32);
        if slot.0 == self.ring.slots() {
            return Err(io::Error::other("too many connections were lost"));
        }
        self.ring.install(slot, socket.into())?;
        self.owners.push(Some(index));
        Ok(slot)
    }

    #[inline]
    fn complete(&mut self, completion: Completion) -> io::Result<Option<(usize, Event)>> {
        let (slot, chunks) = match completion {
            Completion::Received { slot, outcome } => return self.receive(slot, outcome),
            Completion::Sent { slot, chunks, .. } => (slot, chunks),
            Completion::Connected { error: Some(error), .. } => return Err(error),
            Completion::Connected { slot, error: None } => {
                self.ring.receive(slot)?;
                (slot, Vec::new())
            }
            _ => return Ok(None),
        };
        let Some(index) = self.owners[slot.0 as usize] else { return Ok(None) };
        self.all[index].spare = Some(chunks);
        Ok(Some((index, Event::Writable)))
    }

    #[inline]
    fn receive(&mut self, slot: Slot, outcome: ReceiveOutcome) -> io::Result<Option<(usize, Event)>> {
        let Some(index) = self.owners[slot.0 as usize] else {
            if let ReceiveOutcome::Data { buffer, .. } = outcome {
                self.ring.recycle(buffer);
            }
            return Ok(None);
        };
        let (mut buffer, is_armed) = match outcome {
            ReceiveOutcome::Data { buffer, armed } => (buffer, armed),
            ReceiveOutcome::BuffersExhausted => return self.ring.receive(slot).map(|()| None),
            _ => return Ok(Some((index, Event::Closed))),
        };
        let (Link { wire, input, .. }, received) = (&mut self.all[index], self.ring.bytes_mut(&mut buffer));
        let unpacked = match wire {
            Some(wire) => wire.unpack(received, &mut self.plain).map(|()| &self.plain[..]),
            None => Ok(&*received),
        };
        let event = unpacked.map_or_else(Event::Damaged, |bytes| {
            input.extend_from_slice(bytes);
            Event::Received
        });
        self.ring.recycle(buffer);
        if !is_armed {
            self.ring.receive(slot)?;
        }
        Ok(Some((index, event)))
    }
}

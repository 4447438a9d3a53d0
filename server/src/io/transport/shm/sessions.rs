//! A shard's shared-memory connections, and the list of those that it polls.
//!
//! A session is polled from its first activity until the shard sleeps or a whole tick passes without any.
//! After that it is *parked*: it costs nothing, and its client sends a wake-up.

use super::budget::Budget;
use super::completion::{Buffer, Done, map_buffer};
use super::session::{Phase, Session};
use ringbolt_ring::{Chunk, Completion, ReceiveOutcome, Ring, Slot, Wait};
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::{Counter, Counters};
use ringbolt_shm::Preamble;
use std::collections::{BTreeSet, VecDeque};
use std::io;

const POLLS_PER_TURN: usize = 256;
/// The polls of a turn copy at most this many receive buffers' worth, or less if the receive window is small.
const BUFFERS_PER_TURN: u16 = 8;
/// The most that one send copies in a turn.
const SEND_BYTES_MAX: u32 = 256 << 10;
/// An offer holds up to four descriptors, so all offers get a quarter of the open-file limit.
const OPEN_FILES_PER_OFFER: usize = 16;

#[derive(Default, Debug)]
enum Entry {
    #[default]
    Socket,
    /// A Unix socket on which nothing was received or sent yet.
    Undecided,
    Session(Box<Session>),
}

#[derive(Debug)]
pub struct Sessions {
    budget: Budget,
    /// By slot.
    entries: Vec<Entry>,
    polled: VecDeque<Slot>,
    /// Sessions whose socket may need an operation.
    to_drive: Vec<Slot>,
    offers: BTreeSet<Slot>,
    offers_max: usize,
    done: Done,
    /// The private copy of the last read. The loop is done with it before it takes the next completion.
    pub scratch: Box<[u8]>,
    idle_chunks: Vec<Vec<Chunk>>,

    pub fill_bytes: usize,
    send_bytes: usize,
    polls_left: usize,
    bytes_left: usize,
    ticks: u64,

    connections: u64,
    mapped_bytes: u64,
    wakeups: u64,
}

impl Sessions {
    pub fn new(budget: Budget, limits: &Limits) -> Sessions {
        let fill_bytes = limits.receive_buffer_bytes as usize;
        Sessions {
            budget,
            entries: Vec::new(),
            polled: VecDeque::new(),
            to_drive: Vec::new(),
            offers: BTreeSet::new(),
            offers_max: (ringbolt_ring::descriptor_limit() as usize)
                .div_ceil(OPEN_FILES_PER_OFFER * limits.shards),
            done: Done::new(),
            scratch: vec![0; fill_bytes].into(),
            idle_chunks: Vec::new(),
            fill_bytes,
            send_bytes: SEND_BYTES_MAX as usize,
            polls_left: 0,
            bytes_left: 0,
            ticks: 0,
            connections: 0,
            mapped_bytes: 0,
            wakeups: 0,
        }
    }

    pub fn set_send_bytes(&mut self, bytes: u32) {
        self.send_bytes = bytes.min(SEND_BYTES_MAX) as usize;
    }

    /// Call for a new Unix socket, before its first receive.
    pub fn expect_preamble(&mut self, slot: Slot) {
        let index = slot.0 as usize;
        self.entries.resize_with(self.entries.len().max(index + 1), Entry::default);
        self.entries[index] = Entry::Undecided;
    }

    #[inline]
    pub fn contains(&self, slot: Slot) -> bool {
        matches!(self.entries.get(slot.0 as usize), Some(Entry::Session(_)))
    }

    /// Like [`Sessions::contains`], for operations after which a socket can no longer negotiate.
    #[inline]
    pub fn decide(&mut self, slot: Slot) -> bool {
        if let Some(entry @ Entry::Undecided) = self.entries.get_mut(slot.0 as usize) {
            *entry = Entry::Socket;
        }
        self.contains(slot)
    }

    pub fn receive(&mut self, slot: Slot, reads: u64) {
        self.unpark(slot).0.reads_left = reads;
    }

    pub fn cancel_receive(&mut self, slot: Slot) {
        session(&mut self.entries, slot).end_receive(ReceiveOutcome::Cancelled, &mut self.done);
    }

    #[inline]
    pub fn send(&mut self, slot: Slot, chunks: Vec<Chunk>) {
        let (send_bytes, ticks) = (self.send_bytes, self.ticks);
        let (session, done) = self.unpark(slot);
        session.start_send(chunks);
        session.write(send_bytes, ticks, done);
        if session.must_wake {
            self.to_drive.push(slot);
        }
    }

    pub fn shut_down(&mut self, slot: Slot) {
        self.unpark(slot).0.phase = Phase::Ended;
        self.to_drive.push(slot);
    }

    pub fn close(&mut self, slot: Slot) {
        self.shut_down(slot);
        session(&mut self.entries, slot).is_closing = true;
    }

    /// Starts socket operations, and parks every session before the ring blocks.
    #[inline]
    pub fn turn(&mut self, ring: &mut Ring, mut wait: Wait) -> io::Result<bool> {
        if !self.to_drive.is_empty() {
            self.drive_sockets(ring)?;
        }
        if matches!(wait, Wait::Block(_)) {
            self.park(|_| true);
            if !self.polled.is_empty() || !self.done.is_empty() {
                wait = Wait::Poll;
            }
        }
        self.polls_left = self.polled.len().min(POLLS_PER_TURN);
        self.bytes_left = usize::from(ring.buffers_free().clamp(1, BUFFERS_PER_TURN)) * self.fill_bytes;
        Ok(ring.turn(wait)? || !self.done.is_empty())
    }

    pub fn tick(&mut self) {
        self.ticks += 1;
        self.park(|session| !std::mem::take(&mut session.is_active));
    }

    pub fn report(&self, counters: &mut Counters) {
        counters.set(Counter::ShmConnections, self.connections);
        counters.set(Counter::ShmBytes, self.mapped_bytes);
        counters.set(Counter::ShmWakeups, self.wakeups);
    }

    #[inline]
    pub fn next(&mut self, ring: &mut Ring) -> Option<Completion<Buffer>> {
        while self.done.is_empty()
            && let Some(completion) = ring.next()
        {
            if let Some(completion) = self.intercept(ring, completion) {
                return Some(map_buffer(completion, Buffer::Socket));
            }
        }
        while self.done.is_empty() && self.polls_left > 0 && self.bytes_left > 0 {
            let slot = self.polled.pop_front()?;
            self.polled.push_back(slot);
            self.polls_left -= 1;
            self.poll(slot);
        }
        self.done.pop_front()
    }

    #[inline]
    fn poll(&mut self, slot: Slot) {
        let session = session(&mut self.entries, slot);
        if let Phase::Requested(request) = session.phase {
            return self.answer(slot, request);
        }
        let bytes = session.read(&mut self.scratch[..self.fill_bytes], &mut self.done)
            + session.write(self.send_bytes, self.ticks, &mut self.done);
        if bytes > 0 {
            session.is_active = true;
            self.bytes_left = self.bytes_left.saturating_sub(bytes);
            if session.must_wake {
                self.to_drive.push(slot);
            }
        }
    }

    /// Creating the regions takes a dozen system calls, so it ends the polls of this turn.
    #[cold]
    fn answer(&mut self, slot: Slot, request: Preamble) {
        self.bytes_left = 0;
        self.to_drive.push(slot);
        let session = session(&mut self.entries, slot);
        let reservation = if !self.budget.is_enabled() || request.version != Preamble::VERSION {
            Err(io::ErrorKind::Unsupported.into())
        } else if self.offers.len() >= self.offers_max {
            Err(io::Error::other("too many clients are connecting: raise the open-file limit"))
        } else {
            self.budget.reserve(request.layout).ok_or_else(|| io::Error::other("shm_bytes_max is reached"))
        };
        if let Err(error) = reservation.and_then(|reservation| session.offer(reservation)) {
            session.fail(error, &mut self.done);
        }
        if let Some(reservation) = &session.reservation {
            self.offers.insert(slot);
            self.connections += 1;
            self.mapped_bytes += reservation.layout.bytes() as u64;
        }
    }

    /// Handles the completions of the sessions' sockets, and returns all others.
    #[inline]
    fn intercept(&mut self, ring: &mut Ring, completion: Completion) -> Option<Completion> {
        match completion {
            Completion::Received { slot, outcome } if self.contains(slot) => {
                self.socket_received(ring, slot, outcome);
            }
            Completion::Received { slot, outcome: ReceiveOutcome::Data { buffer, armed } }
                if matches!(self.entries.get(slot.0 as usize), Some(Entry::Undecided)) =>
            {
                let Some(request) = Preamble::decode(ring.bytes(&buffer)) else {
                    self.decide(slot);
                    return Some(Completion::Received {
                        slot,
                        outcome: ReceiveOutcome::Data { buffer, armed },
                    });
                };
                ring.recycle(buffer);
                self.entries[slot.0 as usize] = Entry::Session(Box::new(Session::new(slot, request, armed)));
                self.unpark(slot);
                // The session takes over the socket's receive, and the loop starts a new one on the session.
                return Some(Completion::Received { slot, outcome: ReceiveOutcome::Cancelled });
            }
            Completion::Sent { slot, bytes, error, chunks } if self.contains(slot) => {
                session(&mut self.entries, slot).socket_sending = false;
                self.to_drive.push(slot);
                if error.is_some() {
                    self.client_left(slot);
                } else if bytes == 1 {
                    self.wakeups += 1;
                    self.idle_chunks.push(chunks);
                }
            }
            _ => return Some(completion),
        }
        None
    }

    fn socket_received(&mut self, ring: &mut Ring, slot: Slot, outcome: ReceiveOutcome) {
        self.to_drive.push(slot);
        // The session is polled in this turn.
        self.polls_left = POLLS_PER_TURN.min(self.polls_left + 1);
        let (session, done) = self.unpark(slot);
        session.socket_receiving = matches!(outcome, ReceiveOutcome::Data { armed: true, .. });
        match outcome {
            ReceiveOutcome::Data { buffer, .. } => {
                if let Err(error) = session.socket_input(ring.bytes(&buffer).len(), done) {
                    session.fail(error, done);
                }
                ring.recycle(buffer);
                self.wakeups += u64::from(!self.offers.remove(&slot));
            }
            ReceiveOutcome::BuffersExhausted | ReceiveOutcome::Cancelled => {}
            // A client that closes with an unread wake-up causes a reset, which loses nothing here.
            ReceiveOutcome::EndOfStream | ReceiveOutcome::Failed(_) => self.client_left(slot),
        }
    }

    fn client_left(&mut self, slot: Slot) {
        let ticks = self.ticks;
        self.unpark(slot).0.gone_at.get_or_insert(ticks);
    }

    fn drive_sockets(&mut self, ring: &mut Ring) -> io::Result<()> {
        for slot in self.to_drive.drain(..) {
            let entry = &mut self.entries[slot.0 as usize];
            if let Entry::Session(session) = entry
                && session.drive_socket(ring, &mut self.idle_chunks)?
            {
                if let Some(reservation) = &session.reservation {
                    self.connections -= 1;
                    self.mapped_bytes -= reservation.layout.bytes() as u64;
                }
                *entry = Entry::Socket;
                self.offers.remove(&slot);
                self.polled.retain(|&polled| polled != slot);
                ring.close(slot)?;
            }
        }
        Ok(())
    }

    #[inline]
    fn unpark(&mut self, slot: Slot) -> (&mut Session, &mut Done) {
        let session = session(&mut self.entries, slot);
        session.is_active = true;
        if !std::mem::replace(&mut session.is_polled, true) {
            self.polled.push_back(slot);
            if let Phase::Open(channel) = &mut session.phase {
                channel.cancel_wakeup();
            }
        }
        (session, &mut self.done)
    }

    fn park(&mut self, is_idle: impl Fn(&mut Session) -> bool) {
        self.polled.retain(|&slot| {
            let session = session(&mut self.entries, slot);
            if is_idle(session) {
                session.try_park();
            }
            session.is_polled
        });
    }
}

#[inline]
fn session(entries: &mut [Entry], slot: Slot) -> &mut Session {
    match &mut entries[slot.0 as usize] {
        Entry::Session(session) => session,
        _ => unreachable!("the slot has a session"),
    }
}

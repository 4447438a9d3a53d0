//! One connection that asked for shared memory: its rings, and the socket that carries its wake-ups.

use super::budget::Reservation;
use super::completion::{Buffer, Done};
use crate::io::transport::connection::INPUT_GRACE_TIME;
use bytes::Bytes;
use ringbolt_ring::{Chunk, Completion, ReceiveOutcome, Ring, Slot};
use ringbolt_shard::TICK_NANOS;
use ringbolt_shm::{Channel, Interest, Offer, Preamble, Violation};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;

const INPUT_GRACE_TICKS: u64 = INPUT_GRACE_TIME.as_nanos() as u64 / TICK_NANOS;

#[derive(Debug)]
pub enum Phase {
    Requested(Preamble),
    Offered(Offer),
    Open(Channel),
    /// Receives report the end of the stream, and sends fail.
    Ended,
}

/// A send of the loop, and the position of its next byte.
#[derive(Debug)]
struct Sending {
    chunks: Vec<Chunk>,
    chunk: usize,
    offset: usize,
}

#[derive(Debug)]
pub struct Session {
    slot: Slot,
    pub phase: Phase,
    pub reservation: Option<Reservation>,
    /// The session is in the list of those that are polled.
    pub is_polled: bool,
    /// Bytes have moved since the last tick.
    pub is_active: bool,

    // Operations of the loop.
    /// The reads after which the armed receive ends, or 0.
    pub reads_left: u64,
    sending: Option<Sending>,
    pub is_closing: bool,

    // The socket.
    pub socket_receiving: bool,
    pub socket_sending: bool,
    is_shut_down: bool,
    /// The tick at which the client was seen to be gone.
    pub gone_at: Option<u64>,
    /// How much more is read once the client is gone. Without a limit, it could keep refilling its region.
    final_bytes: usize,
    answer: Option<(Preamble, [OwnedFd; 2])>,
    pub must_wake: bool,
    socket_bytes: u64,
}

impl Session {
    pub fn new(slot: Slot, request: Preamble, socket_receiving: bool) -> Session {
        Session {
            slot,
            phase: Phase::Requested(request),
            reservation: None,
            is_polled: false,
            is_active: false,
            reads_left: 0,
            sending: None,
            is_closing: false,
            socket_receiving,
            socket_sending: false,
            is_shut_down: false,
            gone_at: None,
            final_bytes: 0,
            answer: None,
            must_wake: false,
            socket_bytes: 0,
        }
    }

    pub fn offer(&mut self, reservation: Reservation) -> io::Result<()> {
        let offer = Offer::new(reservation.layout)?;
        self.final_bytes = reservation.layout.client_bytes();
        self.answer = Some((Preamble::new(reservation.layout), offer.descriptors()?));
        (self.phase, self.reservation) = (Phase::Offered(offer), Some(reservation));
        Ok(())
    }

    /// The first byte confirms the offer, and each later one is a wake-up.
    pub fn socket_input(&mut self, bytes: usize, done: &mut Done) -> io::Result<()> {
        self.socket_bytes += bytes as u64;
        let channel = match std::mem::replace(&mut self.phase, Phase::Ended) {
            Phase::Requested(_) => return Err(Violation("the client did not wait for the answer").into()),
            Phase::Offered(offer) => {
                let channel = offer.confirm()?;
                done.push_back(Completion::Connected { slot: self.slot, error: None });
                channel
            }
            Phase::Open(channel) => channel,
            Phase::Ended => return Ok(()),
        };
        if self.socket_bytes > 1 + channel.wakeups_requested() {
            return Err(Violation("the client sent a wake-up that was not requested").into());
        }
        self.phase = Phase::Open(channel);
        Ok(())
    }

    #[cold]
    pub fn fail(&mut self, error: io::Error, done: &mut Done) {
        self.phase = Phase::Ended;
        done.push_back(Completion::Connected { slot: self.slot, error: Some(error) });
    }

    pub fn end_receive(&mut self, outcome: ReceiveOutcome<Buffer>, done: &mut Done) {
        if std::mem::take(&mut self.reads_left) > 0 {
            done.push_back(Completion::Received { slot: self.slot, outcome });
        }
    }

    /// Continues the receive, if one is armed. Returns the bytes copied into `scratch`.
    #[inline]
    pub fn read(&mut self, scratch: &mut [u8], done: &mut Done) -> usize {
        match &mut self.phase {
            _ if self.reads_left == 0 => {}
            Phase::Open(channel) if self.final_bytes > 0 && channel.is_ready(Interest::Read) => {
                match channel.read(scratch) {
                    Ok(0) => {}
                    Ok(bytes) => {
                        self.must_wake |= channel.take_wakeup();
                        self.reads_left -= 1;
                        if self.gone_at.is_some() {
                            self.final_bytes = self.final_bytes.saturating_sub(bytes);
                        }
                        let outcome = ReceiveOutcome::Data {
                            buffer: Buffer::Scratch(bytes as u32),
                            armed: self.reads_left > 0,
                        };
                        done.push_back(Completion::Received { slot: self.slot, outcome });
                        return bytes;
                    }
                    Err(violation) => self.fail(violation.into(), done),
                }
            }
            Phase::Ended => self.end_receive(ReceiveOutcome::EndOfStream, done),
            _ if self.gone_at.is_some() => self.end_receive(ReceiveOutcome::EndOfStream, done),
            _ => {}
        }
        0
    }

    #[inline]
    pub fn start_send(&mut self, chunks: Vec<Chunk>) {
        debug_assert!(self.sending.is_none(), "a slot has one send at a time");
        self.sending = Some(Sending { chunks, chunk: 0, offset: 0 });
    }

    /// Continues the send, if there is one. Returns the bytes copied.
    #[inline]
    pub fn write(&mut self, bytes_max: usize, tick: u64, done: &mut Done) -> usize {
        let Some(sending) = &mut self.sending else { return 0 };
        let (mut bytes, mut error) = (0, None);
        match (&mut self.phase, self.gone_at) {
            (Phase::Open(channel), None) => {
                match sending.write(channel, bytes_max) {
                    Ok(written) => bytes = written,
                    Err(violation) => {
                        self.fail(violation.into(), done);
                        return 0;
                    }
                }
                self.must_wake |= channel.take_wakeup();
                if sending.chunk < sending.chunks.len() {
                    done.extend((bytes > 0).then_some(Completion::SentPart { slot: self.slot }));
                    return bytes;
                }
            }
            // An error would make the loop close the connection and lose the client's last input.
            (Phase::Open(channel), Some(at))
                if tick - at <= INPUT_GRACE_TICKS && channel.is_ready(Interest::Read) => {}
            _ => error = Some(ErrorKind::BrokenPipe.into()),
        }
        let Sending { chunks, chunk, offset } = self.sending.take().expect("checked above");
        let total = chunks[..chunk].iter().map(|chunk| chunk.bytes().len()).sum::<usize>() + offset;
        done.push_back(Completion::Sent { slot: self.slot, bytes: total, error, chunks });
        bytes
    }

    /// Asks the client for a wake-up and stops polling, unless an operation can continue now.
    pub fn try_park(&mut self) {
        let interest = match (self.reads_left > 0, self.sending.is_some()) {
            (true, true) => Some(Interest::Both),
            (true, false) => Some(Interest::Read),
            (false, true) => Some(Interest::Write),
            (false, false) => None,
        };
        self.is_polled = match (&mut self.phase, interest) {
            (Phase::Requested(_), _) => true,
            (_, None) => false,
            (Phase::Open(channel), Some(interest)) if self.gone_at.is_none() => {
                let is_ready = !channel.request_wakeup(interest);
                if is_ready {
                    channel.cancel_wakeup();
                }
                is_ready
            }
            (Phase::Offered(_), _) => self.gone_at.is_some(),
            _ => true,
        };
    }

    /// Starts the operations that the socket needs. Returns true once it may be closed.
    pub fn drive_socket(&mut self, ring: &mut Ring, idle_chunks: &mut Vec<Vec<Chunk>>) -> io::Result<bool> {
        if matches!(self.phase, Phase::Ended) {
            let is_busy = self.socket_receiving || self.socket_sending;
            if is_busy && !std::mem::replace(&mut self.is_shut_down, true) {
                ring.shut_down(self.slot)?;
                ring.cancel_receive(self.slot)?;
            }
            return Ok(self.is_closing && !is_busy);
        }
        if self.gone_at.is_some() {
            return Ok(false);
        }
        if !std::mem::replace(&mut self.socket_receiving, true) {
            ring.receive(self.slot)?;
        }
        if let Some((answer, files)) = self.answer.take() {
            self.socket_sending = true;
            ring.send_descriptors(self.slot, vec![Chunk::Owned(answer.encode())], files.into())?;
        } else if !self.socket_sending && std::mem::take(&mut self.must_wake) {
            self.socket_sending = true;
            let mut chunks = idle_chunks.pop().unwrap_or_default();
            chunks.clear();
            chunks.push(Chunk::Shared(Bytes::from_static(&[0])));
            ring.send(self.slot, chunks)?;
        }
        Ok(false)
    }
}

impl Sending {
    #[inline]
    fn write(&mut self, channel: &mut Channel, bytes_max: usize) -> Result<usize, Violation> {
        let mut total = 0;
        while let Some(chunk) = self.chunks.get(self.chunk) {
            let rest = &chunk.bytes()[self.offset..];
            let bytes = channel.write(&rest[..rest.len().min(bytes_max - total)])?;
            total += bytes;
            if bytes < rest.len() {
                self.offset += bytes;
                break;
            }
            (self.chunk, self.offset) = (self.chunk + 1, 0);
        }
        if total > 0 {
            channel.flush();
        }
        Ok(total)
    }
}

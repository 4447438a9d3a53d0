//! NATS connections on one ring, each to a chosen shard.

use super::plan::Place;
use crate::dialect::Dialect;
use crate::dialect::nats::{Delivery, operation};
use crate::interrupts;
use crate::link::{Endpoint, Link, PATIENCE, Shard, refusal};
use ringbolt_protocol::nats::client::{ServerOp, encode};
use ringbolt_ring::{BufferRingConfig, Completion, ReceiveOutcome, Ring, RingConfig, Slot, Wait};
use std::error::Error;
use std::time::{Duration, Instant};

/// The longest sleep, after which signals are noticed.
const SLEEP_MAX: Duration = Duration::from_millis(50);

pub struct Connections {
    ring: Ring,
    all: Vec<Connection>,
    pongs_owed: usize,
    /// Whether a signal is an error.
    pub heeds_signals: bool,
}

struct Connection {
    link: Link,
    out: Vec<u8>,
}

/// Gets each message with the index of its connection, and that connection's output.
pub trait Listener {
    fn hear(&mut self, index: usize, message: &Delivery<'_>, out: &mut Vec<u8>) -> Result<(), String>;
}

impl Connections {
    /// One connection to each of `places`, in that order.
    pub fn open(nodes: &[Endpoint], shards: usize, places: &[Place]) -> Result<Connections, String> {
        let buffers =
            BufferRingConfig { buffer_bytes: 32 << 10, buffers: 64, favoured: None, huge_pages: false };
        let slots = places.len() as u32;
        let mut ring = Ring::new(RingConfig { entries: 256, completion_entries: 8192, slots, buffers })
            .map_err(|error| format!("cannot create a ring: {error}"))?;
        let mut all = Vec::new();
        for (slot, place) in (0..).zip(places) {
            let shard = Shard { index: place.shard, count: shards };
            let link = Link::open(&nodes[place.node], Some(shard), &mut ring, Slot(slot))?;
            all.push(Connection { link, out: Vec::new() });
        }
        Ok(Connections { ring, all, pongs_owed: 0, heeds_signals: true })
    }

    pub fn out(&mut self, index: usize) -> &mut Vec<u8> {
        &mut self.all[index].out
    }

    /// Waits until the servers have handled everything that was sent.
    pub fn flush(&mut self, listener: &mut impl Listener) -> Result<(), String> {
        self.all.iter_mut().for_each(|connection| Dialect::Nats.barrier(&mut connection.out));
        self.pongs_owed += self.all.len();
        let began = Instant::now();
        while self.pongs_owed > 0 {
            if began.elapsed() > PATIENCE {
                return Err(format!("no response to a PING for {PATIENCE:?}"));
            }
            self.turn(SLEEP_MAX, listener)?;
        }
        Ok(())
    }

    /// Sends what waits, sleeps for at most `sleep` until something happens, and passes on what came.
    pub fn turn(&mut self, sleep: Duration, listener: &mut impl Listener) -> Result<(), String> {
        if self.heeds_signals {
            interrupts::check()?;
        }
        self.exchange(sleep, listener).map_err(|error| error.to_string())
    }

    fn exchange(&mut self, sleep: Duration, listener: &mut impl Listener) -> Result<(), Box<dyn Error>> {
        for Connection { link, out } in &mut self.all {
            link.send(&mut self.ring, out)?;
        }
        self.ring.turn(if sleep.is_zero() { Wait::Poll } else { Wait::Block(Some(sleep.min(SLEEP_MAX))) })?;
        while let Some(completion) = self.ring.next() {
            match completion {
                // If it failed, so will the receive, behind what has arrived.
                Completion::Sent { slot, chunks, .. } => self.all[slot.0 as usize].link.sent(chunks),
                Completion::Received { slot, outcome: ReceiveOutcome::Data { buffer, armed } } => {
                    self.all[slot.0 as usize].link.received(&mut self.ring, buffer)?;
                    if !armed {
                        self.ring.receive(slot)?;
                    }
                    self.parse(slot.0 as usize, listener)?;
                }
                Completion::Received { slot, outcome: ReceiveOutcome::BuffersExhausted } => {
                    self.ring.receive(slot)?;
                }
                Completion::Received { .. } => return Err("the server closed a connection".into()),
                _ => {}
            }
        }
        Ok(())
    }

    fn parse(&mut self, index: usize, listener: &mut impl Listener) -> Result<(), String> {
        let Connection { link: Link { input, .. }, out } = &mut self.all[index];
        let mut parsed = 0;
        while let Some((op, length)) = operation(&input[parsed..])? {
            match op {
                ServerOp::Message(message) => listener.hear(index, &message.try_into()?, out)?,
                ServerOp::Ping => out.extend_from_slice(encode::PONG),
                ServerOp::Pong => self.pongs_owed = self.pongs_owed.saturating_sub(1),
                ServerOp::Error(text) => return Err(refusal(text)),
                ServerOp::Info(_) | ServerOp::Ok => {}
            }
            parsed += length;
        }
        input.drain(..parsed);
        Ok(())
    }
}

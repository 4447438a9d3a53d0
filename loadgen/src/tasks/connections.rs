//! NATS connections on one ring, each to a chosen shard.

use super::plan::Place;
use crate::dialect::Dialect;
use crate::dialect::nats::{Delivery, operation};
use crate::interrupts;
use crate::link::{DRILL_PATIENCE, Endpoint, Link, PATIENCE, Shard, fail_over, refusal};
use ringbolt_protocol::nats::client::{ServerOp, encode};
use ringbolt_ring::{BufferRingConfig, Completion, ReceiveOutcome, Ring, RingConfig, Slot, Wait};
use std::error::Error;
use std::num::NonZeroU64;
use std::time::{Duration, Instant};

/// The longest sleep, after which signals are noticed.
const SLEEP_MAX: Duration = Duration::from_millis(50);
/// In a drill, a connection that is silent for so long sends a ping.
const PING_AFTER: Duration = Duration::from_secs(1);
/// A connection that moves takes a new slot, so that late completions cannot be mistaken for its own.
const SPARE_SLOTS: u32 = 1024;

pub struct Connections {
    ring: Ring,
    all: Vec<Connection>,
    nodes: Vec<Endpoint>,
    /// By slot: the index of its connection, until that is lost.
    owners: Vec<Option<usize>>,
    /// A lost connection is no error, and waits for [`Connections::move_on`].
    pub is_drill: bool,
    /// Whether a signal is an error.
    pub heeds_signals: bool,
}

struct Connection {
    link: Link,
    out: Vec<u8>,
    node: usize,
    pongs_owed: usize,
    heard_at: Instant,
    pinged_at: Option<Instant>,
    /// Since when it has been useless.
    lost_at: Option<Instant>,
}

impl Connection {
    fn new(link: Link, node: usize) -> Connection {
        let (out, heard_at) = (Vec::new(), Instant::now());
        Connection { link, out, node, pongs_owed: 0, heard_at, pinged_at: None, lost_at: None }
    }

    fn ping(&mut self) {
        Dialect::Nats.barrier(&mut self.out);
        self.pongs_owed += 1;
    }
}

/// Gets each message with the index of its connection, and that connection's output.
pub trait Listener {
    fn hear(&mut self, index: usize, message: &Delivery<'_>, out: &mut Vec<u8>) -> Result<(), String>;
}

impl Connections {
    /// One connection to each of `places`, in that order.
    pub fn open(nodes: &[Endpoint], shards: usize, places: &[Place]) -> Result<Connections, String> {
        // By default the kernel may end a sleep 50 µs late. If it refuses this, the send delay shows it.
        let _ = rustix::thread::set_current_timer_slack(NonZeroU64::new(1));
        let buffers =
            BufferRingConfig { buffer_bytes: 32 << 10, buffers: 64, favoured: None, huge_pages: false };
        let slots = places.len() as u32 + if nodes.len() > 1 { places.len() as u32 + SPARE_SLOTS } else { 0 };
        let mut ring = Ring::new(RingConfig { entries: 256, completion_entries: 8192, slots, buffers })
            .map_err(|error| format!("cannot create a ring: {error}"))?;
        let mut all = Vec::new();
        for (slot, place) in (0..).zip(places) {
            let shard = Shard { index: place.shard, count: shards };
            let link = Link::open(&nodes[place.node], Some(shard), &mut ring, Slot(slot))?;
            all.push(Connection::new(link, place.node));
        }
        let (nodes, owners) = (nodes.to_vec(), (0..all.len()).map(Some).collect());
        Ok(Connections { ring, all, nodes, owners, is_drill: false, heeds_signals: true })
    }

    /// The lost connections, each with its node's address and the time since it has been useless.
    pub fn lost(&self) -> Vec<(usize, String, Duration)> {
        let describe = |(index, one): (usize, &Connection)| {
            let away = one.lost_at?.elapsed();
            Some((index, self.nodes[one.node].address.to_string(), away))
        };
        self.all.iter().enumerate().filter_map(describe).collect()
    }

    /// Replaces a lost connection with one to the next node that answers. What it had not sent is lost.
    pub fn move_on(&mut self, index: usize) -> Result<(), String> {
        let (old, new) = (self.all[index].link.slot(), Slot(self.owners.len() as u32));
        if new.0 == self.ring.slots() {
            return Err("too many connections were lost".to_owned());
        }
        self.owners[old.0 as usize] = None;
        let closed = self.ring.shut_down(old).and_then(|()| self.ring.close(old));
        closed.map_err(|error| format!("cannot close a connection: {error}"))?;
        let open = |node: &Endpoint| Link::open(node, None, &mut self.ring, new);
        let (node, link) = fail_over(&self.nodes, self.all[index].node + 1, open)?;
        self.owners.push(Some(index));
        self.all[index] = Connection::new(link, node);
        // Nothing was sent or read meanwhile.
        self.all.iter_mut().for_each(|one| one.pinged_at = None);
        Ok(())
    }

    pub fn out(&mut self, index: usize) -> &mut Vec<u8> {
        &mut self.all[index].out
    }

    /// Waits until the servers have handled everything that was sent.
    pub fn flush(&mut self, listener: &mut impl Listener) -> Result<(), String> {
        self.all.iter_mut().for_each(Connection::ping);
        let began = Instant::now();
        while self.all.iter().any(|one| one.pongs_owed > 0 && one.lost_at.is_none()) {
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
        for Connection { link, out, .. } in &mut self.all {
            link.send(&mut self.ring, out)?;
        }
        self.ring.turn(if sleep.is_zero() { Wait::Poll } else { Wait::Block(Some(sleep.min(SLEEP_MAX))) })?;
        while let Some(completion) = self.ring.next() {
            match completion {
                // If it failed, so will the receive, behind what has arrived.
                Completion::Sent { slot, chunks, .. } => {
                    if let Some(index) = self.owners[slot.0 as usize] {
                        self.all[index].link.sent(chunks);
                    }
                }
                Completion::Received { slot, outcome } => self.receive(slot, outcome, listener)?,
                _ => {}
            }
        }
        if self.is_drill {
            self.find_silent();
        }
        Ok(())
    }

    fn receive(
        &mut self,
        slot: Slot,
        outcome: ReceiveOutcome,
        listener: &mut impl Listener,
    ) -> Result<(), Box<dyn Error>> {
        match (self.owners[slot.0 as usize], outcome) {
            (Some(index), ReceiveOutcome::Data { buffer, armed }) => {
                let connection = &mut self.all[index];
                connection.link.received(&mut self.ring, buffer)?;
                if self.is_drill {
                    (connection.heard_at, connection.pinged_at) = (Instant::now(), None);
                }
                if !armed {
                    self.ring.receive(slot)?;
                }
                self.parse(index, listener)?;
            }
            (Some(_), ReceiveOutcome::BuffersExhausted) => self.ring.receive(slot)?,
            (Some(index), _) if self.is_drill => self.all[index].lost_at = Some(Instant::now()),
            (Some(_), _) => return Err("the server closed a connection".into()),
            (None, ReceiveOutcome::Data { buffer, .. }) => self.ring.recycle(buffer),
            (None, _) => {}
        }
        Ok(())
    }

    /// A host that has lost its power or its network closes no connection.
    fn find_silent(&mut self) {
        let now = Instant::now();
        for one in self.all.iter_mut().filter(|one| now - one.heard_at > PING_AFTER) {
            match one.pinged_at {
                Some(at) if now - at > DRILL_PATIENCE - PING_AFTER => one.lost_at = Some(one.heard_at),
                Some(_) => {}
                None => {
                    one.ping();
                    one.pinged_at = Some(now);
                }
            }
        }
    }

    fn parse(&mut self, index: usize, listener: &mut impl Listener) -> Result<(), String> {
        let Connection { link: Link { input, .. }, out, pongs_owed, .. } = &mut self.all[index];
        let mut parsed = 0;
        while let Some((op, length)) = operation(&input[parsed..])? {
            match op {
                ServerOp::Message(message) => listener.hear(index, &message.try_into()?, out)?,
                ServerOp::Ping => out.extend_from_slice(encode::PONG),
                ServerOp::Pong => *pongs_owed = pongs_owed.saturating_sub(1),
                ServerOp::Error(text) => return Err(refusal(text)),
                ServerOp::Info(_) | ServerOp::Ok => {}
            }
            parsed += length;
        }
        input.drain(..parsed);
        Ok(())
    }
}

//! NATS connections on one ring, each to a chosen node and shard.

use super::endpoint::{DRILL_PATIENCE, Endpoint, PATIENCE, Shard, fail_over, refusal};
use super::links::{Event, Links};
use crate::dialect::Dialect;
use crate::dialect::nats::{Delivery, operation};
use crate::interrupts;
use ringbolt_protocol::nats::client::{ServerOp, encode};
use ringbolt_ring::{BufferRingConfig, RingConfig, Wait};
use std::num::NonZeroU64;
use std::time::{Duration, Instant};

/// The longest sleep, after which signals are noticed.
const SLEEP_MAX: Duration = Duration::from_millis(50);
/// In a drill, a connection that is silent for so long sends a ping.
const PING_AFTER: Duration = Duration::from_secs(1);
/// For the connections that move.
const SPARE_SLOTS: u32 = 1024;

/// The NATS connections of a load of streams or tasks, by their index.
///
/// It answers pings, turns refusals into errors, and knows which connections are lost and where they can go.
/// A load therefore only writes requests and hears messages.
pub struct Connections {
    links: Links,
    all: Vec<Connection>,
    nodes: Vec<Endpoint>,
    /// A lost connection is no error, and waits for [`Connections::move_on`].
    is_drill: bool,
    /// Whether a signal is an error.
    heeds_signals: bool,
}

struct Connection {
    out: Vec<u8>,
    node: usize,
    pongs_owed: usize,
    heard_at: Instant,
    pinged_at: Option<Instant>,
    /// Since when it has been useless.
    lost_at: Option<Instant>,
}

/// Gets each message with the index of its connection, and that connection's output.
pub trait Listener {
    fn hear(&mut self, index: usize, message: &Delivery<'_>, out: &mut Vec<u8>) -> Result<(), String>;
}

impl Connections {
    /// One connection for each place, which is an index into `nodes` and a shard of that node.
    pub fn open(
        nodes: &[Endpoint],
        places: impl ExactSizeIterator<Item = (usize, Option<Shard>)>,
    ) -> Result<Connections, String> {
        // By default the kernel may end a sleep 50 µs late. If it refuses this, the send delay shows it.
        let _ = rustix::thread::set_current_timer_slack(NonZeroU64::new(1));
        let count = places.len() as u32;
        let slots = if nodes.len() > 1 { 2 * count + SPARE_SLOTS } else { count };
        // Single connections are made often, for a few requests each.
        let (entries, completion_entries, buffers) = if slots == 1 { (8, 128, 32) } else { (256, 8192, 64) };
        let buffers = BufferRingConfig { buffer_bytes: 32 << 10, buffers, favoured: None, huge_pages: false };
        let mut links = Links::new(RingConfig { entries, completion_entries, slots, buffers })
            .map_err(|error| format!("cannot create a ring: {error}"))?;
        let mut all = Vec::new();
        for (node, shard) in places {
            let socket = nodes[node].log_in(shard)?;
            links.add(socket).map_err(|error| format!("{}: {error}", nodes[node].address))?;
            all.push(Connection::new(node));
        }
        Ok(Connections { links, all, nodes: nodes.to_vec(), is_drill: false, heeds_signals: true })
    }

    /// From now on, connections that have another node to move to may be lost. Returns whether they have.
    pub fn begin_drill(&mut self) -> bool {
        self.is_drill = Endpoint::differ(&self.nodes);
        self.is_drill
    }

    pub fn heed_signals(&mut self, heeds: bool) {
        self.heeds_signals = heeds;
    }

    /// Replaces a lost connection with one to the next node that answers. What it had not sent is lost.
    pub fn move_on(&mut self, index: usize) -> Result<(), String> {
        let (node, socket) = fail_over(&self.nodes, self.all[index].node + 1, |node| node.log_in(None))?;
        self.links.replace(index, socket).map_err(|error| format!("cannot move a connection: {error}"))?;
        self.all[index] = Connection::new(node);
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
        self.exchange(sleep)?;
        while let Some(index) = self.receive()? {
            self.parse(index, listener)?;
        }
        if self.is_drill {
            self.find_silent();
        }
        Ok(())
    }

    /// Starts to send a buffer that the caller keeps, without copying it. See [`Links::send`].
    #[inline]
    pub fn send(&mut self, index: usize, out: &mut Vec<u8>) -> Result<(), String> {
        out.append(&mut self.all[index].out);
        self.links.send(index, out).map_err(|error| error.to_string())
    }

    /// The first part of a turn: it sends and sleeps. Returns whether anything has happened.
    #[inline]
    pub fn exchange(&mut self, sleep: Duration) -> Result<bool, String> {
        if self.heeds_signals {
            interrupts::check()?;
        }
        for (index, connection) in self.all.iter_mut().enumerate() {
            self.links.send(index, &mut connection.out).map_err(|error| error.to_string())?;
        }
        let wait = if sleep.is_zero() { Wait::Poll } else { Wait::Block(Some(sleep.min(SLEEP_MAX))) };
        self.links.turn(wait).map_err(|error| error.to_string())
    }

    /// The second part: it takes one buffer of what came, and returns its connection.
    #[inline]
    pub fn receive(&mut self) -> Result<Option<usize>, String> {
        while let Some((index, event)) = self.links.next_event().map_err(|error| error.to_string())? {
            let connection = &mut self.all[index];
            match event {
                Event::Writable => {}
                Event::Received => {
                    if self.is_drill {
                        (connection.heard_at, connection.pinged_at) = (Instant::now(), None);
                    }
                    return Ok(Some(index));
                }
                Event::Damaged(fault) => return Err(fault),
                Event::Closed => {
                    connection.lost_at = Some(Instant::now());
                    if !self.is_drill {
                        return Err("the server closed a connection".to_owned());
                    }
                }
            }
        }
        Ok(None)
    }

    /// The last part: it passes on the whole messages that a connection has received.
    #[inline]
    pub fn parse(&mut self, index: usize, listener: &mut impl Listener) -> Result<(), String> {
        let (input, Connection { out, pongs_owed, .. }) = (self.links.input(index), &mut self.all[index]);
        let mut rest = &input[..];
        while let Some((op, length)) = operation(rest)? {
            match op {
                ServerOp::Message(message) => listener.hear(index, &message.try_into()?, out)?,
                ServerOp::Ping => out.extend_from_slice(encode::PONG),
                ServerOp::Pong => *pongs_owed = pongs_owed.saturating_sub(1),
                ServerOp::Error(text) => return Err(refusal(text)),
                ServerOp::Info(_) | ServerOp::Ok => {}
            }
            rest = &rest[length..];
        }
        input.drain(..input.len() - rest.len());
        Ok(())
    }

    pub fn is_lost(&self, index: usize) -> bool {
        self.all[index].lost_at.is_some()
    }

    /// The lost connections, each with its node's address and the time since it has been useless.
    pub fn lost(&self) -> Vec<(usize, String, Duration)> {
        let describe = |(index, one): (usize, &Connection)| {
            let away = one.lost_at?.elapsed();
            Some((index, self.nodes[one.node].address.to_string(), away))
        };
        self.all.iter().enumerate().filter_map(describe).collect()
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
}

impl Connection {
    fn new(node: usize) -> Connection {
        let (out, heard_at) = (Vec::new(), Instant::now());
        Connection { out, node, pongs_owed: 0, heard_at, pinged_at: None, lost_at: None }
    }

    fn ping(&mut self) {
        Dialect::Nats.barrier(&mut self.out);
        self.pongs_owed += 1;
    }
}

//! NATS connections on one ring, each to a chosen node and shard.

use super::endpoint::{DRILL_PATIENCE, Endpoint, Shard, refusal};
use super::links::{Event, Links};
use super::session::Session;
use crate::dialect::Dialect;
use crate::dialect::nats::{Delivery, operation};
use ringbolt_protocol::nats::client::{ServerOp, encode};
use ringbolt_ring::{BufferRingConfig, RingConfig, Wait};
use std::num::NonZeroU64;
use std::time::{Duration, Instant};

/// In a drill, a connection that is silent for so long sends a ping.
const PING_AFTER: Duration = Duration::from_secs(1);
/// For the connections that move.
const SPARE_SLOTS: u32 = 1024;

/// The NATS connections of a client, by their index.
///
/// It answers pings, turns refusals into errors, and knows each connection's node and whether it is lost. A
/// load therefore only writes requests and hears messages.
pub(super) struct Connections {
    links: Links,
    all: Vec<Connection>,
    nodes: Vec<Endpoint>,
    /// A lost connection is no error, and [`Connections::find_lost`] lists it.
    is_drill: bool,
}

struct Connection {
    node: usize,
    pongs_owed: usize,
    heard_at: Instant,
    pinged_at: Option<Instant>,
    /// Since when it has been useless.
    lost_at: Option<Instant>,
}

impl Connections {
    /// One connection for each place, which is an index into `nodes` and a shard of that node.
    pub fn open(nodes: &[Endpoint], places: &[(usize, Option<Shard>)]) -> Result<Connections, String> {
        // By default the kernel may end a sleep 50 µs late. If it refuses this, the send delay shows it. A
        // lone connection spins instead, and its thread may start servers, which would inherit the setting.
        if places.len() > 1 {
            let _ = rustix::thread::set_current_timer_slack(NonZeroU64::new(1));
        }
        let mut links = new_links(places.len() as u32, nodes.len() > 1)?;
        for &(node, shard) in places {
            let socket = nodes[node].log_in(shard)?;
            links.add(socket).map_err(|error| format!("{}: {error}", nodes[node].address))?;
        }
        let all = places.iter().map(|&(node, _)| Connection::new(node)).collect();
        Ok(Connections { links, all, nodes: nodes.to_vec(), is_drill: false })
    }

    /// From now on, connections that have another node to move to may be lost. Returns whether they have.
    pub fn begin_drill(&mut self) -> bool {
        self.is_drill = Endpoint::differ(&self.nodes);
        self.is_drill
    }

    /// Gives a connection a new socket, to this node.
    pub fn reconnect(&mut self, index: usize, node: usize) -> Result<(), String> {
        let socket = self.nodes[node].within(DRILL_PATIENCE).log_in(None)?;
        let replaced = if self.all.len() == 1 {
            // It may reconnect a hundred times a second while a stream has no leader, so it takes no slots.
            self.links = new_links(1, false)?;
            self.links.add(socket)
        } else {
            self.links.replace(index, socket)
        };
        replaced.map_err(|error| format!("cannot move a connection: {error}"))?;
        self.all[index] = Connection::new(node);
        // Nothing was sent or read meanwhile.
        self.all.iter_mut().for_each(|one| one.pinged_at = None);
        Ok(())
    }

    pub fn ping_all(&mut self, outs: &mut [Vec<u8>]) {
        self.all.iter_mut().zip(outs).for_each(|(one, out)| one.ping(out));
    }

    /// The first part of a turn: it sends `outs` and sleeps. Returns whether anything has happened.
    #[inline]
    pub fn exchange(&mut self, outs: &mut [Vec<u8>], sleep: Duration) -> Result<bool, String> {
        for (index, out) in outs.iter_mut().enumerate() {
            self.links.send(index, out).map_err(|error| error.to_string())?;
        }
        let wait = if sleep.is_zero() { Wait::Poll } else { Wait::Block(Some(sleep)) };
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
    pub fn parse(
        &mut self,
        index: usize,
        session: &mut Session,
        mut hear: impl FnMut(&Delivery<'_>, &mut Session) -> Result<(), String>,
    ) -> Result<(), String> {
        let (input, pongs_owed) = (self.links.input(index), &mut self.all[index].pongs_owed);
        let mut rest = &input[..];
        while let Some((op, length)) = operation(rest)? {
            match op {
                ServerOp::Message(message) => hear(&message.try_into()?, session.select(index))?,
                ServerOp::Ping => session.select(index).out().extend_from_slice(encode::PONG),
                ServerOp::Pong => *pongs_owed = pongs_owed.saturating_sub(1),
                ServerOp::Error(text) => return Err(refusal(text)),
                ServerOp::Info(_) | ServerOp::Ok => {}
            }
            rest = &rest[length..];
        }
        input.drain(..input.len() - rest.len());
        Ok(())
    }

    /// The connections that a drill has to move. It pings silent ones, because a host that has lost its power
    /// or its network closes nothing.
    pub fn find_lost(&mut self, outs: &mut [Vec<u8>]) -> Vec<usize> {
        if !self.is_drill {
            return Vec::new();
        }
        let now = Instant::now();
        for (one, out) in self.all.iter_mut().zip(outs).filter(|(one, _)| now - one.heard_at > PING_AFTER) {
            match one.pinged_at {
                Some(at) if now - at > DRILL_PATIENCE - PING_AFTER => one.lost_at = Some(one.heard_at),
                Some(_) => {}
                None => {
                    one.ping(out);
                    one.pinged_at = Some(now);
                }
            }
        }
        (0..self.all.len()).filter(|&index| self.all[index].lost_at.is_some()).collect()
    }

    /// How long a lost connection has been useless.
    pub fn lost_for(&self, index: usize) -> Option<Duration> {
        self.all[index].lost_at.map(|at| at.elapsed())
    }

    pub fn awaits_pongs(&self) -> bool {
        self.all.iter().any(|one| one.pongs_owed > 0)
    }

    pub fn nodes(&self) -> &[Endpoint] {
        &self.nodes
    }

    /// As an index into [`Connections::nodes`].
    pub fn node_of(&self, index: usize) -> usize {
        self.all[index].node
    }
}

impl Connection {
    fn new(node: usize) -> Connection {
        Connection { node, pongs_owed: 0, heard_at: Instant::now(), pinged_at: None, lost_at: None }
    }

    fn ping(&mut self, out: &mut Vec<u8>) {
        Dialect::Nats.barrier(out);
        self.pongs_owed += 1;
    }
}

fn new_links(connections: u32, may_move: bool) -> Result<Links, String> {
    // Lone connections are made often, for a few requests each.
    let (slots, entries, completion_entries, buffers) = match connections {
        1 => (1, 8, 128, 32),
        _ if may_move => (2 * connections + SPARE_SLOTS, 256, 8192, 64),
        _ => (connections, 256, 8192, 64),
    };
    let buffers = BufferRingConfig { buffer_bytes: 32 << 10, buffers, favoured: None, huge_pages: false };
    Links::new(RingConfig { entries, completion_entries, slots, buffers })
        .map_err(|error| format!("cannot create a ring: {error}"))
}

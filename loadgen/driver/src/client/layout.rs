//! Which connections a client has, and how they come and go.

use super::endpoint::{Endpoint, Shard};
use crate::transport::Credentials;
use ringbolt_ring::{Address, BufferRingConfig, RingConfig};
use socket2::{Domain, Socket, Type};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// On loopback so many of a crowd come from one address: it has some 28 000 ports, and the last are slow to
/// find.
const CLIENTS_AN_ADDRESS: usize = 5_000;
/// Of all drivers together. It is half of the server's default `address_unadmitted_max`, so two runs fit.
const HANDSHAKES_MAX: usize = 32;

pub struct Layout {
    pub nodes: Vec<Endpoint>,
    /// One for each connection.
    pub places: Vec<Place>,
    pub life: Life,
    /// The number of clients that connect from this host at the same time.
    pub drivers: usize,
}

/// Where a connection goes.
#[derive(Clone, Default, Debug)]
pub struct Place {
    /// An index into the nodes.
    pub node: usize,
    pub shard: Option<Shard>,
    /// These replace those of the node.
    pub credentials: Option<Arc<Credentials>>,
    /// It stops reading once it has logged in.
    pub stalls: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Life {
    /// A single connection that lasts. Its load gets one buffer a turn, so that a window refills early.
    Lone,
    /// They connect at the start, and again in a drill.
    Lasting,
    /// Each connects when its load says so, and is admitted when the load closes it.
    Churning,
    /// Each connects once, and a fault ends only that one. With `trickle`, it sends one byte in that time.
    Crowd { at_once: usize, trickle: Option<Duration> },
}

impl Layout {
    pub(super) fn ring(&self) -> RingConfig {
        let (entries, completion_entries, buffer_bytes, buffers) = match self.life {
            // Lone connections are made often, for a few requests each.
            Life::Lone => (16, 128, 32 << 10, 32),
            Life::Lasting | Life::Churning => (1024, 16_384, 64 << 10, 64),
            Life::Crowd { .. } => (1024, 65_536, 4096, 1024),
        };
        let huge_pages = self.life != Life::Lone;
        let buffers = BufferRingConfig { buffer_bytes, buffers, favoured: None, huge_pages };
        RingConfig { entries, completion_entries, slots: self.places.len().max(1) as u32, buffers }
    }

    /// After so many receives, the answers are sent.
    pub(super) fn buffers_per_turn(&self) -> usize {
        match self.life {
            Life::Lone => 1,
            Life::Lasting | Life::Churning => usize::MAX,
            Life::Crowd { .. } => 64,
        }
    }

    pub(super) fn handshakes_max(&self) -> usize {
        match self.life {
            Life::Crowd { at_once, .. } => at_once,
            // A server balances its connections, so a shard is found soonest by one at a time.
            _ if self.places.iter().any(|place| place.shard.is_some()) => 1,
            _ => (HANDSHAKES_MAX / self.drivers).max(1),
        }
    }

    pub(super) fn trickle(&self) -> Option<Duration> {
        if let Life::Crowd { trickle, .. } = self.life { trickle } else { None }
    }

    pub(super) fn is_crowd(&self) -> bool {
        matches!(self.life, Life::Crowd { .. })
    }

    pub(super) fn node_of(&self, index: usize) -> &Endpoint {
        &self.nodes[self.places[index].node]
    }

    /// A new socket for a connection.
    pub(super) fn socket(&self, index: usize) -> io::Result<Socket> {
        let Address::Inet(address) = self.node_of(index).address else {
            return Socket::new(Domain::UNIX, Type::STREAM, None);
        };
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        socket.set_tcp_nodelay(true)?;
        if self.life == Life::Churning || self.is_crowd() {
            // Closing resets: a port in TIME_WAIT for every connection would run out of ports.
            socket.set_linger(Some(Duration::ZERO))?;
        }
        if self.is_crowd() && address.is_ipv4() && address.ip().is_loopback() {
            let own = Ipv4Addr::new(127, 0, 0, 2 + (index / CLIENTS_AN_ADDRESS) as u8);
            socket.bind(&SocketAddr::from((own, 0)).into())?;
        }
        Ok(socket)
    }
}

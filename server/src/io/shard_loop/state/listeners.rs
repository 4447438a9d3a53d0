//! A shard's listeners, and which of them have an accept armed.

use crate::io::platform::Ring;
use crate::io::transport::connection::{Connection, ListenerSpec};
use crate::io::transport::connection_limiter::ConnectionLimiter;
use crate::io::transport::listeners::LinkListener;
use ringbolt_shard::cluster::LinkOpening;
use std::io;
use std::sync::Arc;

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Idle,
    Armed,
    Closed,
}

/// The listeners of links are numbered after those of clients.
pub struct Listeners {
    of_clients: Vec<ListenerSpec>,
    of_links: Vec<LinkListener>,
    /// Other connections wait in the kernel's backlog.
    pub accepts_only_routes: bool,
    /// The loop accepts connections itself, to give them to other shards, so the ring only watches for them.
    hands_over: bool,
    states: Vec<State>,
}

impl Listeners {
    pub fn new(of_clients: Vec<ListenerSpec>, hands_over: bool) -> Listeners {
        Listeners {
            states: vec![State::Idle; of_clients.len()],
            of_clients,
            of_links: Vec::new(),
            accepts_only_routes: false,
            hands_over,
        }
    }

    pub fn add(&mut self, listener: LinkListener) {
        self.of_links.push(listener);
        self.states.push(State::Idle);
    }

    pub fn spec(&self, number: u32) -> &ListenerSpec {
        self.link(number).map_or_else(|| &self.of_clients[number as usize], |link| &link.spec)
    }

    /// The listener that accepted a connection.
    pub fn of(&self, connection: &Connection) -> &ListenerSpec {
        self.spec(connection.listener.expect("attached connections skip admission").into())
    }

    /// The route or leaf listener that accepted a connection, if one did.
    pub fn link_of(&self, connection: &Connection) -> Option<&LinkListener> {
        self.link(connection.listener?.into())
    }

    pub fn leaf_limiter(&self) -> Option<Arc<ConnectionLimiter>> {
        self.of_links
            .iter()
            .find(|link| link.opening == LinkOpening::AcceptedLeaf)
            .map(|link| Arc::clone(&link.limiter))
    }

    fn link(&self, number: u32) -> Option<&LinkListener> {
        self.of_links.get((number as usize).checked_sub(self.of_clients.len())?)
    }

    pub fn is_open(&self, number: u32) -> bool {
        self.states[number as usize] != State::Closed
    }

    pub fn set_armed(&mut self, number: u32, is_armed: bool) {
        if self.is_open(number) {
            self.states[number as usize] = if is_armed { State::Armed } else { State::Idle };
        }
    }

    /// Whether the shard does not serve this listener's connections yet.
    pub fn must_wait(&self, number: u32) -> bool {
        let is_route = self.link(number).is_some_and(|link| link.opening == LinkOpening::AcceptedRoute);
        self.accepts_only_routes && !is_route
    }

    /// Arms an accept on every open listener that has none.
    pub fn arm(&mut self, ring: &mut impl Ring) -> io::Result<()> {
        for number in 0..self.states.len() as u32 {
            if self.states[number as usize] == State::Idle && !self.must_wait(number) {
                if self.hands_over { ring.watch_backlog(number) } else { ring.accept(number) }?;
                self.states[number as usize] = State::Armed;
            }
        }
        Ok(())
    }

    /// Closes all listeners, except the one for links of the kind `kept`.
    pub fn close(&mut self, ring: &mut impl Ring, kept: Option<LinkOpening>) -> io::Result<()> {
        for number in 0..self.states.len() as u32 {
            if self.is_open(number) && self.link(number).is_none_or(|link| Some(link.opening) != kept) {
                self.states[number as usize] = State::Closed;
                ring.close_listener(number)?;
            }
        }
        Ok(())
    }
}

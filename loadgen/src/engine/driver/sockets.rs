//! Opens a driver's sockets, closes them, and opens them again.

use super::Driver;
use crate::engine::connection::Stage;
use crate::engine::roles::Role;
use crate::workload::Kind;
use ringbolt_ring::{Address, Slot};
use socket2::{Domain, Protocol, Socket, Type};
use std::io;

/// Before the run, a server that closes connections without an answer gets this long to admit one more.
const REFUSED_NANOS_MAX: u64 = 3_000_000_000;

impl Driver {
    pub(super) fn may_connect(&self) -> bool {
        self.queue.has_place(self.state.handshakes) && !self.state.is_login_refused
    }

    /// Opens the waiting connections for which there is a place.
    pub(super) fn open_waiting(&mut self, now: u64) {
        self.queue.end_pauses(now);
        while self.may_connect() && self.state.failure.is_none() {
            let Some(index) = self.queue.waiting.pop_front() else { break };
            self.open(index);
        }
    }

    pub(super) fn open(&mut self, index: u32) {
        if let Err(error) = self.try_open(index) {
            self.state.fail(format!("cannot open connection {index}: {error}"));
        }
    }

    fn try_open(&mut self, index: u32) -> io::Result<()> {
        let address = &self.address_of(self.state.connections[index as usize].node);
        if let Some(shm) = &mut self.shm {
            return shm.open(address, &mut self.state);
        }
        let socket = match address {
            Address::Inet(inet) => {
                let socket = Socket::new(Domain::for_address(*inet), Type::STREAM, Some(Protocol::TCP))?;
                socket.set_tcp_nodelay(true)?;
                socket
            }
            Address::Unix(_) => Socket::new(Domain::UNIX, Type::STREAM, None)?,
        };
        if self.state.workload.kind == Kind::Churn {
            // Closing resets: a port in TIME_WAIT for every connection would run out of ports.
            socket.set_linger(Some(std::time::Duration::ZERO))?;
        }
        self.ring.install(Slot(index), socket.into())?;
        let connection = &mut self.state.connections[index as usize];
        (connection.handshake_checks, connection.receiving, connection.has_answer) = (Some(0), true, false);
        self.state.handshakes += 1;
        self.ring.connect(Slot(index), address)
    }

    pub(super) fn address_of(&self, node: usize) -> Address {
        let other = node.checked_sub(1).map(|other| &self.state.workload.other_nodes[other].address);
        other.unwrap_or(&self.address).clone()
    }

    pub(super) fn connected(&mut self, slot: Slot, error: Option<io::Error>, now: u64) -> io::Result<()> {
        let connection = &mut self.state.connections[slot.0 as usize];
        if error.is_none() && connection.stage != Stage::Gone {
            self.state.greet(slot.0);
            if let Role::Churner(churner) = &self.state.connections[slot.0 as usize].role {
                let intended = churner.intended;
                self.state.publish(slot.0, intended, now);
            }
            return self.ring.receive(slot);
        }
        connection.receiving = false;
        if let (Some(error), false) = (&error, self.measuring) {
            let address = self.address_of(self.state.connections[slot.0 as usize].node);
            self.state.fail(crate::transport::cannot_connect(&address, error));
        }
        self.ended(slot, error, now)
    }

    /// An operation has found the socket closed or broken.
    pub(super) fn ended(&mut self, slot: Slot, error: Option<io::Error>, now: u64) -> io::Result<()> {
        let connection = &self.state.connections[slot.0 as usize];
        if connection.stage != Stage::Gone {
            let is_unanswered = connection.stage == Stage::Preparing && !connection.has_answer;
            let reason = match error {
                _ if is_unanswered => self.state.workload.transport.closed_unanswered(),
                Some(error) => error.to_string(),
                None => "closed by the server".to_owned(),
            };
            if self.measuring {
                self.lose(slot.0, &reason, now, now);
            } else if !is_unanswered || self.now() > self.queue.admitted_at + REFUSED_NANOS_MAX {
                self.state.fail(format!("a connection ended before the run: {reason}"));
            }
            self.shut_down(slot)?;
        }
        let connection = &self.state.connections[slot.0 as usize];
        let reopens = connection.role.is_churner() || connection.outage.is_some() || !self.measuring;
        if reopens && !connection.receiving && !connection.sending {
            self.ring.close(slot)?;
        }
        Ok(())
    }

    /// Ends a socket's operations. The last of them leads to [`Driver::ended`], which closes it.
    pub(super) fn shut_down(&mut self, slot: Slot) -> io::Result<()> {
        let connection = &mut self.state.connections[slot.0 as usize];
        let stage = std::mem::replace(&mut connection.stage, Stage::Gone);
        self.state.ready -= usize::from(stage == Stage::Ready);
        self.state.backlog_bytes -= std::mem::take(&mut connection.outbound).len();
        if stage != Stage::Connecting && connection.receiving {
            self.ring.cancel_receive(slot)?;
        }
        self.ring.shut_down(slot)
    }

    /// The slot is free for the connection's next socket.
    pub(super) fn closed(&mut self, slot: Slot) {
        let (has_failed, now) = (self.state.end_handshake(slot.0), self.now());
        let connection = &mut self.state.connections[slot.0 as usize];
        self.state.backlog_bytes -= connection.outbound.len();
        connection.reset();
        match &mut connection.role {
            Role::Churner(churner) => churner.intended = 0,
            _ if has_failed => self.queue.pause(slot.0, now),
            _ => self.queue.waiting.push_back(slot.0),
        }
    }
}

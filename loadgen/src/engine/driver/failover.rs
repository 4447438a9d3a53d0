//! Moves connections from a lost node to another, in a run with several addresses.
//!
//! A killed process closes its sockets, but a host that has lost its power or its network closes nothing.
//! So the driver pings a node that is silent, and gives it up if it does not answer. Silence is counted in
//! checks and not in time, because a pause of the generator must not look like one of the server.

use super::{Driver, Silence};
use crate::engine::connection::{Connection, Stage};
use crate::engine::state::next_random;
use ringbolt_ring::Slot;
use std::io;
use std::sync::atomic::Ordering;

const CHECK_NANOS: u64 = 100_000_000;
const CHECKS_PER_PING: u32 = 3;
/// For a silent node, and for a handshake.
const CHECKS_MAX: u32 = 30;

impl Driver {
    /// Records a connection that has been useless `since` then, and chooses its next node.
    pub(super) fn lose(&mut self, index: u32, reason: &str, since: u64, now: u64) {
        let (nodes, node) = (self.silences.len(), self.state.connections[index as usize].node);
        let address = self.address_of(node);
        let state = &mut self.state;
        let connection = &mut state.connections[index as usize];
        if connection.outage.is_some() {
            connection.node = (node + 1) % nodes;
            return;
        }
        if nodes > 1 {
            connection.outage = Some(state.recorder.timeline.lose(&address.to_string(), since, now));
            // The remaining nodes share the connections of the lost one.
            connection.node = (node + 1 + next_random(&mut state.random) as usize % (nodes - 1)) % nodes;
        }
        state.recorder.disconnects += 1;
        state.remember(reason);
    }

    /// Gives up silent nodes and slow handshakes, and restarts closed loops.
    pub(super) fn check_nodes(&mut self, now: u64) -> io::Result<()> {
        if self.silences.len() == 1 || now < self.checked_at + CHECK_NANOS {
            return Ok(());
        }
        self.checked_at = now;
        for node in 0..self.silences.len() {
            self.silences[node].checks += 1;
            match self.state.connections.iter().position(|one| one.node == node && is_listening(one)) {
                None => self.silences[node] = Silence { since: now, checks: 0 },
                Some(index) if self.silences[node].checks.is_multiple_of(CHECKS_PER_PING) => {
                    self.state.barrier(index as u32, 0, now);
                }
                Some(_) => {}
            }
        }
        for index in 0..self.state.connections.len() as u32 {
            let connection = &mut self.state.connections[index as usize];
            connection.handshake_checks = connection.handshake_checks.map(|checks| checks + 1);
            let silence = match connection.handshake_checks {
                _ if is_listening(connection) => self.silences[connection.node],
                Some(checks) if connection.stage != Stage::Gone => {
                    Silence { since: now.saturating_sub(u64::from(checks) * CHECK_NANOS), checks }
                }
                _ => continue,
            };
            if silence.checks > CHECKS_MAX {
                self.lose(index, "the server stopped answering", silence.since, now);
                self.shut_down(Slot(index))?;
            }
        }
        let has_losses = self.shared.drivers.iter().any(|one| one.disconnects.load(Ordering::Relaxed) > 0);
        if has_losses && self.pacer.is_none() {
            self.senders.iter().for_each(|&sender| self.state.write_off_if_stuck(sender));
        }
        Ok(())
    }
}

fn is_listening(connection: &Connection) -> bool {
    connection.stage == Stage::Ready && !connection.role.is_stalled()
}

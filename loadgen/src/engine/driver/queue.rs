//! Paces the connects of a driver.
//!
//! A server admits only so many connections from one address that have not logged in, and closes the rest
//! without a word. So first connects, reconnects and churn share one small number of places. An attempt that
//! failed keeps its place during a pause, which also bounds the rate of attempts at a node that is down.

use std::collections::VecDeque;

/// Of all drivers together. It is half of the server's default `address_unadmitted_max`, so two runs fit.
const HANDSHAKES_MAX: usize = 32;
const PAUSE_NANOS: u64 = 100_000_000;

pub(super) struct Queue {
    places: usize,
    /// The connections that have no socket and need one.
    pub waiting: VecDeque<u32>,
    /// Failed attempts, each with the end of its pause.
    paused: VecDeque<(u64, u32)>,
    /// When the last connection became ready before the run.
    pub admitted_at: u64,
}

impl Queue {
    pub fn new(connections: usize, drivers: usize) -> Queue {
        let (places, waiting) = ((HANDSHAKES_MAX / drivers).max(1), (0..connections as u32).collect());
        Queue { places, waiting, paused: VecDeque::new(), admitted_at: 0 }
    }

    pub fn pause(&mut self, connection: u32, now: u64) {
        self.paused.push_back((now + PAUSE_NANOS, connection));
    }

    pub fn end_pauses(&mut self, now: u64) {
        while let Some(&(_, connection)) = self.paused.front().filter(|(until, _)| *until <= now) {
            self.paused.pop_front();
            self.waiting.push_front(connection);
        }
    }

    pub fn has_place(&self, handshakes: usize) -> bool {
        handshakes + self.paused.len() < self.places
    }
}

//! Paces the connects of a client.
//!
//! A server admits only so many connections from one address that have not logged in, and closes the rest
//! without a word. So first connects, reconnects and churn share one small number of places. An attempt that
//! failed keeps its place during a pause, which also bounds the rate of attempts at a node that is down.

use std::collections::VecDeque;

const PAUSE_NANOS: u64 = 100_000_000;

#[derive(Default)]
pub(super) struct Queue {
    /// The connections that need a socket.
    waiting: VecDeque<usize>,
    /// Failed attempts, each with the end of its pause.
    paused: VecDeque<(u64, usize)>,
}

impl Queue {
    pub fn push(&mut self, connection: usize) {
        self.waiting.push_back(connection);
    }

    pub fn pause(&mut self, connection: usize, now: u64) {
        self.paused.push_back((now + PAUSE_NANOS, connection));
    }

    /// The next connection, if one of so many places is free and its last socket `is_closed`.
    #[inline]
    pub fn pop(&mut self, places: usize, now: u64, is_closed: impl Fn(usize) -> bool) -> Option<usize> {
        while let Some(&(_, connection)) = self.paused.front().filter(|(until, _)| *until <= now) {
            self.paused.pop_front();
            self.waiting.push_front(connection);
        }
        self.waiting.front().filter(|&&next| self.paused.len() < places && is_closed(next))?;
        self.waiting.pop_front()
    }
}

//! What a load sends with, and counts in.

use super::endpoint::{DRILL_PATIENCE, Endpoint};
use super::queue::Queue;
use crate::dialect::{Dialect, Outgoing};
use crate::meter::Meter;
use ringbolt_protocol::decimal;
use ringbolt_protocol::nats::client::encode;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

/// The clock, the meter and the unsent bytes of a client.
///
/// It is apart from the sockets, so a load can write to any connection while it reads a message that still
/// lies in a buffer of the ring. Everything that it sends goes to the selected connection.
pub struct Session {
    /// Nanoseconds since the client was made, at the last reading of the clock.
    pub now: u64,
    pub meter: Meter,
    /// The last latency that was recorded.
    pub latest: u64,
    /// When the server last answered as it should, or owed nothing.
    pub heard_at: u64,
    pub waiting: Waiting,
    /// A drill has lost a connection or got a wrong answer, so requests may be lost and steps repeated.
    pub is_troubled: bool,
    /// The first of a drill, and its first with the status 409.
    pub wrong_answer: Option<String>,
    pub leader_change: Option<String>,
    /// What the last turn could not send.
    pub backlog_bytes: usize,
    pub(super) lines: Vec<Line>,
    /// The connections that may have something to send.
    pub(super) dirty: Vec<usize>,
    /// The load has written something in this turn.
    pub(super) has_written: bool,
    pub(super) queue: Queue,
    /// A wrong answer is no error, and a lost connection moves.
    pub(super) is_drill: bool,
    pub(super) dialect: Dialect,
    epoch: Instant,
    selected: usize,
    prefix: String,
    inbox: String,
    subscriptions: u32,
    reply: Vec<u8>,
}

/// What a client does in a turn that has no work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Waiting {
    Spinning,
    /// It never sleeps, but gives way: the kernel does part of a sync on whatever core it likes.
    Yielding,
    /// Until something comes or is due, so that timers take no CPU time.
    Sleeping,
}

/// The load's end of a connection.
#[derive(Default)]
pub(super) struct Line {
    pub state: State,
    pub out: Vec<u8>,
    pub is_dirty: bool,
    /// What it says after each login.
    pub greeting: Vec<u8>,
    /// For each unanswered barrier: the messages before it, and when they were due.
    pub barriers: VecDeque<(u64, u64)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) enum State {
    #[default]
    Closed,
    Connecting,
    /// It has greeted, and awaits the answer to the barrier behind that.
    LoggingIn,
    Ready,
    /// The load is done with it.
    Finished,
    Closing,
}

impl Session {
    pub(super) fn new(connections: usize, node: &Endpoint) -> Session {
        Session {
            now: 0,
            meter: Meter::unpaced(),
            latest: 0,
            heard_at: 0,
            waiting: Waiting::Sleeping,
            is_troubled: false,
            wrong_answer: None,
            leader_change: None,
            backlog_bytes: 0,
            lines: (0..connections).map(|_| Line::default()).collect(),
            dirty: Vec::new(),
            has_written: false,
            queue: Queue::default(),
            is_drill: false,
            dialect: node.dialect,
            epoch: Instant::now(),
            selected: 0,
            prefix: node.prefix.clone(),
            inbox: String::new(),
            subscriptions: 0,
            reply: Vec::new(),
        }
    }

    /// Starts the subscriptions anew, below an inbox that no late answer to an earlier connection reaches.
    pub(super) fn renew_inbox(&mut self) {
        static INBOXES: AtomicU32 = AtomicU32::new(0);
        self.inbox = format!("{}.inbox.{}", self.prefix, INBOXES.fetch_add(1, Ordering::Relaxed));
        (self.reply, self.subscriptions) = (self.inbox.clone().into_bytes(), 0);
    }

    #[inline]
    pub fn read_clock(&mut self) -> u64 {
        self.now = self.time_of(Instant::now());
        self.now
    }

    /// A moment on this clock.
    #[inline]
    pub fn time_of(&self, moment: Instant) -> u64 {
        moment.saturating_duration_since(self.epoch).as_nanos() as u64
    }

    /// Nanoseconds since the meter's phase began, at the last reading of the clock.
    #[inline]
    pub fn run_time(&self) -> u64 {
        self.now.saturating_sub(self.meter.origin)
    }

    #[inline]
    pub fn select(&mut self, connection: usize) -> &mut Session {
        self.selected = connection;
        self
    }

    #[inline]
    pub fn selected(&self) -> usize {
        self.selected
    }

    /// Whether a connection has logged in. What is written to one that is away is lost.
    #[inline]
    pub fn is_ready(&self, connection: usize) -> bool {
        self.lines[connection].state == State::Ready
    }

    /// The first ready one of so many connections from `first` on, which take turns by `number`.
    #[inline]
    pub fn next_ready(&self, first: usize, count: usize, number: usize) -> Option<usize> {
        (number..number + count).map(|turn| first + turn % count).find(|&index| self.is_ready(index))
    }

    pub fn is_closed(&self, connection: usize) -> bool {
        self.lines[connection].state == State::Closed
    }

    /// Asks for a socket for a churning connection that is closed.
    pub fn open(&mut self) {
        self.queue.push(self.selected);
    }

    /// Ends a churning connection, while the load hears one of its messages.
    pub fn close(&mut self) {
        self.lines[self.selected].state = State::Finished;
    }

    /// The unsent bytes of the selected connection.
    #[inline]
    pub fn out(&mut self) -> &mut Vec<u8> {
        let line = &mut self.lines[self.selected];
        if !line.is_dirty {
            line.is_dirty = true;
            self.dirty.push(self.selected);
        }
        self.has_written = true;
        &mut line.out
    }

    /// Says this now, and again after each login.
    pub fn greet(&mut self, bytes: &[u8]) {
        self.lines[self.selected].greeting.extend_from_slice(bytes);
        if self.is_ready(self.selected) {
            self.out().extend_from_slice(bytes);
        }
    }

    /// A subscription that moves with its connection.
    pub fn subscribe(&mut self, number: u32, pattern: &str, group: Option<&str>) {
        let mut bytes = Vec::new();
        self.dialect.subscribe(number, pattern, group, &mut bytes);
        self.greet(&bytes);
    }

    /// Asks the server to confirm that it has handled everything before. Without messages it is a ping.
    pub fn barrier(&mut self, messages: u64, due: u64) {
        self.lines[self.selected].barriers.push_back((messages, due));
        self.dialect.barrier(self.out());
    }

    /// A message in any dialect. The other ways to send one need NATS.
    #[inline]
    pub fn put(&mut self, head: Outgoing<'_>, payload: &[u8]) {
        let (dialect, out) = (self.dialect, self.out());
        dialect.publish_head(&Outgoing { payload_bytes: payload.len(), ..head }, out);
        out.extend_from_slice(payload);
        dialect.finish(out);
    }

    /// `reply` is a subscription and a number that comes back as the `token` of the answer.
    pub fn send(&mut self, subject: &[u8], reply: Option<(u32, u64)>, headers: &[u8], payload: &[u8]) {
        let mut inbox = std::mem::take(&mut self.reply);
        inbox.truncate(self.inbox.len());
        for number in reply.into_iter().flat_map(|(subscription, token)| [subscription.into(), token]) {
            inbox.push(b'.');
            decimal::put(&mut inbox, number);
        }
        self.publish(subject, reply.map(|_| &inbox[..]), headers, payload);
        self.reply = inbox;
    }

    #[inline]
    pub fn publish(&mut self, subject: &[u8], reply: Option<&[u8]>, headers: &[u8], payload: &[u8]) {
        let out = self.out();
        encode::publish_head_unchecked(out, subject, reply, headers, payload.len());
        out.extend_from_slice(payload);
        out.extend_from_slice(encode::CRLF);
    }

    /// A request with the token 0, in any dialect. Headers need NATS.
    pub(super) fn request(&mut self, subject: &str, subscription: u32, headers: &str, payload: &[u8]) {
        let reply = format!("{}.{subscription}.0", self.inbox);
        match headers {
            "" => self
                .put(Outgoing { reply: Some(&reply), correlation_id: 1, ..Outgoing::to(subject) }, payload),
            _ => self.publish(subject.as_bytes(), Some(reply.as_bytes()), headers.as_bytes(), payload),
        }
    }

    /// A new subscription for the answers with this token. It ends with the socket.
    pub fn listen(&mut self, token: &str) -> u32 {
        let (subject, dialect, number) = (self.next_inbox(token), self.dialect, self.subscriptions + 1);
        dialect.subscribe(number, &subject, None, self.out());
        self.subscriptions = number;
        number
    }

    /// What [`Session::listen`] will subscribe to.
    pub fn next_inbox(&self, token: &str) -> String {
        format!("{}.{}.{token}", self.inbox, self.subscriptions + 1)
    }

    /// Whether a load is to stop waiting for a request of that time, because an outage may have lost it.
    #[inline]
    pub fn gives_up(&self, sent_at: u64) -> bool {
        self.is_troubled && self.now > sent_at + DRILL_PATIENCE.as_nanos() as u64
    }

    /// When a request for so many messages was due, if one is. Without room, the delay is the server's.
    #[inline]
    pub fn take_due_if(&mut self, has_room: bool, messages: u64) -> Option<u64> {
        if !has_room {
            self.meter.hold(self.now);
            return None;
        }
        self.meter.take_due(self.now, messages)
    }

    /// Counts an answer of so many messages of this size.
    #[inline]
    pub fn record(&mut self, due: u64, messages: u64, payload_bytes: usize) {
        self.latest = self.now.saturating_sub(due);
        self.meter.answered(Some(due), self.now, messages, payload_bytes);
    }
}

//! What a load sends with, and counts in.

use crate::dialect::Dialect;
use crate::engine::Meter;
use ringbolt_protocol::decimal;
use ringbolt_protocol::nats::client::encode;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

/// The clock, the meter and the unsent bytes of a client.
///
/// It is apart from the connections, so a load can write to any of them while it reads a message that still
/// lies in the input of one. Everything that it sends goes to the selected connection.
pub struct Session {
    /// Nanoseconds since the client was made, at the last reading of the clock.
    pub now: u64,
    pub meter: Meter,
    /// The last latency that was recorded.
    pub latest: u64,
    epoch: Instant,
    /// By connection.
    outs: Vec<Vec<u8>>,
    selected: usize,
    prefix: String,
    inbox: String,
    subscriptions: u32,
    reply: Vec<u8>,
}

impl Session {
    /// `prefix`: the first tokens of its inboxes.
    pub(super) fn new(connections: usize, prefix: &str) -> Session {
        Session {
            now: 0,
            meter: Meter::unpaced(),
            latest: 0,
            epoch: Instant::now(),
            outs: vec![Vec::new(); connections],
            selected: 0,
            prefix: prefix.to_owned(),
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

    pub(super) fn outs(&mut self) -> &mut [Vec<u8>] {
        &mut self.outs
    }

    #[inline]
    pub fn read_clock(&mut self) -> u64 {
        self.now = self.epoch.elapsed().as_nanos() as u64;
        self.now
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

    /// The unsent bytes of the selected connection.
    #[inline]
    pub fn out(&mut self) -> &mut Vec<u8> {
        &mut self.outs[self.selected]
    }

    /// `reply` is a subscription and a number that comes back as the [`token`] of the answer.
    pub fn send(&mut self, subject: &[u8], reply: Option<(u32, u64)>, payload: &[u8]) {
        self.send_with_headers(subject, reply, b"", payload);
    }

    pub fn send_with_headers(
        &mut self,
        subject: &[u8],
        reply: Option<(u32, u64)>,
        headers: &[u8],
        payload: &[u8],
    ) {
        let reply = reply.map(|(subscription, token)| {
            self.reply.truncate(self.inbox.len());
            for number in [subscription.into(), token] {
                self.reply.push(b'.');
                decimal::put(&mut self.reply, number);
            }
            &self.reply[..]
        });
        put_message(&mut self.outs[self.selected], subject, reply, headers, payload);
    }

    pub fn publish(&mut self, subject: &[u8], reply: Option<&[u8]>, headers: &[u8], payload: &[u8]) {
        put_message(&mut self.outs[self.selected], subject, reply, headers, payload);
    }

    /// A new subscription for the answers with this token.
    pub fn listen(&mut self, token: &str) -> u32 {
        let subject = self.next_inbox(token);
        self.subscriptions += 1;
        Dialect::Nats.subscribe(self.subscriptions, &subject, None, &mut self.outs[self.selected]);
        self.subscriptions
    }

    /// What [`Session::listen`] will subscribe to.
    pub fn next_inbox(&self, token: &str) -> String {
        format!("{}.{}.{token}", self.inbox, self.subscriptions + 1)
    }

    /// When a request for so many messages was due, if one is.
    #[inline]
    pub fn take_due(&mut self, messages: u64) -> Option<u64> {
        self.meter.take_due(self.now, messages)
    }

    /// The same for one message of a load with a window. While that is full, the delay is the server's.
    pub fn take_due_if(&mut self, has_room: bool) -> Option<u64> {
        if !has_room {
            self.meter.hold(self.now);
            return None;
        }
        self.take_due(1)
    }

    /// Counts an answer of so many messages of this size.
    #[inline]
    pub fn record(&mut self, due: u64, messages: u64, payload_bytes: usize) {
        self.latest = self.now.saturating_sub(due);
        self.meter.answered(Some(due), self.now, messages, payload_bytes);
    }
}

#[inline]
fn put_message(out: &mut Vec<u8>, subject: &[u8], reply: Option<&[u8]>, headers: &[u8], payload: &[u8]) {
    encode::publish_head_unchecked(out, subject, reply, headers, payload.len());
    out.extend_from_slice(payload);
    out.extend_from_slice(encode::CRLF);
}

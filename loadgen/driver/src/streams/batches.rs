//! Atomic and fast batch publishing. Every acknowledgement is checked against what was sent.

use super::store::{Resume, Store};
use crate::client::{Client, Load, Session, unexpected};
use crate::dialect::Message;
use ringbolt_protocol::decimal;
use serde_json::Value;
use std::collections::VecDeque;

/// Publishes groups of `size` messages. A group is an atomic batch, or the messages between two flow
/// acknowledgements of one long fast batch.
pub struct BatchPublisher<'s> {
    store: &'s Store,
    /// Otherwise they are fast.
    is_atomic: bool,
    size: u64,
    groups_max: usize,
    /// The stream's last sequence before this publisher's first message. A fast batch counts from there.
    start: u64,
    /// The messages behind that sequence.
    acknowledged: u64,
    sent_at: VecDeque<u64>,
    is_ending: bool,
    /// Counts the connections, so that a batch never has the id of one that was given up.
    connection: u32,
    inbox: String,
    subject: Vec<u8>,
    payload: Vec<u8>,
}

impl<'s> BatchPublisher<'s> {
    pub fn new(session: &mut Session, store: &'s Store, is_atomic: bool, window: u64, size: u64) -> Self {
        let (inbox, mut subject) = (listen(session, size, 0), Vec::new());
        store.put_subject(1, &mut subject);
        BatchPublisher {
            store,
            is_atomic,
            size,
            groups_max: (window / size) as usize,
            start: 0,
            acknowledged: 0,
            sent_at: VecDeque::new(),
            is_ending: false,
            connection: 0,
            inbox,
            subject,
            payload: Vec::new(),
        }
    }

    /// Commits a fast batch, and checks that the stream has every message.
    pub fn close(mut self, client: &mut Client) -> Result<(), String> {
        if !self.is_atomic {
            self.is_ending = true;
            let reply = format!("{}.{}.3.$FI", self.inbox, self.acknowledged + 1);
            client.session.publish(&self.subject, Some(reply.as_bytes()), b"", b"");
            client.settle(&mut self)?;
        }
        self.store.expect_last(client, self.start + self.acknowledged)
    }

    /// Of the atomic batch behind so many messages.
    fn id(&self, after: u64) -> String {
        format!("{after}-{}", self.connection)
    }

    fn send_group(&mut self, after: u64, session: &mut Session) {
        // The headers of an atomic batch, or the reply subject of a fast one.
        let mut control = Vec::from(match self.is_atomic {
            true => format!("NATS/1.0\r\nNats-Batch-Id: {}\r\nNats-Batch-Sequence: ", self.id(after)),
            false => format!("{}.", self.inbox),
        });
        let shared = control.len();
        for place in 1..=self.size {
            self.payload.clear();
            self.store.put_payload(self.start + after + place, session.now, &mut self.payload);
            control.truncate(shared);
            if self.is_atomic {
                let reply = (place == self.size).then_some(self.inbox.as_bytes());
                decimal::put(&mut control, place);
                control.extend_from_slice(if reply.is_some() { b"\r\nNats-Batch-Commit: 1" } else { b"" });
                control.extend_from_slice(b"\r\n\r\n");
                session.publish(&self.subject, reply, &control, &self.payload);
            } else {
                decimal::put(&mut control, after + place);
                control.extend_from_slice(if after + place == 1 { b".0.$FI" } else { b".1.$FI" });
                session.publish(&self.subject, Some(&control), b"", &self.payload);
            }
        }
    }
}

/// Returns the start of the reply subjects, which also names a fast batch.
fn listen(session: &mut Session, size: u64, connection: u32) -> String {
    let inbox = session.next_inbox(&format!("batch-{connection}.{size}.fail"));
    session.listen(">");
    inbox
}

impl<'s> Resume<'s> for BatchPublisher<'s> {
    fn acknowledged(&self) -> Vec<(&'s Store, u64)> {
        vec![(self.store, self.start + self.acknowledged)]
    }

    fn resume(&mut self, client: &mut Client) -> Result<u64, String> {
        let last = self.store.last(client)?;
        let gone = (self.start + self.acknowledged).saturating_sub(last);
        (self.start, self.acknowledged, self.connection) = (last, 0, self.connection + 1);
        self.sent_at.clear();
        self.inbox = listen(&mut client.session, self.size, self.connection);
        Ok(gone)
    }
}

impl Load for BatchPublisher<'_> {
    fn ask(&mut self, session: &mut Session) -> Result<(), String> {
        while let Some(due) = session.take_due_if(self.sent_at.len() < self.groups_max, self.size) {
            self.send_group(self.acknowledged + self.size * self.sent_at.len() as u64, session);
            self.sent_at.push_back(due);
        }
        Ok(())
    }

    fn hear(&mut self, message: &Message<'_>, session: &mut Session) -> Result<(), String> {
        let wrong = || unexpected("the acknowledgement of a batch", message);
        let answer: Value = serde_json::from_slice(message.payload).map_err(|_| wrong())?;
        // Only the flow acknowledgements of a fast batch count within the batch.
        let before = if !self.is_atomic && !self.is_ending { 0 } else { self.start };
        let sequence = answer["seq"].as_u64().and_then(|seq| seq.checked_sub(before)).ok_or_else(wrong)?;
        let fits = match self.is_atomic {
            true => {
                let is_next = answer["batch"] == self.id(self.acknowledged);
                is_next && answer["count"] == self.size && sequence == self.acknowledged + self.size
            }
            false if std::mem::take(&mut self.is_ending) => answer["count"] == self.acknowledged,
            false => answer["type"] == "ack" && answer["msgs"] == self.size,
        };
        while fits && self.acknowledged < sequence {
            session.record(self.sent_at.pop_front().ok_or_else(wrong)?, self.size, self.store.payload_bytes);
            self.acknowledged += self.size;
        }
        if fits && self.acknowledged == sequence { Ok(()) } else { Err(wrong()) }
    }

    fn settled(&self) -> bool {
        self.sent_at.is_empty() && !self.is_ending
    }
}

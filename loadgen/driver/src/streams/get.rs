//! Direct gets from a bucket in which each key was written once, or from a plain stream by sequence.

use super::store::{Keys, Resume, Store};
use crate::client::{Client, GOT, Load, Session, number, token, unexpected};
use crate::dialect::Message;
use std::collections::VecDeque;
use std::ops::Range;

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Get {
    Key,
    Batch,
    MultiLast,
}

pub struct Getter<'s> {
    store: &'s Store,
    get: Get,
    keys: u64,
    /// Messages in an answer.
    pub count: u64,
    /// By token: when it was due and sent, and the sequences to come. Answers may overtake each other.
    requests: Vec<Option<(u64, u64, Range<u64>)>>,
    free: Vec<u64>,
    /// The tokens in the order of their requests, with the time of sending, from the oldest unanswered one.
    sent: VecDeque<(u64, u64)>,
    random: u64,
    /// The length of the API's own subject, with which `subject` begins.
    api_bytes: usize,
    subject: Vec<u8>,
}

impl<'s> Getter<'s> {
    pub fn new(store: &'s Store, get: Get, keys: u64, window: u64, batch: u64) -> Getter<'s> {
        let count = match get {
            Get::Key => 1,
            Get::Batch => batch.min(keys),
            Get::MultiLast => keys,
        };
        let subject = format!("$JS.API.DIRECT.GET.{}", store.name).into_bytes();
        let (requests, free) = (vec![None; window as usize], (0..window).collect());
        let (sent, api_bytes) = (VecDeque::new(), subject.len());
        Getter { store, get, keys, count, requests, free, sent, random: 0, api_bytes, subject }
    }

    /// None if it is not what was due.
    fn take(&mut self, message: &Message<'_>, session: &mut Session) -> Option<()> {
        let token = token(message.subject)?;
        let request = self.requests.get_mut(token as usize)?;
        let (asked_at, _, due) = request.as_mut()?;
        if let Some(sequence) = due.next() {
            let (subject, _) = origin(message.headers).filter(|origin| origin.1 == sequence)?;
            self.store.check(sequence, subject, message.payload)?;
            if self.get != Get::Key {
                return Some(());
            }
        } else if !message.headers.starts_with(b"NATS/1.0 204") {
            return None;
        }
        session.record(*asked_at, self.count, self.store.payload_bytes);
        *request = None;
        self.free.push(token);
        let sent_at = |token: u64| self.requests[token as usize].as_ref().map(|request| request.1);
        while self.sent.front().is_some_and(|&(token, at)| sent_at(token) != Some(at)) {
            self.sent.pop_front();
        }
        Some(())
    }
}

impl Resume<'_> for Getter<'_> {
    fn resume(&mut self, client: &mut Client) -> Result<u64, String> {
        let last = self.store.last(client)?;
        self.requests.fill(None);
        self.sent.clear();
        self.free = (0..self.requests.len() as u64).collect();
        Ok(self.keys.saturating_sub(last))
    }
}

impl Load for Getter<'_> {
    fn ask(&mut self, session: &mut Session) -> Result<(), String> {
        while let Some(due) = session.take_due_if(!self.free.is_empty(), self.count) {
            let token = self.free.pop().expect("the window has room");
            self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let first = 1 + (((self.random >> 32) * (self.keys - self.count + 1)) >> 32);
            self.subject.truncate(self.api_bytes);
            let body = match self.get {
                Get::Key if self.store.keys == Keys::None => format!("{{\"seq\":{first}}}"),
                Get::Key => {
                    self.subject.push(b'.');
                    self.store.put_subject(first, &mut self.subject);
                    String::new()
                }
                Get::Batch => format!("{{\"seq\":{first},\"batch\":{}}}", self.count),
                Get::MultiLast => format!("{{\"multi_last\":[\"{}\"]}}", self.store.subjects()),
            };
            session.send(&self.subject, Some((GOT, token)), b"", body.as_bytes());
            self.requests[token as usize] = Some((due, session.now, first..first + self.count));
            self.sent.push_back((token, session.now));
        }
        Ok(())
    }

    fn hear(&mut self, message: &Message<'_>, session: &mut Session) -> Result<(), String> {
        self.take(message, session).ok_or_else(|| unexpected("the value that was asked for", message))
    }

    fn settled(&self) -> bool {
        self.free.len() == self.requests.len()
    }

    fn waits_since(&self) -> Option<u64> {
        self.sent.front().map(|&(_, at)| at)
    }
}

/// The subject and sequence that the headers of an answer name.
fn origin(headers: &[u8]) -> Option<(&[u8], u64)> {
    let (mut subject, mut sequence, mut start) = (None, None, 0);
    memchr::memchr_iter(b'\r', headers).find_map(|end| {
        let line = headers.get(std::mem::replace(&mut start, end + 2)..end)?;
        subject = subject.or(line.strip_prefix(b"Nats-Subject: "));
        sequence = sequence.or(line.strip_prefix(b"Nats-Sequence: ").and_then(number));
        subject.zip(sequence)
    })
}

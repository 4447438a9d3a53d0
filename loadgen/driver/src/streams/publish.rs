//! Publishing with a window: each message must be acknowledged in its turn, with its own sequence.

use super::store::{Resume, Store};
use crate::client::{Client, Load, STORED, Session, number, token, unexpected};
use crate::dialect::Message;
use serde_json::{Value, json};
use std::collections::VecDeque;

/// Unacknowledged while a store is filled.
const FILL_WINDOW: u64 = 2000;

#[derive(Default)]
pub struct Publisher<'s> {
    pub writers: Vec<Writer<'s>>,
    /// No sequence above it is sent.
    pub last: u64,
    window: u64,
    batch: u64,
    /// The writer that sends next.
    turn: usize,
    subject: Vec<u8>,
    headers: Vec<u8>,
    payload: Vec<u8>,
}

pub struct Writer<'s> {
    pub store: &'s Store,
    pub acknowledged: u64,
    /// Of the messages behind that one.
    sent_at: VecDeque<u64>,
    /// What an acknowledgement usually begins with.
    opening: String,
}

/// Writes the first messages of an empty store.
pub fn fill(client: &mut Client, store: &Store, last: u64) -> Result<(), String> {
    client.finish(&mut Publisher { last, ..Publisher::new([(store, 0)], FILL_WINDOW, 1) })
}

impl<'s> Publisher<'s> {
    /// For stores, each with its last sequence.
    pub fn new(stores: impl IntoIterator<Item = (&'s Store, u64)>, window: u64, batch: u64) -> Publisher<'s> {
        let writer = |(store, acknowledged): (&'s Store, u64)| {
            let opening = format!("{{\"stream\":\"{}\",\"seq\":", store.name);
            Writer { store, acknowledged, sent_at: VecDeque::new(), opening }
        };
        let writers = stores.into_iter().map(writer).collect();
        Publisher { writers, last: u64::MAX, window, batch, ..Publisher::default() }
    }

    /// Gives up the unacknowledged messages, and goes on behind the last sequence of each store.
    /// Returns how many acknowledged messages are gone.
    pub fn go_on_behind(&mut self, lasts: &[u64]) -> u64 {
        let mut gone = 0;
        for (writer, &last) in self.writers.iter_mut().zip(lasts) {
            gone += std::mem::replace(&mut writer.acknowledged, last).saturating_sub(last);
            writer.sent_at.clear();
        }
        gone
    }

    /// Takes an acknowledgement, and returns when its message was due.
    pub fn acknowledge(&mut self, message: &Message<'_>) -> Result<u64, String> {
        let stray = || unexpected("the acknowledgement of a publish", message);
        let (token, count) = (token(message.subject).ok_or_else(stray)?, self.writers.len() as u64);
        let writer = &mut self.writers[(token % count) as usize];
        let sequence = writer.acknowledged + 1;
        if token / count != sequence || !writer.confirms(message.payload, sequence) {
            // A refusal may overtake the answers to earlier messages.
            let is_refusal = !message.headers.is_empty() || message.payload.starts_with(b"{\"error\"");
            let (name, named) = (&writer.store.name, if is_refusal { token / count } else { sequence });
            return Err(unexpected(&format!("the acknowledgement of {named} in {name}"), message));
        }
        writer.acknowledged = sequence;
        writer.sent_at.pop_front().ok_or_else(stray)
    }
}

impl Writer<'_> {
    pub fn sent(&self) -> u64 {
        self.acknowledged + self.sent_at.len() as u64
    }

    fn confirms(&self, answer: &[u8], sequence: u64) -> bool {
        let digits = answer.strip_prefix(self.opening.as_bytes()).and_then(|rest| rest.strip_suffix(b"}"));
        digits.and_then(number) == Some(sequence)
            || serde_json::from_slice::<Value>(answer).is_ok_and(|mut answer| {
                answer.as_object_mut().and_then(|fields| fields.remove("domain"));
                answer == json!({ "stream": self.store.name, "seq": sequence })
            })
    }
}

impl<'s> Resume<'s> for Publisher<'s> {
    fn acknowledged(&self) -> Vec<(&'s Store, u64)> {
        self.writers.iter().map(|writer| (writer.store, writer.acknowledged)).collect()
    }

    fn resume(&mut self, client: &mut Client) -> Result<u64, String> {
        let lasts = self.writers.iter().map(|writer| writer.store.last(client));
        lasts.collect::<Result<Vec<_>, _>>().map(|lasts| self.go_on_behind(&lasts))
    }
}

impl Load for Publisher<'_> {
    fn ask(&mut self, session: &mut Session) -> Result<(), String> {
        let count = self.writers.len();
        // The stores take turns, and one whose window is full is passed over.
        let mut passed = 0;
        while passed < count {
            let writer = &mut self.writers[self.turn];
            let messages = self.batch.min(self.last.saturating_sub(writer.sent()));
            passed += 1;
            if messages > 0 && writer.sent_at.len() as u64 + self.batch <= self.window {
                let Some(due) = session.meter.take_due(session.now, messages) else { return Ok(()) };
                passed = 0;
                for sequence in writer.sent() + 1..=writer.sent() + messages {
                    self.subject.clear();
                    self.headers.clear();
                    self.payload.clear();
                    writer.store.put_subject(sequence, &mut self.subject);
                    writer.store.put_headers(sequence, &mut self.headers);
                    writer.store.put_payload(sequence, due, &mut self.payload);
                    let reply = Some((STORED, sequence * count as u64 + self.turn as u64));
                    session.send(&self.subject, reply, &self.headers, &self.payload);
                    writer.sent_at.push_back(due);
                }
            }
            self.turn = (self.turn + 1) % count;
        }
        session.meter.hold(session.now);
        Ok(())
    }

    fn hear(&mut self, message: &Message<'_>, session: &mut Session) -> Result<(), String> {
        self.acknowledge(message)
            .map(|sent_at| session.record(sent_at, 1, self.writers[0].store.payload_bytes))
    }

    fn settled(&self) -> bool {
        self.writers.iter().all(|writer| writer.sent_at.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::streams::store::Keys;

    #[test]
    fn an_acknowledgement_counts_only_for_its_own_message_and_sequence() {
        let store = Store::new(0, Keys::None, 16);
        let counts = |subject: &[u8], fields: &str| {
            let mut publisher = Publisher::new([(&store, 4)], 2, 1);
            publisher.writers[0].sent_at.extend([0, 0]);
            let text = format!("{{\"stream\":\"{}\",{fields}}}", store.name);
            let message =
                Message { subject, subscription: STORED, payload: text.as_bytes(), ..Message::default() };
            publisher.acknowledge(&message).is_ok()
        };
        assert!(counts(b"i.5", r#""seq":5"#));
        assert!(counts(b"i.5", r#""domain":"hub", "seq":5"#));
        assert!(!counts(b"i.6", r#""seq":5"#));
        assert!(!counts(b"i.5", r#""seq":6"#));
        assert!(!counts(b"i.5", r#""seq":5,"duplicate":true"#));
    }
}

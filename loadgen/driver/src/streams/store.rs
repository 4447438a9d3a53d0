//! A stream or bucket with one writer, so that each message follows from its sequence.

use crate::client::{Client, number};
use crate::payload::{Pattern, Stamp};
use ringbolt_protocol::decimal;
use serde_json::{Value, json};

/// Makes ids about as long as those of real clients.
const FIRST_ID: u64 = 10u64.pow(19);

/// Which key a sequence is written to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keys {
    /// No bucket: a stream that keeps everything.
    None,
    /// So many, in turn.
    Cycle(u64),
    /// One message in so many has a key of its own; the others overwrite each other.
    Sparse(u64),
}

pub struct Store {
    pub name: String,
    /// Of its subjects; the key follows.
    prefix: String,
    pub keys: Keys,
    /// The number of subjects that a plain stream is written to, in turn.
    pub subjects: u64,
    /// Whether each message has a `Nats-Msg-Id`.
    pub has_ids: bool,
    /// A switch of its configuration that its load needs.
    pub permission: Option<&'static str>,
    pub replicas: u8,
    place: u16,
    pub payload_bytes: usize,
    pattern: Pattern,
}

/// A load on stores that can go on after an outage.
pub trait Resume<'s> {
    /// The last acknowledged sequence of each stream that it writes to.
    fn acknowledged(&self) -> Vec<(&'s Store, u64)> {
        Vec::new()
    }

    /// Gives up what is unanswered, and prepares to go on with this new connection. Returns how many
    /// acknowledged messages are gone. After an error, it is called again with another connection.
    fn resume(&mut self, client: &mut Client) -> Result<u64, String>;
}

impl Store {
    /// On a server that the generator has for itself.
    pub fn new(place: u16, keys: Keys, payload_bytes: usize) -> Store {
        Store::below("rb", place, keys, payload_bytes)
    }

    /// Its name is its subjects' prefix, with dashes for dots.
    pub fn below(prefix: &str, place: u16, keys: Keys, payload_bytes: usize) -> Store {
        let own = format!("{}-{place}", prefix.replace('.', "-"));
        let (name, prefix) = match keys {
            Keys::None => (own.clone(), format!("{prefix}.{place}.")),
            _ => (format!("KV_{own}"), format!("$KV.{own}.")),
        };
        Store {
            name,
            prefix,
            keys,
            subjects: 1,
            has_ids: false,
            permission: None,
            replicas: 1,
            place,
            payload_bytes,
            pattern: Pattern::new(payload_bytes),
        }
    }

    pub fn create(&self, client: &mut Client) -> Result<(), String> {
        let bucket = self.keys != Keys::None;
        let mut config = json!({
            "name": self.name, "subjects": [self.subjects()], "storage": "file",
            "num_replicas": self.replicas,
            "max_msgs_per_subject": if bucket { 1 } else { -1 },
            "discard": if bucket { "new" } else { "old" },
            "allow_direct": bucket, "allow_rollup_hdrs": bucket, "deny_delete": bucket,
        });
        self.permission.iter().for_each(|switch| config[switch] = true.into());
        client.api(&format!("STREAM.CREATE.{}", self.name), &config).map(drop)
    }

    pub fn create_consumer(&self, client: &mut Client, name: &str, config: &Value) -> Result<(), String> {
        let body = json!({ "stream_name": self.name, "config": config });
        client.api(&format!("CONSUMER.CREATE.{}.{name}", self.name), &body).map(drop)
    }

    /// Messages that a consumer has not delivered yet, or has no ack of.
    pub fn unfinished(&self, client: &mut Client, consumer: &str) -> Result<u64, String> {
        let info = client.api(&format!("CONSUMER.INFO.{}.{consumer}", self.name), &Value::Null)?;
        Ok(count(&info, "num_pending")? + count(&info, "num_ack_pending")?)
    }

    /// The last sequence, if the stream has as many messages as follow from that.
    pub fn last(&self, client: &mut Client) -> Result<u64, String> {
        let info = client.api(&format!("STREAM.INFO.{}", self.name), &Value::Null)?;
        // A replica without a leader may lag behind.
        if info["cluster"].is_object() && info["cluster"]["leader"].as_str().is_none_or(str::is_empty) {
            return Err(format!("{} has no leader", self.name));
        }
        let (last, messages) = (count(&info["state"], "last_seq")?, count(&info["state"], "messages")?);
        if messages != self.kept(last) {
            return Err(format!(
                "{} has {messages} messages up to {last}, not {}",
                self.name,
                self.kept(last)
            ));
        }
        Ok(last)
    }

    pub fn expect_last(&self, client: &mut Client, expected: u64) -> Result<(), String> {
        let last = self.last(client)?;
        if last == expected {
            Ok(())
        } else {
            Err(format!("{} ends at {last}, not at {expected}", self.name))
        }
    }

    /// How many messages it has once so many were written.
    pub fn kept(&self, written: u64) -> u64 {
        match self.keys {
            Keys::None => written,
            Keys::Cycle(keys) => written.min(keys),
            Keys::Sparse(every) => written.div_ceil(every) + u64::from(written > 1),
        }
    }

    pub fn subjects(&self) -> String {
        format!("{}>", self.prefix)
    }

    pub fn put_subject(&self, sequence: u64, out: &mut Vec<u8>) {
        out.extend_from_slice(self.prefix.as_bytes());
        decimal::put(out, self.key(sequence));
    }

    pub fn put_headers(&self, sequence: u64, out: &mut Vec<u8>) {
        if self.has_ids {
            out.extend_from_slice(b"NATS/1.0\r\nNats-Msg-Id: ");
            decimal::put(out, FIRST_ID + sequence);
            out.extend_from_slice(b"\r\n\r\n");
        }
    }

    pub fn put_payload(&self, sequence: u64, now: u64, out: &mut Vec<u8>) {
        let stamp = Stamp { intended: now, lateness: 0, sequence: sequence as u32, publisher: self.place };
        stamp.write(0, self.payload_bytes, &self.pattern, out);
    }

    /// When it was sent, if this is the message of that sequence in every byte.
    pub fn check(&self, sequence: u64, subject: &[u8], payload: &[u8]) -> Option<u64> {
        let key = number(subject.strip_prefix(self.prefix.as_bytes())?)?;
        let stamp = Stamp::read(payload, 0, &self.pattern)?;
        let same = (stamp.sequence, stamp.publisher, payload.len())
            == (sequence as u32, self.place, self.payload_bytes);
        (same && key == self.key(sequence)).then_some(stamp.intended)
    }

    fn key(&self, sequence: u64) -> u64 {
        match self.keys {
            Keys::Cycle(keys) => sequence % keys,
            Keys::Sparse(every) if sequence % every == 1 => sequence,
            Keys::Sparse(_) => 0,
            Keys::None => sequence % self.subjects,
        }
    }
}

fn count(object: &Value, name: &str) -> Result<u64, String> {
    object[name].as_u64().ok_or_else(|| format!("no {name} in {object}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_passes_only_whole_at_its_sequence_under_its_key() {
        let store = Store::new(0, Keys::Cycle(10), 64);
        let (mut subject, mut other, mut payload) = (Vec::new(), Vec::new(), Vec::new());
        store.put_subject(7, &mut subject);
        store.put_subject(8, &mut other);
        store.put_payload(7, 99, &mut payload);
        assert_eq!(store.check(7, &subject, &payload), Some(99));
        assert_eq!(store.check(17, &subject, &payload), None, "an older value of the key");
        assert_eq!(store.check(7, &other, &payload), None);
        assert_eq!(store.check(7, &subject, &payload[..63]), None);
    }
}

//! Writes messages and consumers that were read through the API as the snapshot that nats-server 2.15 would:
//! the state, the consumers, the messages and an empty entry. A server's own snapshot always has the whole
//! stream, and before 2.15 only what is on the disk of the stream's leader.

use super::positions::items;
use super::server::{Server, Stored, is_durable, number};
use base64::DecodeError;
use base64::prelude::{BASE64_STANDARD, Engine};
use minlz::Writer;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Write;

const BLOCK_BYTES: usize = 256 << 10;
const IN_MEMORY: &str = "writing to memory succeeds";

pub struct Archive(Writer<Vec<u8>>);

/// Whether a snapshot of the source would lack the stream's messages or one of its durable consumers.
pub fn is_needed<'a>(source: &Server, stream: &Value, consumers: impl Iterator<Item = &'a Value>) -> bool {
    let leader = &stream["cluster"]["leader"];
    let is_missing = |consumer: &Value| {
        let cluster = &consumer["cluster"];
        let is_on_leader = cluster["leader"].is_null()
            || cluster["leader"] == *leader
            || items(&cluster["replicas"]).any(|replica| replica["name"] == *leader);
        consumer["config"]["mem_storage"] == true || !is_on_leader
    };
    let mut durables = consumers.filter(|consumer| is_durable(consumer));
    let is_incomplete = stream["config"]["storage"] == "memory" || durables.any(is_missing);
    is_incomplete && !source.client.is_server_compatible(2, 15, 0)
}

impl Archive {
    /// `consumers` are infos.
    pub fn new(mut state: Value, consumers: &BTreeMap<String, Value>) -> Archive {
        state["consumer_count"] = consumers.len().into();
        let mut archive = Archive(Writer::with_block_size(Vec::new(), BLOCK_BYTES));
        archive.0.write_all(b"NATSARC1").expect(IN_MEMORY);
        archive.append(0, 0, [b"state.json", b"", state.to_string().as_bytes()]);
        for (name, consumer) in consumers {
            // The API does not show which messages above the ack floor are unacknowledged.
            let resumes_at = if number(&consumer["num_ack_pending"]) > 0 { "ack_floor" } else { "delivered" };
            let position = json!({ "delivered": consumer[resumes_at], "ack_floor": consumer["ack_floor"] });
            let saved = json!({ "config": consumer["config"], "state": position }).to_string();
            archive.append(0, 0, [format!("consumers/{name}").as_bytes(), b"", saved.as_bytes()]);
        }
        archive
    }

    /// Returns the size of the message.
    pub fn add(&mut self, message: &Stored) -> Result<u64, DecodeError> {
        let [headers, payload] = [&message.hdrs, &message.data].map(|text| BASE64_STANDARD.decode(text));
        let parts = [message.subject.as_bytes(), &headers?, &payload?];
        self.append(message.time.as_nanosecond() as i64, message.seq, parts);
        Ok(parts.iter().map(|part| part.len() as u64).sum())
    }

    pub fn end(mut self) -> Vec<u8> {
        self.append(0, 0, [b""; 3]);
        self.0.flush().expect(IN_MEMORY);
        std::mem::take(self.0.get_mut())
    }

    fn append(&mut self, time: i64, sequence: u64, [name, headers, payload]: [&[u8]; 3]) {
        // postcard writes the same varints as Go.
        let head = (name.len(), time, sequence, headers.len(), payload.len());
        let head = postcard::to_stdvec(&head).expect(IN_MEMORY);
        self.0.write_all(&[&head, name, headers, payload].concat()).expect(IN_MEMORY);
    }
}

//! The snapshot format of nats-server 2.15: a sequence of entries for the stream's state, its consumers and
//! its messages, followed by an empty entry.

use super::consumers::Saved;
use super::input::{Input, Parsed, json, require};
use super::records::{Records, State};
use crate::base::frame;
use crate::index::messages::Stored;

pub const MAGIC: &[u8] = b"NATSARC1";
pub const STATE: &str = "state.json";
pub const CONSUMERS: &str = "consumers/";

pub fn write_message(message: Stored<'_>, out: &mut Vec<u8>) {
    let Stored { sequence, time, subject, header_bytes, whole } = message;
    frame::append(&(subject.len(), time as i64, sequence, header_bytes, whole.len() - header_bytes), out);
    out.extend_from_slice(subject.as_bytes());
    out.extend_from_slice(whole);
}

/// Appends an entry that is not a message. It has the same layout, with a sequence of zero.
pub fn write_file(name: &str, time: u64, content: &[u8], out: &mut Vec<u8>) {
    write_message(Stored { sequence: 0, time, subject: name, header_bytes: 0, whole: content }, out);
}

#[derive(Debug, Default)]
pub(super) struct Reader {
    /// The number of consumers that remain to be read. `None` until the stream's state is read.
    consumers_left: Option<u64>,
}

impl Reader {
    /// Reads one entry. Returns whether it was the last.
    pub fn step(&mut self, input: &mut Input<'_>, records: &mut Records) -> Parsed<bool> {
        let (name_bytes, time, sequence, header_bytes, payload_bytes): (u64, i64, u64, u64, u64) =
            input.varints()?;
        let name = input.bytes(name_bytes)?;
        let headers = input.bytes(header_bytes)?;
        let payload = input.bytes(payload_bytes)?;
        let is_empty =
            sequence == 0 && time == 0 && name.is_empty() && headers.is_empty() && payload.is_empty();
        match &mut self.consumers_left {
            None => {
                require(name == STATE.as_bytes(), "the stream's state is missing")?;
                let state: State = json(payload, "the stream's state")?;
                self.consumers_left = Some(state.consumer_count);
                records.begin(state)?;
            }
            Some(left @ 1..) => {
                require(name.starts_with(CONSUMERS.as_bytes()) && sequence == 0, "a consumer is missing")?;
                let name = String::from_utf8_lossy(&name[CONSUMERS.len()..]);
                records.add_consumer(&name, Saved::read(payload)?)?;
                *left -= 1;
            }
            Some(0) if is_empty => return Ok(true),
            Some(0) => records.add_message(sequence, time as u64, name, headers, payload)?,
        }
        Ok(false)
    }
}

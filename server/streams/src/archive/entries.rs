//! The archive of nats-server 2.15: the stream's state, its consumers, its messages and an empty entry.

use super::consumers::Saved;
use super::input::{Input, Parsed, json, require};
use super::records::{Records, State};
use crate::base::frame;
use crate::index::messages::Stored;

pub const MAGIC: &[u8] = b"NATSARC1";
pub const STATE: &str = "state.json";
pub const CONSUMERS: &str = "consumers/";

pub fn write_message(Stored { sequence, time, subject, header_bytes, whole }: Stored<'_>, out: &mut Vec<u8>) {
    frame::append(&(subject.len(), time as i64, sequence, header_bytes, whole.len() - header_bytes), out);
    out.extend_from_slice(subject.as_bytes());
    out.extend_from_slice(whole);
}

pub fn write_file(name: &str, time: u64, content: &[u8], out: &mut Vec<u8>) {
    write_message(Stored { sequence: 0, time, subject: name, header_bytes: 0, whole: content }, out);
}

#[derive(Debug, Default)]
pub(super) struct Reader {
    /// `None` before the state.
    consumers_left: Option<u64>,
}

impl Reader {
    /// Reads one entry. Returns whether it was the last.
    pub fn step(&mut self, input: &mut Input<'_>, records: &mut Records) -> Parsed<bool> {
        let (name, time, sequence, headers, payload): (u64, i64, u64, u64, u64) = input.varints()?;
        let [name, headers, payload] = [input.bytes(name)?, input.bytes(headers)?, input.bytes(payload)?];
        match &mut self.consumers_left {
            None => {
                require(name == STATE.as_bytes(), "the stream's state is missing")?;
                let state: State = json(payload, "the stream's state")?;
                self.consumers_left = Some(state.consumer_count);
                records.begin(state);
            }
            Some(left @ 1..) => {
                require(name.starts_with(CONSUMERS.as_bytes()) && sequence == 0, "a consumer is missing")?;
                let name = String::from_utf8_lossy(&name[CONSUMERS.len()..]);
                records.consumer(&name, Saved::read(payload)?)?;
                *left -= 1;
            }
            Some(0) if (sequence, time, name.len() + headers.len() + payload.len()) == (0, 0, 0) => {
                return Ok(true);
            }
            Some(0) => records.message((sequence, time as u64), [name, headers, payload])?,
        }
        Ok(false)
    }
}

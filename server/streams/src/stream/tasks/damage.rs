//! Reads the records for which damage must not look like absence. A task without a record `step` is in its
//! first step, for example, so that mistake would run finished steps again.

use std::fmt;
use std::task::Poll;

use super::site::try_read;
use crate::base::task_protocol::FINAL;
use crate::index::messages::{Messages, Stored};

/// The reason of a task that cannot continue, because the server no longer has all of it.
pub const LOST_REASON: &str = "lost";

/// A record of this kind was stored, and cannot be read from any replica.
#[derive(Clone, Copy, Debug)]
pub struct Damage(pub &'static str);

impl Damage {
    /// A repair has given up records of unknown tasks, which may have shown that this one has moved on.
    pub const LATER_RECORDS: Damage = Damage("");
}

impl fmt::Display for Damage {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return out.write_str("the task may have had later records, which were lost with a damaged page");
        }
        write!(out, "the task's record `{}` was deleted or is unreadable", self.0.trim_end_matches('.'))
    }
}

/// A record that may be absent.
pub type Found<T> = Result<Option<T>, Damage>;

pub fn read_record<'a>(
    messages: &'a mut Messages,
    kind: &'static str,
    sequence: Option<u64>,
) -> Poll<Found<Stored<'a>>> {
    try_read(false, messages, sequence).map_err(|_| Damage(kind))
}

/// Like [`read_record`], for a pass over many records.
pub fn read_record_in_order<'a>(
    messages: &'a mut Messages,
    kind: &'static str,
    sequence: Option<u64>,
) -> Poll<Found<Stored<'a>>> {
    try_read(true, messages, sequence).map_err(|_| Damage(kind))
}

/// The headers and the payload of a final record. A damaged one reads as the failure `lost`.
pub fn read_end(messages: &mut Messages, sequence: u64) -> Poll<(&[u8], &[u8])> {
    const DAMAGED: &[u8] = b"NATS/1.0\r\nRingbolt-Reason: lost\r\n\
        Ringbolt-Error: the task's record `final` is unreadable\r\n\r\n";
    read_record(messages, FINAL, Some(sequence)).map(|found| match found {
        Ok(Some(record)) => record.parts(),
        Ok(None) | Err(_) => (DAMAGED, &[][..]),
    })
}

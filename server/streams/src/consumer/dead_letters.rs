//! Sends a durable group's failed messages to the dead-letter stream. A message stays pending until that
//! stream acknowledges it.

use super::progress::{Death, Pending};
use crate::index::messages::Stored;
use crate::time::Time;
use crate::turn::{put_headers, without_headers};
use ringbolt_protocol::headers::{ACCEPTED, CLASS, DEADLINE, DELIVERIES, MESSAGE_ID, REASON, SUBJECT};

/// How the deliver subjects of durable groups begin.
pub const GROUPS: &str = "$GROUP.";

impl Death {
    pub fn name(self) -> &'static str {
        match self {
            Death::Exhausted => "exhausted",
            Death::Rejected => "rejected",
        }
    }
}

/// Appends a dead letter, whose id is the same if it is filed again. Returns the length of its headers.
pub fn write(
    message: Stored<'_>,
    stream: &str,
    (pending, death): (Pending, Death),
    out: &mut Vec<u8>,
) -> usize {
    let (Stored { sequence, time, subject, .. }, (block, payload)) = (message, message.parts());
    let class = if death == Death::Rejected { "permanent" } else { "transient" };
    let lines = format_args!(
        "{MESSAGE_ID}: {stream}:{sequence}:{time}\r\n{SUBJECT}: {subject}\r\n{REASON}: {}\r\n\
         {CLASS}: {class}\r\n{DELIVERIES}: {}\r\n{ACCEPTED}: {}",
        death.name(),
        pending.deliveries,
        Time(time)
    );
    put_headers(out, &without_headers(block, &["Nats-", DEADLINE]), lines);
    let header_bytes = out.len();
    out.extend_from_slice(payload);
    header_bytes
}

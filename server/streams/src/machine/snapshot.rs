//! The records of a logical snapshot. Importing them in order into an empty stream reproduces the original.

use super::command::{Birth, Message};
use super::state::Counters;
use crate::base::codes;
use crate::base::error::{Error, Result};
use crate::config::stream::SEQUENCE_MAX;
use crate::consumer::progress::{Standing, Update};
use crate::consumer::state::Definition;
use crate::index::duplicates::RECORD_BYTES;
use crate::index::page::{IS_AGELESS, IS_MARKER, IS_SCHEDULE};
use serde::{Deserialize, Serialize};

/// A batch of records ends with the one that reaches this size.
pub const BATCH_BYTES: usize = 256 << 10;
/// The limit on a batch of records, large enough for the largest message.
pub const BATCH_BYTES_MAX: usize = 34 << 20;
/// Message ids or deliveries per record.
pub const ITEMS_MAX: usize = 512;
/// The limit on imported sequences, times and counts. It keeps later increments from overflowing, and admits
/// streams that have passed [`SEQUENCE_MAX`].
pub const NUMBER_MAX: u64 = SEQUENCE_MAX / 2 * 3;

/// The order of variants and fields is part of the formats of backup files and of the log.
#[derive(Debug, Serialize, Deserialize)]
pub enum Record<'a> {
    Begin {
        name: &'a str,
        birth: Birth,
    },
    Message {
        sequence: u64,
        time: u64,
        flags: u8,
        ttl_seconds: u64,
        message: Message<'a>,
    },
    /// Stands in for the message with this sequence, which could not be read.
    Unreadable(u64),
    /// This message was removed after it was exported.
    Remove(u64),
    /// All messages below this sequence were removed.
    Trim(u64),
    /// Message ids for duplicate detection, [`RECORD_BYTES`] each.
    Ids(&'a serde_bytes::Bytes),
    /// Follows all messages. Only the newest `ids` message ids are still remembered.
    State {
        config: &'a str,
        counters: Counters,
        messages: u64,
        ids: usize,
    },
    Consumer(Definition),
    /// A part of the named consumer's progress. The last part has fewer than [`ITEMS_MAX`] standings.
    Progress(&'a str, Update),
    End,
    /// Replaces `End` if the stream was deleted during the export.
    Deleted,
}

pub fn invalid(reason: &str) -> Error {
    Error::new(codes::BAD_REQUEST, format!("invalid backup: {reason}"))
}

impl<'a> Record<'a> {
    /// Decodes the first record of untrusted bytes and advances past it. Runs all checks that do not depend
    /// on other records.
    pub fn take(bytes: &mut &'a [u8]) -> Result<Record<'a>> {
        let (record, rest): (Record<'a>, _) =
            postcard::take_from_bytes(bytes).map_err(|_| invalid("a record cannot be decoded"))?;
        *bytes = rest;
        if record.is_in_range() { Ok(record) } else { Err(invalid("a record has a value out of range")) }
    }

    fn is_in_range(&self) -> bool {
        let fit = |numbers: &[u64]| numbers.iter().all(|&number| number < NUMBER_MAX);
        let fit_nonzero = |numbers: &[u64]| fit(numbers) && !numbers.contains(&0);
        match self {
            Record::Begin { name, .. } => crate::config::shared::is_name(name),
            Record::Message { sequence, time, flags, message: Message { subject, .. }, .. } => {
                fit(&[*sequence, *time])
                    && flags & !(IS_AGELESS | IS_MARKER | IS_SCHEDULE) == 0
                    && (1..=u16::MAX.into()).contains(&subject.len())
                    && !subject.bytes().any(|byte| matches!(byte, b' ' | b'\t' | b'\r' | b'\n'))
            }
            Record::Unreadable(sequence) | Record::Remove(sequence) | Record::Trim(sequence) => {
                fit(&[*sequence])
            }
            Record::Ids(ids) => ids.len() % RECORD_BYTES == 0 && ids.len() <= ITEMS_MAX * RECORD_BYTES,
            Record::State { counters, .. } => {
                fit(&[counters.last, counters.last_time])
                    && counters.positions.values().all(|position| fit(&[position.sequence]))
                    && counters.lost.iter().all(|lost| lost.start <= lost.end && fit(&[lost.end]))
            }
            Record::Consumer(definition) => fit_nonzero(&[definition.start, definition.end]),
            Record::Progress(_, Update { delivered, floor, standings }) => {
                let is_valid = |(sequence, standing): &(u64, Standing)| {
                    (1..=delivered.stream_seq).contains(sequence)
                        && match standing {
                            Standing::Pending(pending) => {
                                fit_nonzero(&[pending.consumer_seq, pending.deliveries])
                            }
                            Standing::Exhausted | Standing::Settled => true,
                        }
                };
                fit(&[delivered.consumer_seq, delivered.stream_seq, floor.consumer_seq, floor.stream_seq])
                    && standings.len() <= ITEMS_MAX
                    && standings.iter().all(is_valid)
            }
            Record::End | Record::Deleted => true,
        }
    }
}

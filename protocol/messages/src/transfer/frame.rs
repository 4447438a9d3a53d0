//! The frames of a transfer: a line of JSON, followed in a chunk by its data. Public only for tests.

use crate::error::{Error, invalid};
use serde::{Deserialize, Serialize};

/// The longest line of a chunk.
pub const CHUNK_LINE_BYTES_MAX: usize = 64;
const LINE_BYTES_MAX: usize = 16 << 10;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "transfer", rename_all = "snake_case")]
pub enum Frame {
    Offer {
        inbox: String,
        name: String,
        size: Option<u64>,
    },
    Accept {
        inbox: String,
        chunk_bytes: usize,
        window: usize,
    },
    /// An empty chunk ends the data.
    Chunk {
        index: u64,
    },
    Ack {
        count: u64,
    },
    /// Asks whether `count` chunks have arrived. `round` counts the retransmissions so far.
    Probe {
        count: u64,
        round: u64,
    },
    Resend {
        round: u64,
    },
    Abort {
        reason: String,
    },
}

impl Frame {
    pub fn encode(&self, data: &[u8]) -> Result<Vec<u8>, Error> {
        let line = serde_json::to_vec(self).map_err(invalid)?;
        Error::check_size(line.len() as u64, LINE_BYTES_MAX as u64)?;
        Ok([&line[..], b"\n", data].concat())
    }

    pub fn decode(bytes: &[u8]) -> Result<(Self, &[u8]), Error> {
        let end = bytes.iter().take(LINE_BYTES_MAX + 1).position(|&byte| byte == b'\n');
        let end = end.ok_or_else(|| invalid("not a frame of a transfer"))?;
        Ok((serde_json::from_slice(&bytes[..end]).map_err(invalid)?, &bytes[end + 1..]))
    }
}

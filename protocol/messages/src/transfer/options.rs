//! The settings of one end of a transfer.

use crate::codec::Codec;
use std::time::Duration;

/// The settings of one end of a transfer. Where the limits of the two ends differ, the lower one applies.
#[derive(Clone)]
pub struct Options {
    /// Seals and opens every frame. If it trusts keys, the other end must sign.
    pub codec: Codec,
    /// The largest transfer. The default is 1 GiB.
    pub bytes_max: u64,
    /// The largest chunk, reduced to fit the server's maximum payload. The default is 256 KiB.
    pub chunk_bytes: usize,
    /// How many chunks may be unacknowledged. The default is 16.
    pub window: usize,
    /// How long to wait for the other end to make progress. The default is 30 s.
    pub timeout: Duration,
}

impl Default for Options {
    fn default() -> Self {
        let timeout = Duration::from_secs(30);
        Self { codec: Codec::new(), bytes_max: 1 << 30, chunk_bytes: 256 << 10, window: 16, timeout }
    }
}

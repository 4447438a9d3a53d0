//! What the operator decides. None of it is looked at when a logged command is applied.

use super::time::SECOND;
use serde::{Deserialize, Serialize};

/// What an acknowledgement waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum SyncPolicy {
    /// The disk's sync.
    #[default]
    Always,
    /// The write; a sync follows within so many nanoseconds.
    Every(u64),
    /// The write.
    Os,
}

impl SyncPolicy {
    /// How long something that was written may stay without a sync.
    pub(crate) fn patience(self) -> Option<u64> {
        match self {
            // Streams with `persist_mode: async`.
            SyncPolicy::Always => Some(SECOND),
            SyncPolicy::Every(nanos) => Some(nanos),
            SyncPolicy::Os => None,
        }
    }
}

/// Of one shard's streams. A limit that is `None` is none.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Settings {
    pub server_name: String,
    pub domain: String,
    pub sync: SyncPolicy,
    /// Unknown members of a request are refused.
    pub strict: bool,
    /// Dead letters are moved from memory to a stream.
    pub keeps_letters: bool,
    /// Bytes of messages in all memory streams of the server, and in all file streams.
    pub stored_bytes_max: [Option<u64>; 2],
    /// This shard's contribution to the memory that the streams of all shards share.
    pub memory_bytes_max: usize,
    pub ack_pending_max: Option<i64>,
    pub request_batch_max: Option<i64>,
    pub duplicate_window_max: Option<i64>,
    pub sizes: Sizes,
}

impl Settings {
    /// Requests that may wait for one stream, or for the catalogue.
    pub(crate) fn backlog_bytes_max(&self) -> usize {
        (self.memory_bytes_max / 16).min(128 << 20)
    }

    /// The part of that at which their senders are paused.
    pub(crate) fn requests_pause_bytes(&self) -> usize {
        self.backlog_bytes_max() / 8
    }
}

/// Limits on uncommitted atomic batches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchLimits {
    pub messages_max: u64,
    pub per_stream_max: usize,
    pub per_shard_max: usize,
    /// A batch is abandoned after this long without a message. That holds for fast batches too.
    pub timeout_nanos: u64,
}

impl Default for BatchLimits {
    fn default() -> BatchLimits {
        BatchLimits {
            messages_max: 1000,
            per_stream_max: 50,
            per_shard_max: 1000,
            timeout_nanos: 10 * SECOND,
        }
    }
}

/// Of files and buffers; a simulation makes them small.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sizes {
    /// The first file of a log; they double four times.
    pub wal_bytes: u64,
    /// Of the log, after which a checkpoint begins. The log may be eight times as long.
    pub checkpoint_bytes: u64,
    /// Bodies that are read together.
    pub chunk_bytes: usize,
    pub cache_bytes_max: usize,
}

impl Default for Sizes {
    fn default() -> Sizes {
        Sizes {
            wal_bytes: 1 << 20,
            checkpoint_bytes: 32 << 20,
            chunk_bytes: 64 << 10,
            cache_bytes_max: 256 << 20,
        }
    }
}

impl Sizes {
    /// Sizes with which the logs of all volumes, and compaction, need a small part of a disk.
    pub fn for_disk(bytes: u64, volumes: u16) -> Sizes {
        let most = Sizes::default();
        let part = (bytes / 64 / u64::from(volumes.max(1))).clamp(256 << 10, most.checkpoint_bytes);
        let checkpoint_bytes: u64 = 1 << part.ilog2();
        Sizes { checkpoint_bytes, wal_bytes: (checkpoint_bytes / 8).clamp(64 << 10, most.wal_bytes), ..most }
    }
}

/// What an account may have, as `$JS.API.INFO` shows it; -1: any amount.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AccountLimits {
    pub max_memory: i64,
    pub max_storage: i64,
    pub max_streams: i64,
    /// Of each stream.
    pub max_consumers: i64,
    pub max_ack_pending: i64,
    pub memory_max_stream_bytes: i64,
    pub storage_max_stream_bytes: i64,
    pub max_bytes_required: bool,
}

impl AccountLimits {
    pub const NONE: AccountLimits = AccountLimits {
        max_memory: -1,
        max_storage: -1,
        max_streams: -1,
        max_consumers: -1,
        max_ack_pending: -1,
        memory_max_stream_bytes: -1,
        storage_max_stream_bytes: -1,
        max_bytes_required: false,
    };

    /// In memory streams, and in file streams.
    pub(crate) fn stored_bytes_max(&self) -> [Option<u64>; 2] {
        [self.max_memory, self.max_storage].map(|most| u64::try_from(most).ok())
    }
}

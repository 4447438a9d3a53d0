//! Server settings and account limits for streams. Applying a logged command never depends on them.

use super::time::SECOND;
use serde::{Deserialize, Serialize};

/// When a write to a file stream is acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum SyncPolicy {
    /// After the data has been synced to disk.
    #[default]
    Always,
    /// After the write. A sync follows within this many nanoseconds.
    Every(u64),
    /// After the write. The operating system decides when the data reaches the disk.
    Os,
}

impl SyncPolicy {
    /// How many nanoseconds written data may remain unsynced. `None` means no limit.
    pub(crate) fn unsynced_nanos_max(self) -> Option<u64> {
        match self {
            // This applies to streams with `persist_mode: async`.
            SyncPolicy::Always => Some(SECOND),
            SyncPolicy::Every(nanos) => Some(nanos),
            SyncPolicy::Os => None,
        }
    }
}

/// The settings of one shard's streams. A limit of `None` means unlimited.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Settings {
    pub server_name: String,
    /// The JetStream domain, or empty if there is none.
    pub domain: String,
    pub sync: SyncPolicy,
    /// Whether a request with an unknown JSON member is refused.
    pub strict: bool,
    /// Whether dead letters are moved from memory to a stream.
    pub keeps_letters: bool,
    /// The limits on the bytes of messages in all of the server's memory streams (index 0) and file streams
    /// (index 1).
    pub stored_bytes_max: [Option<u64>; 2],
    /// This shard's contribution to the memory that the streams of all shards share.
    pub memory_bytes_max: usize,
    /// The highest `max_ack_pending` that a consumer may have.
    pub ack_pending_max: Option<i64>,
    /// The highest `max_batch` that a pull consumer may have.
    pub request_batch_max: Option<i64>,
    /// The longest `duplicate_window` that a stream may have, in nanoseconds.
    pub duplicate_window_max: Option<i64>,
    pub sizes: Sizes,
}

impl Settings {
    /// The limit on the bytes of requests queued for one stream, or for the catalogue.
    pub(crate) fn backlog_bytes_max(&self) -> usize {
        (self.memory_bytes_max / 16).min(128 << 20)
    }

    /// The bytes of queued requests at which their senders are paused.
    pub(crate) fn requests_pause_bytes(&self) -> usize {
        self.backlog_bytes_max() / 8
    }
}

/// Limits on uncommitted atomic batches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchLimits {
    /// Messages in one batch.
    pub messages_max: u64,
    /// Open batches per stream.
    pub per_stream_max: usize,
    /// Open batches per shard.
    pub per_shard_max: usize,
    /// A batch is abandoned after this long without a message. The timeout also applies to fast batches.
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

/// The sizes of files and buffers. Simulations use small values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sizes {
    /// The size of the first file of a write-ahead log. Later files double in size, up to four times.
    pub wal_bytes: u64,
    /// The bytes in the log at which a checkpoint begins. The log may grow to eight times this size.
    pub checkpoint_bytes: u64,
    /// The size of a chunk, the unit in which message bodies are read from disk.
    pub chunk_bytes: usize,
    /// The limit on one shard's read cache.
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
    /// The size at which a log entry, or a step of a catch-up, takes no more data.
    pub(crate) fn entry_bytes_max(self) -> usize {
        self.wal_bytes as usize / 4
    }

    /// Returns sizes with which the logs of all volumes, and compaction, need only a small part of a disk of
    /// `bytes` bytes.
    pub fn for_disk(bytes: u64, volumes: u16) -> Sizes {
        let defaults = Sizes::default();
        let part = (bytes / 64 / u64::from(volumes.max(1))).clamp(256 << 10, defaults.checkpoint_bytes);
        let checkpoint_bytes: u64 = 1 << part.ilog2();
        Sizes {
            checkpoint_bytes,
            wal_bytes: (checkpoint_bytes / 8).clamp(64 << 10, defaults.wal_bytes),
            ..defaults
        }
    }
}

/// An account's limits, as `$JS.API.INFO` reports them. -1 means unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AccountLimits {
    /// Bytes in all memory streams.
    pub max_memory: i64,
    /// Bytes in all file streams.
    pub max_storage: i64,
    pub max_streams: i64,
    /// Consumers per stream.
    pub max_consumers: i64,
    /// The highest `max_ack_pending` that a consumer may have.
    pub max_ack_pending: i64,
    /// The highest `max_bytes` that a memory stream may have.
    pub memory_max_stream_bytes: i64,
    /// The highest `max_bytes` that a file stream may have.
    pub storage_max_stream_bytes: i64,
    /// Whether every stream must set `max_bytes`.
    pub max_bytes_required: bool,
}

impl AccountLimits {
    /// No limits.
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

    /// The byte limits for memory streams (index 0) and file streams (index 1). `None` means unlimited.
    pub(crate) fn stored_bytes_max(&self) -> [Option<u64>; 2] {
        [self.max_memory, self.max_storage].map(|limit| u64::try_from(limit).ok())
    }
}

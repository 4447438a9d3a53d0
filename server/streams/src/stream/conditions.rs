//! The state of the disk, the limits and the node, which the engine passes to a stream.

/// On a full disk, tasks stop this far before the reserve of the write-ahead log. Followers need the margin
/// for the entries that are on their way.
pub const LOG_MARGIN_BYTES: usize = 64 << 10;
/// Beyond [`Conditions::task_bytes_max`], a task may still have this many runs, so that most can end.
pub const OVERRUN_RUNS_MAX: u64 = 8;

/// Whether a replica on a full node takes messages all the same. A replica that has dropped a new task gets
/// no later entry, so it could not help to end the earlier tasks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Overrun {
    #[default]
    Refused,
    /// Only from a leader that is full too, and therefore accepts no more tasks.
    UnderFullLeader,
    Allowed,
}

/// The size that one replica may reach under the limits of its server, its account and its stream.
#[derive(Clone, Copy, Debug, Default)]
pub struct Space {
    /// Beside the data that other streams have now.
    pub permitted: u64,
    /// The part of that which the disk can hold.
    pub available: u64,
    /// As the account's only stream, if all accounts had equal shares of the server.
    pub nominal: u64,
}

/// The engine measures these before it gives a stream a turn, a replica's message or imported records.
#[derive(Clone, Copy, Debug, Default)]
pub struct Conditions {
    /// The limits and the disk allow more messages from schedules, external origins and replays of output.
    pub allows_internal_messages: bool,
    /// The stream has acknowledged messages to remove, and no limit of the account or server is near.
    pub allows_deferred_releases: bool,
    /// The stream's disk is full. The stream logs only commands that free space.
    pub is_disk_full: bool,
    /// The reserve of the write-ahead log is nearly used up too. The stream logs only purges and deletions.
    pub is_wal_reserve_low: bool,
    /// For a stream of tasks on a full disk: the largest entry that the write-ahead log can still take. On a
    /// leader, it is 0 if the logs of too many followers are full.
    pub log_bytes_left: Option<usize>,
    /// For a stream of task records under a storage limit: the size up to which accepted tasks may fill it.
    pub task_bytes_max: Option<u64>,
    /// In a cluster: this node's disk or memory is too full for more messages, or it exceeds its limit.
    pub is_node_full: bool,
    pub overrun: Overrun,
    /// Only measured for a stream with sessions.
    pub space: Space,
    /// In a cluster: the streams with this kind of storage exceed the node's limit.
    pub exceeds_storage_limit: bool,
    /// In a cluster: the disk is full, and an entry that does not fit blocks the write-ahead log.
    pub is_log_blocked: bool,
    /// In a cluster: the disk must write pending entries before the replica takes more.
    pub is_behind_disk: bool,
    /// In a cluster: this node lacks the stream's account, is near its storage limit, or was told not to
    /// lead streams.
    pub avoids_leading: bool,
}

impl Conditions {
    /// Whether accepted tasks may bring their records to this size.
    pub fn has_task_room(self, stream_bytes: u64) -> bool {
        self.task_bytes_max.is_none_or(|most| stream_bytes <= most)
    }

    /// Whether this many bytes of commands for accepted tasks can be written.
    pub fn has_log_space_for(self, bytes: usize) -> bool {
        self.log_bytes_left.is_none_or(|left| bytes < left)
    }

    /// Whether even accepted tasks have to wait for disk space.
    pub fn lacks_log_space(self) -> bool {
        !self.has_log_space_for(LOG_MARGIN_BYTES)
    }
}

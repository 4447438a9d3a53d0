//! The state of the disk, the limits and the node, which the engine passes to a stream.

/// The engine measures these before it gives a stream a turn, a replica's message or imported records.
#[derive(Clone, Copy, Debug, Default)]
pub struct Conditions {
    /// The limits and the disk allow more messages from schedules and external origins.
    pub allows_internal_messages: bool,
    /// The stream's disk is full. The stream logs only commands that free space.
    pub is_disk_full: bool,
    /// The reserve of the write-ahead log is nearly used up too. The stream logs only purges and deletions.
    pub is_wal_reserve_low: bool,
    /// In a cluster: this node's disk or memory is too full for more messages, or it exceeds its limit.
    pub is_node_full: bool,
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

//! The values of `err_code`, and the texts, that more than one place uses. The numbers are nats-server's.

pub const ACCOUNT_FULL: u16 = 10002;
pub const BAD_REQUEST: u16 = 10003;
/// No server is suitable for a replica or as the leader.
pub const NO_PEERS: u16 = 10005;
pub const NO_LEADER: u16 = 10008;
/// The request needs a cluster, and the server is standalone.
pub const NOT_CLUSTERED: u16 = 10010;
pub const CONSUMER_INVALID: u16 = 10012;
pub const NO_CONSUMER: u16 = 10014;
pub const NO_RESOURCES: u16 = 10023;
pub const INVALID_JSON: u16 = 10025;
pub const CONSUMER_LIMIT: u16 = 10026;
pub const STREAM_LIMIT: u16 = 10027;
pub const MEMORY_LIMIT: u16 = 10028;
pub const MIRROR_FAILED: u16 = 10029;
pub const NO_MESSAGE: u16 = 10037;
/// JetStream is not enabled for the account.
pub const NOT_ENABLED: u16 = 10039;
pub const SOURCE_FAILED: u16 = 10045;
pub const STORAGE_LIMIT: u16 = 10047;
/// The configuration of a stream is invalid. Some checks of consumers use this code too.
pub const STREAM_INVALID: u16 = 10052;
pub const MESSAGE_TOO_LARGE: u16 = 10054;
/// A message could not be deleted.
pub const DELETE_FAILED: u16 = 10057;
pub const NAME_IN_USE: u16 = 10058;
pub const NO_STREAM: u16 = 10059;
pub const RESTORE_FAILED: u16 = 10062;
pub const SNAPSHOT_FAILED: u16 = 10064;
pub const SUBJECTS_OVERLAP: u16 = 10065;
pub const UPDATE_FAILED: u16 = 10069;
/// The expected last sequence is wrong. The text contains the actual one.
pub const WRONG_SEQUENCE: u16 = 10071;
/// A standalone server was asked for more than one replica.
pub const REPLICAS_NOT_SUPPORTED: u16 = 10074;
/// A replica could not be moved to another server.
pub const REMAP_FAILED: u16 = 10075;
pub const STORE_FAILED: u16 = 10077;
pub const DELIVER_POLICY_INVALID: u16 = 10094;
pub const HEADERS_TOO_LARGE: u16 = 10097;
pub const PURGE_FAILED: u16 = 10110;
pub const ROLLUP_FAILED: u16 = 10111;
/// The details requested with a stream info are too large.
pub const DETAILS_TOO_LARGE: u16 = 10117;
/// No node that has the stream is reachable.
pub const OFFLINE: u16 = 10118;
pub const ACK_PENDING_LIMIT: u16 = 10121;
pub const STREAM_BYTES_LIMIT: u16 = 10122;
pub const NEGATIVE_REPLICAS: u16 = 10133;
pub const CONSUMER_EXISTS: u16 = 10148;
pub const NO_CONSUMER_TO_UPDATE: u16 = 10149;
/// Pedantic mode refuses a value that would otherwise be adjusted.
pub const PEDANTIC: u16 = 10157;
/// The expected last sequence of a message in a batch is wrong. The text contains no sequence.
pub const SEQUENCE_CONFLICT: u16 = 10164;
pub const TTL_DISABLED: u16 = 10166;
pub const TOO_MANY_REQUESTS: u16 = 10167;
pub const ATOMIC_DISABLED: u16 = 10174;
pub const ATOMIC_SEQUENCE_MISSING: u16 = 10175;
pub const ATOMIC_INCOMPLETE: u16 = 10176;
pub const API_LEVEL_UNSUPPORTED: u16 = 10185;
pub const SCHEDULE_ROLLUP_INVALID: u16 = 10192;
pub const ATOMIC_TOO_LARGE: u16 = 10199;
pub const ATOMIC_COMMIT_INVALID: u16 = 10200;
pub const ATOMIC_DUPLICATE: u16 = 10201;
pub const INVALID_RESET: u16 = 10204;
pub const ATOMIC_LIMIT: u16 = 10210;
pub const FAST_BATCH_LIMIT: u16 = 10211;
pub const SCHEDULE_ZONE_INVALID: u16 = 10223;
pub const STREAM_IDENTITY: u16 = 10225;

/// Descriptions that tell apart errors or statuses with the same number.
pub mod texts {
    pub const MESSAGE_TOO_LARGE: &str = "message too large";
    pub const PULL_EXPIRED: &str = "Request Timeout";
    pub const PULL_REPLACED: &str = "Replaced";
    pub const PULL_TOO_SMALL: &str = "Message Size Exceeds MaxBytes";
}

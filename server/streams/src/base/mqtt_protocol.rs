//! The stream that holds an account's MQTT state, and the requests that only this stream understands.
//! Subjects and names are stored, so they are part of the storage format.
//!
//! The stream has interest retention. Each session and each shared subscription has one consumer, which is
//! named by its *key*. The consumer lasts while it is in use or a subject starts with [`RECORDS`] and its
//! key.

use super::frame;

pub const STREAM: &str = "$MQTT";
/// The subject that the stream listens to, because every stream has one. No client may publish to it.
pub const SUBJECT: &str = "$MQTT.ringbolt.store";
/// The prefix of a message that waits for sessions, before its own subject.
pub const QUEUED: &str = "m.";
/// The prefix of a retained message, before its own subject.
pub const RETAINED: &str = "r.";
/// The prefix of a session's record and of its memberships in shared subscriptions, before a key.
pub const RECORDS: &str = "k.";
/// The prefix of a copy for another region. The key of that region's consumer, its *outbox*, follows, and
/// then the subject of the queued or retained message.
pub const COPIES: &str = "o.";
/// The metadata key that marks an outbox.
pub const OUTBOX: &str = "ringbolt.outbox";
/// The consumer that keeps records and retained messages in the stream, because it acknowledges nothing.
pub const KEEPER: &str = "keeper";
/// The metadata key that marks the consumer of a session or a shared subscription. Its value is the
/// `mqtt_queued_max` of the server that has created it.
pub const QUEUED_MAX: &str = "ringbolt.queued_max";
/// The metadata key of the sequence that a session's record must have for its consumer to be changed. The
/// body of a deletion is that sequence too.
pub const RECORD_SEQUENCE: &str = "ringbolt.record_sequence";

/// A header of a message that is read or delivered: the nanoseconds by which the clock has jumped since the
/// message was stored. The times in its body are that much behind.
pub const JUMPED: &str = "Ringbolt-Clock-Jumped";

/// After a forward step of the time, nothing expires for this long, so that connected clients can renew their
/// records.
pub const RENEWAL_NANOS: u64 = 60_000_000_000;

/// The header of a record with new subscriptions, which a full store refuses.
pub const GROWS: &str = "Ringbolt-Grows";

/// The subject and headers of a publish whose payload is a whole atomic batch. No client can reach that
/// subject.
pub const BATCH: &str = "batch";
pub const BATCH_HEADERS: &[u8] = b"NATS/1.0\r\nNats-Batch-Id: packed\r\n\r\n";

/// The start of a pull that replaces all waiting pulls and has the unacknowledged messages sent again. The
/// consumer replies with a heartbeat first, whose numbers the deliveries continue.
pub const REWIND: &str = r#"{"rewind":true,"#;

/// The reply subject of the requests to the stream. Their correlation ids tell them apart.
pub const INBOX: &str = "$MQTT.inbox";
/// That of a session's waiting pull. The leader keeps such a pull while its node seems to be down, because
/// the node may only be stalled, and would not learn that the pull was dropped.
pub const SESSION_INBOX: &str = "$MQTT.inbox.session";

/// The settings that bound the queues of an account.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QueueLimits {
    /// Their share of the available storage.
    pub percent: u8,
    /// At that share, the longest lose messages instead of refusing new ones.
    pub drops: bool,
    /// The number of waiting messages beyond which an idle queue is deleted.
    pub messages_max: u64,
}

impl Default for QueueLimits {
    fn default() -> QueueLimits {
        QueueLimits { percent: 50, drops: false, messages_max: u64::MAX }
    }
}

/// Whether the server itself receives the replies to this subject, without a subscription.
pub fn is_inbox(reply: &str) -> bool {
    matches!(reply, INBOX | SESSION_INBOX)
}

/// Whether a subject's messages wait for sessions or for another region.
pub fn is_queued(subject: &str) -> bool {
    subject.starts_with(QUEUED) || subject.starts_with(COPIES)
}

/// The key of the outbox in which a copy waits.
pub fn outbox_of(subject: &str) -> Option<&str> {
    subject.strip_prefix(COPIES)?.split('.').next()
}

pub fn is_retained_copy(subject: &str) -> bool {
    let parts = subject.strip_prefix(COPIES).and_then(|rest| rest.split_once('.'));
    parts.is_some_and(|(_, own)| own.starts_with(RETAINED))
}

/// The client id in a session's record, which follows the format byte.
pub fn client_id_of(record: &[u8]) -> Option<&str> {
    postcard::from_bytes(record.get(1..)?).ok()
}

/// Appends a message to the payload of a [`BATCH`].
pub fn pack(subject: &str, headers: &[u8], payload: &[u8], batch: &mut Vec<u8>) {
    frame::append(&(subject, serde_bytes::Bytes::new(headers), serde_bytes::Bytes::new(payload)), batch);
}

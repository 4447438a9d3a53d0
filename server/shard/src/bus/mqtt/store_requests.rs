//! What MQTT clients ask of their account's store, and its answers. Links carry these types, and postcard
//! encodes by position, so fields and variants keep their order.

use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::rc::Rc;

/// Names a session or a shared subscription in the store.
pub type StoreKey = Rc<str>;

/// The first letter of the key of a shared subscription.
pub const GROUP_KEY: char = 'g';

/// A request is repeated until it succeeds, fails for good or has had its time.
#[derive(Debug, Serialize, Deserialize)]
pub enum StoreRequest {
    /// Stores a batch, all or nothing. It ends with the record of the session, if one is given.
    Write {
        #[serde(with = "serde_bytes")]
        batch: Vec<u8>,
        #[serde(with = "keyed_record")]
        record: Option<(StoreKey, Vec<u8>)>,
    },
    ReadRecord(#[serde(with = "key")] StoreKey),
    /// Reads a page of the retained messages of a pattern, starting at a sequence.
    ReadRetained {
        pattern: String,
        from: u64,
    },
    /// The same for the records whose keys match a pattern.
    ReadRecords {
        pattern: String,
        from: u64,
    },
    /// Creates or changes a consumer. Without patterns, deletes it.
    Define {
        #[serde(with = "key")]
        key: StoreKey,
        patterns: Vec<String>,
        must_exist: bool,
        /// For a session, the sequence that its record must have.
        record_sequence: Option<u64>,
    },
    Pull(Pull),
    /// This request has no answer, and may be lost.
    Settle(#[serde(with = "key")] StoreKey, u64, Settlement),
}

impl StoreRequest {
    pub fn failure(&self, is_refusal: bool) -> StoreAnswer {
        let request = match self {
            StoreRequest::Write { .. } => FailedRequest::Write,
            StoreRequest::Define { .. } => FailedRequest::Define,
            _ => FailedRequest::Read,
        };
        StoreAnswer::Failed(Failure { request, is_refusal })
    }
}

/// A pull is not repeated, but ends with a [`PullEvent`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Pull {
    #[serde(with = "key")]
    pub key: StoreKey,
    /// Tells the events of this pull from those of the client's earlier ones.
    pub serial: u32,
    pub messages: usize,
    /// The pull replaces all others, and starts with the first unacknowledged message.
    pub rewinds: bool,
    /// It waits for messages for a while.
    pub waits: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Settlement {
    /// For a session, this covers all earlier messages too.
    Done,
    /// Another member of the shared subscription may have the message.
    Returned,
    /// The same after a delay, because this member would get the message again at once.
    Declined,
    InProgress,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum StoreAnswer {
    /// The sequence of the batch's last message, if that is a record.
    Written(u64),
    /// Another connection has written the record since.
    Conflict,
    /// The sequence and the bytes. A deleted record is empty, and one that never existed has sequence 0.
    Record(u64, Vec<u8>),
    Retained(Page),
    Defined,
    /// The consumer that should be changed does not exist.
    Undefined,
    /// The consumer of a pull does not exist.
    Missing(#[serde(with = "key")] StoreKey),
    Pulled(#[serde(with = "key")] StoreKey, u32, PullEvent),
    Failed(Failure),
    /// The store was deleted, as a restore does before it replaces one. This answers no request.
    Deleted,
}

impl StoreAnswer {
    /// Whether the request gets no further answer.
    pub fn is_last(&self) -> bool {
        !matches!(self, StoreAnswer::Pulled(_, _, PullEvent::Rewound { .. } | PullEvent::Message { .. }))
    }

    /// The result of a write that has no condition.
    pub fn of_write(&self) -> Result<u64, Failure> {
        match *self {
            StoreAnswer::Written(sequence) => Ok(sequence),
            StoreAnswer::Failed(failure) => Err(failure),
            _ => Err(Failure { request: FailedRequest::Write, is_refusal: true }),
        }
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Failure {
    pub request: FailedRequest,
    /// The store has refused the request, as at a limit. Otherwise it has not answered.
    pub is_refusal: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FailedRequest {
    Write,
    Define,
    Read,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Page {
    pub messages: VecDeque<StoredDelivery>,
    pub has_more: bool,
    /// The store's next sequence at the time of the read.
    pub end: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct StoredDelivery {
    pub sequence: u64,
    pub subject: Box<str>,
    /// How often a consumer has delivered it. 0 for the result of a read.
    pub deliveries: u64,
    /// The encoded message.
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
}

impl StoredDelivery {
    pub fn own_bytes(&self) -> usize {
        2 * size_of::<StoredDelivery>() + self.subject.len() + self.bytes.len()
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub enum PullEvent {
    /// Comes first after a rewind: the number of the consumer's last delivery, and its highest sequence.
    Rewound {
        delivery_number: u64,
        sequence: u64,
    },
    /// `pending` counts the messages that the consumer has never delivered. `time` is the timestamp.
    Message {
        delivery: StoredDelivery,
        delivery_number: u64,
        pending: u64,
        is_repeated: bool,
        time: u64,
    },
    Ended(PullEnd),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PullEnd {
    /// The pull has got as much as it may.
    Full,
    /// No message was left.
    Drained,
    /// No message came in time.
    Expired,
    /// Another connection has rewound the consumer.
    Replaced,
    /// Deliveries may have been lost.
    Interrupted,
}

mod key {
    use super::StoreKey;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(key: &str, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(key)
    }

    pub fn deserialize<'d, D: Deserializer<'d>>(deserializer: D) -> Result<StoreKey, D::Error> {
        <&str>::deserialize(deserializer).map(Into::into)
    }
}

mod keyed_record {
    use super::StoreKey;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    type Keyed = Option<(StoreKey, Vec<u8>)>;

    pub fn serialize<S: Serializer>(record: &Keyed, serializer: S) -> Result<S::Ok, S::Error> {
        record.as_ref().map(|(key, bytes)| (&**key, serde_bytes::Bytes::new(bytes))).serialize(serializer)
    }

    pub fn deserialize<'d, D: Deserializer<'d>>(deserializer: D) -> Result<Keyed, D::Error> {
        let record = Option::<(&str, &[u8])>::deserialize(deserializer)?;
        Ok(record.map(|(key, bytes)| (key.into(), bytes.to_vec())))
    }
}

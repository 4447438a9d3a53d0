//! Errors of the JetStream API. Clients match on `err_code`, and some on the description, so both follow
//! nats-server.

use super::codes;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Error {
    /// An HTTP-style status, derived from `err_code`.
    pub code: u16,
    pub err_code: u16,
    pub description: Cow<'static, str>,
}

pub type Result<T> = std::result::Result<T, Error>;

pub const ACCOUNT_FULL: Error = constant(codes::ACCOUNT_FULL, "resource limits exceeded for account");
pub const STREAM_FULL: Error = constant(codes::STORE_FAILED, "maximum bytes exceeded");
pub const QUEUE_FULL: Error = constant(codes::STORE_FAILED, "a queue that needs the message is full");
pub const BAD_REQUEST: Error = constant(codes::BAD_REQUEST, "bad request");
pub const NO_LEADER: Error = constant(
    codes::NO_LEADER,
    "JetStream system temporarily unavailable: no quorum of replicas is reachable",
);
pub const OFFLINE: Error = constant(codes::OFFLINE, "stream is offline");
pub const NOT_CLUSTERED: Error = constant(codes::NOT_CLUSTERED, "JetStream clustering support required");
pub const NO_CONSUMER: Error = constant(codes::NO_CONSUMER, "consumer not found");
pub const SERVER_FULL: Error = constant(codes::NO_RESOURCES, "insufficient resources");
pub const NO_MESSAGE: Error = constant(codes::NO_MESSAGE, "no message found");
pub const NOT_ENABLED: Error = constant(codes::NOT_ENABLED, "JetStream not enabled for account");
pub const STREAM_NAME_MISMATCH: Error = constant(10056, "stream name in subject does not match request");
pub const NO_STREAM: Error = constant(codes::NO_STREAM, "stream not found");
pub const REPLICAS_NEED_CLUSTER: Error =
    constant(codes::REPLICAS_NOT_SUPPORTED, "replicas > 1 not supported in non-clustered mode");
pub const DISK_FULL: Error = constant(codes::STORE_FAILED, "no space left on device");
pub const READ_ONLY: Error = constant(codes::STORE_FAILED, "the store is read-only after a disk fault");
pub const LOST: Error = constant(codes::STORE_FAILED, "the message cannot be read from disk");
pub const RESTORING: Error = constant(codes::STORE_FAILED, "the stream is being restored");
pub const TOO_LARGE_TO_STORE: Error = constant(codes::STORE_FAILED, codes::texts::MESSAGE_TOO_LARGE);
pub const SUBJECT_FULL: Error = constant(codes::STORE_FAILED, "maximum messages per subject exceeded");
pub const SEALED: Error = constant(10109, "invalid operation on sealed stream");
pub const TOO_MANY_REQUESTS: Error = constant(codes::TOO_MANY_REQUESTS, "too many requests");

/// Returns the value of [`Error::code`] for an `err_code`.
const fn status(err_code: u16) -> u16 {
    match err_code {
        codes::NO_CONSUMER | codes::NO_MESSAGE | codes::NO_STREAM => 404,
        codes::API_LEVEL_UNSUPPORTED => 412,
        codes::TOO_MANY_REQUESTS | codes::ATOMIC_LIMIT | codes::FAST_BATCH_LIMIT => 429,
        codes::CONSUMER_INVALID
        | codes::MEMORY_LIMIT
        | codes::MIRROR_FAILED
        | codes::SOURCE_FAILED
        | codes::STORAGE_LIMIT
        | 10049..=10053
        | codes::DELETE_FAILED
        | codes::RESTORE_FAILED
        | codes::SNAPSHOT_FAILED
        | codes::UPDATE_FAILED
        | codes::REPLICAS_NOT_SUPPORTED
        | codes::PURGE_FAILED
        | codes::ROLLUP_FAILED
        | codes::DETAILS_TOO_LARGE
        | codes::OFFLINE => 500,
        codes::NO_LEADER
        | codes::NOT_CLUSTERED
        | codes::NO_RESOURCES
        | codes::NOT_ENABLED
        | codes::REMAP_FAILED
        | codes::STORE_FAILED => 503,
        _ => 400,
    }
}

const fn constant(err_code: u16, text: &'static str) -> Error {
    Error { code: status(err_code), err_code, description: Cow::Borrowed(text) }
}

impl Error {
    pub fn new(err_code: u16, text: impl Into<Cow<'static, str>>) -> Error {
        Error { code: status(err_code), err_code, description: text.into() }
    }

    /// Returns this error if `condition` holds.
    pub fn when(self, condition: bool) -> Result<()> {
        if condition { Err(self) } else { Ok(()) }
    }
}

/// Returns from the enclosing function with the error of the first rule whose condition holds. A rule is
/// `condition => err_code, text;`, and its text is a format string.
macro_rules! refuse {
    ($($broken:expr => $code:expr, $text:literal;)+) => {
        $(if $broken {
            return Err($crate::base::error::Error::new($code, format!($text)));
        })+
    };
}
pub(crate) use refuse;

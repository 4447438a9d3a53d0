//! Errors of the API. Clients decide by `err_code`, some by the text: both are those of nats-server.

use serde::{Deserialize, Serialize};
use std::borrow::Cow;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Error {
    pub code: u16,
    pub err_code: u16,
    pub description: Cow<'static, str>,
}

pub type Result<T> = std::result::Result<T, Error>;

pub const ACCOUNT_FULL: Error = known(10002, "resource limits exceeded for account");
pub const BAD_REQUEST: Error = known(10003, "bad request");
pub const NO_LEADER: Error =
    known(10008, "JetStream system temporarily unavailable: no quorum of replicas is reachable");
pub const NOT_CLUSTERED: Error = known(10010, "JetStream clustering support required");
pub const NO_CONSUMER: Error = known(10014, "consumer not found");
pub const SERVER_FULL: Error = known(10023, "insufficient resources");
pub const NO_MESSAGE: Error = known(10037, "no message found");
pub const NOT_ENABLED: Error = known(10039, "JetStream not enabled for account");
pub const OTHER_NAME: Error = known(10056, "stream name in subject does not match request");
pub const NO_STREAM: Error = known(10059, "stream not found");
pub const REPLICATED: Error = known(10074, "replicas > 1 not supported in non-clustered mode");
pub const DISK_FULL: Error = known(10077, "no space left on device");
pub const READ_ONLY: Error = known(10077, "the store is read-only after a disk fault");
pub const LOST: Error = known(10077, "the message cannot be read from disk");
pub const RESTORING: Error = known(10077, "the stream is being restored");
pub const SEALED: Error = known(10109, "invalid operation on sealed stream");
pub const TOO_MANY: Error = known(10167, "too many requests");

const fn status(err_code: u16) -> u16 {
    match err_code {
        10014 | 10037 | 10059 => 404,
        10185 => 412,
        10167 | 10210 | 10211 => 429,
        10012
        | 10028
        | 10029
        | 10045
        | 10047
        | 10049..=10053
        | 10057
        | 10062
        | 10064
        | 10069
        | 10074
        | 10110
        | 10111
        | 10117 => 500,
        10008 | 10010 | 10023 | 10039 | 10075 | 10077 => 503,
        _ => 400,
    }
}

const fn known(err_code: u16, text: &'static str) -> Error {
    Error { code: status(err_code), err_code, description: Cow::Borrowed(text) }
}

impl Error {
    pub fn new(err_code: u16, text: impl Into<Cow<'static, str>>) -> Error {
        Error { code: status(err_code), err_code, description: text.into() }
    }

    /// This error, if so.
    pub fn when(self, is_so: bool) -> Result<()> {
        if is_so { Err(self) } else { Ok(()) }
    }
}

/// Returns the error of the first rule that is broken: `condition => err_code, text;`.
macro_rules! refuse {
    ($($broken:expr => $code:expr, $text:literal;)+) => {
        $(if $broken {
            return Err($crate::base::error::Error::new($code, format!($text)));
        })+
    };
}
pub(crate) use refuse;

//! Errors and their exit statuses.

use ringbolt_client::Error;
use serde::{Deserialize, Serialize};
use std::fmt::Display;

pub const HELP: &str = "Exit status:
  0    success
  1    the operation failed or was refused
  2    invalid arguments or input
  3    no connection, or the login failed
  4    timeout, or the outcome is unknown
  5    no such task, stream, consumer, message, bucket, key, object or agent, or no responders
  6    only a part was done, such as an erasure with a node down, or output with a gap
  141  the reader of the output has gone";

pub const NO_STREAMS: &str = "streams are unavailable: does the server run with --streams-directory?";

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum Status {
    Failed = 1,
    Usage = 2,
    Connection = 3,
    Timeout = 4,
    NotFound = 5,
    Incomplete = 6,
    /// What a shell reports for SIGPIPE.
    OutputClosed = 141,
}

#[derive(Serialize, Deserialize)]
pub struct Failure {
    pub status: Status,
    pub message: String,
}

pub type Result<T = ()> = std::result::Result<T, Failure>;

impl Status {
    pub fn because(self, message: impl Display) -> Failure {
        Failure { status: self, message: message.to_string() }
    }
}

impl Failure {
    /// Names the object that the error concerns.
    pub fn about(self, object: impl Display) -> Self {
        self.status.because(format!("{object}: {}", self.message))
    }
}

/// Converts the error of a request, with `message` for the case that nobody listens.
pub fn unanswered(error: Error, message: impl Display) -> Failure {
    if error == Error::NoResponders { Status::NotFound.because(message) } else { error.into() }
}

impl Display for Failure {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&self.message)
    }
}

/// The commands that are shared with the server describe invalid arguments in a string.
impl From<String> for Failure {
    fn from(message: String) -> Self {
        Failure { status: Status::Usage, message }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let status = match error {
            Error::Invalid(_) => Status::Usage,
            Error::Connect(_) | Error::Unauthorized(_) | Error::Protocol(_) => Status::Connection,
            Error::Disconnected(_) | Error::Closed => Status::Connection,
            Error::TimedOut | Error::Uncertain(_) => Status::Timeout,
            // Requests to subjects other than the stream API go through `unanswered`.
            Error::NoResponders => return Status::Failed.because(NO_STREAMS),
            Error::Api { code: 404, .. } => Status::NotFound,
            _ => Status::Failed,
        };
        status.because(error)
    }
}

//! The error type of all operations.

use ringbolt_protocol::headers;
use ringbolt_protocol::native::control::RefusalCode;
use std::fmt;

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Error {
    /// An argument or option is invalid. Nothing was sent.
    Invalid(String),
    /// No server could be reached.
    Connect(String),
    /// The server rejected the credentials.
    Unauthorized(String),
    /// An established connection ended.
    Disconnected(String),
    /// The server sent something that this client cannot read.
    Protocol(String),
    /// The client or the subscription has ended.
    Closed,
    /// No answer came in time. The operation may still take effect.
    TimedOut,
    /// No subscriber matched the request.
    NoResponders,
    /// The send buffer is full. The message was not queued.
    BufferFull,
    /// The server did not carry out the operation.
    Refused { code: RefusalCode, message: String },
    /// The operation may or may not have taken effect.
    Uncertain(String),
    /// The receive buffer overflowed, and this many messages are missing. The subscription continues.
    SlowConsumer { dropped: u64 },
    /// An error from streams or the registry: an HTTP-like code, and JetStream's `err_code` or 0.
    Api { code: u16, error_code: u32, description: String },
    /// The task has no result. `reason` is that of its dead letter, and `error` is its last worker's text.
    TaskFailed { reason: String, error: String },
    /// The task has no result, because it was canceled.
    TaskCanceled,
    /// The question was answered before or has timed out, or its task has ended. Nothing was stored.
    StaleAnswer(String),
}

/// The error code of a stream whose nodes are all down.
pub(crate) const OFFLINE: u32 = 10118;
/// The code of a call to a capability that only task workers have.
const ONLY_WORKERS: u16 = 501;
/// How the error of a request starts if the server has refused the subscription to its reply.
pub(crate) const INBOX_REFUSED: &str = "cannot receive replies on";

impl Error {
    /// Whether a reconnect or a leader election can cause this error, so that a retry may succeed.
    pub fn is_transient(&self) -> bool {
        matches!(self, Error::TimedOut | Error::Uncertain(_) | Error::Disconnected(_) | Error::BufferFull)
            || self.is_unavailable()
    }

    pub(crate) fn is_inbox_refused(&self) -> bool {
        matches!(self, Error::Uncertain(reason) if reason.starts_with(INBOX_REFUSED))
    }

    /// Adds the subject to the refusal of a permission, in which the server does not repeat it.
    pub(crate) fn naming(self, subject: &str) -> Error {
        let Error::Refused { code: code @ RefusalCode::NotPermitted, message } = self else { return self };
        let message = match message.strip_suffix("this subject") {
            Some(start) => format!("{start}{subject}"),
            None => format!("{subject}: {message}"),
        };
        Error::Refused { code, message }
    }

    /// The outcome of a message that may not wait for the next connection.
    pub(crate) fn unsent() -> Error {
        let message = "the connection ended before the message was sent".into();
        Error::Refused { code: RefusalCode::ShuttingDown, message }
    }

    /// The error that a reply with status 503 stands for.
    #[cold]
    pub(crate) fn of_unavailable(block: &[u8]) -> Error {
        let header = |name| headers::find(block, name).map(String::from_utf8_lossy);
        let code = header("Nats-Service-Error-Code").and_then(|code| code.parse::<u16>().ok());
        match (code, header("Nats-Service-Error")) {
            (Some(code @ (headers::AGENT_LOST | ONLY_WORKERS)), Some(description)) => {
                Error::Api { code, error_code: 0, description: description.into_owned() }
            }
            _ => Error::NoResponders,
        }
    }

    /// Whether the error is transient and the operation certainly had no effect.
    pub(crate) fn is_unavailable(&self) -> bool {
        const NO_LEADER: u32 = 10008;
        matches!(
            self,
            Error::NoResponders
                | Error::Refused { code: RefusalCode::ShuttingDown, .. }
                | Error::Api { code: 503, error_code: 0 | NO_LEADER, .. }
                | Error::Api { error_code: OFFLINE, .. }
        )
    }
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Invalid(reason) => out.write_str(reason),
            Error::Connect(reason) => write!(out, "cannot connect to {reason}"),
            Error::Unauthorized(reason) if reason.starts_with("not authorized") => out.write_str(reason),
            Error::Unauthorized(reason) => write!(out, "not authorized: {reason}"),
            Error::Disconnected(reason) => write!(out, "disconnected: {reason}"),
            Error::Protocol(reason) => write!(out, "protocol error: {reason}"),
            Error::Closed => out.write_str("the client or subscription is closed"),
            Error::TimedOut => out.write_str("timed out"),
            Error::NoResponders => out.write_str("no responders"),
            Error::BufferFull => out.write_str("the send buffer is full"),
            Error::Refused { message, .. } => write!(out, "refused: {message}"),
            Error::Uncertain(reason) => write!(out, "the outcome is uncertain: {reason}"),
            Error::SlowConsumer { dropped } => {
                write!(out, "{dropped} messages were dropped because the receive buffer was full")
            }
            Error::Api { code, error_code: 0, description } => write!(out, "{description} (status {code})"),
            Error::Api { error_code, description, .. } => write!(out, "{description} (error {error_code})"),
            Error::TaskFailed { reason, error } if error.is_empty() => {
                write!(out, "the task failed ({reason})")
            }
            Error::TaskFailed { reason, error } => write!(out, "the task failed ({reason}): {error}"),
            Error::TaskCanceled => out.write_str("the task was canceled"),
            Error::StaleAnswer(reason) => write!(out, "the answer was not taken: {reason}"),
        }
    }
}

impl std::error::Error for Error {}

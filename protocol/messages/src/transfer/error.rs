//! Why a transfer failed.

use crate::error::Error;
use std::fmt;

/// Why a transfer failed. Every later call on that end returns the same error.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum TransferError {
    /// The connection failed, nobody listens (`NoResponders`), or the other end stalled (`TimedOut`).
    Client(ringbolt_client::Error),
    /// A frame failed its checks, or the data has the wrong size.
    Message(Error),
    /// The other end gave up for this reason.
    Aborted(String),
}

impl From<ringbolt_client::Error> for TransferError {
    fn from(error: ringbolt_client::Error) -> Self {
        Self::Client(error)
    }
}

impl From<Error> for TransferError {
    fn from(error: Error) -> Self {
        Self::Message(error)
    }
}

impl fmt::Display for TransferError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Client(error) => error.fmt(out),
            Self::Message(error) => error.fmt(out),
            Self::Aborted(reason) => write!(out, "the other end aborted the transfer: {reason:?}"),
        }
    }
}

impl std::error::Error for TransferError {}

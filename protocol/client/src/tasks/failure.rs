//! The outcome of an attempt that has no result.

use std::fmt::Display;

/// Why an attempt has no result. Any error converts to a failure that is retried.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    pub(super) reason: String,
    pub(super) is_permanent: bool,
}

impl Failure {
    /// The task runs again if it has attempts left. The server keeps the first 200 characters of the reason.
    pub fn retry(reason: impl Display) -> Failure {
        Failure { reason: reason.to_string(), is_permanent: false }
    }

    /// The task fails now.
    pub fn reject(reason: impl Display) -> Failure {
        Failure { reason: reason.to_string(), is_permanent: true }
    }
}

impl<E: std::error::Error> From<E> for Failure {
    fn from(error: E) -> Failure {
        Failure::retry(error)
    }
}

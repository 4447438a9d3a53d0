//! The connection, the progress observer and the stream selection that the caller of a backup or restore
//! supplies.

use crate::api::backup::{Answer, CALL, Request};
use crate::base::frame;
use serde_json::Value;
use std::time::Duration;

/// An administrator's connection. At most one may run a backup or restore on a server at a time.
pub trait Server {
    /// Passes a request to [`crate::Streams::request`] and returns the answer.
    fn request(&mut self, account: &str, subject: &str, payload: &[u8]) -> Result<Vec<u8>, String>;

    /// Waits briefly before a request is repeated.
    fn back_off(&mut self);

    /// A monotonic clock.
    fn elapsed(&self) -> Duration;
}

/// Receives progress reports. Streams are named by their [`label`].
pub trait Observer {
    /// Reports that `done` of about `total` messages of a stream have been copied.
    fn progress(&mut self, stream: &str, done: u64, total: u64);

    /// Reports that a stream is left out, with the reason.
    fn skipped(&mut self, stream: &str, why: &str);
}

/// Selects streams by account and name. An empty list matches everything.
#[derive(Debug, Default)]
pub struct Selection {
    pub accounts: Vec<String>,
    pub streams: Vec<String>,
}

impl Selection {
    /// Returns the selected items. `key` returns an item's account and stream name. Fails if one of the
    /// listed accounts or streams selects nothing.
    pub(super) fn select<T: Clone>(&self, all: &[T], key: fn(&T) -> StreamKey<'_>) -> Result<Vec<T>, String> {
        let selected: Vec<T> = all.iter().filter(|item| self.matches(key(item))).cloned().collect();
        for account in &self.accounts {
            if !selected.iter().any(|item| key(item).account == account) {
                return Err(format!("found no matching stream in account {account:?}"));
            }
        }
        for name in &self.streams {
            if !selected.iter().any(|item| key(item).name == name) {
                return Err(format!("found no matching stream named {name:?}"));
            }
        }
        Ok(selected)
    }

    fn matches(&self, stream: StreamKey<'_>) -> bool {
        let allows =
            |list: &[String], value: &str| list.is_empty() || list.iter().any(|listed| listed == value);
        allows(&self.accounts, stream.account) && allows(&self.streams, stream.name)
    }
}

/// Identifies a stream. The default, with both parts empty, addresses the server as a whole.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct StreamKey<'a> {
    pub account: &'a str,
    pub name: &'a str,
}

/// Formats a stream's account and name for the terminal, with control characters escaped.
pub fn label(account: &str, name: &str) -> String {
    format!("{}/{}", account.escape_debug(), name.escape_debug())
}

/// Sends a backup request and decodes the answer, which borrows from `buffer`. The outer error is the
/// connection's, and the inner one is the stream's.
pub(super) fn call<'a>(
    server: &mut dyn Server,
    stream: StreamKey<'_>,
    request: Request<'_>,
    buffer: &'a mut Vec<u8>,
) -> Result<crate::base::error::Result<Answer<'a>>, String> {
    let subject = format!("{CALL}{}", stream.name);
    *buffer = server.request(stream.account, &subject, &frame::encode(&request))?;
    postcard::from_bytes(buffer).map_err(|_| error_message(Ok(Answer::Done)))
}

/// Makes a call of the JetStream API. The answer may be an error.
pub(super) fn call_api(
    server: &mut dyn Server,
    account: &str,
    call: &str,
    body: &Value,
) -> Result<Value, String> {
    let answer = server.request(account, &format!("$JS.API.{call}"), body.to_string().as_bytes())?;
    serde_json::from_slice(&answer).map_err(|error| error.to_string())
}

/// The error message for an answer other than the expected one.
pub(super) fn error_message(answer: crate::base::error::Result<Answer<'_>>) -> String {
    match answer {
        Ok(_) => "unexpected answer: use the same version of ringbolt-server as the server".to_owned(),
        Err(error) => error.description.into_owned(),
    }
}

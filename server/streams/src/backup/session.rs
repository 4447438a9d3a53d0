//! What backup and restore need from their caller.

use crate::api::backup::{Answer, CALL, Request};
use crate::base::frame;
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

pub trait Observer {
    /// `done` of about `total` messages of a stream are copied.
    fn progress(&mut self, stream: &str, done: u64, total: u64);

    fn skipped(&mut self, stream: &str, why: &str);
}

/// Streams by account and name. An empty list matches everything.
#[derive(Debug, Default)]
pub struct Selection {
    pub accounts: Vec<String>,
    pub streams: Vec<String>,
}

impl Selection {
    /// Fails if one of the names selects nothing.
    pub(super) fn pick<T: Clone>(&self, all: &[T], key: fn(&T) -> [&String; 2]) -> Result<Vec<T>, String> {
        let lists = [&self.accounts, &self.streams];
        let matches =
            |item: &&T| lists.iter().zip(key(item)).all(|(list, own)| list.is_empty() || list.contains(own));
        let picked: Vec<T> = all.iter().filter(matches).cloned().collect();
        for (part, words) in [(0, "in account"), (1, "named")] {
            if let Some(name) =
                lists[part].iter().find(|&name| picked.iter().all(|own| key(own)[part] != name))
            {
                return Err(format!("found no matching stream {words} {name:?}"));
            }
        }
        Ok(picked)
    }
}

/// Names a stream for the terminal.
pub fn label(account: &str, name: &str) -> String {
    format!("{}/{}", account.escape_debug(), name.escape_debug())
}

/// The outer error is the connection's, and the inner one is the stream's.
pub(super) fn call<'a>(
    server: &mut dyn Server,
    (account, name): (&str, &str),
    request: Request<'_>,
    buffer: &'a mut Vec<u8>,
) -> Result<crate::base::error::Result<Answer<'a>>, String> {
    *buffer = server.request(account, &format!("{CALL}{name}"), &frame::encode(&request))?;
    postcard::from_bytes(buffer).map_err(|_| explain(Ok(Answer::Done)))
}

/// The error message for an answer other than the expected one.
pub(super) fn explain(answer: crate::base::error::Result<Answer<'_>>) -> String {
    match answer {
        Ok(_) => "unexpected answer: use the same version of ringbolt-server as the server".to_owned(),
        Err(error) => error.description.into_owned(),
    }
}

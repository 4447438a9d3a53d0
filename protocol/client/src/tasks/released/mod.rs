//! The steps of version 0.3.0, in which a client writes and reads the records of a task itself. They are used
//! only while a server is older than 0.4.0, and gain no features.

pub mod cache;
mod queues;
mod records;
mod submit;
mod worker;

use super::setup::Tasks;
use crate::client::lock;
use crate::error::Error;
use std::time::{Duration, Instant};

/// Events can be lost, so the final record is also read at this interval.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a cluster is assumed to still have the older node that it has reported.
const RECHECK_TIME: Duration = Duration::from_secs(3);

impl Tasks {
    pub(super) fn has_older_server(&self) -> bool {
        let is_older = |version: &str| ["0.1.", "0.2.", "0.3."].iter().any(|old| version.starts_with(old));
        self.client.session(|session| session.server_info().is_some_and(|server| is_older(&server.version)))
            || lock(&self.released).older_node_seen.is_some_and(|time| time.elapsed() < RECHECK_TIME)
    }

    /// Such a server ignores the headers of a `-NAK` that it does not know.
    pub(super) fn has_server_of_0_4(&self) -> bool {
        self.has_server_of("0.4.")
    }

    pub(super) fn has_server_of_0_5(&self) -> bool {
        self.has_server_of("0.5.")
    }

    fn has_server_of(&self, prefix: &str) -> bool {
        self.client
            .session(|session| session.server_info().is_some_and(|server| server.version.starts_with(prefix)))
    }

    pub(super) fn note_older_node(&self) {
        lock(&self.released).older_node_seen = Some(Instant::now());
    }
}

pub fn needs_upgrade(feature: &str) -> Error {
    let description = format!("{feature} needs ringbolt 0.4.0 or later on every node");
    Error::Api { code: 501, error_code: 0, description }
}

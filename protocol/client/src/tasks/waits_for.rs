//! Why a task does not run, as the server says it.

use super::status::from_rfc3339;
use super::task::Task;
use crate::error::{Error, Result};
use crate::message::format_time;
use serde::Deserialize;
use std::fmt;
use std::time::{Duration, Instant, SystemTime};

/// A caller whose time is up should not wait much longer for the reason.
const PATIENCE: Duration = Duration::from_secs(1);

/// Why a task does not run. It displays as its text and its end.
#[derive(Clone, Default, PartialEq, Eq, Debug, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct WaitsFor {
    /// Such as `no_worker`, `no_slot`, `pause`, `rate`, `concurrency`, `key`, `backoff` or `question`.
    pub cause: String,
    /// For a pause or a limit, `capability` or `tenant`.
    pub scope: Option<String>,
    /// When the cause ends, if that is known.
    #[serde(deserialize_with = "from_rfc3339")]
    pub until: Option<SystemTime>,
    /// For `no_worker`, the nearest capability that has a worker. The server names it only to a request
    /// without a capability, which [`Task::waits_for`] makes.
    pub similar: Option<String>,
    /// The cause in words.
    pub text: String,
}

impl fmt::Display for WaitsFor {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.text)?;
        let Some(Ok(until)) = self.until.map(format_time) else { return Ok(()) };
        let seconds = until.split(['.', 'Z']).next().unwrap_or_default();
        write!(out, ", until {seconds}Z")
    }
}

impl Task {
    /// Asks why the task does not run, for at most a second. It is `None` if the task runs or has ended, or
    /// if the server is older than 0.6.0.
    pub async fn waits_for(&self) -> Result<Option<WaitsFor>> {
        let (client, start) = (&self.tasks.client, Instant::now());
        let found = Box::pin(client.timeout(PATIENCE, self.status())).await??.waits_for;
        let is_unserved = found.as_ref().is_some_and(|own| own.cause == "no_worker");
        if !is_unserved || self.scope.is_none() || self.needs_scope.get().is_some() {
            return Ok(found);
        }
        let unscoped = self.tasks.task(self.id(), None)?;
        match Box::pin(client.timeout(PATIENCE.saturating_sub(start.elapsed()), unscoped.status())).await {
            Ok(Ok(status)) => return Ok(status.waits_for.or(found)),
            // The server logs each refusal.
            Ok(Err(Error::Refused { .. })) => _ = self.needs_scope.set(()),
            _ => {}
        }
        Ok(found)
    }

    /// The message for an error of this task. [`Error::TimedOut`] has no fields, so this adds why the task
    /// does not run, if [`waits_for`](Self::waits_for) finds that out.
    pub async fn explain(&self, error: &Error) -> String {
        if *error == Error::TimedOut
            && let Ok(Some(cause)) = self.waits_for().await
        {
            return format!("{error}: task {} is not running: {cause}", self.id());
        }
        error.to_string()
    }
}

//! Asks the server why a task does not run.

use super::status::WaitsFor;
use super::task::Task;
use crate::error::{Error, Result};
use std::time::{Duration, Instant};

/// A caller whose time is up should not wait much longer for the reason.
const PATIENCE: Duration = Duration::from_secs(1);

impl Task {
    /// Asks why the task does not run, for at most a second. It is `None` if the task runs or has ended.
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

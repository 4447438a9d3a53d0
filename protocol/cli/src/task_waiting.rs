//! Tells a person why the task that a command waits for does not run.

use crate::failure::{Failure, Status};
use crate::output::Output;
use futures_util::future::{Either, select};
use ringbolt_client::tasks::Task;
use ringbolt_client::{Client, Error};
use std::pin::pin;
use std::time::Duration;

/// Most tasks end sooner, and then cost no further request.
const FIRST_LOOK: Duration = Duration::from_secs(3);
const LATER_LOOKS: Duration = Duration::from_secs(10);

/// Awaits `work`, and meanwhile prints each new cause to standard error.
pub async fn explain_during<T>(
    task: &Task,
    client: &Client,
    out: Output,
    work: impl Future<Output = T>,
) -> T {
    match select(pin!(work), pin!(print_causes(task, client, out))).await {
        Either::Left((result, _)) => result,
        Either::Right(((), work)) => work.await,
    }
}

/// The failure of a wait whose time is up. `lack` says what the task has not done.
pub async fn timed_out(task: &Task, lack: &str) -> Failure {
    let cause = task.waits_for().await.ok().flatten().map(|cause| format!(": {cause}"));
    Status::Timeout.because(format!("task {} {lack}{}", task.id(), cause.unwrap_or_default()))
}

/// Ends if the status cannot be read, as for a user that may only call.
async fn print_causes(task: &Task, client: &Client, out: Output) {
    let mut last = None;
    client.sleep(FIRST_LOOK).await;
    loop {
        let pause = match task.waits_for().await {
            Ok(cause) => {
                let text = cause.as_ref().map(|own| own.text.clone());
                if let Some(cause) = cause.filter(|_| text != last) {
                    out.note(format!("Task {} is not running: {cause}", task.id()));
                }
                last = text;
                LATER_LOOKS
            }
            // The submission of a call may still be on its way.
            Err(Error::Api { code: 404, .. }) => FIRST_LOOK,
            Err(error) if error.is_transient() => FIRST_LOOK,
            Err(_) => return,
        };
        client.sleep(pause).await;
    }
}

/// False if the status cannot be read within a second.
pub async fn has_ended(task: &Task, client: &Client) -> bool {
    let status = client.timeout(Duration::from_secs(1), task.status()).await;
    matches!(status, Ok(Ok(status)) if status.state.is_final())
}

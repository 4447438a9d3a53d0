//! Tells a person why the task that a command waits for does not run.

use crate::output::Output;
use futures_util::future::{Either, select};
use ringbolt_client::tasks::{Task, WaitsFor};
use ringbolt_client::{Client, Error};
use std::pin::pin;
use std::time::Duration;

/// Most tasks end sooner, and then cost no further request.
const FIRST_LOOK: Duration = Duration::from_secs(3);
const LATER_LOOKS: Duration = Duration::from_secs(10);

pub fn describe(WaitsFor { text, until, .. }: &WaitsFor) -> String {
    let until = until.map(|time| format!(", until {}", humantime::format_rfc3339_seconds(time)));
    format!("{text}{}", until.unwrap_or_default())
}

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

/// Ends if the status cannot be read, as for a user that may only call.
async fn print_causes(task: &Task, client: &Client, out: Output) {
    let mut last = None;
    client.sleep(FIRST_LOOK).await;
    loop {
        match task.status().await {
            Ok(status) => {
                let cause = status.waits_for.as_ref().map(|own| own.text.clone());
                if let Some(own) = status.waits_for.filter(|_| cause != last) {
                    out.note(format!("Task {} is not running: {}", task.id(), describe(&own)));
                }
                last = cause;
            }
            Err(Error::TimedOut | Error::Disconnected(_)) => {}
            Err(_) => return,
        }
        client.sleep(LATER_LOOKS).await;
    }
}

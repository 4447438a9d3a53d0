//! Timeouts for requests that can take longer to send than to answer. A repeat would only queue behind such
//! a request, so its time counts from when it has reached the server.

use crate::api::RETRY_DELAY;
use crate::client::{Client, race};
use crate::error::Result;
use std::pin::pin;
use std::time::Duration;

const LARGE_BYTES: usize = 4096;

/// Waits for `time`, after up to `grace` in which a large payload is on its way.
pub async fn await_answer<T>(
    client: &Client,
    payload: &[u8],
    grace: Duration,
    time: Duration,
    request: impl Future<Output = Result<T>>,
) -> Result<T> {
    let mut request = pin!(request);
    if payload.len() >= LARGE_BYTES {
        let arrival = Box::pin(async {
            client.timeout(grace, await_arrival(client)).await.ok();
            None
        });
        if let Some(answer) = race(async { Some(request.as_mut().await) }, arrival).await {
            return answer;
        }
    }
    client.timeout(time, request).await?
}

/// Unlike a flush, this leaves the failures of the program's publishes for the program.
async fn await_arrival(client: &Client) -> Result<()> {
    // Most answers come sooner, and need no ping.
    client.sleep(RETRY_DELAY).await;
    let end = client.with_room(|session| Ok(session.start_settling())).await?;
    while !client.session(|session| session.check_open().map(|()| session.has_settled(end)))? {
        client.sleep(RETRY_DELAY).await;
    }
    Ok(())
}

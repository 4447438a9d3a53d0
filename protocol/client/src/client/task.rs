//! Runs a driver as a tokio task.

use super::driver::Driver;
use super::handle::Client;
use crate::error::Result;
use crate::io::local_error;
use crate::options::ConnectOptions;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::Instant;

/// Connects to one of these comma-separated [addresses](crate::Address) with the default options.
pub async fn connect(addresses: impl AsRef<str>) -> Result<Client> {
    ConnectOptions::new().connect(addresses).await
}

impl ConnectOptions {
    /// Connects, and runs the client's I/O in a task of the current tokio runtime.
    pub async fn connect(self, addresses: impl AsRef<str>) -> Result<Client> {
        let (client, driver) = self.open(addresses)?;
        #[allow(deprecated, reason = "the replacement is unsafe; a driver owns one descriptor for life")]
        tokio::spawn(run(AsyncFd::with_interest(driver, Interest::READABLE).map_err(local_error)?));
        client.connected().await?;
        Ok(client)
    }
}

async fn run(driver: AsyncFd<Driver>) {
    let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
    std::future::poll_fn(|context| {
        driver.get_ref().shared.with(|state| state.driver = Some(context.waker().clone()));
        // Readiness is edge-triggered, so it is cleared before the turn that consumes it.
        while let Poll::Ready(readiness) = driver.poll_read_ready(context) {
            let Ok(mut readiness) = readiness else { return Poll::Ready(()) };
            readiness.clear_ready();
        }
        let Some(time) = driver.get_ref().drive() else { return Poll::Ready(()) };
        if !time.is_zero() {
            timer.as_mut().reset(Instant::now() + time);
        }
        if time.is_zero() || timer.as_mut().poll(context).is_ready() {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    })
    .await;
}

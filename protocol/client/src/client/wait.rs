//! Running futures without a runtime.

use crate::options::after;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

/// Makes any operation blocking, as in `client.flush().wait()`. The client's driver must run on another
/// thread, as it does after [`connect_blocking`](crate::ConnectOptions::connect_blocking).
pub trait Wait: Future + Sized {
    fn wait(self) -> Self::Output {
        self.wait_timeout(Duration::MAX).expect("the timeout is over a century")
    }

    /// Cancels the operation and returns `None` if it takes longer.
    fn wait_timeout(self, timeout: Duration) -> Option<Self::Output> {
        thread_local!(static WAKER: Waker = Arc::new(Unpark(thread::current())).into());
        let (mut future, mut deadline) = (pin!(self), None);
        loop {
            let poll = WAKER.with(|waker| future.as_mut().poll(&mut Context::from_waker(waker)));
            if let Poll::Ready(value) = poll {
                return Some(value);
            }
            let now = Instant::now();
            thread::park_timeout(deadline.get_or_insert(after(now, timeout)).checked_duration_since(now)?);
        }
    }
}

impl<F: Future> Wait for F {}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// The result of whichever future finishes first, preferring `first`.
pub async fn race<T>(first: impl Future<Output = T>, second: impl Future<Output = T>) -> T {
    let (mut first, mut second) = (pin!(first), pin!(second));
    poll_fn(|context| match first.as_mut().poll(context) {
        Poll::Pending => second.as_mut().poll(context),
        ready => ready,
    })
    .await
}

pub async fn yield_now() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

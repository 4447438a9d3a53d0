//! Running futures without a runtime.

use crate::options::after;
use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Weak};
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
        let (mut future, mut deadline) = (pin!(self), None);
        WAKER.with(|(unpark, waker)| {
            loop {
                unpark.is_woken.store(false, SeqCst);
                POLLER.take();
                if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(waker)) {
                    return Some(value);
                }
                let now = Instant::now();
                let deadline = *deadline.get_or_insert(after(now, timeout));
                let left = deadline.checked_duration_since(now)?;
                match POLLER.take().and_then(|poller| poller.upgrade()) {
                    Some(poller) => poller.block(&unpark.is_woken, deadline),
                    None => thread::park_timeout(left),
                }
            }
        })
    }
}

impl<F: Future> Wait for F {}

thread_local! {
    static WAKER: (Arc<Unpark>, Waker) = {
        let unpark = Arc::new(Unpark { thread: thread::current(), is_woken: false.into() });
        (unpark.clone(), unpark.into())
    };
    /// Set while a future is polled, because `Wait` does not know which client the future belongs to.
    static POLLER: Cell<Option<Weak<dyn Poller>>> = const { Cell::new(None) };
}

/// Does a client's I/O on a thread that would otherwise park.
pub trait Poller: Send + Sync {
    /// Returns when the flag is set and the thread is unparked, at the deadline, or earlier.
    fn block(&self, is_woken: &AtomicBool, deadline: Instant);
}

/// Names the client that the future being polled waits for.
pub fn offer_poller(poller: &Weak<dyn Poller>) {
    POLLER.try_with(|offered| offered.set(Some(poller.clone()))).ok();
}

struct Unpark {
    thread: Thread,
    is_woken: AtomicBool,
}

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, SeqCst);
        self.thread.unpark();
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

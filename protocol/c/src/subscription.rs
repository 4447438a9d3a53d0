//! Subscribing and receiving.

use crate::client::Client;
use crate::message::{Message, export_message, export_messages};
use crate::pointers::{Text, export, required, timeout};
use crate::status::{Status, guard, guard_value, produce};
use ringbolt_bindings::{Received, Source};
use ringbolt_client::Result;
use std::mem::MaybeUninit;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::{Context, Poll, Wake, Waker};

/// How long a consumer waits for the server to confirm that a pull has ended.
const PULL_GRACE_MILLIS: i32 = 1000;

/// A source of messages: a subscription to a subject, a consumer, a reader, a watch or an agent.
/// It continues across reconnects.
pub struct Subscription {
    pub source: Source,
    pub client: Client,
}

impl Subscription {
    pub fn start<T: Into<Source>>(
        client: &Client,
        start: impl Future<Output = Result<T>>,
    ) -> Result<*mut Self> {
        Ok(export(Subscription { source: client.wait(start)?.into(), client: client.clone() }))
    }

    fn receive(&self, max: usize, millis: i32) -> Result<Vec<Received>> {
        let Subscription { source, client } = self;
        if source.is_consumer() && max > 0 && millis > 0 {
            client.wait_for(millis.saturating_add(PULL_GRACE_MILLIS), Box::pin(source.pull(timeout(millis)?)))
        } else {
            client.wait_for(millis, source.receive(max))
        }
    }
}

/// Subscribes and waits for the server's confirmation. `queue_group` is optional and may carry options, as in
/// "workers;ack". The optional `slow_consumer` is "disconnect", "drop-oldest", "drop-newest" or
/// "pause-publisher".
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_subscribe(
    client: Option<&Client>,
    pattern: Text,
    queue_group: Text,
    slow_consumer: Text,
    out_subscription: Option<&mut MaybeUninit<*mut Subscription>>,
) -> Status {
    produce(out_subscription, || {
        let client = required(client, "client")?;
        let (group, policy) =
            (queue_group.optional("queue_group")?, slow_consumer.optional("slow_consumer")?);
        let subscribe = ringbolt_bindings::subscription(pattern.get("pattern")?, group, policy)?;
        Subscription::start(client, client.inner.subscribe(subscribe))
    })
}

/// Waits for the next message. A timeout loses nothing.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_next(
    subscription: Option<&Subscription>,
    timeout_ms: i32,
    out_message: Option<&mut MaybeUninit<*mut Message>>,
) -> Status {
    produce(out_message, || {
        let subscription = required(subscription, "subscription")?;
        if subscription.source.is_consumer() {
            return Ok(export_message(subscription.receive(1, timeout_ms)?.remove(0)));
        }
        subscription.client.wait_for(timeout_ms, subscription.source.next()).map(export_message)
    })
}

/// Like ringbolt_next(), but also takes what a subscription to a subject has queued, up to `capacity`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_next_many(
    subscription: Option<&Subscription>,
    timeout_ms: i32,
    messages: *mut *mut Message,
    capacity: usize,
    out_count: Option<&mut MaybeUninit<usize>>,
) -> Status {
    let receive = || required(subscription, "subscription")?.receive(capacity, timeout_ms);
    // SAFETY: The array has this capacity.
    produce(out_count, || unsafe { export_messages(messages, capacity, receive) })
}

/// For event loops: takes a message that has already arrived, or succeeds with NULL. It does no I/O.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_try_next(
    subscription: Option<&Subscription>,
    out_message: Option<&mut MaybeUninit<*mut Message>>,
) -> Status {
    produce(out_message, || match poll_until_stalled(required(subscription, "subscription")?.source.next()) {
        Poll::Ready(message) => message.map(export_message),
        Poll::Pending => Ok(std::ptr::null_mut()),
    })
}

/// The number of a subscription to a subject in events, or 0.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_subscription_id(subscription: Option<&Subscription>) -> u32 {
    guard_value(|| Some(subscription?.source.subscriber().ok()?.id())).unwrap_or(0)
}

/// How many stored messages a consumer, reader or bucket watch has left, as the server last reported.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_pending(subscription: Option<&Subscription>) -> u64 {
    subscription.map_or(0, |subscription| subscription.source.pending())
}

/// Ends a subscription to a subject. It yields the messages in transit, and then RINGBOLT_CLOSED.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_unsubscribe(subscription: Option<&Subscription>) -> Status {
    guard(|| required(subscription, "subscription")?.source.subscriber().map(|inner| inner.unsubscribe()))
}

/// Ends the subscription and discards its unread messages.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_subscription_free(subscription: Option<Box<Subscription>>) {
    guard_value(|| drop(subscription));
}

/// Polls again while the future wakes itself, which no descriptor would report.
pub fn poll_until_stalled<F: Future>(future: F) -> Poll<F::Output> {
    struct Woken(AtomicBool);
    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, SeqCst);
        }
    }
    let (woken, mut future) = (Arc::new(Woken(false.into())), pin!(future));
    let waker = Waker::from(woken.clone());
    loop {
        let poll = future.as_mut().poll(&mut Context::from_waker(&waker));
        if poll.is_ready() || !woken.0.swap(false, SeqCst) {
            return poll;
        }
    }
}

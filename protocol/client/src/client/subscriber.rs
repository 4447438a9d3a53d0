//! Subscribing, and reading a subscription's messages.

use super::handle::Client;
use super::queue::Queue;
use super::shared::{State, Topic};
use super::wait::race;
use crate::error::{Error, Result};
use crate::headers::Headers;
use crate::message::{Message, Publish, Subscribe};
use ringbolt_protocol::headers::{GATHER, GATHERED};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

/// The waiter id of the `Stream` implementation. Those of futures start at 1.
const STREAM_WAITER: u64 = 0;

/// A subscription, which is restored after each reconnect. Dropping it unsubscribes.
#[derive(Debug)]
pub struct Subscriber {
    client: Client,
    id: u32,
}

impl Client {
    /// Returns once the subscription is active on the server.
    pub async fn subscribe(&self, subscribe: impl Into<Subscribe>) -> Result<Subscriber> {
        let subscribe = subscribe.into();
        let id = self.shared().change(|state| add_subscription(state, subscribe))?;
        let subscriber = Subscriber { client: self.clone(), id };
        let active = self.shared().until(subscriber.topic(), |state| match state.queues.get_mut(&id)? {
            queue if queue.is_active => Some(Ok(())),
            queue if queue.is_ended => std::iter::from_fn(|| queue.pop()).find_map(Result::err).map(Err),
            _ => None,
        });
        self.timeout(self.request_timeout(), active).await??;
        Ok(subscriber)
    }

    pub async fn queue_subscribe(
        &self,
        pattern: impl AsRef<str>,
        group: impl AsRef<str>,
    ) -> Result<Subscriber> {
        self.subscribe(Subscribe::new(pattern.as_ref()).queue_group(group.as_ref())).await
    }

    /// Subscribes and unsubscribes in one write. The subscriber gets what the server sends in between.
    pub(crate) fn subscribe_briefly(&self, subscribe: Subscribe) -> Result<Subscriber> {
        let id = self.shared().change(|state| {
            add_subscription(state, subscribe).inspect(|&id| state.link.session.unsubscribe(id))
        })?;
        Ok(Subscriber { client: self.clone(), id })
    }

    /// Sends a request and returns the first `count` replies, or as many as arrive in time.
    pub async fn gather(&self, publish: Publish<'_>, count: u32, timeout: Duration) -> Result<Vec<Message>> {
        publish.check_request()?;
        if count == 0 {
            return Err(Error::Invalid("the number of replies to gather must be greater than 0".into()));
        }
        let (inbox, mut headers) = (self.new_inbox(), Headers::from_bytes(publish.headers));
        headers.insert(GATHER, &count.to_string())?;
        let (subscriber, mut replies) = (self.subscribe(&inbox).await?, Vec::new());
        let collect = async {
            let request =
                self.start(|session| session.request(publish.headers(&headers).reply(&inbox))).await?;
            while replies.len() < count as usize {
                match race(subscriber.receive(), request.failure()).await? {
                    reply if reply.headers.get(GATHERED).is_some() => break,
                    reply if matches!(reply.headers.status(), Some((503, _))) => {
                        return Err(Error::of_unavailable(reply.headers.as_bytes()));
                    }
                    reply => replies.push(reply),
                }
            }
            Ok(())
        };
        match Box::pin(self.timeout(timeout, collect)).await.flatten() {
            Ok(()) | Err(Error::TimedOut) => Ok(replies),
            Err(error) => Err(error),
        }
    }
}

impl Subscriber {
    /// The next message, or `None` at the end. [`Error::SlowConsumer`] marks a gap; any other error is the
    /// reason why the subscription ended. Cancelling this future loses nothing.
    pub async fn next(&self) -> Option<Result<Message>> {
        unless_closed(self.receive().await)
    }

    /// Like `next`, but also takes the messages that are already queued, up to `max` in total.
    pub async fn next_many(&self, max: usize) -> Option<Result<Vec<Message>>> {
        let take = |state: &mut State| {
            Some(state.pop(self.id)?.map(|first| {
                let mut messages = vec![first];
                while messages.len() < max && state.queues[&self.id].has_message() {
                    messages.extend(state.pop(self.id).and_then(Result::ok));
                }
                messages
            }))
        };
        unless_closed(self.client.shared().until(self.topic(), take).await)
    }

    /// Takes a queued message without waiting. Fails with [`Error::Closed`] at the end.
    pub fn try_next(&self) -> Result<Option<Message>> {
        let take = |state: &mut State| match state.pop(self.id) {
            None if state.is_standing_by => {
                state.has_caller_polled = true;
                state.turn();
                state.pop(self.id)
            }
            item => item,
        };
        self.client.shared().with(take).transpose()
    }

    /// Ends the subscription. `next` still returns the messages that are queued or in transit.
    pub fn unsubscribe(&self) {
        self.client.shared().change(|state| state.link.session.unsubscribe(self.id));
    }

    pub fn id(&self) -> u32 {
        self.id
    }

    /// From now on, returns the most urgent message first, and none whose deadline has passed.
    pub(crate) fn rank_calls(&self) {
        self.client.shared().with(|state| state.queues.get_mut(&self.id).map(Queue::rank_calls));
    }

    /// Takes the next message if it has arrived and has a reply subject, as a consumer's deliveries do.
    pub(crate) fn take_request(&self) -> Option<Message> {
        self.client.shared().with(|state| {
            if state.queues.get(&self.id)?.has_request() { state.pop(self.id)?.ok() } else { None }
        })
    }

    pub(crate) async fn receive(&self) -> Result<Message> {
        self.client.shared().until(self.topic(), |state| state.pop(self.id)).await
    }

    fn topic(&self) -> Topic {
        Topic::Token(self.id.into())
    }
}

fn add_subscription(state: &mut State, subscribe: Subscribe) -> Result<u32> {
    let queue = Queue::new(state.link.session.options().receive_buffer_bytes);
    state.link.session.subscribe(subscribe).inspect(|&id| drop(state.queues.insert(id, queue)))
}

fn unless_closed<T>(item: Result<T>) -> Option<Result<T>> {
    (!matches!(item, Err(Error::Closed))).then_some(item)
}

impl futures_core::Stream for Subscriber {
    type Item = Result<Message>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.client.shared().with(|state| match state.pop(self.id) {
            Some(item) => Poll::Ready(unless_closed(item)),
            None => {
                state.waiters.insert((self.topic(), STREAM_WAITER), context.waker().clone());
                Poll::Pending
            }
        })
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.client.shared().change(|state| {
            state.link.session.unsubscribe(self.id);
            (state.queues.remove(&self.id), state.waiters.remove(&(self.topic(), STREAM_WAITER)))
        });
    }
}

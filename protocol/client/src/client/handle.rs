//! The client handle: publishing, requests and the connection's life.

use super::shared::{Shared, State, Topic};
use super::wait::{race, yield_now};
use crate::error::{Error, Result};
use crate::event::{Event, ServerInfo, Statistics};
use crate::headers::Headers;
use crate::message::{Ack, Message, Publish, nak_payload, term_payload};
use crate::options::after;
use crate::session::{Session, Token};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A handle to a connection that reconnects by itself. Clones share the connection, which closes when the
/// last clone and subscriber are dropped. Call [`flush`](Self::flush) or [`close`](Self::close) before the
/// program exits, or queued messages are lost.
#[derive(Clone)]
pub struct Client(Arc<Owner>);

struct Owner {
    shared: Arc<Shared>,
    request_timeout: Duration,
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.shared.change(|state| {
            state.link.write();
            state.link.session.close(Instant::now());
        });
    }
}

impl Client {
    pub(super) fn new(shared: Arc<Shared>, request_timeout: Duration) -> Client {
        Client(Arc::new(Owner { shared, request_timeout }))
    }

    /// Queues a message and returns its number, which identifies it in [events](Event).
    pub async fn publish(&self, subject: impl AsRef<str>, payload: impl AsRef<[u8]>) -> Result<u64> {
        self.send(Publish::new(subject.as_ref(), payload.as_ref())).await
    }

    pub async fn publish_with_headers(
        &self,
        subject: impl AsRef<str>,
        headers: &Headers,
        payload: impl AsRef<[u8]>,
    ) -> Result<u64> {
        self.send(Publish::new(subject.as_ref(), payload.as_ref()).headers(headers)).await
    }

    /// Publishes each payload in order. After an error, the earlier ones stay queued.
    pub async fn publish_batch(
        &self,
        subject: impl AsRef<str>,
        payloads: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<()> {
        for payload in payloads {
            self.send(Publish::new(subject.as_ref(), payload.as_ref())).await?;
        }
        Ok(())
    }

    /// Like `publish`, with options. It waits only for room in the send buffer. If there is no room and no
    /// server after the request timeout, it fails with [`Error::BufferFull`].
    pub async fn send(&self, publish: Publish<'_>) -> Result<u64> {
        loop {
            let attempt = |state: &mut State| {
                (!std::mem::take(&mut state.should_yield)).then(|| enqueue(state, publish))
            };
            match self.shared().change(attempt) {
                None => yield_now().await,
                Some(Err(Error::BufferFull)) => {
                    let room = Box::pin(self.timeout(self.request_timeout(), self.with_room(|_| Ok(()))));
                    if room.await.is_err() && !self.is_connected() {
                        return self.try_send(publish);
                    }
                }
                Some(result) => return result,
            }
        }
    }

    /// Like `send`, but fails with [`Error::BufferFull`] instead of waiting.
    pub fn try_send(&self, publish: Publish<'_>) -> Result<u64> {
        self.shared().change(|state| enqueue(state, publish))
    }

    /// Publishes the [response](crate::MessageRef::response) to a request.
    pub async fn respond(&self, request: &Message, payload: impl AsRef<[u8]>) -> Result<u64> {
        self.send(request.view().response(payload.as_ref())?).await
    }

    /// Answers a message from a consumer or an ack group.
    pub async fn ack(&self, message: &Message, ack: Ack) -> Result<()> {
        self.publish(message.view().ack_subject()?, ack.payload().as_bytes()).await.map(drop)
    }

    /// [`Ack::Nak`] with a reason. A dead letter has the first 200 characters of the last one.
    pub async fn nak(&self, message: &Message, delay: Option<Duration>, reason: &str) -> Result<()> {
        self.publish(message.view().ack_subject()?, nak_payload(delay, reason)).await.map(drop)
    }

    /// [`Ack::Term`] with a reason. The dead letter has its first 200 characters.
    pub async fn term(&self, message: &Message, reason: &str) -> Result<()> {
        self.publish(message.view().ack_subject()?, term_payload(reason)).await.map(drop)
    }

    /// Waits until the server has processed all publishes. Fails if a publish of any clone since the previous
    /// flush was refused or is uncertain.
    pub async fn flush(&self) -> Result<()> {
        let flush = async {
            let token = self.with_room(Session::flush).await?;
            Pending { client: self.clone(), token, is_flush: true }.answer().await.map(drop)
        };
        self.timeout(self.request_timeout(), flush).await?
    }

    /// Sends a request and waits for the first reply.
    pub async fn request(&self, subject: impl AsRef<str>, payload: impl AsRef<[u8]>) -> Result<Message> {
        self.send_request(Publish::new(subject.as_ref(), payload.as_ref()), self.request_timeout()).await
    }

    pub async fn send_request(&self, publish: Publish<'_>, timeout: Duration) -> Result<Message> {
        publish.check_request()?;
        let request = async { self.start(|session| session.request(publish)).await?.answer().await };
        let answer = Box::pin(self.timeout(timeout, request)).await?;
        Ok(answer.map_err(|error| error.naming(publish.subject))?.expect("only a reply completes a request"))
    }

    /// Waits until the client is connected, or fails with the reason why it gave up.
    pub async fn connected(&self) -> Result<()> {
        let check = |state: &mut State| {
            let result = state.link.session.check_open();
            (result.is_err() || state.link.session.is_connected()).then_some(result)
        };
        self.shared().until(Topic::Status, check).await
    }

    /// The next event, or `None` after [`Event::Closed`]. Each event goes to one caller.
    pub async fn next_event(&self) -> Option<Event> {
        let check = |state: &mut State| {
            let event = state.link.session.next_event();
            (event.is_some() || state.link.session.is_closed()).then_some(event)
        };
        self.shared().until(Topic::Event, check).await
    }

    pub fn try_next_event(&self) -> Option<Event> {
        self.session(Session::next_event)
    }

    /// Sleeps on the driver's timers. Returns early if the client closes.
    pub async fn sleep(&self, time: Duration) {
        let end = after(Instant::now(), time);
        let check =
            |state: &mut State| (Instant::now() >= end || state.link.session.is_closed()).then_some(());
        self.shared().until(Topic::Time(end), check).await;
    }

    /// Cancels a future after some time, or when the client closes.
    pub async fn timeout<T>(&self, time: Duration, future: impl Future<Output = T>) -> Result<T> {
        let timer = async {
            self.sleep(time).await;
            // The future's own result says more, and may have arrived since it was polled.
            yield_now().await;
            self.session(|session| session.check_open()).and(Err(Error::TimedOut))
        };
        race(async { Ok(future.await) }, timer).await
    }

    /// Ends all subscriptions, receives the messages in transit, and closes. Subscribers can still read them.
    /// A service that must answer them calls [`Subscriber::unsubscribe`](crate::Subscriber::unsubscribe),
    /// reads to the end, and then calls `close`.
    pub async fn drain(&self) -> Result<()> {
        self.shared().change(|state| state.queues.keys().for_each(|&id| state.link.session.unsubscribe(id)));
        self.close().await
    }

    /// Flushes and closes the connection for all clones.
    pub async fn close(&self) -> Result<()> {
        let flushed =
            if self.session(|session| session.has_unsettled()) { self.flush().await } else { Ok(()) };
        self.shared().change(|state| state.link.session.close(Instant::now()));
        self.shared().until(Topic::Status, |state| state.link.session.is_closed().then_some(())).await;
        self.session(Session::take_failure).and(flushed)
    }

    /// Closes the connection for all clones without waiting. Fails if a publish is unsent or unconfirmed.
    pub fn abort(&self) -> Result<()> {
        self.shared().change(|state| {
            state.link.write();
            state.link.abort();
            state.link.session.take_failure()
        })
    }

    /// A unique subject for replies.
    pub fn new_inbox(&self) -> String {
        self.session(Session::new_inbox)
    }

    pub fn is_connected(&self) -> bool {
        self.session(|session| session.is_connected())
    }

    /// The current or most recent server.
    pub fn server_info(&self) -> Option<ServerInfo> {
        self.session(|session| session.server_info().cloned())
    }

    pub fn statistics(&self) -> Statistics {
        self.session(|session| session.statistics())
    }

    pub fn request_timeout(&self) -> Duration {
        self.0.request_timeout
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.0.shared
    }

    pub(crate) fn session<T>(&self, action: impl FnOnce(&mut Session) -> T) -> T {
        self.shared().with(|state| action(&mut state.link.session))
    }

    /// Runs background work on the driver, until it ends or the driver is dropped.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) -> Result<()> {
        let mut work = Some(Box::pin(work));
        // Refused work is dropped after the lock is released, because it may own a client.
        self.shared().change(|state| {
            state.link.session.check_open()?;
            state.spawned.push(work.take().expect("it is taken once"));
            Ok(())
        })
    }

    /// Starts a request as soon as the send buffer has room.
    pub(crate) async fn start(&self, begin: impl FnMut(&mut Session) -> Result<Token>) -> Result<Pending> {
        let token = self.with_room(begin).await?;
        Ok(Pending { client: self.clone(), token, is_flush: false })
    }

    /// Sends a request for cleanup that the server would eventually do anyway, and ignores the result.
    pub(crate) fn request_and_forget(&self, subject: &str, payload: &[u8]) {
        self.shared().change(|state| {
            let session = &mut state.link.session;
            if session.is_connected()
                && let Ok(token) = session.request(Publish::new(subject, payload))
            {
                session.cancel(token);
            }
        });
    }

    pub(crate) async fn with_room<T>(&self, mut action: impl FnMut(&mut Session) -> Result<T>) -> Result<T> {
        let check = |state: &mut State| {
            if state.link.session.outbox().is_full() {
                return state.link.session.check_open().err().map(Err);
            }
            state.notify();
            let result = action(&mut state.link.session);
            state.write_if_polling();
            Some(result)
        };
        self.shared().until(Topic::Room, check).await
    }
}

/// Queues a message, and writes each time that another threshold's worth has built up.
fn enqueue(state: &mut State, publish: Publish<'_>) -> Result<u64> {
    let (threshold, outbox) = (state.link.write_threshold(), state.link.session.outbox());
    let before = outbox.buffered_bytes();
    let number = outbox.send(publish)?;
    let buffered = outbox.buffered_bytes();
    if buffered >= threshold && buffered / threshold > before / threshold {
        state.link.write();
        state.should_yield = true;
    }
    state.write_if_polling();
    Ok(number)
}

impl fmt::Debug for Client {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Client").field("server", &self.server_info()).finish_non_exhaustive()
    }
}

/// A request or flush in flight. Dropping it cancels the wait.
pub struct Pending {
    client: Client,
    token: Token,
    is_flush: bool,
}

impl Pending {
    pub async fn answer(&self) -> Result<Option<Message>> {
        self.client.shared().until(Topic::Token(self.token), |state| state.answers.remove(&self.token)).await
    }

    /// Waits until a request with its own reply subject is refused or its connection is lost.
    pub async fn failure<T>(&self) -> Result<T> {
        self.answer().await.and(Err(Error::Protocol("a reply arrived on the wrong subject".into())))
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.client.shared().with(|state| {
            state.link.session.cancel(self.token);
            if let Some(Err(error)) = state.answers.remove(&self.token)
                && self.is_flush
            {
                state.link.session.restore_failure(error);
            }
        });
    }
}

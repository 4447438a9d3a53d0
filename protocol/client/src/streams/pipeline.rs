//! Publishing to streams without waiting for each acknowledgement.

use super::manage::Streams;
use super::types::PublishAck;
use crate::api::parse_reply;
use crate::client::{Client, Pending};
use crate::error::{Error, Result};
use crate::message::Publish;
use crate::options::after;
use std::collections::VecDeque;
use std::time::Instant;

const WINDOW_MAX: usize = 1 << 16;

/// A publish that is on its way to a stream. Dropping it discards the outcome, but not the message.
#[must_use = "only the acknowledgement shows that the message is stored"]
pub struct PendingAck {
    client: Client,
    request: Pending,
    deadline: Instant,
    outcome: Option<Result<PublishAck>>,
}

/// Keeps a window of publishes in flight, so that they share round trips and disk syncs.
///
/// It never sends a message again, which would change the order. The messages after one that failed may
/// still be stored. Cancelling a future loses no outcome. End with [`flush`](Self::flush).
///
/// A reconnect leaves no gap: the messages that the old connection has not carried are refused. If any in
/// flight has failed, so are new ones, until `flush` or `next_ack` has returned the failures.
pub struct Pipeline {
    streams: Streams,
    window: usize,
    in_flight: VecDeque<PendingAck>,
    /// The connection of the messages that have no outcome yet, counted from 1.
    connection: u64,
    stored: u64,
    /// The first failure that a flush has seen and has yet to return.
    failure: Option<Error>,
    /// When the last acknowledgement was taken.
    progress_at: Instant,
}

impl Streams {
    /// Like [`send`](Self::send), but returns once the message is queued, and never sends it again.
    pub async fn start_publish(&self, publish: Publish<'_>) -> Result<PendingAck> {
        publish.check_request()?;
        let client = self.client.clone();
        let start = async {
            // A request in the send buffer could take effect long after its caller has given up.
            client.connected().await?;
            client.start(|session| session.request(publish)).await
        };
        let request = Box::pin(client.timeout(client.request_timeout(), start)).await??;
        Ok(PendingAck::new(client, request))
    }

    /// A pipeline with at most `window` unacknowledged messages.
    pub fn pipeline(&self, window: usize) -> Result<Pipeline> {
        if !(1..=WINDOW_MAX).contains(&window) {
            return Err(Error::Invalid(format!("the window must be from 1 to {WINDOW_MAX}, not {window}")));
        }
        Ok(Pipeline {
            streams: self.clone(),
            window,
            in_flight: VecDeque::new(),
            connection: 0,
            stored: 0,
            failure: None,
            progress_at: Instant::now(),
        })
    }
}

impl PendingAck {
    fn new(client: Client, request: Pending) -> PendingAck {
        let deadline = after(Instant::now(), client.request_timeout());
        PendingAck { client, request, deadline, outcome: None }
    }

    /// Waits until a stream has stored the message, for up to the request timeout since it was queued.
    /// The call can be cancelled and repeated.
    pub async fn ack(&mut self) -> Result<PublishAck> {
        if let Some(outcome) = &self.outcome {
            return outcome.clone();
        }
        let answer = self.client.timeout(self.deadline - Instant::now(), self.request.answer()).await?;
        let outcome = answer.and_then(|reply| parse_reply(&reply.expect("only a reply completes a request")));
        self.outcome.insert(outcome).clone()
    }
}

impl Pipeline {
    /// A window that suits small messages.
    pub const WINDOW: usize = 1024;

    /// Queues a message. If the window is full, it first waits for the oldest message and returns its
    /// failure. After any error, this message has not been sent.
    pub async fn publish(&mut self, subject: impl AsRef<str>, payload: impl AsRef<[u8]>) -> Result<()> {
        self.send(Publish::new(subject.as_ref(), payload.as_ref())).await
    }

    /// Like `publish`, with options.
    pub async fn send(&mut self, publish: Publish<'_>) -> Result<()> {
        if self.is_full() {
            self.next_ack().await.transpose()?;
        }
        publish.check_request()?;
        let client = self.streams.client.clone();
        let request = Box::pin(client.timeout(client.request_timeout(), self.start(publish))).await??;
        self.in_flight.push_back(PendingAck::new(client, request));
        Ok(())
    }

    /// Queues a request. It moves on to a new connection only if all messages in flight are stored.
    async fn start(&mut self, publish: Publish<'_>) -> Result<Pending> {
        let client = &self.streams.client;
        loop {
            match client.start(|session| session.request_on(self.connection, publish)).await {
                Err(Error::Disconnected(_)) => {}
                result => return result,
            }
            for earlier in &mut self.in_flight {
                earlier.ack().await.map_err(|_| Error::unsent())?;
            }
            client.connected().await?;
            self.connection = client.statistics().connects;
        }
    }

    /// The outcome of the oldest message in flight. To see every outcome, call this before a publish
    /// whenever the window [is full](Self::is_full), and at the end until it returns `None`.
    pub async fn next_ack(&mut self) -> Option<Result<PublishAck>> {
        let oldest = self.in_flight.front_mut()?;
        // On a slow link, a message may spend longer than the timeout behind the others.
        oldest.deadline = oldest.deadline.max(after(self.progress_at, oldest.client.request_timeout()));
        let outcome = oldest.ack().await;
        self.in_flight.pop_front();
        if outcome.is_ok() {
            self.stored += 1;
            self.progress_at = Instant::now();
        }
        Some(outcome)
    }

    /// Waits for all messages in flight, and returns the first failure among them.
    pub async fn flush(&mut self) -> Result<()> {
        while let Some(outcome) = self.next_ack().await {
            if let Err(error) = outcome {
                self.failure.get_or_insert(error);
            }
        }
        self.failure.take().map_or(Ok(()), Err)
    }

    pub fn is_full(&self) -> bool {
        self.in_flight.len() >= self.window
    }

    /// The messages whose outcome has not been taken.
    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// The acknowledgements taken so far, including those of duplicates.
    pub fn stored(&self) -> u64 {
        self.stored
    }
}

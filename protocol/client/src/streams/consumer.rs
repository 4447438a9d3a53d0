//! Pull consumers.

use super::manage::Streams;
use super::stored::StoredMessage;
use super::types::{ConsumerConfig, ConsumerInfo};
use crate::api::{ATTEMPT_TIME, RETRY_DELAY, check_status, to_json};
use crate::client::{Pending, Subscriber, race};
use crate::error::{Error, Result};
use crate::message::Publish;
use crate::options::after;
use serde_json::json;
use std::time::{Duration, Instant};

/// A longer wait is split into several pulls, so that a pull that was lost with its leader is noticed.
const PULL_TIME_MAX: Duration = Duration::from_secs(2);
const PULL_MESSAGES_MAX: usize = 4096;
/// How long `next_within` waits for the server to confirm that its pull has ended.
const EXPIRY_GRACE: Duration = Duration::from_secs(1);

/// A handle to a pull consumer. It continues across reconnects and elections, and cancelling its futures
/// loses no message. Acknowledge messages with [`Client::ack`](crate::Client::ack).
pub struct Consumer {
    streams: Streams,
    info: ConsumerInfo,
    inbox: String,
    subscriber: Subscriber,
    pull: Option<Pull>,
    pulls: u64,
    fetched: Vec<StoredMessage>,
    /// Limits the bytes of one pull, unless 0.
    pub(super) bytes_max: usize,
}

struct Pull {
    request: Pending,
    /// Unique, to tell its status from that of an earlier pull.
    reply: String,
    remaining: usize,
    expires: Instant,
}

impl Streams {
    /// Creates or updates a consumer.
    pub async fn create_consumer(&self, stream: &str, config: &ConsumerConfig) -> Result<Consumer> {
        self.bind(self.configure_consumer(stream, config, None).await?).await
    }

    pub async fn get_consumer(&self, stream: &str, consumer: &str) -> Result<Consumer> {
        self.bind(self.consumer_info(stream, consumer).await?).await
    }

    async fn bind(&self, info: ConsumerInfo) -> Result<Consumer> {
        let (streams, inbox) = (self.clone(), self.client.new_inbox());
        let subscriber = self.client.subscribe(format!("{inbox}.*")).await?;
        Ok(Consumer {
            streams,
            info,
            inbox,
            subscriber,
            pull: None,
            pulls: 0,
            fetched: Vec::new(),
            bytes_max: 0,
        })
    }
}

impl Consumer {
    /// Waits for one message. It does not prefetch, so workers share the messages fairly.
    ///
    /// After a cancellation, the pull stays open for up to 2 s and may take a message, which the next call
    /// returns. For a time limit, use [`next_within`](Self::next_within).
    pub async fn next(&mut self) -> Result<StoredMessage> {
        self.fetch(1, Duration::MAX).await?.pop().ok_or(Error::TimedOut)
    }

    /// Like `next`, but fails with [`Error::TimedOut`] after `wait` and leaves later messages to other
    /// workers. If the server does not answer, it takes a second longer.
    pub async fn next_within(&mut self, wait: Duration) -> Result<StoredMessage> {
        let client = self.streams.client.clone();
        match client.timeout(wait.saturating_add(EXPIRY_GRACE), Box::pin(self.fetch(1, wait))).await? {
            Err(error) if error.is_transient() => Err(Error::TimedOut),
            fetched => fetched?.pop().ok_or(Error::TimedOut),
        }
    }

    /// Returns `max` messages, or fewer after `wait`. With a zero wait, it returns those that are available.
    pub async fn fetch(&mut self, max: usize, wait: Duration) -> Result<Vec<StoredMessage>> {
        let deadline = after(Instant::now(), wait);
        // A cancelled call may have left a pull. Its messages still count, but its end does not.
        self.pull.take_if(|pull| pull.expires > deadline || pull.expires <= Instant::now());
        while self.fetched.len() < max {
            match self.step(max - self.fetched.len(), deadline - Instant::now()).await {
                Ok(Some(message)) => self.fetched.push(message),
                Ok(None) if Instant::now() >= deadline => break,
                Ok(None) => {}
                Err(error @ Error::SlowConsumer { .. }) => return Err(error),
                // A lasting error recurs in the next call.
                Err(_) if !self.fetched.is_empty() => break,
                Err(error) if error.is_transient() => self.recover(error, deadline).await?,
                Err(error) => return Err(error),
            }
        }
        Ok(self.fetched.drain(..max.min(self.fetched.len())).collect())
    }

    pub async fn info(&self) -> Result<ConsumerInfo> {
        self.streams.consumer_info(&self.info.stream_name, &self.info.name).await
    }

    /// The info from when this handle was created.
    pub fn cached_info(&self) -> &ConsumerInfo {
        &self.info
    }

    /// Decides whether to pull again. A deleted consumer looks like an unreachable one until it is looked up.
    async fn recover(&self, error: Error, deadline: Instant) -> Result<()> {
        let client = &self.streams.client;
        client.sleep(RETRY_DELAY).await;
        match Box::pin(client.timeout(ATTEMPT_TIME, self.info())).await.flatten() {
            Err(lasting) if !lasting.is_transient() => Err(lasting),
            _ if Instant::now() >= deadline => Err(error),
            _ => Ok(()),
        }
    }

    /// The next message, or `None` when a pull ends early. Sends a pull if none is open.
    pub(super) async fn step(&mut self, batch: usize, wait: Duration) -> Result<Option<StoredMessage>> {
        let result = self.receive(batch, wait).await;
        self.count(matches!(result, Ok(Some(_))));
        result
    }

    /// Like `step`, for a message that has arrived.
    pub(super) fn take_arrived(&mut self) -> Option<Result<StoredMessage>> {
        let result = StoredMessage::from_delivery(self.subscriber.take_request()?);
        self.count(result.is_ok());
        Some(result)
    }

    fn count(&mut self, is_message: bool) {
        self.pull.take_if(|pull| {
            pull.remaining -= 1;
            pull.remaining == 0 || !is_message
        });
    }

    async fn receive(&mut self, batch: usize, wait: Duration) -> Result<Option<StoredMessage>> {
        loop {
            let message = match (self.subscriber.try_next()?, &self.pull) {
                (Some(message), _) => message,
                (None, Some(pull)) => {
                    let next = race(self.subscriber.receive(), pull.request.failure());
                    self.streams.client.timeout(pull.expires - Instant::now() + ATTEMPT_TIME, next).await??
                }
                (None, None) => {
                    self.pulls += 1;
                    let send = self.streams.client.timeout(ATTEMPT_TIME, self.send_pull(batch, wait));
                    self.pull = Some(Box::pin(send).await??);
                    continue;
                }
            };
            let is_current = self.pull.as_ref().is_some_and(|pull| pull.reply == message.subject);
            match message.headers.status() {
                _ if message.reply.is_some() => return StoredMessage::from_delivery(message).map(Some),
                _ if !is_current => {}
                Some((404 | 408, _) | (409, "Batch Completed" | "Message Size Exceeds MaxBytes")) => {
                    return Ok(None);
                }
                Some((409, reason @ ("Leadership Change" | "Server Shutdown"))) => {
                    return Err(Error::Disconnected(reason.to_lowercase()));
                }
                _ => check_status(&message)?,
            }
        }
    }

    async fn send_pull(&self, batch: usize, wait: Duration) -> Result<Pull> {
        let limit = |name| self.info.config.extra.get(name)?.as_u64().filter(|&limit| limit > 0);
        let batch = batch.min(limit("max_batch").map_or(PULL_MESSAGES_MAX, |limit| limit as usize));
        let wait = wait.min(PULL_TIME_MAX).min(limit("max_expires").map_or(wait, Duration::from_nanos));
        let body = to_json(&json!({
            "batch": batch,
            "max_bytes": self.bytes_max,
            "expires": wait.as_nanos() as u64,
            "no_wait": wait.is_zero(),
        }))?;
        let operation = format!("CONSUMER.MSG.NEXT.{}.{}", self.info.stream_name, self.info.name);
        let subject = self.streams.api_subject(&operation);
        let (client, reply) = (&self.streams.client, format!("{}.{}", self.inbox, self.pulls));
        client.connected().await?;
        let request =
            client.start(|session| session.request(Publish::new(&subject, &body).reply(&reply))).await?;
        Ok(Pull { request, reply, remaining: batch, expires: Instant::now() + wait })
    }
}

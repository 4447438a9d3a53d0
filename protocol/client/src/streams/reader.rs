//! Reads a stream in order through a temporary consumer, which is replaced after any gap or failure.

use super::checkpoint::Checkpoint;
use super::consumer::Consumer;
use super::manage::Streams;
use super::stored::StoredMessage;
use super::types::{AckPolicy, ConsumerConfig, DeliverPolicy};
use crate::api::RETRY_DELAY;
use crate::error::{Error, Result};
use serde_json::Value;
use std::time::Duration;

/// Pulls grow with what has been read, so a long read needs few round trips and a short one wastes little.
const PREFETCH_MESSAGES_MIN: u64 = 512;
const PREFETCH_MESSAGES_MAX: u64 = 4096;
/// Room for a message's subjects, which count towards the size of a pull.
const OVERHEAD_BYTES: usize = 8 << 10;

/// Returns each message once and in order, across reconnects, restarts and elections. Messages need no
/// acknowledgement, and cancelling a future loses none.
pub struct Reader {
    streams: Streams,
    stream: String,
    /// Its start is the position of the reader.
    config: ConsumerConfig,
    consumer: Option<Consumer>,
    delivered: u64,
    pending: u64,
    /// The stream's creation time, which tells it from a later stream of the same name.
    created: Option<Value>,
    checkpoint: Option<Checkpoint>,
    /// Present until the last message of each subject has been returned, if the reader starts with those.
    listing: Option<Listing>,
}

/// An interrupted listing starts over, because resuming at a sequence would return superseded messages.
struct Listing {
    /// The stream's last sequence when the reader started. Every later message is a change.
    end: u64,
    /// The sequence of the last message returned.
    returned: u64,
    is_repeated: bool,
}

impl Streams {
    /// Reads a stream, or its messages that match a pattern.
    pub async fn read(&self, stream: &str, filter: Option<&str>, start: DeliverPolicy) -> Result<Reader> {
        self.reader(stream, filter, start, false).await
    }

    pub(crate) async fn reader(
        &self,
        stream: &str,
        filter: Option<&str>,
        deliver_policy: DeliverPolicy,
        headers_only: bool,
    ) -> Result<Reader> {
        let filter = filter.or((deliver_policy == DeliverPolicy::LastPerSubject).then_some(">"));
        let config = ConsumerConfig {
            filter_subject: filter.map(str::to_owned),
            deliver_policy,
            headers_only,
            ack_policy: AckPolicy::None,
            inactive_threshold: Duration::from_secs(60),
            mem_storage: true,
            num_replicas: 1,
            ..ConsumerConfig::default()
        };
        let mut info = self.stream_info(stream).await?;
        let created = info.extra.remove("created");
        let checkpoint = Checkpoint::at_end(&info).filter(|_| config.deliver_policy == DeliverPolicy::New);
        let listing = Listing { end: info.state.last_seq, returned: 0, is_repeated: false };
        let listing = (config.deliver_policy == DeliverPolicy::LastPerSubject).then_some(listing);
        let consumer = self.create_consumer(stream, &config).await?;
        let (streams, stream) = (self.clone(), stream.to_owned());
        let mut reader = Reader {
            streams,
            stream,
            config,
            consumer: None,
            delivered: 0,
            pending: 0,
            created,
            checkpoint,
            listing,
        };
        reader.adopt(consumer);
        Ok(reader)
    }
}

impl Reader {
    /// Waits for the next message. Fails only if the cause lasts, as when the stream is deleted. If the
    /// stream was created again or restored to an older state, one call fails with status 410, and the next
    /// reads it from its start.
    pub async fn next(&mut self) -> Result<StoredMessage> {
        if let Some(message) = self.take_arrived()? {
            return Ok(message);
        }
        loop {
            if let Some(message) = Box::pin(self.step(Duration::MAX)).await? {
                return Ok(message);
            }
        }
    }

    /// Like `next`, but returns `None` once the reader has caught up, and fails after the request timeout.
    pub async fn next_stored(&mut self) -> Result<Option<StoredMessage>> {
        if self.pending > 0
            && let Some(message) = self.take_arrived()?
        {
            return Ok(Some(message));
        }
        Box::pin(self.await_stored()).await
    }

    /// How many stored messages followed the last one returned, when the server sent it.
    pub fn pending(&self) -> u64 {
        self.pending
    }

    async fn await_stored(&mut self) -> Result<Option<StoredMessage>> {
        let client = self.streams.client.clone();
        let read = async {
            while self.pending > 0 {
                match self.step(Duration::ZERO).await? {
                    Some(message) => return Ok(Some(message)),
                    // The pending messages may have been removed.
                    None => match &self.consumer {
                        Some(own) if !own.info().await.is_ok_and(|info| info.num_pending > 0) => {
                            self.discard();
                        }
                        _ => {}
                    },
                }
            }
            Ok(None)
        };
        client.timeout(client.request_timeout(), read).await?
    }

    /// Most messages have arrived when they are wanted, and building the futures that could wait for them
    /// would cost more than the rest.
    fn take_arrived(&mut self) -> Result<Option<StoredMessage>> {
        match self.consumer.as_mut().and_then(Consumer::take_arrived).transpose()? {
            Some(message) if self.count(&message) => return Ok(self.advance(&message).then_some(message)),
            Some(_) => self.discard(),
            None => {}
        }
        Ok(None)
    }

    async fn step(&mut self, wait: Duration) -> Result<Option<StoredMessage>> {
        while let Some(message) = self.receive(wait).await? {
            if self.advance(&message) {
                return Ok(Some(message));
            } else if self.consumer.is_none() {
                break;
            }
        }
        Ok(None)
    }

    /// Counts a delivery, or returns false if there is a gap before it.
    fn count(&mut self, message: &StoredMessage) -> bool {
        let is_next = message.consumer_sequence == self.delivered + 1;
        if is_next {
            (self.delivered, self.pending) = (message.consumer_sequence, message.pending);
        }
        is_next
    }

    /// Moves the reader's position. Returns whether the caller should get the message.
    fn advance(&mut self, message: &StoredMessage) -> bool {
        let is_new = self.listing.as_ref().is_none_or(|listing| message.sequence > listing.returned);
        match &mut self.listing {
            // The repeated listing has only the last of the changes to each subject.
            &mut Some(Listing { end, is_repeated: true, .. }) if message.sequence > end => {
                self.pending = self.pending.saturating_add(1);
                self.resume_after(end);
                self.discard();
                return false;
            }
            Some(listing) if listing.is_repeated || message.sequence < listing.end && message.pending > 0 => {
                listing.returned = listing.returned.max(message.sequence);
            }
            _ => self.resume_after(message.sequence),
        }
        if is_new {
            self.checkpoint = Some(Checkpoint { sequence: message.sequence, time: message.time });
        }
        is_new
    }

    /// The consumer's next message, or `None` if a pull ended or the consumer is being replaced.
    async fn receive(&mut self, wait: Duration) -> Result<Option<StoredMessage>> {
        let batch = self.delivered.clamp(PREFETCH_MESSAGES_MIN, PREFETCH_MESSAGES_MAX) as usize;
        let result = match &mut self.consumer {
            Some(consumer) => consumer.step(batch, wait).await,
            None => Box::pin(self.replace()).await.map(|()| None),
        };
        match result {
            Ok(Some(message)) if self.count(&message) => return Ok(Some(message)),
            Ok(None) => return Ok(None),
            Ok(Some(_)) | Err(Error::SlowConsumer { .. }) => {}
            Err(Error::Api { code: 409, description, .. }) if description == "Consumer Deleted" => {}
            Err(error) if error.is_transient() => {}
            Err(error) => return Err(error),
        }
        self.discard();
        self.streams.client.sleep(RETRY_DELAY).await;
        Ok(None)
    }

    async fn replace(&mut self) -> Result<()> {
        let consumer = self.streams.create_consumer(&self.stream, &self.config).await?;
        // In this order, a consumer of a newer stream cannot go unnoticed.
        let mut info = self.streams.stream_info(&self.stream).await?;
        let created = info.extra.remove("created");
        let change = match self.checkpoint {
            _ if created != self.created => Some("deleted and created again"),
            Some(last) if last.is_lost(&self.streams, &info).await => Some("restored to an older state"),
            _ => None,
        };
        self.adopt(consumer);
        if let Some(change) = change {
            // A pending message makes `next_stored` look at the new stream.
            (self.created, self.checkpoint, self.pending) = (created, None, 1);
            self.resume_after(0);
            self.discard();
            let description = format!("stream {} was {change}", self.stream);
            return Err(Error::Api { code: 410, error_code: 0, description });
        }
        if let Some(listing) = &mut self.listing {
            listing.is_repeated = true;
        }
        Ok(())
    }

    fn adopt(&mut self, mut consumer: Consumer) {
        consumer.bytes_max = self.streams.client.session(|session| {
            let largest = session.server_info().map_or(0, |info| info.payload_bytes_max) + OVERHEAD_BYTES;
            largest.max(session.options().receive_buffer_bytes.min(1 << 30) / 4)
        });
        let info = consumer.cached_info();
        // These policies would choose a later start the next time.
        if matches!(self.config.deliver_policy, DeliverPolicy::New | DeliverPolicy::Last) {
            self.resume_after(info.delivered.stream_seq);
        }
        (self.delivered, self.pending, self.consumer) = (0, info.num_pending, Some(consumer));
    }

    fn resume_after(&mut self, sequence: u64) {
        self.listing = None;
        self.config.deliver_policy =
            DeliverPolicy::ByStartSequence { opt_start_seq: sequence.saturating_add(1) };
    }

    fn discard(&mut self) {
        if let Some(consumer) = self.consumer.take() {
            let operation = format!("CONSUMER.DELETE.{}.{}", self.stream, consumer.cached_info().name);
            self.streams.client.request_and_forget(&self.streams.api_subject(&operation), b"");
        }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.discard();
    }
}

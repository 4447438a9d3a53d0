//! Reads a stream in order through a temporary consumer, which is replaced after any gap or failure.

use super::consumer::Consumer;
use super::manage::Streams;
use super::stored::StoredMessage;
use super::types::{AckPolicy, ConsumerConfig, DeliverPolicy};
use crate::api::RETRY_DELAY;
use crate::error::{Error, Result};
use std::time::Duration;

const PREFETCH_MESSAGES: usize = 512;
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
        let (streams, stream) = (self.clone(), stream.to_owned());
        let mut reader = Reader { streams, stream, config, consumer: None, delivered: 0, pending: 0 };
        reader.create().await?;
        Ok(reader)
    }
}

impl Reader {
    /// Waits for the next message. Fails only if the cause lasts, as when the stream is deleted.
    pub async fn next(&mut self) -> Result<StoredMessage> {
        loop {
            if let Some(message) = self.step().await? {
                return Ok(message);
            }
        }
    }

    /// Like `next`, but returns `None` once the reader has caught up, and fails after the request timeout.
    pub async fn next_stored(&mut self) -> Result<Option<StoredMessage>> {
        let client = self.streams.client.clone();
        let read = async {
            while self.pending > 0 {
                match self.step().await? {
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
        Box::pin(client.timeout(client.request_timeout(), read)).await?
    }

    /// How many stored messages followed the last one returned, when the server sent it.
    pub fn pending(&self) -> u64 {
        self.pending
    }

    async fn step(&mut self) -> Result<Option<StoredMessage>> {
        let result = match &mut self.consumer {
            Some(consumer) => consumer.step(PREFETCH_MESSAGES, Duration::MAX).await,
            None => Box::pin(self.create()).await.map(|()| None),
        };
        match result {
            Ok(Some(message)) if message.consumer_sequence == self.delivered + 1 => {
                (self.delivered, self.pending) = (message.consumer_sequence, message.pending);
                self.resume_after(message.sequence);
                return Ok(Some(message));
            }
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

    async fn create(&mut self) -> Result<()> {
        let mut consumer = self.streams.create_consumer(&self.stream, &self.config).await?;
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
        Ok(())
    }

    fn resume_after(&mut self, sequence: u64) {
        self.config.deliver_policy =
            DeliverPolicy::ByStartSequence { opt_start_seq: sequence.saturating_add(1) };
    }

    fn discard(&mut self) {
        if let Some(consumer) = self.consumer.take() {
            let subject = format!("$JS.API.CONSUMER.DELETE.{}.{}", self.stream, consumer.cached_info().name);
            self.streams.client.request_and_forget(&subject, b"");
        }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.discard();
    }
}

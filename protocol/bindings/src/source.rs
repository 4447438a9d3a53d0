//! One interface to subscriptions, agents, consumers, readers and watches.

use crate::json;
use async_lock::Mutex;
use ringbolt_client::registry::{self, Agent};
use ringbolt_client::streams::{Consumer, ConsumerConfig, Reader, StoredMessage, Streams};
use ringbolt_client::{
    Bytes, Compression, Error, Headers, Message, Priority, Result, Subscriber, kv, objects, tasks,
};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant, SystemTime};

/// A message with its position in a stream, or zeros. For an entry of a bucket, the subject is the key and
/// the sequence is the revision.
pub struct Received {
    pub message: Message,
    pub sequence: u64,
    pub stored_nanos: u64,
    pub deliveries: u64,
    pub pending: u64,
    pub operation: kv::Operation,
}

impl Received {
    pub fn new(subject: String, payload: Bytes) -> Self {
        Self::from(Message {
            subscription: 0,
            subject,
            reply: None,
            headers: Headers::new(),
            payload,
            priority: Priority::Normal,
            compression: Compression::None,
            correlation_id: 0,
            timestamp_nanos: 0,
        })
    }

    pub fn deadline_nanos(&self) -> Option<u64> {
        self.message.deadline().map(unix_nanos)
    }
}

impl From<Message> for Received {
    fn from(message: Message) -> Self {
        let (operation, deliveries) = (kv::Operation::Put, message.deliveries());
        Self { message, sequence: 0, stored_nanos: 0, deliveries, pending: 0, operation }
    }
}

impl From<StoredMessage> for Received {
    fn from(StoredMessage { message, sequence, time, deliveries, pending, .. }: StoredMessage) -> Self {
        Self { sequence, stored_nanos: unix_nanos(time), deliveries, pending, ..message.into() }
    }
}

impl From<kv::Entry> for Received {
    fn from(kv::Entry { key, value, revision, created, operation, .. }: kv::Entry) -> Self {
        Self { sequence: revision, stored_nanos: unix_nanos(created), operation, ..Self::new(key, value) }
    }
}

pub fn unix_nanos(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos().try_into().unwrap_or(u64::MAX)
}

/// Anything that yields messages. Threads may share it, and cancelling its futures loses nothing.
pub struct Source(Kind);

enum Kind {
    Subscriber(Subscriber),
    Agent(Agent),
    Stored(Stored),
}

type Read = Pin<Box<dyn Future<Output = Result<Received>> + Send>>;

struct Stored {
    cursor: Arc<Mutex<Cursor>>,
    /// A read outlives the call that started it. Recovery takes several round trips, so a caller that polls
    /// with short timeouts would otherwise restart it forever.
    read: Mutex<Option<Read>>,
    pending: AtomicU64,
    is_consumer: bool,
}

enum Cursor {
    Consumer(Box<Consumer>),
    Reader(Box<Reader>),
    Watch(Box<kv::Watch>),
    Objects(Box<objects::Watch>),
    Task(Box<tasks::Watch>),
    Agents(Box<registry::Watch>),
}

impl Source {
    /// Starts a reader. `config` has the filter and the start, in the JSON of a consumer's configuration.
    pub async fn read(streams: &Streams, stream: &str, config: &str) -> Result<Self> {
        let mut config: ConsumerConfig = json::parse(config)?;
        let (filter, start) = (config.filter_subject.take(), std::mem::take(&mut config.deliver_policy));
        if config != ConsumerConfig::default() {
            let fields = "filter_subject, deliver_policy, opt_start_seq and opt_start_time";
            return Err(Error::Invalid(format!("a reader takes only {fields}")));
        }
        let reader = streams.read(stream, filter.as_deref(), start).await?;
        Ok(Self::stored(reader.pending(), Cursor::Reader(reader.into())))
    }

    /// Waits for one message, and adds those that a subscription has queued, up to `max` in total. Fails with
    /// [`Error::Closed`] at the end.
    pub async fn receive(&self, max: usize) -> Result<Vec<Received>> {
        check_count(max)?;
        match &self.0 {
            Kind::Stored(_) => Ok(vec![self.next().await?]),
            Kind::Subscriber(_) | Kind::Agent(_) => {
                let messages = self.subscriber()?.next_many(max).await.ok_or(Error::Closed)??;
                Ok(messages.into_iter().map(Received::from).collect())
            }
        }
    }

    /// Like `receive`, for one message.
    pub async fn next(&self) -> Result<Received> {
        match &self.0 {
            Kind::Stored(stored) => stored.next().await,
            Kind::Subscriber(_) | Kind::Agent(_) => {
                self.subscriber()?.next().await.ok_or(Error::Closed)?.map(Received::from)
            }
        }
    }

    /// Pulls `max` messages from a consumer, or as many as arrive within `wait`.
    pub async fn fetch(&self, max: usize, wait: Duration) -> Result<Vec<Received>> {
        check_count(max)?;
        let Kind::Stored(stored) = &self.0 else { return Err(needs("a consumer")) };
        let mut read = stored.read.lock().await;
        *read = None;
        let mut cursor = stored.cursor.lock().await;
        let Cursor::Consumer(consumer) = &mut *cursor else { return Err(needs("a consumer")) };
        let messages = consumer.fetch(max, wait).await?;
        if let Some(last) = messages.last() {
            stored.pending.store(last.pending, Relaxed);
        }
        Ok(messages.into_iter().map(Received::from).collect())
    }

    /// Waits for one message of a consumer, with a pull that ends after `wait`. Cancelling `receive` would
    /// leave its pull open, to take a message from the other workers. Concurrent calls take turns, so the
    /// caller still needs a time limit.
    pub async fn pull(&self, wait: Duration) -> Result<Vec<Received>> {
        let start = Instant::now();
        let Kind::Stored(stored) = &self.0 else { return Err(needs("a consumer")) };
        let mut read = stored.read.lock().await;
        *read = None;
        let mut cursor = stored.cursor.lock().await;
        let Cursor::Consumer(consumer) = &mut *cursor else { return Err(needs("a consumer")) };
        let message = consumer.next_within(wait.saturating_sub(start.elapsed())).await?;
        stored.pending.store(message.pending, Relaxed);
        Ok(vec![message.into()])
    }

    pub fn is_consumer(&self) -> bool {
        matches!(self.0, Kind::Stored(Stored { is_consumer: true, .. }))
    }

    /// The stored messages after the last one received, as the server last reported them.
    pub fn pending(&self) -> u64 {
        if let Kind::Stored(stored) = &self.0 { stored.pending.load(Relaxed) } else { 0 }
    }

    pub fn subscriber(&self) -> Result<&Subscriber> {
        match &self.0 {
            Kind::Subscriber(subscriber) => Ok(subscriber),
            Kind::Agent(agent) => Ok(agent.calls()),
            _ => Err(needs("a subscription to a subject")),
        }
    }

    pub fn agent(&self) -> Result<&Agent> {
        if let Kind::Agent(agent) = &self.0 { Ok(agent) } else { Err(needs("an agent")) }
    }

    fn stored(pending: u64, cursor: Cursor) -> Self {
        let is_consumer = matches!(cursor, Cursor::Consumer(_));
        let cursor = Arc::new(Mutex::new(cursor));
        Self(Kind::Stored(Stored { cursor, read: Mutex::new(None), pending: pending.into(), is_consumer }))
    }
}

impl Stored {
    async fn next(&self) -> Result<Received> {
        let (mut read, cursor) = (self.read.lock().await, self.cursor.clone());
        let start = || -> Read { Box::pin(async move { cursor.lock().await.next().await }) };
        let result = read.get_or_insert_with(start).await;
        *read = None;
        result.inspect(|received| self.pending.store(received.pending, Relaxed))
    }
}

impl Cursor {
    async fn next(&mut self) -> Result<Received> {
        match self {
            Cursor::Consumer(consumer) => consumer.next().await.map(Received::from),
            Cursor::Reader(reader) => reader.next().await.map(Received::from),
            Cursor::Watch(watch) => {
                watch.next().await.map(|entry| Received { pending: watch.pending(), ..entry.into() })
            }
            Cursor::Task(watch) => {
                let update = watch.next().await?.ok_or(Error::Closed)?;
                let received = match update.progress {
                    Some(report) => Received::new("progress".into(), report),
                    None => Received::new(update.state.to_string(), Bytes::new()),
                };
                Ok(Received { deliveries: update.attempt, ..received })
            }
            Cursor::Agents(watch) => {
                let change = watch.next().await?;
                Ok(Received::new(change.event.clone(), json::print(change)?.into()))
            }
            Cursor::Objects(watch) => {
                let info = watch.next().await?;
                let received = Received::new(info.name.clone(), json::print(info)?.into());
                Ok(Received { pending: watch.pending(), ..received })
            }
        }
    }
}

impl From<Subscriber> for Source {
    fn from(subscriber: Subscriber) -> Self {
        Self(Kind::Subscriber(subscriber))
    }
}

impl From<Agent> for Source {
    fn from(agent: Agent) -> Self {
        Self(Kind::Agent(agent))
    }
}

impl From<registry::Watch> for Source {
    fn from(watch: registry::Watch) -> Self {
        Self::stored(0, Cursor::Agents(watch.into()))
    }
}

impl From<Consumer> for Source {
    fn from(consumer: Consumer) -> Self {
        Self::stored(consumer.cached_info().num_pending, Cursor::Consumer(consumer.into()))
    }
}

impl From<kv::Watch> for Source {
    fn from(watch: kv::Watch) -> Self {
        Self::stored(watch.pending(), Cursor::Watch(watch.into()))
    }
}

impl From<objects::Watch> for Source {
    fn from(watch: objects::Watch) -> Self {
        Self::stored(watch.pending(), Cursor::Objects(watch.into()))
    }
}

impl From<tasks::Watch> for Source {
    fn from(watch: tasks::Watch) -> Self {
        Self::stored(0, Cursor::Task(watch.into()))
    }
}

fn needs(kind: &str) -> Error {
    Error::Invalid(format!("this operation needs {kind}"))
}

fn check_count(max: usize) -> Result<()> {
    if max == 0 {
        Err(Error::Invalid("the number of messages must be greater than 0".into()))
    } else {
        Ok(())
    }
}

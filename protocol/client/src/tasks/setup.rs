//! Creates and configures the stream of records and the queues.

use super::names::{self, Queue};
use crate::api::{Retry, to_json};
use crate::client::{Client, lock};
use crate::error::{Error, Result};
use crate::streams::{ConsumerConfig, Discard, StreamConfig};
use serde::de::IgnoredAny;
use serde_json::{Map, json};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const MAX_AGE: Duration = Duration::from_secs(14 * 86_400);
/// Half of this leaves the server time to notice a deadline before the task's records go.
const MAX_AGE_MIN: Duration = Duration::from_secs(10);
const CLUSTER_REPLICAS: usize = 3;
const REPLICAS_MAX: usize = 5;
/// How long a handle relies on what it has learned about the streams.
const CACHE_TIME: Duration = Duration::from_secs(10);

/// JetStream error codes.
const NO_PEERS: u32 = 10005;
const NAME_IN_USE: u32 = 10058;
pub(super) const NO_STREAM: u32 = 10059;
const NOT_CLUSTERED: u32 = 10074;
const NOT_ENABLED: u32 = 10076;

/// The settings that all tasks of an account share. `None` keeps the current value, or selects the default.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Config {
    /// On how many nodes tasks are stored. The default is 3 in a cluster, and otherwise 1.
    pub replicas: Option<usize>,
    /// How long states and results are kept, 14 days by default. A task expires after half of this at most.
    pub max_age: Option<Duration>,
}

/// The tasks of the client's account. Keep the handle: it remembers which queues exist.
#[derive(Clone, Debug)]
pub struct Tasks {
    pub(super) client: Client,
    known: Arc<Mutex<Option<Known>>>,
}

#[derive(Debug)]
struct Known {
    settings: Settings,
    since: Instant,
    groups: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub replicas: usize,
    /// The latest deadline. Were a job to outlast its final record, the task could end a second time.
    pub lifetime: Duration,
}

impl Client {
    pub fn tasks(&self) -> Tasks {
        Tasks { client: self.clone(), known: Arc::default() }
    }
}

impl Tasks {
    /// Creates or changes the storage of tasks, and returns its settings. Without this call, the first
    /// submitter or worker creates it with the defaults.
    pub async fn setup(&self, config: &Config) -> Result<Config> {
        if let Some(replicas) = config.replicas.filter(|count| !(1..=REPLICAS_MAX).contains(count)) {
            return Err(Error::Invalid(format!("replicas must be from 1 to {REPLICAS_MAX}, not {replicas}")));
        }
        if let Some(age) =
            config.max_age.filter(|age| *age < MAX_AGE_MIN || age.as_nanos() > i64::MAX as u128)
        {
            return Err(Error::Invalid(format!("max_age must be from 10 seconds to 292 years, not {age:?}")));
        }
        let (streams, found) = (self.client.streams(), self.find_or_create(config).await?);
        let num_replicas = config.replicas.unwrap_or(found.num_replicas);
        let max_age = config.max_age.unwrap_or(found.max_age);
        self.forget();
        // The queues go first, because a queue with too few replicas refuses new members.
        if config.replicas.is_some() {
            let is_queue = |name: &&String| name.starts_with(names::QUEUE_STREAMS);
            for name in streams.list::<String>("STREAM.NAMES").await?.iter().filter(is_queue) {
                let queue = streams.stream_info(name).await?.config;
                if queue.num_replicas != num_replicas {
                    streams.update_stream(&StreamConfig { num_replicas, ..queue }).await?;
                }
            }
        }
        if (num_replicas, max_age) != (found.num_replicas, found.max_age) {
            let duplicate_window = found.duplicate_window.min(max_age);
            streams.update_stream(&StreamConfig { num_replicas, max_age, duplicate_window, ..found }).await?;
        }
        Ok(Config { replicas: Some(num_replicas), max_age: Some(max_age) })
    }

    /// Makes sure that the stream of records exists.
    pub(super) async fn settings(&self) -> Result<Settings> {
        let cached = lock(&self.known).as_ref().map(|known| (known.settings, known.since));
        if let Some((settings, _)) = cached.filter(|(_, since)| since.elapsed() < CACHE_TIME) {
            return Ok(settings);
        }
        let config = self.find_or_create(&Config::default()).await?;
        let lifetime = if config.max_age.is_zero() { Duration::MAX } else { config.max_age / 2 };
        let settings = Settings { replicas: config.num_replicas.max(1), lifetime };
        let mut known = lock(&self.known);
        let groups = known.take().map(|known| known.groups).unwrap_or_default();
        *known = Some(Known { settings, since: Instant::now(), groups });
        Ok(settings)
    }

    /// Makes sure that a queue exists, without becoming one of its workers.
    pub(super) async fn declare(&self, queue: &Queue, settings: Settings) -> Result<()> {
        if lock(&self.known).as_ref().is_some_and(|known| known.groups.contains(&queue.group)) {
            return Ok(());
        }
        self.client.queue_subscribe(&queue.subject, queue.name(settings.replicas, ";declare")).await?;
        if let Some(known) = lock(&self.known).as_mut() {
            known.groups.insert(queue.group.clone());
        }
        Ok(())
    }

    /// Creates a queue or changes its limits. Returns its wait, and the group options that describe it,
    /// which a member repeats so that the server has no difference to report.
    pub(super) async fn configure(
        &self,
        queue: &Queue,
        attempts: Option<u32>,
        wait: Option<Duration>,
    ) -> Result<(Duration, String)> {
        self.forget();
        let settings = self.settings().await?;
        self.declare(queue, settings).await?;
        let (streams, stream) = (self.client.streams(), queue.stream());
        let found = streams.consumer_info(&stream, names::CONSUMER).await?.config;
        let config = ConsumerConfig {
            ack_wait: wait.unwrap_or(found.ack_wait),
            max_deliver: attempts.map_or(found.max_deliver, i64::from),
            ..found.clone()
        };
        if config != found {
            let subject = format!("$JS.API.CONSUMER.CREATE.{stream}.{}", names::CONSUMER);
            let body = to_json(&json!({ "stream_name": stream, "config": config, "action": "update" }))?;
            self.client.call_json::<IgnoredAny>(&subject, &body, Retry::Write).await?;
        }
        let pending = streams.stream_info(&stream).await?.config.max_msgs;
        let wait_millis = i64::try_from(config.ack_wait.as_millis()).unwrap_or(i64::MAX);
        let mut options = String::new();
        // The JetStream API accepts values that no group option can express.
        for (name, value, most, unit) in [
            ("wait", wait_millis, 86_400_000, "ms"),
            ("max", config.max_deliver, u16::MAX.into(), ""),
            ("pending", pending, 1 << 20, ""),
        ] {
            if (1..=most).contains(&value) {
                options += &format!(";{name}={value}{unit}");
            }
        }
        Ok((config.ack_wait, queue.name(settings.replicas, &options)))
    }

    pub(super) fn forget(&self) {
        *lock(&self.known) = None;
    }

    pub(super) fn check_streams(&self) -> Result<()> {
        if self.client.server_info().is_some_and(|server| !server.streams) {
            let description = "tasks need streams: start the server with --streams-directory".into();
            return Err(Error::Api { code: 503, error_code: NOT_ENABLED, description });
        }
        Ok(())
    }

    async fn find_or_create(&self, wanted: &Config) -> Result<StreamConfig> {
        self.check_streams()?;
        let streams = self.client.streams();
        let config = match streams.stream_info(names::STREAM).await {
            Err(Error::Api { error_code: NO_STREAM, .. }) => self.create(wanted).await?,
            found => found?.config,
        };
        let keeps_first = config.max_msgs_per_subject == 1
            && config.extra.get("discard_new_per_subject").is_some_and(|value| value == true);
        if !keeps_first || config.subjects != [names::RECORDS] {
            let description = format!(
                "stream {} exists, but does not keep the first message of each subject in {}",
                names::STREAM,
                names::RECORDS
            );
            return Err(Error::Api { code: 400, error_code: NAME_IN_USE, description });
        }
        Ok(config)
    }

    async fn create(&self, wanted: &Config) -> Result<StreamConfig> {
        let republish = json!({ "src": names::RECORDS, "dest": names::EVENTS, "headers_only": true });
        let extra = [("discard_new_per_subject".into(), true.into()), ("republish".into(), republish)];
        let mut config = StreamConfig {
            name: names::STREAM.into(),
            subjects: vec![names::RECORDS.into()],
            max_msgs_per_subject: 1,
            discard: Discard::New,
            max_age: wanted.max_age.unwrap_or(MAX_AGE),
            num_replicas: wanted.replicas.unwrap_or(CLUSTER_REPLICAS),
            extra: Map::from_iter(extra),
            ..StreamConfig::default()
        };
        let streams = self.client.streams();
        let mut created = streams.create_stream(&config).await;
        if wanted.replicas.is_none() && matches!(created, Err(Error::Api { error_code: NOT_CLUSTERED, .. })) {
            config.num_replicas = 1;
            created = streams.create_stream(&config).await;
        }
        match created {
            Err(Error::Api { error_code: NAME_IN_USE, .. }) => {
                Ok(streams.stream_info(names::STREAM).await?.config)
            }
            Err(Error::Api { code, error_code: NO_PEERS, description }) => {
                let description = format!("{description}; `ringbolt task setup --replicas N` chooses fewer");
                Err(Error::Api { code, error_code: NO_PEERS, description })
            }
            created => Ok(created?.config),
        }
    }
}

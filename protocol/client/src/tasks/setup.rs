//! The handle to an account's tasks, and the settings of their storage.

use super::names;
use super::released::cache::Cache;
use super::released::needs_upgrade;
use crate::api::parse_body;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::streams::{Discard, StreamConfig};
use serde_json::{Map, Value, json};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const MAX_AGE: Duration = Duration::from_secs(14 * 86_400);
/// Half of this leaves the server time to notice a deadline before the task's records go.
const MAX_AGE_MIN: Duration = Duration::from_secs(10);
const CLUSTER_REPLICAS: usize = 3;
const REPLICAS_MAX: usize = 5;
/// The defaults with which the server creates the stream of output.
const OUTPUT_MAX_AGE: Duration = Duration::from_secs(3 * 86_400);
const OUTPUT_MAX_BYTES: i64 = 1 << 30;
const OUTPUT_QUOTA_PARTS: i64 = 8;

/// JetStream error codes.
const NO_PEERS: u32 = 10005;
const NO_STORAGE: u32 = 10047;
const NAME_IN_USE: u32 = 10058;
pub(super) const NO_STREAM: u32 = 10059;
const NOT_CLUSTERED: u32 = 10074;
pub(super) const NOT_ENABLED: u32 = 10076;

/// The settings that all tasks of an account share. `None` keeps the current value, or selects the default.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Config {
    /// On how many nodes tasks are stored. The default is 3 in a cluster, and otherwise 1.
    pub replicas: Option<usize>,
    /// How long states and results are kept, 14 days by default. Half of this is the default deadline.
    pub max_age: Option<Duration>,
}

/// How the output of an account's tasks is stored. `None` keeps the current value.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[must_use]
pub struct OutputConfig {
    pub replicas: Option<usize>,
    pub max_age: Option<Duration>,
    /// The size of all output together.
    pub max_bytes: Option<u64>,
}

impl OutputConfig {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn replicas(self, replicas: usize) -> Self {
        Self { replicas: Some(replicas), ..self }
    }

    pub fn max_age(self, max_age: Duration) -> Self {
        Self { max_age: Some(max_age), ..self }
    }

    pub fn max_bytes(self, max_bytes: u64) -> Self {
        Self { max_bytes: Some(max_bytes), ..self }
    }

    fn apply(&self, stream: StreamConfig) -> StreamConfig {
        let max_age = self.max_age.unwrap_or(stream.max_age);
        StreamConfig {
            num_replicas: self.replicas.unwrap_or(stream.num_replicas),
            max_age,
            duplicate_window: stream.duplicate_window.min(max_age),
            max_bytes: self.max_bytes.map_or(stream.max_bytes, |bytes| bytes.try_into().unwrap_or(i64::MAX)),
            ..stream
        }
    }
}

impl Config {
    fn check(&self) -> Result<()> {
        if let Some(replicas) = self.replicas.filter(|count| !(1..=REPLICAS_MAX).contains(count)) {
            return Err(Error::Invalid(format!("replicas must be from 1 to {REPLICAS_MAX}, not {replicas}")));
        }
        if let Some(age) = self.max_age.filter(|age| *age < MAX_AGE_MIN || age.as_nanos() > i64::MAX as u128)
        {
            return Err(Error::Invalid(format!("max_age must be from 10 seconds to 292 years, not {age:?}")));
        }
        Ok(())
    }
}

/// The tasks of the client's account. Keep the handle: it remembers what the servers support.
#[derive(Clone, Debug)]
pub struct Tasks {
    pub(super) client: Client,
    /// A server has answered a request about tasks.
    pub(super) was_answered: Arc<AtomicBool>,
    pub(super) released: Arc<Mutex<Cache>>,
}

impl Client {
    pub fn tasks(&self) -> Tasks {
        Tasks { client: self.clone(), was_answered: Arc::default(), released: Arc::default() }
    }
}

impl Tasks {
    /// Creates or changes the storage of tasks, and returns its settings. Without this call, the first
    /// submitter or worker creates it with the defaults.
    pub async fn setup(&self, config: &Config) -> Result<Config> {
        config.check()?;
        let (streams, found) = (self.client.streams(), self.find_or_create(config).await?);
        let num_replicas = config.replicas.unwrap_or(found.num_replicas);
        let max_age = config.max_age.unwrap_or(found.max_age);
        self.forget();
        // The queues go first, because a queue with too few replicas refuses new members.
        if config.replicas.is_some() {
            let follows = |name: &&String| {
                name.starts_with(names::QUEUE_STREAMS)
                    || [names::OUTPUT_STREAM, names::SCHEDULES_STREAM].contains(&name.as_str())
            };
            for name in streams.list::<String>("STREAM.NAMES").await?.iter().filter(follows) {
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

    /// Like `setup`, for the stored output.
    pub async fn setup_output(&self, config: &OutputConfig) -> Result<OutputConfig> {
        Config { replicas: config.replicas, max_age: config.max_age }.check()?;
        self.check_streams()?;
        if self.has_older_server() {
            return Err(needs_upgrade("stored output"));
        }
        let streams = self.client.streams();
        let found = match streams.stream_info(names::OUTPUT_STREAM).await {
            Err(Error::Api { error_code: NO_STREAM, .. }) => self.create_output(config).await?,
            found => found?.config,
        };
        if found.subjects != [names::OUTPUT] {
            let description = format!("stream {} exists, but does not store {}", found.name, names::OUTPUT);
            return Err(Error::Api { code: 400, error_code: NAME_IN_USE, description });
        }
        let wanted = config.apply(found.clone());
        let stored = if wanted == found { found } else { streams.update_stream(&wanted).await?.config };
        Ok(OutputConfig {
            replicas: Some(stored.num_replicas),
            max_age: Some(stored.max_age),
            max_bytes: u64::try_from(stored.max_bytes).ok().filter(|&bytes| bytes > 0),
        })
    }

    async fn create_output(&self, wanted: &OutputConfig) -> Result<StreamConfig> {
        let account: Value = parse_body(&self.client.request("$JS.API.INFO", "").await?.payload)?;
        let quota = account["limits"]["max_storage"].as_i64().filter(|&bytes| bytes > 0);
        let config = wanted.apply(StreamConfig {
            name: names::OUTPUT_STREAM.into(),
            subjects: vec![names::OUTPUT.into()],
            max_age: OUTPUT_MAX_AGE,
            max_bytes: OUTPUT_MAX_BYTES.min(quota.unwrap_or(i64::MAX) / OUTPUT_QUOTA_PARTS),
            num_replicas: self.find_or_create(&Config::default()).await?.num_replicas,
            ..StreamConfig::default()
        });
        let streams = self.client.streams();
        match streams.create_stream(&config).await {
            Err(Error::Api { error_code: NAME_IN_USE, .. }) => {
                Ok(streams.stream_info(&config.name).await?.config)
            }
            Err(Error::Api { code, error_code: NO_STORAGE, description }) => {
                let description =
                    format!("{description}; choose less than {} bytes of output", config.max_bytes);
                Err(Error::Api { code, error_code: NO_STORAGE, description })
            }
            created => Ok(created?.config),
        }
    }

    pub(super) fn check_streams(&self) -> Result<()> {
        if self.client.server_info().is_some_and(|server| !server.streams) {
            return Err(needs_streams());
        }
        Ok(())
    }

    pub(super) async fn find_or_create(&self, wanted: &Config) -> Result<StreamConfig> {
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

pub(super) fn needs_streams() -> Error {
    let description = "tasks need streams: start the server with --streams-directory".into();
    Error::Api { code: 503, error_code: NOT_ENABLED, description }
}

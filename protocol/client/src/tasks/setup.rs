//! The handle to an account's tasks, and the settings of their storage.

use super::names;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::streams::{Discard, StreamConfig};
use serde_json::{Map, json};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

const MAX_AGE: Duration = Duration::from_secs(14 * 86_400);
/// Half of this leaves the server time to notice a deadline before the task's records go.
const MAX_AGE_MIN: Duration = Duration::from_secs(10);
const CLUSTER_REPLICAS: usize = 3;
const REPLICAS_MAX: usize = 5;

/// JetStream error codes.
const NO_PEERS: u32 = 10005;
pub(super) const NO_STORAGE: u32 = 10047;
pub(super) const NAME_IN_USE: u32 = 10058;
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

impl Config {
    pub(super) fn check(&self) -> Result<()> {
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

/// The tasks of the client's account.
#[derive(Clone, Debug)]
pub struct Tasks {
    pub(super) client: Client,
    /// A server has answered a request about tasks.
    pub(super) was_answered: Arc<AtomicBool>,
}

impl Client {
    pub fn tasks(&self) -> Tasks {
        Tasks { client: self.clone(), was_answered: Arc::default() }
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
        // The queues go first, because a queue with too few replicas refuses new members.
        if config.replicas.is_some() {
            let follows = |name: &&String| {
                name.starts_with(names::QUEUES)
                    || [names::OUTPUT_STREAM, names::SCHEDULE_STREAM].contains(&name.as_str())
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
        if !keeps_first || config.subjects != [names::RECORD_PATTERN] {
            let description = format!(
                "stream {} exists, but does not keep the first message of each subject in {}",
                names::STREAM,
                names::RECORD_PATTERN
            );
            return Err(Error::Api { code: 400, error_code: NAME_IN_USE, description });
        }
        Ok(config)
    }

    async fn create(&self, wanted: &Config) -> Result<StreamConfig> {
        let republish =
            json!({ "src": names::RECORD_PATTERN, "dest": names::EVENT_PATTERN, "headers_only": true });
        let extra = [("discard_new_per_subject".into(), true.into()), ("republish".into(), republish)];
        let mut config = StreamConfig {
            name: names::STREAM.into(),
            subjects: vec![names::RECORD_PATTERN.into()],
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
    let description =
        "tasks need streams: start the server with --streams-directory, or restore its link to the hub"
            .into();
    Error::Api { code: 503, error_code: NOT_ENABLED, description }
}

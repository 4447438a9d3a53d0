//! The settings of the stream that stores the output of tasks.

use super::names;
use super::setup::{Config, NAME_IN_USE, NO_STORAGE, NO_STREAM, Tasks};
use crate::api::parse_body;
use crate::error::{Error, Result};
use crate::streams::StreamConfig;
use serde_json::Value;
use std::time::Duration;

/// The defaults with which the server creates the stream of output.
const OUTPUT_MAX_AGE: Duration = Duration::from_secs(3 * 86_400);
const OUTPUT_MAX_BYTES: i64 = 1 << 30;
const OUTPUT_QUOTA_PARTS: i64 = 8;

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

impl Tasks {
    /// Like `setup`, for the stored output.
    pub async fn setup_output(&self, config: &OutputConfig) -> Result<OutputConfig> {
        Config { replicas: config.replicas, max_age: config.max_age }.check()?;
        self.check_streams()?;
        let streams = self.client.streams();
        let found = match streams.stream_info(names::OUTPUT_STREAM).await {
            Err(Error::Api { error_code: NO_STREAM, .. }) => self.create_output(config).await?,
            found => found?.config,
        };
        if found.subjects != [names::OUTPUT_PATTERN] {
            let description =
                format!("stream {} exists, but does not store {}", found.name, names::OUTPUT_PATTERN);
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
            subjects: vec![names::OUTPUT_PATTERN.into()],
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
}

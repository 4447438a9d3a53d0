//! Managing consumers without reading from them.

use super::manage::Streams;
use super::types::{ConsumerConfig, ConsumerInfo};
use crate::api::token;
use crate::error::{Error, Result};
use crate::message::format_time;
use crate::session::Session;
use ringbolt_protocol::subject::Subject;
use serde::de::IgnoredAny;
use serde_json::json;
use std::time::SystemTime;

impl Streams {
    /// Creates a consumer. Fails if it exists with another configuration.
    pub async fn add_consumer(&self, stream: &str, config: &ConsumerConfig) -> Result<ConsumerInfo> {
        self.configure_consumer(stream, config, Some("create")).await
    }

    /// Replaces the configuration of a consumer. Fails if it does not exist.
    pub async fn update_consumer(&self, stream: &str, config: &ConsumerConfig) -> Result<ConsumerInfo> {
        if config.name.is_none() && config.durable_name.is_none() {
            return Err(Error::Invalid("the consumer to update needs a name or a durable_name".into()));
        }
        self.configure_consumer(stream, config, Some("update")).await
    }

    pub async fn consumer_info(&self, stream: &str, consumer: &str) -> Result<ConsumerInfo> {
        self.query(&format!("CONSUMER.INFO.{}", consumer_path(stream, consumer)?), &()).await
    }

    pub async fn list_consumers(&self, stream: &str) -> Result<Vec<ConsumerInfo>> {
        self.list(&format!("CONSUMER.LIST.{}", token("stream", stream)?)).await
    }

    pub async fn delete_consumer(&self, stream: &str, consumer: &str) -> Result<()> {
        let operation = format!("CONSUMER.DELETE.{}", consumer_path(stream, consumer)?);
        self.api::<IgnoredAny>(&operation, &()).await.map(drop)
    }

    /// Stops deliveries until a time.
    pub async fn pause_consumer(&self, stream: &str, consumer: &str, until: SystemTime) -> Result<()> {
        let operation = format!("CONSUMER.PAUSE.{}", consumer_path(stream, consumer)?);
        let body = json!({ "pause_until": format_time(until)? });
        self.idempotent::<IgnoredAny>(&operation, &body).await.map(drop)
    }

    pub async fn resume_consumer(&self, stream: &str, consumer: &str) -> Result<()> {
        let operation = format!("CONSUMER.PAUSE.{}", consumer_path(stream, consumer)?);
        self.idempotent::<IgnoredAny>(&operation, &()).await.map(drop)
    }

    /// Forgets all deliveries, and continues at a sequence or else at the first unacknowledged message.
    pub async fn reset_consumer(&self, stream: &str, consumer: &str, sequence: Option<u64>) -> Result<()> {
        let operation = format!("CONSUMER.RESET.{}", consumer_path(stream, consumer)?);
        let body = sequence.map(|sequence| json!({ "seq": sequence }));
        self.api::<IgnoredAny>(&operation, &body).await.map(drop)
    }

    /// Lets the server pin another client of a priority group.
    pub async fn unpin_consumer(&self, stream: &str, consumer: &str, group: &str) -> Result<()> {
        let operation = format!("CONSUMER.UNPIN.{}", consumer_path(stream, consumer)?);
        self.api::<IgnoredAny>(&operation, &json!({ "group": group })).await.map(drop)
    }

    /// Without an action, this creates or updates the consumer.
    pub(super) async fn configure_consumer(
        &self,
        stream: &str,
        config: &ConsumerConfig,
        action: Option<&str>,
    ) -> Result<ConsumerInfo> {
        let name = config.name.clone().or(config.durable_name.clone());
        let name = name.unwrap_or_else(|| self.client.session(Session::unique_name));
        let mut operation = format!("CONSUMER.CREATE.{}", consumer_path(stream, &name)?);
        // Permissions can restrict a filter that is part of the subject, but a subject has no wildcards.
        if let Some(filter) = &config.filter_subject
            && Subject::new(self.api_subject(&format!("{operation}.{filter}")).as_bytes()).is_ok()
        {
            operation = format!("{operation}.{filter}");
        }
        let config = ConsumerConfig { name: Some(name), ..config.clone() };
        let config = serde_json::to_value(config).map_err(|error| Error::Invalid(error.to_string()))?;
        let mut body = json!({ "stream_name": stream, "config": config });
        if let Some(action) = action {
            body["action"] = action.into();
        }
        self.idempotent(&operation, &body).await
    }
}

fn consumer_path(stream: &str, consumer: &str) -> Result<String> {
    Ok(format!("{}.{}", token("stream", stream)?, token("consumer", consumer)?))
}

//! Creates and configures queues through subscriptions and the JetStream API.

use super::cache::{Known, Settings};
use crate::api::{Retry, to_json};
use crate::client::lock;
use crate::error::Result;
use crate::streams::ConsumerConfig;
use crate::tasks::names::{self, KEY, Queue};
use crate::tasks::{Config, Tasks};
use serde::de::IgnoredAny;
use serde_json::json;
use std::time::{Duration, Instant};

/// How long a handle relies on what it has learned about the streams.
const CACHE_TIME: Duration = Duration::from_secs(10);

impl Queue {
    pub fn stream(&self) -> String {
        format!("GROUP_{}", self.group)
    }

    /// The queue name of a subscription. `options` is empty or starts with `;`.
    pub fn name(&self, replicas: usize, options: &str) -> String {
        format!("{};ack;durable;ordered=header:{KEY};prefetch=1;replicas={replicas}{options}", self.group)
    }
}

impl Tasks {
    /// Makes sure that the stream of records exists.
    pub(super) async fn settings(&self) -> Result<Settings> {
        let cached = lock(&self.released).known.as_ref().map(|known| (known.settings, known.since));
        if let Some((settings, _)) = cached.filter(|(_, since)| since.elapsed() < CACHE_TIME) {
            return Ok(settings);
        }
        let config = self.find_or_create(&Config::default()).await?;
        let lifetime = if config.max_age.is_zero() { Duration::MAX } else { config.max_age / 2 };
        let settings = Settings { replicas: config.num_replicas.max(1), lifetime };
        let known = &mut lock(&self.released).known;
        let groups = known.take().map(|known| known.groups).unwrap_or_default();
        *known = Some(Known { settings, since: Instant::now(), groups });
        Ok(settings)
    }

    /// Makes sure that a queue exists, without becoming one of its workers.
    pub(super) async fn declare(&self, queue: &Queue, settings: Settings) -> Result<()> {
        if lock(&self.released).known.as_ref().is_some_and(|known| known.groups.contains(&queue.group)) {
            return Ok(());
        }
        self.client.queue_subscribe(&queue.subject, queue.name(settings.replicas, ";declare")).await?;
        if let Some(known) = lock(&self.released).known.as_mut() {
            known.groups.insert(queue.group.clone());
        }
        Ok(())
    }

    /// Creates a queue or changes its limits. Returns its wait, and the group options that describe it,
    /// which a member repeats so that the server has no difference to report.
    pub(in crate::tasks) async fn configure_consumer(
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

    pub(in crate::tasks) fn forget(&self) {
        lock(&self.released).known = None;
    }
}

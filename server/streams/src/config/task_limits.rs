//! The limits of a capability, which are stored in the metadata of its queue's consumer.

use std::collections::BTreeMap;

use compact_str::CompactString;

use super::consumer::ConsumerConfig;
use crate::base::codes;
use crate::base::error::{Error, Result, refuse};
use crate::base::group_protocol::{LIMIT_KEYS, QueuePatch, Rate};
use crate::base::task_protocol::{RESUMED_KEY, is_token};
use crate::base::time::Time;

/// The limits on starting jobs, of a queue or of one tenant.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StartLimits {
    pub rate: Option<Rate>,
    pub concurrency: Option<u64>,
}

/// Tenants have their encoded names. The empty name has the default.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TaskLimits {
    pub queue: StartLimits,
    pub tenants: BTreeMap<CompactString, StartLimits>,
    pub tenant_tasks: BTreeMap<CompactString, u64>,
}

impl TaskLimits {
    /// Returns `None` if the name or the value is invalid.
    fn set(&mut self, name: &str, text: &str) -> Option<()> {
        let count = text.parse().ok().filter(|&count: &u64| count > 0);
        match name.split_once('.').filter(|(_, tenant)| is_token(tenant)).unwrap_or((name, "")) {
            ("rate", "") => self.queue.rate = Some(Rate::parse(text)?),
            ("concurrency", "") => self.queue.concurrency = Some(count?),
            ("tenant_rate", tenant) => self.tenant(tenant).rate = Some(Rate::parse(text)?),
            ("tenant_concurrency", tenant) => self.tenant(tenant).concurrency = Some(count?),
            ("tenant_tasks", tenant) => _ = self.tenant_tasks.insert(tenant.into(), count?),
            _ => return None,
        }
        Some(())
    }

    /// Whether a tenant has limits of its own.
    pub fn has_tenant(&self, name: &str) -> bool {
        !name.is_empty() && (self.tenants.contains_key(name) || self.tenant_tasks.contains_key(name))
    }

    fn tenant(&mut self, name: &str) -> &mut StartLimits {
        self.tenants.entry(name.into()).or_default()
    }
}

impl ConsumerConfig {
    fn limit_entries(&self) -> impl Iterator<Item = (&str, &str)> {
        self.metadata.iter().filter_map(|(key, text)| Some((key.strip_prefix(LIMIT_KEYS)?, text.as_str())))
    }

    pub fn has_task_limits(&self) -> bool {
        self.limit_entries().next().is_some()
    }

    /// Earlier versions stored any metadata, so invalid values count as absent.
    pub fn task_limits(&self) -> TaskLimits {
        let mut limits = TaskLimits::default();
        for (name, text) in self.limit_entries() {
            limits.set(name, text);
        }
        limits
    }

    pub fn remove_tenant_limits(&mut self, tenant: &str) {
        let is_own =
            |key: &str| key.strip_prefix(LIMIT_KEYS)?.split_once('.').map(|(_, name)| name == tenant);
        self.metadata.retain(|key, _| is_own(key) != Some(true));
    }

    pub(super) fn check_task_limits(&self) -> Result<()> {
        for (name, text) in self.limit_entries() {
            refuse! {
                !self.delivers_tasks()
                    => codes::CONSUMER_INVALID, "{LIMIT_KEYS}{name:.64} applies only to a queue of tasks";
                TaskLimits::default().set(name, text).is_none()
                    => codes::CONSUMER_INVALID, "{LIMIT_KEYS}{name:.64} cannot be \"{text:.64}\"";
            }
        }
        Ok(())
    }

    /// Completes the update of a queue's consumer. Only a [`QueuePatch`] changes limits, because any other
    /// update may be built on a configuration that is out of date.
    pub fn complete_queue_update(&mut self, old: &ConsumerConfig, unix: u64) -> Result<()> {
        let Some(text) = self.metadata.remove(QueuePatch::KEY) else {
            let is_edited = |(key, text): (&String, &String)| {
                key.starts_with(LIMIT_KEYS) && old.metadata.get(key) != Some(text)
            };
            let text = "only the task request configure changes the limits of a queue";
            Error::new(codes::CONSUMER_INVALID, text).when(self.metadata.iter().any(is_edited))?;
            let limits = old.metadata.iter().filter(|(key, _)| key.starts_with(LIMIT_KEYS));

            self.metadata.extend(limits.map(|(key, text)| (key.clone(), text.clone())));
            return Ok(());
        };
        let patch: QueuePatch = serde_json::from_str(&text)
            .map_err(|_| Error::new(codes::CONSUMER_INVALID, format!("{} is invalid", QueuePatch::KEY)))?;
        self.clone_from(old);
        self.max_deliver = patch.attempts.unwrap_or(old.max_deliver);
        self.ack_wait = patch.ack_wait.unwrap_or(old.ack_wait);
        for (key, text) in patch.metadata {
            match text {
                Some(text) => self.metadata.insert(key, text),
                None => self.metadata.remove(&key),
            };
        }
        if patch.pause == Some(0) {
            self.metadata.insert(RESUMED_KEY.to_owned(), Time(unix).to_string());
        }
        let pause = patch.pause.unwrap_or(old.pause_remaining(unix));
        self.set_pause((pause > 0).then(|| Time(unix.saturating_add(pause))));
        Ok(())
    }
}

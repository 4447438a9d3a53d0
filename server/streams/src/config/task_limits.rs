//! The limits of a capability, which are stored in the metadata of its queue's consumer. That has room for
//! only a few tenants, so the queue keeps the [`OwnLimits`] of the others in bookmarks.

use std::collections::BTreeMap;

use compact_str::CompactString;
use serde::{Deserialize, Serialize};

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

/// The limits of one tenant. An empty text and 0 stand for none. This type is part of the storage format.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OwnLimits {
    pub rate: CompactString,
    pub concurrency: u64,
    pub tasks: u64,
}

impl OwnLimits {
    pub fn is_empty(&self) -> bool {
        *self == OwnLimits::default()
    }

    pub fn starts(&self) -> StartLimits {
        StartLimits {
            rate: Rate::parse(&self.rate),
            concurrency: Some(self.concurrency).filter(|&it| it > 0),
        }
    }

    /// Takes over a tenant's limits from a patch, which then removes them from the metadata.
    pub fn take_from(&mut self, patch: &mut QueuePatch, tenant: &str) -> Result<()> {
        for limit in ["rate", "concurrency", "tasks"] {
            let name = format!("tenant_{limit}.{tenant}");
            let Some(text) = patch.metadata.get_mut(&format!("{LIMIT_KEYS}{name}")).map(Option::take) else {
                continue;
            };
            text.as_ref().map_or(Ok(()), |text| check_limit(&name, text))?;
            let text = text.unwrap_or_default();
            match limit {
                "rate" => self.rate = text.into(),
                "concurrency" => self.concurrency = text.parse().unwrap_or(0),
                _ => self.tasks = text.parse().unwrap_or(0),
            }
        }
        Ok(())
    }
}

fn check_limit(name: &str, text: &str) -> Result<()> {
    refuse! {
        TaskLimits::default().set(name, text).is_none()
            => codes::CONSUMER_INVALID, "{LIMIT_KEYS}{name:.64} cannot be \"{text:.64}\"";
    }
    Ok(())
}

/// The tenant that a patch is about, or the empty name.
pub fn patched_tenant(patch: &QueuePatch) -> &str {
    let named =
        || patch.metadata.keys().find_map(|key| Some(key.strip_prefix(LIMIT_KEYS)?.split_once('.')?.1));
    patch.tenant.as_deref().or_else(named).filter(|name| is_token(name)).unwrap_or_default()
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

    /// The number of tenants with limits of their own.
    pub fn tenant_count(&self) -> usize {
        let others = self.tenant_tasks.keys().filter(|name| !self.tenants.contains_key(*name));
        self.tenants.keys().chain(others).filter(|name| !name.is_empty()).count()
    }

    fn tenant(&mut self, name: &str) -> &mut StartLimits {
        self.tenants.entry(name.into()).or_default()
    }
}

impl ConsumerConfig {
    fn limit_entries(&self) -> impl Iterator<Item = (&str, &str)> {
        self.metadata.iter().filter_map(|(key, text)| Some((key.strip_prefix(LIMIT_KEYS)?, text.as_str())))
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
            }
            check_limit(name, text)?;
        }
        Ok(())
    }

    /// Removes the patch that an update of a queue's consumer carries.
    pub fn take_queue_patch(&mut self) -> Result<Option<QueuePatch>> {
        let patch = self.metadata.remove(QueuePatch::KEY).map(|text| serde_json::from_str(&text));
        patch
            .transpose()
            .map_err(|_| Error::new(codes::CONSUMER_INVALID, format!("{} is invalid", QueuePatch::KEY)))
    }

    /// Completes the update of a queue's consumer. Only a [`QueuePatch`] changes limits, because any other
    /// update may be built on a configuration that is out of date.
    pub fn complete_queue_update(
        &mut self,
        old: &ConsumerConfig,
        patch: Option<QueuePatch>,
        unix: u64,
    ) -> Result<()> {
        let Some(patch) = patch else {
            let is_edited = |(key, text): (&String, &String)| {
                key.starts_with(LIMIT_KEYS) && old.metadata.get(key) != Some(text)
            };
            let text = "only the task request configure changes the limits of a queue";
            Error::new(codes::CONSUMER_INVALID, text).when(self.metadata.iter().any(is_edited))?;
            let limits = old.metadata.iter().filter(|(key, _)| key.starts_with(LIMIT_KEYS));

            self.metadata.extend(limits.map(|(key, text)| (key.clone(), text.clone())));
            return Ok(());
        };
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

//! The limits of a capability and of its tenants. They hold for all workers together.

use super::names;
use super::request::Request;
use super::setup::Tasks;
use super::status::{from_rfc3339, parse_json};
use crate::error::{Error, Result};
use ringbolt_protocol::duration::parse_duration;
use ringbolt_protocol::tasks::Verb;
use serde::{Deserialize, Deserializer};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

/// At most `starts` attempts start in any `window`. As text it is `100/1m`, or `0` for no limit.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Rate {
    pub starts: u64,
    pub window: Duration,
}

/// Changes to the limits of a capability. `None` keeps a limit, and zero removes it.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[must_use]
pub struct Limits {
    pub rate: Option<Rate>,
    /// How many tasks run at once.
    pub concurrency: Option<u64>,
    /// No task starts for this long.
    pub pause: Option<Duration>,
    /// The tenant that the following limits are for. By default they apply to each tenant. By itself, it
    /// reads that tenant's limits.
    pub tenant: Option<String>,
    pub tenant_rate: Option<Rate>,
    pub tenant_concurrency: Option<u64>,
    /// How many unfinished tasks a tenant may have.
    pub tenant_tasks: Option<u64>,
    /// Whether completed tasks keep what [`Task::inspect`](super::Task::inspect) shows.
    pub keep: Option<bool>,
}

/// The options and limits that a capability has.
#[derive(Clone, Default, PartialEq, Eq, Debug, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Settings {
    pub attempts: u64,
    pub backoff: Option<String>,
    #[serde(with = "serde_nanos")]
    pub ack_wait: Duration,
    #[serde(with = "serde_nanos")]
    pub timeout: Option<Duration>,
    pub rate: Option<Rate>,
    pub concurrency: Option<u64>,
    #[serde(deserialize_with = "from_rfc3339")]
    pub paused_until: Option<SystemTime>,
    /// The limits of each tenant, unless `tenants` has others.
    pub tenant: TenantLimits,
    pub tenants: BTreeMap<String, TenantLimits>,
    /// How many tenants have limits that `tenants` omits. It always has the one that the request names.
    pub unlisted_tenants: u64,
    pub keep: bool,
    /// Up to 100 of the pauses that are in effect.
    pub pauses: Vec<Pause>,
}

/// A time in which no task of a capability, or of one of its tenants, starts.
#[derive(Clone, Default, PartialEq, Eq, Debug, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Pause {
    #[serde(deserialize_with = "from_rfc3339")]
    pub until: Option<SystemTime>,
    /// `capability` or `tenant`. The tasks without a tenant count as one tenant.
    pub scope: String,
    /// The tenant of `task`, in either scope.
    pub tenant: Option<String>,
    /// The task whose handler has asked for the pause, and its error. A pause by hand has neither.
    pub task: Option<String>,
    pub error: Option<String>,
}

#[derive(Clone, Default, PartialEq, Eq, Debug, Deserialize)]
#[non_exhaustive]
pub struct TenantLimits {
    pub rate: Option<Rate>,
    pub concurrency: Option<u64>,
    pub tasks: Option<u64>,
}

impl Rate {
    pub fn new(starts: u64, window: Duration) -> Rate {
        Rate { starts, window }
    }
}

impl FromStr for Rate {
    type Err = Error;

    fn from_str(text: &str) -> Result<Rate> {
        if text == "0" {
            return Ok(Rate::default());
        }
        let rate = text.split_once('/').and_then(|(starts, window)| {
            let nanos = parse_duration(window).filter(|&nanos| nanos > 0)?;
            Some(Rate::new(starts.parse().ok()?, Duration::from_nanos(nanos)))
        });
        rate.ok_or_else(|| {
            Error::Invalid(format!("a rate looks like 10/1s, 100/1m or 500/24h, not {text:?}"))
        })
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.starts == 0 {
            return out.write_str("0");
        }
        let millis = self.window.as_nanos().div_ceil(1_000_000);
        let mut units = [(3_600_000, "h"), (60_000, "m"), (1000, "s")].into_iter();
        let (size, unit) = units.find(|(size, _)| millis.is_multiple_of(*size)).unwrap_or((1, "ms"));
        write!(out, "{}/{}{unit}", self.starts, millis / size)
    }
}

impl<'de> Deserialize<'de> for Rate {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Rate, D::Error> {
        String::deserialize(input)?.parse().map_err(serde::de::Error::custom)
    }
}

impl Limits {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn rate(self, rate: Rate) -> Self {
        Self { rate: Some(rate), ..self }
    }

    pub fn concurrency(self, concurrency: u64) -> Self {
        Self { concurrency: Some(concurrency), ..self }
    }

    pub fn pause(self, pause: Duration) -> Self {
        Self { pause: Some(pause), ..self }
    }

    pub fn tenant(self, tenant: impl Into<String>) -> Self {
        Self { tenant: Some(tenant.into()), ..self }
    }

    pub fn tenant_rate(self, tenant_rate: Rate) -> Self {
        Self { tenant_rate: Some(tenant_rate), ..self }
    }

    pub fn tenant_concurrency(self, tenant_concurrency: u64) -> Self {
        Self { tenant_concurrency: Some(tenant_concurrency), ..self }
    }

    pub fn tenant_tasks(self, tenant_tasks: u64) -> Self {
        Self { tenant_tasks: Some(tenant_tasks), ..self }
    }

    pub fn keep(self, keep: bool) -> Self {
        Self { keep: Some(keep), ..self }
    }
}

impl Tasks {
    /// Changes the limits that are given, also while tasks run, and returns all settings. If the
    /// capability has no queue, setting a limit creates it. Reading or ending a pause fails with code 404.
    pub async fn configure(&self, capability: &str, limits: &Limits) -> Result<Settings> {
        let limits_tenants =
            limits.tenant_rate.is_some() || limits.tenant_concurrency.or(limits.tenant_tasks).is_some();
        let only_reads = Limits { tenant: None, ..limits.clone() } == Limits::new();
        if let Some(tenant) = limits.tenant.as_ref().filter(|_| !limits_tenants && !only_reads) {
            return Err(Error::Invalid(format!("tenant {tenant:?} is named without a limit for tenants")));
        }
        let sets_none = only_reads || *limits == Limits::new().pause(Duration::ZERO);
        let request = Request::write(Verb::Configure, names::check_capability(capability)?)
            .with_optional(names::CREATE, sets_none.then_some(false))?
            .with_optional(names::RATE, limits.rate)?
            .with_optional(names::CONCURRENCY, limits.concurrency)?
            .with_optional(names::PAUSE, limits.pause.map(names::duration))?
            .with_name(names::TENANT, "tenant", limits.tenant.as_deref())?
            .with_optional(names::TENANT_RATE, limits.tenant_rate)?
            .with_optional(names::TENANT_CONCURRENCY, limits.tenant_concurrency)?
            .with_optional(names::TENANT_TASKS, limits.tenant_tasks)?
            .with_optional(names::KEEP, limits.keep)?;
        let mut settings: Settings = parse_json(&self.ask(&request).await?)?;
        settings.timeout.take_if(|timeout| timeout.is_zero());
        Ok(settings)
    }
}

//! Recurring tasks. The server submits one task for each time of a schedule.

use super::names;
use super::options::TaskOptions;
use super::request::Request;
use super::setup::Tasks;
use super::status::{from_rfc3339, parse_json};
use super::submit::submission;
use crate::error::{Error, Result};
use ringbolt_protocol::tasks::Verb;
use serde::Deserialize;
use std::fmt;
use std::str::FromStr;
use std::time::SystemTime;

/// The name and the times of a schedule.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[must_use]
pub struct Recurrence {
    pub name: String,
    /// Five cron fields, or six with the seconds first, or a form such as `@daily` or `@every 10m`.
    pub cron: String,
    /// A name such as `Europe/Oslo`. The default is UTC.
    pub time_zone: Option<String>,
    pub overlap: Overlap,
}

/// What happens at a time when an earlier task of the schedule is unfinished.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Overlap {
    /// The time gets its task.
    #[default]
    Allow,
    /// The time gets no task.
    Skip,
}

/// A schedule that the server has stored.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[non_exhaustive]
pub struct Schedule {
    pub name: String,
    pub capability: String,
    pub cron: String,
    pub time_zone: Option<String>,
    #[serde(default, deserialize_with = "from_rfc3339")]
    pub next: Option<SystemTime>,
    pub tenant: Option<String>,
    /// The user that has created or last replaced the schedule.
    pub author: Option<String>,
    /// Why the schedule submits nothing: its author was removed, or has lost the permission.
    pub stopped: Option<String>,
    #[serde(default)]
    pub overlap: Overlap,
}

#[derive(Deserialize)]
struct Page {
    schedules: Vec<Schedule>,
    cursor: Option<String>,
}

#[derive(Deserialize)]
struct Removal {
    removed: bool,
}

impl Recurrence {
    pub fn new(name: impl Into<String>, cron: impl Into<String>) -> Self {
        Self { name: name.into(), cron: cron.into(), time_zone: None, overlap: Overlap::Allow }
    }

    pub fn time_zone(self, time_zone: impl Into<String>) -> Self {
        Self { time_zone: Some(time_zone.into()), ..self }
    }

    pub fn overlap(self, overlap: Overlap) -> Self {
        Self { overlap, ..self }
    }
}

impl FromStr for Overlap {
    type Err = Error;

    fn from_str(text: &str) -> Result<Overlap> {
        match text {
            "allow" => Ok(Overlap::Allow),
            "skip" => Ok(Overlap::Skip),
            _ => Err(Error::Invalid(format!("a schedule's overlap is allow or skip, not {text:?}"))),
        }
    }
}

impl fmt::Display for Overlap {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Overlap::Allow => "allow",
            Overlap::Skip => "skip",
        })
    }
}

impl Tasks {
    /// Creates the schedule, or replaces the capability's schedule of that name. Repeating the call changes
    /// nothing, so a program can make it at each start.
    pub async fn schedule(
        &self,
        capability: &str,
        recurrence: &Recurrence,
        data: impl AsRef<[u8]>,
        options: &TaskOptions,
    ) -> Result<Schedule> {
        if options.id.is_some() || options.parent.is_some() || options.is_delayed() {
            return Err(Error::Invalid("a schedule takes no id, parent, delay or start".into()));
        }
        let overlap = Some(recurrence.overlap).filter(|&overlap| overlap != Overlap::Allow);
        let request = submission(Verb::Schedule, capability, data.as_ref(), options)?
            .with_name(names::SCHEDULE, "schedule", Some(&recurrence.name))?
            .with(names::CRON, &recurrence.cron)?
            .with_optional(names::TIME_ZONE, recurrence.time_zone.as_ref())?
            .with_optional(names::OVERLAP, overlap)?;
        parse_json(&self.ask(&request).await?)
    }

    /// Removes a schedule, and returns whether it existed. The tasks that it has submitted stay.
    pub async fn unschedule(&self, capability: &str, name: &str) -> Result<bool> {
        let request = Request::write(Verb::Unschedule, names::check_capability(capability)?);
        let request = request.with_name(names::SCHEDULE, "schedule", Some(name))?;
        Ok(parse_json::<Removal>(&self.ask(&request).await?)?.removed)
    }

    /// The schedules of one capability, or of all.
    pub async fn schedules(&self, capability: Option<&str>) -> Result<Vec<Schedule>> {
        let capability = capability.map(names::check_capability).transpose()?;
        let mut found = Vec::new();
        let mut cursor = None;
        loop {
            let request = Request::read(Verb::Schedules, capability).with_optional(names::CURSOR, cursor)?;
            let page: Page = parse_json(&self.ask(&request).await?)?;
            found.extend(page.schedules);
            cursor = page.cursor;
            if cursor.is_none() {
                return Ok(found);
            }
        }
    }
}

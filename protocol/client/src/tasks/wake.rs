//! What a suspended task waits for, and what has woken it.

use super::names::{self, Name, headers};
use super::status::from_base64;
use crate::error::{Error, Result};
use crate::headers::Headers;
use crate::message::format_time;
use bytes::Bytes;
use serde::Deserialize;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

const NOTE_BYTES_MAX: usize = 2048;
const ANY_SIGNAL: &str = "*";

/// What ends a suspension. The first of these that occurs starts the next step.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[must_use]
pub struct Wake {
    /// The name of a signal, or `*` for any. The signal may have arrived already.
    pub signal: Option<String>,
    /// No child of the task is unfinished.
    pub children: bool,
    pub timeout: Option<Duration>,
    pub until: Option<SystemTime>,
    /// A text for the task's status, such as the question that a person should answer.
    pub note: Option<String>,
}

/// What has started a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Woken {
    Signal,
    Children,
    Time,
}

/// A signal that has woken a task.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[non_exhaustive]
pub struct Signal {
    pub name: String,
    /// Rises with each signal of the task.
    pub number: u64,
    #[serde(default, deserialize_with = "from_base64")]
    pub data: Bytes,
    #[serde(skip)]
    pub(super) decode_error: DecodeError,
}

/// The text of the last failure to decode a signal or one of its clones. It is no part of the signal's value.
#[derive(Clone, Default, Debug)]
pub(super) struct DecodeError(pub Arc<Mutex<Option<String>>>);

impl PartialEq for DecodeError {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for DecodeError {}

/// The answer to `resume`.
#[derive(Deserialize)]
pub struct Resumed {
    #[serde(default, deserialize_with = "from_base64")]
    pub state: Bytes,
    pub woken: Option<Woken>,
    pub signal: Option<Signal>,
    /// How many chunks of this step's output the state covers.
    #[serde(default)]
    pub kept: u64,
}

impl Wake {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn children(self) -> Self {
        Self { children: true, ..self }
    }

    pub fn signal(self, signal: impl Into<String>) -> Self {
        Self { signal: Some(signal.into()), ..self }
    }

    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    pub fn until(self, until: SystemTime) -> Self {
        Self { until: Some(until), ..self }
    }

    /// A text for people. It makes a wait for a signal a question, which only its answer ends.
    pub fn note(self, note: impl Into<String>) -> Self {
        Self { note: Some(note.into()), ..self }
    }

    /// Fails if a job could not be suspended with these options.
    pub fn check(&self) -> Result<()> {
        self.headers().map(drop)
    }

    pub(super) fn headers(&self) -> Result<Headers> {
        if self.signal.is_none() && !self.children && self.timeout.is_none() && self.until.is_none() {
            return Err(Error::Invalid("a suspension must wait for a signal, children or a time".into()));
        }
        if self.timeout.is_some() && self.until.is_some() {
            return Err(Error::Invalid("a suspension takes either a timeout or a time to wait until".into()));
        }
        if self.signal.is_some() && self.note.as_deref() == Some("") {
            return Err(Error::Invalid("the note of a question must not be empty".into()));
        }
        let mut headers = headers(&[(names::SUSPEND, "true")])?;
        match self.signal.as_deref() {
            Some(ANY_SIGNAL) => headers.append(names::SIGNAL, ANY_SIGNAL)?,
            Some(name) => headers.append(names::SIGNAL, &Name::new("signal", name)?.token)?,
            None => {}
        }
        if self.children {
            headers.append(names::CHILDREN, "true")?;
        }
        if let Some(timeout) = self.timeout {
            headers.append(names::DELAY, &names::positive_duration(timeout))?;
        }
        if let Some(until) = self.until {
            headers.append(names::START, &format_time(until)?)?;
        }
        if let Some(note) = self.note.as_deref().filter(|note| !note.is_empty()).map(names::encode) {
            names::check_length("note", &note, NOTE_BYTES_MAX)?;
            headers.append(names::NOTE, &note)?;
        }
        Ok(headers)
    }
}

impl fmt::Display for Woken {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Woken::Signal => "signal",
            Woken::Children => "children",
            Woken::Time => "time",
        })
    }
}

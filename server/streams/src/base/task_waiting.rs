//! The one answer to "why is this task not running?".
//!
//! The records show some causes and only the queue knows the others. Both end in this type, which also has
//! the words for each, so that every client and view shows the same answer. It is part of the wire format.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::base::json::without_empty;
use crate::base::time::Time;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    NoWorker,
    NoSlot,
    Pause,
    Rate,
    Concurrency,
    Key,
    Delay,
    Backoff,
    Question,
    Children,
    /// The queue does not answer, or has yet to hear which of its jobs may run.
    Queue,
    Declined,
}

impl Cause {
    pub fn name(self) -> String {
        json!(self).as_str().unwrap_or_default().to_owned()
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct WaitsFor {
    pub cause: Cause,
    /// The pause or the limit is that of the task's tenant, and not that of its capability.
    pub is_of_tenant: bool,
    /// The Unix time at which the cause ends, if that is known.
    pub until: Option<u64>,
}

impl From<Cause> for WaitsFor {
    fn from(cause: Cause) -> WaitsFor {
        WaitsFor { cause, is_of_tenant: false, until: None }
    }
}

impl WaitsFor {
    /// The member `waits_for` of a status.
    pub fn describe(self) -> Value {
        let owner = if self.is_of_tenant { "tenant" } else { "capability" };
        let text = match self.cause {
            Cause::NoWorker => "no worker serves its capability",
            Cause::NoSlot => "all slots of the workers are taken",
            Cause::Pause => &format!("its {owner} is paused"),
            Cause::Rate => &format!("its {owner} has reached its rate limit"),
            Cause::Concurrency => &format!("its {owner} has reached its limit on concurrency"),
            Cause::Key => "an earlier task has its key",
            Cause::Delay => "it waits for a time",
            Cause::Backoff => "it waits for its next attempt",
            Cause::Question => "it waits for an answer",
            Cause::Children => "it waits for its children",
            Cause::Queue => "its queue is not available",
            Cause::Declined => "every worker has declined it",
        };
        let scope = matches!(self.cause, Cause::Pause | Cause::Rate | Cause::Concurrency).then_some(owner);
        without_empty(
            json!({ "cause": self.cause, "scope": scope, "until": self.until.map(Time), "text": text }),
            "",
        )
    }
}

/// The member `waits_for` of a task whose capability has no worker, while one with a `similar` name has.
pub fn describe_misspelt(similar: &str) -> Value {
    let mut fields = WaitsFor::from(Cause::NoWorker).describe();
    fields["text"] = format!("no worker serves its capability, but one serves {similar}").into();
    fields["similar"] = similar.into();
    fields
}

//! The pauses that handlers request when their provider refuses more work. Each takes effect at once. That of
//! the whole queue then becomes the pause of its consumer. The feed logs the causes, and the pauses of
//! tenants, as bookmarks. Times are Unix times in nanoseconds.

use std::collections::{BTreeMap, BTreeSet};

use compact_str::CompactString;
use ringbolt_protocol::headers;
use serde::{Deserialize, Serialize};

use super::job_headers::Tenant;
use crate::base::group_protocol::PAUSE;
use crate::base::task_protocol::{ID, PAUSE_SCOPE, TENANT};
use crate::base::task_relay::header_text;
use crate::base::time::{DAY, MILLISECOND, parse_duration};

/// A pause costs no attempt, so without a minimum a job could come back without end or delay.
const PAUSE_NANOS_MIN: u64 = 100 * MILLISECOND;
pub(super) const INVALID_PAUSE: &str =
    "the header Task-Pause must be a duration up to 24h, and Task-Pause-Scope tenant or capability";
/// Beyond so many paused tenants, a handler pauses the whole queue.
const TENANTS_MAX: usize = 16_384;
const PAUSE_BYTES: usize = 1024;

/// A tenant, or `None` for the whole queue.
pub type Scope = Option<Tenant>;

/// Who has asked for a pause, and why. This type is stored. Names are percent-encoded, and may be empty.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Cause {
    pub scope: Scope,
    pub tenant: CompactString,
    pub task: CompactString,
    pub error: String,
}

#[derive(Debug, Default)]
pub struct Pauses {
    /// Each pause with its end.
    all: BTreeMap<Scope, (Cause, u64)>,
    timers: BTreeSet<(u64, Scope)>,
    /// The pauses whose job is not read yet, which names the task and the tenant, and that job's sequence.
    pub unnamed: BTreeMap<Scope, u64>,
    /// The bookmarks to set or to remove.
    pub unsaved: BTreeMap<Cause, Option<u64>>,
    /// The feed has proposed changes that are not applied yet.
    pub is_saving: bool,
}

/// The duration of the pause in the headers of a `-NAK`, and whether it is for the tenant alone. The outer
/// `None` stands for no pause, and the inner for an invalid one.
pub(super) fn read_pause(block: &[u8]) -> Option<Option<(u64, bool)>> {
    let text = str::from_utf8(headers::find(block, PAUSE)?).unwrap_or_default();
    let nanos = parse_duration(text).filter(|&nanos| nanos <= DAY).map(|nanos| nanos.max(PAUSE_NANOS_MIN));
    Some(nanos.zip(match headers::find(block, PAUSE_SCOPE) {
        None | Some(b"capability") => Some(false),
        Some(b"tenant") => Some(true),
        Some(_) => None,
    }))
}

impl Pauses {
    pub fn bytes(&self) -> usize {
        (self.all.len() + self.unsaved.len()) * PAUSE_BYTES
    }

    pub fn is_idle(&self) -> bool {
        self.all.is_empty() && self.unsaved.is_empty()
    }

    pub fn has_room(&self) -> bool {
        self.all.len() < TENANTS_MAX
    }

    pub fn holds(&self, tenant: Tenant) -> bool {
        self.all.contains_key(&Some(tenant))
    }

    pub fn get(&self, scope: Scope) -> Option<&(Cause, u64)> {
        self.all.get(&scope)
    }

    pub fn iter(&self) -> impl Iterator<Item = &(Cause, u64)> {
        self.all.values()
    }

    /// The end and the scope of the pause that ends first.
    pub fn first(&self) -> Option<(u64, Scope)> {
        self.timers.first().copied()
    }

    /// Starts or replaces a pause.
    pub fn set(&mut self, cause: Cause, until: u64) {
        self.remove(cause.scope);
        self.unsaved.insert(cause.clone(), Some(until));
        self.timers.insert((until, cause.scope));
        self.all.insert(cause.scope, (cause, until));
    }

    /// Completes the cause of a pause with the headers of its job.
    pub fn name(&mut self, scope: Scope, job: Option<&[u8]>) {
        let (cause, until) = self.get(scope).cloned().expect("the pause exists");
        let names = job.map(|block| [ID, TENANT].map(|name| header_text(block, name).unwrap_or("").into()));
        // The error of a job that is gone may belong to a deleted task.
        let unknown = Cause { scope, ..Cause::default() };
        self.set(names.map_or(unknown, |[task, tenant]| Cause { task, tenant, ..cause }), until);
    }

    pub fn remove(&mut self, scope: Scope) {
        self.unnamed.remove(&scope);
        if let Some((cause, until)) = self.all.remove(&scope) {
            self.timers.remove(&(until, scope));
            self.unsaved.insert(cause, None);
        }
    }
}

//! Lists the latest tasks, or counts all.

use super::names;
use super::request::Request;
use super::setup::Tasks;
use super::status::{State, Status, StatusJson, parse_json};
use crate::error::{Error, Result};
use crate::message::format_time;
use ringbolt_protocol::tasks::Verb;
use ringbolt_protocol::tasks::error_patterns::{pattern, shared};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

const PAGE_TASKS_MAX: usize = 1000;
const ASKING: &str = "asking";

/// Selects tasks. The default selects all.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[must_use]
pub struct Filter {
    pub state: Option<State>,
    /// Only tasks that are delayed or suspended.
    pub is_waiting: bool,
    pub capability: Option<String>,
    pub tenant: Option<String>,
    /// The id of the task whose children are selected.
    pub parent: Option<String>,
    /// The start of the ids. It must not be empty.
    pub id_prefix: Option<String>,
    /// A part of [why the task failed](Status::why), or of its last error with the detail but without stack
    /// frames, in upper or lower case. Without a `state`, it selects failed tasks.
    pub error: Option<String>,
    /// Only tasks that were submitted or have ended since this time.
    pub since: Option<SystemTime>,
    /// Only tasks that are suspended for a signal.
    is_asking: bool,
}

impl Filter {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn state(self, state: State) -> Self {
        Self { state: Some(state), ..self }
    }

    pub fn capability(self, capability: impl Into<String>) -> Self {
        Self { capability: Some(capability.into()), ..self }
    }

    pub fn tenant(self, tenant: impl Into<String>) -> Self {
        Self { tenant: Some(tenant.into()), ..self }
    }

    pub fn parent(self, parent: impl Into<String>) -> Self {
        Self { parent: Some(parent.into()), ..self }
    }

    pub fn id_prefix(self, prefix: impl Into<String>) -> Self {
        Self { id_prefix: Some(prefix.into()), ..self }
    }

    pub fn error(self, error: impl Into<String>) -> Self {
        Self { error: Some(error.into()), ..self }
    }

    pub fn since(self, since: SystemTime) -> Self {
        Self { since: Some(since), ..self }
    }

    /// Selects the tasks that have a [question](Status::question).
    pub fn asking(self) -> Self {
        Self { state: Some(State::Working), is_waiting: true, is_asking: true, ..self }
    }

    /// Selects a state by its name, or `delayed`, `suspended` or `asking`.
    pub fn label(self, label: &str) -> Result<Self> {
        let (state, is_waiting) = match label {
            ASKING => return Ok(self.asking()),
            "delayed" => (Ok(State::Submitted), true),
            "suspended" => (Ok(State::Working), true),
            _ => (label.parse(), false),
        };
        let labels = "submitted, delayed, working, suspended, asking, completed, failed or canceled";
        let state =
            state.map_err(|_| Error::Invalid(format!("a task's state is {labels}, not {label:?}")))?;
        Ok(Self { state: Some(state), is_waiting, is_asking: false, ..self })
    }

    /// Checks what the server does not. It checks the prefix and the time too, because a server ignores a
    /// `Nats-` header that it does not know, and a deletion must never take other tasks.
    fn admits(&self, task: &Status) -> bool {
        self.error.as_ref().is_none_or(|part| has_error(task, &part.to_lowercase()))
            && self.id_prefix.as_ref().is_none_or(|prefix| task.id.starts_with(prefix))
            && task.finished.or(task.submitted) >= self.since
            && (!self.is_waiting || task.waiting.is_some())
            && (!self.is_asking || task.awaited_signal().is_some())
    }

    fn request(&self, wanted: usize, cursor: Option<String>) -> Result<Request<'static>> {
        // An unset variable in a script must not select every task.
        if self.error.as_deref() == Some("") {
            return Err(Error::Invalid("the error to select tasks by is empty".into()));
        }
        let capability = self.capability.as_deref().map(names::check_capability).transpose()?;
        let state = self.state.or(self.error.as_ref().map(|_| State::Failed));
        let drops_some = self.error.is_some() || self.since.is_some() || self.id_prefix.is_some();
        let limit = if drops_some { PAGE_TASKS_MAX } else { wanted.min(PAGE_TASKS_MAX) };
        let is_asking = self.is_asking && state == Some(State::Working);
        let label = if is_asking { Some(ASKING) } else { state.map(|state| state.label(self.is_waiting)) };
        let since = self.since.filter(|&time| time > UNIX_EPOCH).map(format_time).transpose()?;
        Request::read(Verb::List, capability)
            .with(names::LIMIT, &limit.to_string())?
            .with_optional(names::STATE, label)?
            .with_optional(names::LAST_ERROR, self.error.as_ref().map(|_| true))?
            .with_name(names::TENANT, "tenant", self.tenant.as_deref())?
            .with_name(names::PARENT, "id", self.parent.as_deref())?
            .with_name(names::ID_PREFIX, "id prefix", self.id_prefix.as_deref())?
            .with_optional(names::CHANGED_SINCE, since)?
            .with_optional(names::CURSOR, cursor)
    }
}

/// `part` is in lower case. An error from before a retry or a suspension is no longer the task's.
fn has_error(task: &Status, part: &str) -> bool {
    let mut texts = Vec::from_iter(task.why());
    if let Some(last) = task.errors.last()
        && (last.generation, last.step) == (task.generation, task.step)
    {
        texts.push(last.error.clone());
        texts.extend(last.detail.as_deref().map(without_frames));
    }
    texts.iter().any(|text| text.to_lowercase().contains(part))
}

/// Removes the stack frames of JavaScript, Java, Python and Rust, in which a word such as `timeout` would
/// select unrelated tasks.
fn without_frames(detail: &str) -> String {
    let mut kept = Vec::new();
    let mut frame_indent = None;
    for line in detail.lines() {
        let text = line.trim_start_matches([' ', '\t', '|']);
        let indent = line.len() - text.len();
        let is_numbered = text.split_once(": ").is_some_and(|(number, _)| number.parse::<u8>().is_ok());
        if indent > 0 && (is_numbered || text.starts_with("at ") || text.starts_with("File \"")) {
            frame_indent = Some(indent);
        } else if frame_indent.is_none_or(|frame| indent <= frame) {
            frame_indent = None;
            kept.push(text);
        }
    }
    kept.join(" ")
}

#[derive(Deserialize)]
pub struct Page {
    #[serde(default)]
    pub tasks: Vec<StatusJson>,
    pub cursor: Option<String>,
}

/// The tasks that have the same capability and state, and a similar error.
#[doc(hidden)]
#[derive(Clone, Debug, Deserialize)]
pub struct Count {
    pub capability: Option<String>,
    /// As in [`Status::label`].
    pub state: String,
    /// The words that all of the errors share.
    pub error: Option<String>,
    #[serde(rename = "count")]
    pub tasks: u64,
    pattern: Option<String>,
}

impl Count {
    fn of(task: &Status) -> Count {
        Count {
            capability: task.capability.clone(),
            state: task.label().to_owned(),
            error: shared(task.why().into_iter()),
            tasks: 1,
            pattern: task.why().map(|why| pattern(&why, &task.id)),
        }
    }
}

#[derive(Deserialize)]
struct CountPage {
    counts: Vec<Count>,
    cursor: Option<String>,
}

/// Adds up the counts of each group.
fn join(parts: Vec<Count>) -> Vec<Count> {
    let mut groups = BTreeMap::new();
    for part in parts {
        let key = (part.capability.clone(), part.state.clone(), part.pattern.clone());
        let group = groups.entry(key).or_insert_with(|| Count { tasks: 0, ..part.clone() });
        group.tasks += part.tasks;
        group.error = shared(group.error.take().into_iter().chain(part.error));
    }
    groups.into_values().collect()
}

impl Tasks {
    /// The tasks that were submitted last, oldest first, without their `result` and `errors`.
    pub async fn list(&self, limit: usize) -> Result<Vec<Status>> {
        self.list_with(limit, &Filter::new()).await
    }

    /// Like `list`, with a filter. It finds tasks of any age.
    pub async fn list_with(&self, limit: usize, filter: &Filter) -> Result<Vec<Status>> {
        let mut found = Vec::new();
        let mut cursor = None;
        while found.len() < limit {
            let request = filter.request(limit - found.len(), cursor)?;
            let page: Page = parse_json(&self.ask(&request).await?)?;
            for task in page.tasks {
                let task = task.into_status()?;
                if filter.admits(&task) {
                    found.push(Status { errors: Vec::new(), ..task });
                }
            }
            cursor = page.cursor;
            if cursor.is_none() {
                break;
            }
        }
        found.truncate(limit);
        found.reverse();
        Ok(found)
    }

    /// Counts all tasks that a filter selects, for `ringbolt task list --count`.
    #[doc(hidden)]
    pub async fn count(&self, filter: &Filter) -> Result<Vec<Count>> {
        // Only the client selects by error. A leader of version 0.6.0 refuses to count.
        if filter.error.is_none() {
            match self.count_in_server(filter).await {
                Err(Error::Api { code: 400, .. }) => {}
                counted => return counted,
            }
        }
        Ok(join(self.list_with(usize::MAX, filter).await?.iter().map(Count::of).collect()))
    }

    async fn count_in_server(&self, filter: &Filter) -> Result<Vec<Count>> {
        let mut parts = Vec::new();
        let mut cursor = None;
        loop {
            let request = filter.request(PAGE_TASKS_MAX, cursor)?.with(names::COUNT, "errors")?;
            let page: CountPage = parse_json(&self.ask(&request).await?)?;
            parts.extend(page.counts);
            cursor = page.cursor;
            if cursor.is_none() {
                return Ok(join(parts));
            }
        }
    }
}

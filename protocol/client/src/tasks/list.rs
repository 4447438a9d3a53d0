//! Lists the latest tasks.

use super::names;
use super::released::needs_upgrade;
use super::request::Request;
use super::setup::Tasks;
use super::status::{State, Status, StatusJson, parse_json};
use crate::error::Result;
use serde::Deserialize;

const PAGE_TASKS_MAX: usize = 1000;

/// Selects tasks. The default selects all.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[must_use]
pub struct Filter {
    pub state: Option<State>,
    pub capability: Option<String>,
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
}

#[derive(Deserialize)]
struct Page {
    #[serde(default)]
    tasks: Vec<StatusJson>,
    cursor: Option<String>,
}

impl Tasks {
    /// The tasks that were submitted last, oldest first, without their `result` and `errors`.
    pub async fn list(&self, limit: usize) -> Result<Vec<Status>> {
        self.list_with(limit, &Filter::new()).await
    }

    /// Like `list`, for one state or capability. If few tasks match, the server searches all that it keeps.
    pub async fn list_with(&self, limit: usize, filter: &Filter) -> Result<Vec<Status>> {
        let capability = filter.capability.as_deref().map(names::check_capability).transpose()?;
        let mut found = Vec::new();
        let mut cursor = None;
        while found.len() < limit {
            let request = Request::read("list", capability)
                .with(names::LIMIT, &(limit - found.len()).min(PAGE_TASKS_MAX).to_string())?
                .with_optional(names::STATE, filter.state)?
                .with_optional(names::CURSOR, cursor)?;
            let page: Page = match self.ask(&request).await? {
                Some(answer) => parse_json(&answer)?,
                None if *filter == Filter::new() => return Box::pin(self.list_records(limit)).await,
                None => return Err(needs_upgrade("listing tasks by state or capability")),
            };
            found.extend(page.tasks);
            cursor = page.cursor;
            if cursor.is_none() {
                break;
            }
        }
        found.into_iter().rev().map(StatusJson::into_status).collect()
    }
}

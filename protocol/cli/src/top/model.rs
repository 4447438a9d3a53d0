//! The responses of `/overview`.

use crate::failure::{Result, Status};
use crate::output::cell;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

#[derive(Default, Deserialize)]
pub struct Summary {
    pub server: String,
    pub version: String,
    pub uptime: String,
    pub status: String,
    pub figures: Vec<Figure>,
    /// By shard.
    pub busy: Vec<f64>,
    pub hints: Vec<Hint>,
    pub tables: Vec<Tab>,
    #[serde(default)]
    pub tasks: TaskSummary,
}

impl Summary {
    /// Whether the token reads no other table. Such a summary has no figures.
    pub fn has_only_tasks(&self) -> bool {
        matches!(&self.tables[..], [only] if only.name == "tasks")
    }
}

#[derive(Default, Deserialize)]
pub struct TaskSummary {
    failed_in_last_hour: u64,
}

impl TaskSummary {
    pub fn failures(&self) -> Option<String> {
        match self.failed_in_last_hour {
            0 => None,
            1 => Some("1 task failed in the last hour".to_owned()),
            count => Some(format!("{count} tasks failed in the last hour")),
        }
    }
}

#[derive(Deserialize)]
pub struct Figure {
    pub title: String,
    pub value: Option<f64>,
    pub text: String,
    pub detail: String,
    pub alert: bool,
}

#[derive(Deserialize)]
pub struct Hint {
    pub severity: String,
    pub summary: String,
    pub advice: String,
}

#[derive(Deserialize)]
pub struct Tab {
    pub name: String,
    pub title: String,
    pub alert: bool,
}

#[derive(Default, Deserialize)]
pub struct Table {
    pub columns: Vec<Column>,
    pub rows: Vec<Row>,
    pub total: usize,
    pub sort: String,
    pub descending: bool,
    pub note: String,
    /// These two are only in the table of tasks.
    #[serde(default)]
    pub causes: Vec<Cause>,
    pub account: Option<String>,
}

/// Failed tasks with similar errors.
#[derive(Deserialize)]
pub struct Cause {
    pub count: u64,
    pub capability: String,
    pub error: String,
}

#[derive(Deserialize)]
pub struct Column {
    pub key: String,
    pub title: String,
    pub numeric: bool,
}

#[derive(Deserialize)]
pub struct Row {
    pub id: String,
    pub key: Option<String>,
    pub text: Vec<String>,
    pub alert: bool,
}

#[derive(Default, Deserialize)]
pub struct Task {
    pub id: String,
    pub state: String,
    pub submitted: Option<String>,
    pub fields: Vec<Field>,
    pub sections: Vec<Section>,
    pub children: Table,
}

#[derive(Deserialize)]
pub struct Field {
    pub title: String,
    pub text: String,
}

#[derive(Deserialize)]
pub struct Section {
    pub title: String,
    pub lines: Vec<String>,
}

#[derive(Deserialize)]
pub struct Output {
    pub parts: Vec<Part>,
    pub cursor: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Part {
    Note(String),
    /// The first continues the previous line.
    Lines(Vec<String>),
}

/// Reads a response, and escapes the characters that would control the terminal.
pub fn parse<T: DeserializeOwned>(mut response: Value) -> Result<T> {
    escape(&mut response);
    serde_json::from_value(response).map_err(|error| Status::Failed.because(error).about("invalid response"))
}

fn escape(value: &mut Value) {
    match value {
        Value::String(text) if !text.is_empty() => *value = cell(value).into(),
        Value::Array(items) => items.iter_mut().for_each(escape),
        Value::Object(members) => members.values_mut().for_each(escape),
        _ => {}
    }
}

//! The table of tasks. There may be millions, so a page reads only the newest that its selectors match.

use super::account::{Account, encode, text_of};
use super::{causes, changes, questions};
use crate::io::admin::overview::columns::{Column, Unit::*};
use crate::io::admin::overview::table::{self, Layout, ROWS_MAX, Table, items};
use crate::io::admin::query::Query;
use crate::io::admin::state::Response;
use jiff::Timestamp;
use ringbolt_streams::task_protocol::{CURSOR, ID, LIMIT, PARENT, SKIP_WAITING, STATE, TENANT, is_token};
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::HashMap;

pub const PARAMETERS: [&str; 6] = ["state", "capability", "tenant", "parent", "cause", "cursor"];
/// Two states that only the views have. A task stays `working` while its retry or its next step is queued.
pub const QUEUED: &str = "queued";
pub const RUNNING: &str = "running";
/// In the cursor of several searches, it stands for one that has ended.
const ENDED: &str = "end";

pub const TASKS: Layout = Layout {
    name: "tasks",
    title: "Tasks",
    sort: "",
    note: "Failed tasks first, then the newest.",
    empty: "No task was found.",
    columns: &[
        Column("id", "Task", Text),
        Column("state", "State", Text),
        Column("capability", "Capability", Text),
        Column("detail", "Error or wait", Text),
        Column("age_seconds", "Age", Seconds),
        Column("attempt", "Attempt", Count),
        Column("tenant", "Tenant", Text),
        Column("parent", "Parent", Text),
        Column("worker", "Worker", Text),
    ],
};

#[derive(Default)]
pub struct Listing {
    pub tasks: Vec<Value>,
    /// Empty if there are no older tasks.
    pub cursor: String,
}

pub async fn page(account: &Account<'_>, query: &Query<'_>) -> Result<Value, Response> {
    let mut table = Table::new(&TASKS, &Query(&query.only(|name| table::PARAMETERS.contains(&name))), None)?;
    let choices = account.choices().await?;
    let state = query.text("state").unwrap_or_default();
    let listing = if choices.is_empty() {
        Listing::default()
    } else {
        read(account, query, &state, table.limit).await?
    };
    // Failures must not go unseen because other tasks fill the table.
    let lacks_failures = state.is_empty() || state == "failed" && table.limit < ROWS_MAX;
    let causes = if lacks_failures && !listing.cursor.is_empty() {
        causes::summarize(&read(account, query, "failed", ROWS_MAX).await?.tasks)
    } else {
        causes::summarize(&listing.tasks)
    };
    let cause = query.text("cause");
    let is_complete = listing.cursor.is_empty() || query.text("cursor").is_some();
    let older = if is_complete { None } else { named_by_filter(account, query, &listing).await? };
    for task in older.iter().chain(&listing.tasks) {
        if cause.is_none() || cause.as_deref() == causes::key(task).as_deref() {
            push(task, &mut table);
        }
    }
    let mut page = table.finish();
    if state == "asking" {
        page["questions"] = questions_of(&page["rows"], older.iter().chain(&listing.tasks));
    }
    if account.state.info.streams.is_none() {
        page["note"] = "This server has no tasks, because it runs without --streams-directory.".into();
    } else if !listing.cursor.is_empty() {
        page["note"] = "Older tasks were not searched.".into();
        page["cursor"] = listing.cursor.into();
    }
    let choice = |name: &String| json!({ "name": name, "title": account.state.account_name(name) });
    page["accounts"] = choices.iter().map(choice).collect();
    page["account"] = account.name.as_str().into();
    page["causes"] = causes.into();
    page["read_only"] = (!account.viewer.may_change()).into();
    Ok(page)
}

/// The questions of exactly these rows, in their order.
fn questions_of<'t>(rows: &Value, tasks: impl Iterator<Item = &'t Value>) -> Value {
    let by_key: HashMap<_, _> = tasks.map(|task| (changes::key(task), task)).collect();
    items(rows).filter_map(|row| questions::describe(by_key.get(text_of(row, "key"))?)).collect()
}

/// The selected task whose id is the text of the filter, if the listing has not reached it.
async fn named_by_filter(
    account: &Account<'_>,
    query: &Query<'_>,
    listing: &Listing,
) -> Result<Option<Value>, Response> {
    let id = query.text("filter").unwrap_or_default();
    let token = encode(&id);
    if !is_token(&token) || listing.tasks.iter().any(|task| task["id"] == *id) {
        return Ok(None);
    }
    let status = match account.send("get", "", &[(ID, &token)])?.answer().await {
        Ok(answer) => answer.json(),
        Err((404, ..)) => return Ok(None),
        Err(refusal) => return Err(refusal),
    };
    let has = |member| query.text(member).is_none_or(|wanted| status[member] == *wanted);
    let has_state = match query.text("state").as_deref() {
        Some("asking") => status["waiting"]["signal"].is_string(),
        Some(state @ (QUEUED | RUNNING)) => activity(&status) == Some(state),
        wanted => has("state") || wanted == Some(label(&status)),
    };
    let is_selected = has_state && ["capability", "tenant", "parent"].into_iter().all(has);
    Ok(is_selected.then_some(status))
}

/// Whether a task is queued or running, as the board counts them.
fn activity(status: &Value) -> Option<&'static str> {
    match (text_of(status, "state"), status["waits_for"]["cause"].as_str()) {
        _ if !status["waiting"].is_null() => None,
        ("working", None) => Some(RUNNING),
        // While its queue does not answer, it may be either.
        ("working", Some("queue")) => None,
        ("submitted" | "working", _) => Some(QUEUED),
        _ => None,
    }
}

/// Reads the tasks in a state that the query's other selectors match.
pub async fn read(
    account: &Account<'_>,
    query: &Query<'_>,
    state: &str,
    limit: usize,
) -> Result<Listing, Response> {
    let cursor = query.text("cursor").unwrap_or_default();
    let search = |state, activity| Search { account, query, state, activity };
    match state {
        QUEUED => {
            read_both(["working", "submitted"].map(|state| search(state, Some(QUEUED))), &cursor, limit).await
        }
        RUNNING => search("working", Some(RUNNING)).read(&cursor, limit).await,
        _ => search(state, None).read(&cursor, limit).await,
    }
}

/// The cursor has a part for each search.
async fn read_both(searches: [Search<'_>; 2], cursor: &str, limit: usize) -> Result<Listing, Response> {
    let mut cursors =
        <[&str; 2]>::from(cursor.split_once('-').unwrap_or((cursor, cursor))).map(str::to_owned);
    let mut tasks = Vec::new();
    for (search, cursor) in searches.iter().zip(&mut cursors) {
        if cursor != ENDED && tasks.len() < limit {
            let part = search.read(cursor, limit - tasks.len()).await?;
            tasks.extend(part.tasks);
            *cursor = if part.cursor.is_empty() { ENDED.to_owned() } else { part.cursor };
        }
    }
    tasks.sort_by_cached_key(|task| Reverse(text_of(task, "submitted").parse::<Timestamp>().ok()));
    Ok(Listing { tasks, cursor: if cursors == [ENDED; 2] { String::new() } else { cursors.join("-") } })
}

struct Search<'a> {
    account: &'a Account<'a>,
    query: &'a Query<'a>,
    /// A state that the leader of the tasks can select.
    state: &'a str,
    /// Keeps only a part of what the leader has selected.
    activity: Option<&'static str>,
}

impl Search<'_> {
    async fn read(&self, cursor: &str, limit: usize) -> Result<Listing, Response> {
        let [capability, tenant, parent] =
            ["capability", "tenant", "parent"].map(|name| self.query.text(name).unwrap_or_default());
        let [tenant, parent] = [&*tenant, &*parent].map(encode);
        let is_kept = |task: &&Value| self.activity.is_none() || activity(task) == self.activity;
        let mut listing = Listing { tasks: Vec::new(), cursor: cursor.to_owned() };
        // After a page of which nothing was kept, large pages reach further.
        let mut is_sparse = false;
        let skips_waiting = if self.activity.is_some() { "true" } else { "" };
        loop {
            let left = limit - listing.tasks.len();
            let asked = if is_sparse { ROWS_MAX } else { left }.to_string();
            let selectors =
                [(STATE, self.state), (TENANT, &tenant), (PARENT, &parent), (SKIP_WAITING, skips_waiting)];
            let options = [&selectors[..], &[(CURSOR, &listing.cursor), (LIMIT, &asked)]].concat();
            let page = self.account.send("list", &capability, &options)?.answer().await?.json();
            let kept = Vec::from_iter(items(&page["tasks"]).filter(is_kept).cloned());
            is_sparse = self.activity.is_some() && kept.is_empty();
            if kept.len() > left {
                // Its cursor lies behind tasks that have no room, so a small page takes its place.
                continue;
            }
            listing.tasks.extend(kept);
            listing.cursor = text_of(&page, "cursor").to_owned();
            if listing.cursor.is_empty() || listing.tasks.len() >= limit || !self.account.has_time() {
                return Ok(listing);
            }
        }
    }
}

pub fn push(status: &Value, table: &mut Table) {
    let submitted = text_of(status, "submitted").parse().ok();
    let age = submitted.map(|time| Timestamp::now().duration_since(time).as_secs().max(0));
    let mut row = status.clone();
    row["key"] = changes::key(status).into();
    row["state"] = label(status).into();
    row["detail"] = detail(status).into();
    row["age_seconds"] = age.into();
    table.push(
        text_of(status, "id"),
        status["state"] == "failed" || status["blocked"]["deadlock"] == true,
        row,
    );
}

fn detail(status: &Value) -> String {
    let note = text_of(&status["waiting"], "note").lines().next().unwrap_or_default();
    let parts = [&*causes::why(status), &waits_for(status), &blocked(status), note].map(str::to_owned);
    Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join(": ")
}

/// The server's answer to why a task does not run, or nothing.
pub fn waits_for(status: &Value) -> String {
    let cause = &status["waits_for"];
    match (text_of(cause, "text"), time(&cause["until"])) {
        ("", _) => awaited(status),
        (text, end) if end.is_empty() => text.to_owned(),
        (text, end) => format!("{text} (until {end})"),
    }
}

/// The task that keeps another from starting, or nothing.
pub fn blocked(status: &Value) -> String {
    let blocked = &status["blocked"];
    let Some(holder) = blocked["holder"].as_str() else { return String::new() };
    match (blocked["key"].as_str(), blocked["deadlock"] == true) {
        (Some(key), false) => format!("task \"{holder}\" is suspended and holds the key \"{key}\""),
        (Some(key), true) => {
            format!("deadlock: task \"{holder}\" holds the key \"{key}\" and waits for this task")
        }
        (None, false) => format!("task \"{holder}\" is suspended and holds the key"),
        (None, true) => {
            format!("deadlock: all handlers, such as that of \"{holder}\", await children that need a slot")
        }
    }
}

/// The state as people see it.
pub fn label(status: &Value) -> &str {
    match text_of(status, "state") {
        state if status["waiting"].is_null() => state,
        "submitted" => "delayed",
        _ => "suspended",
    }
}

/// The events that end a delay or a suspension, or nothing.
pub fn awaited(status: &Value) -> String {
    let waiting = &status["waiting"];
    let signal = waiting["signal"].as_str().map(|name| match name {
        "*" => "any signal".to_owned(),
        name => format!("the signal \"{name}\""),
    });
    let children = (waiting["children"] == true).then(|| "its children".to_owned());
    let until = waiting.get("until").map(time);
    Vec::from_iter([signal, children, until].into_iter().flatten()).join(", or ")
}

/// A time to the second, or nothing.
pub fn time(value: &Value) -> String {
    let time = value.as_str().and_then(|text| text.parse::<Timestamp>().ok());
    time.map(|time| time.strftime("%F %T UTC").to_string()).unwrap_or_default()
}

//! An account's tasks at a glance: their counts, their questions, the pauses of their queues, and schedules.

use super::account::{Account, encode, text_of};
use super::list::{self, Listing, QUEUED, RUNNING, time};
use super::questions;
use crate::io::admin::overview::table::{ROWS_MAX, items};
use crate::io::admin::query::Query;
use crate::io::admin::queues;
use crate::io::admin::state::Response;
use ringbolt_streams::GroupReport;
use ringbolt_streams::task_protocol::{COUNT, CURSOR, GROUP_PREFIX, STREAM};
use serde_json::{Value, json};

/// The board has so many questions, pauses and schedules.
const ITEMS_MAX: usize = 50;

type Groups = [(String, Option<GroupReport>)];

pub async fn show(account: &Account<'_>) -> Result<Value, Response> {
    let mut board = json!({ "counts": [], "questions": [], "pauses": [], "schedules": [], "notes": [] });
    if account.state.info.streams.is_none() {
        return Ok(board);
    }
    let groups = queues::groups(account.state, &account.name, |name| name.starts_with(GROUP_PREFIX)).await?;
    let mut notes = Vec::new();
    let (counts, asking) = counts(account, &groups, &mut notes).await?;
    let lists = [
        ("questions", asking.iter().filter_map(questions::describe).collect()),
        ("pauses", pauses(account, &groups).await),
        ("schedules", schedules(account, &mut notes).await),
    ];
    for (name, mut list) in lists {
        if list.len() > ITEMS_MAX {
            notes.push(format!("Only {ITEMS_MAX} {name} are shown."));
            list.truncate(ITEMS_MAX);
        }
        board[name] = list.into();
    }
    board["counts"] = counts.into();
    board["notes"] = notes.into();
    Ok(board)
}

/// `state` selects such tasks in the table.
fn count(title: &str, state: &str, value: u64, is_partial: bool) -> Value {
    let text = format!("{value}{}", if is_partial { "+" } else { "" });
    json!({ "title": title, "state": state, "value": value, "partial": is_partial, "text": text })
}

/// Also returns the tasks that ask.
async fn counts(
    account: &Account<'_>,
    groups: &Groups,
    notes: &mut Vec<String>,
) -> Result<(Vec<Value>, Vec<Value>), Response> {
    let mut counts = Vec::new();
    let mut asking = Listing::default();
    match queues::figures(account.state, &[(&account.name, STREAM)]).await.pop().flatten() {
        Some(figures) if figures.messages == 0 => return Ok((counts, asking.tasks)),
        Some(figures) => {
            let active =
                figures.unfinished_tasks.saturating_sub(figures.delayed_tasks + figures.suspended_tasks);
            let reports = groups.iter().filter_map(|(_, report)| report.as_ref());
            let running = reports.map(|report| report.in_flight).sum::<u64>().min(active);
            if figures.suspended_tasks > 0 {
                asking =
                    list::read(account, &Query(""), "asking", ROWS_MAX).await.unwrap_or_else(|(.., why)| {
                        notes.push(format!("Questions cannot be listed: {}.", why.trim()));
                        Listing::default()
                    });
            }
            counts.extend([
                count("Queued", QUEUED, active - running, false),
                count("Running", RUNNING, running, false),
                count("Delayed", "delayed", figures.delayed_tasks, false),
                count("Suspended", "suspended", figures.suspended_tasks, false),
                count("Asking", "asking", figures.asking_tasks.unwrap_or(0), false),
            ]);
        }
        None => notes.push("The leader of the tasks has not counted the unfinished ones.".to_owned()),
    }
    match finished_counts(account).await {
        Ok(finished) => counts.extend(finished),
        Err((.., why)) => notes.push(format!("Finished tasks cannot be counted: {}.", why.trim())),
    }
    if counts.iter().any(|count| count["partial"] == true) {
        notes.push("A count with + omits older tasks.".to_owned());
    }
    Ok((counts, asking.tasks))
}

async fn finished_counts(account: &Account<'_>) -> Result<[Value; 3], Response> {
    let mut totals = [("Completed", "completed", 0), ("Failed", "failed", 0), ("Canceled", "canceled", 0)];
    let mut cursor = String::new();
    loop {
        let page = account.send("list", "", &[(COUNT, "states"), (CURSOR, &cursor)])?.answer().await?.json();
        for (_, state, total) in &mut totals {
            let groups = items(&page["counts"]).filter(|group| group["state"] == *state);
            *total += groups.filter_map(|group| group["count"].as_u64()).sum::<u64>();
        }
        text_of(&page, "cursor").clone_into(&mut cursor);
        if cursor.is_empty() || !account.has_time() {
            return Ok(totals.map(|(title, state, total)| count(title, state, total, !cursor.is_empty())));
        }
    }
}

async fn pauses(account: &Account<'_>, groups: &Groups) -> Vec<Value> {
    let is_in_use = |report: &GroupReport| report.is_paused || report.waiting + report.in_flight > 0;
    let in_use = groups.iter().filter(|(_, report)| report.as_ref().is_some_and(is_in_use));
    let queues = Vec::from_iter(in_use.map(|(name, _)| (&*account.name, &**name)));
    let mut all = Vec::new();
    for ((_, group), pauses) in queues.iter().zip(queues::pauses(account.state, &queues).await) {
        let capability = group[GROUP_PREFIX.len()..].replace('~', ".");
        all.extend(pauses.iter().map(|pause| describe_pause(&capability, pause)));
    }
    all
}

fn describe_pause(capability: &str, pause: &Value) -> Value {
    let scope = match (text_of(pause, "scope"), text_of(pause, "tenant")) {
        ("tenant", "") => "tasks without a tenant".to_owned(),
        ("tenant", tenant) => format!("tenant {tenant}"),
        _ => "all tasks".to_owned(),
    };
    let cause = match (text_of(pause, "task"), text_of(pause, "error")) {
        ("", _) if queues::is_by_handler(pause) => "by a handler".to_owned(),
        ("", _) => "by hand".to_owned(),
        (task, "") => format!("by task {task}"),
        (task, error) => format!("by task {task}: {error}"),
    };
    let text = format!("{scope} until {}, {cause}", time(&pause["until"]));
    json!({ "title": capability, "text": text, "task": pause["task"].as_str().map(encode), "alert": false })
}

/// Stops at the first page that exceeds the board. The schedules have a leader of their own, whose absence
/// must not hide the rest.
async fn schedules(account: &Account<'_>, notes: &mut Vec<String>) -> Vec<Value> {
    let mut all = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = match async { account.send("schedules", "", &[(CURSOR, &cursor)])?.answer().await }.await {
            Ok(answer) => answer.json(),
            Err((.., why)) => {
                notes.push(format!("Schedules cannot be listed: {}.", why.trim()));
                return all;
            }
        };
        all.extend(items(&page["schedules"]).map(describe_schedule));
        cursor = text_of(&page, "cursor").to_owned();
        if cursor.is_empty() || all.len() > ITEMS_MAX {
            return all;
        }
    }
}

fn describe_schedule(schedule: &Value) -> Value {
    let labelled = |label, member| Some(format!("{label} {}", schedule[member].as_str()?));
    let parts = [
        labelled("runs", "capability"),
        labelled("at", "cron"),
        labelled("in", "time_zone"),
        labelled("for tenant", "tenant"),
    ];
    let mut text = Vec::from_iter(parts.into_iter().flatten()).join(" ");
    if schedule["overlap"] == "skip" {
        text += ", without overlap";
    }
    match schedule["stopped"].as_str() {
        Some(why) => text += &format!("; stopped: {why}"),
        None if schedule["next"].is_string() => text += &format!("; next {}", time(&schedule["next"])),
        None => {}
    }
    json!({ "title": schedule["name"], "text": text, "alert": schedule["stopped"].is_string() })
}

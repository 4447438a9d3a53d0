//! One task, as fields and sections of text, so that the page and `top` show the same.

use super::account::{Account, encode, lines, text_of};
use super::list::{self, TASKS, awaited, blocked, label, time, waits_for};
use super::{causes, changes, questions};
use crate::io::admin::overview::table::{Table, items, joined};
use crate::io::admin::query::Query;
use crate::io::admin::state::Response;
use base64::prelude::{BASE64_STANDARD, Engine};
use jiff::{SignedDuration, Timestamp};
use ringbolt_protocol::text;
use ringbolt_streams::task_protocol::ID;
use serde_json::{Value, json};

const PAYLOAD_BYTES_MAX: usize = 64 << 10;

pub async fn show(account: &Account<'_>, id: &str) -> Result<Value, Response> {
    let token = encode(id);
    let status = account.send("get", "", &[(ID, &token)])?.answer().await?.json();
    let result = payload(&bytes_of(&status, "result"), status["compression"].is_string());
    let inspected = inspect(account, &status, &token).await?;
    let sections = [
        ("Note", text_of(&status["waiting"], "note").to_owned()),
        ("Errors", items(&status["errors"]).map(error).collect()),
        ("Result", result),
        ("Input", input(&inspected)),
        ("Headers", headers(&inspected["headers"])),
        ("State", payload(&bytes_of(&inspected, "checkpoint"), false)),
        ("Signals taken", items(&inspected["taken"]).map(signal).collect()),
        ("Attempts", items(&status["attempts"]).map(|one| attempt(one) + "\n").collect()),
    ];
    let sections = sections.into_iter().filter(|(_, text)| !text.is_empty());
    let sections = sections.map(|(title, text)| json!({ "title": title, "lines": lines(text.trim_end()) }));
    let mut children = Table::new(&TASKS, &Query(""), None)?;
    if status["children"].is_number() {
        let listing = list::read(account, &Query(&format!("parent={token}")), "", children.limit).await?;
        listing.tasks.iter().for_each(|child| list::push(child, &mut children));
        children.is_partial = !listing.cursor.is_empty();
    }
    Ok(json!({
        "id": id, "state": label(&status), "key": changes::key(&status), "account": account.name,
        "parent": status["parent"].as_str().map(encode), "fields": fields(&status, &inspected),
        "holder": status["blocked"]["holder"].as_str().map(encode), "submitted": status["submitted"],
        "question": questions::describe(&status), "waits_for": status["waits_for"],
        "read_only": !account.viewer.may_change(),
        "sections": sections.collect::<Value>(), "children": children.finish(),
    }))
}

fn fields(status: &Value, inspected: &Value) -> Value {
    let plain = |member| text_of(status, member).to_owned();
    let number = |member: &str, least| {
        let value = status[member].as_u64().filter(|value| *value >= least);
        value.map(|value| value.to_string()).unwrap_or_default()
    };
    let fields = [
        ("Error", causes::why(status)),
        ("Not running", if status["waits_for"].is_object() { waits_for(status) } else { String::new() }),
        ("Blocked", blocked(status)),
        ("Waits for", awaited(status)),
        ("Capability", plain("capability")),
        ("Tenant", plain("tenant")),
        ("Key", text_of(inspected, "key").to_owned()),
        ("Parent", plain("parent")),
        ("Children", number("children", 1)),
        ("Generation", number("generation", 2)),
        ("Step", number("step", 2)),
        ("Unread signals", joined(&status["signals"])),
        ("Submitted", time(&status["submitted"])),
        match status.get("finished") {
            Some(finished) => ("Finished", time(finished)),
            None => ("Deadline", deadline(&status["deadline"])),
        },
    ];
    let present = fields.into_iter().filter(|(_, text)| !text.is_empty());
    present.map(|(title, text)| json!({ "title": title, "text": text })).collect()
}

/// A deadline that does not run is stored as one that is a century away.
fn deadline(value: &Value) -> String {
    const NEVER: SignedDuration = SignedDuration::from_hours(90 * 365 * 24);
    let deadline = value.as_str().and_then(|text| text.parse::<Timestamp>().ok());
    match deadline {
        Some(deadline) if deadline.duration_since(Timestamp::now()) > NEVER => String::new(),
        _ => time(value),
    }
}

/// Names a run by its generation, step and attempt.
pub fn run_name([generation, step, attempt]: [Option<u64>; 3]) -> String {
    let later = |name, number: Option<u64>| match number {
        Some(number @ 2..) => format!("{name} {number}, "),
        _ => String::new(),
    };
    format!("{}{}attempt {}", later("generation", generation), later("step", step), attempt.unwrap_or(1))
}

fn attempt(record: &Value) -> String {
    let run = run_name(["generation", "step", "attempt"].map(|member| record[member].as_u64()));
    let worker = record["worker"].as_str().map(|name| format!(" on {}", text::line(name)));
    format!("{}  {run}{}", time(&record["time"]), worker.unwrap_or_default())
}

fn error(record: &Value) -> String {
    let mut text = format!("{}: {}\n", attempt(record), text::line(text_of(record, "cause")));
    for line in ["error", "detail"].into_iter().flat_map(|member| text_of(record, member).lines()) {
        text.extend(["    ", line, "\n"]);
    }
    text
}

/// Whoever may use these routes may also read the stream of records, which has all of this. A refusal
/// must not hide the status.
async fn inspect(account: &Account<'_>, status: &Value, token: &str) -> Result<Value, Response> {
    match account.send("inspect", text_of(status, "capability"), &[(ID, token)])?.answer().await {
        Ok(answer) => Ok(answer.json()),
        Err(deleted @ (404, ..)) => Err(deleted),
        Err((.., why)) => Ok(json!({ "refusal": why.trim() })),
    }
}

fn input(inspected: &Value) -> String {
    match inspected["refusal"].as_str() {
        Some(why) => format!("(not available: {why})"),
        None => payload(&bytes_of(inspected, "input"), inspected["input_compression"].is_string()),
    }
}

fn headers(headers: &Value) -> String {
    let line = |(name, value): (&String, &Value)| {
        let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        text::line(format!("{name}: {value}")) + "\n"
    };
    headers.as_object().into_iter().flatten().map(line).collect()
}

fn signal(taken: &Value) -> String {
    let mut text = format!("step {}: {}", taken["step"], text::line(text_of(taken, "name")));
    for (word, value) in [("at", time(&taken["time"])), ("from", text::line(text_of(taken, "user")))] {
        text.extend((!value.is_empty()).then(|| format!(" {word} {value}")));
    }
    text.push('\n');
    for line in text_of(taken, "question").lines() {
        text.extend(["  > ", line, "\n"]);
    }
    let data = match taken.get("data") {
        Some(_) => payload(&bytes_of(taken, "data"), false),
        None => "(too large to show)".to_owned(),
    };
    for line in data.lines() {
        text.extend(["    ", line, "\n"]);
    }
    text
}

fn bytes_of(object: &Value, member: &str) -> Vec<u8> {
    BASE64_STANDARD.decode(text_of(object, member)).unwrap_or_default()
}

fn payload(bytes: &[u8], is_compressed: bool) -> String {
    match bytes.len() {
        length if is_compressed => format!("({length} compressed bytes)"),
        ..=PAYLOAD_BYTES_MAX => text::lines(bytes),
        length => format!("{}… ({length} bytes in all)", text::lines(&bytes[..PAYLOAD_BYTES_MAX])),
    }
}

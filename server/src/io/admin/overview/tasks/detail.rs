//! One task, as fields and sections of text, so that the page and `top` show the same.

use super::account::{Account, encode, text_of};
use super::list::{self, TASKS, awaited, label, time};
use super::{causes, changes};
use crate::io::admin::overview::table::{Table, items, joined};
use crate::io::admin::query::Query;
use crate::io::admin::shard_queries::{request, response};
use crate::io::admin::state::Response;
use base64::prelude::{BASE64_STANDARD, Engine};
use ringbolt_protocol::headers::{self, COMPRESSION};
use ringbolt_protocol::text;
use ringbolt_streams::task_protocol::{ID, INPUT, RETRY_INPUT, STREAM, record_subject};
use serde_json::{Value, json};

const PAYLOAD_BYTES_MAX: usize = 64 << 10;

pub async fn show(account: &Account<'_>, id: &str) -> Result<Value, Response> {
    let token = encode(id);
    let status = account.send("get", "", &[(ID, &token)])?.answer().await?.json();
    let result = payload(&bytes_of(&status, "result"), status["compression"].is_string());
    let sections = [
        ("Note", text_of(&status["waiting"], "note").to_owned()),
        ("Errors", items(&status["errors"]).map(error).collect()),
        ("Result", result),
        ("Input", input(account, &token).await?),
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
        "parent": status["parent"].as_str().map(encode), "fields": fields(&status),
        "sections": sections.collect::<Value>(), "children": children.finish(),
    }))
}

/// The views spell out every control character in a string, so line ends and tabs must not be in one.
pub fn lines(bytes: impl AsRef<[u8]>) -> Value {
    text::lines(bytes).replace('\t', "    ").split('\n').collect()
}

fn fields(status: &Value) -> Value {
    let plain = |member| text_of(status, member).to_owned();
    let number = |member: &str, least| {
        let value = status[member].as_u64().filter(|value| *value >= least);
        value.map(|value| value.to_string()).unwrap_or_default()
    };
    let fields = [
        ("Error", causes::why(status)),
        ("Waits for", awaited(status)),
        ("Capability", plain("capability")),
        ("Tenant", plain("tenant")),
        ("Parent", plain("parent")),
        ("Children", number("children", 1)),
        ("Generation", number("generation", 2)),
        ("Step", number("step", 2)),
        ("Unread signals", joined(&status["signals"])),
        ("Submitted", time(&status["submitted"])),
        match status.get("finished") {
            Some(finished) => ("Finished", time(finished)),
            None => ("Deadline", time(&status["deadline"])),
        },
    ];
    let present = fields.into_iter().filter(|(_, text)| !text.is_empty());
    present.map(|(title, text)| json!({ "title": title, "text": text })).collect()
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

/// A task keeps its input until it has completed.
async fn input(account: &Account<'_>, token: &str) -> Result<String, Response> {
    let body = json!({ "last_by_subj": record_subject(token, INPUT) }).to_string();
    let found =
        response(request(account.state, &account.name, &format!("STREAM.MSG.GET.{STREAM}"), body)).await?;
    let [block, job] = ["hdrs", "data"].map(|member| bytes_of(&found["message"], member));
    let header_bytes =
        headers::find(&block, RETRY_INPUT).and_then(|text| str::from_utf8(text).ok()?.parse().ok());
    let (job_headers, input) = job.split_at_checked(header_bytes.unwrap_or(0)).unwrap_or_default();
    Ok(payload(input, headers::find(job_headers, COMPRESSION).is_some()))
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

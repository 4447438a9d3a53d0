//! Prints results as text or JSON, and keeps control characters in users' data from reaching a terminal.

use crate::failure::{Failure, Result, Status};
use base64::prelude::{BASE64_STANDARD, Engine};
use futures_util::FutureExt;
use ringbolt_client::{Message, tasks};
use ringbolt_protocol::text;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::time::SystemTime;

const COLUMN_WIDTH_MAX: usize = 128;
const PIPE_BUF: usize = 4096;

#[derive(Clone, Copy)]
pub struct Output {
    pub json: bool,
}

impl Output {
    /// Prints `value`, or else `text` on one line.
    pub fn line(self, value: &Value, text: impl AsRef<[u8]>) -> Result {
        write(self.format(value, text.as_ref()))
    }

    /// Prints `value`, or else a payload. A pipe or file gets the exact bytes, followed by `end`.
    pub fn payload(self, value: &Value, payload: &[u8], end: &[u8]) -> Result {
        if self.json {
            write(json_line(value))
        } else if io::stdout().is_terminal() {
            write(shown_payload(payload))
        } else {
            write([payload, end].concat())
        }
    }

    /// Prints an object, with a line for each member.
    pub fn fields(self, object: &Value) -> Result {
        write(if self.json { json_line(object) } else { fields("", object) })
    }

    /// Prints one object per line. The columns are JSON pointers.
    pub fn table(self, columns: &[&str], objects: &[Value]) -> Result {
        let mut lines = Lines::new(self);
        if self.json {
            objects.iter().try_for_each(|object| lines.add(json_line(object).as_bytes(), b""))?;
            return lines.flush();
        }
        let title = |column: &&str| column.rsplit('/').next().unwrap_or_default().to_uppercase();
        let mut rows: Vec<Vec<String>> = vec![columns.iter().map(title).collect()];
        for object in objects {
            rows.push(
                columns.iter().map(|column| cell(object.pointer(column).unwrap_or_default())).collect(),
            );
        }
        let width = |at: usize| rows.iter().map(|row| row[at].chars().count()).max().unwrap_or(0);
        let widths: Vec<usize> = (0..columns.len()).map(|at| width(at).min(COLUMN_WIDTH_MAX)).collect();
        for row in &rows {
            let line: String =
                row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}  ")).collect();
            lines.add(line.trim_end().as_bytes(), b"\n")?;
        }
        lines.flush()
    }

    /// Prints each name on a line, or as the only `member` of an object.
    pub fn names(self, member: &str, names: &[String]) -> Result {
        let mut lines = Lines::new(self);
        names.iter().try_for_each(|name| lines.line(|| json!({ member: name }), "", name.as_bytes()))?;
        lines.flush()
    }

    /// Reports progress on standard error.
    pub fn note(self, text: impl AsRef<str>) {
        self.report(&json!({ "note": text.as_ref() }), text.as_ref());
    }

    pub fn failure(self, Failure { status, message }: &Failure) {
        self.report(&json!({ "error": message, "status": *status as u8 }), &format!("ringbolt: {message}"));
    }

    fn report(self, value: &Value, text: &str) {
        // There is nowhere left to report a failure of this write.
        _ = io::stderr().write_all(self.format(value, text.as_bytes()).as_bytes());
    }

    fn format(self, value: &Value, text: &[u8]) -> String {
        if self.json { json_line(value) } else { text::line(text) + "\n" }
    }
}

/// Prints many lines with few system calls, and builds JSON only for `--json`.
///
/// Each write has whole lines and fits `PIPE_BUF`, unless one line is longer, so the lines of several
/// commands that share a pipe do not mix. End with `flush`. Dropping it also prints the rest, for a command
/// that fails, but ignores errors.
pub struct Lines {
    json: bool,
    is_terminal: bool,
    bytes: Vec<u8>,
}

impl Lines {
    pub fn new(out: Output) -> Lines {
        Lines { json: out.json, is_terminal: io::stdout().is_terminal(), bytes: Vec::new() }
    }

    /// Adds `value`, or else one line of `label` and `data`.
    pub fn line(&mut self, value: impl FnOnce() -> Value, label: impl Display, data: &[u8]) -> Result {
        if self.json {
            return self.add(json_line(&value()).as_bytes(), b"");
        }
        let start = self.bytes.len();
        write!(self.bytes, "{label}").expect("a vector takes everything");
        self.bytes.extend_from_slice(data);
        if !is_plain(&self.bytes[start..]) {
            let escaped = text::line(self.bytes.split_off(start));
            self.bytes.extend_from_slice(escaped.as_bytes());
        }
        self.bytes.push(b'\n');
        self.end_item(start)
    }

    /// Adds `value`, or else the message's payload after `label`, and its headers below.
    pub fn message(
        &mut self,
        value: impl FnOnce() -> Value,
        label: impl Display,
        message: &Message,
        is_raw: bool,
    ) -> Result {
        if is_raw && !self.json {
            return match self.is_terminal {
                true => self.add(shown_payload(&message.payload).as_bytes(), b""),
                false => self.add(&message.payload, b"\n"),
            };
        }
        self.line(value, format_args!("{label} "), &message.payload)?;
        if !self.json {
            for (name, text) in message.headers.iter() {
                self.line(Value::default, format_args!("  {name}: "), text.as_bytes())?;
            }
        }
        Ok(())
    }

    /// Awaits `next`, and prints the lines so far unless it is ready.
    ///
    /// A future that is not ready is dropped, and must lose nothing by that. If it were kept, its timeouts
    /// would run while a slow reader holds up the write.
    pub async fn next<T>(&mut self, mut next: impl AsyncFnMut() -> Result<T>) -> Result<T> {
        if !self.bytes.is_empty() {
            if let Some(item) = next().now_or_never() {
                return item;
            }
            self.flush()?;
        }
        next().await
    }

    pub fn flush(&mut self) -> Result {
        self.print(self.bytes.len())
    }

    fn add(&mut self, bytes: &[u8], end: &[u8]) -> Result {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        self.bytes.extend_from_slice(end);
        self.end_item(start)
    }

    fn end_item(&mut self, start: usize) -> Result {
        if self.bytes.len() > PIPE_BUF {
            self.print(start)?;
        }
        if self.bytes.len() >= PIPE_BUF { self.flush() } else { Ok(()) }
    }

    fn print(&mut self, end: usize) -> Result {
        let written = write(&self.bytes[..end]);
        self.bytes.drain(..if written.is_ok() { end } else { self.bytes.len() });
        written
    }
}

impl Drop for Lines {
    fn drop(&mut self) {
        _ = self.flush();
    }
}

/// Whether no byte needs an escape. Without an early exit, the compiler checks many bytes at once.
fn is_plain(bytes: &[u8]) -> bool {
    bytes.iter().fold(true, |is_plain, byte| is_plain & matches!(byte, b' '..=b'~'))
}

/// A payload for a terminal.
fn shown_payload(payload: &[u8]) -> String {
    text::lines(payload.strip_suffix(b"\n").unwrap_or(payload)) + "\n"
}

pub fn write(bytes: impl AsRef<[u8]>) -> Result {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes.as_ref()).and_then(|()| stdout.flush()).map_err(|error| {
        let status =
            if error.kind() == ErrorKind::BrokenPipe { Status::OutputClosed } else { Status::Failed };
        status.because(format!("cannot write the output: {error}"))
    })
}

pub fn message_json(message: &Message) -> Value {
    let mut headers: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    message.headers.iter().for_each(|(name, value)| headers.entry(name).or_default().push(value));
    let object = json!({
        "subject": message.subject,
        "reply": message.reply,
        "headers": headers,
        "priority": format!("{:?}", message.priority).to_lowercase(),
        "compression": format!("{:?}", message.compression).to_lowercase(),
    });
    with_bytes(object, "payload", &message.payload)
}

/// A task without its result, and without the fields that it does not have.
pub fn task_json(status: &tasks::Status) -> Value {
    let errors = Vec::from_iter(status.errors.iter().map(error_json));
    let attempts = Vec::from_iter(status.attempts.iter().map(attempt_json));
    without_nulls(json!({
        "id": status.id,
        "capability": status.capability,
        "state": status.state.to_string(),
        "generation": status.generation,
        "attempt": status.attempt,
        "worker": status.worker,
        "submitted": status.submitted.map(time),
        "deadline": status.deadline.map(time),
        "finished": status.finished.map(time),
        "reason": status.reason,
        "error": status.error,
        "errors": (!errors.is_empty()).then_some(errors),
        "attempts": (!attempts.is_empty()).then_some(attempts),
        "tenant": status.tenant,
        "parent": status.parent,
        "step": (status.step > 1).then_some(status.step),
        "children": (status.children > 0).then_some(status.children),
        "waiting": status.waiting.as_ref().map(waiting_json),
        "signals": (!status.signals.is_empty()).then_some(&status.signals),
        "blocked": status.blocked.as_ref().map(blocked_json),
        "waits_for": status.waits_for.as_ref().map(waits_for_json),
        "deleted": status.deleted.then_some(true),
    }))
}

/// Like `task_json`, with the result.
pub fn result_json(status: &tasks::Status) -> Value {
    match &status.result {
        Some(result) => with_bytes(task_json(status), "result", result),
        None => task_json(status),
    }
}

fn waiting_json(waiting: &tasks::Waiting) -> Value {
    without_nulls(json!({
        "signal": waiting.signal,
        "children": waiting.children.then_some(true),
        "until": waiting.until.map(time),
        "since": waiting.since.map(time),
        "note": waiting.note,
        "question": waiting.question,
    }))
}

fn waits_for_json(tasks::WaitsFor { cause, scope, until, similar, text, .. }: &tasks::WaitsFor) -> Value {
    let until = until.map(time);
    without_nulls(json!({ "cause": cause, "scope": scope, "until": until, "similar": similar, "text": text }))
}

fn blocked_json(blocked: &tasks::Blocked) -> Value {
    without_nulls(json!({
        "key": blocked.key,
        "holder": blocked.holder,
        "deadlock": blocked.deadlock.then_some(true),
    }))
}

fn attempt_json(attempt: &tasks::Attempt) -> Value {
    without_nulls(json!({
        "step": attempt.step,
        "attempt": attempt.attempt,
        "worker": attempt.worker,
        "time": attempt.time.map(time),
    }))
}

fn error_json(error: &tasks::AttemptError) -> Value {
    without_nulls(json!({
        "generation": error.generation,
        "step": error.step,
        "attempt": error.attempt,
        "worker": error.worker,
        "time": error.time.map(time),
        "cause": error.cause,
        "error": error.error,
        "detail": error.detail,
    }))
}

pub fn without_nulls(mut object: Value) -> Value {
    object.as_object_mut().expect("an object").retain(|_, value| !value.is_null());
    object
}

/// Adds text as the member `name`, and other bytes as `name_base64`.
pub fn with_bytes(mut object: Value, name: &str, bytes: &[u8]) -> Value {
    match str::from_utf8(bytes) {
        Ok(text) => object[name] = text.into(),
        Err(_) => object[format!("{name}_base64")] = BASE64_STANDARD.encode(bytes).into(),
    }
    object
}

pub fn time(time: SystemTime) -> String {
    humantime::format_rfc3339_nanos(time.max(SystemTime::UNIX_EPOCH)).to_string()
}

pub fn cell(value: &Value) -> String {
    let text = match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(cell).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    };
    if text.is_empty() { "-".to_owned() } else { text::line(text) }
}

fn fields(prefix: &str, object: &Value) -> String {
    let line = |(key, value): (&String, &Value)| match text::line(key) {
        key if value.is_object() => fields(&format!("{prefix}{key}."), value),
        key => format!("{prefix}{key}: {}\n", cell(value)),
    };
    object.as_object().into_iter().flatten().map(line).collect()
}

pub fn json_line(value: &Value) -> String {
    format!("{}\n", text::json(&value.to_string()))
}

//! Reads what `inspect` adds to a status: the input with its headers, the checkpoint and the signals that the
//! task has taken. Each part is read by itself, so that it may come from the disk.

use std::task::{Poll, ready};

use base64::prelude::{BASE64_STANDARD, Engine};
use ringbolt_protocol::headers::COMPRESSION;
use serde_json::{Value, json};

use super::damage::read_record;
use super::records::{fields, is_passed_on, job_in};
use super::signal_notes;
use super::site::Site;
use super::step::{Step, Taken};
use crate::base::budget::Budget;
use crate::base::task_protocol::{CHECKPOINT, INPUT, KEY, SIGNALS, decode};
use crate::base::time::Time;

/// The value of a header is masked if its name contains one of these.
const SECRET_WORDS: [&str; 10] =
    ["auth", "cookie", "token", "secret", "password", "credential", "signature", "session", "key", "jwt"];

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Input,
    Checkpoint,
    Step,
    /// The signals that are left, oldest first, and those that are read, newest first.
    Signals(Vec<Taken>, Vec<Value>),
}

#[derive(Debug, Default)]
pub struct Inspection {
    stage: Stage,
    /// The data of the signals so far. Together, they get the size of one message.
    signal_bytes: usize,
}

fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    SECRET_WORDS.iter().any(|word| name.contains(word))
}

fn encode(bytes: &[u8], budget: &mut Budget) -> Value {
    budget.charge_bytes(8 * bytes.len());
    BASE64_STANDARD.encode(bytes).into()
}

/// Names a part that is damaged, so that it does not look absent.
fn note_damage(status: &mut Value, part: &str) {
    match status["unreadable"].as_array_mut() {
        Some(parts) => parts.push(part.into()),
        None => status["unreadable"] = json!([part]),
    }
}

impl Inspection {
    /// `ticket` is that of the task's submission.
    pub fn advance(
        &mut self,
        id: &str,
        ticket: u64,
        status: &mut Value,
        site: &mut Site<'_, '_>,
    ) -> Poll<()> {
        loop {
            self.stage = match &mut self.stage {
                // A completed task has its input only if its capability keeps everything.
                Stage::Input if !ready!(read_input(id, status, site)) && status["state"] == "completed" => {
                    return Poll::Ready(());
                }
                Stage::Input => Stage::Checkpoint,
                Stage::Checkpoint => {
                    let sequence = ready!(site.machine.task_record(id, CHECKPOINT));
                    match ready!(read_record(&mut site.machine.messages, CHECKPOINT, sequence)) {
                        Ok(None) => {}
                        Ok(Some(state)) => {
                            status["checkpoint"] = encode(state.parts().1, &mut site.turn.budget);
                        }
                        Err(_) => note_damage(status, "checkpoint"),
                    }
                    Stage::Step
                }
                Stage::Step => {
                    let step = ready!(Step::find(id, ticket, site)).ok().flatten();
                    Stage::Signals(step.map(|step| step.taken).unwrap_or_default(), Vec::new())
                }
                Stage::Signals(left, read) => {
                    while let Some(taken) = left.last() {
                        read.push(ready!(read_signal(id, taken, &mut self.signal_bytes, site)));
                        left.pop();
                        ready!(site.turn.budget.take(16));
                    }
                    if !read.is_empty() {
                        status["taken"] = read.drain(..).rev().collect();
                    }
                    return Poll::Ready(());
                }
            };
            ready!(site.turn.budget.take(32));
        }
    }
}

/// Returns whether the task has the record.
fn read_input(id: &str, status: &mut Value, site: &mut Site<'_, '_>) -> Poll<bool> {
    let sequence = ready!(site.machine.task_record(id, INPUT));
    let Ok(record) = ready!(read_record(&mut site.machine.messages, INPUT, sequence)) else {
        note_damage(status, "input");
        return Poll::Ready(true);
    };
    let Some((block, input)) = record.and_then(job_in) else { return Poll::Ready(false) };
    site.turn.budget.charge_bytes(16 * block.len());
    status["input"] = encode(input, &mut site.turn.budget);
    for (name, value) in fields(block).flatten() {
        match name {
            KEY => status["key"] = decode(value.as_bytes()).into(),
            COMPRESSION => status["input_compression"] = value.into(),
            _ if !is_passed_on(name) => {}
            _ if is_secret(name) => status["headers"][name] = "***".into(),
            _ => {
                let member = &mut status["headers"][name];
                *member =
                    member.as_str().map_or(value.to_owned(), |first| format!("{first}, {value}")).into();
            }
        }
    }
    Poll::Ready(true)
}

fn read_signal(id: &str, taken: &Taken, bytes: &mut usize, site: &mut Site<'_, '_>) -> Poll<Value> {
    let Taken { signal, step } = taken;
    let mut fields = json!({ "name": decode(signal.name.as_bytes()), "number": signal.number, "step": step });
    let sequence = ready!(site.machine.series_record(id, SIGNALS, signal.slot));
    if let Ok(Some(record)) = ready!(read_record(&mut site.machine.messages, SIGNALS, sequence)) {
        let (block, data) = record.parts();
        site.turn.budget.charge_bytes(16 * block.len());
        fields["time"] = json!(Time(record.time));
        signal_notes::describe(block, &mut fields);
        *bytes += data.len();
        if *bytes <= site.turn.host.payload_bytes_max() {
            fields["data"] = encode(data, &mut site.turn.budget);
        }
    }
    Poll::Ready(fields)
}

//! The tool that reads the stored output of a task, one part at a time.

use crate::arguments::Parameters;
use crate::bus::Bus;
use crate::reply::{Outcome, PAYLOAD_BYTES, Reply};
use crate::tasks::waiting_time;
use ringbolt_client::Error;
use ringbolt_client::tasks::{Cut, Output, OutputEvent};
use rmcp::schemars::{self, JsonSchema};
use rmcp::{tool, tool_router};
use serde::Deserialize;
use serde_json::json;
use std::time::{Duration, Instant};

/// A worker that never stops writing must not keep a call from returning.
const READING_TIME_MAX: Duration = Duration::from_secs(5);

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Read {
    id: String,
    /// Needed only if the bus permits reading tasks by capability.
    capability: Option<String>,
    /// The cursor of the previous result. Without one, the output is read from its start.
    cursor: Option<String>,
    /// How long to wait for more output: not at all by default, at most 600.
    seconds: Option<usize>,
}

#[tool_router(router = output_tools, vis = "pub")]
impl Bus {
    /// Returns the next part of what a task's worker has written. Repeat with `cursor` until the result has
    /// the task's final `state`; `more` means that there is more already. `start` marks the first part of an
    /// attempt, which replaces the earlier output of its step except for the first `kept` chunks. `cuts` says
    /// why output is missing.
    #[tool]
    async fn task_output(&self, Parameters(wanted): Parameters<Read>) -> Outcome {
        let deadline = Instant::now() + waiting_time(wanted.seconds)?.unwrap_or_default();
        let task = self.client().await?.tasks().task(&wanted.id, wanted.capability.as_deref())?;
        let output = task.output(wanted.cursor.as_deref())?;
        let mut fields = json!({});
        let mut payload = Vec::new();
        let mut cuts = Vec::new();
        let mut cursor = output.cursor();
        let has_more = loop {
            let event = match output.next_within(deadline.saturating_duration_since(Instant::now())).await {
                Ok(Some(event)) => event,
                Ok(None) | Err(Error::TimedOut) => break false,
                Err(error) => return Err(error.into()),
            };
            if !payload.is_empty() && (starts_part(&event, &payload) || deadline.elapsed() > READING_TIME_MAX)
            {
                break true;
            }
            match event {
                OutputEvent::Start { generation, step, attempt } => {
                    fields["start"] = json!({ "generation": generation, "step": step, "attempt": attempt });
                    fields["start"]["kept"] = output.kept().into();
                }
                OutputEvent::Chunk(chunk) => payload.extend_from_slice(chunk.characters()),
                OutputEvent::Cut(cut) => cuts.push(cut.to_string()),
                _ => {}
            }
            cursor = output.cursor();
        };
        // Text leaves a split character to the next part. Other data may end with what looks like one.
        if str::from_utf8(&payload).is_err() {
            let (position, rest) = Output::split_character(&cursor)?;
            payload.extend_from_slice(&rest);
            cursor = position.to_owned();
        }
        fields["cursor"] = cursor.into();
        fields["more"] = has_more.into();
        if let Some(state) = output.state().filter(|_| !has_more) {
            fields["state"] = state.to_string().into();
        }
        if !cuts.is_empty() {
            fields["cuts"] = cuts.into();
        }
        Ok(Reply(self.answers.first_page(fields, &payload)))
    }
}

fn starts_part(event: &OutputEvent, payload: &[u8]) -> bool {
    match event {
        OutputEvent::Chunk(chunk) => payload.len() + chunk.characters().len() > PAYLOAD_BYTES,
        OutputEvent::Cut(cut) => *cut == Cut::Expired,
        _ => true,
    }
}

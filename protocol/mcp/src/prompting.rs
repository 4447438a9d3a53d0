//! Prompts an agent of the Synadia Agent Protocol, and collects its streamed answer in the background.

use crate::answers::{Answer, Answers, Shared, State};
use crate::arguments::Parameters;
use crate::bus::Bus;
use crate::replies::Replies;
use crate::reply::{self, Outcome, Problem, Reply};
use crate::services::Endpoint;
use crate::writing::{Content, check_service_error};
use base64::prelude::{BASE64_STANDARD, Engine};
use ringbolt_cli::failure::unanswered;
use rmcp::schemars::{self, JsonSchema};
use rmcp::{tool, tool_router};
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

const RUNNING_MAX: usize = 16;
/// For the text and the attachments of one answer.
const ANSWER_BYTES_MAX: usize = 8 << 20;
const ATTACHMENTS_MAX: usize = 32;
const FILE_NAME_BYTES_MAX: usize = 255;
const QUESTIONS_MAX: usize = 8;
const QUESTION_BYTES_MAX: usize = 6 << 10;
const UNREAD_TIME_MAX: Duration = Duration::from_secs(3600);
const AGENT_GONE: &str = "the agent has gone away: see services_find";

static RUNNING: Semaphore = Semaphore::const_new(RUNNING_MAX);

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Prompt {
    /// From services_find.
    subject: String,
    prompt: String,
    /// How long to wait before returning the answer so far: 30 by default, at most 600.
    seconds: Option<usize>,
    /// The answer fails if the agent sends nothing for this long: 300 by default, at most 3600.
    idle_seconds: Option<usize>,
}

#[derive(Deserialize)]
struct Chunk {
    r#type: String,
    #[serde(default)]
    data: Value,
}

/// Appends an agent's chunks to its answer.
struct Collector {
    replies: Replies,
    idle: Duration,
    answer: Shared,
    answers: Arc<Answers>,
    received_bytes: usize,
    _slot: SemaphorePermit<'static>,
}

#[tool_router(router = prompting_tools, vis = "pub")]
impl Bus {
    /// Prompts an agent of the Synadia Agent Protocol and returns its streamed answer as one text. While
    /// `state` is `working`, continue with answer_read instead of prompting again. If the agent has
    /// `questions`, answer each with the publish tool on its reply_subject, if that is allowed.
    #[tool]
    async fn agent_prompt(&self, Parameters(wanted): Parameters<Prompt>) -> Outcome {
        let Prompt { subject, prompt, seconds, idle_seconds } = wanted;
        self.authorize("agent_prompt", &subject, &Content::default())?;
        let wait = reply::wait(seconds)?;
        let idle = Duration::from_secs(reply::bounded("idle_seconds", idle_seconds, 300, 3600)? as u64);
        if prompt.is_empty() {
            return Err(Problem("prompt must not be empty".into()));
        }
        let slot = RUNNING.try_acquire().map_err(|_| {
            Problem(format!("{RUNNING_MAX} agents are still answering: wait for one with answer_read"))
        })?;
        // As plain text, a prompt that starts with a brace would be read as an envelope.
        let envelope = json!({ "prompt": prompt }).to_string();
        let endpoint = self.prompt_endpoint(&subject, self.timeout).await?;
        if let Some(max) = payload_bytes_max(&endpoint).filter(|&max| envelope.len() > max) {
            let bytes = envelope.len();
            return Err(Problem(format!(
                "the encoded prompt has {bytes} bytes, and the agent accepts {max}"
            )));
        }
        let replies = Replies::open(self).await?;
        replies
            .request(&subject, envelope.as_bytes())
            .await
            .map_err(|error| unanswered(error, AGENT_GONE))?;
        let (answer, answers) = (Answer::new(Vec::new(), State::Working), self.answers.clone());
        let id = answers.keep(answer.clone());
        tokio::spawn(Collector { replies, idle, answer, answers, received_bytes: 0, _slot: slot }.run());
        let page = self.answers.read(&id, 0, wait).await?;
        let has_content = page["payload"] != "" || page["attachments"].is_array();
        match page["error"].as_str() {
            Some(error) if !has_content => Err(Problem(error.to_owned())),
            _ => Ok(Reply(page)),
        }
    }
}

/// Reads a limit such as `512KB`. The protocol's SDKs count in powers of 1024.
fn payload_bytes_max(endpoint: &Endpoint) -> Option<usize> {
    let text = endpoint.metadata.as_ref()?.get("max_payload")?.as_str()?.to_ascii_uppercase();
    let units = [("B", 1), ("KB", 1 << 10), ("MB", 1 << 20), ("GB", 1 << 30)];
    units.iter().find_map(|&(unit, bytes)| text.strip_suffix(unit)?.parse::<usize>().ok()?.checked_mul(bytes))
}

impl Collector {
    async fn run(mut self) {
        let state = match self.collect().await {
            Ok(()) => State::Completed,
            Err(Problem(error)) => State::Failed(reply::start_of(&error, reply::PAYLOAD_BYTES).to_owned()),
        };
        self.answer.send_modify(|answer| {
            answer.state = state;
            answer.bytes.shrink_to_fit();
            // Its reader has yet to see the end, so it must not be the first answer to be dropped.
            answer.read_at = Instant::now().into_std();
        });
    }

    async fn collect(&mut self) -> Outcome<()> {
        loop {
            let next = self.replies.next(Instant::now() + self.idle).await;
            let Some(message) = next.map_err(|error| unanswered(error, AGENT_GONE))? else {
                let seconds = self.idle.as_secs();
                return Err(Problem(format!(
                    "the agent sent nothing for {seconds} s: it may still be working"
                )));
            };
            check_service_error(&message)?;
            if !message.payload.is_empty() {
                self.add(&serde_json::from_slice(&message.payload).map_err(invalid)?)?;
            } else if message.headers.is_empty() {
                return Ok(());
            }
            if self.answer.borrow().read_at.elapsed() > UNREAD_TIME_MAX {
                return Err(Problem("the answer was not read for an hour, so the rest was dropped".into()));
            }
        }
    }

    fn add(&mut self, Chunk { r#type, data }: &Chunk) -> Outcome<()> {
        match r#type.as_str() {
            "response" => self.add_text(data.as_str().map_or_else(|| field(data, "text"), Ok)?)?,
            "query" => self.add_question(field(data, "prompt")?, field(data, "reply_subject")?),
            // A status only shows that the agent is alive, and later versions may add types.
            _ => return Ok(()),
        }
        data["attachments"].as_array().into_iter().flatten().try_for_each(|one| self.add_attachment(one))
    }

    fn add_text(&mut self, text: &str) -> Outcome<()> {
        self.count(text.len())?;
        self.answer.send_modify(|answer| answer.bytes.extend_from_slice(text.as_bytes()));
        Ok(())
    }

    fn add_question(&self, prompt: &str, subject: &str) {
        let question =
            reply::shortened(json!({ "prompt": prompt, "reply_subject": subject }), QUESTION_BYTES_MAX);
        self.answer.send_modify(|answer| {
            answer.questions.insert(0, question);
            answer.questions.truncate(QUESTIONS_MAX);
            answer.has_new_question = true;
        });
    }

    /// An attachment becomes an answer of its own.
    fn add_attachment(&mut self, attachment: &Value) -> Outcome<()> {
        if self.answer.borrow().attachments.len() == ATTACHMENTS_MAX {
            return Err(Problem(format!("the answer has more than {ATTACHMENTS_MAX} attachments")));
        }
        let name = reply::start_of(field(attachment, "filename")?, FILE_NAME_BYTES_MAX);
        let content = BASE64_STANDARD.decode(field(attachment, "content")?).map_err(invalid)?;
        self.count(content.len())?;
        let mut entry = json!({ "filename": name, "payload_bytes": content.len() });
        entry["answer_id"] = self.answers.keep(Answer::new(content, State::Completed)).into();
        self.answer.send_modify(|answer| answer.attachments.push(entry));
        Ok(())
    }

    fn count(&mut self, bytes: usize) -> Outcome<()> {
        self.received_bytes += bytes;
        if self.received_bytes > ANSWER_BYTES_MAX {
            return Err(Problem(format!("the answer is longer than {} MiB", ANSWER_BYTES_MAX >> 20)));
        }
        Ok(())
    }
}

fn field<'a>(object: &'a Value, name: &str) -> Outcome<&'a str> {
    object[name].as_str().ok_or_else(|| invalid(format!("{name} is missing")))
}

fn invalid(reason: impl std::fmt::Display) -> Problem {
    Problem(format!("the agent sent an invalid chunk: {reason}"))
}

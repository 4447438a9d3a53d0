//! The tools that send messages. Each use is checked against the operator's patterns, and logged.

use crate::allowed::Allowed;
use crate::arguments::Parameters;
use crate::bus::{Bus, log};
use crate::reply::{self, Outcome, PREVIEW_BYTES, Problem, Reply};
use ringbolt_cli::failure::unanswered;
use ringbolt_cli::output::time;
use ringbolt_client::{Error, Headers, Message, Priority, Publish};
use rmcp::schemars::{self, JsonSchema};
use rmcp::{tool, tool_router};
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::SystemTime;

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Content {
    /// Text, such as serialized JSON.
    payload: String,
    headers: BTreeMap<String, String>,
    priority: Lane,
}

#[derive(Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum Lane {
    Critical,
    High,
    #[default]
    Normal,
    Low,
    Background,
}

impl From<Lane> for Priority {
    fn from(lane: Lane) -> Priority {
        match lane {
            Lane::Critical => Priority::Critical,
            Lane::High => Priority::High,
            Lane::Normal => Priority::Normal,
            Lane::Low => Priority::Low,
            Lane::Background => Priority::Background,
        }
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Call {
    capability: String,
    /// How long to wait for the reply: 30 by default, at most 600.
    seconds: Option<usize>,
    #[serde(flatten)]
    content: Content,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Request {
    subject: String,
    /// How long to wait for the reply: 30 by default, at most 600.
    seconds: Option<usize>,
    #[serde(flatten)]
    content: Content,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Outgoing {
    subject: String,
    #[serde(flatten)]
    content: Content,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Replay {
    /// From dead_letters.
    id: String,
}

#[tool_router(router = writing_tools, vis = "pub")]
impl Bus {
    /// Sends a request to the least loaded healthy agent that has a capability, and returns its reply.
    #[tool]
    async fn agent_call(&self, Parameters(call): Parameters<Call>) -> Outcome {
        self.authorize("agent_call", &call.capability, &call.content)?;
        let nobody = "no healthy agent has this capability: see agents_find";
        self.ask(&format!("$REG.call.{}", call.capability), &call.content, call.seconds, nobody).await
    }

    /// Sends a request and returns the first reply. On the subject of a stream, that is the stream's
    /// acknowledgement.
    #[tool]
    async fn request(&self, Parameters(request): Parameters<Request>) -> Outcome {
        self.authorize("request", &request.subject, &request.content)?;
        self.ask(&request.subject, &request.content, request.seconds, "the subject has no subscriber").await
    }

    /// Publishes a message. Success means that the server accepted it, not that a client received it.
    #[tool]
    async fn publish(&self, Parameters(message): Parameters<Outgoing>) -> Outcome {
        self.authorize("publish", &message.subject, &message.content)?;
        // On a shared connection, a concurrent call could take the report of a refusal.
        let (headers, client) = (message.content.headers(&self.allowed)?, self.connect().await?);
        client.send(message.content.to(&message.subject, &headers)).await?;
        client.flush().await?;
        self.answers.settle_question(&message.subject);
        Ok(Reply(json!({ "published": message.subject })))
    }

    /// Publishes a dead letter again to all subscribers of its subject, and then deletes it.
    #[tool]
    async fn dead_letter_replay(&self, Parameters(Replay { id }): Parameters<Replay>) -> Outcome {
        let letter = self.letters(json!({ "id": id })).await?;
        self.authorize(
            "dead_letter_replay",
            letter["subject"].as_str().unwrap_or_default(),
            &Content::default(),
        )?;
        match self.http("POST", "/dead-letters/replay", json!({ "id": id })).await?["count"].as_u64() {
            Some(1..) => Ok(Reply(json!({ "replayed": id }))),
            _ => Err(Problem(format!(
                "dead letter {id} was not replayed: does its subject have a subscriber?"
            ))),
        }
    }
}

impl Bus {
    pub fn authorize(&self, tool: &str, subject: &str, content: &Content) -> Outcome<()> {
        let verdict =
            self.allowed.check(tool, subject).map_err(Problem::from).and(content.headers(&self.allowed));
        let outcome = if verdict.is_ok() { "allowed" } else { "refused" };
        log(&format!("{} {outcome} {tool} {subject}", time(SystemTime::now())));
        verdict.map(drop)
    }

    async fn ask(&self, subject: &str, content: &Content, seconds: Option<usize>, nobody: &str) -> Outcome {
        let (headers, timeout) = (content.headers(&self.allowed)?, reply::wait(seconds)?);
        match self.client().await?.send_request(content.to(subject, &headers), timeout).await {
            Ok(message) => {
                check_service_error(&message)?;
                Ok(Reply(self.answers.first_page(reply::message_fields(&message), &message.payload)))
            }
            Err(Error::TimedOut) => {
                Err(Problem(format!("no reply in {} s: it may still take effect", timeout.as_secs())))
            }
            Err(error) => Err(unanswered(error, nobody).into()),
        }
    }
}

/// Fails if a reply has the error headers of the NATS services API.
pub fn check_service_error(message: &Message) -> Outcome<()> {
    let [error, code] =
        ["Nats-Service-Error", "Nats-Service-Error-Code"].map(|name| message.headers.get(name));
    if error.is_none() && code.is_none() {
        return Ok(());
    }
    let mut text = format!("the responder reported an error: {}", error.unwrap_or_default());
    text.extend(code.map(|code| format!(" (code {code})")));
    if let Ok(details) = str::from_utf8(&message.payload)
        && !details.is_empty()
    {
        text += &format!(": {}", reply::start_of(details, PREVIEW_BYTES));
    }
    Err(Problem(text))
}

impl Content {
    pub fn of_headers(headers: BTreeMap<String, String>) -> Content {
        Content { headers, ..Content::default() }
    }

    pub fn headers(&self, allowed: &Allowed) -> Outcome<Headers> {
        let mut headers = Headers::new();
        for (name, value) in &self.headers {
            allowed.check_header(name, value)?;
            headers.append(name, value)?;
        }
        Ok(headers)
    }

    fn to<'a>(&'a self, subject: &'a str, headers: &'a Headers) -> Publish<'a> {
        Publish::new(subject, self.payload.as_bytes()).headers(headers).priority(self.priority.into())
    }
}

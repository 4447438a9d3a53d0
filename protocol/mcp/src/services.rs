//! Discovery through the NATS services API. Any client can announce anything, so an announcement only
//! informs the model: the tools that send take a subject, and check it like any other.

use crate::allowed::Allowed;
use crate::arguments::Parameters;
use crate::bus::Bus;
use crate::replies::Replies;
use crate::reply::{self, Outcome, Problem, Reply};
use ringbolt_client::Error;
use ringbolt_protocol::subject::{Pattern, matches};
use rmcp::schemars::{self, JsonSchema};
use rmcp::{tool, tool_router};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The names that the Synadia Agent Protocol gives its service and its streaming endpoint.
const AGENT_SERVICE: &str = "agents";
const PROMPT_ENDPOINT: &str = "prompt";
const NAME_BYTES_MAX: usize = 256;
/// For the texts and metadata of a service, and again for those of an endpoint.
const DETAILS_BYTES_MAX: usize = 4 << 10;

type Metadata = Option<BTreeMap<String, Value>>;

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct Find {
    /// Only the service with this name. Agents of the Synadia Agent Protocol are all named `agents`.
    name: Option<String>,
    /// If the previous result was truncated, its last `key`.
    after: String,
    /// 10 by default, at most 100.
    limit: Option<usize>,
    /// How long to collect announcements: 1 by default, at most 30.
    seconds: Option<usize>,
}

/// One instance's reply to `$SRV.INFO`.
#[derive(Deserialize)]
struct Announcement {
    name: String,
    version: Option<String>,
    description: Option<String>,
    metadata: Metadata,
    endpoints: Option<Vec<Endpoint>>,
}

#[derive(Deserialize)]
pub struct Endpoint {
    name: String,
    subject: String,
    pub metadata: Metadata,
}

/// The announcements that arrive until a deadline.
struct Survey {
    replies: Replies,
    deadline: Instant,
    invalid: u64,
}

#[tool_router(router = service_tools, vis = "pub")]
impl Bus {
    /// Finds the agents and services that announce themselves through the NATS services API (micro), with
    /// one row per endpoint. `call_with` names the tool that calls the row's subject, and is null if the
    /// operator has not allowed that subject.
    #[tool]
    async fn services_find(&self, Parameters(wanted): Parameters<Find>) -> Outcome {
        let (limit, seconds) =
            (reply::limit(wanted.limit)?, reply::bounded("seconds", wanted.seconds, 1, 30)?);
        let mut survey =
            Survey::start(self, wanted.name.as_deref(), Duration::from_secs(seconds as u64)).await?;
        let (mut rows, mut is_truncated) = (BTreeMap::new(), false);
        while let Some(announcement) = survey.next().await? {
            let service = announcement.details();
            for endpoint in announcement.endpoints.iter().flatten() {
                let key = format!("{} {}", announcement.name, endpoint.subject.escape_default());
                if key <= wanted.after {
                    continue;
                }
                let entry = rows
                    .entry(key)
                    .or_insert_with(|| (announcement.row(endpoint, &service, &self.allowed), 0));
                entry.1 += 1u64;
                if rows.len() > limit {
                    rows.pop_last();
                    is_truncated = true;
                }
            }
        }
        let rows = rows.into_iter().map(|(key, (mut row, instances))| {
            row["key"] = key.into();
            row["instances"] = instances.into();
            row
        });
        Ok(Reply(json!({
            "endpoints": rows.collect::<Value>(), "truncated": is_truncated,
            "invalid_replies": survey.invalid,
        })))
    }
}

impl Bus {
    /// The first announced prompt endpoint that serves a subject.
    pub async fn prompt_endpoint(&self, subject: &str, time: Duration) -> Outcome<Endpoint> {
        let mut survey = Survey::start(self, Some(AGENT_SERVICE), time).await?;
        let serves = |one: &Endpoint| one.name == PROMPT_ENDPOINT && matches(&one.subject, subject);
        while let Some(announcement) = survey.next().await? {
            if let Some(endpoint) = announcement.endpoints.into_iter().flatten().find(serves) {
                return Ok(endpoint);
            }
        }
        Err(Problem(format!("no agent announces the prompt subject {subject}: see services_find")))
    }
}

impl Survey {
    async fn start(bus: &Bus, name: Option<&str>, time: Duration) -> Outcome<Survey> {
        let subject = match name {
            None => "$SRV.INFO".to_owned(),
            Some(name) if is_name(name) => format!("$SRV.INFO.{name}"),
            Some(name) => {
                return Err(Problem(format!("'{name}' is not a service name: use letters, digits, - and _")));
            }
        };
        let replies = Replies::open(bus).await?;
        let deadline = match replies.request(&subject, b"").await {
            Ok(()) => Instant::now() + time,
            Err(Error::NoResponders) => Instant::now(),
            Err(error) => return Err(Problem(format!("{subject}: {error}"))),
        };
        Ok(Survey { replies, deadline, invalid: 0 })
    }

    async fn next(&mut self) -> Outcome<Option<Announcement>> {
        loop {
            let reply = match self.replies.next(self.deadline).await {
                Ok(Some(reply)) => reply,
                Ok(None) | Err(Error::NoResponders) => return Ok(None),
                Err(error) => return Err(error.into()),
            };
            match serde_json::from_slice(&reply.payload).ok().filter(Announcement::is_valid) {
                Some(announcement) => return Ok(Some(announcement)),
                None => self.invalid += 1,
            }
        }
    }
}

impl Announcement {
    fn is_valid(&self) -> bool {
        is_name(&self.name)
            && self.endpoints.iter().flatten().all(|one| Pattern::new(one.subject.as_bytes()).is_ok())
    }

    fn details(&self) -> Value {
        let Announcement { name, version, description, metadata, .. } = self;
        let details =
            json!({ "name": name, "version": version, "description": description, "metadata": metadata });
        reply::shortened(details, DETAILS_BYTES_MAX)
    }

    fn row(&self, endpoint: &Endpoint, service: &Value, allowed: &Allowed) -> Value {
        let is_prompt = self.name == AGENT_SERVICE && endpoint.name == PROMPT_ENDPOINT;
        let tool = if is_prompt { "agent_prompt" } else { "request" };
        let details = json!({ "name": endpoint.name, "metadata": endpoint.metadata });
        json!({
            "service": service,
            "endpoint": reply::shortened(details, DETAILS_BYTES_MAX),
            "subject": endpoint.subject,
            "call_with": allowed.reaches(tool, &endpoint.subject).then_some(tool),
        })
    }
}

fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

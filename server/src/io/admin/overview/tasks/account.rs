//! Chooses the account of a request, and sends task requests in it.

use crate::io::admin::shard_queries::{await_reply, request, response, send_request};
use crate::io::admin::state::{AdminState, Response, TEXT};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ringbolt_protocol::{headers, text};
use ringbolt_shard::auth::GLOBAL_ACCOUNT;
use ringbolt_streams::task_protocol::{RECORDS, REQUESTS, is_capability};
use serde_json::{Value, json};
use std::fmt::Display;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

/// Concurrent requests.
const AT_ONCE: usize = 64;
/// A view answers with what it has after this time, well before the page and `top` give up. A search takes so
/// long only while a new leader summarizes a long history, and the next update then finds the rest.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(3);

pub fn problem(status: u16, text: impl Display) -> Response {
    (status, TEXT, format!("{text}\n"))
}

/// The form of an id or a name in headers.
pub fn encode(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// A string member, or nothing.
pub fn text_of<'v>(object: &'v Value, member: &str) -> &'v str {
    object[member].as_str().unwrap_or_default()
}

/// The views spell out every control character in a string, so line ends and tabs must not be in one.
pub fn lines(bytes: impl AsRef<[u8]>) -> Value {
    text::lines(bytes).replace('\t', "    ").split('\n').collect()
}

/// What a caller may do with tasks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Viewer {
    /// Nothing.
    Stranger,
    /// Read them, and no other page.
    OnlyTasks,
    /// Read them, and the pages of a reader.
    ReadsAll,
    Administrator,
}

impl Viewer {
    pub fn may_change(self) -> bool {
        self == Viewer::Administrator
    }
}

pub struct Account<'s> {
    pub state: &'s AdminState,
    pub name: String,
    pub viewer: Viewer,
    asked_at: Instant,
}

impl<'s> Account<'s> {
    /// Without a name, takes the first account that has tasks.
    pub async fn select(
        state: &'s AdminState,
        name: Option<&str>,
        viewer: Viewer,
    ) -> Result<Account<'s>, Response> {
        let default = Account { state, name: GLOBAL_ACCOUNT.to_owned(), viewer, asked_at: Instant::now() };
        let is_known = |name: &str| state.settings().account_names().iter().any(|known| known == name);
        let name = match name {
            Some(name) if is_known(name) => Some(name.to_owned()),
            Some(name) => return Err(problem(400, format!("there is no account {name:?}"))),
            None => default.choices().await?.into_iter().next(),
        };
        Ok(Account { name: name.unwrap_or(default.name), ..default })
    }

    /// Whether a search may ask for a further page.
    pub fn has_time(&self) -> bool {
        self.asked_at.elapsed() < SEARCH_TIME_MAX
    }

    /// The accounts that have tasks.
    pub async fn choices(&self) -> Result<Vec<String>, Response> {
        let mut found = Vec::new();
        if self.state.info.streams.is_none() {
            return Ok(found);
        }
        let body = json!({ "subject": format!("{RECORDS}>") });
        let all = self.state.settings().account_names();
        for names in all.chunks(AT_ONCE) {
            let ask = |name: &String| request(self.state, name, "STREAM.NAMES", body.to_string());
            for (name, asked) in names.iter().zip(names.iter().map(ask).collect::<Vec<_>>()) {
                if response(asked).await?["total"].as_u64() > Some(0) {
                    found.push(name.clone());
                }
            }
        }
        match self.state.metadata_problem() {
            Some(why) if found.is_empty() => Err(problem(503, format!("tasks cannot be listed: {why}"))),
            _ => Ok(found),
        }
    }

    /// The capability may be empty. Options with an empty value are left out.
    pub fn send(&self, verb: &str, capability: &str, options: &[(&str, &str)]) -> Result<Pending, Response> {
        self.send_data(verb, capability, options, b"")
    }

    pub fn send_data(
        &self,
        verb: &str,
        capability: &str,
        options: &[(&str, &str)],
        data: &[u8],
    ) -> Result<Pending, Response> {
        if self.state.info.streams.is_none() {
            return Err(problem(404, "this server has no tasks: start it with --streams-directory"));
        }
        let subject = match capability {
            "" => format!("{REQUESTS}{verb}"),
            _ if is_capability(capability) => format!("{REQUESTS}{verb}.{capability}"),
            _ => return Err(problem(400, format!("{capability:?} is not a valid capability"))),
        };
        if let Some((name, value)) = options.iter().find(|(_, value)| value.contains(char::is_control)) {
            return Err(problem(400, format!("{value:?} is not a valid {name}")));
        }
        let lines: Vec<_> = options.iter().map(|(name, value)| (*name, value.as_bytes())).collect();
        let mut block = Vec::new();
        headers::with(b"", &lines, &mut block);
        block.extend_from_slice(data);
        Ok(Pending(send_request(self.state, &self.name, subject, block)))
    }
}

pub struct Pending(Receiver<Vec<u8>>);

impl Pending {
    /// The answer, or a refusal with its description.
    pub async fn answer(self) -> Result<Answer, Response> {
        self.conditional_answer().await.map_err(|refusal| match refusal {
            (412, kind, text) => (400, kind, text),
            other => other,
        })
    }

    /// Like [`Pending::answer`], but a condition that does not hold keeps its status 412.
    pub async fn conditional_answer(self) -> Result<Answer, Response> {
        const END: &[u8] = b"\r\n\r\n";
        let late = || problem(503, "the leader of the tasks did not respond in time: try again");
        let mut block = await_reply(&self.0).await.ok_or_else(late)?;
        let end = block.windows(END.len()).position(|window| window == END);
        let body = block.split_off(end.map_or(0, |end| end + END.len()));
        let answer = Answer { block, body };
        let status = match answer.block.strip_prefix(b"NATS/1.0 ").and_then(|rest| rest.first_chunk()) {
            // An answer in JSON may have no headers.
            None if end.is_some()
                || !answer.body.is_empty() && !answer.body.starts_with(br#"{"error":{"#) =>
            {
                return Ok(answer);
            }
            Some(b"400" | b"422") => 400,
            Some(b"404") => 404,
            Some(b"412") => 412,
            _ => 503,
        };
        let error = answer.json();
        Err(problem(
            status,
            error["error"]["description"].as_str().unwrap_or("the tasks have no leader: try again"),
        ))
    }
}

pub struct Answer {
    block: Vec<u8>,
    pub body: Vec<u8>,
}

impl Answer {
    pub fn header(&self, name: &str) -> Option<&str> {
        str::from_utf8(headers::find(&self.block, name)?).ok()
    }

    pub fn json(&self) -> Value {
        let object = serde_json::from_slice(&self.body).ok().filter(Value::is_object);
        object.unwrap_or_default()
    }
}

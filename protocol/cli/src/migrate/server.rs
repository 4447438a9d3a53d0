//! The JetStream API of one side of a migration.

use crate::failure::{Failure, Result, Status};
use crate::locate::probe;
use crate::output::Output;
use async_nats::{
    Client, ConnectErrorKind, ConnectOptions, Event, RequestErrorKind, ServerAddr, ServerError,
};
use futures_util::future::try_join_all;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::{Duration, Instant};
use tokio::sync::watch;

const NO_STREAM: u64 = 10059;
const NO_MESSAGE: u64 = 10037;
const NO_LEADER: [u64; 2] = [10008, 10118];
const DENIED: &str = "Permissions Violation";
const ELECTION_TIME: Duration = Duration::from_secs(20);
const IN_FLIGHT_MAX: usize = 32;
/// Well below the 64 MiB at which nats-server drops a client.
const IN_FLIGHT_BYTES: usize = 32 << 20;

pub struct Server {
    pub client: Client,
    /// "source" or "target".
    pub role: &'static str,
    /// The permissions errors so far. The server sends them apart from any reply.
    denials: watch::Receiver<BTreeSet<String>>,
}

/// A stored message. Its headers and payload stay in base64.
#[derive(PartialEq, Deserialize)]
pub struct Stored {
    pub seq: u64,
    #[serde(deserialize_with = "timestamp")]
    pub time: jiff::Timestamp,
    pub subject: String,
    #[serde(default)]
    pub hdrs: String,
    #[serde(default)]
    pub data: String,
}

fn timestamp<'de, D: serde::Deserializer<'de>>(input: D) -> std::result::Result<jiff::Timestamp, D::Error> {
    String::deserialize(input)?.parse().map_err(serde::de::Error::custom)
}

pub fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}

impl Server {
    /// The inner error means that nothing has answered, and the outer that a server has refused the client.
    pub async fn connect(
        role: &'static str,
        url: &ServerAddr,
        options: ConnectOptions,
        out: Output,
    ) -> Result<Result<Server>> {
        let (denied, denials) = watch::channel(BTreeSet::new());
        let options = options.event_callback(move |event| {
            match event {
                Event::ServerError(ServerError::Other(text)) if text.starts_with(DENIED) => {
                    denied.send_if_modified(|all| all.insert(text));
                }
                Event::ServerError(error) => out.note(format!("{role}: {error}")),
                _ => {}
            }
            std::future::ready(())
        });
        let error = match options.connect(url).await {
            Ok(client) => return Ok(Ok(Server { client, role, denials })),
            Err(error) => error,
        };
        let (host, port) = (url.host(), url.port());
        // A native listener waits for the client to send first, and closes a silent connection.
        let is_silent = matches!(error.kind(), ConnectErrorKind::TimedOut | ConnectErrorKind::Io);
        let reason = is_silent.then(|| probe::instead_of_nats((host, port))).flatten();
        let is_gone = is_silent && reason.is_none() || error.kind() == ConnectErrorKind::Dns;
        let reason = reason.map_or_else(|| error.to_string(), str::to_owned);
        let failure = Status::Connection.because(format!("{role} {host}:{port}: {reason}"));
        if is_gone { Ok(Err(failure)) } else { Err(failure) }
    }

    /// Whether the server is a nats-server, as opposed to ringbolt.
    pub fn is_nats_server(&self) -> bool {
        self.client.server_info().go.starts_with("go1")
    }

    pub fn failure(&self, why: impl Display) -> Failure {
        Status::Failed.because(why).about(self.role)
    }

    /// Runs `work`, unless the server has sent or sends a permissions error that contains one of `parts`.
    pub async fn unless_denied<T>(&self, parts: &[&str], work: impl Future<Output = T>) -> Result<T> {
        let find = |all: &BTreeSet<String>| {
            all.iter().find(|text| parts.iter().any(|part| text.contains(part))).cloned()
        };
        let (mut denials, mut found) = (self.denials.clone(), None);
        tokio::select! {
            biased;
            done = work => return Ok(done),
            Ok(_) = denials.wait_for(|all| {
                found = find(all);
                found.is_some()
            }) => {}
        }
        Err(self.failure(format!("{}: allow it for this user", found.unwrap_or_default())))
    }

    pub async fn request(&self, subject: &str, payload: Vec<u8>) -> Result<Vec<u8>> {
        let reply = self.client.request(subject.to_owned(), payload.into());
        // Only the subscription for all replies ends with a wildcard.
        let reply = self.unless_denied(&[&format!("{subject:?}"), ".*\""], reply).await?;
        reply.map(|reply| reply.payload.into()).map_err(|error| match error.kind() {
            RequestErrorKind::TimedOut => {
                Status::Timeout.because(format!("no reply to {subject}")).about(self.role)
            }
            RequestErrorKind::NoResponders => {
                self.failure(format!("nothing serves {subject}: is JetStream on?"))
            }
            _ => self.failure(error),
        })
    }

    /// An error with the code `absent` becomes null.
    pub fn parse(&self, reply: &[u8], absent: Option<u64>) -> Result<Value> {
        let value: Value =
            serde_json::from_slice(reply).map_err(|_| self.failure(String::from_utf8_lossy(reply)))?;
        match (value["error"]["description"].as_str(), number(&value["error"]["err_code"])) {
            (None, _) => Ok(value),
            (_, code) if Some(code) == absent => Ok(Value::Null),
            (Some(why), code) => Err(self.failure(format!("{why} (error {code})"))),
        }
    }

    async fn call(&self, subject: &str, body: Value, absent: Option<u64>) -> Result<Value> {
        let began = Instant::now();
        loop {
            let reply = self.request(&format!("$JS.API.{subject}"), body.to_string().into()).await?;
            let result = self.parse(&reply, absent);
            let lacks_leader = match &result {
                Ok(list) => list["missing"].get(0).is_some(),
                Err(_) => serde_json::from_slice::<Value>(&reply)
                    .is_ok_and(|reply| NO_LEADER.contains(&number(&reply["error"]["err_code"]))),
            };
            if !lacks_leader || began.elapsed() > ELECTION_TIME {
                return result;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    pub async fn api(&self, subject: &str, body: Value) -> Result<Value> {
        self.call(subject, body, None).await
    }

    /// Null if the stream does not exist.
    pub async fn info(&self, stream: &str) -> Result<Value> {
        self.call(&format!("STREAM.INFO.{stream}"), json!({}), Some(NO_STREAM)).await
    }

    /// The first message at or after `sequence`. Unlike a consumer, this leaves work queues untouched.
    pub async fn next(&self, stream: &str, sequence: u64) -> Result<Option<Stored>> {
        self.get(stream, json!({ "seq": sequence, "next_by_subj": ">" })).await
    }

    /// How many messages may be requested at once.
    pub fn in_flight_max(&self) -> usize {
        (IN_FLIGHT_BYTES / self.client.server_info().max_payload.max(1)).clamp(1, IN_FLIGHT_MAX)
    }

    /// The next messages from sequence `start` on, at most `count`. Empty only if there is none.
    pub async fn following(&self, stream: &str, start: u64, count: u64) -> Result<Vec<Stored>> {
        // Only the last request may skip a gap, so that no message arrives twice.
        let last = start + count - 1;
        let exact = try_join_all((start..last).map(|sequence| self.get(stream, json!({ "seq": sequence }))));
        let (exact, next) = tokio::try_join!(exact, self.next(stream, last))?;
        Ok(exact.into_iter().chain([next]).flatten().collect())
    }

    /// The sequences that are missing between the first and the last message, in order.
    pub async fn gaps(&self, stream: &str) -> Result<Vec<u64>> {
        let info = self.api(&format!("STREAM.INFO.{stream}"), json!({ "deleted_details": true })).await?;
        let mut gaps: Vec<u64> =
            info["state"]["deleted"].as_array().into_iter().flatten().map(number).collect();
        gaps.sort_unstable();
        Ok(gaps)
    }

    pub async fn get(&self, stream: &str, request: Value) -> Result<Option<Stored>> {
        let reply = self.call(&format!("STREAM.MSG.GET.{stream}"), request, Some(NO_MESSAGE)).await?;
        Deserialize::deserialize(&reply["message"]).map_err(|error| self.failure(error))
    }

    pub async fn streams(&self) -> Result<BTreeMap<String, Value>> {
        self.list("STREAM.LIST", "streams", "/config/name").await
    }

    pub async fn stream_names(&self) -> Result<Vec<String>> {
        Ok(self.list("STREAM.NAMES", "streams", "").await?.into_keys().collect())
    }

    pub async fn consumers(&self, stream: &str) -> Result<BTreeMap<String, Value>> {
        self.list(&format!("CONSUMER.LIST.{stream}"), "consumers", "/name").await
    }

    async fn list(&self, subject: &str, member: &str, name: &str) -> Result<BTreeMap<String, Value>> {
        let mut all = BTreeMap::new();
        loop {
            let offset = all.len();
            let page = self.api(subject, json!({ "offset": offset })).await?;
            if page["missing"].get(0).is_some() {
                return Err(self.failure(format!("these {member} are offline: {}", page["missing"])));
            }
            for item in page[member].as_array().into_iter().flatten() {
                all.insert(
                    item.pointer(name).and_then(Value::as_str).unwrap_or_default().to_owned(),
                    item.clone(),
                );
            }
            if all.len() == offset || all.len() as u64 >= number(&page["total"]) {
                return Ok(all);
            }
        }
    }
}

/// Whether a server has refused a subject to the user.
pub fn is_denial(failure: &Failure) -> bool {
    failure.message.contains(DENIED)
}

/// Whether a stream removes messages by their age.
pub fn expires(stream: &Value) -> bool {
    number(&stream["config"]["max_age"]) > 0 || stream["config"]["allow_msg_ttl"] == true
}

pub fn is_durable(consumer: &Value) -> bool {
    consumer["config"]["durable_name"].is_string()
}

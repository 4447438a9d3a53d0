//! The JetStream API of one side of a migration.

use crate::failure::{Failure, Result, Status};
use crate::locate::probe;
use crate::output::Output;
use async_nats::{Client, ConnectErrorKind, ConnectOptions, Event, RequestErrorKind, ServerAddr};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt::Display;

const NO_STREAM: u64 = 10059;
const NO_MESSAGE: u64 = 10037;

pub struct Server {
    pub client: Client,
    /// "source" or "target".
    pub role: &'static str,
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
    pub async fn connect(
        role: &'static str,
        url: &ServerAddr,
        options: ConnectOptions,
        out: Output,
    ) -> Result<Server> {
        // A permission error is otherwise only a timeout.
        let options = options.event_callback(move |event| async move {
            if let Event::ServerError(error) = event {
                out.note(format!("{role}: {error}"));
            }
        });
        let error = match options.connect(url).await {
            Ok(client) => return Ok(Server { client, role }),
            Err(error) => error,
        };
        let (host, port) = (url.host(), url.port());
        // A native listener waits for the client to send first, and closes a silent connection.
        let is_silent = matches!(error.kind(), ConnectErrorKind::TimedOut | ConnectErrorKind::Io);
        let reason = is_silent.then(|| probe::instead_of_nats((host, port))).flatten();
        let reason = reason.map_or_else(|| error.to_string(), str::to_owned);
        Err(Status::Connection.because(format!("{role} {host}:{port}: {reason}")))
    }

    /// Whether the server is a nats-server, as opposed to ringbolt.
    pub fn is_nats_server(&self) -> bool {
        self.client.server_info().go.starts_with("go1")
    }

    pub fn failure(&self, why: impl Display) -> Failure {
        Status::Failed.because(why).about(self.role)
    }

    pub async fn request(&self, subject: &str, payload: Vec<u8>) -> Result<Vec<u8>> {
        let reply = self.client.request(subject.to_owned(), payload.into()).await;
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
        self.parse(&self.request(&format!("$JS.API.{subject}"), body.to_string().into()).await?, absent)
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

    pub async fn get(&self, stream: &str, request: Value) -> Result<Option<Stored>> {
        let reply = self.call(&format!("STREAM.MSG.GET.{stream}"), request, Some(NO_MESSAGE)).await?;
        Deserialize::deserialize(&reply["message"]).map_err(|error| self.failure(error))
    }

    pub async fn streams(&self) -> Result<BTreeMap<String, Value>> {
        self.list("STREAM.LIST", "streams", "/config/name").await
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

pub fn is_durable(consumer: &Value) -> bool {
    consumer["config"]["durable_name"].is_string()
}

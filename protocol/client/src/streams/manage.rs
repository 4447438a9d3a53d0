//! Publishing with acknowledgement, and managing streams.

use super::stored::StoredMessage;
use super::types::{PublishAck, StreamConfig, StreamInfo};
use crate::api::{Retry, parse_reply, to_json, token};
use crate::client::Client;
use crate::error::{Error, Result};
use crate::headers::Headers;
use crate::message::Publish;
use ringbolt_protocol::headers;
use ringbolt_protocol::subject::{Pattern, Subject};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;

const LOCAL_API: &str = "$JS.API";
const NO_MESSAGE: u32 = 10037;
/// Leaves the replicas of a new stream to the server, unless its configuration states them.
const AUTO_REPLICAS: &[u8] = b"NATS/1.0\r\nRingbolt-Replicas: auto\r\n\r\n";

/// The streams of the client's account. Operations wait for a reconnect or an election for up to the
/// request timeout, and are repeated only where that is safe.
#[derive(Clone, Debug)]
pub struct Streams {
    pub(crate) client: Client,
    /// Replaces `$JS.API` for the streams of another domain or account.
    pub(crate) api_prefix: Option<Arc<str>>,
}

impl Client {
    pub fn streams(&self) -> Streams {
        Streams { client: self.clone(), api_prefix: None }
    }
}

impl Streams {
    /// The streams, buckets and object stores of a JetStream domain, such as the hub of a leaf node.
    /// Publishes are still routed by their subject alone.
    pub fn in_domain(&self, domain: &str) -> Result<Streams> {
        self.with_api_prefix(&format!("$JS.{}.API", token("domain", domain)?))
    }

    /// Like `in_domain`, for a JetStream API that is imported from another account under this prefix.
    pub fn with_api_prefix(&self, prefix: &str) -> Result<Streams> {
        let prefix = prefix.strip_suffix('.').unwrap_or(prefix);
        Subject::new(prefix.as_bytes())
            .map_err(|error| Error::Invalid(format!("invalid API prefix {prefix:?}: {error}")))?;
        Ok(Streams { client: self.client.clone(), api_prefix: (prefix != LOCAL_API).then(|| prefix.into()) })
    }

    /// Returns once a stream has stored the message. [`Error::NoResponders`] means that none has the subject.
    pub async fn publish(&self, subject: impl AsRef<str>, payload: impl AsRef<[u8]>) -> Result<PublishAck> {
        self.send(Publish::new(subject.as_ref(), payload.as_ref())).await
    }

    /// Like `publish`, with options. A message with a `Nats-Msg-Id` header is sent again if its outcome is
    /// uncertain, and the stream discards the duplicate.
    pub async fn send(&self, publish: Publish<'_>) -> Result<PublishAck> {
        let has_id = headers::find(publish.headers, headers::MESSAGE_ID).is_some_and(|id| !id.is_empty());
        self.client.call(publish, if has_id { Retry::Write } else { Retry::IfUnapplied }, parse_reply).await
    }

    /// Also succeeds if the stream exists with the same configuration. With a `num_replicas` of 0, a new
    /// stream gets three replicas in a cluster, and an existing one may have any number.
    pub async fn create_stream(&self, config: &StreamConfig) -> Result<StreamInfo> {
        let subject = self.api_subject(&format!("STREAM.CREATE.{}", token("stream", &config.name)?));
        let (body, headers) = (to_json(config)?, Headers::from_bytes(AUTO_REPLICAS));
        self.client.call(Publish::new(&subject, &body).headers(&headers), Retry::Write, parse_reply).await
    }

    /// With a `num_replicas` of 0, the stream keeps its replicas.
    pub async fn update_stream(&self, config: &StreamConfig) -> Result<StreamInfo> {
        let mut config = config.clone();
        if config.num_replicas == 0 {
            config.num_replicas = self.stream_info(&config.name).await?.config.num_replicas;
        }
        self.idempotent(&format!("STREAM.UPDATE.{}", token("stream", &config.name)?), &config).await
    }

    pub async fn stream_info(&self, stream: &str) -> Result<StreamInfo> {
        self.query(&format!("STREAM.INFO.{}", token("stream", stream)?), &()).await
    }

    /// Fails if a stream has no leader.
    pub async fn list_streams(&self) -> Result<Vec<StreamInfo>> {
        self.list("STREAM.LIST").await
    }

    /// Also lists the streams that [have no leader](StreamInfo::lacks_leader). Those of a nats-server
    /// have only their name.
    pub async fn list_all_streams(&self) -> Result<Vec<StreamInfo>> {
        let add_missing = |infos: &mut Vec<StreamInfo>, missing: Vec<String>| {
            for name in missing {
                if infos.iter().all(|info| info.config.name != name) {
                    let mut info = StreamInfo::default();
                    info.config.name = name;
                    info.extra.insert("cluster".to_owned(), json!({ "replicas": [] }));
                    infos.push(info);
                }
            }
            Ok(())
        };
        self.list_with("STREAM.LIST", add_missing).await
    }

    pub async fn delete_stream(&self, stream: &str) -> Result<()> {
        self.api::<IgnoredAny>(&format!("STREAM.DELETE.{}", token("stream", stream)?), &()).await.map(drop)
    }

    /// Removes all messages, or those that match a pattern, and returns their count.
    pub async fn purge_stream(&self, stream: &str, filter: Option<&str>) -> Result<u64> {
        if filter == Some("") {
            return Err(Error::Invalid("the filter is empty; omit it to purge the whole stream".into()));
        }
        // The server would purge nothing, and report success.
        if let Some(filter) = filter {
            Pattern::relaxed(filter.as_bytes())
                .map_err(|error| Error::Invalid(format!("invalid filter {filter:?}: {error}")))?;
        }
        let body = filter.map(|filter| json!({ "filter": filter }));
        let reply: Value = self.api(&format!("STREAM.PURGE.{}", token("stream", stream)?), &body).await?;
        Ok(reply["purged"].as_u64().unwrap_or_default())
    }

    pub async fn get_message(&self, stream: &str, sequence: u64) -> Result<Option<StoredMessage>> {
        self.get(stream, json!({ "seq": sequence })).await
    }

    pub async fn last_message(&self, stream: &str, subject: &str) -> Result<Option<StoredMessage>> {
        self.get(stream, json!({ "last_by_subj": subject })).await
    }

    /// The first message from `start` on that matches a pattern.
    pub async fn next_message(
        &self,
        stream: &str,
        start: u64,
        pattern: &str,
    ) -> Result<Option<StoredMessage>> {
        self.get(stream, json!({ "seq": start, "next_by_subj": pattern })).await
    }

    pub async fn delete_message(&self, stream: &str, sequence: u64) -> Result<()> {
        let operation = format!("STREAM.MSG.DELETE.{}", token("stream", stream)?);
        self.api::<IgnoredAny>(&operation, &json!({ "seq": sequence })).await.map(drop)
    }

    /// Sends any request to `$JS.API.<operation>`. A body of `&()` is empty.
    pub async fn api<T: DeserializeOwned>(&self, operation: &str, body: &impl Serialize) -> Result<T> {
        self.client.call_json(&self.api_subject(operation), &to_json(body)?, Retry::IfUnapplied).await
    }

    pub(crate) fn api_subject(&self, operation: &str) -> String {
        format!("{}.{operation}", self.api_prefix.as_deref().unwrap_or(LOCAL_API))
    }

    /// The names of the streams that start with a prefix, without it.
    pub(crate) async fn names_after(&self, prefix: &str) -> Result<Vec<String>> {
        let names: Vec<String> = self.list("STREAM.NAMES").await?;
        Ok(names.iter().filter_map(|name| name.strip_prefix(prefix)).map(str::to_owned).collect())
    }

    pub(crate) async fn idempotent<T: DeserializeOwned>(
        &self,
        operation: &str,
        body: &impl Serialize,
    ) -> Result<T> {
        self.client.call_json(&self.api_subject(operation), &to_json(body)?, Retry::Write).await
    }

    pub(super) async fn query<T: DeserializeOwned>(
        &self,
        operation: &str,
        body: &impl Serialize,
    ) -> Result<T> {
        self.client.call_json(&self.api_subject(operation), &to_json(body)?, Retry::Always).await
    }

    pub(super) async fn get(&self, stream: &str, body: Value) -> Result<Option<StoredMessage>> {
        let subject = self.api_subject(&format!("STREAM.MSG.GET.{}", token("stream", stream)?));
        let body = to_json(&body)?;
        match self.client.call(Publish::new(&subject, &body), Retry::Always, StoredMessage::from_get).await {
            Err(Error::Api { error_code: NO_MESSAGE, .. }) => Ok(None),
            result => result.map(Some),
        }
    }

    pub(crate) async fn list<T: DeserializeOwned>(&self, operation: &str) -> Result<Vec<T>> {
        let refuse = |_: &mut Vec<T>, missing: Vec<String>| {
            let description = format!("unavailable: {}", missing.join(", "));
            Err(Error::Api { code: 503, error_code: 0, description })
        };
        self.list_with(operation, refuse).await
    }

    /// If a page reports names as missing, `on_missing` must give each an item or fail.
    async fn list_with<T: DeserializeOwned>(
        &self,
        operation: &str,
        on_missing: fn(&mut Vec<T>, Vec<String>) -> Result<()>,
    ) -> Result<Vec<T>> {
        #[derive(Deserialize)]
        struct Page<T> {
            total: usize,
            #[serde(alias = "consumers")]
            streams: Option<Vec<T>>,
            missing: Option<Vec<String>>,
        }
        let mut all = Vec::new();
        loop {
            let offset = all.len();
            let page: Page<T> = self.query(operation, &json!({ "offset": offset })).await?;
            let mut items = page.streams.unwrap_or_default();
            if let Some(missing) = page.missing.filter(|missing| !missing.is_empty()) {
                on_missing(&mut items, missing)?;
            }
            all.extend(items);
            if all.len() == offset || all.len() >= page.total {
                return Ok(all);
            }
        }
    }
}

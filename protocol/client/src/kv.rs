//! Key-value buckets, in the format that NATS clients use.

use crate::api::Retry;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::headers::Headers;
use crate::message::Publish;
use crate::streams::{
    DeliverPolicy, Discard, Reader, Storage, StoredMessage, StreamConfig, StreamInfo, Streams,
};
use bytes::Bytes;
use ringbolt_protocol::subject::Subject;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

/// The `error_code` when [`Store::update`] or [`Store::create_key`] finds another revision.
pub const WRONG_REVISION: u32 = 10071;
const OPERATION: &str = "KV-Operation";
const HISTORY_MAX: i64 = 64;

/// Zero selects the default: one revision per key, no limits and one replica.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    pub bucket: String,
    pub history: i64,
    #[serde(with = "serde_nanos")]
    pub max_age: Duration,
    pub max_bytes: i64,
    pub storage: Storage,
    pub num_replicas: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Operation {
    Put,
    Delete,
    Purge,
}

#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Entry {
    pub key: String,
    pub value: Bytes,
    pub revision: u64,
    pub created: SystemTime,
    pub operation: Operation,
}

/// A handle to a bucket.
#[derive(Clone, Debug)]
pub struct Store {
    streams: Streams,
    stream: String,
    prefix: String,
    allows_direct: bool,
}

/// The latest entry of each matching key, and then every change.
pub struct Watch(Reader);

impl Store {
    /// Also succeeds if the bucket exists with the same configuration.
    pub async fn create(client: &Client, config: &Config) -> Result<Store> {
        let Config { ref bucket, history, max_age, max_bytes, storage, num_replicas } = *config;
        if !(0..=HISTORY_MAX).contains(&history) {
            return Err(Error::Invalid(format!("history must be from 1 to {HISTORY_MAX}, not {history}")));
        }
        let store = Store::new(client, bucket)?;
        let config = StreamConfig {
            name: store.stream.clone(),
            subjects: vec![format!("{}>", store.prefix)],
            max_msgs_per_subject: history.max(1),
            discard: Discard::New,
            allow_direct: true,
            allow_rollup_hdrs: true,
            deny_delete: true,
            max_age,
            max_bytes,
            storage,
            num_replicas,
            ..StreamConfig::default()
        };
        store.streams.create_stream(&config).await?;
        Ok(store)
    }

    pub async fn open(client: &Client, bucket: &str) -> Result<Store> {
        let store = Store::new(client, bucket)?;
        Ok(Store { allows_direct: store.status().await?.config.allow_direct, ..store })
    }

    /// The names of all buckets.
    pub async fn list(client: &Client) -> Result<Vec<String>> {
        let streams: Vec<String> = client.streams().list("STREAM.NAMES").await?;
        Ok(streams.iter().filter_map(|name| name.strip_prefix("KV_")).map(str::to_owned).collect())
    }

    fn new(client: &Client, bucket: &str) -> Result<Store> {
        check_name("bucket", bucket, "-_")?;
        let (stream, prefix) = (format!("KV_{bucket}"), format!("$KV.{bucket}."));
        Ok(Store { streams: client.streams(), stream, prefix, allows_direct: true })
    }

    /// Returns the new revision.
    pub async fn put(&self, key: &str, value: impl AsRef<[u8]>) -> Result<u64> {
        self.write(key, value.as_ref(), &[]).await
    }

    /// Like `put`, if the key still has this revision.
    pub async fn update(&self, key: &str, value: impl AsRef<[u8]>, revision: u64) -> Result<u64> {
        self.write(key, value.as_ref(), &[("Nats-Expected-Last-Subject-Sequence", &revision.to_string())])
            .await
    }

    /// Like `put`, if the key is absent or deleted.
    pub async fn create_key(&self, key: &str, value: impl AsRef<[u8]>) -> Result<u64> {
        match self.update(key, value.as_ref(), 0).await {
            Err(conflict @ Error::Api { error_code: WRONG_REVISION, .. }) => match self.entry(key).await? {
                Some(Entry { operation: Operation::Put, .. }) => Err(conflict),
                marker => self.update(key, value, marker.map_or(0, |marker| marker.revision)).await,
            },
            result => result,
        }
    }

    /// Deletes a key and keeps its history.
    pub async fn delete(&self, key: &str) -> Result<()> {
        self.write(key, b"", &[(OPERATION, "DEL")]).await.map(drop)
    }

    /// Deletes a key and its history.
    pub async fn purge(&self, key: &str) -> Result<()> {
        self.write(key, b"", &[(OPERATION, "PURGE"), ("Nats-Rollup", "sub")]).await.map(drop)
    }

    pub async fn get(&self, key: &str) -> Result<Option<Bytes>> {
        Ok(self.entry(key).await?.filter(|entry| entry.operation == Operation::Put).map(|entry| entry.value))
    }

    /// The latest entry of a key, which may be a deletion.
    pub async fn entry(&self, key: &str) -> Result<Option<Entry>> {
        let subject = self.subject(key)?;
        let direct = format!("$JS.API.DIRECT.GET.{}.{subject}", self.stream);
        if !self.allows_direct || Subject::new(direct.as_bytes()).is_err() {
            return Ok(self.streams.last_message(&self.stream, &subject).await?.map(Entry::new));
        }
        let request = Publish::new(&direct, b"");
        match self.streams.client.call(request, Retry::Always, StoredMessage::from_direct_get).await {
            Err(Error::Api { code: 404, .. }) => Ok(None),
            result => result.map(Entry::new).map(Some),
        }
    }

    /// The keys that have a value, sorted.
    pub async fn keys(&self) -> Result<Vec<String>> {
        let mut reader = self.streams.reader(&self.stream, None, DeliverPolicy::LastPerSubject, true).await?;
        let mut keys = BTreeSet::new();
        while let Some(entry) = reader.next_stored().await?.map(Entry::new) {
            match entry.operation {
                Operation::Put => keys.insert(entry.key),
                Operation::Delete | Operation::Purge => keys.remove(&entry.key),
            };
        }
        Ok(keys.into_iter().collect())
    }

    /// The kept entries of a key, oldest first.
    pub async fn history(&self, key: &str) -> Result<Vec<Entry>> {
        let mut reader =
            self.streams.read(&self.stream, Some(&self.subject(key)?), DeliverPolicy::All).await?;
        let mut entries = Vec::new();
        while let Some(message) = reader.next_stored().await? {
            entries.push(Entry::new(message));
        }
        Ok(entries)
    }

    /// Watches the keys that match a pattern, such as `>` for all.
    pub async fn watch(&self, pattern: &str) -> Result<Watch> {
        check_name("key pattern", pattern, "-_/=.*>")?;
        let filter = format!("{}{pattern}", self.prefix);
        self.streams.read(&self.stream, Some(&filter), DeliverPolicy::LastPerSubject).await.map(Watch)
    }

    pub async fn status(&self) -> Result<StreamInfo> {
        self.streams.stream_info(&self.stream).await
    }

    /// Deletes the bucket.
    pub async fn destroy(&self) -> Result<()> {
        self.streams.delete_stream(&self.stream).await
    }

    async fn write(&self, key: &str, value: &[u8], fields: &[(&str, &str)]) -> Result<u64> {
        let mut headers = Headers::new();
        fields.iter().try_for_each(|(name, value)| headers.append(name, value))?;
        Ok(self.streams.send(Publish::new(&self.subject(key)?, value).headers(&headers)).await?.sequence)
    }

    fn subject(&self, key: &str) -> Result<String> {
        check_name("key", key, "-_/=.").map(|()| format!("{}{key}", self.prefix))
    }
}

/// NATS clients cannot address other names.
fn check_name(kind: &str, name: &str, symbols: &str) -> Result<()> {
    if !name.chars().all(|letter| letter.is_ascii_alphanumeric() || symbols.contains(letter)) {
        Err(Error::Invalid(format!("{kind} {name:?} may contain only ASCII letters, digits and {symbols}")))
    } else if name.split('.').any(str::is_empty) {
        Err(Error::Invalid(format!("{kind} {name:?} is empty or has an empty part")))
    } else {
        Ok(())
    }
}

impl Entry {
    fn new(stored: StoredMessage) -> Entry {
        let operation = match (stored.headers.get(OPERATION), stored.headers.get("Nats-Marker-Reason")) {
            (Some("DEL"), _) | (None, Some("Remove")) => Operation::Delete,
            (Some("PURGE"), _) | (None, Some(_)) => Operation::Purge,
            _ => Operation::Put,
        };
        let key = stored.subject.splitn(3, '.').last().unwrap_or_default().to_owned();
        Entry {
            key,
            value: stored.message.payload,
            revision: stored.sequence,
            created: stored.time,
            operation,
        }
    }
}

impl Watch {
    pub async fn next(&mut self) -> Result<Entry> {
        self.0.next().await.map(Entry::new)
    }

    /// 0 once the watch has caught up.
    pub fn pending(&self) -> u64 {
        self.0.pending()
    }
}

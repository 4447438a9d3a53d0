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
use ringbolt_protocol::headers;
use ringbolt_protocol::subject::Subject;
use serde::{Deserialize, Serialize};
use std::time::{Duration, SystemTime};

/// The `error_code` when [`Store::update`] or [`Store::create_key`] finds another revision.
pub const WRONG_REVISION: u32 = 10071;
const OPERATION: &str = "KV-Operation";
const PURGE: [(&str, &str); 2] = [(OPERATION, "PURGE"), ("Nats-Rollup", "sub")];
pub(crate) const EXPECTED_REVISION: &str = "Nats-Expected-Last-Subject-Sequence";
const STREAM_PREFIX: &str = "KV_";
const MARKER_TTL: &str = "subject_delete_marker_ttl";
const HISTORY_MAX: i64 = 64;
const TTL_SECONDS_MAX: u64 = 100 * 365 * 86_400;

/// Zero selects the default: one revision per key, no limits, and three replicas in a cluster.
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
    has_history: bool,
    marker_ttl: Duration,
}

/// The latest entry of each matching key, and then each change that the history still has.
pub struct Watch(Reader);

impl Streams {
    /// Also succeeds if the bucket exists with the same configuration.
    pub async fn create_bucket(&self, config: &Config) -> Result<Store> {
        let info = self.create_stream(&config.to_stream()?).await?;
        Ok(Store::new(self, &config.bucket, &info.config))
    }

    /// Creates a bucket whose keys can have their own TTL. An expired key leaves a marker for `marker_ttl`,
    /// which watches receive as [`Operation::Purge`].
    pub async fn create_bucket_with_ttl(&self, config: &Config, marker_ttl: Duration) -> Result<Store> {
        check_ttl("the marker TTL", marker_ttl)?;
        let mut stream = config.to_stream()?;
        stream.extra.insert("allow_msg_ttl".into(), true.into());
        stream.extra.insert(MARKER_TTL.into(), (marker_ttl.as_nanos() as u64).into());
        let info = self.create_stream(&stream).await?;
        Ok(Store::new(self, &config.bucket, &info.config))
    }

    pub async fn open_bucket(&self, bucket: &str) -> Result<Store> {
        let info = self.stream_info(&stream_name(bucket)?).await?;
        Ok(Store::new(self, bucket, &info.config))
    }

    pub async fn list_buckets(&self) -> Result<Vec<String>> {
        self.names_after(STREAM_PREFIX).await
    }
}

impl Config {
    fn to_stream(&self) -> Result<StreamConfig> {
        let Config { ref bucket, history, max_age, max_bytes, storage, num_replicas } = *self;
        if !(0..=HISTORY_MAX).contains(&history) {
            return Err(Error::Invalid(format!("history must be from 1 to {HISTORY_MAX}, not {history}")));
        }
        Ok(StreamConfig {
            name: stream_name(bucket)?,
            subjects: vec![format!("$KV.{bucket}.>")],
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
        })
    }
}

impl Store {
    /// [`Streams::create_bucket`] in the client's own domain.
    pub async fn create(client: &Client, config: &Config) -> Result<Store> {
        client.streams().create_bucket(config).await
    }

    pub async fn open(client: &Client, bucket: &str) -> Result<Store> {
        client.streams().open_bucket(bucket).await
    }

    /// The names of all buckets.
    pub async fn list(client: &Client) -> Result<Vec<String>> {
        client.streams().list_buckets().await
    }

    fn new(streams: &Streams, bucket: &str, config: &StreamConfig) -> Store {
        let marker_nanos = config.extra.get(MARKER_TTL).and_then(|nanos| nanos.as_u64());
        Store {
            streams: streams.clone(),
            stream: config.name.clone(),
            prefix: format!("$KV.{bucket}."),
            allows_direct: config.allow_direct,
            has_history: config.max_msgs_per_subject != 1,
            marker_ttl: Duration::from_nanos(marker_nanos.unwrap_or(0)),
        }
    }

    /// Returns the new revision.
    pub async fn put(&self, key: &str, value: impl AsRef<[u8]>) -> Result<u64> {
        self.write(key, value.as_ref(), &[], None).await
    }

    /// Like `put`, for a value that expires after a whole number of seconds. The bucket must
    /// [allow that](Streams::create_bucket_with_ttl), and have a history of 1.
    pub async fn put_with_ttl(&self, key: &str, value: impl AsRef<[u8]>, ttl: Duration) -> Result<u64> {
        self.check_no_history(key)?;
        self.write(key, value.as_ref(), &[], Some(ttl)).await
    }

    /// Like `put`, if the key still has this revision.
    pub async fn update(&self, key: &str, value: impl AsRef<[u8]>, revision: u64) -> Result<u64> {
        self.replace(key, value.as_ref(), revision, None).await
    }

    /// Like `put_with_ttl`, if the key still has this revision. This renews a lease.
    pub async fn update_with_ttl(
        &self,
        key: &str,
        value: impl AsRef<[u8]>,
        revision: u64,
        ttl: Duration,
    ) -> Result<u64> {
        self.check_no_history(key)?;
        self.replace(key, value.as_ref(), revision, Some(ttl)).await
    }

    /// Like `put`, if the key is absent or deleted.
    pub async fn create_key(&self, key: &str, value: impl AsRef<[u8]>) -> Result<u64> {
        self.insert(key, value.as_ref(), None).await
    }

    /// Like `put_with_ttl`, if the key is absent or deleted. The bucket may have any history. With one above
    /// 1, the TTL must be at least the marker TTL.
    pub async fn create_key_with_ttl(
        &self,
        key: &str,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<u64> {
        self.insert(key, value.as_ref(), Some(ttl)).await
    }

    /// Deletes a key and keeps its history.
    pub async fn delete(&self, key: &str) -> Result<()> {
        self.write(key, b"", &[(OPERATION, "DEL")], None).await.map(drop)
    }

    /// Deletes a key and its history.
    pub async fn purge(&self, key: &str) -> Result<()> {
        self.write(key, b"", &PURGE, None).await.map(drop)
    }

    /// Like `purge`, with a marker that expires, so that nothing of the key remains.
    pub async fn purge_with_ttl(&self, key: &str, ttl: Duration) -> Result<()> {
        self.write(key, b"", &PURGE, Some(ttl)).await.map(drop)
    }

    pub async fn get(&self, key: &str) -> Result<Option<Bytes>> {
        Ok(self.entry(key).await?.filter(|entry| entry.operation == Operation::Put).map(|entry| entry.value))
    }

    /// The latest entry of a key, which may be a deletion.
    pub async fn entry(&self, key: &str) -> Result<Option<Entry>> {
        let subject = self.subject(key)?;
        let direct = self.streams.api_subject(&format!("DIRECT.GET.{}.{subject}", self.stream));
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
        let mut keys = Vec::new();
        // The sort is stable, so a key that changes meanwhile has its latest entry last.
        while let Some(entry) = reader.next_stored().await?.map(Entry::new) {
            keys.push((entry.key, entry.operation));
        }
        keys.sort_by(|one, other| one.0.cmp(&other.0));
        keys.dedup_by(|later, kept| {
            let is_same = later.0 == kept.0;
            if is_same {
                kept.1 = later.1;
            }
            is_same
        });
        Ok(keys
            .into_iter()
            .filter(|(_, operation)| *operation == Operation::Put)
            .map(|(key, _)| key)
            .collect())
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

    async fn insert(&self, key: &str, value: &[u8], ttl: Option<Duration>) -> Result<u64> {
        match self.replace(key, value, 0, ttl).await {
            Err(conflict @ Error::Api { error_code: WRONG_REVISION, .. }) => match self.entry(key).await? {
                Some(Entry { operation: Operation::Put, .. }) => Err(conflict),
                marker => self.replace(key, value, marker.map_or(0, |marker| marker.revision), ttl).await,
            },
            result => result,
        }
    }

    async fn replace(&self, key: &str, value: &[u8], revision: u64, ttl: Option<Duration>) -> Result<u64> {
        self.write(key, value, &[(EXPECTED_REVISION, &revision.to_string())], ttl).await
    }

    async fn write(
        &self,
        key: &str,
        value: &[u8],
        fields: &[(&str, &str)],
        ttl: Option<Duration>,
    ) -> Result<u64> {
        let mut headers = Headers::new();
        fields.iter().try_for_each(|(name, value)| headers.append(name, value))?;
        if let Some(ttl) = ttl {
            headers.append("Nats-TTL", &self.ttl_header(ttl)?)?;
        }
        let mut subject = self.subject(key)?;
        // A bucket's own subjects do not cross a leaf connection.
        if self.streams.api_prefix.is_some() {
            subject = self.streams.api_subject(&subject);
        }
        Ok(self.streams.send(Publish::new(&subject, value).headers(&headers)).await?.sequence)
    }

    fn ttl_header(&self, ttl: Duration) -> Result<String> {
        check_ttl("a TTL", ttl)?;
        // The server would raise it without notice.
        if self.has_history && ttl < self.marker_ttl {
            return Err(Error::Invalid(format!(
                "in a bucket with history, a TTL must be at least the marker TTL of {:?}, not {ttl:?}",
                self.marker_ttl
            )));
        }
        Ok(format!("{}s", ttl.as_secs()))
    }

    fn check_no_history(&self, key: &str) -> Result<()> {
        if self.has_history {
            return Err(Error::Invalid(format!(
                "key {key:?} would return to its previous value after the TTL; \
                 give the TTL when you create the key, or use a bucket with a history of 1"
            )));
        }
        Ok(())
    }

    fn subject(&self, key: &str) -> Result<String> {
        check_name("key", key, "-_/=.").map(|()| format!("{}{key}", self.prefix))
    }
}

fn stream_name(bucket: &str) -> Result<String> {
    check_name("bucket", bucket, "-_").map(|()| format!("{STREAM_PREFIX}{bucket}"))
}

/// Servers count TTLs in seconds.
fn check_ttl(kind: &str, ttl: Duration) -> Result<()> {
    if ttl.subsec_nanos() != 0 || !(1..=TTL_SECONDS_MAX).contains(&ttl.as_secs()) {
        return Err(Error::Invalid(format!(
            "{kind} must be whole seconds, from 1 second to 100 years, not {ttl:?}"
        )));
    }
    Ok(())
}

/// NATS clients cannot address other names.
pub(crate) fn check_name(kind: &str, name: &str, symbols: &str) -> Result<()> {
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
        let header = |name| headers::find(stored.headers.as_bytes(), name);
        let operation = match (header(OPERATION), header("Nats-Marker-Reason")) {
            (Some(b"DEL"), _) | (None, Some(b"Remove")) => Operation::Delete,
            (Some(b"PURGE"), _) | (None, Some(_)) => Operation::Purge,
            _ => Operation::Put,
        };
        let mut key = stored.message.subject;
        let key_bytes = key.as_bytes().splitn(3, |&byte| byte == b'.').last().map_or(0, <[u8]>::len);
        key.drain(..key.len() - key_bytes);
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

//! A store and the records of its objects.

use super::types::{Config, Info, Link, Options};
use crate::api::{to_json, token};
use crate::error::{Error, Result};
use crate::headers::Headers;
use crate::kv::{EXPECTED_REVISION, WRONG_REVISION, check_name};
use crate::message::{Publish, format_time};
use crate::session::Session;
use crate::streams::{DeliverPolicy, Discard, Reader, StreamConfig, StreamInfo, Streams};
use base64::prelude::{BASE64_URL_SAFE, Engine};
use ringbolt_protocol::headers::MESSAGE_ID;
use ringbolt_protocol::subject::Subject;
use serde::de::IgnoredAny;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::{Instant, SystemTime};

const STREAM_PREFIX: &str = "OBJ_";
/// A replicated stream's form of `WRONG_REVISION`, while the other write is still in progress.
const WRITE_IN_PROGRESS: u32 = 10164;

/// A handle to an object store.
#[derive(Clone, Debug)]
pub struct Store {
    pub(super) streams: Streams,
    pub(super) bucket: String,
    pub(super) stream: String,
}

/// The latest record of each object, and then every change. Deletions are included.
pub struct Watch(Reader);

impl Streams {
    /// Also succeeds if the store exists with the same configuration.
    pub async fn create_object_store(&self, config: &Config) -> Result<Store> {
        let store = Store::new(self, &config.bucket)?;
        let mut stream = StreamConfig {
            name: store.stream.clone(),
            subjects: vec![format!("$O.{}.C.>", store.bucket), format!("$O.{}.M.>", store.bucket)],
            discard: Discard::New,
            allow_direct: true,
            allow_rollup_hdrs: true,
            max_age: config.max_age,
            max_bytes: config.max_bytes,
            storage: config.storage,
            num_replicas: config.num_replicas,
            ..StreamConfig::default()
        };
        if !config.description.is_empty() {
            stream.extra.insert("description".into(), config.description.clone().into());
        }
        if config.compression {
            stream.extra.insert("compression".into(), "s2".into());
        }
        self.create_stream(&stream).await?;
        Ok(store)
    }

    pub async fn open_object_store(&self, bucket: &str) -> Result<Store> {
        let store = Store::new(self, bucket)?;
        store.status().await?;
        Ok(store)
    }

    pub async fn list_object_stores(&self) -> Result<Vec<String>> {
        self.names_after(STREAM_PREFIX).await
    }
}

impl Store {
    pub(super) fn new(streams: &Streams, bucket: &str) -> Result<Store> {
        check_name("bucket", bucket, "-_")?;
        Ok(Store {
            streams: streams.clone(),
            bucket: bucket.into(),
            stream: format!("{STREAM_PREFIX}{bucket}"),
        })
    }

    /// `None` if the object is absent or deleted.
    pub async fn info(&self, name: &str) -> Result<Option<Info>> {
        let record = self.streams.last_message(&self.stream, &self.record_subject(name)?).await?;
        Ok(record.as_ref().map(Info::parse).transpose()?.filter(|info| !info.deleted))
    }

    /// The objects, sorted by name.
    pub async fn list(&self) -> Result<Vec<Info>> {
        let Watch(mut reader) = self.watch().await?;
        let mut objects = BTreeMap::new();
        while let Some(record) = reader.next_stored().await? {
            let info = Info::parse(&record)?;
            objects.insert(info.name.clone(), info);
        }
        Ok(objects.into_values().filter(|info| !info.deleted).collect())
    }

    pub async fn watch(&self) -> Result<Watch> {
        let records = format!("$O.{}.M.>", self.bucket);
        self.streams.read(&self.stream, Some(&records), DeliverPolicy::LastPerSubject).await.map(Watch)
    }

    /// Deletes an object, and returns whether it existed.
    pub async fn delete(&self, name: &str) -> Result<bool> {
        /// The stream refused the message because of its limits.
        const STORE_FAILED: u32 = 10077;
        let Some(info) = self.info(name).await? else { return Ok(false) };
        self.check_unambiguous().await?;
        let marker = Info { deleted: true, size: 0, chunks: 0, digest: String::new(), ..info };
        match self.commit(marker.clone()).await {
            // A full store has room for the marker only after the chunks are gone.
            Err(Error::Api { error_code: STORE_FAILED, .. }) => {
                self.purge_chunks(&marker.nuid).await?;
                self.commit(marker).await?
            }
            result => result?,
        };
        Ok(true)
    }

    /// Makes a name refer to an object of any store in this domain. It replaces only another link.
    pub async fn link(&self, name: &str, target: &Info) -> Result<Info> {
        if target.deleted || target.options.link.is_some() {
            return Err(Error::Invalid(format!("the target {:?} is deleted or is a link", target.name)));
        }
        if self.info(name).await?.is_some_and(|info| info.options.link.is_none()) {
            return Err(Error::Invalid(format!("object {name:?} exists; delete it before making it a link")));
        }
        self.check_unambiguous().await?;
        let link = Some(Link { bucket: target.bucket.clone(), name: target.name.clone() });
        self.commit(Info { options: Options { link, max_chunk_size: 0 }, ..self.new_info(name) }).await
    }

    /// Makes the store read-only. This cannot be undone.
    pub async fn seal(&self) -> Result<()> {
        let mut config = self.status().await?.config;
        config.extra.insert("sealed".into(), true.into());
        self.streams.update_stream(&config).await.map(drop)
    }

    pub async fn status(&self) -> Result<StreamInfo> {
        self.streams.stream_info(&self.stream).await
    }

    /// Deletes the store.
    pub async fn destroy(&self) -> Result<()> {
        self.streams.delete_stream(&self.stream).await
    }

    pub(super) fn new_info(&self, name: &str) -> Info {
        let nuid = self.streams.client.session(Session::unique_name);
        Info { name: name.into(), bucket: self.bucket.clone(), nuid, ..Info::default() }
    }

    /// Stores a record, and removes the chunks of the one that it replaces. The write is conditional, so that
    /// concurrent writers leave no chunks behind.
    pub(super) async fn commit(&self, mut info: Info) -> Result<Info> {
        let (client, start) = (&self.streams.client, Instant::now());
        info.mtime = format_time(SystemTime::now())?;
        let (subject, body) = (self.record_subject(&info.name)?, to_json(&info)?);
        let mut headers = Headers::new();
        headers.insert("Nats-Rollup", "sub")?;
        let replaced = loop {
            let previous = self.streams.last_message(&self.stream, &subject).await?;
            let revision = previous.as_ref().map_or(0, |record| record.sequence);
            headers.insert(EXPECTED_REVISION, &revision.to_string())?;
            headers.insert(MESSAGE_ID, &client.session(Session::unique_name))?;
            match Box::pin(self.streams.send(Publish::new(&subject, &body).headers(&headers))).await {
                Ok(_) => break previous,
                Err(Error::Api { error_code: WRONG_REVISION | WRITE_IN_PROGRESS, .. })
                    if start.elapsed() < client.request_timeout() => {}
                Err(error) => return Err(error),
            }
        };
        if let Some(Ok(old)) = replaced.as_ref().map(Info::parse)
            && old.chunks > 0
        {
            Box::pin(self.purge_chunks(&old.nuid)).await.map_err(|error| {
                Error::Uncertain(format!(
                    "object {:?} is changed, but its old data may remain: {error}",
                    info.name
                ))
            })?;
        }
        Ok(info)
    }

    pub(super) async fn purge_chunks(&self, nuid: &str) -> Result<()> {
        let body = json!({ "filter": self.chunk_subject(nuid)? });
        self.streams.idempotent::<IgnoredAny>(&format!("STREAM.PURGE.{}", self.stream), &body).await.map(drop)
    }

    /// The subjects of objects name no domain, so a local store of the same name would also take the write.
    pub(super) async fn check_unambiguous(&self) -> Result<()> {
        let client = &self.streams.client;
        if self.streams.api_prefix.is_some()
            && client.server_info().is_some_and(|server| server.streams)
            && let Ok(local) = client.streams().stream_info(&self.stream).await
            && !local.config.subjects.is_empty()
            && local.extra.get("created") != self.status().await?.extra.get("created")
        {
            return Err(Error::Invalid(format!(
                "object store {} also exists in the local domain, and a write would change both; \
                 give the stores different names",
                self.bucket
            )));
        }
        Ok(())
    }

    /// The id may come from another client's record. With a wildcard, it would cover other objects.
    pub(super) fn chunk_subject(&self, nuid: &str) -> Result<String> {
        Ok(format!("$O.{}.C.{}", self.bucket, token("object id", nuid)?))
    }

    pub(super) fn record_subject(&self, name: &str) -> Result<String> {
        if name.is_empty() {
            return Err(Error::Invalid("the object name is empty".into()));
        }
        let subject = format!("$O.{}.M.{}", self.bucket, BASE64_URL_SAFE.encode(name));
        Subject::new(subject.as_bytes())
            .map_err(|error| Error::Invalid(format!("object name {name:?} is too long: {error}")))?;
        Ok(subject)
    }
}

impl Watch {
    pub async fn next(&mut self) -> Result<Info> {
        Info::parse(&self.0.next().await?)
    }

    /// 0 once the watch has caught up.
    pub fn pending(&self) -> u64 {
        self.0.pending()
    }
}

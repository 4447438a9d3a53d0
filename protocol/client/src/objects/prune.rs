//! Removes the chunks that belong to no object, as a killed upload leaves them.

use super::store::Store;
use crate::error::{Error, Result};
use crate::message::parse_time;
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

/// An upload that takes less time than this cannot have been pruned.
pub(super) const IDLE_MIN: Duration = Duration::from_secs(1);

/// The outcome of [`Store::prune`].
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Pruned {
    /// The unfinished uploads that were removed, and their chunks.
    pub uploads: u64,
    pub chunks: u64,
    /// The unfinished uploads that were kept, because they may still be running.
    pub recent: u64,
}

#[derive(Deserialize)]
struct Page {
    state: Subjects,
    /// The server's time.
    #[serde(default)]
    ts: String,
}

#[derive(Deserialize)]
struct Subjects {
    #[serde(default)]
    subjects: BTreeMap<String, u64>,
}

impl Store {
    /// Removes the unfinished uploads that have stored nothing for `idle`. If one of them goes on after all,
    /// this client fails it, but another may store an unreadable object.
    pub async fn prune(&self, idle: Duration) -> Result<Pruned> {
        if idle < IDLE_MIN {
            return Err(Error::Invalid(format!("the idle time must be at least 1s, not {idle:?}")));
        }
        // In this order, an upload that ends meanwhile is among the objects.
        let (mut unowned, now) = self.count_chunks().await?;
        for object in self.list().await? {
            unowned.remove(&format!("$O.{}.C.{}", self.bucket, object.nuid));
        }
        let mut pruned = Pruned::default();
        for subject in unowned.keys() {
            // A wildcard would purge other objects.
            let subject = self.chunk_subject(subject.rsplit('.').next().unwrap_or_default())?;
            let Some(last) = self.streams.last_message(&self.stream, &subject).await? else { continue };
            if now.duration_since(last.time).is_ok_and(|age| age >= idle) {
                pruned.chunks += self.streams.purge_stream(&self.stream, Some(&subject)).await?;
                pruned.uploads += 1;
            } else {
                pruned.recent += 1;
            }
        }
        Ok(pruned)
    }

    /// Fails unless the subject of an upload still has all its chunks.
    pub(super) async fn check_chunks(&self, subject: &str, sent: u64) -> Result<()> {
        let stored: u64 = self.subjects(subject, 0).await?.state.subjects.values().sum();
        if stored < sent {
            let description = format!("only {stored} of the upload's {sent} chunks are left: start it again");
            return Err(Error::Api { code: 410, error_code: 0, description });
        }
        Ok(())
    }

    /// The number of chunks on each subject, and the server's time.
    async fn count_chunks(&self) -> Result<(BTreeMap<String, u64>, SystemTime)> {
        let mut counts = BTreeMap::new();
        loop {
            let offset = counts.len();
            let page = self.subjects(&format!("$O.{}.C.*", self.bucket), offset).await?;
            counts.extend(page.state.subjects);
            if counts.len() == offset {
                let no_time = || Error::Protocol("the stream's information has no time".into());
                return Ok((counts, parse_time(&page.ts).ok_or_else(no_time)?));
            }
        }
    }

    async fn subjects(&self, filter: &str, offset: usize) -> Result<Page> {
        let body = json!({ "subjects_filter": filter, "offset": offset });
        self.streams.idempotent(&format!("STREAM.INFO.{}", self.stream), &body).await
    }
}

//! Keeps the sorted keys of the bucket that was listed last.
//!
//! A server can neither sort keys nor count those after a name, so a page needs all of them. A later page
//! reads them again only if the bucket has changed, which keeps it as current as a listing of its own. A
//! first page always does, so that the server checks the user's rights.

use ringbolt_client::Result;
use ringbolt_client::kv::Store;
use ringbolt_client::streams::StreamInfo;
use std::sync::Arc;
use tokio::sync::Mutex;

const KEPT_BYTES_MAX: usize = 64 << 20;

#[derive(Default)]
pub struct Keys(Mutex<Option<(StreamInfo, Arc<[String]>)>>);

impl Keys {
    pub async fn of(&self, store: &Store, is_first_page: bool) -> Result<Arc<[String]>> {
        let info = store.status().await?;
        if !is_first_page
            && let Some((_, keys)) =
                self.0.lock().await.as_ref().filter(|(kept, _)| is_unchanged(kept, &info))
        {
            return Ok(keys.clone());
        }
        let keys: Arc<[String]> = store.keys().await?.into();
        let bytes: usize = keys.iter().map(|key| size_of::<String>() + key.len()).sum();
        *self.0.lock().await = (bytes <= KEPT_BYTES_MAX).then(|| (info, keys.clone()));
        Ok(keys)
    }
}

/// A write raises the last sequence, and a removal lowers the count. The times show a bucket that was created
/// again or restored.
fn is_unchanged(kept: &StreamInfo, info: &StreamInfo) -> bool {
    kept.config.name == info.config.name
        && (kept.state.last_seq, kept.state.messages) == (info.state.last_seq, info.state.messages)
        && kept.extra.get("created") == info.extra.get("created")
        && kept.state.extra.get("last_ts") == info.state.extra.get("last_ts")
}

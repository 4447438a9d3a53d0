//! Saves what the server knows of other clusters' streams, so that it creates no twin if it restarts while
//! such a cluster is unreachable. The file is a cache: a connected cluster announces its streams again.
//! It also has the names of the leaf nodes with tasks.

use crate::io::channels::control::{QueueReceiver, RemoteStreamChange};
use crate::io::files::replace;
use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use aws_lc_rs::hmac;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ringbolt_shard::cluster::RemotePattern;
use ringbolt_streams::Keys;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const FILE_NAME: &str = "remote-streams.json";
const FORMAT: u32 = 1;
/// Changes are collected for this long before the file is written.
const DELAY: Duration = Duration::from_millis(50);
const RETRY: Duration = Duration::from_secs(5);

#[derive(Default, Serialize, Deserialize)]
struct Content {
    format: u32,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    patterns: BTreeSet<RemotePattern>,
    /// In an encrypted store, the nonce and the sealed JSON of `patterns`, in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sealed: Option<String>,
}

pub struct RemoteStreamsFile {
    path: PathBuf,
    keys: Option<Keys>,
    pub patterns: BTreeSet<RemotePattern>,
}

fn cipher(key: &[u8]) -> RandomizedNonceKey {
    let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), FILE_NAME.as_bytes());
    RandomizedNonceKey::new(&AES_256_GCM, derived.as_ref()).expect("the digest has the length of a key")
}

fn unseal(sealed: &str, key: &[u8]) -> Option<BTreeSet<RemotePattern>> {
    let mut bytes = BASE64_STANDARD.decode(sealed).ok()?;
    let (nonce, rest) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
    let plain = cipher(key).open_in_place(Nonce::from(&*nonce), Aad::empty(), rest).ok()?;
    serde_json::from_slice(plain).ok()
}

impl RemoteStreamsFile {
    /// An unreadable file is logged, and counts as empty.
    pub fn open(directory: &Path, keys: Option<Keys>) -> RemoteStreamsFile {
        let mut file = RemoteStreamsFile { path: directory.join(FILE_NAME), keys, patterns: BTreeSet::new() };
        match file.read() {
            Ok(patterns) => file.patterns = patterns,
            Err(why) => tracing::warn!(
                "Streams: cannot read {}: {why}. The streams of other clusters are unknown until \
                 those connect",
                file.path.display()
            ),
        }
        file
    }

    fn read(&self) -> Result<BTreeSet<RemotePattern>, String> {
        let bytes = match std::fs::read(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(BTreeSet::new()),
            bytes => bytes.map_err(|error| error.to_string())?,
        };
        let content: Content = serde_json::from_slice(&bytes).map_err(|error| error.to_string())?;
        if content.format != FORMAT {
            return Err(format!("its format {} is unknown", content.format));
        }
        let Some(sealed) = content.sealed else { return Ok(content.patterns) };
        let mut keys = self.keys.iter().flat_map(|keys| [&keys.current].into_iter().chain(&keys.previous));
        keys.find_map(|key| unseal(&sealed, key)).ok_or_else(|| "no key of this server opens it".to_owned())
    }

    fn write(&self) -> std::io::Result<()> {
        let mut content = Content { format: FORMAT, ..Content::default() };
        if let Some(keys) = &self.keys {
            let mut bytes = serde_json::to_vec(&self.patterns)?;
            let nonce = cipher(&keys.current).seal_in_place_append_tag(Aad::empty(), &mut bytes);
            let nonce = nonce.map_err(std::io::Error::other)?;
            content.sealed = Some(BASE64_STANDARD.encode([&nonce.as_ref()[..], &bytes].concat()));
        } else {
            content.patterns.clone_from(&self.patterns);
        }
        replace(&self.path, &serde_json::to_string(&content)?)
    }

    /// Applies changes for as long as the server runs.
    pub fn keep_current(mut self, changes: &QueueReceiver<RemoteStreamChange>) {
        // The first write switches to the current key.
        let (mut due, mut has_failed) = (Some(Instant::now()).filter(|_| !self.patterns.is_empty()), false);
        loop {
            let wait =
                due.map_or(Duration::from_secs(3600), |due| due.saturating_duration_since(Instant::now()));
            let (is_changed, waiter) = match changes.take(wait) {
                Some(RemoteStreamChange::Pattern(pattern, true)) => (self.patterns.insert(*pattern), None),
                Some(RemoteStreamChange::Pattern(pattern, false)) => (self.patterns.remove(&pattern), None),
                Some(RemoteStreamChange::Flush(done)) => (false, Some(done)),
                None => (false, None),
            };
            if is_changed {
                due.get_or_insert(Instant::now() + DELAY);
            }
            let is_due =
                |due: &mut Instant| waiter.is_some() || *due <= Instant::now() && changes.length() == 0;
            if due.take_if(is_due).is_none() {
                continue;
            }
            let failure = self.write().err();
            if let Some(error) = failure.as_ref().filter(|_| !has_failed) {
                tracing::error!("Streams: cannot write {}, and will try again: {error}", self.path.display());
            }
            has_failed = failure.is_some();
            due = failure.map(|_| Instant::now() + RETRY);
        }
    }
}

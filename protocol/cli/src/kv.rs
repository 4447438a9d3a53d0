//! `ringbolt kv`.

use crate::failure::{Failure, Result, Status};
use crate::info::{self, Layout};
use crate::input::{Payload, duration};
use crate::messaging::Until;
use crate::output::{self, Lines, Output};
use crate::stream::{Force, Storage};
use clap::{Args, Subcommand, value_parser};
use ringbolt_client::kv::{Entry, Operation, Store};
use ringbolt_client::streams::Streams;
use ringbolt_client::{Client, Error};
use serde_json::{Value, json};
use std::time::Duration;

const TTL_DISABLED: u32 = 10166;

#[derive(Subcommand)]
pub enum Action {
    /// Create a bucket
    Add {
        #[command(flatten)]
        bucket: Bucket,
        /// Revisions to keep of each key
        #[arg(long, value_name = "N", default_value = "1", value_parser = value_parser!(u8).range(1..=64))]
        history: u8,
        /// Allow a TTL per key, and show watchers an expired key for this long
        #[arg(long, value_name = "TIME", value_parser = duration)]
        marker_ttl: Option<Duration>,
        #[command(flatten)]
        storage: Storage,
    },
    /// List buckets, or the keys of one
    #[command(visible_alias = "ls")]
    List {
        /// The bucket's name
        bucket: Option<String>,
    },
    /// Show the configuration and state of a bucket's stream
    Info {
        #[command(flatten)]
        bucket: Bucket,
        #[command(flatten)]
        layout: Layout,
    },
    /// Set a key
    Put(Put),
    /// Print a key's value
    Get(Key),
    /// Print a key's revisions
    History(Key),
    /// Print the current values, then each change
    Watch {
        #[command(flatten)]
        bucket: Bucket,
        /// Only keys that match this pattern
        #[arg(default_value = ">")]
        pattern: String,
        #[command(flatten)]
        until: Until,
    },
    /// Delete a key
    Del {
        #[command(flatten)]
        key: Key,
        /// Also remove its history
        #[arg(long)]
        purge: bool,
        /// Remove the record of the purge after this time
        #[arg(long, value_name = "TIME", value_parser = duration, requires = "purge")]
        ttl: Option<Duration>,
    },
    /// Delete a bucket with all its keys
    Rm {
        #[command(flatten)]
        bucket: Bucket,
        #[command(flatten)]
        force: Force,
    },
}

#[derive(Args)]
pub struct Bucket {
    /// The bucket's name
    #[arg(id = "BUCKET")]
    name: String,
}

#[derive(Args)]
pub struct Key {
    #[command(flatten)]
    bucket: Bucket,
    /// The key
    #[arg(id = "KEY")]
    name: String,
}

#[derive(Args)]
pub struct Put {
    #[command(flatten)]
    key: Key,
    #[command(flatten)]
    value: Payload,
    /// Fail if the key exists
    #[arg(long, conflicts_with = "revision")]
    create: bool,
    /// Fail unless this is the key's latest revision
    #[arg(long, value_name = "N")]
    revision: Option<u64>,
    /// Remove the key after this many whole seconds, such as 30s; the bucket needs --marker-ttl
    #[arg(long, value_name = "TIME", value_parser = duration)]
    ttl: Option<Duration>,
}

impl Bucket {
    async fn open(&self, streams: &Streams) -> Result<Store> {
        let store = streams.open_bucket(&self.name).await;
        store.map_err(|error| Failure::from(error).about(format!("bucket {}", self.name)))
    }
}

impl Key {
    fn missing(&self) -> Failure {
        Status::NotFound.because(format!("bucket {} has no key {}", self.bucket.name, self.name))
    }
}

impl Action {
    pub async fn run(self, client: &Client, streams: &Streams, out: Output) -> Result {
        match self {
            Self::Add { bucket: Bucket { name }, history, marker_ttl, storage } => {
                let config = storage.configure(json!({ "bucket": name, "history": history }))?;
                match marker_ttl {
                    Some(ttl) => streams.create_bucket_with_ttl(&config, ttl).await?,
                    None => streams.create_bucket(&config).await?,
                };
                out.line(&json!({ "bucket": name }), format!("Created bucket {name}"))
            }
            Self::List { bucket } => {
                let (member, mut names) = match bucket {
                    Some(name) => ("key", Bucket { name }.open(streams).await?.keys().await?),
                    None => ("bucket", streams.list_buckets().await?),
                };
                names.sort();
                out.names(member, &names)
            }
            Self::Info { bucket, layout } => {
                layout.print(info::BUCKET, &json!(bucket.open(streams).await?.status().await?), out)
            }
            Self::Put(put) => put.run(client, streams, out).await,
            Self::Get(key) => match key.bucket.open(streams).await?.entry(&key.name).await? {
                Some(entry) if entry.operation == Operation::Put => {
                    out.payload(&entry_json(&entry), &entry.value, b"")
                }
                _ => Err(key.missing()),
            },
            Self::History(key) => match &key.bucket.open(streams).await?.history(&key.name).await?[..] {
                [] => Err(key.missing()),
                entries => {
                    let mut lines = Lines::new(out);
                    entries.iter().try_for_each(|entry| print(entry, &mut lines))?;
                    lines.flush()
                }
            },
            Self::Watch { bucket, pattern, until } => {
                let (mut watch, mut seen) = (bucket.open(streams).await?.watch(&pattern).await?, 0);
                out.note(format!("Listening on bucket {}", bucket.name));
                let mut lines = Lines::new(out);
                while let Some(entry) =
                    lines.next(async || until.next(seen, client, watch.next()).await).await?
                {
                    print(&entry?, &mut lines)?;
                    seen += 1;
                }
                lines.flush()
            }
            Self::Del { key: Key { bucket, name }, purge, ttl } => {
                let store = bucket.open(streams).await?;
                match ttl {
                    Some(ttl) => store.purge_with_ttl(&name, ttl).await?,
                    None if purge => store.purge(&name).await?,
                    None => store.delete(&name).await?,
                }
                out.line(&json!({ "deleted": name }), format!("Deleted key {name}"))
            }
            Self::Rm { bucket, .. } => {
                bucket.open(streams).await?.destroy().await?;
                out.line(&json!({ "deleted": bucket.name }), format!("Deleted bucket {}", bucket.name))
            }
        }
    }
}

impl Put {
    async fn run(self, client: &Client, streams: &Streams, out: Output) -> Result {
        let (store, key) = (self.key.bucket.open(streams).await?, &self.key.name);
        let value = self.value.read(client, out)?;
        let stored = match (self.revision, self.ttl) {
            (Some(revision), Some(ttl)) => store.update_with_ttl(key, &value, revision, ttl).await,
            (Some(revision), None) => store.update(key, &value, revision).await,
            (None, Some(ttl)) if self.create => store.create_key_with_ttl(key, &value, ttl).await,
            (None, None) if self.create => store.create_key(key, &value).await,
            (None, Some(ttl)) => store.put_with_ttl(key, &value, ttl).await,
            (None, None) => store.put(key, &value).await,
        };
        let revision = stored.map_err(|error| match error {
            Error::Api { error_code: TTL_DISABLED, .. } => Status::Failed.because(format!(
                "cannot set {key}: allow TTLs with `ringbolt stream edit KV_{} --marker-ttl 1m`",
                self.key.bucket.name
            )),
            error => Failure::from(error).about(format!("cannot set {key}")),
        })?;
        out.line(&json!({ "key": key, "revision": revision }), format!("Stored {key} as revision {revision}"))
    }
}

fn entry_json(entry: &Entry) -> Value {
    let (operation, time) = (operation(entry), output::time(entry.created));
    let object =
        json!({ "key": entry.key, "revision": entry.revision, "operation": operation, "time": time });
    output::with_bytes(object, "value", &entry.value)
}

fn operation(entry: &Entry) -> &'static str {
    match entry.operation {
        Operation::Put => "put",
        Operation::Delete => "delete",
        Operation::Purge => "purge",
    }
}

fn print(entry: &Entry, lines: &mut Lines) -> Result {
    let label = format_args!("{} {} {} ", entry.revision, operation(entry), entry.key);
    lines.line(|| entry_json(entry), label, &entry.value)
}

//! `ringbolt stream`.

use crate::failure::{Result, Status};
use crate::handover::{Handover, Holding};
use crate::info::{self, Layout};
use crate::input::{duration, size};
use crate::messaging::Until;
use crate::output::{self, Lines, Output, message_json};
use crate::{stream_edit, stream_pub};
use clap::{Args, Subcommand, value_parser};
use ringbolt_client::streams::{
    Consumer, ConsumerConfig, ConsumerInfo, DeliverPolicy, StoredMessage, Streams,
};
use ringbolt_client::{Ack, Client, Error};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::num::NonZeroU64;
use std::time::Duration;

#[derive(Subcommand)]
pub enum Action {
    /// Create a stream
    #[command(visible_alias = "create")]
    Add {
        #[command(flatten)]
        stream: Stream,
        /// The subject patterns to store
        #[arg(required = true)]
        subjects: Vec<String>,
        /// When to remove messages
        #[arg(long, default_value = "limits", value_parser = ["limits", "interest", "workqueue"])]
        retention: String,
        /// Keep at most this many messages
        #[arg(long, value_name = "N", value_parser = value_parser!(i64).range(1..))]
        max_msgs: Option<i64>,
        #[command(flatten)]
        storage: Storage,
    },
    /// Change a stream's subjects, limits or replicas
    #[command(visible_alias = "update")]
    Edit(Box<stream_edit::Edit>),
    /// List streams
    #[command(visible_alias = "ls")]
    List,
    /// Show a stream's configuration and state
    Info {
        #[command(flatten)]
        stream: Stream,
        #[command(flatten)]
        layout: Layout,
    },
    /// Publish a message and wait until a stream has stored it
    Pub(stream_pub::Pub),
    /// Print the payload of one message
    Get {
        #[command(flatten)]
        stream: Stream,
        /// The message's sequence number
        sequence: NonZeroU64,
    },
    /// Print the stored messages without consuming them
    Read {
        #[command(flatten)]
        reading: Reading,
        /// Start at this sequence number
        #[arg(long, value_name = "SEQUENCE", default_value = "1")]
        from: NonZeroU64,
    },
    /// Print and acknowledge the messages of a durable consumer
    Consume {
        #[command(flatten)]
        reading: Reading,
        /// The consumer's name; it is created on first use
        consumer: String,
    },
    /// Delete a stream's messages
    Purge {
        #[command(flatten)]
        stream: Stream,
        /// Only messages that match this pattern
        #[arg(long, value_name = "PATTERN")]
        subject: Option<String>,
        #[command(flatten)]
        force: Force,
    },
    /// Delete a stream with its messages and consumers
    Rm {
        #[command(flatten)]
        stream: Stream,
        /// Delete only this consumer
        #[arg(long, value_name = "NAME")]
        consumer: Option<String>,
        #[command(flatten)]
        force: Force,
    },
}

#[derive(Args)]
pub struct Stream {
    /// The stream's name
    #[arg(value_name = "STREAM")]
    pub name: String,
}

#[derive(Args)]
pub struct Force {
    /// Confirm the deletion, which cannot be undone
    #[arg(long, required = true)]
    force: bool,
}

#[derive(Args)]
pub struct Storage {
    /// Where to keep the data
    #[arg(long, default_value = "file", value_parser = ["file", "memory"])]
    storage: String,
    /// Number of copies [default: 3 in a cluster]
    #[arg(long, value_name = "N", value_parser = value_parser!(u8).range(1..))]
    replicas: Option<u8>,
    /// Remove data that is older than this
    #[arg(long, value_name = "TIME", value_parser = duration)]
    max_age: Option<Duration>,
    /// Keep at most this much data, such as 512MiB or 10GiB; 1M and 1MB are 1000000 bytes
    #[arg(long, value_name = "SIZE", value_parser = size)]
    max_bytes: Option<i64>,
}

#[derive(Args)]
pub struct Reading {
    #[command(flatten)]
    stream: Stream,
    /// Only messages that match this pattern
    #[arg(long, value_name = "PATTERN")]
    subject: Option<String>,
    /// Wait for new messages
    #[arg(short, long)]
    follow: bool,
    /// Print only payloads, each followed by a newline
    #[arg(long)]
    raw: bool,
    #[command(flatten)]
    until: Until,
}

impl Storage {
    /// Completes the configuration of a stream or a bucket.
    pub fn configure<T: DeserializeOwned>(&self, mut config: Value) -> Result<T> {
        config["storage"] = json!(self.storage);
        config["num_replicas"] = json!(self.replicas.unwrap_or(0));
        config["max_age"] = json!(self.max_age.unwrap_or_default().as_nanos());
        config["max_bytes"] = json!(self.max_bytes.unwrap_or(-1));
        serde_json::from_value(config).map_err(|error| Status::Usage.because(error))
    }
}

impl Action {
    pub async fn run(self, client: &Client, streams: &Streams, out: Output) -> Result {
        match self {
            Self::Add { stream: Stream { name }, subjects, retention, max_msgs, storage } => {
                let mut config = json!({ "name": name, "subjects": subjects, "retention": retention });
                config["max_msgs"] = json!(max_msgs.unwrap_or(-1));
                let info = streams.create_stream(&storage.configure(config)?).await?;
                out.line(&json!(info), format!("Created stream {name}"))
            }
            Self::List => {
                let mut infos = Vec::new();
                for info in streams.list_all_streams().await? {
                    let mut shown = json!(info);
                    if info.lacks_leader() {
                        out.note(format!("{} has no leader, so its size is unknown", info.config.name));
                        shown["state"] = Value::Null;
                    }
                    infos.push(shown);
                }
                let columns = [
                    "/config/name",
                    "/state/messages",
                    "/state/bytes",
                    "/config/subjects",
                    "/config/num_replicas",
                ];
                out.table(&columns, &infos)
            }
            Self::Info { stream, layout } => {
                layout.print(info::STREAM, &json!(streams.stream_info(&stream.name).await?), out)
            }
            Self::Pub(action) => action.run(client, streams, out).await,
            Self::Edit(edit) => edit.run(streams, out).await,
            Self::Get { stream: Stream { name }, sequence } => {
                let missing = || Status::NotFound.because(format!("{name} has no message {sequence}"));
                let message = streams.get_message(&name, sequence.get()).await?.ok_or_else(missing)?;
                out.payload(&stored_json(&message), &message.payload, b"")
            }
            Self::Read { reading, from } => reading.read(from.get(), client, streams, out).await,
            Self::Consume { reading, consumer } => reading.consume(&consumer, client, streams, out).await,
            Self::Purge { stream: Stream { name }, subject, .. } => {
                let count = streams.purge_stream(&name, subject.as_deref()).await?;
                out.line(&json!({ "purged": count }), format!("Purged {count} from {name}"))
            }
            Self::Rm { stream, consumer: Some(name), .. } => {
                streams.delete_consumer(&stream.name, &name).await?;
                out.line(&json!({ "deleted": name }), format!("Deleted consumer {name}"))
            }
            Self::Rm { stream: Stream { name }, consumer: None, .. } => {
                streams.delete_stream(&name).await?;
                out.line(&json!({ "deleted": name }), format!("Deleted stream {name}"))
            }
        }
    }
}

impl Reading {
    async fn read(&self, from: u64, client: &Client, streams: &Streams, out: Output) -> Result {
        let start = DeliverPolicy::ByStartSequence { opt_start_seq: from };
        let mut reader = streams.read(&self.stream.name, self.subject.as_deref(), start).await?;
        let (mut lines, mut seen) = (Lines::new(out), 0);
        let mut next =
            async || if self.follow { reader.next().await.map(Some) } else { reader.next_stored().await };
        while let Some(read) = lines.next(async || self.until.next(seen, client, next()).await).await?
            && let Some(message) = read?
        {
            self.print(&message, &mut lines)?;
            seen += 1;
        }
        lines.flush()
    }

    async fn consume(&self, name: &str, client: &Client, streams: &Streams, out: Output) -> Result {
        let (handover, stream) = (Handover::new(out)?, &self.stream.name);
        let consumer = match streams.get_consumer(stream, name).await {
            Err(Error::Api { code: 404, .. }) => {
                let (durable_name, filter_subject) = (Some(name.into()), self.subject.clone());
                let config = ConsumerConfig { durable_name, filter_subject, ..ConsumerConfig::default() };
                let consumer = streams.create_consumer(stream, &config).await?;
                out.note(format!("Created the durable consumer {name} on stream {stream}"));
                consumer
            }
            found => found?,
        };
        self.drain(consumer, handover, client, out).await.map(drop)
    }

    /// `consumer next`, which needs an existing consumer and takes one message by default.
    pub async fn next(mut self, name: &str, client: &Client, streams: &Streams, out: Output) -> Result {
        let handover = Handover::new(out)?;
        if !self.follow {
            self.until.count.get_or_insert(NonZeroU64::MIN);
        }
        let consumer = streams.get_consumer(&self.stream.name, name).await?;
        if !self.follow && consumer.cached_info().extra.get("paused") == Some(&Value::Bool(true)) {
            return Err(Status::NotFound.because(format!("the consumer {name} is paused")));
        }
        match self.drain(consumer, handover, client, out).await? {
            0 if !self.follow => Err(Status::NotFound.because(format!("the consumer {name} has no message"))),
            _ => Ok(()),
        }
    }

    /// Prints and acknowledges messages, and returns their number.
    async fn drain(
        &self,
        mut consumer: Consumer,
        mut handover: Handover,
        client: &Client,
        out: Output,
    ) -> Result<u64> {
        let ConsumerInfo { name, config, .. } = consumer.cached_info();
        if self.subject.is_some() && config.filter_subject != self.subject {
            return Err(Status::Usage.because(format!("the consumer {name} exists with another --subject")));
        }
        // One message at a time, so that exiting leaves none waiting for its redelivery.
        let wait = if self.follow { Duration::MAX } else { Duration::ZERO };
        let (mut lines, mut seen) = (Lines::new(out), 0);
        while let Some(fetched) = self.until.next(seen, client, consumer.fetch(1, wait)).await?
            && let Some(message) = fetched?.pop()
        {
            let mut holding = Holding::new(client, None);
            let printed = self.print(&message, &mut lines).and_then(|()| lines.flush());
            if let Err(failure) = printed.and_then(|()| handover.await_reader(|| holding.extend(&message))) {
                // This keeps the message first in line. Otherwise it returns after the ack wait.
                _ = client.ack(&message, Ack::Nak(None)).await.and(client.flush().await);
                return Err(failure);
            }
            match client.double_ack(&message).await {
                Err(error) if self.follow && error.is_transient() => {
                    out.note(format!("Retrying the acknowledgement of {}: {error}", message.sequence));
                    let retry = acknowledge(&message, &consumer, client);
                    self.until.next(seen, client, retry).await?.ok_or(error)??;
                }
                result => result?,
            }
            seen += 1;
        }
        Ok(seen)
    }

    fn print(&self, message: &StoredMessage, lines: &mut Lines) -> Result {
        let label = format_args!("{} {}", message.sequence, message.subject);
        lines.message(|| stored_json(message), label, message, self.raw)
    }
}

/// Repeats an acknowledgement through an outage. Only a look-up tells an outage from a deleted consumer.
async fn acknowledge(message: &StoredMessage, consumer: &Consumer, client: &Client) -> Result {
    loop {
        let attempt = async {
            consumer.info().await?;
            client.double_ack(message).await
        };
        match attempt.await {
            Err(error) if error.is_transient() => {}
            result => return Ok(result?),
        }
    }
}

fn stored_json(message: &StoredMessage) -> Value {
    let mut value = message_json(message);
    (value["sequence"], value["time"]) = (message.sequence.into(), output::time(message.time).into());
    value
}

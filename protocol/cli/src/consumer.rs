//! `ringbolt consumer`.

use crate::changes::{self, count_limit, nanoseconds, time_limit};
use crate::failure::Result;
use crate::info::{self, Layout};
use crate::input::duration;
use crate::output::{self, Output};
use crate::stream::{Force, Reading, Stream};
use clap::{Args, Subcommand};
use ringbolt_client::Client;
use ringbolt_client::streams::{ConsumerConfig, DeliverPolicy, Streams};
use serde::Serialize;
use serde_json::{Value, json};
use std::num::NonZeroU64;
use std::time::{Duration, SystemTime};

#[derive(Subcommand)]
pub enum Action {
    /// Create a durable pull consumer
    #[command(visible_alias = "create")]
    Add {
        #[command(flatten)]
        consumer: Name,
        /// Where to start: all, new, last, subject (the last of each), a sequence number, or an age like 1h
        #[arg(long, value_name = "START", default_value = "all", value_parser = start)]
        deliver: DeliverPolicy,
        #[command(flatten)]
        settings: Settings,
    },
    /// Change a consumer's filters or limits
    #[command(visible_alias = "update")]
    Edit {
        #[command(flatten)]
        consumer: Name,
        #[command(flatten)]
        settings: Settings,
    },
    /// List a stream's consumers and their backlogs
    #[command(visible_aliases = ["ls", "report"])]
    List(Stream),
    /// Show a consumer's configuration and state
    Info {
        #[command(flatten)]
        consumer: Name,
        #[command(flatten)]
        layout: Layout,
    },
    /// Print and acknowledge the next message, or more with --count or --follow
    Next {
        #[command(flatten)]
        reading: Reading,
        /// The consumer's name
        consumer: String,
    },
    /// Stop deliveries for some time
    Pause {
        #[command(flatten)]
        consumer: Name,
        /// How long, such as 10m
        #[arg(value_parser = duration)]
        time: Duration,
    },
    /// End a pause
    Resume(Name),
    /// Delete a consumer
    Rm {
        #[command(flatten)]
        consumer: Name,
        #[command(flatten)]
        force: Force,
    },
}

#[derive(Args)]
pub struct Name {
    /// The stream's name
    stream: String,
    /// The consumer's name
    #[arg(value_name = "CONSUMER")]
    name: String,
}

// The members have the names of the API.
#[derive(Args, Serialize)]
pub struct Settings {
    /// Only messages that match this pattern; may be repeated
    #[arg(long = "filter", visible_alias = "subject", value_name = "PATTERN")]
    filter_subjects: Option<Vec<String>>,
    /// A note for `consumer info`
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Deliver a message again unless it is acknowledged within this time
    #[arg(long, visible_alias = "wait", value_name = "TIME", value_parser = nanoseconds)]
    ack_wait: Option<i64>,
    /// Deliveries per message, or 'unlimited'
    #[arg(long, value_name = "N", value_parser = count_limit)]
    max_deliver: Option<i64>,
    /// Unacknowledged messages at a time, or 'unlimited'
    #[arg(long = "max-pending", value_name = "N", value_parser = count_limit)]
    max_ack_pending: Option<i64>,
    /// Delete the consumer after this long without a client, or 'unlimited'
    #[arg(long, value_name = "TIME", value_parser = time_limit)]
    inactive_threshold: Option<i64>,
}

fn start(text: &str) -> std::result::Result<DeliverPolicy, &'static str> {
    Ok(match (text, text.parse::<NonZeroU64>(), duration(text)) {
        ("all", ..) => DeliverPolicy::All,
        ("new", ..) => DeliverPolicy::New,
        ("last", ..) => DeliverPolicy::Last,
        ("subject", ..) => DeliverPolicy::LastPerSubject,
        (_, Ok(sequence), _) => DeliverPolicy::ByStartSequence { opt_start_seq: sequence.get() },
        (_, _, Ok(age)) => {
            DeliverPolicy::ByStartTime { opt_start_time: output::time(SystemTime::now() - age) }
        }
        _ => return Err("expected all, new, last, subject, a sequence number, or a time such as 1h"),
    })
}

impl Settings {
    fn apply(&self, config: &ConsumerConfig) -> Result<ConsumerConfig> {
        let mut config = changes::apply(self, config)?;
        // The API takes only one of the two members, and permissions can check only a single filter.
        match self.filter_subjects.as_deref() {
            Some([filter]) => {
                config.extra.remove("filter_subjects");
                config.filter_subject = Some(filter.clone());
            }
            Some(_) => config.filter_subject = None,
            None => {}
        }
        Ok(config)
    }
}

impl Action {
    pub async fn run(self, client: &Client, streams: &Streams, out: Output) -> Result {
        match self {
            Self::Add { consumer: Name { stream, name }, deliver, settings } => {
                // This policy needs a filter.
                let filter_subject = (deliver == DeliverPolicy::LastPerSubject).then(|| ">".into());
                let config = ConsumerConfig {
                    durable_name: Some(name.clone()),
                    filter_subject,
                    deliver_policy: deliver,
                    ..ConsumerConfig::default()
                };
                let info = streams.add_consumer(&stream, &settings.apply(&config)?).await?;
                out.line(&json!(info), format!("Created consumer {name}"))
            }
            Self::Edit { consumer: Name { stream, name }, settings } => {
                changes::require_any(&settings)?;
                let config = settings.apply(&streams.consumer_info(&stream, &name).await?.config)?;
                out.line(
                    &json!(streams.update_consumer(&stream, &config).await?),
                    format!("Updated consumer {name}"),
                )
            }
            Self::List(stream) => {
                let infos: Vec<Value> =
                    streams.list_consumers(&stream.name).await?.iter().map(|info| json!(info)).collect();
                out.table(
                    &["/name", "/num_pending", "/num_ack_pending", "/num_redelivered", "/paused"],
                    &infos,
                )
            }
            Self::Info { consumer: Name { stream, name }, layout } => {
                layout.print(info::CONSUMER, &json!(streams.consumer_info(&stream, &name).await?), out)
            }
            Self::Next { reading, consumer } => reading.next(&consumer, client, streams, out).await,
            Self::Pause { consumer: Name { stream, name }, time } => {
                let until = SystemTime::now() + time;
                streams.pause_consumer(&stream, &name, until).await?;
                let text =
                    format!("Paused consumer {name} until {}", humantime::format_rfc3339_seconds(until));
                out.line(&json!({ "paused": name, "until": output::time(until) }), text)
            }
            Self::Resume(Name { stream, name }) => {
                streams.resume_consumer(&stream, &name).await?;
                out.line(&json!({ "resumed": name }), format!("Resumed consumer {name}"))
            }
            Self::Rm { consumer: Name { stream, name }, .. } => {
                streams.delete_consumer(&stream, &name).await?;
                out.line(&json!({ "deleted": name }), format!("Deleted consumer {name}"))
            }
        }
    }
}

//! `ringbolt stream edit`.

use crate::changes::{self, count_limit, nanoseconds, size_limit, time_limit};
use crate::failure::{Result, Status};
use crate::output::Output;
use clap::{Args, value_parser};
use ringbolt_client::streams::{StreamConfig, Streams};
use serde::Serialize;
use serde_json::json;

#[derive(Args)]
#[command(after_help = "Settings that are not given stay as they are. 'unlimited' removes a limit.")]
pub struct Edit {
    /// The stream's name; KV_NAME for a bucket, OBJ_NAME for an object store
    stream: String,
    #[command(flatten)]
    settings: Settings,
    /// Confirm a lower limit or another retention, which can delete stored messages
    #[arg(long)]
    force: bool,
}

// The members have the names of the API.
#[derive(Args, Serialize)]
struct Settings {
    /// Replace the subject patterns; separate them with commas
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    subjects: Option<Vec<String>>,
    /// A note for `stream info`
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// When to remove messages
    #[arg(long, value_parser = ["limits", "interest"])]
    retention: Option<String>,
    /// Whether a full stream removes old messages or refuses new ones
    #[arg(long, value_parser = ["old", "new"])]
    discard: Option<String>,
    /// Number of copies in a cluster
    #[arg(long = "replicas", value_name = "N", value_parser = value_parser!(u8).range(1..))]
    num_replicas: Option<u8>,
    /// Remove messages that are older than this
    #[arg(long, value_name = "TIME", value_parser = time_limit)]
    max_age: Option<i64>,
    /// Keep at most this much data
    #[arg(long, value_name = "SIZE", value_parser = size_limit)]
    max_bytes: Option<i64>,
    /// Keep at most this many messages
    #[arg(long, value_name = "N", value_parser = count_limit)]
    max_msgs: Option<i64>,
    /// Keep at most this many messages of each subject
    #[arg(long, value_name = "N", value_parser = count_limit)]
    max_msgs_per_subject: Option<i64>,
    /// Refuse larger messages
    #[arg(long, value_name = "SIZE", value_parser = size_limit)]
    max_msg_size: Option<i64>,
    /// How long to remember each Nats-Msg-Id
    #[arg(long = "dupe-window", value_name = "TIME", value_parser = nanoseconds)]
    duplicate_window: Option<i64>,
    /// Allow a TTL per message or key, and mark an expired subject for this long
    #[arg(long = "marker-ttl", value_name = "TIME", value_parser = nanoseconds)]
    subject_delete_marker_ttl: Option<i64>,
}

impl Edit {
    pub async fn run(&self, streams: &Streams, out: Output) -> Result {
        let Edit { stream, settings, force } = self;
        changes::require_any(settings)?;
        let old = streams.stream_info(stream).await?;
        let mut config = changes::apply(settings, &old.config)?;
        // The server refuses a window that is longer than the maximum age.
        if settings.duplicate_window.is_none() && !config.max_age.is_zero() {
            config.duplicate_window = config.duplicate_window.min(config.max_age);
        }
        if settings.subject_delete_marker_ttl.is_some() {
            config.extra.insert("allow_msg_ttl".into(), true.into());
        }
        if let Some(flag) = deleting_change(&old.config, &config).filter(|_| !force && old.state.messages > 0)
        {
            return Err(
                Status::Usage.because(format!("this {flag} can delete messages of {stream}: add --force"))
            );
        }
        out.line(&json!(streams.update_stream(&config).await?), format!("Updated stream {stream}"))
    }
}

fn deleting_change(old: &StreamConfig, new: &StreamConfig) -> Option<&'static str> {
    let is_lower =
        |limit: fn(&StreamConfig) -> i64| limit(new) > 0 && (limit(old) <= 0 || limit(new) < limit(old));
    let changes = [
        ("--retention", old.retention != new.retention),
        ("--max-age", is_lower(|config| config.max_age.as_nanos() as i64)),
        ("--max-bytes", is_lower(|config| config.max_bytes)),
        ("--max-msgs", is_lower(|config| config.max_msgs)),
        ("--max-msgs-per-subject", is_lower(|config| config.max_msgs_per_subject)),
    ];
    changes.into_iter().find_map(|(flag, deletes)| deletes.then_some(flag))
}

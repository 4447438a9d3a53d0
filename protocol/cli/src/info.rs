//! The `info` pages for people: labelled rows with units. Scripts get the API's fields instead.

use crate::failure::{Result, Status};
use crate::output::{self, Output, cell};
use clap::Args;
use serde_json::Value;
use std::io::{self, IsTerminal};
use std::time::Duration;

/// A label, a JSON pointer, and how to print the value. A row without a value is left out.
type Row = (&'static str, &'static str, fn(&Value) -> String);
type Section = (&'static str, &'static [Row]);

const DESCRIPTION: Row = ("Description", "/config/description", cell);
const CREATED: Row = ("Created", "/created", date);
const STORAGE: Row = ("Storage", "/config/storage", cell);
const REPLICAS: Row = ("Replicas", "/config/num_replicas", count);
const SIZE: Row = ("Size", "/state/bytes", bytes);
const SIZE_MAX: Row = ("Maximum size", "/config/max_bytes", bytes);
const AGE_MAX: Row = ("Maximum age", "/config/max_age", time);
const MARKER_TTL: Row = ("Marker TTL", "/config/subject_delete_marker_ttl", time);
const LAST_WRITE: Row = ("Last write", "/state/last_ts", date);
const OPTIONS: Row = ("Options", "/config", switches);
const CLUSTER: Section = (
    "Cluster",
    &[
        ("Name", "/cluster/name", cell),
        ("Leader", "/cluster/leader", cell),
        ("Followers", "/cluster/replicas", peers),
    ],
);

pub const STREAM: &[Section] = &[
    (
        "Stream",
        &[
            ("Name", "/config/name", cell),
            DESCRIPTION,
            ("Subjects", "/config/subjects", cell),
            ("Mirror of", "/mirror", peers),
            ("Sources", "/sources", peers),
            ("Republishes to", "/config/republish/dest", cell),
            ("Retention", "/config/retention", cell),
            STORAGE,
            REPLICAS,
            OPTIONS,
            CREATED,
        ],
    ),
    (
        "Limits",
        &[
            AGE_MAX,
            SIZE_MAX,
            ("Maximum messages", "/config/max_msgs", count),
            ("Maximum per subject", "/config/max_msgs_per_subject", count),
            ("Largest message", "/config/max_msg_size", bytes),
            ("When full, discard", "/config/discard", cell),
            ("Duplicate window", "/config/duplicate_window", time),
            MARKER_TTL,
        ],
    ),
    (
        "State",
        &[
            ("Messages", "/state/messages", count),
            SIZE,
            ("First sequence", "/state/first_seq", cell),
            ("Last sequence", "/state/last_seq", cell),
            ("Oldest message", "/state/first_ts", date),
            LAST_WRITE,
            ("Subjects", "/state/num_subjects", count),
            ("Consumers", "/state/consumer_count", count),
        ],
    ),
    CLUSTER,
];

pub const CONSUMER: &[Section] = &[
    (
        "Consumer",
        &[
            ("Name", "/name", cell),
            ("Stream", "/stream_name", cell),
            DESCRIPTION,
            ("Filter", "/config/filter_subject", cell),
            ("Filters", "/config/filter_subjects", cell),
            ("Pushes to", "/config/deliver_subject", cell),
            ("Deliver policy", "/config/deliver_policy", cell),
            ("Start sequence", "/config/opt_start_seq", cell),
            ("Start time", "/config/opt_start_time", date),
            ("Ack policy", "/config/ack_policy", cell),
            OPTIONS,
            CREATED,
        ],
    ),
    (
        "Limits",
        &[
            ("Ack wait", "/config/ack_wait", time),
            ("Maximum deliveries", "/config/max_deliver", count),
            ("Maximum pending acks", "/config/max_ack_pending", count),
            ("Inactive threshold", "/config/inactive_threshold", time),
        ],
    ),
    (
        "State",
        &[
            ("Paused for", "/pause_remaining", time),
            ("Not yet delivered", "/num_pending", count),
            ("Awaiting an ack", "/num_ack_pending", count),
            ("Redelivered", "/num_redelivered", count),
            ("Delivered up to", "/delivered/stream_seq", cell),
            ("Acknowledged up to", "/ack_floor/stream_seq", cell),
            ("Waiting pulls", "/num_waiting", count),
        ],
    ),
    CLUSTER,
];

pub const BUCKET: &[Section] = &[
    ("Bucket", &[("Stream", "/config/name", cell), DESCRIPTION, STORAGE, REPLICAS, CREATED]),
    (
        "Limits",
        &[
            ("Revisions per key", "/config/max_msgs_per_subject", count),
            AGE_MAX,
            SIZE_MAX,
            ("Largest value", "/config/max_msg_size", bytes),
            ("TTL per key", "/config/allow_msg_ttl", cell),
            MARKER_TTL,
        ],
    ),
    (
        "State",
        &[
            ("Keys, with deleted", "/state/num_subjects", count),
            ("Revisions", "/state/messages", count),
            SIZE,
            LAST_WRITE,
        ],
    ),
    CLUSTER,
];

pub const OBJECT_STORE: &[Section] = &[
    ("Object store", &[("Stream", "/config/name", cell), DESCRIPTION, STORAGE, REPLICAS, CREATED]),
    ("Limits", &[AGE_MAX, SIZE_MAX]),
    ("State", &[SIZE, ("Sealed", "/config/sealed", cell), LAST_WRITE]),
    CLUSTER,
];

pub const OBJECT: &[Section] = &[(
    "Object",
    &[
        ("Name", "/name", cell),
        ("Store", "/bucket", cell),
        ("Description", "/description", cell),
        ("Link to", "/options/link/name", cell),
        ("Size", "/size", bytes),
        ("Chunks", "/chunks", count),
        ("Digest", "/digest", cell),
        ("Modified", "/mtime", date),
    ],
)];

#[derive(Args)]
pub struct Layout {
    /// Print a summary with units, as on a terminal, instead of every field
    #[arg(long)]
    pretty: bool,
}

impl Layout {
    pub fn print(&self, page: &[Section], object: &Value, out: Output) -> Result {
        if self.pretty && out.json {
            return Err(Status::Usage.because("give either --json or --pretty"));
        }
        if out.json || !(self.pretty || io::stdout().is_terminal()) {
            return out.fields(object);
        }
        let row = |(label, pointer, show): &Row| {
            let text = show(object.pointer(pointer).filter(|value| !value.is_null() && *value != "")?);
            (!text.is_empty()).then(|| format!("  {label:<22}{text}\n"))
        };
        // A single server reports itself as the leader.
        let is_shown = |(title, _): &&Section| *title != CLUSTER.0 || object["cluster"]["name"].is_string();
        let section =
            |(title, rows): &Section| format!("{title}\n{}", rows.iter().filter_map(row).collect::<String>());
        output::write(page.iter().filter(is_shown).map(section).collect::<Vec<_>>().join("\n"))
    }
}

pub fn size(bytes: u64) -> String {
    match bytes.max(1).ilog(1024) {
        0 => format!("{bytes} B"),
        power => {
            let unit = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power as usize - 1];
            format!("{:.1} {unit}", bytes as f64 / 1024_u64.pow(power) as f64)
        }
    }
}

fn bytes(value: &Value) -> String {
    value.as_u64().map_or("unlimited".into(), size)
}

fn count(value: &Value) -> String {
    match value.as_u64() {
        None => "unlimited".into(),
        Some(number @ ..1000) => number.to_string(),
        Some(number) => format!("{},{:03}", count(&(number / 1000).into()), number % 1000),
    }
}

fn time(value: &Value) -> String {
    const DAY: u64 = 86_400;
    let time = Duration::from_millis(value.as_u64().unwrap_or(0).div_ceil(1_000_000));
    match time.as_secs() {
        _ if time.is_zero() => "unlimited".into(),
        // humantime would split 90 days into months of 30.44 days.
        seconds @ DAY.. if seconds % DAY == 0 => format!("{}d", seconds / DAY),
        _ => humantime::format_duration(time).to_string(),
    }
}

/// The API uses the year 1 or 1970 for an event that has not happened.
fn date(value: &Value) -> String {
    let time = value.as_str().and_then(|text| text.parse::<jiff::Timestamp>().ok());
    time.filter(|time| time.as_second() > 0)
        .map(|time| time.strftime("%F %T UTC").to_string())
        .unwrap_or_default()
}

/// The names of the members that are true.
fn switches(object: &Value) -> String {
    let members = object.as_object().into_iter().flatten().filter(|(_, value)| **value == true);
    members.map(|(name, _)| ringbolt_protocol::text::line(name)).collect::<Vec<_>>().join(", ")
}

/// Followers, or the origins of a stream's messages.
fn peers(value: &Value) -> String {
    if let Value::Array(all) = value {
        return all.iter().map(peers).collect::<Vec<_>>().join(", ");
    }
    match cell(&value["name"]) {
        name if value["offline"] == true => format!("{name} (down)"),
        name if value["error"].is_object() => format!("{name} ({})", cell(&value["error"]["description"])),
        name if value["lag"].as_u64() > Some(0) => format!("{name} (lag {})", count(&value["lag"])),
        name if value["current"] == false => format!("{name} (behind)"),
        name => name,
    }
}

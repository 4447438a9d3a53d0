//! The configuration of a stream, with its defaults and validation. Durations are in nanoseconds, and a limit
//! of -1 means unlimited.

use super::shared::{self, DESCRIPTION_BYTES_MAX, Metadata, NAME_BYTES_MAX, NOT_IN_NAMES};
use super::source::{Mapping, Source};
use crate::base::codes;
use crate::base::error::{Error, Result, refuse};
use crate::base::filter::{self, covers, overlap};
use crate::base::json::without_empty;
use crate::base::settings::Settings;
use crate::base::time::{SECOND, duration_text};
use crate::base::transform::Transform;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Sequences in requests must be below this value, so that incrementing them never overflows.
pub const SEQUENCE_MAX: u64 = 1 << 62;
/// The metadata key that marks a stream whose restore is unfinished.
pub const RESTORING_KEY: &str = "_ringbolt.restoring";
/// The metadata key of a stream that a restore is about to delete and create again.
pub const REPLACED_KEY: &str = "_ringbolt.replaced";
/// Limits the subjects of a stream, because the overlap check compares every pair.
pub const SUBJECTS_MAX: usize = 256;
const SUBJECTS_BYTES_MAX: usize = 16 << 10;
const SOURCES_MAX: usize = 256;
const AGE_MIN: i64 = SECOND as i64 / 10;
const DUPLICATE_WINDOW: i64 = 120 * SECOND as i64;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Retention {
    #[default]
    Limits,
    Interest,
    WorkQueue,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Discard {
    #[default]
    Old,
    New,
}

/// Cast to `usize`, this is the index into pairs of memory and file amounts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Storage {
    Memory,
    #[default]
    File,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Compression {
    #[default]
    None,
    S2,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PersistMode {
    #[default]
    #[serde(rename = "", alias = "default")]
    Default,
    Async,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Placement {
    cluster: String,
    pub tags: Vec<String>,
    pub preferred: String,
}

impl Placement {
    pub fn allows_cluster(&self, name: &str) -> bool {
        self.cluster.is_empty() || self.cluster == name
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Republish {
    pub src: String,
    pub dest: String,
    pub headers_only: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ConsumerLimits {
    pub inactive_threshold: i64,
    pub max_ack_pending: i64,
}

/// The fields are those of nats-server's JSON.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StreamConfig {
    pub name: String,
    pub description: String,
    pub subjects: Vec<String>,
    pub retention: Retention,
    pub max_consumers: i64,
    pub max_msgs: i64,
    pub max_bytes: i64,
    pub max_age: i64,
    pub max_msgs_per_subject: i64,
    pub max_msg_size: i64,
    pub discard: Discard,
    pub discard_new_per_subject: bool,
    pub storage: Storage,
    pub num_replicas: i64,
    pub no_ack: bool,
    pub duplicate_window: i64,
    pub placement: Placement,
    pub mirror: Option<Source>,
    pub sources: Vec<Source>,
    pub compression: Compression,
    pub first_seq: u64,
    pub subject_transform: Option<Mapping>,
    pub republish: Option<Republish>,
    pub allow_direct: bool,
    pub mirror_direct: bool,
    pub sealed: bool,
    pub deny_delete: bool,
    pub deny_purge: bool,
    pub allow_rollup_hdrs: bool,
    pub consumer_limits: ConsumerLimits,
    pub allow_msg_ttl: bool,
    pub subject_delete_marker_ttl: i64,
    pub allow_msg_counter: bool,
    pub allow_atomic: bool,
    pub allow_batched: bool,
    pub allow_msg_schedules: bool,
    pub persist_mode: PersistMode,
    pub metadata: Metadata,
    /// An option of the request, which is not stored: a value that would be adjusted is refused instead.
    pub pedantic: bool,
}

impl StreamConfig {
    /// Fills in the defaults, and checks everything that does not depend on other streams.
    pub fn normalise(&mut self, settings: &Settings) -> Result<()> {
        let pedantic = std::mem::take(&mut self.pedantic);
        refuse! {
            i32::try_from(self.max_msg_size).is_err()
                => codes::INVALID_JSON, "invalid JSON: max_msg_size exceeds 32 bits";
            !shared::is_name(&self.name)
                => codes::STREAM_INVALID, "stream name is required and can not contain {NOT_IN_NAMES}";
            self.name.as_bytes() == ringbolt_protocol::headers::CONFIRMING
                => codes::STREAM_INVALID, "this stream name is reserved for ack groups";
            self.name.len() > NAME_BYTES_MAX
                => codes::STREAM_INVALID, "stream name is too long, maximum allowed is 255";
            self.description.len() > DESCRIPTION_BYTES_MAX
                => codes::STREAM_INVALID, "stream description is too long, maximum allowed is 4096";
            shared::is_too_large(&self.metadata)
                => codes::STREAM_INVALID, "stream metadata exceeds maximum size of 131072 bytes";
            self.num_replicas > 5 => codes::STREAM_INVALID, "maximum replicas is 5";
            self.num_replicas < 0 => codes::NEGATIVE_REPLICAS, "replicas count cannot be negative";
            self.first_seq >= SEQUENCE_MAX
                => codes::STREAM_INVALID, "first sequence must be below {SEQUENCE_MAX}";
            !self.placement.preferred.is_empty()
                => codes::STREAM_INVALID, "preferred server not permitted in placement";
        }
        self.num_replicas = self.num_replicas.max(1);
        for (name, limit) in [
            ("max_msgs", &mut self.max_msgs),
            ("max_msgs_per_subject", &mut self.max_msgs_per_subject),
            ("max_bytes", &mut self.max_bytes),
            ("max_msg_size", &mut self.max_msg_size),
            ("max_consumers", &mut self.max_consumers),
        ] {
            shared::normalise_limit(name, limit, pedantic)?;
        }
        self.normalise_times(settings, pedantic)?;
        self.normalise_features(pedantic)?;
        self.normalise_publishing(pedantic)?;
        self.check_origins()?;
        self.normalise_subjects()?;
        self.normalise_transforms(pedantic)?;
        self.check_task_options()?;
        let level = self.required_api_level();
        shared::set_required_level(&mut self.metadata, level);
        Ok(())
    }

    /// The lowest JetStream API level that has all the features in use.
    fn required_api_level(&self) -> u8 {
        let needs_level_2 = self.allow_msg_counter
            || self.allow_atomic
            || self.allow_msg_schedules
            || self.persist_mode == PersistMode::Async;
        if self.allow_batched {
            4
        } else if needs_level_2 {
            2
        } else {
            self.allow_msg_ttl.into()
        }
    }

    fn normalise_times(&mut self, settings: &Settings, pedantic: bool) -> Result<()> {
        let window_max = settings.duplicate_window_max.unwrap_or(i64::MAX);
        let age = if self.max_age == 0 { i64::MAX } else { self.max_age };
        refuse! {
            age < 0 => codes::STREAM_INVALID, "max age can not be negative";
            age < AGE_MIN => codes::STREAM_INVALID, "max age needs to be >= 100ms";
        }
        if self.duplicate_window == 0 && self.origins().next().is_none() {
            refuse! {
                pedantic && window_max < DUPLICATE_WINDOW
                    => codes::PEDANTIC,
                    "pedantic mode: duplicate window limits are higher than current limits";
                pedantic && age < DUPLICATE_WINDOW
                    => codes::PEDANTIC, "pedantic mode: duplicate window cannot be bigger than max age";
            }
            self.duplicate_window = DUPLICATE_WINDOW.min(window_max).min(age);
        }
        let window = self.duplicate_window;
        let limit = duration_text(window_max as u64);
        refuse! {
            window < 0 => codes::STREAM_INVALID, "duplicates window can not be negative";
            window > age => codes::STREAM_INVALID, "duplicates window can not be larger then max age";
            window > window_max
                => codes::STREAM_INVALID, "duplicates window can not be larger then server limit of {limit}";
            (1..AGE_MIN).contains(&window) => codes::STREAM_INVALID, "duplicates window needs to be >= 100ms";
        }
        Ok(())
    }

    fn normalise_features(&mut self, pedantic: bool) -> Result<()> {
        let marker_ttl = self.subject_delete_marker_ttl;
        refuse! {
            self.deny_purge && self.allow_rollup_hdrs
                => codes::STREAM_INVALID, "roll-ups require the purge permission";
            self.discard_new_per_subject && self.discard != Discard::New
                => codes::STREAM_INVALID, "discard new per subject requires discard new policy to be set";
            self.discard_new_per_subject && self.max_msgs_per_subject < 0
                => codes::STREAM_INVALID, "discard new per subject requires max msgs per subject > 0";
            marker_ttl < 0 => codes::STREAM_INVALID, "subject delete marker TTL must not be negative";
            (1..SECOND as i64).contains(&marker_ttl)
                => codes::STREAM_INVALID, "subject delete marker TTL must be at least 1 second";
            pedantic && marker_ttl > 0 && !self.allow_msg_ttl
                => codes::STREAM_INVALID, "subject delete marker cannot be set if message TTLs are disabled";
            pedantic && marker_ttl > 0 && !self.allow_rollup_hdrs
                => codes::STREAM_INVALID, "subject delete marker cannot be set if roll-ups are disabled";
            self.persist_mode == PersistMode::Async && self.storage != Storage::File
                => codes::STREAM_INVALID, "async persist mode is only supported on file storage";
        }
        if marker_ttl > 0 {
            self.allow_msg_ttl = true;
            self.allow_rollup_hdrs = true;
            self.deny_purge = false;
        }
        Ok(())
    }

    fn normalise_publishing(&mut self, pedantic: bool) -> Result<()> {
        let is_counter = self.allow_msg_counter;
        let has_schedules = self.allow_msg_schedules;
        let is_mirror = self.mirror.is_some();
        // Sealing sets `Discard::New`, and a backup keeps it, so sealed and restoring streams are exempt.
        let discards_new = self.discard == Discard::New && !self.sealed && !self.is_restoring();
        refuse! {
            is_counter && discards_new => codes::STREAM_INVALID, "counter stream cannot use discard new";
            is_counter && self.allow_msg_ttl
                => codes::STREAM_INVALID, "counter stream cannot use message TTLs";
            is_counter && has_schedules
                => codes::STREAM_INVALID, "counter stream cannot use message schedules";
            is_counter && self.retention != Retention::Limits
                => codes::STREAM_INVALID, "counter stream can only use limits retention";
            has_schedules && discards_new
                => codes::STREAM_INVALID, "message scheduling cannot use discard new";
            has_schedules && pedantic && !self.allow_rollup_hdrs
                => codes::STREAM_INVALID, "message scheduling cannot be set if roll-ups are disabled";
            self.allow_atomic && self.persist_mode == PersistMode::Async
                => codes::STREAM_INVALID, "async persist mode is not supported with atomic batch publish";
            is_mirror && is_counter => 10173, "stream mirrors can not also calculate counters";
            is_mirror && self.allow_atomic => 10198, "stream mirrors can not also use atomic publishing";
            is_mirror && self.allow_batched => 10209, "stream mirrors can not also use batch publishing";
            is_mirror && has_schedules => 10186, "stream mirrors can not also schedule messages";
            has_schedules && !self.sources.is_empty()
                => 10187, "stream source can not also schedule messages";
        }
        if has_schedules {
            self.allow_rollup_hdrs = true;
            self.deny_purge = false;
        }
        Ok(())
    }

    fn check_origins(&self) -> Result<()> {
        if self.mirror.is_some() {
            refuse! {
                self.first_seq > 0 => 10143, "stream mirrors can not have first sequence configured";
                !self.subjects.is_empty() => 10034, "stream mirrors can not contain subjects";
                !self.sources.is_empty() => 10031, "stream mirrors can not also contain other sources";
                self.subject_delete_marker_ttl > 0
                    => codes::STREAM_INVALID, "subject delete markers forbidden on mirrors";
            }
        }
        refuse! {
            self.sources.len() > SOURCES_MAX
                => codes::STREAM_INVALID, "a stream is limited to {SOURCES_MAX} sources";
        }
        let transforms: usize = self.sources.iter().map(|source| source.subject_transforms.len()).sum();
        refuse! {
            transforms > SOURCES_MAX
                => codes::STREAM_INVALID, "a stream is limited to {SOURCES_MAX} transforms";
        }
        let mut keys = BTreeSet::new();
        let mut consumers = BTreeSet::new();
        for origin in self.origins() {
            origin.check(self.mirror.is_some())?;
            let consumer =
                origin.consumer.as_ref().map(|consumer| (origin.api(), &origin.name, &consumer.name));
            refuse! {
                !keys.insert(origin.key()) => 10140, "duplicate source configuration detected";
                consumer.is_some() && !consumers.insert(consumer)
                    => 10216, "duplicate stream source consumer detected";
            }
        }
        Ok(())
    }

    fn normalise_subjects(&mut self) -> Result<()> {
        if self.subjects.is_empty() && self.origins().next().is_none() {
            self.subjects.push(self.name.clone());
        }
        let bytes: usize = self.subjects.iter().map(String::len).sum();
        refuse! {
            self.subjects.len() > SUBJECTS_MAX || bytes > SUBJECTS_BYTES_MAX
                => codes::STREAM_INVALID,
                "a stream is limited to {SUBJECTS_MAX} subjects and {SUBJECTS_BYTES_MAX} bytes";
        }
        for (index, subject) in self.subjects.iter().enumerate() {
            // The stream's publish acknowledgement would compete with the API's response.
            let acks_api = |api, except| !self.no_ack && overlap(subject, api) && !covers(except, subject);
            refuse! {
                !filter::is_valid(subject) => codes::STREAM_INVALID, "invalid subject";
                subject == ">" && !self.no_ack
                    => codes::STREAM_INVALID, "capturing all subjects requires no-ack to be true";
                ["$JS.>", "$JSC.>", "$NRG.>"].into_iter().any(|api| acks_api(api, "$JS.EVENT.>"))
                    => codes::STREAM_INVALID,
                    "subjects that overlap with jetstream api require no-ack to be true";
                acks_api("$SYS.>", "$SYS.ACCOUNT.>")
                    => codes::STREAM_INVALID,
                    "subjects that overlap with system api require no-ack to be true";
            }
            for other in &self.subjects[index + 1..] {
                refuse! {
                    overlap(subject, other)
                        => codes::STREAM_INVALID, "subject {subject:?} overlaps with {other:?}";
                }
            }
        }
        Ok(())
    }

    fn normalise_transforms(&mut self, pedantic: bool) -> Result<()> {
        if let Some(Republish { src, dest, .. }) = &mut self.republish {
            if src.is_empty() {
                refuse! { pedantic => codes::PEDANTIC, "pedantic mode: republish source can not be empty"; }
                src.push('>');
            }
            let prefix = "stream configuration for republish";
            refuse! {
                self.subjects.iter().any(|subject| overlap(subject, dest))
                    => codes::STREAM_INVALID, "{prefix} destination forms a cycle";
                dest.is_empty() || Transform::new(src, dest).is_err()
                    => codes::STREAM_INVALID, "{prefix} with transform from '{src}' to '{dest}' not valid";
            }
        }
        if let Some(Mapping { src, dest }) = &self.subject_transform {
            let is_valid = src.is_empty() || filter::is_valid(src);
            refuse! { !is_valid => 10155, "stream transform source: invalid subject {src}"; }
            Transform::new(src, dest)
                .map_err(|reason| Error::new(10156, format!("stream transform: {reason}")))?;
        }
        Ok(())
    }

    /// Checks that an update may replace `old` with this configuration, and sets the options that sealing
    /// implies.
    pub fn check_update(&mut self, old: &StreamConfig) -> Result<()> {
        let cannot = "stream configuration update can not";
        let is_queue = |config: &StreamConfig| config.retention == Retention::WorkQueue;
        refuse! {
            self.storage != old.storage => codes::STREAM_INVALID, "{cannot} change storage type";
            is_queue(self) != is_queue(old)
                => codes::STREAM_INVALID, "{cannot} change retention policy to/from workqueue";
            self.is_restoring() => codes::STREAM_INVALID, "{cannot} set {RESTORING_KEY}";
            old.sealed && !self.sealed => codes::STREAM_INVALID, "{cannot} unseal a sealed stream";
            old.deny_delete && !self.deny_delete
                => codes::STREAM_INVALID, "{cannot} cancel deny message deletes";
            old.deny_purge && !self.deny_purge => codes::STREAM_INVALID, "{cannot} cancel deny purge";
            self.mirror.is_some() && self.mirror != old.mirror
                => 10055, "stream mirror configuration can not be updated";
            old.allow_msg_ttl && !self.allow_msg_ttl
                => codes::STREAM_INVALID, "message TTL status can not be disabled";
            self.allow_msg_counter != old.allow_msg_counter
                => codes::STREAM_INVALID, "{cannot} change message counter setting";
            old.allow_msg_schedules && !self.allow_msg_schedules
                => codes::STREAM_INVALID, "message schedules can not be disabled";
            self.persist_mode != old.persist_mode => codes::STREAM_INVALID, "{cannot} change persist mode";
        }
        if self.sealed {
            self.max_age = 0;
            self.discard = Discard::New;
            self.deny_delete = true;
            self.deny_purge = true;
            self.allow_rollup_hdrs = false;
        }
        Ok(())
    }

    /// Whether any replica may answer direct gets, possibly with stale data.
    pub fn has_local_reads(&self) -> bool {
        self.metadata.get("ringbolt.reads").is_some_and(|value| value == "local")
    }

    pub fn is_compressed(&self) -> bool {
        self.compression == Compression::S2
    }

    pub fn restore_marker(&self) -> Option<&str> {
        self.metadata.get(RESTORING_KEY).map(String::as_str)
    }

    pub fn is_restoring(&self) -> bool {
        self.metadata.contains_key(RESTORING_KEY)
    }

    /// The stream's mirror or sources.
    pub fn origins(&self) -> impl Iterator<Item = &Source> {
        self.mirror.iter().chain(&self.sources)
    }

    /// The origins in the stream's own account and domain.
    pub fn local_origins(&self) -> impl Iterator<Item = &Source> {
        self.origins().filter(|origin| origin.api() == "$JS.API")
    }

    /// The name of the origin, if this stream is a mirror that serves direct gets for it.
    pub fn stands_in_for(&self) -> Option<&str> {
        self.mirror.as_ref().filter(|_| self.mirror_direct).map(|mirror| mirror.name.as_str())
    }

    /// Returns the JSON that is stored.
    pub fn to_json(&self) -> Value {
        let mut value = json!(self);
        for name in ["placement", "republish", "consumer_limits", "mirror"] {
            value[name] = without_empty(value[name].take(), "");
        }
        value["sources"] = self.sources.iter().map(Source::shown).collect();
        let kept = "max_age allow_direct mirror_direct sealed deny_delete deny_purge allow_rollup_hdrs \
                    consumer_limits allow_msg_ttl";
        without_empty(value, kept)
    }

    /// Returns the JSON for API responses, which includes the server's version.
    pub fn shown(&self) -> Value {
        shared::with_version(self.to_json())
    }
}

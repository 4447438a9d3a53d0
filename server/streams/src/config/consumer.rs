//! The configuration of a consumer, with its defaults and validation. Durations are in nanoseconds, and a
//! limit of -1 means unlimited.

use super::shared::{self, DESCRIPTION_BYTES_MAX, Metadata, NAME_BYTES_MAX, NOT_IN_NAMES};
use super::stream::{Retention, SEQUENCE_MAX, StreamConfig};
use crate::base::codes;
use crate::base::error::{Result, refuse};
use crate::base::filter::{self, Filter, covers};
use crate::base::json::without_empty;
use crate::base::mqtt_protocol::OUTBOX;
use crate::base::settings::{AccountLimits, Settings};
use crate::base::time::{MILLISECOND, SECOND, Time, duration_text};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Limits the number of wildcard filters times the bytes of all filters, because the overlap check compares
/// every such pair.
const COMPARED_BYTES_MAX: usize = 1 << 20;
/// A timeout that never expires, but can be added to a time without overflow.
const FOREVER_NANOS: u64 = 1 << 62;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeliverPolicy {
    #[default]
    #[serde(alias = "undefined")]
    All,
    Last,
    New,
    ByStartSequence,
    ByStartTime,
    LastPerSubject,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AckPolicy {
    #[default]
    None,
    All,
    Explicit,
    /// Like `All`, but the replies to flow control requests serve as acknowledgements.
    FlowControl,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PriorityPolicy {
    #[default]
    #[serde(alias = "")]
    None,
    Overflow,
    PinnedClient,
    Prioritized,
}

impl PriorityPolicy {
    pub fn is_none(&self) -> bool {
        *self == PriorityPolicy::None
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplayPolicy {
    #[default]
    #[serde(rename = "instant")]
    AtOnce,
    Original,
}

/// The fields are those of nats-server's JSON.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ConsumerConfig {
    pub durable_name: String,
    pub name: String,
    pub description: String,
    pub deliver_policy: DeliverPolicy,
    pub opt_start_seq: u64,
    pub opt_start_time: Option<Time>,
    pub ack_policy: AckPolicy,
    pub ack_wait: i64,
    pub max_deliver: i64,
    pub backoff: Vec<i64>,
    pub filter_subject: String,
    pub filter_subjects: Vec<String>,
    pub replay_policy: ReplayPolicy,
    pub max_waiting: i64,
    pub max_ack_pending: i64,
    pub flow_control: bool,
    pub idle_heartbeat: i64,
    pub headers_only: bool,
    pub max_batch: i64,
    pub max_expires: i64,
    pub max_bytes: i64,
    pub deliver_subject: String,
    pub deliver_group: String,
    pub inactive_threshold: i64,
    pub num_replicas: i64,
    pub mem_storage: bool,
    pub metadata: Metadata,
    pub rate_limit_bps: u64,
    pub sample_freq: String,
    pub direct: bool,
    pub sourcing: bool,
    pub pause_until: Option<Time>,
    #[serde(skip_serializing_if = "PriorityPolicy::is_none")]
    pub priority_policy: PriorityPolicy,
    pub priority_groups: Vec<String>,
    pub priority_timeout: i64,
}

impl ConsumerConfig {
    /// Whether the consumer holds MQTT messages for another region.
    pub fn is_outbox(&self) -> bool {
        self.metadata.contains_key(OUTBOX)
    }

    pub fn is_push(&self) -> bool {
        !self.deliver_subject.is_empty()
    }

    /// The subject filters, from either `filter_subject` or `filter_subjects`.
    pub fn patterns(&self) -> impl Iterator<Item = &str> {
        let single = Some(self.filter_subject.as_str()).filter(|pattern| !pattern.is_empty());
        single.into_iter().chain(self.filter_subjects.iter().map(String::as_str))
    }

    /// Returns the nanoseconds to wait for the acknowledgement of a message that has been delivered
    /// `deliveries` times.
    pub fn wait(&self, deliveries: u64) -> u64 {
        debug_assert!(deliveries > 0, "deliveries are counted from 1");
        if self.ack_policy == AckPolicy::FlowControl {
            return FOREVER_NANOS;
        }
        *self.backoff.get(deliveries as usize - 1).or(self.backoff.last()).unwrap_or(&self.ack_wait) as u64
    }

    /// Fills in the defaults, and checks everything that does not depend on other consumers. If `pedantic` is
    /// set, a value that would be adjusted is refused instead.
    pub fn normalise(
        &mut self,
        stream: &StreamConfig,
        settings: &Settings,
        account: AccountLimits,
        pedantic: bool,
    ) -> Result<()> {
        let ceilings = [
            settings.ack_pending_max.unwrap_or(0),
            account.max_ack_pending,
            stream.consumer_limits.max_ack_pending,
        ];
        let pending_max = ceilings.into_iter().filter(|&ceiling| ceiling > 0).min().unwrap_or(i64::MAX);
        self.fill_in_defaults(stream, pending_max, pedantic)?;
        self.check_basics(stream)?;
        if self.ack_policy == AckPolicy::FlowControl {
            self.normalise_flow_acks(pedantic)?;
        }
        if self.is_push() {
            self.check_push(stream)?;
        } else {
            self.normalise_pull(stream, settings)?;
        }
        let idle_max = stream.consumer_limits.inactive_threshold;
        let limit = duration_text(idle_max.max(0) as u64);
        refuse! {
            self.max_ack_pending > pending_max
                => codes::ACK_PENDING_LIMIT,
                "consumer max ack pending exceeds system limit of {pending_max}";
            idle_max > 0 && self.inactive_threshold > idle_max
                => 10153, "consumer inactive threshold exceeds system limit of {limit}";
        }
        self.check_filters()?;
        self.check_start()?;
        refuse! {
            self.flow_control && self.idle_heartbeat == 0
                => 10108, "consumer with flow control also needs heartbeats";
            !self.durable_name.is_empty() && self.name != self.durable_name
                => 10132, "Consumer Durable and Name have to be equal if both are provided";
            shared::is_too_large(&self.metadata) => 10135, "consumer metadata exceeds maximum size of 128KB";
        }
        if self.durable_name.is_empty() && self.inactive_threshold == 0 {
            self.inactive_threshold = 5 * SECOND as i64;
        }
        self.normalise_options(stream)
    }

    fn fill_in_defaults(&mut self, stream: &StreamConfig, pending_max: i64, pedantic: bool) -> Result<()> {
        shared::normalise_limit("max_deliver", &mut self.max_deliver, pedantic)?;
        if self.max_ack_pending < 0 {
            shared::normalise_limit("max_ack_pending", &mut self.max_ack_pending, pedantic)?;
        }
        for (name, amount) in [
            ("max_waiting", &mut self.max_waiting),
            ("max_batch", &mut self.max_batch),
            ("max_expires", &mut self.max_expires),
            ("max_bytes", &mut self.max_bytes),
            ("idle_heartbeat", &mut self.idle_heartbeat),
            ("inactive_threshold", &mut self.inactive_threshold),
            ("priority_timeout", &mut self.priority_timeout),
        ] {
            refuse! {
                pedantic && *amount < 0 => codes::PEDANTIC, "pedantic mode: {name} must not be negative";
            }
            *amount = (*amount).max(0);
        }
        let acknowledges = self.ack_policy != AckPolicy::None;
        if self.ack_wait == 0 && matches!(self.ack_policy, AckPolicy::All | AckPolicy::Explicit) {
            self.ack_wait = 30 * SECOND as i64;
        }
        if let Some(&first) = self.backoff.first() {
            refuse! {
                pedantic && first != self.ack_wait
                    => codes::PEDANTIC, "pedantic mode: first backoff value has to equal batch AckWait";
            }
            self.ack_wait = first;
        }
        let limits = stream.consumer_limits;
        for (name, amount, limit) in [
            ("max_ack_pending", &mut self.max_ack_pending, limits.max_ack_pending),
            ("inactive_threshold", &mut self.inactive_threshold, limits.inactive_threshold),
        ] {
            if *amount == 0 && limit > 0 {
                refuse! {
                    pedantic
                        => codes::PEDANTIC,
                        "pedantic mode: {name} must be set if it's configured in stream limits";
                }
                *amount = limit;
            }
        }
        if self.max_ack_pending == 0 && acknowledges {
            // An outbox has all messages of a round trip between regions under way.
            self.max_ack_pending = pending_max.min(if self.is_outbox() { 8192 } else { 1000 });
        }
        Ok(())
    }

    fn check_basics(&self, stream: &StreamConfig) -> Result<()> {
        refuse! {
            !shared::is_name(&self.name)
                => codes::STREAM_INVALID, "consumer name can not contain {NOT_IN_NAMES}";
            self.name.len() > NAME_BYTES_MAX => 10102, "consumer name is too long, maximum allowed is 255";
            self.num_replicas > stream.num_replicas
                => 10126, "consumer config replica count exceeds parent stream";
            self.num_replicas < 0 => codes::NEGATIVE_REPLICAS, "replicas count cannot be negative";
            self.backoff.iter().any(|&wait| wait < 0) => 10184, "consumer backoff needs to be positive";
            self.ack_wait < 0 => 10183, "consumer ack wait needs to be positive";
            (0..self.backoff.len() as i64).contains(&self.max_deliver)
                => 10116, "max deliver is required to be > length of backoff values";
            self.description.len() > DESCRIPTION_BYTES_MAX
                => 10107, "consumer description is too long, maximum allowed is 4096";
        }
        Ok(())
    }

    fn check_push(&self, stream: &StreamConfig) -> Result<()> {
        let subject = &self.deliver_subject;
        refuse! {
            !filter::is_literal(subject) => 10079, "consumer deliver subject has wildcards";
            !filter::is_valid(subject) => 10112, "invalid push consumer deliver subject";
            self.deliver_group.len() > NAME_BYTES_MAX || self.deliver_group.contains(' ')
                => codes::CONSUMER_INVALID, "invalid deliver group";
            stream.subjects.iter().any(|pattern| covers(pattern, subject))
                => 10081, "consumer deliver subject forms a cycle";
            self.max_waiting != 0 => 10080, "consumer in push mode can not set max waiting";
            self.max_ack_pending > 0 && self.ack_policy == AckPolicy::None
                => 10082, "consumer requires ack policy for max ack pending";
            (1..100 * MILLISECOND as i64).contains(&self.idle_heartbeat)
                => 10083, "consumer idle heartbeat needs to be >= 100ms";
        }
        Ok(())
    }

    fn normalise_pull(&mut self, stream: &StreamConfig, settings: &Settings) -> Result<()> {
        let batch_max = settings.request_batch_max.unwrap_or(i64::MAX);
        refuse! {
            self.ack_policy == AckPolicy::None && stream.retention == Retention::WorkQueue
                => 10084, "consumer in pull mode requires explicit ack policy on workqueue stream";
            self.rate_limit_bps > 0 => 10086, "consumer in pull mode can not have rate limit set";
            self.idle_heartbeat > 0 => 10088, "consumer idle heartbeat requires a push based consumer";
            self.flow_control => 10089, "consumer flow control requires a push based consumer";
            (1..MILLISECOND as i64).contains(&self.max_expires)
                => 10115, "consumer max request expires needs to be >= 1ms";
            self.max_batch > batch_max
                => 10125, "consumer max request batch exceeds server limit of {batch_max}";
        }
        if self.max_waiting == 0 {
            self.max_waiting = 512;
        }
        if self.max_batch == 0 {
            self.max_batch = settings.request_batch_max.unwrap_or(0);
        }
        Ok(())
    }

    fn check_filters(&self) -> Result<()> {
        let count = self.patterns().count();
        let Filter { literals, wildcards } = Filter::new(self.patterns());
        // `Filter::new` drops duplicates, and all patterns if one of them is `>`.
        let has_redundant = count > 1 && literals.len() + wildcards.len() < count;
        let covers_others =
            |wildcard: &String| self.patterns().filter(|other| covers(wildcard, other)).count() > 1;
        refuse! {
            !self.filter_subject.is_empty() && count > 1
                => 10136, "consumer cannot have both FilterSubject and FilterSubjects specified";
            self.patterns().any(str::is_empty) => 10139, "consumer filter in FilterSubjects cannot be empty";
            !self.patterns().all(filter::is_valid) => codes::STREAM_INVALID, "invalid subject";
            wildcards.len() * self.patterns().map(str::len).sum::<usize>() > COMPARED_BYTES_MAX
                => codes::CONSUMER_INVALID, "too many filters with wildcards";
            has_redundant || wildcards.iter().any(covers_others)
                => 10138, "consumer subject filters cannot overlap";
        }
        Ok(())
    }

    fn check_start(&self) -> Result<()> {
        let policy = self.deliver_policy;
        let name = json!(policy).as_str().unwrap_or_default().replace('_', " ");
        let prefix = format!("consumer delivery policy is deliver {name}, but optional");
        let by_sequence = policy == DeliverPolicy::ByStartSequence;
        let by_time = policy == DeliverPolicy::ByStartTime;
        refuse! {
            by_sequence && self.opt_start_seq == 0
                => codes::DELIVER_POLICY_INVALID, "{prefix} start sequence is not set";
            by_time && self.opt_start_time.is_none()
                => codes::DELIVER_POLICY_INVALID, "{prefix} start time is not set";
            !by_sequence && self.opt_start_seq > 0
                => codes::DELIVER_POLICY_INVALID, "{prefix} start sequence is also set";
            !by_time && self.opt_start_time.is_some()
                => codes::DELIVER_POLICY_INVALID, "{prefix} start time is also set";
            policy == DeliverPolicy::LastPerSubject && self.patterns().next().is_none()
                => codes::DELIVER_POLICY_INVALID, "{prefix} filter subject is not set";
            self.opt_start_seq >= SEQUENCE_MAX
                => codes::DELIVER_POLICY_INVALID, "start sequence must be below {SEQUENCE_MAX}";
        }
        Ok(())
    }

    /// Checks that an update may replace `old` with this configuration.
    pub fn check_update(&self, old: &ConsumerConfig) -> Result<()> {
        refuse! {
            self.deliver_policy != old.deliver_policy
                => codes::CONSUMER_INVALID, "deliver policy can not be updated";
            self.mem_storage != old.mem_storage => codes::CONSUMER_INVALID, "storage type can not be updated";
            self.direct != old.direct => codes::CONSUMER_INVALID, "direct can not be updated";
            self.sourcing != old.sourcing => codes::CONSUMER_INVALID, "sourcing can not be updated";
            self.opt_start_seq != old.opt_start_seq
                => codes::CONSUMER_INVALID, "start sequence can not be updated";
            self.opt_start_time != old.opt_start_time
                => codes::CONSUMER_INVALID, "start time can not be updated";
            self.ack_policy != old.ack_policy => codes::CONSUMER_INVALID, "ack policy can not be updated";
            self.replay_policy != old.replay_policy
                => codes::CONSUMER_INVALID, "replay policy can not be updated";
            self.idle_heartbeat != old.idle_heartbeat
                => codes::CONSUMER_INVALID, "heart beats can not be updated";
            self.flow_control != old.flow_control
                => codes::CONSUMER_INVALID, "flow control can not be updated";
            self.is_push() && !old.is_push()
                => codes::CONSUMER_INVALID, "can not update pull consumer to push based";
            old.is_push() && !self.is_push()
                => codes::CONSUMER_INVALID, "can not update push consumer to pull based";
            self.max_waiting != old.max_waiting => codes::CONSUMER_INVALID, "max waiting can not be updated";
        }
        self.check_order_update(old)
    }

    /// Returns the JSON that is stored.
    pub fn to_json(&self) -> Value {
        without_empty(json!(self), "num_replicas")
    }

    /// Returns the JSON for API responses, which includes the server's version.
    pub fn shown(&self) -> Value {
        shared::with_version(self.to_json())
    }
}

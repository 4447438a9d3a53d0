//! The rules for a consumer's optional features: priority groups, sourcing, sampling and dead letters.

use super::consumer::{AckPolicy, ConsumerConfig, PriorityPolicy};
use super::shared;
use super::stream::StreamConfig;
use crate::base::codes;
use crate::base::error::{Result, refuse};
use crate::base::filter::overlap;
use crate::base::time::{SECOND, Time};

/// The metadata key that enables dead letters. Unlike a new field, every client can set it.
const DEAD_LETTERS: &str = "ringbolt.dead_letters";

/// Checks the name of a priority group.
pub fn check_group_name(name: &str) -> Result<()> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"/_=-".contains(&byte);
    refuse! {
        name.is_empty() => 10161, "Group name cannot be an empty string";
        name.len() > 16 || !name.bytes().all(is_allowed) => 10162,
            "Valid priority group name must match A-Z, a-z, 0-9, -_/=)+ and may not exceed 16 characters";
    }
    Ok(())
}

impl ConsumerConfig {
    /// Whether the consumer feeds a mirror or a source.
    pub fn feeds_mirror_or_source(&self) -> bool {
        self.direct || self.sourcing
    }

    pub fn wants_dead_letters(&self) -> bool {
        self.metadata.get(DEAD_LETTERS).is_some_and(|value| value == "true")
    }

    /// Returns `None` if `sample_freq` is empty or not a percentage.
    pub fn sample_percent(&self) -> Option<u64> {
        self.sample_freq.strip_suffix('%').unwrap_or(&self.sample_freq).parse().ok()
    }

    /// Returns the nanoseconds from the Unix time `unix` to the end of the pause, or 0 if there is no pause.
    pub fn pause_remaining(&self, unix: u64) -> u64 {
        self.pause_until.map_or(0, |Time(until)| until.saturating_sub(unix))
    }

    /// Sets or clears the pause, and records the API level that the configuration needs.
    pub fn set_pause(&mut self, until: Option<Time>) {
        self.pause_until = until.filter(|until| until.0 > 0);
        let level = match self.ack_policy {
            AckPolicy::FlowControl => 4,
            _ => u8::from(self.pause_until.is_some() || !self.priority_policy.is_none()),
        };
        shared::set_required_level(&mut self.metadata, level);
    }

    /// Makes a sourcing consumer durable and acknowledged, for a stream that removes messages once its
    /// consumers have processed them.
    pub fn make_reliable(&mut self) {
        self.direct = false;
        self.ack_policy = AckPolicy::FlowControl;
        self.ack_wait = 0;
        self.max_deliver = 0;
        self.inactive_threshold = 0;
        self.durable_name.clone_from(&self.name);
    }

    pub(super) fn normalise_flow_acks(&mut self, pedantic: bool) -> Result<()> {
        if !pedantic {
            self.flow_control = true;
            self.idle_heartbeat = SECOND as i64;
        }
        refuse! {
            !self.is_push() => 10218, "flow control ack policy requires a push based consumer";
            !self.flow_control => 10219, "flow control ack policy requires flow control";
            self.idle_heartbeat != SECOND as i64
                => codes::STREAM_INVALID, "flow control ack policy heartbeat needs to be 1s";
            self.max_ack_pending <= 0 => 10220, "flow control ack policy requires max ack pending";
            self.ack_wait != 0 || !self.backoff.is_empty()
                => 10221, "flow control ack policy requires unset ack wait";
            self.max_deliver > 0 => 10222, "flow control ack policy requires unset max deliver";
        }
        Ok(())
    }

    pub(super) fn normalise_options(&mut self, stream: &StreamConfig) -> Result<()> {
        let has_policy = !self.priority_policy.is_none();
        let has_groups = !self.priority_groups.is_empty();
        refuse! {
            self.direct && !self.is_push() => 10090, "consumer direct requires a push based consumer";
            self.direct && !self.durable_name.is_empty()
                => 10091, "consumer direct requires an ephemeral consumer";
            !self.sample_freq.is_empty() && self.sample_percent().is_none()
                => 10095, "failed to parse consumer sampling configuration: expected a percentage like 30%";
            has_policy && self.is_push() => 10178, "priority groups can not be used with push consumers";
            has_policy && !has_groups
                => 10159, "Setting PriorityPolicy requires at least one PriorityGroup to be set";
            !has_policy && has_groups => 10196, "consumer can not have priority groups when policy is none";
            !has_policy && self.priority_timeout > 0
                => 10197, "PinnedTTL cannot be set when PriorityPolicy is none";
        }
        for name in &self.priority_groups {
            check_group_name(name)?;
        }
        if self.priority_policy == PriorityPolicy::PinnedClient && self.priority_timeout == 0 {
            self.priority_timeout = 120 * SECOND as i64;
        }
        let has_dead_letters = self.wants_dead_letters();
        refuse! {
            !has_dead_letters && self.metadata.get(DEAD_LETTERS).is_some_and(|value| value != "false")
                => codes::CONSUMER_INVALID, "the metadata key {DEAD_LETTERS} must be \"true\" or \"false\"";
            has_dead_letters && self.ack_policy != AckPolicy::Explicit
                => codes::CONSUMER_INVALID, "{DEAD_LETTERS} requires the ack policy explicit";
            has_dead_letters && stream.subjects.iter().any(|subject| overlap(subject, "$DLQ.*.>"))
                => codes::CONSUMER_INVALID,
                "{DEAD_LETTERS} cannot be used on a stream that stores dead letters";
        }
        self.check_group_options(&stream.name)?;
        self.set_pause(self.pause_until);
        Ok(())
    }
}

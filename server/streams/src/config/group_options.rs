//! The options of durable groups and of ordered consumers, which are stored in a consumer's metadata.

use std::fmt;

use super::consumer::{AckPolicy, ConsumerConfig, ReplayPolicy};
use crate::base::balance::Balance;
use crate::base::codes;
use crate::base::error::{Error, Result, refuse};
use crate::base::group_protocol::{GROUP_CONSUMER, GROUP_STREAM};
use crate::base::task_protocol::{BACKOFF_KEY, JOBS, KEEP_KEY, KEY, TIMEOUT_KEY};
use crate::base::time::{SECOND, duration_text, parse_duration};

const PREFETCH: &str = "ringbolt.prefetch";
const BALANCE: &str = "ringbolt.balance";
const BREAKER: &str = "ringbolt.breaker";
const POISON: &str = "ringbolt.poison";
const BACKOFF: &str = "ringbolt.backoff";
const ORDERED_BY: &str = "ringbolt.ordered_by";
const GROUP_KEYS: [&str; 5] = [PREFETCH, BALANCE, BREAKER, POISON, BACKOFF];

/// The sets of options that a group has had before, the latest first, with spaces between them.
const REPLACED: &str = "ringbolt.replaced";
const REPLACED_MAX: usize = 16;

const BACKOFF_NANOS_MAX: u64 = 24 * 3600 * SECOND;
const HEADER_NAME_BYTES_MAX: usize = 255;

/// The key of which only one message may be in flight.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OrderedBy {
    Subject,
    /// The value of this header. A message without the header has no key.
    Header(Box<str>),
}

impl OrderedBy {
    /// Reads `subject` or `header:NAME`.
    pub fn parse(text: &str) -> Option<OrderedBy> {
        let Some(name) = text.strip_prefix("header:") else {
            return (text == "subject").then_some(OrderedBy::Subject);
        };
        let is_name = (1..=HEADER_NAME_BYTES_MAX).contains(&name.len())
            && name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b':');
        is_name.then(|| OrderedBy::Header(name.into()))
    }
}

impl fmt::Display for OrderedBy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OrderedBy::Subject => formatter.write_str("subject"),
            OrderedBy::Header(name) => write!(formatter, "header:{name}"),
        }
    }
}

/// The default stands for a group without metadata, as version 0.2.0 creates them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GroupOptions {
    /// The jobs that one member may have unacknowledged.
    pub prefetch: Option<u32>,
    pub balance: Balance,
    pub breaker: bool,
    /// The number of different members that must fail a job to mark it as poison.
    pub poison: Option<u8>,
    /// The longest delay before the first retry, and before any retry, in nanoseconds.
    pub backoff: Option<(u64, u64)>,
    pub ordered_by: Option<OrderedBy>,
}

fn parse_backoff(text: &str) -> Option<(u64, u64)> {
    let (least, most) = text.split_once("..")?;
    let (least, most) = (parse_duration(least)?, parse_duration(most)?);
    (least <= most && most <= BACKOFF_NANOS_MAX).then_some((least, most))
}

impl GroupOptions {
    /// Reads the options from metadata. The error names the first invalid value.
    pub fn read<'a>(metadata: impl Fn(&str) -> Option<&'a str>) -> std::result::Result<GroupOptions, String> {
        let mut options = GroupOptions::default();
        for key in GROUP_KEYS.into_iter().chain([ORDERED_BY]) {
            let Some(text) = metadata(key) else { continue };
            let (is_valid, expected) = match key {
                PREFETCH => {
                    options.prefetch = text.parse().ok().filter(|&count| count > 0);
                    (options.prefetch.is_some(), "a positive number")
                }
                BALANCE => {
                    let found = Balance::parse(text);
                    let is_known = found.is_some();
                    options.balance = found.unwrap_or_default();
                    (is_known, "least, round-robin, latency or adaptive")
                }
                BREAKER => {
                    options.breaker = text == "on";
                    (matches!(text, "on" | "off"), "on or off")
                }
                POISON => {
                    options.poison = text.parse().ok().filter(|&count| count > 0);
                    (options.poison.is_some(), "a number from 1 to 255")
                }
                BACKOFF => {
                    options.backoff = parse_backoff(text);
                    (options.backoff.is_some(), "a range such as 100ms..30s, up to 24h")
                }
                _ => {
                    options.ordered_by = OrderedBy::parse(text);
                    (options.ordered_by.is_some(), "subject or header:NAME")
                }
            };
            if !is_valid {
                return Err(format!("the metadata key {key} must be {expected}, not {text:.64?}"));
            }
        }
        Ok(options)
    }

    /// For each option: its name in a queue name, its metadata key, and its value if it is set.
    pub fn entries(&self) -> [(&'static str, &'static str, Option<String>); 6] {
        let range = |(least, most)| format!("{}..{}", duration_text(least), duration_text(most));
        [
            ("prefetch", PREFETCH, self.prefetch.map(|count| count.to_string())),
            ("balance", BALANCE, Some(self.balance.name().to_owned())),
            ("breaker", BREAKER, Some(if self.breaker { "on" } else { "off" }.to_owned())),
            ("poison", POISON, self.poison.map(|count| count.to_string())),
            ("backoff", BACKOFF, self.backoff.map(range)),
            ("ordered", ORDERED_BY, self.ordered_by.as_ref().map(OrderedBy::to_string)),
        ]
    }
}

/// The options that only the queue of a capability has. Durations are in nanoseconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct TaskOptions {
    /// The delay before the first retry, and the limit to which it doubles.
    pub backoff: Option<(u64, u64)>,
    /// The limit on the time of one attempt.
    pub timeout: Option<u64>,
    /// Completed tasks keep their input, state and signals.
    pub keeps: bool,
}

impl ConsumerConfig {
    /// Whether the consumer delivers the jobs of a capability.
    pub fn delivers_tasks(&self) -> bool {
        self.deliver_subject.starts_with("$GROUP.task-") && self.filter_subject.starts_with(JOBS)
    }

    pub fn task_options(&self) -> TaskOptions {
        TaskOptions {
            backoff: self.metadata.get(BACKOFF_KEY).and_then(|text| parse_backoff(text)),
            timeout: self
                .metadata
                .get(TIMEOUT_KEY)
                .and_then(|text| parse_duration(text))
                .filter(|&nanos| nanos > 0),
            keeps: self.metadata.get(KEEP_KEY).is_some_and(|text| text == "true"),
        }
    }

    fn check_task_options(&self) -> Result<()> {
        let options = self.task_options();
        let [has_backoff, has_timeout] =
            [BACKOFF_KEY, TIMEOUT_KEY].map(|key| self.metadata.contains_key(key));
        refuse! {
            (has_backoff || has_timeout) && !self.delivers_tasks()
                => codes::CONSUMER_INVALID, "{BACKOFF_KEY} and {TIMEOUT_KEY} apply only to a queue of tasks";
            has_backoff && options.backoff.is_none()
                => codes::CONSUMER_INVALID, "{BACKOFF_KEY} must be a range such as 1s..5m, up to 24h";
            has_timeout && options.timeout.is_none()
                => codes::CONSUMER_INVALID, "{TIMEOUT_KEY} must be a duration above 0, such as 10m";
        }
        Ok(())
    }

    /// Whether this is the consumer that the members of a durable group have created on this stream.
    pub fn is_group_of(&self, stream: &str) -> bool {
        let name = stream.strip_prefix(GROUP_STREAM);
        name.is_some()
            && self.name == GROUP_CONSUMER
            && self.ack_policy == AckPolicy::Explicit
            && self.deliver_subject.strip_prefix("$GROUP.") == name
            && self.deliver_group.strip_suffix(";ack;durable") == name
    }

    /// Version 0.2.0 stored any metadata, so invalid values count as absent.
    pub fn group_options(&self) -> GroupOptions {
        self.read_group_options().unwrap_or_default()
    }

    /// All options of a group's consumer, as in `wait=30s;max=5`.
    pub fn group_text(&self) -> String {
        let (wait, max, inflight) =
            (duration_text(self.ack_wait as u64), self.max_deliver, self.max_ack_pending);
        let stored = self.group_options().entries();
        let stored = stored.map(|(name, _, value)| format!(";{name}={}", value.as_deref().unwrap_or("none")));
        format!("wait={wait};max={max};inflight={inflight}{}", stored.concat())
    }

    /// The earlier values of [`ConsumerConfig::group_text`].
    pub fn replaced_group_texts(&self) -> impl Iterator<Item = &str> {
        self.metadata.get(REPLACED).into_iter().flat_map(|texts| texts.split(' ')).take(REPLACED_MAX)
    }

    /// Keeps the options that this update replaces, because members state them again when they reconnect.
    pub fn record_replaced_options(&mut self, old: &ConsumerConfig) {
        let (present, last) = (self.group_text(), old.group_text());
        let earlier = std::iter::once(&*last).chain(old.replaced_group_texts());
        let texts: Vec<&str> = earlier.filter(|&text| text != present).take(REPLACED_MAX).collect();
        if !texts.is_empty() {
            self.metadata.insert(REPLACED.to_owned(), texts.join(" "));
        }
    }

    /// Whether a queue of tasks has the options of a plain group, which a leader of version 0.6.0 accepts.
    pub fn lacks_task_options(&self) -> bool {
        let order = self.metadata.get(ORDERED_BY).and_then(|text| text.strip_prefix("header:"));
        self.delivers_tasks() && (order != Some(KEY) || !self.metadata.contains_key(PREFETCH))
    }

    fn read_group_options(&self) -> std::result::Result<GroupOptions, String> {
        GroupOptions::read(|key| self.metadata.get(key).map(String::as_str))
    }

    pub fn ordered_by(&self) -> Option<OrderedBy> {
        OrderedBy::parse(self.metadata.get(ORDERED_BY)?).filter(|_| self.ack_policy == AckPolicy::Explicit)
    }

    /// The first of these options that the metadata sets.
    fn first_group_option(&self) -> Option<&'static str> {
        GROUP_KEYS.into_iter().chain([ORDERED_BY]).find(|&key| self.metadata.contains_key(key))
    }

    pub(super) fn check_group_options(&self, stream: &str) -> Result<()> {
        let options = self.read_group_options().map_err(|text| Error::new(codes::CONSUMER_INVALID, text))?;
        self.check_task_options()?;
        self.check_task_limits()?;
        let is_ordered = options.ordered_by.is_some();
        let key = self.first_group_option().unwrap_or(ORDERED_BY);
        refuse! {
            key != ORDERED_BY && !self.is_group_of(stream)
                => codes::CONSUMER_INVALID, "{key} applies only to the consumer of a durable group";
            is_ordered && self.ack_policy != AckPolicy::Explicit
                => codes::CONSUMER_INVALID, "{ORDERED_BY} requires the ack policy explicit";
            is_ordered && self.replay_policy == ReplayPolicy::Original
                => codes::CONSUMER_INVALID, "{ORDERED_BY} requires the replay policy instant";
            is_ordered && !self.priority_policy.is_none()
                => codes::CONSUMER_INVALID, "{ORDERED_BY} cannot be used with priority groups";
            is_ordered && self.feeds_mirror_or_source()
                => codes::CONSUMER_INVALID, "{ORDERED_BY} cannot be used for a mirror or a source";
        }
        Ok(())
    }

    /// Outside a durable group, ordering changes the meaning of the stored progress.
    pub(super) fn check_order_update(&self, old: &ConsumerConfig) -> Result<()> {
        refuse! {
            self.ordered_by() != old.ordered_by() && !old.deliver_subject.starts_with("$GROUP.")
                => codes::CONSUMER_INVALID,
                "{ORDERED_BY} can not be updated: repeat its value, or create another consumer";
            old.delivers_tasks() && old.ordered_by().is_some() && self.ordered_by().is_none()
                => codes::CONSUMER_INVALID,
                "a queue of tasks keeps its {ORDERED_BY}: only members with the option task may update it";
        }
        Ok(())
    }
}

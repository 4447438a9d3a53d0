//! Validates and stores published and copied messages. The checks run in the same order as in nats-server, so
//! that clients get the same error.

use super::ages::CLOCK_STEP_MAX;
use super::command::{Message, Outcome, Position};
use super::state::{Cleanup, Machine};
use crate::base::budget::Budget;
use crate::base::error::{Result, SEALED, SUBJECT_FULL, refuse};
use crate::base::filter::Filter;
use crate::base::headers::{put_headers, without_headers};
use crate::base::time::{SECOND, parse_duration};
use crate::base::{codes, counter};
use crate::config::stream::{Discard, Retention};
use crate::index::messages::NewMessage;
use crate::index::page::{Entry, IS_AGELESS, IS_MARKER, IS_SCHEDULE};
use ringbolt_protocol::headers;
use std::task::{Poll, ready};

/// The prefix of the hash that replaces an erased message id. No header value contains it.
const ERASED: &[u8] = b"\n";

/// The values of the headers that control how a stream stores a message. If a header is repeated, its first
/// non-empty value counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HeaderOptions<'a> {
    /// `Nats-Msg-Id`.
    pub id: Option<&'a [u8]>,
    pub expected_stream: Option<&'a [u8]>,
    pub expected_last: Option<&'a [u8]>,
    pub expected_last_id: Option<&'a [u8]>,
    /// The expected last sequence of the message's subject, or of `subject` if that is set.
    pub last_of_subject: Option<&'a [u8]>,
    pub subject: Option<&'a [u8]>,
    pub rollup: Option<&'a [u8]>,
    pub(super) ttl: Option<&'a [u8]>,
    /// Set for a delete marker or a key-value purge.
    pub(super) marker: Option<&'a [u8]>,
    pub(super) source: Option<&'a [u8]>,
    pub increment: Option<&'a [u8]>,
    pub batch: Option<&'a [u8]>,
    pub schedule: Option<&'a [u8]>,
}

impl<'a> HeaderOptions<'a> {
    pub fn read(block: &'a [u8]) -> HeaderOptions<'a> {
        let mut options = HeaderOptions::default();
        if block.is_empty() {
            return options;
        }
        // All these names begin with `Nats-` or `KV-`.
        for line in headers::lines(block).filter(|line| matches!(line, [b'N' | b'K', b'a' | b'V', ..])) {
            let Some(colon) = line.iter().position(|&byte| byte == b':') else { continue };
            let value = line[colon + 1..].trim_ascii();
            let field = match &line[..colon] {
                _ if value.is_empty() => continue,
                b"Nats-Msg-Id" => &mut options.id,
                b"Nats-Expected-Stream" => &mut options.expected_stream,
                b"Nats-Expected-Last-Sequence" => &mut options.expected_last,
                b"Nats-Expected-Last-Msg-Id" => &mut options.expected_last_id,
                b"Nats-Expected-Last-Subject-Sequence" => &mut options.last_of_subject,
                b"Nats-Expected-Last-Subject-Sequence-Subject" => &mut options.subject,
                b"Nats-Rollup" => &mut options.rollup,
                b"Nats-TTL" => &mut options.ttl,
                b"Nats-Marker-Reason" => &mut options.marker,
                b"KV-Operation" if value == b"PURGE" => &mut options.marker,
                b"Nats-Stream-Source" => &mut options.source,
                b"Nats-Incr" => &mut options.increment,
                b"Nats-Batch-Id" => &mut options.batch,
                b"Nats-Schedule" => &mut options.schedule,
                _ => continue,
            };
            field.get_or_insert(value);
        }
        options
    }

    /// Whether none of the headers is set.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        *self == HeaderOptions::default()
    }

    /// Whether the message requests a rollup with this scope, `sub` or `all`.
    pub fn rolls_up(&self, scope: &[u8]) -> bool {
        self.rollup.is_some_and(|value| value.eq_ignore_ascii_case(scope))
    }

    /// The index flags for a marker or a schedule.
    fn kind_flags(&self) -> u8 {
        self.marker.map_or(0, |_| IS_MARKER) | self.schedule.map_or(0, |_| IS_SCHEDULE)
    }

    /// The index flags and the seconds for `Nats-TTL`. Both are 0 without that header. `None` if its value is
    /// invalid.
    fn parse_ttl(&self) -> Option<(u8, u64)> {
        match self.ttl {
            None => Some((0, 0)),
            Some(b"0") => None,
            Some(text) if text.eq_ignore_ascii_case(b"never") => Some((IS_AGELESS, 0)),
            Some(text) => {
                let with_unit = || {
                    Some(parse_duration(str::from_utf8(text).ok()?)? / SECOND).filter(|&seconds| seconds > 0)
                };
                number(text).or_else(with_unit).map(|seconds| (0, seconds))
            }
        }
    }
}

fn number(text: &[u8]) -> Option<u64> {
    ringbolt_protocol::decimal::parse(text, 19)
}

/// The flags and the TTL in seconds of a message that another server has stored.
pub fn flags_and_ttl(headers: &[u8], config: &crate::config::stream::StreamConfig) -> (u8, u64) {
    let options = HeaderOptions::read(headers);
    let (flags, seconds) = options.parse_ttl().filter(|_| config.allow_msg_ttl).unwrap_or_default();
    (flags | options.kind_flags(), seconds)
}

/// The result of validating a message. `Ok(Some(sequence))` means that it duplicates the message with that
/// sequence.
pub type Validation = Result<Option<u64>>;

impl Machine {
    /// Validates a message against the current state without storing it. `Pending` if that needs more than a
    /// few steps, or a disk read.
    pub fn precheck(&self, time: u64, message: Message<'_>) -> Poll<Validation> {
        self.validate(time, message, &HeaderOptions::read(message.headers), &mut self.end(), &mut Budget(16))
    }

    pub(super) fn publish(&mut self, time: u64, message: Message<'_>, budget: &mut Budget) -> Poll<Outcome> {
        let options = HeaderOptions::read(message.headers);
        let mut end = self.cursor.unwrap_or(self.end());
        let validation = self.validate(time, message, &options, &mut end, budget);
        budget.charge(message.headers.len() / 32);
        self.cursor = Some(end);
        Poll::Ready(match ready!(validation) {
            Ok(None) => {
                if self.config.allow_msg_schedules
                    && let Err(error) = ready!(self.check_cancelled(message, None, budget))
                {
                    return Poll::Ready(Outcome::Refused(error));
                }
                let previous = ready!(self.previous_for_republish(message.subject, budget));
                if self.config.allow_msg_counter {
                    return Poll::Ready(self.increment(self.stamp(time), previous, message, budget));
                }
                self.accept(self.stamp(time), previous, message, &options, budget)
            }
            Ok(Some(first)) => Outcome::Duplicate(first),
            Err(error) => Outcome::Refused(error),
        })
    }

    /// Validates a message. The search for a subject's last message runs backwards from `end` and updates it,
    /// so that the search can resume after `Pending`.
    pub(super) fn validate(
        &self,
        time: u64,
        message: Message<'_>,
        options: &HeaderOptions<'_>,
        end: &mut u64,
        budget: &mut Budget,
    ) -> Poll<Validation> {
        let config = &self.config;
        let is_plain = message.headers.is_empty() && message.payload.len() <= config.max_msg_size as usize;
        if is_plain && !config.sealed && !config.allow_msg_counter && config.discard == Discard::Old {
            return Poll::Ready(Ok(None));
        }
        let mut last_of_subject = 0;
        if options.last_of_subject.is_some() {
            let filter = options.subject.map_or_else(
                || Filter::only(message.subject),
                |subject| Filter::new([&*String::from_utf8_lossy(subject)]),
            );
            let mut range = 0..*end;
            let found = self.messages.next_back(&filter, &mut range, budget);
            *end = range.end;
            last_of_subject = ready!(found).unwrap_or(0);
            // A later check may be interrupted, and the search must then find the same message.
            *end = last_of_subject + 1;
        }
        self.check_expectations(message, options, last_of_subject)?;
        if let Some(first) = self.duplicate_of(options, time) {
            return Poll::Ready(Ok(Some(first)));
        }
        self.check_headers(message, options)?;
        self.check_capacity(message, options, budget).map_ok(|()| None)
    }

    /// The sequence of an earlier message with the same id, if that message is within the duplicate window.
    fn duplicate_of(&self, options: &HeaderOptions<'_>, time: u64) -> Option<u64> {
        let (sequence, stamp) = self.duplicates.find(options.id?)?;
        (time < self.time_at_age(sequence, stamp, self.config.duplicate_window)).then_some(sequence)
    }

    fn check_expectations(
        &self,
        message: Message<'_>,
        options: &HeaderOptions<'_>,
        last_of_subject: u64,
    ) -> Result<()> {
        SEALED.when(self.config.sealed)?;
        let last = self.counters.last;
        let differs =
            |expected: Option<&[u8]>, actual: u64| expected.is_some_and(|text| number(text) != Some(actual));
        refuse! {
            message.headers.len() + message.payload.len() > self.config.max_msg_size as usize
                => codes::MESSAGE_TOO_LARGE, "message size exceeds maximum allowed";
            options.batch.is_some() => codes::ATOMIC_DISABLED, "atomic publish is disabled";
        }
        if let Some(increment) = options.increment {
            self.check_increment(increment, message, options)?;
        }
        refuse! {
            options.expected_stream.is_some_and(|name| name != self.config.name.as_bytes())
                => 10060, "expected stream does not match";
            !self.config.allow_msg_ttl && options.parse_ttl().is_some_and(|ttl| ttl != (0, 0))
                => codes::TTL_DISABLED, "per-message TTL is disabled";
            differs(options.last_of_subject, last_of_subject)
                => codes::WRONG_SEQUENCE, "wrong last sequence: {last_of_subject}";
            options.subject.is_some() && options.last_of_subject.is_none()
                => 10193, "missing sequence for expected last sequence per subject";
            differs(options.expected_last, last) => codes::WRONG_SEQUENCE, "wrong last sequence: {last}";
            // The leader adds the rollup when it has checked a schedule.
            options.schedule.is_some() && !(self.config.allow_msg_schedules && options.rollup.is_some())
                => 10188, "message schedules is disabled";
            options.source.is_some() => 10227, "message stream source header is not allowed";
        }
        Ok(())
    }

    /// The hash that replaces the id of an erased last message, so that `Nats-Expected-Last-Msg-Id` still
    /// matches.
    fn erased_id(&self, id: &[u8]) -> Vec<u8> {
        [ERASED, self.duplicates.hash(id).map(u64::to_le_bytes).as_flattened()].concat()
    }

    pub(super) fn erase_last_id(&mut self) {
        if !self.counters.last_id.is_empty() && !self.counters.last_id.starts_with(ERASED) {
            self.counters.last_id = self.erased_id(&self.counters.last_id);
        }
    }

    fn check_headers(&self, message: Message<'_>, options: &HeaderOptions<'_>) -> Result<()> {
        if options.expected_last_id.is_some() || options.rollup.is_some() {
            let last = &self.counters.last_id[..];
            let shown = if last.starts_with(ERASED) { &[][..] } else { last };
            let [last_id, rollup] = [shown, options.rollup.unwrap_or(b"")]
                .map(|text| String::from_utf8_lossy(&text[..text.len().min(256)]));
            refuse! {
                options.expected_last_id.is_some_and(|id| id != last && self.erased_id(id) != last)
                    => 10070, "wrong last msg ID: {last_id}";
                options.rollup.is_some() && !self.config.allow_rollup_hdrs
                    => codes::ROLLUP_FAILED, "rollup not permitted";
                options.rollup.is_some() && !options.rolls_up(b"sub") && !options.rolls_up(b"all")
                    => codes::ROLLUP_FAILED, "rollup value invalid: {rollup:?}";
            }
        }
        refuse! {
            self.config.allow_msg_counter && options.increment.is_none()
                => 10169, "message counter increment is missing";
            message.headers.len() > u16::MAX.into()
                => codes::HEADERS_TOO_LARGE, "header size exceeds maximum allowed of 64k";
            options.parse_ttl().is_none() => 10165, "invalid per-message TTL";
        }
        Ok(())
    }

    /// Under `discard: new`, refuses a message that would exceed the stream's limits.
    fn check_capacity(
        &self,
        message: Message<'_>,
        options: &HeaderOptions<'_>,
        budget: &mut Budget,
    ) -> Poll<Result<()>> {
        let Machine { config, messages, .. } = self;
        let is_limited = config.max_msgs > 0 || config.max_bytes > 0 || config.discard_new_per_subject;
        if config.discard == Discard::Old
            || !is_limited
            || self.has_no_interest(message.subject, budget)
            || self.is_exempt_upkeep(message)
        {
            return Poll::Ready(Ok(()));
        }
        let is_full =
            |&subject: &u32| messages.occurrences(subject).count() >= config.max_msgs_per_subject as u64;
        let replaced = match messages.subjects.number(message.subject).filter(is_full) {
            Some(subject) => ready!(messages.first_of(subject, budget)),
            None if config.max_msgs_per_subject == 1 => ready!(messages.find_named(message.subject)),
            None => None,
        };
        Poll::Ready(self.check_limits(message, options, replaced))
    }

    /// `replaced` is the message that `max_msgs_per_subject` would remove in exchange for this one.
    fn check_limits(
        &self,
        message: Message<'_>,
        options: &HeaderOptions<'_>,
        replaced: Option<Entry>,
    ) -> Result<()> {
        let Machine { config, messages, .. } = self;
        let replaces = replaced.is_some();
        let freed = replaced.map_or(0, |entry| messages.size_of(entry));
        let size = messages.size(
            message.subject,
            !message.headers.is_empty(),
            message.headers.len() + message.payload.len(),
        );
        SUBJECT_FULL.when(replaces && config.discard_new_per_subject && options.rollup.is_none())?;
        refuse! {
            !replaces && messages.count >= config.max_msgs as u64
                => codes::STORE_FAILED, "maximum messages exceeded";
            freed < size && messages.bytes + size > config.max_bytes as u64
                => codes::STORE_FAILED, "maximum bytes exceeded";
        }
        Ok(())
    }

    /// Whether interest retention drops a message, because no consumer, mirror or source matches its subject.
    fn has_no_interest(&self, subject: &str, budget: &mut Budget) -> bool {
        self.config.retention == Retention::Interest
            && !self.consumers.has_matching(subject, budget)
            && !self.copied.as_ref().is_some_and(|filter| {
                budget.charge(filter.steps(subject));
                filter.matches(subject)
            })
    }

    /// The last sequence of a subject, which only the headers of a republished message need. This also loads
    /// the index page that storing a message of the subject may need.
    pub(super) fn previous_for_republish(&self, subject: &str, budget: &mut Budget) -> Poll<u64> {
        if self.config.republish.is_none() {
            return self.messages.find_named(subject).map(|_| 0);
        }
        self.messages.last_of(subject, budget).map(Option::unwrap_or_default)
    }

    /// The timestamp of the next message. Timestamps increase, unless the clock has stepped back by more than
    /// [`CLOCK_STEP_MAX`].
    pub(super) fn stamp(&self, time: u64) -> u64 {
        let last = self.counters.last_time;
        if last > time + CLOCK_STEP_MAX { time } else { time.max(last + 1) }
    }

    /// Raises a TTL that is shorter than `subject_delete_marker_ttl`. Returns the new headers and the TTL in
    /// seconds, or `None` if the message stays as it is.
    pub fn with_raised_ttl(&self, headers: &[u8]) -> Option<(Vec<u8>, u64)> {
        let seconds = self.config.subject_delete_marker_ttl as u64 / SECOND;
        if seconds == 0 || self.config.max_msgs_per_subject == 1 {
            return None;
        }
        let (_, ttl_seconds) = HeaderOptions::read(headers).parse_ttl()?;
        if !(1..seconds).contains(&ttl_seconds) {
            return None;
        }
        let mut raised = Vec::new();
        put_headers(
            &mut raised,
            &without_headers(headers, &["Nats-TTL:"]),
            format_args!("Nats-TTL: {seconds}"),
        );
        Some((raised, seconds))
    }

    /// Stores a validated message, records its id and starts its rollup. `previous` comes from
    /// [`Machine::previous_for_republish`].
    pub(super) fn accept(
        &mut self,
        stamp: u64,
        previous: u64,
        message: Message<'_>,
        options: &HeaderOptions<'_>,
        budget: &mut Budget,
    ) -> Outcome {
        let Message { subject, mut headers, payload } = message;
        let sequence = self.end();
        let (mut flags, mut ttl_seconds) =
            options.parse_ttl().filter(|_| self.config.allow_msg_ttl).unwrap_or_default();
        flags |= options.kind_flags();
        let raised = self.with_raised_ttl(headers);
        if let Some((raised, seconds)) = &raised {
            headers = raised;
            ttl_seconds = *seconds;
        }
        let is_kept = self.store(stamp, NewMessage { subject, headers, payload, flags, ttl_seconds }, budget);
        if let Some(id) = options.id {
            self.counters.last_id = id.to_vec();
            if self.config.duplicate_window > 0 {
                self.duplicates.add(id, sequence, stamp);
            }
        }
        if is_kept && options.rollup.is_some() && self.config.allow_rollup_hdrs {
            let filter = if options.rolls_up(b"all") { Filter::default() } else { Filter::only(subject) };
            self.cleanup = Some(Cleanup::Purge { filter, range: 0..sequence, keep: 0 });
        }
        if self.config.allow_msg_schedules {
            self.end_schedule(headers);
        }
        Outcome::Stored(sequence, is_kept.then_some(previous))
    }

    /// Assigns the next sequence to a message and stores it. Returns false if interest retention drops the
    /// message.
    pub(super) fn store(&mut self, stamp: u64, message: NewMessage<'_>, budget: &mut Budget) -> bool {
        self.counters.last = self.end();
        self.counters.last_time = stamp;
        self.counters.last_id = Vec::new();
        if self.has_no_interest(message.subject, budget) {
            return false;
        }
        let entry = self.messages.push(self.counters.last, stamp, message, budget);
        self.consumers.stored(entry, message.subject, budget);
        self.overfull_subject =
            Some(entry.subject).filter(|&subject| !entry.is_named() && self.is_overfull(subject));
        true
    }

    /// Applies `Command::Copy`. A refused message does not advance the origin's position, so it is copied
    /// again later.
    pub(super) fn copy(
        &mut self,
        time: u64,
        origin: &str,
        after: Position,
        at: Position,
        message: Message<'_>,
        budget: &mut Budget,
    ) -> Poll<Outcome> {
        let options = HeaderOptions::read(message.headers);
        let is_mirror = self.config.mirror.is_some();
        if self.counters.positions.get(origin).copied().unwrap_or_default() != after {
            return Poll::Ready(Outcome::Done);
        }
        let capacity = ready!(self.check_capacity(message, &options, budget));
        if let Err(error) = SEALED.when(self.config.sealed).and(capacity) {
            return Poll::Ready(Outcome::Refused(error));
        }
        let previous = ready!(self.previous_for_republish(message.subject, budget));
        let is_duplicate =
            if is_mirror { at.sequence < self.end() } else { self.duplicate_of(&options, time).is_some() };
        let is_counter = self.config.allow_msg_counter;
        if is_counter && !is_duplicate && options.increment.and(counter::value_of(message.payload)).is_some()
        {
            let outcome = self.increment(self.stamp(time), previous, message, budget);
            if matches!(outcome, Outcome::Refused(_)) {
                return Poll::Ready(outcome);
            }
        }
        self.counters.positions.insert(origin.to_owned(), at);
        if is_duplicate || is_counter {
            return Poll::Ready(Outcome::Done);
        }
        if is_mirror {
            self.counters.last = at.sequence - 1;
        }
        let stamp = if is_mirror { at.time } else { self.stamp(time) };
        Poll::Ready(self.accept(stamp, previous, message, &options, budget))
    }
}

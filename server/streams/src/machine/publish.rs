//! A message is checked, in the order of nats-server, and stored.

use super::ages::CLOCK_STEP_MAX;
use super::command::{Message, Outcome, Position};
use super::state::{Chore, Machine};
use crate::base::budget::Budget;
use crate::base::error::{Result, SEALED, refuse};
use crate::base::filter::Filter;
use crate::base::headers::{put_headers, without_headers};
use crate::base::time::{SECOND, parse_duration};
use crate::base::{codes, counter};
use crate::config::stream::{Discard, Retention};
use crate::index::messages::Fresh;
use crate::index::page::{Entry, IS_AGELESS, IS_MARKER, IS_SCHEDULE};
use std::task::{Poll, ready};

/// Begins the hash of an erased id. No header value contains it.
const ERASED: &[u8] = b"\n";

/// The headers that ask something of a stream; of each the first counts.
#[derive(Clone, Copy, Debug, Default)]
pub struct Asked<'a> {
    pub id: Option<&'a [u8]>,
    pub stream: Option<&'a [u8]>,
    pub last: Option<&'a [u8]>,
    pub last_id: Option<&'a [u8]>,
    pub last_of_subject: Option<&'a [u8]>,
    pub subject: Option<&'a [u8]>,
    pub rollup: Option<&'a [u8]>,
    ttl: Option<&'a [u8]>,
    marker: Option<&'a [u8]>,
    source: Option<&'a [u8]>,
    pub increment: Option<&'a [u8]>,
    pub batch: Option<&'a [u8]>,
    pub schedule: Option<&'a [u8]>,
}

impl<'a> Asked<'a> {
    pub fn read(block: &'a [u8]) -> Asked<'a> {
        let mut asked = Asked::default();
        if block.is_empty() {
            return asked;
        }
        for line in block.split(|&byte| byte == b'\n') {
            let Some(colon) = line.iter().position(|&byte| byte == b':') else { continue };
            let value = line[colon + 1..].trim_ascii();
            let place = match &line[..colon] {
                _ if value.is_empty() => continue,
                b"Nats-Msg-Id" => &mut asked.id,
                b"Nats-Expected-Stream" => &mut asked.stream,
                b"Nats-Expected-Last-Sequence" => &mut asked.last,
                b"Nats-Expected-Last-Msg-Id" => &mut asked.last_id,
                b"Nats-Expected-Last-Subject-Sequence" => &mut asked.last_of_subject,
                b"Nats-Expected-Last-Subject-Sequence-Subject" => &mut asked.subject,
                b"Nats-Rollup" => &mut asked.rollup,
                b"Nats-TTL" => &mut asked.ttl,
                b"Nats-Marker-Reason" => &mut asked.marker,
                b"KV-Operation" if value == b"PURGE" => &mut asked.marker,
                b"Nats-Stream-Source" => &mut asked.source,
                b"Nats-Incr" => &mut asked.increment,
                b"Nats-Batch-Id" => &mut asked.batch,
                b"Nats-Schedule" => &mut asked.schedule,
                _ => continue,
            };
            place.get_or_insert(value);
        }
        asked
    }

    pub fn rolls_up(&self, what: &[u8]) -> bool {
        self.rollup.is_some_and(|value| value.eq_ignore_ascii_case(what))
    }

    fn kind(&self) -> u8 {
        self.marker.map_or(0, |_| IS_MARKER) | self.schedule.map_or(0, |_| IS_SCHEDULE)
    }

    /// Flags and seconds; `None` if it is no time to live.
    fn life(&self) -> Option<(u8, u64)> {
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
    let asked = Asked::read(headers);
    let (flags, seconds) = asked.life().filter(|_| config.allow_msg_ttl).unwrap_or_default();
    (flags | asked.kind(), seconds)
}

/// Whether a message may be stored; with the sequence of the first, if it is a duplicate.
pub type Screened = Result<Option<u64>>;

impl Machine {
    /// What would become of a message now, if that is soon known.
    pub fn precheck(&self, time: u64, message: Message<'_>) -> Poll<Screened> {
        self.screen(time, message, &Asked::read(message.headers), &mut self.end(), &mut Budget(16))
    }

    pub(super) fn publish(&mut self, time: u64, message: Message<'_>, budget: &mut Budget) -> Poll<Outcome> {
        let (asked, mut end) = (Asked::read(message.headers), self.cursor.unwrap_or(self.end()));
        let screened = self.screen(time, message, &asked, &mut end, budget);
        budget.charge(message.headers.len() / 32);
        self.cursor = Some(end);
        Poll::Ready(match ready!(screened) {
            Ok(None) => {
                if self.config.allow_msg_schedules
                    && let Err(error) = ready!(self.check_cancelled(message, None, budget))
                {
                    return Poll::Ready(Outcome::Refused(error));
                }
                let previous = ready!(self.previous_for_republish(message.subject, budget));
                if self.config.allow_msg_counter {
                    return Poll::Ready(self.increment((self.stamp(time), previous), message, budget));
                }
                self.accept((self.stamp(time), previous), message, &asked, budget)
            }
            Ok(Some(first)) => Outcome::Duplicate(first),
            Err(error) => Outcome::Refused(error),
        })
    }

    /// A search for the last of a subject goes back from `end`.
    pub(super) fn screen(
        &self,
        time: u64,
        message: Message<'_>,
        asked: &Asked<'_>,
        end: &mut u64,
        budget: &mut Budget,
    ) -> Poll<Screened> {
        let config = &self.config;
        let is_plain = message.headers.is_empty() && message.payload.len() <= config.max_msg_size as usize;
        if is_plain && !config.sealed && !config.allow_msg_counter && config.discard == Discard::Old {
            return Poll::Ready(Ok(None));
        }
        let mut last_of_subject = 0;
        if asked.last_of_subject.is_some() {
            let filter = asked.subject.map_or_else(
                || Filter::only(message.subject),
                |own| Filter::new([&*String::from_utf8_lossy(own)]),
            );
            let mut range = 0..*end;
            let found = self.messages.next_back(&filter, &mut range, budget);
            *end = range.end;
            last_of_subject = ready!(found).unwrap_or(0);
            // A later check may be interrupted, and the search must then find the same message.
            *end = last_of_subject + 1;
        }
        self.check_expectations(message, asked, last_of_subject)?;
        if let Some(first) = self.duplicate_of(asked, time) {
            return Poll::Ready(Ok(Some(first)));
        }
        self.check_form(message, asked)?;
        self.check_room(message, asked, budget).map_ok(|()| None)
    }

    fn duplicate_of(&self, asked: &Asked<'_>, time: u64) -> Option<u64> {
        let first = self.duplicates.find(asked.id?)?;
        (time < self.aged(first, self.config.duplicate_window)).then_some(first.0)
    }

    fn check_expectations(
        &self,
        message: Message<'_>,
        asked: &Asked<'_>,
        last_of_subject: u64,
    ) -> Result<()> {
        SEALED.when(self.config.sealed)?;
        let (last, differs) = (self.counters.last, |text: Option<&[u8]>, is: u64| {
            text.is_some_and(|text| number(text) != Some(is))
        });
        refuse! {
            message.headers.len() + message.payload.len() > self.config.max_msg_size as usize
                => codes::MESSAGE_TOO_LARGE, "message size exceeds maximum allowed";
            asked.batch.is_some() => codes::ATOMIC_DISABLED, "atomic publish is disabled";
        }
        if let Some(increment) = asked.increment {
            self.check_increment(increment, message, asked)?;
        }
        refuse! {
            asked.stream.is_some_and(|name| name != self.config.name.as_bytes())
                => 10060, "expected stream does not match";
            !self.config.allow_msg_ttl && asked.life().is_some_and(|life| life != (0, 0))
                => codes::TTL_DISABLED, "per-message TTL is disabled";
            differs(asked.last_of_subject, last_of_subject)
                => codes::WRONG_SEQUENCE, "wrong last sequence: {last_of_subject}";
            asked.subject.is_some() && asked.last_of_subject.is_none()
                => 10193, "missing sequence for expected last sequence per subject";
            differs(asked.last, last) => codes::WRONG_SEQUENCE, "wrong last sequence: {last}";
            // The leader adds the rollup when it has checked a schedule.
            asked.schedule.is_some() && !(self.config.allow_msg_schedules && asked.rollup.is_some())
                => 10188, "message schedules is disabled";
            asked.source.is_some() => 10227, "message stream source header is not allowed";
        }
        Ok(())
    }

    /// Replaces the id of an erased last message, so that `Nats-Expected-Last-Msg-Id` still matches.
    pub(super) fn erased_id(&self, id: &[u8]) -> Vec<u8> {
        [ERASED, self.duplicates.hash(id).map(u64::to_le_bytes).as_flattened()].concat()
    }

    fn check_form(&self, message: Message<'_>, asked: &Asked<'_>) -> Result<()> {
        if asked.last_id.is_some() || asked.rollup.is_some() {
            let last = &self.counters.last_id[..];
            let shown = if last.starts_with(ERASED) { &[][..] } else { last };
            let [last_id, rollup] = [shown, asked.rollup.unwrap_or(b"")]
                .map(|text| String::from_utf8_lossy(&text[..text.len().min(256)]));
            refuse! {
                asked.last_id.is_some_and(|id| id != last && self.erased_id(id) != last)
                    => 10070, "wrong last msg ID: {last_id}";
                asked.rollup.is_some() && !self.config.allow_rollup_hdrs => codes::ROLLUP_FAILED, "rollup not permitted";
                asked.rollup.is_some() && !asked.rolls_up(b"sub") && !asked.rolls_up(b"all")
                    => codes::ROLLUP_FAILED, "rollup value invalid: {rollup:?}";
            }
        }
        refuse! {
            self.config.allow_msg_counter && asked.increment.is_none()
                => 10169, "message counter increment is missing";
            message.headers.len() > u16::MAX.into() => codes::HEADERS_TOO_LARGE, "header size exceeds maximum allowed of 64k";
            asked.life().is_none() => 10165, "invalid per-message TTL";
        }
        Ok(())
    }

    fn check_room(&self, message: Message<'_>, asked: &Asked<'_>, budget: &mut Budget) -> Poll<Result<()>> {
        let (config, messages) = (&self.config, &self.messages);
        let is_limited = config.max_msgs > 0 || config.max_bytes > 0 || config.discard_new_per_subject;
        if config.discard == Discard::Old || !is_limited || self.is_unwanted(message.subject, budget) {
            return Poll::Ready(Ok(()));
        }
        let is_full =
            |&subject: &u32| messages.occurrences(subject).count() >= config.max_msgs_per_subject as u64;
        let replaced = match messages.subjects.number(message.subject).filter(is_full) {
            Some(subject) => ready!(messages.first_of(subject, budget)),
            None => None,
        };
        Poll::Ready(self.check_limits(message, asked, replaced))
    }

    fn check_limits(&self, message: Message<'_>, asked: &Asked<'_>, replaced: Option<Entry>) -> Result<()> {
        let (config, messages) = (&self.config, &self.messages);
        let (replaces, freed) = (replaced.is_some(), replaced.map_or(0, |entry| messages.size_of(entry)));
        let size = messages.size(
            message.subject,
            !message.headers.is_empty(),
            message.headers.len() + message.payload.len(),
        );
        refuse! {
            replaces && config.discard_new_per_subject && asked.rollup.is_none()
                => codes::STORE_FAILED, "maximum messages per subject exceeded";
            !replaces && messages.count >= config.max_msgs as u64 => codes::STORE_FAILED, "maximum messages exceeded";
            freed < size && messages.bytes + size > config.max_bytes as u64
                => codes::STORE_FAILED, "maximum bytes exceeded";
        }
        Ok(())
    }

    fn is_unwanted(&self, subject: &str, budget: &mut Budget) -> bool {
        self.config.retention == Retention::Interest
            && self.consumers.matching(subject, budget).next().is_none()
            && !self.copied.as_ref().is_some_and(|filter| {
                budget.charge(filter.steps(subject));
                filter.matches(subject)
            })
    }

    /// The last sequence of a subject, which only the headers of a republished message need.
    pub(super) fn previous_for_republish(&self, subject: &str, budget: &mut Budget) -> Poll<u64> {
        if self.config.republish.is_none() {
            return Poll::Ready(0);
        }
        self.messages.last_of(subject, budget).map(Option::unwrap_or_default)
    }

    /// Stamps rise, unless the clock has gone back far.
    pub(super) fn stamp(&self, time: u64) -> u64 {
        let last = self.counters.last_time;
        if last > time + CLOCK_STEP_MAX { time } else { time.max(last + 1) }
    }

    /// Other headers and seconds to live, for a message that would go sooner than a marker does.
    pub fn with_longer_life(&self, headers: &[u8]) -> Option<(Vec<u8>, u64)> {
        let (seconds, mut raised) = (self.config.subject_delete_marker_ttl as u64 / SECOND, Vec::new());
        if seconds == 0
            || self.config.max_msgs_per_subject == 1
            || !(1..seconds).contains(&Asked::read(headers).life()?.1)
        {
            return None;
        }
        put_headers(
            &mut raised,
            &without_headers(headers, &["Nats-TTL:"]),
            format_args!("Nats-TTL: {seconds}"),
        );
        Some((raised, seconds))
    }

    pub(super) fn accept(
        &mut self,
        (stamp, previous): (u64, u64),
        message: Message<'_>,
        asked: &Asked<'_>,
        budget: &mut Budget,
    ) -> Outcome {
        let (Message { subject, mut headers, payload }, sequence) = (message, self.end());
        let (mut flags, mut ttl_seconds) =
            asked.life().filter(|_| self.config.allow_msg_ttl).unwrap_or_default();
        flags |= asked.kind();
        let raised = self.with_longer_life(headers);
        if let Some((raised, seconds)) = &raised {
            (headers, ttl_seconds) = (raised, *seconds);
        }
        let is_kept = self.store(stamp, Fresh { subject, headers, payload, flags, ttl_seconds }, budget);
        if let Some(id) = asked.id {
            self.counters.last_id = id.to_vec();
            if self.config.duplicate_window > 0 {
                self.duplicates.add(id, sequence, stamp);
            }
        }
        if is_kept && asked.rollup.is_some() && self.config.allow_rollup_hdrs {
            let filter = if asked.rolls_up(b"all") { Filter::default() } else { Filter::only(subject) };
            self.chore = Some(Chore::Purge(filter, 0..sequence, 0));
        }
        if self.config.allow_msg_schedules {
            self.end_schedule(headers);
        }
        Outcome::Stored(sequence, is_kept.then_some(previous))
    }

    /// Gives a message the next sequence. Returns whether it is kept.
    pub(super) fn store(&mut self, stamp: u64, message: Fresh<'_>, budget: &mut Budget) -> bool {
        (self.counters.last, self.counters.last_time, self.counters.last_id) =
            (self.end(), stamp, Vec::new());
        if self.is_unwanted(message.subject, budget) {
            return false;
        }
        let entry = self.messages.push(self.counters.last, stamp, message, budget);
        self.consumers.stored(entry, message.subject, budget);
        self.overfull_subject = Some(entry.subject).filter(|&subject| self.is_overfull(subject));
        true
    }

    /// What finds no room is not passed over: it is copied again later.
    pub(super) fn copy(
        &mut self,
        time: u64,
        origin: &str,
        (after, at): (Position, Position),
        message: Message<'_>,
        budget: &mut Budget,
    ) -> Poll<Outcome> {
        let (asked, is_mirror) = (Asked::read(message.headers), self.config.mirror.is_some());
        if self.counters.positions.get(origin).copied().unwrap_or_default() != after {
            return Poll::Ready(Outcome::Done);
        }
        if let Err(error) =
            SEALED.when(self.config.sealed).and(ready!(self.check_room(message, &asked, budget)))
        {
            return Poll::Ready(Outcome::Refused(error));
        }
        let previous = ready!(self.previous_for_republish(message.subject, budget));
        let is_known =
            if is_mirror { at.sequence < self.end() } else { self.duplicate_of(&asked, time).is_some() };
        let counts = self.config.allow_msg_counter;
        if counts && !is_known && asked.increment.and(counter::value_of(message.payload)).is_some() {
            let outcome = self.increment((self.stamp(time), previous), message, budget);
            if matches!(outcome, Outcome::Refused(_)) {
                return Poll::Ready(outcome);
            }
        }
        self.counters.positions.insert(origin.to_owned(), at);
        if is_known || counts {
            return Poll::Ready(Outcome::Done);
        }
        if is_mirror {
            self.counters.last = at.sequence - 1;
        }
        let stamp = if is_mirror { at.time } else { self.stamp(time) };
        Poll::Ready(self.accept((stamp, previous), message, &asked, budget))
    }
}

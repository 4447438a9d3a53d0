//! Applies consecutive publishes together. The result is the same as from applying them one at a time.

use super::ages::CLOCK_STEP_MAX;
use super::command::{Command, Message, Outcome, read_publish};
use super::publish::HeaderOptions;
use super::state::Machine;
use crate::base::budget::Budget;
use crate::config::stream::Retention;
use crate::index::duplicates::Duplicates;
use std::task::Poll;

/// The result of [`Machine::apply_publishes`].
#[derive(Debug, Default)]
pub struct Applied {
    /// The number of messages that got consecutive sequences.
    pub stored: usize,
    /// The outcome of the command after those, if it was applied without storing its message.
    pub exception: Option<Outcome>,
    /// The encoded length of the applied commands.
    pub bytes: usize,
    /// The next command has begun and must be resumed with [`Machine::apply`].
    pub is_pending: bool,
}

/// The most message ids that are looked up together.
const IDS_AHEAD_MAX: usize = 32;

/// A cursor over the publishes at the start of encoded commands.
#[derive(Clone)]
struct Publishes<'a> {
    /// The commands from the current one on.
    commands: &'a [u8],
    /// The current publish with its time, and the commands after it.
    current: Option<((u64, Message<'a>), &'a [u8])>,
    passed: usize,
    count_max: usize,
}

impl<'a> Publishes<'a> {
    fn new(commands: &'a [u8], count_max: usize) -> Publishes<'a> {
        Publishes { commands, current: read_publish(commands, ""), passed: 0, count_max }
    }

    #[inline]
    fn peek(&self) -> Option<(u64, Message<'a>)> {
        self.current.map(|(publish, _)| publish)
    }

    #[inline]
    fn advance(&mut self) {
        let Some(((_, message), rest)) = self.current else { return };
        self.commands = rest;
        self.passed += 1;
        self.current = if self.passed < self.count_max { read_publish(rest, message.subject) } else { None };
    }
}

/// The message's id, if it has one. `None` if another header needs a check or has an effect.
#[inline]
fn sole_id<'a>(message: Message<'a>, stream: &str) -> Option<Option<&'a [u8]>> {
    if message.headers.is_empty() {
        return Some(None);
    }
    let options = HeaderOptions::read(message.headers);
    let is_expected = options.expected_stream.is_none_or(|name| name == stream.as_bytes());
    let has_no_others = HeaderOptions { id: None, expected_stream: None, ..options }.is_empty();
    (is_expected && has_no_others && message.headers.len() <= u16::MAX.into()).then_some(options.id)
}

/// The ids of the next publishes, with their hashes. A large table of ids misses the CPU's cache at every
/// lookup, and the misses overlap only if the lookups follow each other closely.
#[derive(Default)]
struct IdsAhead<'a> {
    /// The next publish's id is last.
    ids: Vec<(&'a [u8], [u64; 2])>,
}

impl<'a> IdsAhead<'a> {
    /// Reads up to `count` publishes, for as long as each has an id and nothing else to check.
    fn read(&mut self, mut publishes: Publishes<'a>, count: usize, stream: &str, duplicates: &Duplicates) {
        while self.ids.len() < count
            && let Some(id) = publishes.peek().and_then(|(_, message)| sole_id(message, stream)?)
        {
            self.ids.push((id, duplicates.hash(id)));
            publishes.advance();
        }
        duplicates.prefetch(self.ids.iter().map(|&(_, hash)| hash));
        self.ids.reverse();
    }
}

impl Machine {
    /// Applies up to `count_max` publishes from the start of `commands`. It stops at any other command, after
    /// a message that is not stored, and when the budget is spent. It applies nothing in a stream that
    /// republishes or counts.
    pub fn apply_publishes(&mut self, commands: &[u8], count_max: usize, budget: &mut Budget) -> Applied {
        let mut applied = Applied::default();
        let has_begun = self.outcome.is_some() || self.cursor.is_some();
        if has_begun || self.config.republish.is_some() || self.config.allow_msg_counter {
            return applied;
        }
        let mut publishes = Publishes::new(commands, count_max);
        while !budget.is_spent()
            && let Some((time, message)) = publishes.peek()
            && !self.has_stepped_back(time)
        {
            if self.may_append(message) && self.append_publishes(&mut publishes, budget) {
                continue;
            }
            let Poll::Ready(outcome) = self.apply(time, &Command::Publish(message), budget) else {
                applied.is_pending = true;
                break;
            };
            budget.charge(2);
            publishes.advance();
            if !matches!(outcome, Outcome::Stored(..)) {
                applied.exception = Some(outcome);
                break;
            }
        }
        applied.stored = publishes.passed - usize::from(applied.exception.is_some());
        applied.bytes = commands.len() - publishes.commands.len();
        applied
    }

    /// Whether [`Machine::append_publishes`] may run, and the stream's limits leave room for `message`.
    fn may_append(&self, Message { subject, headers, payload }: Message<'_>) -> bool {
        let Machine { config, messages, .. } = self;
        let size = messages.size(subject, !headers.is_empty(), headers.len() + payload.len());
        config.max_msgs_per_subject < 0
            && messages.count < config.max_msgs as u64
            && messages.bytes + size <= config.max_bytes as u64
            && !(config.sealed || config.allow_msg_schedules || self.is_deleted)
            && self.cleanup.is_none()
    }

    /// Stores messages for as long as they pass every check, remove nothing and fit the open block of bodies.
    /// Returns whether it stored any.
    fn append_publishes(&mut self, publishes: &mut Publishes<'_>, budget: &mut Budget) -> bool {
        let Machine { config, messages, counters, duplicates, consumers, .. } = self;
        let before = publishes.passed;
        let (mut last_id, mut ahead) = (None, IdsAhead::default());
        messages.append(config.max_msgs as u64, config.max_bytes as u64, |tail| {
            while !budget.is_spent()
                && let Some((time, message @ Message { subject, headers, payload })) = publishes.peek()
                && counters.last_time <= time + CLOCK_STEP_MAX
                && headers.len() + payload.len() <= config.max_msg_size as usize
                && tail.has_room(subject, headers, payload)
            {
                // The look-ahead grows with the messages stored, so a duplicate wastes little of it.
                if last_id.is_some() && ahead.ids.is_empty() {
                    let count = IDS_AHEAD_MAX.min(publishes.passed - before);
                    ahead.read(publishes.clone(), count, &config.name, duplicates);
                }
                let read = || Some(sole_id(message, &config.name)?.map(|id| (id, duplicates.hash(id))));
                let Some((id, hash)) = ahead.ids.pop().map(Some).or_else(read).map(Option::unzip) else {
                    break;
                };
                let is_wanted =
                    config.retention != Retention::Interest || consumers.has_matching(subject, budget);
                if !is_wanted || hash.is_some_and(|hash| duplicates.contains(hash)) {
                    break;
                }
                counters.last += 1;
                counters.last_time = time.max(counters.last_time + 1);
                let entry = tail.push(counters.last, counters.last_time, subject, headers, payload);
                consumers.stored(entry, subject, budget);
                if let Some(hash) = hash.filter(|_| config.duplicate_window > 0) {
                    duplicates.add_new(hash, entry.sequence, entry.time);
                    budget.charge(2);
                }
                budget.charge(2 + (subject.len() + entry.bytes) / 256 + headers.len() / 32);
                last_id = id;
                publishes.advance();
            }
        });
        let has_stored = publishes.passed > before;
        if has_stored {
            counters.last_id = last_id.unwrap_or_default().to_vec();
        }
        has_stored
    }
}

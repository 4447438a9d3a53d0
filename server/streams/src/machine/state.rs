//! The state of a stream, its memory use and the `state` object of `STREAM.INFO`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use compact_str::CompactString;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::bookmarks::{STAGED, Staged};
use super::command::{Birth, CopierId, Outcome, Position};
use super::removed_records::RemovedRecords;
use crate::base::budget::Budget;
use crate::base::counter::{Counted, Totals};
use crate::base::filter::Filter;
use crate::base::json::{parse_stored, without_empty};
use crate::base::jumps::Jumps;
use crate::base::members::Replication;
use crate::base::time::Time;
use crate::config::stream::StreamConfig;
use crate::config::traits::Traits;
use crate::consumer::set::Consumers;
use crate::index::chunk::UNWRITTEN;
use crate::index::duplicates::Duplicates;
use crate::index::messages::Messages;
use crate::index::page::Entry;
use crate::index::pager::Load;
use crate::index::sequences::Sequences;
use crate::index::tally::Tally;

/// The limit on the lost sequences that a stream's info lists.
const LOST_SHOWN_MAX: usize = 1024;
/// An entry of [`Counters::positions`], with a name of the usual length.
const BOOKMARK_BYTES: usize = 160;

/// The persistent state that cannot be derived from the stored messages.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Counters {
    /// The number of log entries that were applied: the local index, not the Raft index.
    pub index: u64,
    /// The last assigned sequence.
    pub last: u64,
    /// The timestamp of that message, as Unix time in nanoseconds.
    pub last_time: u64,
    /// The `Nats-Msg-Id` of that message, or empty.
    pub last_id: Vec<u8>,
    /// The last sequence before the clock stepped, and the time after the step. See [`super::ages`].
    pub stepped: (u64, u64),
    /// The last message copied from each origin of a mirror or source. Keys that begin with a space are
    /// [bookmarks](super::bookmarks), in which the stream keeps other state of its own.
    pub positions: BTreeMap<String, Position>,
    /// Sequences whose entries or index could not be recovered.
    pub lost: Vec<Range<u64>>,
    /// The subject patterns that mirrors and sources copy. They count as interest.
    pub copied: Vec<String>,
}

/// A work queue's record of the mirrors and sources (*copiers*) that copy it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Handover {
    /// For each copier, the sequence below which its copies have had their effect on the queue.
    pub examined: BTreeMap<CopierId, u64>,
    /// Messages that stay only because a copier needs them.
    pub held: Sequences,
}

/// A stored message that is not a command of its own, such as a delete marker or a part of a batch.
#[derive(Debug)]
pub struct Derived {
    pub subject: String,
    pub headers: Vec<u8>,
    pub payload: Vec<u8>,
    /// The message's sequence and timestamp.
    pub at: (u64, u64),
    /// The previous sequence with the same subject, or 0.
    pub before: u64,
}

/// The progress of checking and storing an atomic batch, which may take several turns.
#[derive(Debug, Default)]
pub struct BatchProgress {
    /// Whether the last checked message of each subject is a schedule.
    pub schedules: BTreeMap<String, bool>,
    /// The offset of the next message to check in the encoded batch.
    pub checked_bytes: usize,
    /// Where the backward search for the current message's `Nats-Expected-Last-Subject-Sequence` continues.
    pub searched_to: Option<u64>,
    /// The number of checked messages per subject.
    pub subjects: BTreeMap<CompactString, u64>,
    /// The ids of the checked messages.
    pub ids: BTreeSet<Vec<u8>>,
    /// The number of checked messages that replace no older message. Only counted under `discard: new`.
    pub added: u64,
    /// The size of all checked messages. Only counted under `discard: new`.
    pub added_bytes: u64,
    /// The counter totals after the checked messages.
    pub totals: Totals,
    /// In a counter stream, what to store for each checked message.
    pub counted: Vec<Counted>,
    /// The offset of the next message to store in the encoded batch.
    pub stored_bytes: usize,
    /// The number of messages stored so far.
    pub stored: usize,
}

/// Removals that a command has started. They must finish before the next command is applied.
#[derive(Debug)]
pub enum Cleanup {
    /// Removes the matching messages in `range`, except for the last `keep`.
    Purge { filter: Filter, range: Range<u64>, keep: u64 },
    /// Removes all messages below `end`. Each consumer is notified once instead of per message;
    /// `next_consumer` is the key of the next one to notify.
    Clear { end: u64, next_consumer: usize },
    /// Enforces a lowered `max_msgs_per_subject` on the subjects from this number on.
    LimitSubjects { next_subject: u32 },
    /// Removes the messages and ids that have expired at this Unix time. `max_age` applies below `end`.
    /// With a `portion`, the expiry ends when it has removed so many more records of one task.
    Expire { time: u64, end: u64, portion: Option<usize> },
}

/// Messages removed behind an export's cursor, other than from the front of the stream.
#[derive(Debug, Default)]
pub struct Removals {
    /// The export's cursor, or 0 if no export is running.
    pub below: u64,
    pub sequences: Sequences,
}

#[derive(Debug)]
pub struct Machine {
    pub birth: Birth,
    pub config: StreamConfig,
    /// `config` as JSON.
    pub config_text: String,
    pub traits: Traits,
    pub counters: Counters,
    /// The value of [`Counters::index`] that a checkpoint last saved.
    pub saved_index: u64,
    pub handover: Handover,
    pub replication: Replication,
    pub messages: Messages,
    pub duplicates: Duplicates,
    pub consumers: Consumers,
    pub is_deleted: bool,
    /// A backup is being restored. Only imports change the stream, and nothing reads it.
    pub is_restoring: bool,
    /// Set if the clock has jumped.
    pub jumps: Option<Box<Jumps>>,
    /// A jump of the clock was taken back, so timers that include it are late. The caller resets this.
    pub has_undone_jump: bool,
    pub removals: Removals,
    /// An index page is lost. Commands could have different results without it, so none may be applied.
    pub is_broken: bool,
    /// The derived messages that the last call of [`Machine::apply`] stored, if the stream republishes.
    pub derived: Vec<Derived>,
    /// The records and jobs of tasks are among those. The caller of [`Machine::apply`] sets this.
    pub wants_task_events: bool,
    /// The totals of the counters that the current log entry adds to.
    pub(super) totals: Totals,
    pub(super) batch: Option<Box<BatchProgress>>,
    /// The outcome of the current command, once it is known.
    pub(super) outcome: Option<Outcome>,
    /// The removals that the current command has yet to finish.
    pub(super) cleanup: Option<Cleanup>,
    /// Where the current command continues after it has returned `Pending`. The unit depends on the command.
    pub(super) cursor: Option<u64>,
    /// The records that the current `Command::TaskRecords` has stored, once it has passed its check.
    pub(super) task_step: Option<usize>,
    /// Some records of a task are removed, and the others are about to be.
    pub(super) is_removing_task: bool,
    /// The number of the link that this command has added.
    pub(super) added_link: Option<u64>,
    /// The record `submitted` of an unfinished task may have been removed. The leader clears this.
    pub has_removed_open_task: bool,
    /// Set while this node runs the ledger of the stream's tasks.
    pub removed_records: Option<Box<RemovedRecords>>,
    /// The subject of the message just stored, if it now exceeds its limit.
    pub(super) overfull_subject: Option<u32>,
    /// [`Counters::copied`] as a filter, unless it is empty.
    pub(super) copied: Option<Filter>,
    /// All remaining messages below this sequence are exempt from `max_age`.
    pub(super) max_age_cursor: u64,
}

impl Machine {
    pub fn new(birth: Birth, config_text: &str, chunk_bytes: usize) -> Machine {
        let config: StreamConfig = parse_stored(config_text).expect("the JSON is a serialized configuration");
        let mut messages = Messages::new(config.storage, birth.seed, chunk_bytes);
        messages.set_subject_limit(config.max_msgs_per_subject);
        Machine {
            counters: Counters { last: config.first_seq.saturating_sub(1), ..Counters::default() },
            messages,
            duplicates: Duplicates::new(birth.seed),
            consumers: Consumers::default(),
            config_text: config_text.to_owned(),
            traits: Traits::of(&config.name),
            is_deleted: false,
            is_restoring: config.is_restoring(),
            removals: Removals::default(),
            is_broken: false,
            derived: Vec::new(),
            wants_task_events: false,
            totals: Totals::new(),
            batch: None,
            outcome: None,
            cleanup: None,
            cursor: None,
            task_step: None,
            is_removing_task: false,
            added_link: None,
            has_removed_open_task: false,
            removed_records: None,
            overfull_subject: None,
            copied: None,
            max_age_cursor: 0,
            jumps: None,
            has_undone_jump: false,
            handover: Handover::default(),
            saved_index: 0,
            replication: Replication::default(),
            birth,
            config,
        }
    }

    /// Makes a new stream durable. A replicated stream is kept on disk even with memory storage.
    pub fn on_disk(mut self) -> Machine {
        self.messages.chunks.is_durable = true;
        self
    }

    pub fn set_counters(&mut self, counters: Counters) {
        let patterns = counters.copied.iter().map(String::as_str);
        self.copied = (!counters.copied.is_empty()).then(|| Filter::new(patterns));
        self.counters = counters;
        self.load_jumps(None);
    }

    /// Marks the messages of a chunk as lost, because its index page cannot be read. Returns the text to log.
    pub fn lose(&mut self, page: Load, index_file: impl std::fmt::Display) -> String {
        self.counters.lost.push(self.messages.lose(page));
        self.is_broken = true;
        self.cleanup = None;
        self.batch = None;
        self.consumers.change_all(|consumer| consumer.backlog.tally = Tally::EMPTY);
        format!(
            "stream {:?} has lost messages: neither {index_file} nor its segment can be read",
            self.config.name
        )
    }

    /// Whether a purge is removing messages without notifying the consumers of each one.
    pub fn is_clearing(&self) -> bool {
        matches!(self.cleanup, Some(Cleanup::Clear { .. }))
    }

    /// Whether an atomic batch is partly stored. Nothing may read the stream until the batch is complete.
    pub fn is_storing_batch(&self) -> bool {
        self.batch.as_ref().is_some_and(|batch| batch.stored > 0)
    }

    /// Like [`Machine::end`], but excludes a partly stored batch.
    pub fn visible_end(&self) -> u64 {
        self.end() - self.batch.as_ref().map_or(0, |batch| batch.stored as u64)
    }

    /// The sequence of the next message.
    pub fn end(&self) -> u64 {
        self.counters.last + 1
    }

    /// The sequence of the first message, or [`Machine::end`] if the stream is empty.
    pub fn first(&self) -> u64 {
        self.messages.first().map_or(self.end(), |(sequence, _)| sequence)
    }

    /// The memory that cache eviction cannot free.
    pub fn held_bytes(&self) -> usize {
        self.resident_bytes() + self.messages.chunks.weight[UNWRITTEN]
    }

    /// The memory that neither cache eviction nor a checkpoint can free.
    pub fn resident_bytes(&self) -> usize {
        16 * self.config_text.len()
            + self.messages.resident_bytes()
            + self.counters.positions.len() * BOOKMARK_BYTES
            + self.duplicates.bytes()
            + self.handover.held.heap_bytes()
            + self.consumers.bytes
    }

    pub(super) fn remove(&mut self, entry: Entry, budget: &mut Budget) {
        if entry.sequence < self.removals.below && entry.sequence > self.first() {
            self.removals.sequences.insert(entry.sequence);
        }
        if let Some(removed) = &mut self.removed_records {
            removed.add(self.messages.subject(entry), entry.sequence, self.task_step.is_some());
        }
        self.consumers.removing(entry, &self.messages, budget);
        self.messages.remove(entry, budget);
        self.handover.held.remove(entry.sequence);
    }

    /// Stops reporting the sequences in `removed` as lost. Returns whether any of them was lost.
    pub(super) fn remove_from_lost(&mut self, removed: &Range<u64>) -> bool {
        let parts = |lost: &Range<u64>| {
            [lost.start..lost.end.min(removed.start), lost.start.max(removed.end)..lost.end]
        };
        let remaining: Vec<Range<u64>> =
            self.counters.lost.iter().flat_map(parts).filter(|part| !part.is_empty()).collect();
        std::mem::replace(&mut self.counters.lost, remaining) != self.counters.lost
    }

    /// The number of messages that are lost or unreadable.
    pub fn lost(&self) -> u64 {
        self.messages.unreadable.count()
            + self.counters.lost.iter().map(|range| range.end - range.start).sum::<u64>()
    }

    /// The bookmark [`STAGED`], unless the stream has stored a message since.
    pub fn untouched_copy(&self) -> Option<Staged> {
        STAGED.get(&self.counters.positions).filter(|mark| mark.last == self.counters.last)
    }

    /// The `state` object of the stream's info.
    pub fn state(&self) -> Value {
        let Machine { messages, counters, .. } = self;
        let mut state = json!({
            "messages": messages.count, "bytes": messages.bytes,
            "first_seq": if counters.last == 0 && self.config.first_seq != 1 { 0 } else { self.first() },
            "first_ts": Time(messages.first().map_or(0, |(_, time)| time)),
            "last_seq": counters.last, "last_ts": Time(counters.last_time),
            "num_subjects": messages.subject_count(),
            "num_deleted": self.end() - self.first() - messages.count,
            "consumer_count": self.consumers.all.len() - self.consumers.direct,
        });
        if self.lost() > 0 {
            let lost: Vec<u64> = counters
                .lost
                .iter()
                .cloned()
                .flatten()
                .chain(messages.unreadable.iter())
                .take(LOST_SHOWN_MAX)
                .collect();
            let bytes = messages.unreadable_bytes;
            state["lost"] = json!({ "msgs": lost, "bytes": bytes });
        }
        without_empty(state, "messages bytes first_seq last_seq consumer_count")
    }

    /// Asserts that every total is correct. `entries` are the index entries of all live messages, if they are
    /// available.
    pub fn check(&self, entries: Option<&[Entry]>) {
        self.messages.chunks.check();
        let ages = self.ages();
        if let Some(entries) = entries {
            self.messages.check(entries, |entry| ages.deadline(entry));
        }
        for (_, consumer) in &self.consumers.all {
            if let Some(entries) = entries {
                consumer.check(&self.messages, entries);
            }
            assert!(
                consumer.progress.delivered.stream_seq < self.end().max(consumer.definition.start),
                "no consumer is ahead of its stream"
            );
        }
        assert_eq!(
            self.consumers.bytes,
            self.consumers.all.iter().map(|(_, consumer)| consumer.bytes()).sum::<usize>()
        );
    }
}

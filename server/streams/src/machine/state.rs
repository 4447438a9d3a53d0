//! All that a stream is, and how it is shown.

use super::command::{Birth, CopierId, Outcome, Position};
use crate::base::budget::Budget;
use crate::base::counter::{Counted, Totals};
use crate::base::filter::Filter;
use crate::base::json::without_empty;
use crate::base::members::Replication;
use crate::base::time::Time;
use crate::config::stream::StreamConfig;
use crate::consumer::set::Consumers;
use crate::index::duplicates::Duplicates;
use crate::index::messages::Messages;
use crate::index::page::Entry;
use crate::index::pager::Load;
use crate::index::sequences::Sequences;
use crate::index::tally::Tally;
use compact_str::CompactString;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

const LOST_SHOWN_MAX: usize = 1024;
/// The bookmark whose sequence counts the secure erases of a replicated stream.
pub(super) const ERASURES: &str = " erasures";

/// What does not follow from the messages that are there.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Counters {
    /// Entries of the log that were applied.
    pub index: u64,
    pub last: u64,
    pub last_time: u64,
    pub last_id: Vec<u8>,
    /// The last sequence before the clock stepped, and the time after the step. See [`super::ages`].
    pub stepped: (u64, u64),
    /// What was last copied from each origin. Keys that begin with a space are the stream's own bookmarks.
    pub positions: BTreeMap<String, Position>,
    /// Sequences whose entries or index could not be recovered.
    pub lost: Vec<Range<u64>>,
    /// The subject patterns that mirrors and sources copy. They count as interest.
    pub copied: Vec<String>,
}

/// What a work queue remembers about the streams that copy it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Handover {
    /// For each copier: below this sequence, its copies have had their effect on the queue.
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
    /// Its sequence and stamp, and the previous sequence of its subject.
    pub at: (u64, u64),
    pub before: u64,
}

/// How far an atomic batch is checked and stored.
#[derive(Debug, Default)]
pub struct BatchProgress {
    /// Whether the last checked message of each subject is a schedule.
    pub schedules: BTreeMap<String, bool>,
    pub checked_bytes: usize,
    pub searched_to: Option<u64>,
    /// What the checked messages add to the stream.
    pub subjects: BTreeMap<CompactString, u64>,
    pub ids: BTreeSet<Vec<u8>>,
    pub added: u64,
    pub added_bytes: u64,
    pub totals: Totals,
    pub counted: Vec<Counted>,
    pub stored_bytes: usize,
    pub stored: usize,
}

/// What a command leaves to be done before the next is applied.
#[derive(Debug)]
pub enum Chore {
    /// All that match in the range, but for the last so many.
    Purge(Filter, Range<u64>, u64),
    /// All below that sequence. Consumers from that one on are yet to be told, once and not of each message.
    Clear(u64, usize),
    /// Subjects from that number on may have too many messages.
    Thin(u32),
    Expire(u64),
}

/// Messages removed behind an export's cursor, other than from the front of the stream.
#[derive(Debug, Default)]
pub struct Removals {
    pub below: u64,
    pub sequences: Sequences,
}

#[derive(Debug)]
pub struct Machine {
    pub birth: Birth,
    pub config: StreamConfig,
    /// The same as JSON.
    pub config_text: String,
    pub counters: Counters,
    /// The value of [`Counters::index`] that a checkpoint last saved.
    pub saved_index: u64,
    pub handover: Handover,
    pub replication: Replication,
    pub messages: Messages,
    pub duplicates: Duplicates,
    pub consumers: Consumers,
    pub is_deleted: bool,
    /// Only imports change the stream, and nothing reads it.
    pub is_restoring: bool,
    pub removals: Removals,
    /// An index page is lost. Commands could have different results without it, so none may be applied.
    pub is_broken: bool,
    /// Those that the last call of `apply` has stored, if they are to be republished.
    pub derived: Vec<Derived>,
    /// The counters that the current entry adds to.
    pub(super) totals: Totals,
    pub(super) batch: Option<Box<BatchProgress>>,
    /// Of the command that is being applied: its outcome once that is known, and what is left to do.
    pub(super) outcome: Option<Outcome>,
    pub(super) chore: Option<Chore>,
    pub(super) cursor: Option<u64>,
    /// The subject of the message just stored, if it now exceeds its limit.
    pub(super) overfull_subject: Option<u32>,
    /// [`Counters::copied`] as a filter, unless it is empty.
    pub(super) copied: Option<Filter>,
    /// All messages below are ageless.
    pub(super) aged_to: u64,
}

impl Machine {
    pub fn new(birth: Birth, config_text: &str, chunk_bytes: usize) -> Machine {
        let config: StreamConfig = serde_json::from_str(config_text).expect("it was written from one");
        let mut messages = Messages::new(config.storage, birth.seed, chunk_bytes);
        messages.set_subject_limit(config.max_msgs_per_subject);
        Machine {
            counters: Counters { last: config.first_seq.saturating_sub(1), ..Counters::default() },
            messages,
            duplicates: Duplicates::new(birth.seed),
            consumers: Consumers::default(),
            config_text: config_text.to_owned(),
            is_deleted: false,
            is_restoring: config.is_restoring(),
            removals: Removals::default(),
            is_broken: false,
            derived: Vec::new(),
            totals: Totals::new(),
            batch: None,
            outcome: None,
            chore: None,
            cursor: None,
            overfull_subject: None,
            copied: None,
            aged_to: 0,
            handover: Handover::default(),
            saved_index: 0,
            replication: Replication::default(),
            birth,
            config,
        }
    }

    /// Keeps a new machine on disk, as a replicated stream is even with memory storage.
    pub fn on_disk(mut self) -> Machine {
        self.messages.chunks.is_durable = true;
        self
    }

    pub fn set_counters(&mut self, counters: Counters) {
        let patterns = counters.copied.iter().map(String::as_str);
        self.copied = (!counters.copied.is_empty()).then(|| Filter::new(patterns));
        self.counters = counters;
    }

    /// Gives up a chunk whose page cannot be read. Returns the message for the operator.
    pub fn lose(&mut self, page: Load, index_file: impl std::fmt::Display) -> String {
        self.counters.lost.push(self.messages.lose(page));
        (self.is_broken, self.chore, self.batch) = (true, None, None);
        self.consumers.change_all(|consumer| consumer.backlog.tally = Tally::EMPTY);
        format!(
            "stream {:?} has lost messages: neither {index_file} nor its segment can be read",
            self.config.name
        )
    }

    /// Whether a purge is removing messages without telling the consumers about each.
    pub fn is_clearing(&self) -> bool {
        matches!(self.chore, Some(Chore::Clear(..)))
    }

    /// Whether a part of an atomic batch is stored. Nothing may read the stream then.
    pub fn is_storing_batch(&self) -> bool {
        self.batch.as_ref().is_some_and(|batch| batch.stored > 0)
    }

    /// Like [`Machine::end`], without that part.
    pub fn visible_end(&self) -> u64 {
        self.end() - self.batch.as_ref().map_or(0, |batch| batch.stored as u64)
    }

    /// The sequence of the next message.
    pub fn end(&self) -> u64 {
        self.counters.last + 1
    }

    /// That of the first; the next, if there is none.
    pub fn first(&self) -> u64 {
        self.messages.first().map_or(self.end(), |(sequence, _)| sequence)
    }

    /// Memory that eviction does not free.
    pub fn held_bytes(&self) -> usize {
        self.resident_bytes() + self.messages.chunks.weight[1]
    }

    /// Memory that a checkpoint does not free either.
    pub fn resident_bytes(&self) -> usize {
        16 * self.config_text.len()
            + self.messages.resident_bytes()
            + self.duplicates.bytes()
            + self.handover.held.heap_bytes()
            + self.consumers.bytes
    }

    pub(super) fn remove(&mut self, entry: Entry, budget: &mut Budget) {
        if entry.sequence < self.removals.below && entry.sequence > self.first() {
            self.removals.sequences.insert(entry.sequence);
        }
        self.consumers.removing(entry, &self.messages, budget);
        self.messages.remove(entry, budget);
        self.handover.held.remove(entry.sequence);
    }

    /// Takes a sequence out of those that are reported as lost. Returns whether it was one.
    pub(super) fn write_off(&mut self, gone: &Range<u64>) -> bool {
        let parts =
            |lost: &Range<u64>| [lost.start..lost.end.min(gone.start), lost.start.max(gone.end)..lost.end];
        let left: Vec<Range<u64>> =
            self.counters.lost.iter().flat_map(parts).filter(|part| !part.is_empty()).collect();
        std::mem::replace(&mut self.counters.lost, left) != self.counters.lost
    }

    pub fn lost(&self) -> u64 {
        self.messages.unreadable.count()
            + self.counters.lost.iter().map(|range| range.end - range.start).sum::<u64>()
    }

    /// `state` of a stream's info.
    pub fn state(&self) -> Value {
        let (messages, counters) = (&self.messages, &self.counters);
        let mut state = json!({
            "messages": messages.count, "bytes": messages.bytes,
            "first_seq": if counters.last == 0 && self.config.first_seq != 1 { 0 } else { self.first() },
            "first_ts": Time(messages.first().map_or(0, |(_, time)| time)),
            "last_seq": counters.last, "last_ts": Time(counters.last_time),
            "num_subjects": messages.subjects.count(),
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

    /// Recomputes every total. `entries` are those of all live messages, if they are available.
    pub fn check(&self, entries: Option<&[Entry]>) {
        self.messages.chunks.check();
        let ages = self.ages();
        entries.inspect(|entries| self.messages.check(entries, |entry| ages.deadline(entry)));
        for (_, consumer) in &self.consumers.all {
            entries.inspect(|entries| consumer.check(&self.messages, entries));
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

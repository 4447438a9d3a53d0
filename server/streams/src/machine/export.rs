//! Exports the snapshot records of a stream while it keeps changing, for backups and replica catch-up.
//!
//! The exporter follows the messages with a cursor and reports removals behind the cursor. Once it has caught
//! up, the stream pauses between two log entries while the counters and consumers are exported. The snapshot
//! shows the stream at that moment.

use super::bookmarks::EXAMINED;
use super::command::Message;
use super::snapshot::{ITEMS_MAX, Record};
use super::state::{Counters, Machine, Removals};
use crate::base::budget::Budget;
use crate::base::frame::append;
use crate::consumer::progress::{Progress, Standing, Update};
use crate::index::messages::ReadError;
use crate::index::page::{Entry, HAS_HEADERS};
use std::task::{Poll, ready};

/// A round exports the messages that existed when it began. After this many rounds the stream may grow at
/// only half the speed of a backup, so that the backup ends.
const UNTHROTTLED_ROUNDS: u32 = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Begin,
    /// Messages are exported while the stream keeps changing.
    Following,
    /// The stream starts no new entry, and the remaining messages and ids are exported.
    CaughtUp,
    /// The definition of the consumer with this key is next.
    Consumer(usize),
    /// The progress of the consumer with this key is next, from this sequence on.
    Progress(usize, u64),
    Done,
}

#[derive(Debug)]
pub struct Exporter {
    phase: Phase,
    /// The sequence of the next message to export.
    cursor: u64,
    /// The sequence of the next message id to export.
    id_cursor: u64,
    /// The sequence in the last [`Record::Trim`].
    trimmed: u64,
    /// The number of completed rounds, up to [`UNTHROTTLED_ROUNDS`].
    rounds: u32,
    /// The sequences of the current round.
    round: std::ops::Range<u64>,
    /// The export is for a replica. It never throttles the stream, and waits for a message that may become
    /// readable instead of recording it as unreadable.
    is_for_replica: bool,
}

impl Exporter {
    /// Exports the messages and ids from sequence `from` on. A machine has one exporter at a time; reset
    /// [`Machine::removals`] when dropping it.
    pub fn new(machine: &mut Machine, from: u64) -> Exporter {
        machine.removals = Removals { below: from, ..Removals::default() };
        let round = from..machine.end();
        Exporter {
            phase: Phase::Begin,
            cursor: from,
            id_cursor: from,
            trimmed: 0,
            rounds: 0,
            round,
            is_for_replica: false,
        }
    }

    /// Like [`Exporter::new`], for a replica that already has the messages below `from` and the ids below
    /// `id_cursor`.
    pub fn for_replica(machine: &mut Machine, from: u64, id_cursor: u64) -> Exporter {
        Exporter { id_cursor, is_for_replica: true, ..Exporter::new(machine, from) }
    }

    pub fn is_done(&self) -> bool {
        self.phase == Phase::Done
    }

    /// Whether the machine must not start another entry.
    pub fn pauses(&self, machine: &Machine) -> bool {
        let end_max = self.round.end + (self.cursor - self.round.start) / 2;
        let has_caught_up = !matches!(self.phase, Phase::Begin | Phase::Following);
        let is_throttled = self.rounds == UNTHROTTLED_ROUNDS && machine.end() > end_max;
        has_caught_up || is_throttled && !self.is_for_replica
    }

    /// Appends at most one record. Returns `Pending` while it waits for budget, for the disk, or for the
    /// machine to finish the current log entry (`is_applying`).
    pub fn step(
        &mut self,
        machine: &mut Machine,
        is_applying: bool,
        out: &mut Vec<u8>,
        budget: &mut Budget,
    ) -> Poll<()> {
        ready!(budget.take(1));
        let before = out.len();
        match self.phase {
            Phase::Begin => {
                append(&Record::Begin { name: &machine.config.name, birth: machine.birth.clone() }, out);
                self.phase = Phase::Following;
            }
            Phase::Following | Phase::CaughtUp => ready!(self.follow(machine, is_applying, out)),
            Phase::Consumer(key) if key >= machine.consumers.all.capacity() => {
                append(&Record::End, out);
                self.phase = Phase::Done;
            }
            Phase::Consumer(key) => {
                match machine.consumers.all.get(key).filter(|consumer| consumer.is_logged) {
                    Some(consumer) => {
                        append(&Record::Consumer(consumer.definition.clone()), out);
                        self.phase = Phase::Progress(key, 0);
                    }
                    None => self.phase = Phase::Consumer(key + 1),
                }
            }
            Phase::Progress(key, from) => {
                let consumer = &machine.consumers.all[key];
                let update = progress_from(consumer.committed(), from);
                self.phase = match update.standings.get(ITEMS_MAX - 1) {
                    Some(&(last, _)) => Phase::Progress(key, last + 1),
                    None => Phase::Consumer(key + 1),
                };
                budget.charge(2 * update.standings.len());
                append(&Record::Progress(&consumer.config.name, update), out);
            }
            Phase::Done => {}
        }
        budget.charge_bytes(out.len() - before);
        Poll::Ready(())
    }

    /// Appends the next removal, batch of ids or message. When none is left, appends the stream's state.
    fn follow(&mut self, machine: &mut Machine, is_applying: bool, out: &mut Vec<u8>) -> Poll<()> {
        let first = machine.first().min(self.cursor);
        if first > self.trimmed {
            self.trimmed = first;
            append(&Record::Trim(first), out);
        } else if let Some(sequence) = machine.removals.sequences.at_least(0) {
            machine.removals.sequences.remove(sequence);
            append(&Record::Remove(sequence), out);
        } else if self.id_cursor + ITEMS_MAX as u64 <= self.cursor {
            self.put_ids(machine, out);
        } else if let Some(entry) = ready!(machine.messages.at_least(self.cursor)) {
            ready!(put_message(machine, entry, self.is_for_replica, out));
            self.advance(machine, entry.sequence + 1);
        } else if self.cursor < machine.end() {
            self.advance(machine, machine.end());
        } else if self.phase == Phase::Following {
            self.phase = Phase::CaughtUp;
        } else if is_applying {
            return Poll::Pending;
        } else if self.id_cursor < self.cursor {
            self.put_ids(machine, out);
        } else {
            let config = &machine.config_text;
            let mut counters = Counters { index: 0, ..machine.counters.clone() };
            if let Some(&sequence) = machine.handover.examined.values().min().filter(|_| !self.is_for_replica)
            {
                EXAMINED.set(&mut counters.positions, sequence.min(machine.end()));
            }
            let messages = machine.messages.count;
            let ids = machine.duplicates.count;
            append(&Record::State { config, counters, messages, ids }, out);
            self.phase = Phase::Consumer(0);
        }
        Poll::Ready(())
    }

    fn advance(&mut self, machine: &mut Machine, cursor: u64) {
        self.cursor = cursor;
        machine.removals.below = cursor;
        if cursor >= self.round.end && self.rounds < UNTHROTTLED_ROUNDS {
            self.rounds += 1;
            self.round = cursor..machine.end();
        }
    }

    fn put_ids(&mut self, machine: &Machine, out: &mut Vec<u8>) {
        let from = std::mem::replace(&mut self.id_cursor, self.cursor);
        let mut ids = Vec::new();
        for (count, record @ [_, _, sequence, _]) in machine.duplicates.since(from).enumerate() {
            if count == ITEMS_MAX || sequence >= self.cursor {
                self.id_cursor = sequence.clamp(from + 1, self.cursor);
                break;
            }
            ids.extend_from_slice(record.map(u64::to_le_bytes).as_flattened());
        }
        if !ids.is_empty() {
            append(&Record::Ids(ids[..].into()), out);
        }
    }
}

fn put_message(machine: &mut Machine, entry: Entry, retries_reads: bool, out: &mut Vec<u8>) -> Poll<()> {
    let Entry { sequence, time, flags, ttl_seconds, .. } = entry;
    let record = match machine.messages.read(sequence, true) {
        Ok(stored) => {
            let (headers, payload) = stored.parts();
            let message = Message { subject: stored.subject, headers, payload };
            Record::Message { sequence, time, flags: flags & !HAS_HEADERS, ttl_seconds, message }
        }
        Err(ReadError::Cold) => return Poll::Pending,
        Err(ReadError::Failing) if retries_reads => return Poll::Pending,
        Err(ReadError::Failing | ReadError::Lost | ReadError::Absent) => Record::Unreadable(sequence),
    };
    append(&record, out);
    Poll::Ready(())
}

/// The states of up to [`ITEMS_MAX`] open messages, from sequence `from` on.
fn progress_from(progress: &Progress, from: u64) -> Update {
    let next = |from: u64| {
        let pending = progress
            .pending
            .iter_from(from)
            .next()
            .map(|(sequence, &pending)| (sequence, Standing::Pending(pending)));
        let exhausted = progress.exhausted.at_least(from).map(|sequence| (sequence, Standing::Exhausted));
        pending.into_iter().chain(exhausted).min_by_key(|&(sequence, _)| sequence)
    };
    let standings = std::iter::successors(next(from), |&(last, _)| next(last + 1)).take(ITEMS_MAX).collect();
    Update { delivered: progress.delivered, floor: progress.floor, standings }
}

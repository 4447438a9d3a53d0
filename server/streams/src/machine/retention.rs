//! Removes messages for purges, stream limits, `max_age` and TTLs. This work may span several turns.

use std::task::{Poll, ready};

use super::bookmarks::{EXPIRY_END, OWN_EXPIRY};
use super::command::Outcome;
use super::state::{Cleanup, Derived, Machine};
use super::task_records::LINKS_PORTION;
use crate::base::budget::Budget;
use crate::base::scheduler::earliest;
use crate::base::time::{SECOND, duration_text};
use crate::config::stream::Discard;
use crate::index::messages::NewMessage;
use crate::index::page::{Entry, IS_AGELESS, IS_MARKER};

/// Message ids outside the duplicate window only use memory, so their removal waits this long and handles
/// many at once.
const IDS_GRACE_NANOS: u64 = 10 * SECOND;

impl Machine {
    /// Finishes the removals that the current command has started, and enforces the stream's limits.
    pub(super) fn run_cleanup(&mut self, budget: &mut Budget) -> Poll<()> {
        if let Some(subject) = self.overfull_subject {
            ready!(self.remove_oldest(subject, budget));
            self.overfull_subject = None;
        }
        // The stream's limits are enforced before a rollup, and before a lowered limit per subject.
        if matches!(self.cleanup, Some(Cleanup::Purge { .. } | Cleanup::LimitSubjects { .. })) {
            ready!(self.trim(budget));
        }
        if let Some(mut cleanup) = self.cleanup.take()
            && self.continue_cleanup(&mut cleanup, budget).is_pending()
        {
            self.cleanup = Some(cleanup);
            return Poll::Pending;
        }
        self.trim(budget)
    }

    /// Removes the oldest messages while the stream exceeds `max_msgs` or `max_bytes`.
    fn trim(&mut self, budget: &mut Budget) -> Poll<()> {
        let count_max = self.config.max_msgs as u64;
        let bytes_max = self.config.max_bytes as u64;
        while self.config.discard == Discard::Old
            && (self.messages.count > count_max || self.messages.bytes > bytes_max)
            && !self.is_restoring
            && !self.replication.is_partial()
        {
            ready!(budget.take(1));
            let oldest = ready!(self.messages.at_least(0)).expect("a stream over its limit has messages");
            if self.is_task_job(oldest) {
                break;
            }
            self.remove(oldest, budget);
        }
        Poll::Ready(())
    }

    fn continue_cleanup(&mut self, cleanup: &mut Cleanup, budget: &mut Budget) -> Poll<()> {
        match cleanup {
            Cleanup::Purge { filter, range, keep } => {
                // Without a filter, whole chunks are kept without their pages.
                while filter.is_all()
                    && let Some((key, chunk)) = self.messages.chunks.at_most(range.end.saturating_sub(1))
                    && chunk.summary.end <= range.end
                    && let Some(left) = keep.checked_sub(chunk.summary.live_rows.into())
                {
                    ready!(budget.take(2));
                    *keep = left;
                    range.end = key;
                }
                while *keep > 0 && ready!(self.messages.next_back(filter, range, budget)).is_some() {
                    *keep -= 1;
                    ready!(budget.take(1));
                }
                while let Some(entry) = ready!(self.messages.next(filter, range, budget)) {
                    range.start = entry.sequence;
                    if !ready!(self.remove_dependent_record(entry, budget)) {
                        self.remove(entry, budget);
                        range.start += 1;
                    }
                    self.count_purged(1);
                }
            }
            Cleanup::Clear { end, next_consumer } => return self.clear(*end, next_consumer, budget),
            Cleanup::LimitSubjects { next_subject } => {
                while *next_subject < self.messages.subjects.numbers() {
                    ready!(budget.take(1));
                    if self.is_overfull(*next_subject) {
                        ready!(self.remove_oldest(*next_subject, budget));
                    } else {
                        *next_subject += 1;
                    }
                }
            }
            Cleanup::Expire { time, end, portion } => return self.expire(*time, *end, portion, budget),
        }
        Poll::Ready(())
    }

    /// Removes all messages below `end`. `key` is the next consumer to notify.
    fn clear(&mut self, end: u64, key: &mut usize, budget: &mut Budget) -> Poll<()> {
        while *key < self.consumers.all.capacity() {
            if self.consumers.all.contains(*key) {
                ready!(self.consumers.change(*key, |consumer| consumer.forget_below(end, budget)));
            }
            *key += 1;
        }
        while let Some(sequence) = self.handover.held.at_least(0).filter(|&sequence| sequence < end) {
            ready!(budget.take(1));
            self.handover.held.remove(sequence);
        }
        if self.messages.span().end <= end {
            self.count_purged(self.messages.count);
            return self.messages.purge(budget);
        }
        while self.first() < end {
            ready!(budget.take(1));
            let Some(entry) = ready!(self.messages.at_least(0)) else { break };
            self.messages.remove(entry, budget);
            self.count_purged(1);
        }
        Poll::Ready(())
    }

    fn count_purged(&mut self, removed: u64) {
        if let Some(Outcome::Purged(count)) = &mut self.outcome {
            *count += removed;
        }
    }

    /// Whether a subject has more than `max_msgs_per_subject` messages.
    pub(super) fn is_overfull(&self, subject: u32) -> bool {
        self.messages.occurrences(subject).count() > self.config.max_msgs_per_subject as u64
    }

    fn remove_oldest(&mut self, subject: u32, budget: &mut Budget) -> Poll<()> {
        let oldest = ready!(self.messages.first_of(subject, budget));
        self.remove(oldest.expect("the subject has messages"), budget);
        Poll::Ready(())
    }

    /// Whether the leader removes old messages itself, as that of the output of tasks does.
    pub fn has_own_expiry(&self) -> bool {
        OWN_EXPIRY.get(&self.counters.positions).is_some() && self.config.holds_task_output()
    }

    fn applies_max_age(&self) -> bool {
        self.config.max_age > 0 && !self.has_own_expiry()
    }

    /// The next message that `max_age` reaches, with its due time. An exempt message is due at once, so that
    /// the caller skips it.
    fn next_by_age(&self) -> Poll<Option<(u64, Entry)>> {
        let next =
            if self.applies_max_age() { ready!(self.messages.at_least(self.max_age_cursor)) } else { None };
        Poll::Ready(next.map(|entry| {
            let is_ageless = entry.flags & IS_AGELESS != 0;
            let due = if is_ageless {
                0
            } else {
                self.time_at_age(entry.sequence, entry.time, self.config.max_age)
            };
            (due, entry)
        }))
    }

    /// When `max_age` may next remove a message. `None` also while an index page is being read; the completed
    /// read wakes the stream.
    fn max_age_due(&self) -> Option<u64> {
        let (sequence, time) = self.messages.first().filter(|_| self.applies_max_age())?;
        if self.max_age_cursor <= sequence {
            return Some(self.time_at_age(sequence, time, self.config.max_age));
        }
        if let Poll::Ready(Some((due, _))) = self.next_by_age() { Some(due) } else { None }
    }

    /// When the oldest message id leaves the duplicate window.
    fn oldest_id_expiry(&self) -> Option<u64> {
        self.duplicates
            .oldest()
            .map(|(sequence, time)| self.time_at_age(sequence, time, self.config.duplicate_window))
    }

    /// The Unix time at which the next message or message id expires.
    pub fn expiry(&self) -> Option<u64> {
        earliest([
            self.max_age_due(),
            self.messages.chunks.deadlines.first().filter(|_| !self.config.sealed).map(|&(due, _)| due),
            self.oldest_id_expiry().map(|end| end.saturating_add(IDS_GRACE_NANOS)),
        ])
    }

    /// The end of the next `length` sequences that `max_age` has to examine, if messages beyond it may be due
    /// at `time` too. This reads no page.
    pub fn expiry_portion(&self, length: u64, max_age: i64, time: u64) -> Option<u64> {
        let end = self.max_age_cursor.max(self.first()) + length;
        let (_, chunk) = self.messages.chunks.at_least(end).filter(|_| max_age > 0)?;
        let (sequence, stored_at) = chunk.summary.first;
        (self.time_at_age(sequence, stored_at, max_age) <= time).then_some(end)
    }

    pub(super) fn begin_expiry(&mut self, time: u64) -> Cleanup {
        Cleanup::Expire { time, end: self.take_expiry_end(), portion: None }
    }

    pub(super) fn begin_expiry_in_portions(&mut self, time: u64) -> Cleanup {
        Cleanup::Expire { time, end: self.take_expiry_end(), portion: Some(LINKS_PORTION) }
    }

    fn take_expiry_end(&mut self) -> u64 {
        EXPIRY_END.remove(&mut self.counters.positions).unwrap_or(u64::MAX)
    }

    fn expire(&mut self, time: u64, end: u64, portion: &mut Option<usize>, budget: &mut Budget) -> Poll<()> {
        let ages = self.ages();
        loop {
            ready!(budget.take(2));
            let next = ready!(self.next_by_age()).filter(|&(due, _)| due <= time).map(|(_, entry)| entry);
            // The next portion begins behind any gap.
            self.max_age_cursor = next.map_or(self.max_age_cursor, |entry| entry.sequence);
            if let Some(entry) = next.filter(|entry| entry.sequence < end) {
                if entry.flags & IS_AGELESS == 0 && ready!(self.remove_dependent_record(entry, budget)) {
                    // The input has gone before the links, so nobody can retry a task that has lost some.
                    if *portion == Some(0) {
                        self.is_removing_task = false;
                        return Poll::Ready(());
                    }
                    *portion = portion.map(|left| left - 1);
                    continue;
                }
                *portion = portion.and(Some(LINKS_PORTION));
                self.max_age_cursor = entry.sequence + 1;
                if entry.flags & IS_AGELESS == 0 {
                    self.expire_one(entry, time, budget);
                }
            } else if !self.config.sealed
                && let Some(entry) = ready!(self.messages.expired(time, |entry| ages.deadline(entry), budget))
            {
                self.expire_one(entry, time, budget);
            } else if self.oldest_id_expiry().is_some_and(|end| end <= time) {
                self.duplicates.forget_oldest();
            } else {
                return Poll::Ready(());
            }
        }
    }

    /// Removes an expired message. If it was the last of its subject, stores a delete marker where that is
    /// configured.
    fn expire_one(&mut self, entry: Entry, time: u64, budget: &mut Budget) {
        let ttl = self.config.subject_delete_marker_ttl as u64;
        let leaves_marker = ttl > 0 && entry.flags & IS_MARKER == 0 && self.messages.is_only(entry);
        let subject = leaves_marker.then(|| self.messages.subject(entry).to_owned());
        self.remove(entry, budget);
        if let Some(subject) = subject {
            let text = duration_text(ttl);
            let headers = format!(
                "NATS/1.0\r\nNats-Marker-Reason: MaxAge\r\nNats-TTL: {text}\r\nNats-Rollup: sub\r\n\r\n"
            );
            let marker = NewMessage {
                subject: &subject,
                headers: headers.as_bytes(),
                payload: b"",
                flags: IS_MARKER,
                ttl_seconds: ttl / SECOND,
            };
            let sequence = self.end();
            let stamp = self.stamp(time);
            if self.store(stamp, marker, budget) && self.config.republish.is_some() {
                budget.charge(16);
                self.derived.push(Derived {
                    subject,
                    headers: headers.into_bytes(),
                    payload: Vec::new(),
                    at: (sequence, stamp),
                    before: entry.sequence,
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::command::{Birth, Command, Message, TaskRecords};

    const KINDS: [&str; 5] = ["input", "submitted", "working.", "error.", "final"];
    const TASKS: usize = 300;
    const NOW: u64 = 100 * SECOND;

    /// Every third task is unfinished, and the middle of the stream was deleted.
    fn records() -> Machine {
        let config = r#"{"name":"TASKS","subjects":["$TASK.state.>"],"max_msgs":-1,"max_bytes":-1,
            "max_msgs_per_subject":1,"discard":"new","discard_new_per_subject":true,"max_age":1000}"#;
        let mut machine = Machine::new(Birth { account: "A".to_owned(), created: 1, seed: 1 }, config, 4096);
        let mut apply = |command: &Command<'_>| {
            assert!(machine.apply(SECOND, command, &mut Budget::unbounded()).is_ready());
        };
        for number in 0..TASKS {
            let kinds = &KINDS[..if number % 3 == 0 { 2 } else { 5 }];
            let stored =
                kinds.iter().map(|subject| Message { subject, headers: b"", payload: b"" }).collect();
            let id = number.to_string();
            let records = TaskRecords { id: &id, stored, ..TaskRecords::default() };
            apply(&Command::TaskRecords(records));
        }
        apply(&Command::Release(Vec::from_iter(241..=720)));
        machine
    }

    fn record_counts(machine: &Machine) -> Vec<u64> {
        let count = |id: usize, kind: &str| {
            machine.messages.count_of(&format!("$TASK.state.{id}.{}", kind.replace('.', ".1")))
        };
        (0..TASKS).map(|id| KINDS.iter().map(|kind| count(id, kind)).sum()).collect()
    }

    #[test]
    fn a_portion_removes_the_same_whole_tasks_on_each_replica() {
        let [mut leader, mut follower] = [records(), records()];
        let mut portions = 0;
        while leader.expiry().is_some() {
            let limit = leader.expiry_portion(100, 1000, NOW).map(Command::LimitExpiry);
            let before = leader.messages.count;
            // A restart forgets the cursor.
            follower.max_age_cursor = 0;
            for command in limit.iter().chain([&Command::Expire]) {
                assert!(leader.apply(NOW, command, &mut Budget::unbounded()).is_ready());
                while follower.apply(NOW, command, &mut Budget(200)).is_pending() {
                    let is_whole =
                        |(id, count): (usize, &u64)| [0, if id % 3 == 0 { 2 } else { 5 }].contains(count);
                    assert!(
                        follower.is_changing_task()
                            || record_counts(&follower).iter().enumerate().all(is_whole)
                    );
                }
            }
            assert!(before - leader.messages.count < 105 && !follower.is_changing_task());
            assert_eq!(record_counts(&leader), record_counts(&follower));
            portions += 1;
            assert!(portions < 10, "a gap takes at most one portion");
        }
        assert_eq!(leader.messages.count, 2 * 60);
    }
}

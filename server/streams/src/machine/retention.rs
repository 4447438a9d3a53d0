//! Purges, limits and expiry. They can remove many messages, so they may span turns.

use super::command::Outcome;
use super::state::{Chore, Derived, Machine};
use crate::base::budget::Budget;
use crate::base::scheduler::earliest;
use crate::base::time::{SECOND, duration_text};
use crate::config::stream::Discard;
use crate::index::messages::Fresh;
use crate::index::page::{Entry, IS_AGELESS, IS_MARKER};
use std::task::{Poll, ready};

/// Ids that are too old to count only take memory: they are forgotten so much later, many at once.
const IDS_GRACE: u64 = 10 * SECOND;

impl Machine {
    pub(super) fn do_chores(&mut self, budget: &mut Budget) -> Poll<()> {
        if let Some(subject) = self.overfull_subject {
            ready!(self.remove_oldest(subject, budget));
            self.overfull_subject = None;
        }
        // The limits of the whole come before a rollup, and before those of subjects.
        if matches!(self.chore, Some(Chore::Purge(..) | Chore::Thin(_))) {
            ready!(self.trim(budget));
        }
        if let Some(mut chore) = self.chore.take()
            && self.do_chore(&mut chore, budget).is_pending()
        {
            self.chore = Some(chore);
            return Poll::Pending;
        }
        self.trim(budget)
    }

    fn trim(&mut self, budget: &mut Budget) -> Poll<()> {
        let (count_max, bytes_max) = (self.config.max_msgs as u64, self.config.max_bytes as u64);
        while self.config.discard == Discard::Old
            && (self.messages.count > count_max || self.messages.bytes > bytes_max)
            && !self.is_restoring
            && !self.replication.is_partial()
        {
            ready!(budget.take(1));
            self.remove(ready!(self.messages.at_least(0)).expect("there are too many"), budget);
        }
        Poll::Ready(())
    }

    fn do_chore(&mut self, chore: &mut Chore, budget: &mut Budget) -> Poll<()> {
        match chore {
            Chore::Purge(filter, range, keep) => {
                while *keep > 0 && ready!(self.messages.next_back(filter, range, budget)).is_some() {
                    *keep -= 1;
                    ready!(budget.take(1));
                }
                while let Some(entry) = ready!(self.messages.next(filter, range, budget)) {
                    self.remove(entry, budget);
                    self.count_purged(1);
                }
            }
            Chore::Clear(end, key) => return self.clear(*end, key, budget),
            Chore::Thin(number) => {
                while *number < self.messages.subjects.numbers() {
                    ready!(budget.take(1));
                    if self.is_overfull(*number) {
                        ready!(self.remove_oldest(*number, budget));
                    } else {
                        *number += 1;
                    }
                }
            }
            Chore::Expire(time) => return self.expire(*time, budget),
        }
        Poll::Ready(())
    }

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

    fn count_purged(&mut self, more: u64) {
        if let Some(Outcome::Purged(count)) = &mut self.outcome {
            *count += more;
        }
    }

    pub(super) fn is_overfull(&self, subject: u32) -> bool {
        self.messages.occurrences(subject).count() > self.config.max_msgs_per_subject as u64
    }

    fn remove_oldest(&mut self, subject: u32, budget: &mut Budget) -> Poll<()> {
        let oldest = ready!(self.messages.first_of(subject, budget));
        self.remove(oldest.expect("the subject has messages"), budget);
        Poll::Ready(())
    }

    /// The message that `max_age` reaches next, and when.
    fn aging(&self) -> Poll<Option<(u64, Entry)>> {
        let next = if self.config.max_age > 0 { ready!(self.messages.at_least(self.aged_to)) } else { None };
        Poll::Ready(next.map(|entry| {
            let is_ageless = entry.flags & IS_AGELESS != 0;
            (if is_ageless { 0 } else { self.aged((entry.sequence, entry.time), self.config.max_age) }, entry)
        }))
    }

    /// When `max_age` may next remove a message. If that needs a page, its arrival wakes the stream.
    fn aging_due(&self) -> Option<u64> {
        let first = self.messages.first().filter(|_| self.config.max_age > 0)?;
        if self.aged_to <= first.0 {
            return Some(self.aged(first, self.config.max_age));
        }
        if let Poll::Ready(Some((due, _))) = self.aging() { Some(due) } else { None }
    }

    fn oldest_id_ends(&self) -> Option<u64> {
        self.duplicates.oldest().map(|id| self.aged(id, self.config.duplicate_window))
    }

    /// When there is something to expire, by the wall clock.
    pub fn expiry(&self) -> Option<u64> {
        earliest([
            self.aging_due(),
            self.messages.chunks.deadlines.first().filter(|_| !self.config.sealed).map(|&(due, _)| due),
            self.oldest_id_ends().map(|end| end.saturating_add(IDS_GRACE)),
        ])
    }

    fn expire(&mut self, time: u64, budget: &mut Budget) -> Poll<()> {
        let ages = self.ages();
        loop {
            ready!(budget.take(2));
            if let Some((_, entry)) = ready!(self.aging()).filter(|&(due, _)| due <= time) {
                self.aged_to = entry.sequence + 1;
                if entry.flags & IS_AGELESS == 0 {
                    self.expire_one(entry, time, budget);
                }
            } else if !self.config.sealed
                && let Some(entry) = ready!(self.messages.expired(time, |entry| ages.deadline(entry), budget))
            {
                self.expire_one(entry, time, budget);
            } else if self.oldest_id_ends().is_some_and(|end| end <= time) {
                self.duplicates.forget_oldest();
            } else {
                return Poll::Ready(());
            }
        }
    }

    fn expire_one(&mut self, entry: Entry, time: u64, budget: &mut Budget) {
        let ttl = self.config.subject_delete_marker_ttl as u64;
        let leaves_marker =
            ttl > 0 && entry.flags & IS_MARKER == 0 && self.messages.occurrences(entry.subject).count() == 1;
        let subject = leaves_marker.then(|| self.messages.subject(entry).to_owned());
        self.remove(entry, budget);
        if let Some(subject) = subject {
            let text = duration_text(ttl);
            let headers = format!(
                "NATS/1.0\r\nNats-Marker-Reason: MaxAge\r\nNats-TTL: {text}\r\nNats-Rollup: sub\r\n\r\n"
            );
            let marker = Fresh {
                subject: &subject,
                headers: headers.as_bytes(),
                payload: b"",
                flags: IS_MARKER,
                ttl_seconds: ttl / SECOND,
            };
            let at = (self.end(), self.stamp(time));
            if self.store(at.1, marker, budget) && self.config.republish.is_some() {
                budget.charge(16);
                let (headers, payload) = (headers.into_bytes(), Vec::new());
                self.derived.push(Derived { subject, headers, payload, at, before: entry.sequence });
            }
        }
    }
}

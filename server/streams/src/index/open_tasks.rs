//! Finds the unfinished tasks in a stream of task records.

use super::chunk::Summary;
use super::messages::Messages;
use super::names::split;
use super::page::Page;
use crate::base::budget::Budget;
use crate::base::task_protocol::RECORDS;
use std::ops::Range;
use std::task::{Poll, ready};

impl Messages {
    /// The sequence of the next `submitted` record in `range` whose task may have no `final` record. The
    /// start of the range moves past it. The stream may change between calls.
    pub fn next_open_task(&self, range: &mut Range<u64>, budget: &mut Budget) -> Poll<Option<u64>> {
        while !range.is_empty()
            && let Some((key, chunk)) = self.chunks.at_least(range.start)
        {
            ready!(budget.take(2));
            let summary = &chunk.summary;
            let next = self.next_to_search(key, summary);
            if next == key {
                let page = ready!(self.pager.page(key, chunk));
                let rows = page.rank(range.start)..page.rank(range.end);
                for row in rows.filter(|&row| summary.is_live(row)) {
                    range.start = page.sequence(row) + 1;
                    if self.may_be_open(key, page, row) {
                        return Poll::Ready(Some(page.sequence(row)));
                    }
                    ready!(budget.take(2));
                }
            }
            range.start = summary.end.max(next).min(range.end);
        }
        Poll::Ready(None)
    }

    /// The key of this chunk if it may have an open task. Otherwise, a sequence before which none follows.
    fn next_to_search(&self, key: u64, summary: &Summary) -> u64 {
        let Some(tasks) = &self.tasks else { return key };
        let next = tasks.unfinished.chunk_from(key).unwrap_or(u64::MAX);
        if self.subjects.count() == 0 || !(tasks.has_unmoved_tasks || tasks.has_numbered_tasks) {
            next
        } else if tasks.rows_of(key) < summary.live_rows {
            key
        } else {
            next.min(summary.end)
        }
    }

    fn may_be_open(&self, key: u64, page: &Page, row: usize) -> bool {
        let (id, "submitted") = split(self.subjects.name_of(page, row)) else { return false };
        match &self.tasks {
            Some(tasks) if page.name(row).is_some() => tasks.may_be_open(id, key),
            _ => self.subjects.number(&format!("{RECORDS}{id}.final")).is_none(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::stream::Storage;
    use crate::index::messages::NewMessage;
    use crate::sim::Dice;
    use std::collections::BTreeMap;

    /// Also returns the steps that the search took.
    fn open_tasks(messages: &Messages) -> (Vec<u64>, i64) {
        let mut range = 0..u64::MAX;
        let mut budget = Budget::unbounded();
        let mut found = Vec::new();
        while let Poll::Ready(Some(sequence)) = messages.next_open_task(&mut range, &mut budget) {
            found.push(sequence);
        }
        (found, i64::MAX - budget.0)
    }

    fn push(messages: &mut Messages, sequence: u64, subject: &str) {
        let message = NewMessage { subject, ..NewMessage::default() };
        messages.push(sequence, sequence, message, &mut Budget::unbounded());
    }

    #[test]
    fn every_open_task_is_found_while_records_come_and_go() {
        let mut dice = Dice(0);
        let mut messages = Messages::new(Storage::File, 0, 4);
        let mut stored = BTreeMap::new();
        for step in 1..3000 {
            match step {
                200 => messages.use_named_rows(1, Some(2)),
                220.. => _ = messages.move_names(&mut Budget(1)),
                _ => {}
            }
            let record @ (id, kind) = (dice.below(30), dice.pick(&["submitted", "final", "error.7"]));
            if let Some(Poll::Ready(Some(entry))) = stored.remove(&record).map(|at| messages.get(at)) {
                messages.remove(entry, &mut Budget::unbounded());
            } else {
                push(&mut messages, step, &format!("{RECORDS}{id}.{kind}"));
                stored.insert(record, step);
            }
            let (found, _) = open_tasks(&messages);
            for id in (0..30).filter(|&id| !stored.contains_key(&(id, "final"))) {
                assert!(stored.get(&(id, "submitted")).is_none_or(|sequence| found.contains(sequence)));
            }
        }
    }

    #[test]
    fn chunks_of_finished_tasks_are_skipped() {
        let mut messages = Messages::new(Storage::File, 0, 64 << 10);
        messages.use_named_rows(1, Some(3));
        for id in 1..=50_000 {
            push(&mut messages, id, &format!("{RECORDS}{id}.submitted"));
        }
        for id in (1..=50_000).filter(|&id| id != 777) {
            push(&mut messages, 50_000 + id, &format!("{RECORDS}{id}.final"));
        }
        let (found, steps) = open_tasks(&messages);
        assert!(found == [777] && steps < 2100, "{found:?} in {steps} steps");
    }
}

//! Keeps the windows of the summary in line with the records, and searches them.
//!
//! The ledger reports each record that it follows, with what it has parsed anyway, so a task's way reads
//! nothing more. It also follows all unfinished tasks when its tenure begins. So only finished tasks can be
//! missing, and only in the range that is still unread. A position is the sequence of a record `submitted`.

use std::collections::BTreeMap;
use std::ops::Range;
use std::task::{Poll, ready};

use compact_str::CompactString;
use twox_hash::XxHash3_64;

use super::capabilities::{Capabilities, UNNUMBERED};
use super::stage::{Stage, Stages};
use super::window::{NameHash, Row, SEQUENCES, Sieve, Window};
use crate::base::budget::Budget;
use crate::base::filter::Filter;
use crate::base::task_protocol::{FINAL, SUBMISSION_PATTERN, SUBMITTED, is_capability, split_record};
use crate::index::page::Entry;
use crate::machine::removed_records::Removed;
use crate::machine::state::Machine;
use crate::stream::tasks::damage::read_end;
use crate::stream::tasks::records::{State, Submission};
use crate::stream::tasks::site::{Site, read_in_order};

const ROWS_PER_STEP: usize = 16;

/// The tasks that a search is for. An empty name selects all.
#[derive(Clone, Copy, Debug)]
pub struct Selector<'a> {
    pub stages: Stages,
    pub capability: &'a str,
    pub tenant: &'a str,
    pub only_children: bool,
    /// A Unix time.
    pub changed_since: u64,
}

impl Selector<'_> {
    pub const ALL: Selector<'static> =
        Selector { stages: Stages::ALL, capability: "", tenant: "", only_children: false, changed_since: 0 };

    /// Whether it needs the tasks that have ended before the tenure.
    pub fn needs_history(&self) -> bool {
        self.stages.iter().any(Stage::is_final)
    }
}

/// A task in a selected stage and of a selected capability. It may be outside the other selectors.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    pub stage: Stage,
    /// See [`TaskSummary::capability`].
    pub capability: u16,
}

/// What a backward search does at a candidate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Visit {
    Pass,
    Stop,
    /// The next search begins with this task.
    Pause,
}

/// The end of a backward search.
#[derive(Clone, Copy, Debug)]
pub enum Found {
    /// The caller has to read the task at this position.
    Task(u64),
    /// The search has passed all tasks from this position on.
    PassedTo(u64),
    /// The summary does not know the next tasks yet.
    Unread,
}

#[derive(Debug, Default)]
pub struct TaskSummary {
    /// By their first sequence. None is empty.
    windows: BTreeMap<u64, Box<Window>>,
    window_bytes: usize,
    capabilities: Capabilities,
    /// The positions among which finished tasks may be missing.
    unread: Range<u64>,
    /// A request has needed those.
    wants_history: bool,
    /// Keys the hashes of names, so that nobody can choose a name that slows the searches for another.
    seed: u64,
}

/// The first sequence of a position's window, and the offset from that.
fn split(position: u64) -> (u64, u16) {
    (position - position % SEQUENCES, (position % SEQUENCES) as u16)
}

impl TaskSummary {
    /// `end` is the stream's next sequence, and `seed` its secret.
    pub fn new(end: u64, seed: u64) -> TaskSummary {
        TaskSummary { unread: 1..end, seed, ..TaskSummary::default() }
    }

    /// `time` is that of the task's submission or end.
    pub fn add(&mut self, position: u64, submission: &Submission, stage: Stage, time: u64) {
        let [capability, tenant] = [&submission.capability, &submission.tenant].map(|name| self.hash(name));
        let row = Row {
            offset: split(position).1,
            stage,
            capability: self.capabilities.add_task(&submission.capability),
            tenant: tenant.short(),
            is_child: submission.child > 0 || !submission.ancestors.is_empty(),
        };
        let window = self.put(position, row);
        window.add_name(capability);
        window.add_name(tenant);
        window.add_change(time);
    }

    /// Makes every search find the task at this position.
    pub fn add_unknown(&mut self, position: u64) {
        let (offset, stage) = (split(position).1, Stage::Unknown);
        self.put(position, Row { offset, stage, capability: UNNUMBERED, tenant: 0, is_child: false });
    }

    pub fn change_stage(&mut self, position: u64, change: impl FnOnce(Stage) -> Stage) {
        let (start, offset) = split(position);
        if let Some(window) = self.windows.get_mut(&start) {
            window.change_stage(offset, change);
        }
    }

    pub fn end(&mut self, position: u64, state: State, time: u64) {
        let (start, offset) = split(position);
        if let Some(window) = self.windows.get_mut(&start) {
            window.change_stage(offset, |_| Stage::of_end(state));
            window.add_change(time);
        }
    }

    /// Takes over the removals since the last call. A purge from the start of the stream reports none, but
    /// ends the ledger.
    ///
    /// It takes all of them whatever is left of the budget. They are one turn's, which may have spent it, and
    /// no request is served while one is left.
    pub fn follow_removals(&mut self, machine: &mut Machine, budget: &mut Budget) -> Poll<()> {
        machine.removed_records.get_or_insert_default();
        while let Some(first) = machine.removed_records.as_ref().and_then(|removed| removed.first()) {
            budget.charge(1);
            match first {
                &Removed::Submission(position) => self.remove(position),
                Removed::State(id) => {
                    if let Some(position) = ready!(machine.task_record(id, SUBMITTED)) {
                        self.add_unknown(position);
                    }
                }
                // A task with a damaged end counts as failed, however it had ended.
                &Removed::Damaged(sequence) => {
                    let entry = ready!(machine.messages.get(sequence));
                    if let Some((id, FINAL)) = entry.and_then(|it| split_record(machine.messages.subject(it)))
                        && let Some(position) = ready!(machine.task_record(id, SUBMITTED))
                    {
                        self.add_unknown(position);
                    }
                }
            }
            machine.removed_records.get_or_insert_default().remove_first();
        }
        Poll::Ready(())
    }

    /// Lets [`TaskSummary::read_history`] begin.
    pub fn want_history(&mut self) {
        self.wants_history = true;
    }

    /// Whether no task has this capability. It waits for [`TaskSummary::read_history`].
    pub fn lacks(&mut self, capability: &str) -> Poll<bool> {
        self.want_history();
        if self.unread.is_empty() {
            Poll::Ready(self.capabilities.number(capability) == UNNUMBERED)
        } else {
            Poll::Pending
        }
    }

    /// Adds the tasks that have ended before the tenure, the oldest first.
    pub fn read_history(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        if !self.wants_history || self.unread.is_empty() {
            return Poll::Ready(());
        }
        let filter = Filter::new([SUBMISSION_PATTERN]);
        while let Some(entry) =
            ready!(site.machine.messages.next(&filter, &mut self.unread, &mut site.turn.budget))
        {
            self.unread.start = entry.sequence;
            let (start, offset) = split(entry.sequence);
            if !self.windows.get(&start).is_some_and(|window| window.contains(offset)) {
                ready!(self.read_task(entry, site.machine));
            }
            self.unread.start += 1;
            ready!(site.turn.budget.take(32));
        }
        self.unread.start = self.unread.end;
        Poll::Ready(())
    }

    /// Adds a task that is not among the ledger's unfinished ones, from its records.
    fn read_task(&mut self, submitted: Entry, machine: &mut Machine) -> Poll<()> {
        let position = submitted.sequence;
        let id = split_record(machine.messages.subject(submitted)).map_or("", |(id, _)| id);
        let id = CompactString::from(id);
        let submission = Submission::read(ready!(read_in_order(&mut machine.messages, Some(position))));
        match ready!(machine.task_record(&id, FINAL)) {
            Some(end) if is_capability(&submission.capability) => {
                let time = ready!(machine.messages.get(end)).map_or(0, |entry| entry.time);
                let (block, _) = ready!(read_end(&mut machine.messages, end));
                self.add(position, &submission, Stage::of_end(State::of_end(block)), time);
            }
            _ => self.add_unknown(position),
        }
        Poll::Ready(())
    }

    /// A position from `start` on before which the selector has no task.
    pub fn skip(&self, start: u64, selector: &Selector<'_>, budget: &mut Budget) -> u64 {
        let unread = self.unread_for(selector).filter(|unread| start < unread.end);
        let limit = unread.map_or(u64::MAX, |unread| unread.start.max(start));
        let sieve = self.sieve(selector);
        for (&first, window) in self.windows.range(split(start).0..) {
            if first >= limit || first > start && budget.is_spent() {
                return first.min(limit);
            }
            let mut passed = 0;
            let mut rows = window.rows(start.saturating_sub(first) as u16..SEQUENCES as u16, &sieve);
            let found = rows.find(|&row| {
                passed += 1;
                sieve.admits(row)
            });
            budget.charge(1 + passed / ROWS_PER_STEP);
            if let Some(row) = found {
                return limit.min(first + u64::from(row.offset));
            }
        }
        limit
    }

    /// Passes the candidates before `end` to `visit`, the newest first. It stops by itself at a task that is
    /// unknown.
    pub fn search_back(
        &self,
        end: u64,
        selector: &Selector<'_>,
        budget: &mut Budget,
        mut visit: impl FnMut(Candidate, &mut Budget) -> Visit,
    ) -> Found {
        let floor = match self.unread_for(selector).filter(|unread| unread.start < end) {
            Some(unread) if end <= unread.end => return Found::Unread,
            Some(unread) => unread.end,
            None => 0,
        };
        let sieve = self.sieve(selector);
        for (&first, window) in self.windows.range(split(floor).0..end).rev() {
            let offsets = floor.saturating_sub(first) as u16..(end - first).min(SEQUENCES) as u16;
            for (passed, row) in window.rows(offsets, &sieve).rev().enumerate() {
                budget.charge(usize::from((passed + 1).is_multiple_of(ROWS_PER_STEP)));
                let position = first + u64::from(row.offset);
                let Row { stage, capability, .. } = row;
                match sieve.admits(row) {
                    false => {}
                    true if stage == Stage::Unknown || capability == UNNUMBERED => {
                        return Found::Task(position);
                    }
                    true => match visit(Candidate { stage, capability }, budget) {
                        Visit::Pass => {}
                        Visit::Stop => return Found::Task(position),
                        Visit::Pause => return Found::PassedTo(position + 1),
                    },
                }
            }
            if budget.take(1).is_pending() {
                return Found::PassedTo(first.max(floor));
            }
        }
        Found::PassedTo(floor)
    }

    /// The name for the number of a candidate, until the summary changes.
    pub fn capability(&self, number: u16) -> &str {
        self.capabilities.name(number).expect("a candidate's capability has a name")
    }

    pub fn bytes(&self) -> usize {
        self.window_bytes + self.capabilities.bytes()
    }

    pub fn check(&self) {
        self.windows.values().for_each(|window| window.check());
        let bytes: usize = self.windows.values().map(|window| window.bytes()).sum();
        assert_eq!(bytes, self.window_bytes, "the memory of the summary");
    }

    /// Adds or replaces a row.
    fn put(&mut self, position: u64, row: Row) -> &mut Window {
        let window = self.windows.entry(split(position).0).or_default();
        let before = if window.is_empty() { 0 } else { window.bytes() };
        if let Some(replaced) = window.remove(row.offset) {
            self.capabilities.remove_task(replaced.capability);
        }
        window.insert(row);
        self.window_bytes = self.window_bytes + window.bytes() - before;
        window
    }

    fn remove(&mut self, position: u64) {
        let (start, offset) = split(position);
        let Some(window) = self.windows.get_mut(&start) else { return };
        self.window_bytes -= window.bytes();
        if let Some(row) = window.remove(offset) {
            self.capabilities.remove_task(row.capability);
        }
        if window.is_empty() {
            self.windows.remove(&start);
        } else {
            self.window_bytes += window.bytes();
        }
    }

    fn unread_for(&self, selector: &Selector<'_>) -> Option<&Range<u64>> {
        (!self.unread.is_empty() && selector.needs_history()).then_some(&self.unread)
    }

    fn sieve(&self, selector: &Selector<'_>) -> Sieve {
        let &Selector { stages, capability, tenant, only_children, changed_since } = selector;
        Sieve {
            stages,
            capability: (!capability.is_empty())
                .then(|| (self.hash(capability), self.capabilities.number(capability))),
            tenant: (!tenant.is_empty()).then(|| self.hash(tenant)),
            only_children,
            changed_since,
        }
    }

    fn hash(&self, name: &str) -> NameHash {
        NameHash(XxHash3_64::oneshot_with_seed(self.seed, name.as_bytes()))
    }
}

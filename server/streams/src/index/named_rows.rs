//! Keeps the subjects of a task stream in its index pages, so that they can leave memory.
//!
//! A *named* row has its subject in the page instead of a number of the subject table. It is the only message
//! of that subject: a second message moves the subject to the table. Which rows are named may differ between
//! replicas, and never changes the result of a command.

use super::chunk::Chunk;
use super::messages::{Messages, NewMessage};
use super::names::{is_record, split};
use super::page::{Entry, IS_SCHEDULE, NAMED, Page};
use super::task_directory::{Fingerprint, TaskDirectory};
use crate::base::budget::Budget;
use crate::base::task_protocol::{FINAL, RECORDS, SUBMITTED, record_subject};
use ringbolt_protocol::swar;
use std::task::{Poll, ready};

/// Names make a row several times as large, and a lookup reads a whole page.
const NAMED_ROWS_MAX: usize = 1024;

fn find_in(chunk: &Chunk, page: &Page, id: &str, is_name: impl Fn(&str) -> bool) -> Option<Entry> {
    let names = page.names.as_ref()?;
    let row = names.find(id, |row| is_name(names.at(row)) && chunk.summary.is_live(row))?;
    Some(page.entry(row)).filter(|entry| entry.is_named())
}

impl Messages {
    pub fn has_named_rows(&self) -> bool {
        self.tasks.is_some()
    }

    /// Names new rows from now on. [`Messages::move_names`] converts the existing ones.
    pub fn use_named_rows(&mut self, seed: u64, slot_bits: Option<u32>) {
        let mut tasks = TaskDirectory::new(seed, slot_bits);
        let mut names = (0..self.subjects.numbers()).filter_map(|number| self.subjects.name(number));
        tasks.has_unmoved_tasks = names.any(|name| split(name).1 == SUBMITTED);
        self.tasks = Some(Box::new(tasks));
        self.rows_max = NAMED_ROWS_MAX;
    }

    /// The number of subjects that have messages.
    pub fn subject_count(&self) -> u64 {
        self.subjects.count() as u64 + self.tasks.as_ref().map_or(0, |tasks| tasks.rows)
    }

    /// The number of messages of a subject. [`Messages::find_named`] must have been ready in this turn.
    pub fn count_of(&self, name: &str) -> u64 {
        match (self.subjects.number(name), &self.tasks) {
            (Some(number), _) => self.occurrences(number).count(),
            (None, Some(tasks)) => self.find_loaded(name, tasks.fingerprint(name)).is_some().into(),
            (None, None) => 0,
        }
    }

    /// Whether no other message has this message's subject.
    pub fn is_only(&self, entry: Entry) -> bool {
        entry.is_named() || self.occurrences(entry.subject).count() == 1
    }

    #[cold]
    pub(super) fn name_in_page(&self, sequence: u64) -> &str {
        let (_, chunk) = self.chunks.at_most(sequence).expect("the message exists");
        let page = &chunk.loaded().page;
        self.subjects.name_of(page, page.rank(sequence))
    }

    /// The message of a subject, if its row is named. `Pending` only while a page is read.
    #[inline]
    pub fn find_named(&self, name: &str) -> Poll<Option<Entry>> {
        match &self.tasks {
            Some(tasks) => self.look_up(tasks, split(name), |other| other == name),
            None => Poll::Ready(None),
        }
    }

    /// The sequence of a task's record. Usually all subjects are in the pages, so none has to be built.
    pub fn find_record(&self, id: &str, kind: &str) -> Poll<Option<u64>> {
        let by_subject = || self.last_of(&record_subject(id, kind), &mut Budget::unbounded());
        // With a dot in the id, the directory would split the subject elsewhere.
        let is_direct = self.subjects.count() == 0 && !swar::contains(id.as_bytes(), b'.');
        let Some(tasks) = self.tasks.as_ref().filter(|_| is_direct) else { return by_subject() };
        let found = ready!(self.look_up(tasks, (id, kind), |name| is_record(name, id, kind)));
        let sequence = Poll::Ready(found.map(|entry| entry.sequence));
        debug_assert_eq!(sequence, by_subject(), "the record {kind} of {id}");
        sequence
    }

    #[inline(never)]
    fn look_up(
        &self,
        tasks: &TaskDirectory,
        (id, kind): (&str, &str),
        is_name: impl Fn(&str) -> bool,
    ) -> Poll<Option<Entry>> {
        for key in tasks.chunks_with(tasks.record_fingerprint(id, kind)) {
            // The directory still lists a chunk whose page was lost.
            if let Some(chunk) = self.chunks.all().get(&key)
                && let Some(entry) = find_in(chunk, ready!(self.pager.page(key, chunk)), id, &is_name)
            {
                return Poll::Ready(Some(entry));
            }
        }
        Poll::Ready(None)
    }

    /// Searches only the pages that are in memory. Also returns the chunk's key.
    fn find_loaded(&self, name: &str, fingerprint: Fingerprint) -> Option<(u64, Entry)> {
        self.tasks.as_ref()?.chunks_with(fingerprint).find_map(|key| {
            let chunk = self.chunks.all().get(&key)?;
            Some((key, find_in(chunk, &chunk.resident.as_ref()?.page, split(name).0, |other| other == name)?))
        })
    }

    /// Names the next row of the chunk `key`, unless its subject needs the table. Returns whether it did.
    #[inline(never)]
    pub(super) fn name_next_row(&mut self, key: u64, message: &NewMessage<'_>) -> bool {
        let name = message.subject;
        let fingerprint = self.directory().fingerprint(name);
        if let Some((key, earlier)) = self.find_loaded(name, fingerprint) {
            self.directory().remove(key, fingerprint);
            let number = self.subjects.intern(name);
            self.subjects
                .change(number, |subject| subject.occurrences.push(earlier.sequence, self.listed_max));
            self.change_page(key, |page| page.set_number(page.rank(earlier.sequence), number));
        }
        let is_in_table = self.subjects.count() > 0 && self.subjects.number(name).is_some();
        // Schedules are tracked by the numbers of their subjects.
        if is_in_table || message.flags & IS_SCHEDULE != 0 || !self.directory().admits(name, fingerprint) {
            self.directory().has_numbered_tasks |= fingerprint.is_submitted();
            return false;
        }
        self.directory().add(key, fingerprint);
        self.chunks.change(key, |chunk| chunk.name_next_row(name));
        true
    }

    /// Takes a named row that is being removed out of the directory.
    #[inline(never)]
    pub(super) fn forget_name(&mut self, key: u64, row: usize) {
        if let Some(tasks) = &mut self.tasks
            && let Some(name) = self.chunks.all()[&key].loaded().page.name(row)
        {
            tasks.remove(key, tasks.fingerprint(name));
        }
    }

    pub(super) fn directory(&mut self) -> &mut TaskDirectory {
        self.tasks.as_mut().expect("the stream has named rows")
    }

    /// Changes a loaded page. The next checkpoint writes it again, and leaves the bodies where they are.
    fn change_page(&mut self, key: u64, change: impl FnOnce(&mut Page)) {
        self.versions += 1;
        self.chunks.change(key, |chunk| {
            change(&mut chunk.resident.as_mut().expect("it was looked up").page);
            chunk.summary.page_at = None;
            chunk.subjects = None;
            chunk.version = self.versions;
            chunk.is_unsaved = true;
        });
    }

    /// Whether [`Messages::move_names`] has work.
    pub fn has_names_to_move(&self) -> bool {
        self.subjects.count() > 0 && self.tasks.as_ref().is_some_and(|tasks| tasks.moving_from.is_some())
    }

    /// Moves subjects from the table to the pages, in one pass over the stream after each start.
    pub fn move_names(&mut self, budget: &mut Budget) -> Poll<()> {
        while let Some(tasks) = &self.tasks
            && let Some((key, chunk)) = tasks.moving_from.and_then(|from| self.chunks.at_least(from))
        {
            ready!(budget.take(2));
            let end = chunk.summary.end;
            if tasks.rows_of(key) < chunk.summary.live_rows {
                budget.charge(4 * ready!(self.pager.page(key, chunk)).rows());
                self.move_names_of(key);
            }
            self.directory().moving_from = Some(end);
        }
        self.directory().moving_from = None;
        self.directory().has_unmoved_tasks = false;
        Poll::Ready(())
    }

    fn move_names_of(&mut self, key: u64) {
        let Messages { tasks: Some(tasks), chunks, subjects, .. } = self else { return };
        let chunk = &chunks.all()[&key];
        let old = &chunk.loaded().page;
        let mut new = Page::default();
        let rows_before = tasks.rows;
        for row in 0..old.rows() {
            let mut entry = old.entry(row);
            if let Some(name) = old.name(row) {
                new.name_next_row(name);
            } else if chunk.summary.is_live(row) {
                let subject = subjects.at(entry.subject);
                let fingerprint = tasks.fingerprint(&subject.name);
                let may_move = entry.flags & IS_SCHEDULE == 0 && subject.occurrences.count() == 1;
                if may_move && tasks.admits(&subject.name, fingerprint) {
                    tasks.add(key, fingerprint);
                    new.name_next_row(&subject.name);
                    subjects.remove(entry.subject, entry.sequence);
                    entry.subject = NAMED;
                } else {
                    tasks.has_numbered_tasks |= fingerprint.is_submitted();
                }
            }
            new.push(entry);
        }
        if tasks.rows > rows_before {
            new.block_ends.clone_from(&old.block_ends);
            new.shrink();
            self.change_page(key, |page| *page = new);
        }
    }

    /// Asserts that the directory lists exactly the named ones of all live messages, and every open task.
    pub(super) fn check_names<'a>(&self, entries: &[Entry], name_of: impl Fn(Entry) -> &'a str) {
        let Some(tasks) = &self.tasks else { return };
        let mut names = std::collections::BTreeSet::new();
        for &entry in entries.iter().filter(|entry| entry.is_named()) {
            let name = name_of(entry);
            let (key, _) = self.chunks.around(entry.sequence).expect("the message exists");
            assert!(names.insert(name) && self.subjects.number(name).is_none(), "{name} has one message");
            assert!(tasks.chunks_with(tasks.fingerprint(name)).any(|found| found == key), "{name} is listed");
        }
        assert_eq!(tasks.rows, names.len() as u64, "named rows");
        for &entry in entries {
            let (id, SUBMITTED) = split(name_of(entry)) else { continue };
            let (key, _) = self.chunks.around(entry.sequence).expect("the message exists");
            let is_found = if entry.is_named() {
                tasks.may_be_open(id, key) || names.contains(format!("{RECORDS}{id}.{FINAL}").as_str())
            } else {
                tasks.has_unmoved_tasks || tasks.has_numbered_tasks
            };
            assert!(is_found, "a new leader finds the task {id}");
        }
    }
}

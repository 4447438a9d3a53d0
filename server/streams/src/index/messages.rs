//! Adds, finds and removes a stream's messages by sequence.

use super::chunk::{self, BlockSizes, Chunk, PagePlace, RESIDENT, ROWS_MAX, Resident};
use super::chunks::Chunks;
use super::occurrences::Occurrences;
use super::page::{Entry, HAS_HEADERS, NAMED, Page};
use super::pager::{Load, Pager};
use super::selections::Selections;
use super::sequences::Sequences;
use super::subjects::{GROUP_LENGTH, Subject, Subjects};
use super::task_directory::TaskDirectory;
use crate::base::budget::Budget;
use crate::base::shared_buffer;
use crate::config::stream::Storage;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::task::{Poll, ready};

/// How many sequences are listed per subject, unless a per-subject limit needs more.
const LISTED_MIN: usize = 4;
/// A file stream lists all sequences of each subject if its per-subject limit is at most this.
const LISTED_MAX: usize = 128;

/// A message to be stored.
#[derive(Clone, Copy, Debug, Default)]
pub struct NewMessage<'a> {
    pub subject: &'a str,
    pub headers: &'a [u8],
    pub payload: &'a [u8],
    /// The flags defined in [`super::page`]. [`Messages::push`] adds [`HAS_HEADERS`].
    pub flags: u8,
    /// Zero if the message has no TTL.
    pub ttl_seconds: u64,
}

/// A stored message.
#[derive(Clone, Copy, Debug)]
pub struct Stored<'a> {
    pub sequence: u64,
    /// When the message was stored, in Unix nanoseconds.
    pub time: u64,
    pub subject: &'a str,
    pub header_bytes: usize,
    /// The headers followed by the payload.
    pub whole: &'a [u8],
}

impl<'a> Stored<'a> {
    /// Returns the headers and the payload.
    pub fn parts(&self) -> (&'a [u8], &'a [u8]) {
        self.whole.split_at(self.header_bytes)
    }
}

/// Why a message cannot be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadError {
    /// No message has this sequence.
    Absent,
    /// The message is being loaded from disk.
    Cold,
    /// The disk has reported errors and the read is being retried, or the body is damaged and another replica
    /// may have it.
    Failing,
    /// The body is damaged.
    Lost,
}

/// All messages of one stream.
#[derive(Debug, Default)]
pub struct Messages {
    pub(super) storage: Storage,
    /// Bodies are read and cached in blocks of about this many bytes.
    pub(super) block_size: usize,
    /// A new chunk is started when the bodies of the last one would exceed this many bytes.
    pub(super) chunk_bytes_max: usize,
    /// A new chunk is also started when the last one has this many rows.
    pub(super) rows_max: usize,
    /// How many of its newest sequences each subject lists. See [`Occurrences`].
    pub(super) listed_max: usize,
    pub chunks: Chunks,
    pub subjects: Subjects,
    pub(super) selections: Selections,
    /// Set if rows may be named. See [`super::named_rows`].
    pub(super) tasks: Option<Box<TaskDirectory>>,
    /// Groups of purged subjects whose memory is not freed yet.
    purged_subjects: Vec<Vec<Subject>>,
    /// The number of live messages.
    pub count: u64,
    /// The sum of [`Messages::size_of`] over all live messages.
    pub bytes: u64,
    /// Messages whose bodies were found damaged since the server started.
    pub unreadable: Sequences,
    pub unreadable_bytes: u64,
    /// Another replica may have the unreadable messages, so readers wait instead of skipping them.
    pub has_intact_replica: bool,
    pub pager: Pager,
    /// While small chunks are being merged: the key at which the merge continues.
    pub(super) merge_from: Option<u64>,
    /// The last [`Chunk::version`] that was assigned.
    pub versions: u64,
    /// The sequences of erased messages whose chunks may still hold their bodies.
    pub erasing: BTreeSet<u64>,
    /// The sequence at which the pass over `erasing` continues.
    pub(super) erasing_from: u64,
    /// The read that was requested to rewrite the current chunk of `erasing`.
    pub(super) erasing_load: Option<Load>,
    /// While a command is applied: a buffer in which its message may stay.
    pub command_buffer: Option<Bytes>,
}

/// See [`Messages::size`].
#[inline]
pub fn record_bytes(storage: Storage, subject: &str, has_headers: bool, bytes: usize) -> u64 {
    let overhead = if storage == Storage::Memory { 16 } else { 30 + 4 * usize::from(has_headers) };
    (overhead + subject.len() + bytes) as u64
}

impl Messages {
    pub fn new(storage: Storage, seed: u64, chunk_bytes: usize) -> Messages {
        let is_durable = storage == Storage::File;
        Messages {
            storage,
            // A block's last body extends past this size, and should still fit a power of two.
            block_size: (chunk_bytes * 7 / 16).max(1),
            // Large chunks keep the summaries few. In memory, small ones free removed messages sooner.
            chunk_bytes_max: if is_durable { 16 * chunk_bytes } else { chunk_bytes },
            rows_max: ROWS_MAX,
            listed_max: LISTED_MIN,
            chunks: Chunks::new(is_durable),
            subjects: Subjects::new(seed),
            ..Messages::default()
        }
    }

    /// Lists enough sequences per subject to enforce this limit without scanning.
    pub fn set_subject_limit(&mut self, limit: i64) {
        let limit = usize::try_from(limit).unwrap_or(0);
        let is_listed = limit <= LISTED_MAX || self.storage == Storage::Memory;
        self.listed_max = if is_listed { LISTED_MIN.max(limit + 1) } else { LISTED_MIN };
    }

    /// Whether a payload is kept in a shared buffer. A memory stream copies all, because it would retain the
    /// unused rest of each buffer.
    #[inline]
    pub fn shares(&self, payload: &[u8]) -> bool {
        payload.len() >= self.block_size && self.storage == Storage::File
    }

    /// The bytes of memory that neither eviction nor a checkpoint frees.
    pub fn resident_bytes(&self) -> usize {
        self.chunks.weight[RESIDENT]
            + self.subjects.bytes()
            + self.selections.bytes()
            + self.tasks.as_ref().map_or(0, |tasks| tasks.bytes())
            + self.purged_subjects.len() * GROUP_LENGTH * size_of::<Subject>()
    }

    /// The size of a message for the purpose of limits, which is the size of nats-server's record. `bytes` is
    /// the length of the headers and the payload.
    pub fn size(&self, subject: &str, has_headers: bool, bytes: usize) -> u64 {
        record_bytes(self.storage, subject, has_headers, bytes)
    }

    pub fn size_of(&self, entry: Entry) -> u64 {
        self.size(self.subject(entry), entry.flags & HAS_HEADERS != 0, entry.bytes)
    }

    /// The subject of a live message that was looked up in this turn.
    #[inline]
    pub fn subject(&self, entry: Entry) -> &str {
        self.subjects.name(entry.subject).unwrap_or_else(|| self.name_in_page(entry.sequence))
    }

    pub fn occurrences(&self, subject: u32) -> &Occurrences {
        &self.subjects.at(subject).occurrences
    }

    /// The sequence and time of the first message.
    pub fn first(&self) -> Option<(u64, u64)> {
        self.chunks.all().values().next().map(|chunk| chunk.summary.first)
    }

    /// A range that starts with the first message and contains all others.
    pub fn span(&self) -> std::ops::Range<u64> {
        match (self.first(), self.chunks.last()) {
            (Some((first_sequence, _)), Some((_, last_chunk))) => first_sequence..last_chunk.summary.end,
            _ => 0..0,
        }
    }

    pub fn contains(&self, sequence: u64) -> Poll<bool> {
        self.pager.find(&self.chunks, sequence).map(|found| found.is_some())
    }

    /// Skips the messages that follow `sequence` without a gap, up to the end of its chunk. Returns
    /// `sequence` if it has no message.
    pub fn skip_present(&self, sequence: u64, budget: &mut Budget) -> Poll<u64> {
        let Some((key, chunk, first)) = ready!(self.pager.find(&self.chunks, sequence)) else {
            return Poll::Ready(sequence);
        };
        let summary = &chunk.summary;
        if summary.end - summary.first_sequence() == u64::from(summary.live_rows) {
            return Poll::Ready(summary.end);
        }
        let page = ready!(self.pager.page(key, chunk));
        let rows = (first..page.rows()).zip(sequence..);
        let present =
            rows.take_while(|&(row, next)| summary.is_live(row) && page.sequence(row) == next).count();
        budget.charge(present / 16);
        Poll::Ready(sequence + present as u64)
    }

    /// Frees what searches remember about their filters.
    pub fn drop_selections(&mut self) {
        self.selections = Selections::default();
    }

    pub fn get(&self, sequence: u64) -> Poll<Option<Entry>> {
        let Some((key, chunk, row)) = ready!(self.pager.find(&self.chunks, sequence)) else {
            return Poll::Ready(None);
        };
        self.pager.page(key, chunk).map(|page| Some(page.entry(row)))
    }

    /// The first message at or after `sequence`.
    pub fn at_least(&self, sequence: u64) -> Poll<Option<Entry>> {
        let Some((key, chunk)) = self.chunks.at_least(sequence) else { return Poll::Ready(None) };
        let page = ready!(self.pager.page(key, chunk));
        match chunk.summary.live_from(page.rank(sequence.max(chunk.summary.first_sequence()))) {
            Some(row) => Poll::Ready(Some(page.entry(row))),
            None => self.at_least(chunk.summary.end),
        }
    }

    /// The sequence and time of [`Messages::at_least`] or, if that needs a page from disk, of the first
    /// message of that page. This neither loads a page nor keeps one in the cache.
    pub fn peek_at_least(&self, sequence: u64) -> Option<(u64, u64)> {
        let (_, chunk) = self.chunks.at_least(sequence)?;
        let Some(resident) = &chunk.resident else { return Some(chunk.summary.first) };
        match chunk.summary.live_from(resident.page.rank(sequence.max(chunk.summary.first_sequence()))) {
            Some(row) => Some(resident.page.entry(row)).map(|entry| (entry.sequence, entry.time)),
            None => self.chunks.at_least(chunk.summary.end).map(|(_, next)| next.summary.first),
        }
    }

    /// The message whose TTL ends first, if it has ended at `time`. The `deadline` function may postpone an
    /// entry's deadline, but must never return an earlier one than it did before.
    pub fn expired(
        &mut self,
        time: u64,
        deadline: impl Fn(Entry) -> Option<(u64, u64)>,
        budget: &mut Budget,
    ) -> Poll<Option<Entry>> {
        while let Some(&earliest @ (due, sequence)) = self.chunks.deadlines.first()
            && due <= time
        {
            let (key, chunk) = self.chunks.at_most(sequence).expect("a deadline belongs to a chunk");
            ready!(self.pager.page(key, chunk));
            let entry = ready!(self.get(sequence));
            if entry.is_some_and(|entry| deadline(entry) <= Some(earliest)) {
                return Poll::Ready(entry);
            }
            budget.charge(self.chunks.change(key, |chunk| chunk.refresh_deadline(&deadline)));
            ready!(budget.take(2));
        }
        Poll::Ready(None)
    }

    /// Appends a message, whose sequence must be above all others. If its subject may have a message,
    /// [`Messages::find_named`] or [`Messages::last_of`] must have been ready for it in this turn.
    pub fn push(&mut self, sequence: u64, time: u64, message: NewMessage<'_>, budget: &mut Budget) -> Entry {
        let NewMessage { subject, headers, payload, ttl_seconds, .. } = message;
        let flags = message.flags | if headers.is_empty() { 0 } else { HAS_HEADERS };
        let bytes = headers.len() + payload.len();
        budget.charge_bytes(bytes + subject.len());
        let (key, is_busy) = self.open_chunk(sequence, bytes, budget);
        let is_named = self.has_named_rows() && self.name_next_row(key, &message);
        let number = if is_named { NAMED } else { self.subjects.intern(subject) };
        let entry = Entry { sequence, time, subject: number, flags, bytes, ttl_seconds };
        self.add_sized(entry, self.size(subject, flags & HAS_HEADERS != 0, bytes));
        self.versions += 1;
        let buffer = self.command_buffer.as_ref().filter(|_| self.shares(payload));
        let shared = buffer.and_then(|buffer| shared_buffer::share(buffer, headers, payload));
        let sizes = self.block_sizes(is_busy);
        self.chunks.change(key, |chunk| {
            chunk.push(entry, sizes, shared.as_ref(), |out| match &shared {
                Some(whole) => chunk::write_head(entry, headers.len(), whole, out),
                None => chunk::write_body(entry, headers, payload, out),
            });
            chunk.version = self.versions;
            chunk.is_unsaved = true;
        });
        entry
    }

    /// Adds a message to the totals of its subject and of the stream.
    pub fn add_to_totals(&mut self, entry: Entry) {
        self.add_sized(entry, self.size_of(entry));
    }

    #[inline]
    fn add_sized(&mut self, entry: Entry, size: u64) {
        if !entry.is_named() {
            self.subjects
                .change(entry.subject, |subject| subject.occurrences.push(entry.sequence, self.listed_max));
        }
        self.count += 1;
        self.bytes += size;
    }

    /// Adds a chunk under a new version. The totals of messages and subjects do not change.
    pub fn insert_chunk(&mut self, key: u64, mut chunk: Box<Chunk>) {
        self.versions += 1;
        chunk.version = self.versions;
        self.chunks.insert(key, chunk);
    }

    /// Returns the key of the chunk that takes the next message, and whether it follows a full one.
    fn open_chunk(&mut self, sequence: u64, bytes: usize, budget: &mut Budget) -> (u64, bool) {
        let (mut page, mut follows_full) = (Page::default(), false);
        if let Some((key, last)) = self.chunks.last() {
            let summary = &last.summary;
            let length = summary.bytes as usize;
            let fits = (summary.rows as usize) < self.rows_max && length + bytes <= self.chunk_bytes_max;
            // Reopening a small chunk prevents a low-traffic stream from getting a new chunk per checkpoint.
            let reopens = fits && last.is_sealed && length < self.block_size / 2;
            let is_wasteful = summary.is_sparse() && (length > self.block_size || !fits);
            if (reopens || is_wasteful) && last.has_all_bodies() {
                self.rewrite(key, None, budget);
                return self.open_chunk(sequence, bytes, budget);
            }
            if fits && !last.is_sealed {
                return (key, false);
            }
            if !last.is_sealed {
                follows_full = length > self.block_size;
                page = Page::after(&last.loaded().page);
                self.chunks.change(key, Chunk::seal);
            }
        }
        self.insert_chunk(
            sequence,
            Box::new(Chunk { resident: Some(Resident::new(page)), ..Chunk::default() }),
        );
        (sequence, follows_full)
    }

    pub(super) fn block_sizes(&self, is_busy: bool) -> BlockSizes {
        BlockSizes { block_size: self.block_size, chunk_bytes_max: self.chunk_bytes_max, is_busy }
    }

    /// Removes a message that was looked up in this turn.
    pub fn remove(&mut self, entry: Entry, budget: &mut Budget) {
        budget.charge(4);
        let (key, chunk) = self.chunks.around(entry.sequence).expect("the message exists");
        let row = chunk.loaded().page.rank(entry.sequence);
        let empties_chunk = chunk.summary.live_rows == 1;
        self.count -= 1;
        self.bytes -= self.size_of(entry);
        if self.unreadable.remove(entry.sequence) {
            self.unreadable_bytes -= self.size_of(entry);
        }
        if entry.is_named() {
            self.forget_name(key, row);
        } else {
            self.subjects.remove(entry.subject, entry.sequence);
        }
        if empties_chunk {
            self.chunks.remove(key);
            if self.count == 0 {
                self.drop_selections();
            }
            return;
        }
        let is_wasteful = self.chunks.change(key, |chunk| {
            chunk.remove(row);
            chunk.is_unsaved = true;
            chunk.summary.bodies_at.is_none() && chunk.summary.is_sparse()
        });
        // Do not rewrite the first chunk, which is usually removed entirely, or the last, which is filling.
        let mut keys = self.chunks.all().keys();
        if is_wasteful && keys.next() != Some(&key) && keys.next_back() != Some(&key) {
            self.rewrite(key, None, budget);
        }
    }

    /// Removes all messages at once, without reading the disk. Freeing their memory may take further calls.
    pub fn purge(&mut self, budget: &mut Budget) -> Poll<()> {
        if self.count > 0 {
            self.count = 0;
            self.bytes = 0;
            self.unreadable = Sequences::None;
            self.unreadable_bytes = 0;
            self.purged_subjects = self.subjects.clear();
            self.drop_selections();
            self.chunks.purge();
            if let Some(tasks) = &mut self.tasks {
                tasks.purge();
            }
        }
        while self.tasks.as_mut().is_some_and(|tasks| tasks.free_purged()) {
            ready!(budget.take(2));
        }
        while self.chunks.free_purged() {
            ready!(budget.take(128));
        }
        while let Some(group) = self.purged_subjects.pop() {
            ready!(budget.take(group.len() / 2));
        }
        Poll::Ready(())
    }

    /// The entries of all live messages, for checks. `read` supplies the pages that are not in memory.
    /// Returns `None` if such a page cannot be read.
    pub fn entries(&self, mut read: impl FnMut(PagePlace) -> Option<Page>) -> Option<Vec<Entry>> {
        let mut entries = Vec::new();
        for chunk in self.chunks.all().values() {
            let page = match &chunk.resident {
                Some(resident) => &resident.page,
                None => &read(chunk.summary.page_at?)?,
            };
            entries.extend(chunk.summary.live().map(|row| page.entry(row)));
        }
        Some(entries)
    }

    /// Asserts that every total matches the entries of all live messages.
    pub fn check(&self, entries: &[Entry], deadline: impl Fn(Entry) -> Option<(u64, u64)>) {
        self.check_with(entries, |entry| self.subject(entry), deadline);
    }

    /// Like [`Messages::check`], for entries whose pages need not be in memory.
    pub fn check_with<'a>(
        &self,
        entries: &[Entry],
        name_of: impl Fn(Entry) -> &'a str,
        deadline: impl Fn(Entry) -> Option<(u64, u64)>,
    ) {
        self.check_names(entries, &name_of);
        self.subjects.check();
        let size = |&entry: &Entry| self.size(name_of(entry), entry.flags & HAS_HEADERS != 0, entry.bytes);
        let bytes = entries.iter().map(size).sum();
        assert_eq!((self.count, self.bytes), (entries.len() as u64, bytes));
        assert_eq!(self.first(), entries.first().map(|entry| (entry.sequence, entry.time)));
        let mut counts = vec![0; self.subjects.numbers() as usize];
        for &entry in entries {
            if !entry.is_named() {
                counts[entry.subject as usize] += 1;
                let hint = self.occurrences(entry.subject).at_least(entry.sequence);
                assert_eq!(
                    hint.map(|hint| hint.range().start),
                    Some(entry.sequence),
                    "its subject covers it"
                );
            }
            if let Some(deadline) = deadline(entry) {
                let earliest =
                    self.chunks.around(entry.sequence).and_then(|(_, chunk)| chunk.summary.deadline);
                assert!(earliest.is_some_and(|earliest| earliest <= deadline), "its TTL is scheduled");
            }
        }
        assert!((0..).zip(counts).all(|(number, count)| self.occurrences(number).count() == count));
    }
}

//! Saves what changed in each stream of a volume since the last checkpoint, over as many turns as that takes.
//!
//! A stream is saved in two passes. The first writes the bulk at the pace of the disk while the stream keeps
//! changing. The second runs between two entries, with applying paused, and writes what changed meanwhile.

use super::background_io::{Appender, FileSet};
use super::bodies::{self, Blocks};
use super::flush::Mark;
use super::pages;
use super::replica::Replica;
use super::root::Root;
use super::scrub::Extents;
use super::segments::Segments;
use super::state::{Header, Item};
use crate::base::budget::Budget;
use crate::base::disk::{Action, BLOCK_BYTES, FileKind, FileName};
use crate::base::frame::{self, HEAD_BYTES};
use crate::index::chunk::{BodiesPlace, Chunk, PagePlace, Summary};
use crate::index::pager::{Load, Part};
use crate::machine::state::Machine;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Poll, ready};

pub const STATE_KINDS: [FileKind; 2] = [FileKind::State, FileKind::StateCopy];
const FRAME_BYTES: usize = 32 << 10;

/// How far one stream is saved.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cursor {
    /// The checkpoint must include the entries up to this index.
    pub index: u64,
    pub has_begun: bool,
    is_second_pass: bool,
    subject: u32,
    chunk: u64,
    compressed: u64,
    consumer: usize,
}

impl Cursor {
    pub fn new(index: u64) -> Cursor {
        Cursor { index, ..Cursor::default() }
    }
}

/// A chunk that a checkpoint writes.
#[derive(Debug)]
pub struct Written {
    pub stream: u64,
    pub page: Load,
    pub places: (BodiesPlace, PagePlace),
}

#[derive(Debug)]
pub struct Checkpoint {
    /// The volume's root, with this checkpoint's numbers.
    root: Root,
    /// It starts new state files instead of appending to them.
    pub is_full: bool,
    /// The state, its copy, the segment and the index.
    files: FileSet<4>,
    frame: Vec<u8>,
    stream: Option<u64>,
    subject: String,
    is_complete: bool,
    pub written: Vec<Written>,
    /// The chunks that first passes have compressed, by stream.
    compressed: BTreeMap<(u64, Load), Blocks>,
    /// For a scrub: what this checkpoint needs of each segment.
    pub needed: Option<BTreeMap<u64, Extents>>,
}

impl Checkpoint {
    /// The checkpoint includes every flush up to `mark`.
    pub fn new(root: &Root, mark: Mark, is_full: bool) -> Checkpoint {
        let mut root = root.clone();
        (root.checkpoint, root.checkpointed) = (root.checkpoint + 1, mark);
        if is_full {
            (root.state, root.state_bytes) = (root.checkpoint, 0);
        }
        let [state, copy] =
            STATE_KINDS.map(|kind| Appender::new(kind.named(root.volume, root.state), root.state_bytes));
        let new = |kind: FileKind| Appender::new(kind.named(root.volume, root.checkpoint), 0);
        Checkpoint {
            files: FileSet::new([state, copy, new(FileKind::Segment), new(FileKind::Index)]),
            root,
            is_full,
            frame: vec![0; HEAD_BYTES],
            stream: None,
            subject: String::new(),
            is_complete: false,
            written: Vec::new(),
            compressed: BTreeMap::new(),
            needed: None,
        }
    }

    /// Whether first passes have to wait for the disk.
    pub fn is_backlogged(&self) -> bool {
        self.files.files[..2].iter().any(Appender::is_backlogged)
    }

    fn put(&mut self, stream: u64, item: &Item<'_>, budget: &mut Budget) {
        if let (Some(needed), Item::Chunk(_, Some(summary))) = (&mut self.needed, item)
            && let Some((bodies, page)) = summary.bodies_at.zip(summary.page_at)
        {
            needed.entry(bodies.segment).or_default().add(bodies.offset, summary.stored_bytes());
            needed.entry(page.segment).or_default().add(page.offset, page.bytes);
        }
        let before = self.frame.len();
        if self.stream.replace(stream) != Some(stream) {
            frame::append(&Item::Stream(stream), &mut self.frame);
        }
        frame::append(item, &mut self.frame);
        budget.charge((self.frame.len() - before) / if matches!(item, Item::Ids(_)) { 128 } else { 16 });
        if self.frame.len() >= FRAME_BYTES {
            self.end_frame();
        }
    }

    fn end_frame(&mut self) {
        let seed = frame::seed(self.root.salt(FileKind::State), self.root.state, self.files.files[0].length);
        self.root.seal(self.root.state, &mut self.frame, seed);
        let frame = Arc::new(std::mem::replace(&mut self.frame, vec![0; HEAD_BYTES]));
        self.files.files[..2].iter_mut().for_each(|file| file.push(&frame));
    }

    pub fn put_deletion(&mut self, stream: u64) {
        self.put(stream, &Item::Deleted, &mut Budget::unbounded());
    }

    fn pace(&self, cursor: &Cursor, budget: &mut Budget) -> Poll<()> {
        if !cursor.is_second_pass && self.is_backlogged() { Poll::Pending } else { budget.take(1) }
    }

    pub fn first_pass(
        &mut self,
        stream: u64,
        machine: &mut Machine,
        cursor: &mut Cursor,
        budget: &mut Budget,
    ) -> Poll<()> {
        if cursor.is_second_pass {
            return Poll::Ready(());
        }
        if !std::mem::replace(&mut cursor.has_begun, true) && self.is_full {
            machine.messages.subjects.mark_all_unsaved();
            machine.duplicates.unsaved = machine.duplicates.count;
        }
        let chunks = &mut machine.messages.chunks;
        while self.is_full
            && let Some((&key, chunk)) = chunks.all().range(cursor.chunk..).next()
        {
            cursor.chunk = key + 1;
            if chunk.summary.is_written() {
                self.put(stream, &Item::Chunk(key, Some(chunk.summary.clone())), budget);
            } else {
                chunks.change(key, |chunk| chunk.is_unsaved = true);
            }
            ready!(self.pace(cursor, budget));
        }
        cursor.chunk = u64::MAX;
        while machine.config.is_compressed()
            && let Some(key) = chunks.unsaved_from(cursor.compressed)
        {
            cursor.compressed = key + 1;
            if let Some(chunk) =
                chunks.all().get(&key).filter(|own| own.is_sealed && own.summary.bodies_at.is_none())
            {
                self.compressed
                    .insert((stream, Load::new(key, chunk, Part::Bodies)), bodies::compress(chunk, budget));
            }
            ready!(budget.take(1));
        }
        cursor.compressed = u64::MAX;
        ready!(self.put_tables(stream, machine, cursor, budget));
        (cursor.is_second_pass, cursor.subject) = (true, 0);
        Poll::Ready(())
    }

    /// No command may be applied from the first call until this is ready and the header is put.
    pub fn second_pass(
        &mut self,
        stream: u64,
        machine: &mut Machine,
        cursor: &mut Cursor,
        budget: &mut Budget,
    ) -> Poll<()> {
        ready!(self.put_tables(stream, machine, cursor, budget));
        while cursor.consumer < machine.consumers.all.capacity() {
            let consumer = machine.consumers.all.get_mut(cursor.consumer);
            cursor.consumer += 1;
            if let Some(consumer) = consumer.filter(|consumer| consumer.is_logged)
                && (std::mem::take(&mut consumer.is_unsaved) || self.is_full)
            {
                let (definition, progress) = (consumer.definition.clone(), consumer.committed().save());
                self.put(stream, &Item::Consumer(&consumer.config.name, definition, progress), budget);
                ready!(budget.take(1));
            }
        }
        while let Some(key) = machine.messages.chunks.pop_unsaved() {
            self.put_chunk(stream, key, machine, budget);
            ready!(budget.take(4));
        }
        Poll::Ready(())
    }

    fn put_tables(
        &mut self,
        stream: u64,
        machine: &mut Machine,
        cursor: &mut Cursor,
        budget: &mut Budget,
    ) -> Poll<()> {
        let subjects = &mut machine.messages.subjects;
        if std::mem::take(&mut subjects.was_cleared) {
            self.put(stream, &Item::ClearSubjects, budget);
        }
        while let Some(number) = subjects.pop_unsaved(cursor.subject) {
            let (name, occurrences) =
                (&subjects.at(number).name, Cow::Borrowed(&subjects.at(number).occurrences));
            let shared = name.bytes().zip(self.subject.bytes()).take_while(|(own, last)| own == last).count();
            let shared = name.floor_char_boundary(shared);
            self.put(stream, &Item::Subject { number, shared, suffix: &name[shared..], occurrences }, budget);
            name.as_str().clone_into(&mut self.subject);
            cursor.subject = number + 1;
            ready!(self.pace(cursor, budget));
        }
        cursor.subject = u32::MAX;
        while let Some(records) = machine.duplicates.pop_unsaved() {
            self.put(stream, &Item::Ids(records.into()), budget);
            if machine.duplicates.unsaved > 0 {
                ready!(self.pace(cursor, budget));
            }
        }
        Poll::Ready(())
    }

    fn put_chunk(&mut self, stream: u64, key: u64, machine: &mut Machine, budget: &mut Budget) {
        let (messages, compresses) = (&mut machine.messages, machine.config.is_compressed());
        let summary = match messages.chunks.all().get(&key).map(|chunk| &chunk.summary) {
            // The rewritten chunk and the old key are both unsaved again.
            Some(summary) if summary.bodies_at.is_none() && summary.is_sparse() => {
                return messages.rewrite(key, None, budget);
            }
            Some(summary) if !summary.is_written() => Some(
                messages
                    .chunks
                    .change(key, |chunk| self.write_chunk((stream, key), chunk, compresses, budget)),
            ),
            summary => summary.cloned(),
        };
        self.put(stream, &Item::Chunk(key, summary), budget);
    }

    /// The chunk itself learns its places only once the checkpoint is durable.
    fn write_chunk(
        &mut self,
        (stream, key): (u64, u64),
        chunk: &mut Chunk,
        compresses: bool,
        budget: &mut Budget,
    ) -> Summary {
        chunk.seal();
        let ([_, _, file, index], segment) = (&mut self.files.files, self.root.checkpoint);
        let bodies_at = chunk.summary.bodies_at.unwrap_or_else(|| {
            let early = self.compressed.remove(&(stream, Load::new(key, chunk, Part::Bodies)));
            let compressed = early.or_else(|| compresses.then(|| bodies::compress(chunk, budget)));
            bodies::write(&self.root, chunk, compressed, file)
        });
        let page = Arc::new(pages::encode(&self.root, &chunk.loaded().page, segment, index.length));
        let page_at =
            PagePlace { segment, offset: file.length, index_offset: index.length, bytes: page.len() as u32 };
        file.push(&page);
        index.push(&page);
        budget.charge_bytes(page.len());
        self.written.push(Written {
            stream,
            page: Load::new(key, chunk, Part::Page),
            places: (bodies_at, page_at),
        });
        let mut summary = chunk.summary.clone();
        (summary.bodies_at, summary.page_at) = (Some(bodies_at), Some(page_at));
        summary
    }

    pub fn put_header(
        &mut self,
        stream: u64,
        machine: &Machine,
        replica: Option<Replica>,
        budget: &mut Budget,
    ) {
        let logged = machine.consumers.all.iter().filter(|(_, consumer)| consumer.is_logged);
        let header = Header {
            birth: machine.birth.clone(),
            config: machine.config_text.clone(),
            counters: machine.counters.clone(),
            handover: machine.handover.clone(),
            bytes: machine.messages.bytes,
            ids: machine.duplicates.count,
            consumers: logged
                .map(|(_, consumer)| (consumer.config.name.clone(), consumer.backlog.tally))
                .collect(),
            replica,
        };
        if machine.replication.is_used() || machine.replication.is_lossy {
            self.put(stream, &Item::Replication(Cow::Borrowed(&machine.replication)), budget);
        }
        if !machine.messages.erasing.is_empty() {
            self.put(stream, &Item::Erasing(Cow::Borrowed(&machine.messages.erasing)), budget);
        }
        self.put(stream, &Item::Header(Box::new(header)), budget);
    }

    /// The number and length of the new segment, if there is one.
    pub fn segment(&self) -> Option<(u64, u64)> {
        Some((self.root.checkpoint, self.files.files[2].length)).filter(|&(_, bytes)| bytes > 0)
    }

    /// Call this once all streams are saved.
    pub fn complete(&mut self, segments: &Segments) {
        if !std::mem::replace(&mut self.is_complete, true) {
            let old = segments
                .0
                .iter()
                .take_while(|_| self.is_full)
                .map(|(&number, segment)| (number, segment.bytes));
            frame::append(&Item::End(old.chain(self.segment()).collect()), &mut self.frame);
            self.end_frame();
        }
    }

    pub fn next_operation(&mut self) -> Option<(FileName, Action)> {
        self.files.next(self.is_complete)
    }

    pub fn created_files(&self) -> impl Iterator<Item = FileName> {
        self.files.created()
    }

    /// Makes a root name this checkpoint.
    pub fn enter_in(&self, root: &mut Root) {
        (root.state, root.checkpoint, root.checkpointed) =
            (self.root.state, self.root.checkpoint, self.root.checkpointed);
        root.state_bytes = self.files.files[0].length.next_multiple_of(BLOCK_BYTES as u64);
    }
}

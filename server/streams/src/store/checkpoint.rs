//! Writes a checkpoint: the changes of each stream of a volume since the last checkpoint, over as many turns
//! as that takes.
//!
//! A stream is saved in two passes. The first writes most of the data, as fast as the disk allows, while the
//! stream keeps changing. The second runs between two entries, with applying paused, and writes the changes
//! made meanwhile.

use super::background_io::{Appender, FileSet};
use super::bodies::{self, Blocks};
use super::fingerprints::Table;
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
use crate::index::block_bytes::BlockBytes;
use crate::index::chunk::{BodiesPlace, Chunk, PagePlace, Summary};
use crate::index::pager::{Load, Part};
use crate::machine::state::Machine;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::task::{Poll, ready};

pub const STATE_KINDS: [FileKind; 2] = [FileKind::State, FileKind::StateCopy];
/// A frame of the state is ended once it has this length.
const FRAME_BYTES: usize = 32 << 10;

/// A checkpoint's progress through one stream.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cursor {
    /// The checkpoint must include the entries up to this local index.
    pub index: u64,
    pub has_begun: bool,
    is_second_pass: bool,
    /// The number of the next subject to save.
    subject: u32,
    /// The key of the next chunk to list in a full checkpoint.
    chunk: u64,
    /// The key of the next chunk to compress.
    compressed: u64,
    /// The slot of the next consumer to save.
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
    pub bodies_at: BodiesPlace,
    pub page_at: PagePlace,
}

#[derive(Debug)]
pub struct Checkpoint {
    /// The volume's root, with this checkpoint's numbers.
    root: Root,
    /// A full checkpoint starts new state files instead of appending to the current ones.
    pub is_full: bool,
    /// The state, its copy, the segment and the index.
    files: FileSet<4>,
    /// The state frame being filled.
    frame: Vec<u8>,
    /// The stream of the last item.
    stream: Option<u64>,
    /// The name in the last subject item. The next name is prefix-compressed against it.
    subject: String,
    /// What follows the pages in the index file.
    fingerprints: Table,
    is_complete: bool,
    pub written: Vec<Written>,
    /// The chunks that first passes have compressed, by stream.
    compressed: BTreeMap<(u64, Load), Blocks>,
    /// Only for a scrub: the byte ranges of each segment that this checkpoint needs.
    pub needed: Option<BTreeMap<u64, Extents>>,
}

impl Checkpoint {
    /// The checkpoint includes every flush up to `mark`.
    pub fn new(root: &Root, mark: Mark, is_full: bool) -> Checkpoint {
        let mut root = root.clone();
        root.checkpoint += 1;
        root.checkpointed = mark;
        if is_full {
            root.state = root.checkpoint;
            root.state_bytes = 0;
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
            fingerprints: Table::default(),
            is_complete: false,
            written: Vec::new(),
            compressed: BTreeMap::new(),
            needed: None,
        }
    }

    /// Whether first passes have to wait for the disk.
    pub fn is_backlogged(&self) -> bool {
        let [state, copy, ..] = &self.files.files;
        state.is_backlogged() || copy.is_backlogged()
    }

    /// The length of the state files, without the frame being filled.
    fn state_length(&self) -> u64 {
        let [state, ..] = &self.files.files;
        state.length
    }

    fn put(&mut self, stream: u64, item: &Item<'_>, budget: &mut Budget) {
        if let (Some(needed), Item::Chunk(_, Some(summary))) = (&mut self.needed, item)
            && let Some((bodies, page)) = summary.bodies_at.zip(summary.page_at)
        {
            needed.entry(bodies.segment).or_default().add(bodies.offset, summary.stored_bytes());
            needed.entry(page.segment).or_default().add_page(page);
        }
        let before = self.frame.len();
        if self.stream.replace(stream) != Some(stream) {
            frame::append(&Item::Stream(stream), &mut self.frame);
        }
        frame::append(item, &mut self.frame);
        let bytes_per_step = if matches!(item, Item::Ids(_)) { 128 } else { 16 };
        budget.charge((self.frame.len() - before) / bytes_per_step);
        if self.frame.len() >= FRAME_BYTES {
            self.end_frame();
        }
    }

    fn end_frame(&mut self) {
        let seed = frame::seed(self.root.salt(FileKind::State), self.root.state, self.state_length());
        self.root.seal(self.root.state, &mut self.frame, seed);
        let frame = BlockBytes::from(std::mem::replace(&mut self.frame, vec![0; HEAD_BYTES]));
        let [state, copy, ..] = &mut self.files.files;
        state.push(&frame);
        copy.push(&frame);
    }

    pub fn put_deletion(&mut self, stream: u64) {
        self.put(stream, &Item::Deleted, &mut Budget::unbounded());
    }

    /// Takes one step of the budget. A first pass also yields while the disk is behind.
    fn throttle(&self, cursor: &Cursor, budget: &mut Budget) -> Poll<()> {
        if !cursor.is_second_pass && self.is_backlogged() { Poll::Pending } else { budget.take(1) }
    }

    /// Saves subjects and message ids, compresses sealed chunks and, in a full checkpoint, lists the chunks
    /// that are already on disk. Commands may be applied between calls.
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
            ready!(self.throttle(cursor, budget));
        }
        cursor.chunk = u64::MAX;
        while machine.config.is_compressed()
            && let Some(key) = chunks.unsaved_from(cursor.compressed)
        {
            cursor.compressed = key + 1;
            if let Some(chunk) =
                chunks.all().get(&key).filter(|chunk| chunk.is_sealed && chunk.summary.bodies_at.is_none())
            {
                self.compressed
                    .insert((stream, Load::new(key, chunk, Part::Bodies)), bodies::compress(chunk, budget));
            }
            ready!(budget.take(1));
        }
        cursor.compressed = u64::MAX;
        ready!(self.put_tables(stream, machine, cursor, budget));
        cursor.is_second_pass = true;
        cursor.subject = 0;
        Poll::Ready(())
    }

    /// Saves the remaining subjects and message ids, the consumers and the unsaved chunks. No command may be
    /// applied from the first call until this is ready and [`Checkpoint::put_header`] has been called.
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
                let definition = consumer.definition.clone();
                let progress = consumer.committed().save();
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

    /// Saves the changed subjects and the new message ids.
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
            let subject = subjects.at(number);
            let name = &subject.name;
            let occurrences = Cow::Borrowed(&subject.occurrences);
            let shared = name
                .bytes()
                .zip(self.subject.bytes())
                .take_while(|(byte, previous)| byte == previous)
                .count();
            let shared = name.floor_char_boundary(shared);
            self.put(stream, &Item::Subject { number, shared, suffix: &name[shared..], occurrences }, budget);
            name.as_str().clone_into(&mut self.subject);
            cursor.subject = number + 1;
            ready!(self.throttle(cursor, budget));
        }
        cursor.subject = u32::MAX;
        while let Some(records) = machine.duplicates.pop_unsaved() {
            self.put(stream, &Item::Ids(records.into()), budget);
            if machine.duplicates.unsaved > 0 {
                ready!(self.throttle(cursor, budget));
            }
        }
        Poll::Ready(())
    }

    fn put_chunk(&mut self, stream: u64, key: u64, machine: &mut Machine, budget: &mut Budget) {
        let compresses = machine.config.is_compressed();
        let messages = &mut machine.messages;
        let summary = match messages.chunks.all().get(&key).map(|chunk| &chunk.summary) {
            // Rewriting marks both the new chunk and the old key as unsaved, so they are saved later.
            Some(summary) if summary.bodies_at.is_none() && summary.is_sparse() => {
                messages.rewrite(key, None, budget);
                return;
            }
            Some(summary) if !summary.is_written() => {
                if messages.has_named_rows() {
                    let [.., index] = &self.files.files;
                    let page = &messages.chunks.all()[&key].loaded().page;
                    self.fingerprints.add(index.length, machine.birth.seed, page);
                    budget.charge(page.rows());
                }
                let write = |chunk: &mut Chunk| self.write_chunk(stream, key, chunk, compresses, budget);
                Some(messages.chunks.change(key, write))
            }
            summary => summary.cloned(),
        };
        self.put(stream, &Item::Chunk(key, summary), budget);
    }

    /// Appends a chunk's page, and its bodies unless they are on disk, and returns a summary with their
    /// locations. The chunk's own summary is updated only once the checkpoint is durable.
    fn write_chunk(
        &mut self,
        stream: u64,
        key: u64,
        chunk: &mut Chunk,
        compresses: bool,
        budget: &mut Budget,
    ) -> Summary {
        chunk.seal();
        let [_, _, file, index] = &mut self.files.files;
        let segment = self.root.checkpoint;
        let bodies_at = chunk.summary.bodies_at.unwrap_or_else(|| {
            let precompressed = self.compressed.remove(&(stream, Load::new(key, chunk, Part::Bodies)));
            let compressed = precompressed.or_else(|| compresses.then(|| bodies::compress(chunk, budget)));
            bodies::write(&self.root, chunk, compressed, file)
        });
        let page = BlockBytes::from(pages::encode(&self.root, &chunk.loaded().page, segment, index.length));
        let page_at = PagePlace {
            segment,
            offset: file.length,
            index_offset: index.length,
            bytes: page.length() as u32,
        };
        file.push(&page);
        index.push(&page);
        budget.charge_bytes(page.length());
        self.written.push(Written { stream, page: Load::new(key, chunk, Part::Page), bodies_at, page_at });
        let mut summary = chunk.summary.clone();
        summary.bodies_at = Some(bodies_at);
        summary.page_at = Some(page_at);
        summary
    }

    /// Ends the items of a stream.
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
                .map(|(_, consumer)| (consumer.config.name.clone(), consumer.backlog.tally.clone()))
                .collect(),
            replica,
        };
        if machine.replication.is_used() || machine.replication.is_lossy {
            self.put(stream, &Item::Replication(Cow::Borrowed(&machine.replication)), budget);
        }
        if !machine.messages.erasing.is_empty() {
            self.put(stream, &Item::Erasing(Cow::Borrowed(&machine.messages.erasing)), budget);
        }
        if machine.messages.has_named_rows() {
            self.root.require_named_rows();
            self.put(stream, &Item::NamedRows, budget);
        }
        self.put(stream, &Item::Header(Box::new(header)), budget);
    }

    /// The number and length of the new segment, if there is one.
    pub fn segment(&self) -> Option<(u64, u64)> {
        let [_, _, segment, _] = &self.files.files;
        (segment.length > 0).then_some((self.root.checkpoint, segment.length))
    }

    /// Writes the end item. Call this once all streams are saved; further calls do nothing.
    pub fn complete(&mut self, segments: &Segments) {
        if self.is_complete {
            return;
        }
        self.is_complete = true;
        let [.., index] = &mut self.files.files;
        let table = std::mem::take(&mut self.fingerprints);
        if let Some(bytes) = table.finish(&self.root, self.root.checkpoint, index.length) {
            index.push(&bytes.into());
        }
        if let Some(needed) = self.needed.as_mut().filter(|_| self.root.has_named_rows()) {
            for &number in segments.0.keys() {
                needed.entry(number).or_default().may_have_names = true;
            }
        }
        let mut listed = Vec::new();
        if self.is_full {
            listed.extend(segments.0.iter().map(|(&number, segment)| (number, segment.bytes)));
        }
        if let Some(new_segment) = self.segment() {
            listed.push(new_segment);
        }
        frame::append(&Item::End(listed), &mut self.frame);
        self.end_frame();
    }

    /// See [`Appender::next`].
    pub fn next_operation(&mut self, flush_bytes: u64) -> Option<(FileName, Action)> {
        self.files.next(self.is_complete, flush_bytes)
    }

    pub fn created_files(&self) -> impl Iterator<Item = FileName> {
        self.files.created()
    }

    /// Updates a root to refer to this checkpoint.
    pub fn record_in_root(&self, root: &mut Root) {
        if self.root.has_named_rows() {
            root.require_named_rows();
        }
        root.state = self.root.state;
        root.checkpoint = self.root.checkpoint;
        root.checkpointed = self.root.checkpointed;
        root.state_bytes = self.state_length().next_multiple_of(BLOCK_BYTES as u64);
    }
}

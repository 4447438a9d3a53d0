//! Moves index pages and bodies between disk and memory. The engine performs the reads.

use super::chunk::{self, Block, BodiesPlace, BodiesSpan, Chunk, Encoding, PagePlace, Recency, Resident};
use super::messages::{Messages, ReadError, Stored};
use super::page::Page;
use super::pager::{Load, Location, Part};
use super::subject_filter::SubjectFilter;
use crate::base::budget::Budget;
use bytes::Bytes;
use std::cell::Cell;
use std::ops::Range;
use std::task::Poll;

const READ_AHEAD_BLOCKS: usize = 8;

impl Messages {
    /// Whether a lookup has had to wait for the disk since the last call.
    pub fn take_miss(&self) -> bool {
        self.pager.has_missed.take()
    }

    /// The error for a message whose body is damaged.
    fn damaged_error(&self) -> ReadError {
        if self.has_intact_replica { ReadError::Failing } else { ReadError::Lost }
    }

    /// Reads a message, or requests it from disk. With `read_ahead`, the following messages are prefetched.
    pub fn read(&mut self, sequence: u64, read_ahead: bool) -> Result<Stored<'_>, ReadError> {
        let Poll::Ready(found) = self.pager.find(&self.chunks, sequence) else { return Err(ReadError::Cold) };
        let (key, chunk, row) = found.ok_or(ReadError::Absent)?;
        if self.unreadable.contains(sequence) {
            return Err(self.damaged_error());
        }
        let Poll::Ready(page) = self.pager.page(key, chunk) else { return Err(ReadError::Cold) };
        let resident = chunk.loaded();
        let span = page.span(row);
        let number = span.start / self.block_size;
        let block = resident.block(number).ok_or_else(|| {
            let is_loading = self.pager.request(Load::new(key, chunk, Part::Block(number)), true);
            if is_loading { ReadError::Cold } else { ReadError::Failing }
        })?;
        block.recency.set(Recency::Used);
        if read_ahead && span.start == block.offset {
            self.prefetch(key, number + 1);
        }
        let entry = page.entry(row);
        let (body, shared) = block.bytes.body(span.start - block.offset..span.end - block.offset);
        // A shared message has never been read from disk.
        if resident.is_from_disk && shared.is_none() && !chunk::is_intact(entry, body) {
            self.unreadable.insert(sequence);
            self.unreadable_bytes += self.size_of(entry);
            self.pager.damaged.push(sequence);
            return Err(self.damaged_error());
        }
        let (header_bytes, whole) = chunk::split_body(body);
        let whole = shared.map_or(whole, |message| message);
        let subject = self.subjects.name_of(page, row);
        Ok(Stored { sequence, time: entry.time, subject, header_bytes, whole })
    }

    /// The headers and the payload of a message, if they are in memory in a shared buffer.
    pub fn shared_buffer(&self, sequence: u64) -> Option<Bytes> {
        let resident = self.chunks.around(sequence)?.1.resident.as_deref()?;
        resident.body(resident.page.rank(sequence), self.block_size)?.1.cloned()
    }

    /// The messages after this one in its block, if that is in memory. The list ends before a body that is
    /// damaged or shared.
    pub fn cached_after(&self, sequence: u64) -> Option<impl Iterator<Item = Stored<'_>>> {
        let (_, chunk) = self.chunks.around(sequence).filter(|_| self.unreadable.count() == 0)?;
        let resident @ Resident { page, .. } = chunk.resident.as_deref()?;
        let mut row = page.rank(sequence);
        let block = resident.block(page.offset(row) / self.block_size)?;
        Some(std::iter::from_fn(move || {
            row = chunk.summary.live_from(row + 1)?;
            let span = page.span(row);
            let body = block.bytes.copied.get(span.start - block.offset..span.end - block.offset)?;
            if resident.is_from_disk && !chunk::is_intact(page.entry(row), body) {
                return None;
            }
            let (header_bytes, whole) = chunk::split_body(body);
            let subject = self.subjects.name_of(page, row);
            Some(Stored { sequence: page.sequence(row), time: page.time(row), subject, header_bytes, whole })
        }))
    }

    /// Requests the missing blocks among the next [`READ_AHEAD_BLOCKS`], starting at `first_block` of chunk
    /// `key`. Stops at the first chunk whose page is not in memory, and requests that page.
    fn prefetch(&self, key: u64, mut first_block: usize) {
        let mut blocks_left = READ_AHEAD_BLOCKS;
        for (&key, chunk) in self.chunks.all().range(key..).take(READ_AHEAD_BLOCKS) {
            let Some(resident @ Resident { page, .. }) = chunk.resident.as_deref() else {
                self.pager.request(Load::new(key, chunk, Part::Page), false);
                return;
            };
            let last_block = page.offset(page.rows() - 1) / self.block_size;
            for number in std::mem::take(&mut first_block)..=last_block {
                if resident.block(number).is_none() && !self.block_span(page, number).is_empty() {
                    self.pager.request(Load::new(key, chunk, Part::Block(number)), false);
                }
                blocks_left -= 1;
                if blocks_left == 0 {
                    return;
                }
            }
        }
    }

    /// The byte range of a block among its chunk's bodies.
    fn block_span(&self, page: &Page, number: usize) -> Range<usize> {
        let start =
            |number| page.offset(page.partition_point(|row| page.offset(row) < number * self.block_size));
        start(number)..start(number + 1)
    }

    /// The chunk of a load, if it still has the same version.
    fn current_chunk(&self, load: Load) -> Option<&Chunk> {
        self.chunks.all().get(&load.key).map(|chunk| &**chunk).filter(|chunk| chunk.version == load.version)
    }

    /// Where to read a load from. Returns `None` if the chunk was removed or rewritten since the request.
    pub fn locate(&self, load: Load) -> Option<Location> {
        let chunk = self.current_chunk(load)?;
        if load.part == Part::Page {
            return chunk.summary.page_at.map(Location::Page);
        }
        let BodiesPlace { segment, offset, encoding } = chunk.summary.bodies_at?;
        let span = match (load.part, encoding) {
            (Part::Block(number), Encoding::Plain) => self.block_span(&chunk.loaded().page, number),
            (Part::Block(_), Encoding::Blocks { .. }) => {
                let BodiesSpan { page, span, .. } = self.bodies_of(load);
                page.blocks_of(span).map(|[_, stored]| stored).reduce(|first, last| first.start..last.end)?
            }
            _ => 0..chunk.summary.stored_bytes() as usize,
        };
        Some(Location::Bodies { segment, offset: offset + span.start as u64, bytes: span.len() })
    }

    /// The bodies that a load requests. [`Messages::locate`] must have succeeded for the load.
    pub fn bodies_of(&self, load: Load) -> BodiesSpan<'_> {
        let chunk = &self.chunks.all()[&load.key];
        let span = match load.part {
            Part::Block(number) => self.block_span(&chunk.loaded().page, number),
            Part::Page | Part::Bodies => 0..chunk.summary.bytes as usize,
        };
        let place = chunk.summary.bodies_at.expect("the load was located");
        BodiesSpan { place, page: &chunk.loaded().page, span }
    }

    /// Completes a load of a page. `is_degraded` means that one of its two copies was unreadable, so the next
    /// checkpoint writes both again.
    pub fn install_page(&mut self, load: Load, page: Page, is_degraded: bool) {
        let recency = self.pager.finish(load);
        if let Some(tasks) = &mut self.tasks {
            tasks.on_page_loaded(load.key);
        }
        self.chunks.change(load.key, |chunk| {
            if self.pager.wants_filters.get() && chunk.subjects.is_none() {
                chunk.subjects = SubjectFilter::of(&page);
            }
            let resident = chunk.resident.insert(Resident::new(page));
            resident.recency.set(recency);
            if is_degraded {
                chunk.summary.page_at = None;
                chunk.is_unsaved = true;
            }
        });
    }

    /// Completes a load of bodies. Bytes missing from a truncated file fail their checksums later.
    pub fn install_bodies(&mut self, load: Load, mut bytes: Vec<u8>, budget: &mut Budget) {
        let recency = Cell::new(self.pager.finish(load));
        let chunk = &self.chunks.all()[&load.key];
        let Part::Block(number) = load.part else {
            if bytes.len() == chunk.summary.bytes as usize {
                self.rewrite(load.key, Some(&bytes), budget);
            }
            return;
        };
        let span = self.block_span(&chunk.loaded().page, number);
        bytes.resize(span.len(), 0);
        self.chunks.change(load.key, |chunk| {
            let resident = chunk.resident.as_mut().expect("a load keeps its page in memory");
            resident.set_block(number, Some(Block { offset: span.start, bytes: bytes.into(), recency }));
            resident.is_from_disk = true;
        });
    }

    /// Drops a chunk whose page is unreadable, and returns its sequences. The totals of subjects and bytes
    /// are then too high, so no command may be applied until a repair has recomputed them.
    pub fn lose(&mut self, load: Load) -> Range<u64> {
        self.pager.finish(load);
        let summary = self.chunks.remove(load.key).summary;
        self.count -= u64::from(summary.live_rows);
        summary.first_sequence()..summary.end
    }

    /// Records where a checkpoint has written a chunk. Returns the parts that can now be evicted.
    pub fn written(&mut self, page: Load, bodies_at: BodiesPlace, page_at: PagePlace) -> Vec<Load> {
        let Some(chunk) = self.current_chunk(page) else { return Vec::new() };
        let blocks = if chunk.summary.bodies_at.is_none() { chunk.loaded().blocks.len() } else { 0 };
        self.chunks.change(page.key, |chunk| {
            chunk.summary.bodies_at = Some(bodies_at);
            chunk.summary.page_at = Some(page_at);
        });
        self.plan_merge(page.key);
        (0..blocks).map(|number| page.with(Part::Block(number))).chain([page]).collect()
    }

    /// The bytes of memory used by a part that is both on disk and in memory.
    pub fn cached_bytes(&self, load: Load) -> Option<usize> {
        let Chunk { summary, resident, .. } = self.current_chunk(load)?;
        match load.part {
            Part::Page => summary.page_at.and(Some(resident.as_ref()?.page_bytes())),
            Part::Block(number) => Some(resident.as_ref()?.block(number)?.bytes.memory_bytes()),
            Part::Bodies => None,
        }
    }

    /// Evicts a part unless it was used since the last call or, with `keeps_awaited`, a reader is about to
    /// use it. Evicting a page also evicts its blocks. Returns whether the part is still cached.
    pub fn evict(&mut self, load: Load, keeps_awaited: bool) -> bool {
        if self.cached_bytes(load).is_none() {
            return false;
        }
        let is_recent = self.tasks.as_ref().is_some_and(|tasks| tasks.is_page_recent(load.key));
        if is_recent && keeps_awaited && load.part == Part::Page {
            return true;
        }
        let is_awaited = |recency: &Cell<Recency>| keeps_awaited && recency.get() == Recency::Awaited;
        // Unless the part is awaited, this also resets its state for the next call.
        let is_retained = |recency: &Cell<Recency>| is_awaited(recency) || recency.take() == Recency::Used;
        let is_loading = self.pager.is_loading_chunk(load);
        self.chunks.change(load.key, |chunk| {
            let resident = chunk.resident.as_mut().expect("the part is in memory");
            if let Part::Block(number) = load.part {
                if !resident.block(number).is_some_and(|block| is_retained(&block.recency)) {
                    resident.set_block(number, None);
                }
                return resident.block(number).is_some();
            }
            let is_needed =
                is_loading || resident.blocks.iter().flatten().any(|block| is_awaited(&block.recency));
            if is_needed || is_retained(&resident.recency) {
                return true;
            }
            chunk.resident = None;
            false
        })
    }
}

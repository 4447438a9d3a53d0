//! Builds the directories of the streams of tasks from the fingerprints in the index files, and replaces
//! the tables of fingerprints that are missing.

use super::context::{Mode, Recovery};
use crate::base::disk::{Action, BLOCK_BYTES, FileKind};
use crate::index::chunk::PagePlace;
use crate::index::directory_loader::{DirectoryLoader, FINGERPRINT_BYTES, fingerprints_of};
use crate::index::pager::{Load, Part};
use crate::store::fingerprints::{self, OFFSET_BYTES, Table};
use crate::store::pages;
use std::collections::BTreeMap;

/// Free space of this many checkpoints is never used for tables. See [`crate::store::headroom`].
const RESERVED_CHECKPOINTS: u64 = 16;

/// A chunk of a stream with named rows.
struct TaskChunk {
    stream: u64,
    seed: u64,
    page: Load,
    rows: usize,
    /// `None` if a copy of the page was found damaged. The page is then in memory.
    place: Option<PagePlace>,
}

impl Recovery<'_> {
    /// The chunks by the segment of their page, and otherwise under 0, which is no segment.
    fn task_chunks(&self) -> BTreeMap<u64, Vec<TaskChunk>> {
        let mut by_segment = BTreeMap::<u64, Vec<TaskChunk>>::new();
        for (&stream, machine) in
            self.recovered.machines.iter().filter(|(_, it)| it.messages.has_named_rows())
        {
            for (&key, chunk) in machine.messages.chunks.all() {
                let place = chunk.summary.page_at;
                let page = Load::new(key, chunk, Part::Page);
                let rows = chunk.summary.rows as usize;
                let chunk = TaskChunk { stream, seed: machine.birth.seed, page, rows, place };
                by_segment.entry(place.map_or(0, |place| place.segment)).or_default().push(chunk);
            }
        }
        by_segment
    }

    fn read_table(&mut self, segment: u64) -> Option<Vec<u8>> {
        let file = self.name(FileKind::Index, segment);
        let end = self.length(file).checked_sub(OFFSET_BYTES as u64)?;
        let offset = u64::from_le_bytes(self.read(file, end, OFFSET_BYTES).try_into().ok()?);
        // A file without a table usually ends with zeros, and always starts with a page.
        let bytes = self.read(file, offset, end.checked_sub(offset).filter(|_| offset > 0)? as usize);
        fingerprints::unseal(&self.root, segment, offset, &bytes)
    }

    /// A check and a repair rely on the pages alone.
    pub(super) fn load_task_directories(&mut self) {
        let mut loaders = BTreeMap::<u64, DirectoryLoader>::new();
        for (segment, chunks) in self.task_chunks() {
            let table = if self.mode == Mode::Serve { self.read_table(segment) } else { None };
            let saved = table.as_deref().and_then(fingerprints::decode).unwrap_or_default();
            let mut is_complete = true;
            for &TaskChunk { stream, seed, page, rows, place } in &chunks {
                let loader = loaders.entry(stream).or_default();
                let found = place.and_then(|place| saved.get(&(place.index_offset, seed)));
                if let Some(fingerprints) = found.filter(|bytes| bytes.len() == rows * FINGERPRINT_BYTES) {
                    loader.add_chunk(self.messages(stream), page.key, fingerprints);
                } else if self.load_page(stream, page) {
                    is_complete = false;
                    let messages = self.messages(stream);
                    let fingerprints = fingerprints_of(seed, &messages.chunks.all()[&page.key].loaded().page);
                    loader.add_chunk(messages, page.key, &fingerprints);
                    self.evict_pages(0);
                }
            }
            if !is_complete {
                let places = chunks.iter().filter_map(|chunk| Some((chunk.seed, chunk.place?)));
                self.without_fingerprints.insert(segment, places.collect());
            }
        }
        for (stream, loader) in loaders {
            loader.finish(self.messages(stream));
        }
    }

    /// The disk space that new tables may take. Unfinished tasks and checkpoints need the rest.
    fn room_for_tables(&mut self) -> u64 {
        let measured = self.files.run(self.name(FileKind::Root, 0), Action::SyncDirectory);
        let free = measured.map_or(0, |bytes| bytes.try_into().map_or(u64::MAX, u64::from_le_bytes));
        free.saturating_sub(RESERVED_CHECKPOINTS * self.sizes.checkpoint_bytes) / 4
    }

    /// Appends a table to each index file that lacks one. The pages are read again, because the tables of a
    /// long history would not fit into memory together. A lack of space only leaves the next start as slow.
    pub(super) fn append_fingerprints(&mut self) {
        if self.without_fingerprints.is_empty() {
            return;
        }
        let mut room = self.room_for_tables();
        for (segment, places) in std::mem::take(&mut self.without_fingerprints) {
            let mut table = Table::default();
            for (seed, place) in places {
                // A page with a damaged copy is about to be written to another segment.
                if let Some((page, false)) = pages::read(self.files, &self.root, place) {
                    table.add(place.index_offset, seed, &page);
                }
            }
            let file = self.name(FileKind::Index, segment);
            let offset = self.length(file).next_multiple_of(BLOCK_BYTES as u64);
            let Some(bytes) = table.finish(&self.root, segment, offset) else { continue };
            let Some(left) = room.checked_sub(bytes.len() as u64) else { return };
            room = left;
            if let Err(failure) = self.files.run(file, Action::Write { offset, bytes, sync: true }) {
                return self
                    .report(format!("{file}: {failure}; the next start reads the pages of tasks again"));
            }
        }
    }
}

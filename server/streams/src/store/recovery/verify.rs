//! Detects damaged index pages and message bodies. A normal start only checks that their files are long
//! enough; a check or a repair reads them all.

use super::context::{Mode, Recovery};
use crate::base::disk::FileKind;
use crate::index::chunk::is_intact;
use crate::index::occurrences::Occurrences;
use crate::index::page::Entry;
use crate::index::pager::{Load, Location, Part};
use crate::store::{bodies, pages};

/// How many pages stay in memory during recovery, and about how many bytes.
const PAGES_MAX: usize = 512;
const PAGES_BYTES_MAX: usize = 16 << 20;

impl Recovery<'_> {
    /// Loads a page unless it is in memory. If it is unreadable, marks the stream as broken and returns
    /// false.
    pub(super) fn load_page(&mut self, stream: u64, load: Load) -> bool {
        let chunk = &self.messages(stream).chunks.all()[&load.key];
        let Some(place) = chunk.summary.page_at.filter(|_| chunk.resident.is_none()) else { return true };
        let [index, segment] =
            [FileKind::Index, FileKind::Segment].map(|kind| self.name(kind, place.segment));
        let Some((page, is_degraded)) = pages::read(self.files, &self.root, place) else {
            let finding =
                self.recovered.machines.get_mut(&stream).expect("the stream exists").lose(load, index);
            self.report_damage(finding);
            return false;
        };
        if is_degraded {
            self.report(format!("{index} is damaged: the copy in {segment} is used"));
            self.recovered.store.changed_since = Some(0);
        }
        let fitting = if page.names.is_some() { PAGES_BYTES_MAX / page.heap_bytes() } else { PAGES_MAX };
        self.evict_pages(fitting.clamp(PAGES_MAX / 16, PAGES_MAX));
        self.messages(stream).install_page(load, page, is_degraded);
        self.pages.push_back((stream, load));
        true
    }

    /// Evicts pages, oldest first, until at most `limit` are loaded.
    pub(super) fn evict_pages(&mut self, limit: usize) {
        while self.pages.len() > limit
            && let Some((stream, page)) = self.pages.pop_front()
        {
            let stays = self.messages(stream).evict(page, false);
            if stays {
                self.pages.push_back((stream, page));
            }
        }
    }

    fn all_chunks(&self, stream: u64) -> Vec<Load> {
        let chunks = self.recovered.machines[&stream].messages.chunks.all();
        chunks.iter().map(|(&key, chunk)| Load::new(key, chunk, Part::Page)).collect()
    }

    /// Whether the file ends before the end of this location.
    fn is_truncated(&self, location: Location) -> bool {
        let (file, offset, bytes) = pages::extent(self.root.volume, location, 0);
        self.length(file) < offset + bytes as u64
    }

    pub(super) fn verify_pages(&mut self) {
        for stream in self.recovered.machines.keys().copied().collect::<Vec<u64>>() {
            for page in self.all_chunks(stream) {
                let location = self.messages(stream).locate(page);
                if location.is_some_and(|location| self.mode != Mode::Serve || self.is_truncated(location)) {
                    self.load_page(stream, page);
                }
            }
        }
        self.load_task_directories();
        for stream in self.recovered.machines.keys().copied().collect::<Vec<u64>>() {
            if self.recovered.machines[&stream].is_broken {
                self.recount(stream);
            }
        }
    }

    /// Recomputes the totals of a stream and of its subjects from the pages that are left.
    fn recount(&mut self, stream: u64) {
        let machine = self.recovered.machines.get_mut(&stream).expect("the stream exists");
        let seed = machine.birth.seed;
        machine.is_broken = false;
        let messages = &mut machine.messages;
        messages.bytes = 0;
        for number in 0..messages.subjects.numbers() {
            messages.subjects.change(number, |subject| subject.occurrences = Occurrences::None);
        }
        for page in self.all_chunks(stream) {
            if self.load_page(stream, page) {
                let messages = self.messages(stream);
                let chunk = &messages.chunks.all()[&page.key];
                let entries: Vec<Entry> =
                    chunk.summary.live().map(|row| chunk.loaded().page.entry(row)).collect();
                messages.count -= entries.len() as u64;
                for entry in entries {
                    messages.add_to_totals(entry);
                }
            }
        }
        self.messages(stream).subjects.reindex(seed);
    }

    pub(super) fn verify_bodies(&mut self) {
        for stream in self.recovered.machines.keys().copied().collect::<Vec<u64>>() {
            for page in self.all_chunks(stream) {
                if let Some(location) = self.messages(stream).locate(page.with(Part::Bodies))
                    && (self.mode != Mode::Serve || self.is_truncated(location))
                    && self.load_page(stream, page)
                {
                    self.verify_chunk(stream, page, location);
                }
            }
        }
    }

    /// Records the messages of a chunk whose bodies fail their checksums. The page must be loaded.
    fn verify_chunk(&mut self, stream: u64, page: Load, location: Location) {
        let (file, offset, bytes) = pages::extent(self.root.volume, location, 0);
        let read = self.read(file, offset, bytes);
        let bodies =
            bodies::decode(&self.root, self.recovered.machines[&stream].messages.bodies_of(page), read);
        let messages = self.messages(stream);
        let chunk = &messages.chunks.all()[&page.key];
        let before = messages.unreadable.count();
        for row in chunk.summary.live() {
            let entry = chunk.loaded().page.entry(row);
            let span = chunk.loaded().page.span(row);
            if !bodies.get(span).is_some_and(|body| is_intact(entry, body)) {
                messages.unreadable.insert(entry.sequence);
                messages.unreadable_bytes += messages.size_of(entry);
            }
        }
        let count = messages.unreadable.count() - before;
        if let Some(first) = messages.unreadable.at_least(page.key) {
            let name = &self.recovered.machines[&stream].config.name;
            self.report(format!(
                "stream {name:?} cannot read message {first} in {file} ({count} in its chunk)"
            ));
        }
    }
}

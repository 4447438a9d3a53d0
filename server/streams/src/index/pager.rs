//! Tracks the pages and blocks that a stream has requested from disk.

use super::chunk::{Chunk, PagePlace, Recency};
use super::chunks::Chunks;
use super::page::Page;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::task::{Poll, ready};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Part {
    /// The index page.
    Page,
    /// The block of bodies with this number.
    Block(usize),
    /// All bodies, in order to rewrite the chunk.
    Bodies,
}

/// Identifies a part of one version of a chunk, to read or to evict.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Load {
    /// The chunk's key in [`Chunks`].
    pub key: u64,
    pub(super) version: u64,
    pub part: Part,
}

impl Load {
    pub fn new(key: u64, chunk: &Chunk, part: Part) -> Load {
        Load { key, version: chunk.version, part }
    }

    /// Another part of the same chunk version.
    pub fn with(self, part: Part) -> Load {
        Load { part, ..self }
    }
}

/// Where a [`Load`] is read from.
#[derive(Clone, Copy, Debug)]
pub enum Location {
    Page(PagePlace),
    Bodies { segment: u64, offset: u64, bytes: usize },
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Status {
    /// No reader is waiting for the load.
    Prefetched,
    /// A reader is waiting for the load.
    Awaited,
    /// The disk has reported errors, and the read is being retried.
    Failing,
}

/// A stream's reads from disk. Lookups request reads through a shared reference.
#[derive(Debug, Default)]
pub struct Pager {
    unfinished: RefCell<BTreeMap<Load, Status>>,
    /// The loads that the engine has not taken yet.
    requests: RefCell<Vec<Load>>,
    /// A lookup has had to wait for the disk. See [`super::messages::Messages::take_miss`].
    pub(super) has_missed: Cell<bool>,
    /// A search for literal subjects has scanned to the end of a page, so loaded pages get a subject filter.
    pub(super) wants_filters: Cell<bool>,
    /// The sequences of the messages found damaged, until the stream's next turn.
    pub damaged: Vec<u64>,
}

impl Pager {
    /// Requests a load unless it is in progress. Returns false if the disk keeps failing to read it.
    pub(super) fn request(&self, load: Load, is_awaited: bool) -> bool {
        let mut unfinished = self.unfinished.borrow_mut();
        let status = unfinished.entry(load).or_insert_with(|| {
            self.requests.borrow_mut().push(load);
            Status::Prefetched
        });
        if is_awaited {
            self.has_missed.set(true);
            *status = Status::Awaited.max(*status);
        }
        *status != Status::Failing
    }

    /// Whether any part of this page's chunk is being loaded. A load of bodies needs the page in memory.
    pub(super) fn is_loading_chunk(&self, page: Load) -> bool {
        self.unfinished.borrow().range(page..=page.with(Part::Bodies)).next().is_some()
    }

    /// Returns a chunk's page, or requests it from disk.
    #[inline]
    pub(super) fn page<'a>(&self, key: u64, chunk: &'a Chunk) -> Poll<&'a Page> {
        let Some(resident) = &chunk.resident else {
            self.request(Load::new(key, chunk, Part::Page), true);
            return Poll::Pending;
        };
        resident.recency.set(Recency::Used);
        Poll::Ready(&resident.page)
    }

    /// Returns the key, the chunk and the row of a live message.
    pub(super) fn find<'a>(
        &self,
        chunks: &'a Chunks,
        sequence: u64,
    ) -> Poll<Option<(u64, &'a Chunk, usize)>> {
        let Some((key, chunk)) = chunks.around(sequence) else { return Poll::Ready(None) };
        // If the chunk's sequences have no gaps, the row is known without the page.
        let row = if chunk.summary.end - key == u64::from(chunk.summary.rows) {
            Some((sequence - key) as usize)
        } else {
            let page = ready!(self.page(key, chunk));
            Some(page.rank(sequence)).filter(|&row| page.sequence(row) == sequence)
        };
        Poll::Ready(row.filter(|&row| chunk.summary.is_live(row)).map(|row| (key, chunk, row)))
    }

    pub fn take_requests(&mut self) -> Vec<Load> {
        self.requests.take()
    }

    pub fn set_failing(&mut self, load: Load) {
        self.unfinished.get_mut().insert(load, Status::Failing);
    }

    /// Ends a load, whether or not it succeeded. Returns the initial cache state of the loaded part.
    pub fn finish(&mut self, load: Load) -> Recency {
        match self.unfinished.get_mut().remove(&load) {
            Some(Status::Awaited | Status::Failing) => Recency::Awaited,
            Some(Status::Prefetched) | None => Recency::Idle,
        }
    }

    /// Returns `Pending` while the bodies of any chunk are being loaded for a rewrite.
    pub(super) fn await_relocation(&self) -> Poll<()> {
        if self.unfinished.borrow().keys().all(|load| load.part != Part::Bodies) {
            return Poll::Ready(());
        }
        self.has_missed.set(true);
        Poll::Pending
    }
}

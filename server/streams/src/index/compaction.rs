//! Compaction: rewrites chunks without their removed messages, and merges small chunks.

use super::chunk::{Chunk, ROWS_MAX, Summary};
use super::messages::Messages;
use super::pager::{Load, Part};
use crate::base::budget::Budget;
use std::task::{Poll, ready};

/// Small chunks at the end of a stream are merged when there are this many.
const SMALL_RUN: usize = 32;

impl Messages {
    /// Replaces a chunk with an unwritten copy of its live messages, appended to the previous chunk if both
    /// are small. `bodies` are required unless the chunk has all of them in memory.
    pub fn rewrite(&mut self, key: u64, bodies: Option<&[u8]>, budget: &mut Budget) {
        let old = self.chunks.remove(key);
        let summary = &old.summary;
        let resident = old.loaded();
        let can_append = |(_, previous): &(u64, &Chunk)| {
            previous.summary.bodies_at.is_none()
                && (previous.summary.rows + summary.live_rows) as usize <= ROWS_MAX / 2
                && (previous.summary.bytes + summary.live_bytes) as usize <= self.chunk_bytes_max / 2
        };
        let (new_key, mut new) = match self.chunks.at_most(key).filter(can_append) {
            Some((previous, _)) => (previous, self.chunks.remove(previous)),
            None => (summary.first_sequence(), Box::default()),
        };
        let sizes = self.block_sizes(false);
        for row in summary.live() {
            let (body, shared) = match bodies {
                Some(bodies) => (&bodies[resident.page.span(row)], None),
                None => resident.body(row, self.block_size).expect("the bodies are in memory"),
            };
            if let Some(tasks) = &mut self.tasks
                && let Some(name) = resident.page.name(row)
            {
                new.name_next_row(name);
                if new_key != key {
                    tasks.relocate(tasks.fingerprint(name), key, new_key);
                    budget.charge(4);
                }
            }
            // The checksum is copied too, so that damage remains detectable. A shared buffer is given up,
            // because the rest of it may hold an erased message.
            new.push(resident.page.entry(row), sizes, None, |out| {
                out.extend_from_slice(body);
                if let Some(message) = shared {
                    out.extend_from_slice(message);
                }
            });
        }
        budget.charge(summary.live_rows as usize);
        budget.charge_bytes(summary.live_bytes as usize);
        new.resident.as_mut().expect("rows were pushed").is_from_disk |=
            resident.is_from_disk || bodies.is_some();
        new.is_sealed = false;
        new.shrink();
        self.insert_chunk(new_key, new);
    }

    /// Returns a predicate for chunks that are on disk and small enough to merge.
    fn is_small(&self) -> impl Fn(&Summary) -> bool + Copy + use<> {
        let bytes_max = self.chunk_bytes_max / 8;
        move |summary| {
            summary.is_written()
                && (summary.rows as usize) < ROWS_MAX / 8
                && (summary.bytes as usize) < bytes_max
        }
    }

    /// Starts a merge if the chunk that was just written ends a run of small chunks. A low-traffic stream
    /// that shares a volume with a busy one gets a chunk per checkpoint. Without merging, the summaries of
    /// these chunks would use more memory than their messages use disk space.
    pub(super) fn plan_merge(&mut self, key: u64) {
        let earlier = self.chunks.all().range(..=key).rev().take(8 * SMALL_RUN);
        let run = earlier.take_while(|(_, chunk)| self.is_small()(&chunk.summary));
        let run_start = run.skip(SMALL_RUN - 1).last().map(|(&key, _)| key);
        self.merge_from = self.merge_from.or(run_start);
    }

    /// Continues a planned merge.
    pub fn merge(&mut self, budget: &mut Budget) -> Poll<()> {
        while let Some(mut from) = self.merge_from {
            let has_more = self.relocate_next(&mut from, self.is_small(), budget);
            self.merge_from = if has_more == Poll::Ready(false) { None } else { Some(from) };
            ready!(has_more);
        }
        Poll::Ready(())
    }

    /// Starts rewriting the first selected chunk at or after the key `from`, and advances `from`. Returns
    /// false if there is none. Only one chunk is read at a time.
    pub fn relocate_next(
        &mut self,
        from: &mut u64,
        is_selected: impl Fn(&Summary) -> bool,
        budget: &mut Budget,
    ) -> Poll<bool> {
        ready!(self.pager.await_relocation());
        for (&key, chunk) in self.chunks.all().range(*from..) {
            *from = key;
            ready!(budget.take(1));
            if is_selected(&chunk.summary) {
                ready!(self.pager.page(key, chunk));
                *from = key + 1;
                if chunk.has_all_bodies() {
                    self.rewrite(key, None, budget);
                } else {
                    self.pager.request(Load::new(key, chunk, Part::Bodies), false);
                }
                return Poll::Ready(true);
            }
        }
        Poll::Ready(false)
    }
}

//! Rewrites chunks without their removed messages.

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
        let (summary, resident) = (&old.summary, old.loaded());
        let joins = |(_, previous): &(u64, &Chunk)| {
            previous.summary.bodies_at.is_none()
                && (previous.summary.rows + summary.live_rows) as usize <= ROWS_MAX / 2
                && (previous.summary.bytes + summary.live_bytes) as usize <= self.chunk_bytes_max / 2
        };
        let (key, mut new) = match self.chunks.at_most(key).filter(joins) {
            Some((previous, _)) => (previous, self.chunks.remove(previous)),
            None => (summary.first.0, Box::default()),
        };
        for row in summary.live() {
            let body = match bodies {
                Some(bodies) => &bodies[resident.page.span(row)],
                None => resident.body(row, self.block_size).expect("the bodies are in memory"),
            };
            // The checksum is copied too, so that damage remains detectable.
            new.push(resident.page.entry(row), self.block_size, |out| out.extend_from_slice(body));
        }
        budget.charge(summary.live_rows as usize);
        budget.charge_bytes(summary.live_bytes as usize);
        new.resident.as_mut().expect("rows were pushed").is_from_disk |=
            resident.is_from_disk || bodies.is_some();
        new.is_sealed = false;
        new.shrink();
        self.insert_chunk(key, new);
    }

    fn is_small(&self) -> impl Fn(&Summary) -> bool + Copy + use<> {
        let bytes_max = self.chunk_bytes_max / 8;
        move |own| own.is_written() && (own.rows as usize) < ROWS_MAX / 8 && (own.bytes as usize) < bytes_max
    }

    /// Call this when a chunk was written. Beside a busy stream, a quiet one gets a chunk per checkpoint, and
    /// without merging their summaries would take more memory than the messages take disk.
    pub(super) fn plan_merge(&mut self, key: u64) {
        let earlier = self.chunks.all().range(..=key).rev().take(8 * SMALL_RUN);
        let run = earlier.take_while(|(_, chunk)| self.is_small()(&chunk.summary));
        self.merge_from = self.merge_from.or(run.skip(SMALL_RUN - 1).last().map(|(&key, _)| key));
    }

    /// Continues a planned merge.
    pub fn merge(&mut self, budget: &mut Budget) -> Poll<()> {
        while let Some(mut from) = self.merge_from {
            let has_more = self.relocate_next(&mut from, self.is_small(), budget);
            self.merge_from = Some(from).filter(|_| has_more != Poll::Ready(false));
            ready!(has_more);
        }
        Poll::Ready(())
    }

    /// Starts rewriting the next chosen chunk from `from` on. Returns false if there is none. Only one chunk
    /// is read at a time.
    pub fn relocate_next(
        &mut self,
        from: &mut u64,
        is_chosen: impl Fn(&Summary) -> bool,
        budget: &mut Budget,
    ) -> Poll<bool> {
        ready!(self.pager.await_relocation());
        for (&key, chunk) in self.chunks.all().range(*from..) {
            *from = key;
            ready!(budget.take(1));
            if is_chosen(&chunk.summary) {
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

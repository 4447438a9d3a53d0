//! Rewrites chunks without their removed messages.

use super::chunk::{Chunk, ROWS_MAX};
use super::messages::Messages;
use super::pager::{Load, Part};
use crate::budget::Budget;
use std::task::{Poll, ready};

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

    /// Starts rewriting the next chunk from `from` on that uses one of the chosen segments. Returns false if
    /// there is none. Only one chunk is read at a time.
    pub fn relocate_next(
        &mut self,
        from: &mut u64,
        is_chosen: impl Fn(u64) -> bool,
        budget: &mut Budget,
    ) -> Poll<bool> {
        ready!(self.pager.await_relocation());
        for (&key, chunk) in self.chunks.all().range(*from..) {
            *from = key;
            ready!(budget.take(1));
            if chunk.summary.disk_usage().into_iter().flatten().any(|(segment, _)| is_chosen(segment)) {
                ready!(self.page(key, chunk));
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

//! Rewrites the chunks that still hold the bodies of erased messages.

use super::chunk::Chunk;
use super::messages::Messages;
use super::pager::{Load, Part};
use crate::base::budget::Budget;
use std::task::{Poll, ready};

fn has_removed_rows(chunk: &Chunk) -> bool {
    chunk.summary.live_rows < chunk.summary.rows
}

impl Messages {
    /// Rewrites the chunk of one erased message. Returns false if none is left.
    pub fn erase_next(&mut self, budget: &mut Budget) -> Poll<bool> {
        let Some(&sequence) = self.erasing.range(self.erasing_from..).next() else {
            return Poll::Ready(false);
        };
        ready!(budget.take(1));
        if let Some((key, chunk)) = self.chunks.at_most(sequence).filter(|own| sequence < own.1.summary.end) {
            ready!(self.pager.page(key, chunk));
            let (has_body, load) = (has_removed_rows(chunk), Load::new(key, chunk, Part::Bodies));
            if has_body && chunk.has_all_bodies() {
                self.rewrite(key, None, budget);
            } else if has_body {
                ready!(self.pager.await_relocation());
                if self.erasing_load.take() == Some(load) {
                    // The read has failed. The next erasure or start tries again.
                    self.erasing_from = sequence + 1;
                    return Poll::Ready(true);
                }
                self.erasing_load = Some(load);
                self.pager.request(load, true);
                return Poll::Pending;
            }
        }
        self.erasing.remove(&sequence);
        Poll::Ready(true)
    }

    /// Has the body of a message that was just removed taken out of the files.
    pub fn erase(&mut self, sequence: u64) {
        self.erasing.extend(self.chunks.is_durable.then_some(sequence));
        self.erasing_from = 0;
    }

    /// Schedules the overwriting of every removed message.
    pub fn erase_all_removed(&mut self, budget: &mut Budget) {
        budget.charge(self.chunks.all().len());
        let chunks = self.chunks.all().iter().filter(|(_, chunk)| has_removed_rows(chunk));
        self.erasing.extend(chunks.map(|(&key, _)| key));
        // No chunk has this sequence. It stands for the chunks that are gone as a whole.
        self.erase(0);
    }
}

//! Secure erasure: rewrites the chunks that still hold the bodies of erased messages.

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
        if let Some((key, chunk)) = self.chunks.at_most(sequence)
            && sequence < chunk.summary.end
        {
            ready!(self.pager.page(key, chunk));
            let needs_rewrite = has_removed_rows(chunk);
            let load = Load::new(key, chunk, Part::Bodies);
            if needs_rewrite && chunk.has_all_bodies() {
                self.rewrite(key, None, budget);
            } else if needs_rewrite {
                ready!(self.pager.await_relocation());
                if self.erasing_load.take() == Some(load) {
                    // The read has failed. The next erasure or server start retries it.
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

    /// Schedules the overwriting of the body of a message that was just removed.
    pub fn erase(&mut self, sequence: u64) {
        if self.chunks.is_durable {
            self.erasing.insert(sequence);
        }
        self.erasing_from = 0;
    }

    /// Has the chunks whose reads have failed rewritten again. Returns whether there are any.
    pub fn retry_erasures(&mut self) -> bool {
        std::mem::take(&mut self.erasing_from) > 0 && !self.erasing.is_empty()
    }

    /// Whether the last message has this sequence. This needs no page.
    pub fn ends_with(&self, sequence: u64) -> bool {
        self.chunks.last().is_some_and(|(_, Chunk { summary, .. })| {
            summary.end - 1 == sequence && summary.is_live(summary.rows as usize - 1)
        })
    }

    /// Schedules the overwriting of every removed message.
    pub fn erase_all_removed(&mut self, budget: &mut Budget) {
        if !self.chunks.is_durable {
            return;
        }
        budget.charge(self.chunks.all().len());
        let chunks = self.chunks.all().iter().filter(|(_, chunk)| has_removed_rows(chunk));
        self.erasing.extend(chunks.map(|(&key, _)| key));
        // No chunk has this sequence. It represents the chunks that were removed entirely.
        self.erase(0);
    }
}

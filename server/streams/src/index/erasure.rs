//! Rewrites the chunks that still hold the bodies of erased messages.

use super::messages::Messages;
use super::pager::{Load, Part};
use crate::budget::Budget;
use std::task::{Poll, ready};

impl Messages {
    /// Rewrites the chunk of one erased message. Returns false if none is left.
    pub fn erase_next(&mut self, budget: &mut Budget) -> Poll<bool> {
        let Some(&sequence) = self.erasing.range(self.erasing_from..).next() else {
            return Poll::Ready(false);
        };
        ready!(budget.take(1));
        if let Some((key, chunk)) = self.chunks.at_most(sequence).filter(|own| sequence < own.1.summary.end) {
            let (page, load) = (ready!(self.pager.page(key, chunk)), Load::new(key, chunk, Part::Bodies));
            let has_body = page.sequence(page.rank(sequence)) == sequence;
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
}

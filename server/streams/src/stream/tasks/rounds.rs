//! Gives a turn to each piece of work in a queue, in rounds that may span several turns of the stream.

use std::collections::VecDeque;
use std::task::Poll;

use super::site::Site;
use crate::base::time::MILLISECOND;

const STEPS: i64 = 8192;
/// How soon work that waits is looked at again, if nothing wakes the stream.
const REVIEW_NANOS: u64 = 100 * MILLISECOND;

#[derive(Debug)]
pub struct Rounds<T> {
    pub items: VecDeque<T>,
    /// The items that have not had their turn in this round.
    left: usize,
    /// One has used up the budget in this round, and so needs the next at once.
    has_more: bool,
}

impl<T> Default for Rounds<T> {
    fn default() -> Self {
        Rounds { items: VecDeque::new(), left: 0, has_more: false }
    }
}

impl<T> Rounds<T> {
    /// An item stays until `advance` is ready. Returns the monotonic time at which to call this again.
    pub fn serve(
        &mut self,
        site: &mut Site<'_, '_>,
        mut advance: impl FnMut(&mut T, &mut Site<'_, '_>) -> Poll<()>,
    ) -> Option<u64> {
        if self.left == 0 {
            self.left = self.items.len();
            self.has_more = false;
        }
        site.run(STEPS, |site| {
            while self.left > 0 && !site.turn.budget.is_spent() {
                self.left -= 1;
                let mut item = self.items.pop_front().expect("it was counted");
                if advance(&mut item, site).is_pending() {
                    self.has_more |= site.turn.budget.is_spent();
                    self.items.push_back(item);
                }
                site.turn.budget.charge(4);
            }
            Poll::Ready(())
        });
        let due = if self.left > 0 || self.has_more { 0 } else { site.turn.clock.now + REVIEW_NANOS };
        self.items.front().map(|_| due)
    }
}

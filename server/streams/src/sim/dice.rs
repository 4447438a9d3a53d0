//! Seeded random choices.

use twox_hash::XxHash3_64;

/// A deterministic random number generator. The field is its state, initially the seed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Dice(pub u64);

impl Dice {
    /// Returns a number in `0..bound`.
    pub fn below(&mut self, bound: usize) -> usize {
        self.0 = XxHash3_64::oneshot(&self.0.to_le_bytes());
        self.0 as usize % bound
    }

    /// Returns true with a probability of `1 / count`.
    pub fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }
}

//! Seeded random choices.

use twox_hash::XxHash3_64;

#[derive(Clone, Copy, Debug, Default)]
pub struct Dice(pub u64);

impl Dice {
    pub fn below(&mut self, bound: usize) -> usize {
        self.0 = XxHash3_64::oneshot(&self.0.to_le_bytes());
        self.0 as usize % bound
    }

    pub fn one_in(&mut self, many: usize) -> bool {
        self.below(many) == 0
    }

    pub fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())].clone()
    }
}

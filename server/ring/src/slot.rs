//! Slots, which identify the sockets of a ring.

/// The index of a socket in the ring's table.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, PartialOrd, Ord)]
pub struct Slot(pub u32);

/// Finds the lowest unused slot, where the kernel does not allocate slots itself.
pub(crate) struct FreeSlots {
    /// One bit per slot, set while it is in use.
    used: Vec<u64>,
    count: u32,
    /// All words before this one are full.
    first_word: usize,
}

impl FreeSlots {
    pub fn new(count: u32) -> FreeSlots {
        FreeSlots { used: vec![0; count.div_ceil(64) as usize], count, first_word: 0 }
    }

    pub fn lowest(&mut self) -> Option<Slot> {
        self.first_word += self.used[self.first_word..].iter().position(|&word| word != u64::MAX)?;
        let slot = self.first_word as u32 * 64 + self.used[self.first_word].trailing_ones();
        (slot < self.count).then_some(Slot(slot))
    }

    pub fn take(&mut self, slot: Slot) {
        self.used[slot.0 as usize / 64] |= 1 << (slot.0 % 64);
    }

    pub fn release(&mut self, slot: Slot) {
        self.used[slot.0 as usize / 64] &= !(1 << (slot.0 % 64));
        self.first_word = self.first_word.min(slot.0 as usize / 64);
    }
}

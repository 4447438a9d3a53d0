//! The sizes of the two regions, and the offsets in them.

pub const RING_BYTES_MIN: u32 = 4 << 10;
pub const RING_BYTES_MAX: u32 = 4 << 20;
pub const SLOTS_MAX: u32 = 64;
/// The limit on all slots of a connection together.
pub const POOL_BYTES_MAX: u64 = 16 << 20;

// Words that change at different times are 128 bytes apart, because CPUs fetch cache lines in pairs.
pub(crate) const WRITTEN: usize = 0;
pub(crate) const LOANS_WRITTEN: usize = 8;
pub(crate) const READ: usize = 128;
pub(crate) const LOANS_READ: usize = 136;
pub(crate) const WAKE: usize = 256;
const LOAN_TABLE: usize = 1024;
pub(crate) const RING: usize = 4096;

/// The offset of a loan's two words: its position in the stream, then its slot and length.
pub(crate) fn loan_entry(number: u64) -> usize {
    LOAN_TABLE + (number % u64::from(SLOTS_MAX)) as usize * 16
}

/// The sizes of a connection. Each region has a header and a ring; the client's also has the slots.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Layout {
    /// A power of two.
    pub ring_bytes: u32,
    pub slots: u32,
    pub slot_bytes: u32,
}

impl Layout {
    pub fn is_valid(self) -> bool {
        self.ring_bytes.is_power_of_two()
            && (RING_BYTES_MIN..=RING_BYTES_MAX).contains(&self.ring_bytes)
            && self.slots <= SLOTS_MAX
            && u64::from(self.slots) * u64::from(self.slot_bytes) <= POOL_BYTES_MAX
    }

    pub fn without_slots(self) -> Layout {
        Layout { slots: 0, slot_bytes: 0, ..self }
    }

    pub fn client_bytes(self) -> usize {
        self.slot_offset(self.slots)
    }

    pub fn server_bytes(self) -> usize {
        RING + self.ring_bytes as usize
    }

    /// The size of both regions.
    pub fn bytes(self) -> usize {
        self.client_bytes() + self.server_bytes()
    }

    pub(crate) fn slot_offset(self, slot: u32) -> usize {
        self.server_bytes() + slot as usize * self.slot_bytes as usize
    }
}

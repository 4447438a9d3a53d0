//! A region in which loom reports two accesses to a byte that the positions have not ordered.

use crate::layout::{LOANS_READ, LOANS_WRITTEN, READ, RING, WAKE, WRITTEN, loan_entry};
use loom::sync::atomic::AtomicU64;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// A clone is another mapping of the same memory.
#[derive(Clone, Debug)]
pub struct Region {
    words: Rc<BTreeMap<usize, AtomicU64>>,
    /// The ring and the slots.
    bytes: Rc<[Cell<u8>]>,
    accesses: Rc<[loom::cell::Cell<()>]>,
}

impl Region {
    /// The header has the entries of two loans.
    pub fn new(bytes: usize) -> Region {
        let loans = (loan_entry(0)..loan_entry(2)).step_by(8);
        let offsets = [WRITTEN, LOANS_WRITTEN, READ, LOANS_READ, WAKE].into_iter().chain(loans);
        Region {
            words: Rc::new(offsets.map(|offset| (offset, AtomicU64::new(0))).collect()),
            bytes: (RING..bytes).map(|_| Cell::new(0)).collect(),
            accesses: (RING..bytes).map(|_| loom::cell::Cell::new(())).collect(),
        }
    }

    pub fn word(&self, offset: usize) -> &AtomicU64 {
        &self.words[&offset]
    }

    /// Counts as a write.
    pub fn pointer(&self, offset: usize, bytes: usize) -> *mut u8 {
        self.accesses[offset - RING..][..bytes].iter().for_each(|access| access.set(()));
        self.bytes[offset - RING..].as_ptr().cast_mut().cast()
    }

    pub fn copy_in(&self, offset: usize, from: &[u8]) {
        for (index, &byte) in (offset - RING..).zip(from) {
            self.accesses[index].set(());
            self.bytes[index].set(byte);
        }
    }

    pub fn copy_out(&self, offset: usize, into: &mut [u8]) {
        for (index, byte) in (offset - RING..).zip(into) {
            self.accesses[index].get();
            *byte = self.bytes[index].get();
        }
    }

    pub fn prefetch(&self, _offset: usize) {}
}

//! Encoded frames that many outboxes share.

use bytes::Bytes;
use std::cell::Cell;
use std::rc::Rc;

/// The cost of one more reference: an entry in a queue that may be half empty.
pub const REFERENCE_BYTES: usize = 80;

/// Bytes that are counted more than once, because each outbox counts shared frames in full.
#[derive(Clone, Default, Debug)]
pub struct Overcount(Rc<Cell<usize>>);

impl Overcount {
    pub fn bytes(&self) -> usize {
        self.0.get()
    }
}

#[derive(Debug)]
struct Block {
    bytes: Bytes,
    overcount: Overcount,
}

impl Block {
    /// The overcount that one more reference adds.
    fn spared(&self) -> usize {
        self.bytes.len().saturating_sub(REFERENCE_BYTES)
    }
}

/// A counted reference to shared frames.
#[derive(Debug)]
pub struct SharedFrames(Rc<Block>);

impl SharedFrames {
    pub fn new(bytes: &[u8], overcount: &Overcount) -> SharedFrames {
        SharedFrames(Rc::new(Block { bytes: Bytes::copy_from_slice(bytes), overcount: overcount.clone() }))
    }

    pub fn bytes(&self) -> &Bytes {
        &self.0.bytes
    }

    /// Adds a reference.
    pub fn again(&self) -> SharedFrames {
        let Overcount(overcount) = &self.0.overcount;
        overcount.set(overcount.get() + self.0.spared());
        SharedFrames(Rc::clone(&self.0))
    }
}

impl Drop for SharedFrames {
    fn drop(&mut self) {
        if Rc::strong_count(&self.0) > 1 {
            let Overcount(overcount) = &self.0.overcount;
            debug_assert!(overcount.get() >= self.0.spared(), "accounting underflow");
            overcount.set(overcount.get() - self.0.spared());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_frames_are_counted_once_in_any_drop_order() {
        let overcount = Overcount::default();
        let first = SharedFrames::new(&[0; 100 + REFERENCE_BYTES], &overcount);
        let others = [first.again(), first.again()];
        let alone = SharedFrames::new(&[0; 7], &overcount);
        assert_eq!(overcount.bytes(), 200);
        drop(first);
        assert_eq!(overcount.bytes(), 100);
        drop((others, alone));
        assert_eq!(overcount.bytes(), 0);
    }
}

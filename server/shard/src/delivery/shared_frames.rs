//! Bytes that many outboxes hold, which take memory once.

use bytes::Bytes;
use std::cell::Cell;
use std::rc::Rc;

/// What a further reference takes: its place in a queue, which has room for twice as many as there are.
pub const REFERENCE_BYTES: usize = 80;

/// What is counted of them more than once, where each outbox counts all it holds.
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
    doubled: Overcount,
}

impl Block {
    /// What a further reference is counted for and does not take.
    fn spared(&self) -> usize {
        self.bytes.len().saturating_sub(REFERENCE_BYTES)
    }
}

/// One reference to such bytes.
#[derive(Debug)]
pub struct SharedFrames(Rc<Block>);

impl SharedFrames {
    pub fn new(bytes: &[u8], doubled: &Overcount) -> SharedFrames {
        SharedFrames(Rc::new(Block { bytes: Bytes::copy_from_slice(bytes), doubled: doubled.clone() }))
    }

    pub fn bytes(&self) -> &Bytes {
        &self.0.bytes
    }

    /// A further reference.
    pub fn again(&self) -> SharedFrames {
        let Overcount(doubled) = &self.0.doubled;
        doubled.set(doubled.get() + self.0.spared());
        SharedFrames(Rc::clone(&self.0))
    }
}

impl Drop for SharedFrames {
    fn drop(&mut self) {
        if Rc::strong_count(&self.0) > 1 {
            let Overcount(doubled) = &self.0.doubled;
            debug_assert!(doubled.get() >= self.0.spared(), "further references were counted");
            doubled.set(doubled.get() - self.0.spared());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_many_hold_is_counted_once_however_they_let_go() {
        let doubled = Overcount::default();
        let first = SharedFrames::new(&[0; 100 + REFERENCE_BYTES], &doubled);
        let others = [first.again(), first.again()];
        let alone = SharedFrames::new(&[0; 7], &doubled);
        assert_eq!(doubled.bytes(), 200);
        drop(first);
        assert_eq!(doubled.bytes(), 100);
        drop((others, alone));
        assert_eq!(doubled.bytes(), 0);
    }
}

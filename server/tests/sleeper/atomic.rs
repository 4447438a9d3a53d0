//! Loom's atomics, with each store as a swap.
//!
//! Loom does not order a store after a concurrent swap that has read the previous value, as Rust's memory
//! model does. It would therefore let a late swap undo the flag of a shard's next sleep.

pub use loom::sync::atomic::{Ordering, fence};

#[derive(Debug)]
pub struct AtomicBool(loom::sync::atomic::AtomicBool);

impl AtomicBool {
    pub fn new(value: bool) -> AtomicBool {
        AtomicBool(value.into())
    }

    pub fn load(&self, order: Ordering) -> bool {
        self.0.load(order)
    }

    pub fn store(&self, value: bool, order: Ordering) {
        self.swap(value, order);
    }

    pub fn swap(&self, value: bool, order: Ordering) -> bool {
        self.0.swap(value, order)
    }
}

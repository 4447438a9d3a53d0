//! A model of the rtrb queue, which cannot be compiled with loom's atomics. It has the same orderings.

use loom::cell::Cell;
use loom::sync::atomic::Ordering::{Acquire, Release};
use loom::sync::atomic::{AtomicBool, AtomicUsize};
use std::fmt;
use std::rc::Rc;

pub struct RingBuffer<T> {
    slots: Vec<Cell<Option<T>>>,
    head: AtomicUsize,
    tail: AtomicUsize,
    is_abandoned: AtomicBool,
}

impl<T> RingBuffer<T> {
    #[allow(clippy::new_ret_no_self, reason = "this is rtrb's signature")]
    pub fn new(capacity: usize) -> (Producer<T>, Consumer<T>) {
        let ring = Rc::new(RingBuffer {
            slots: (0..capacity).map(|_| Cell::new(None)).collect(),
            head: AtomicUsize::new(0),
            tail: AtomicUsize::new(0),
            is_abandoned: AtomicBool::new(false),
        });
        (Producer { ring: Rc::clone(&ring), tail: 0 }, Consumer { ring, head: 0 })
    }
}

impl<T> fmt::Debug for RingBuffer<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("RingBuffer")
    }
}

pub enum PushError<T> {
    Full(T),
}

#[derive(Debug)]
pub struct Producer<T> {
    ring: Rc<RingBuffer<T>>,
    tail: usize,
}

impl<T> Producer<T> {
    pub fn push(&mut self, item: T) -> Result<(), PushError<T>> {
        if self.is_full() {
            return Err(PushError::Full(item));
        }
        self.ring.slots[self.tail % self.ring.slots.len()].set(Some(item));
        self.tail += 1;
        self.ring.tail.store(self.tail, Release);
        Ok(())
    }

    pub fn is_full(&self) -> bool {
        self.tail - self.ring.head.load(Acquire) == self.ring.slots.len()
    }

    pub fn is_abandoned(&self) -> bool {
        self.ring.is_abandoned.load(Acquire)
    }
}

#[derive(Debug)]
pub struct Consumer<T> {
    ring: Rc<RingBuffer<T>>,
    head: usize,
}

#[derive(Debug)]
pub struct Empty;

impl<T> Consumer<T> {
    pub fn pop(&mut self) -> Result<T, Empty> {
        if self.is_empty() {
            return Err(Empty);
        }
        let item = self.ring.slots[self.head % self.ring.slots.len()].take();
        self.head += 1;
        self.ring.head.store(self.head, Release);
        Ok(item.expect("a filled slot"))
    }

    pub fn is_empty(&self) -> bool {
        self.ring.tail.load(Acquire) == self.head
    }
}

impl<T> Drop for Consumer<T> {
    fn drop(&mut self) {
        self.ring.is_abandoned.store(true, Release);
    }
}

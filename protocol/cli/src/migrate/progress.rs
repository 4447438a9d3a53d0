//! Progress lines on standard error.

use crate::output::Output;
use std::cell::Cell;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(2);

pub struct Progress {
    out: Output,
    label: String,
    /// Follows the count.
    unit: String,
    pub done: Cell<u64>,
    printed: Cell<Instant>,
}

impl Progress {
    pub fn new(out: Output, label: String, unit: String) -> Progress {
        Progress { out, label, unit, done: Cell::new(0), printed: Cell::new(Instant::now()) }
    }

    pub fn add(&self, count: u64) {
        self.done.set(self.done.get() + count);
        if self.printed.get().elapsed() >= INTERVAL {
            self.printed.set(Instant::now());
            self.out.note(format!("{} {} {}", self.label, self.done.get(), self.unit));
        }
    }
}

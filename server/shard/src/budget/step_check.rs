//! Checks in debug builds that each event was charged for the work it did.
//!
//! Uncharged work could stall all clients, so work is counted where it happens and compared with the charges.
//! Release builds count nothing.

use std::cell::{Cell, RefCell};
use std::panic::Location;

thread_local! {
    /// Steps by source location.
    static DONE: RefCell<Vec<(&'static Location<'static>, usize)>> = const { RefCell::new(Vec::new()) };
    static CHARGED: Cell<usize> = const { Cell::new(0) };
    static FREE: Cell<usize> = const { Cell::new(PIECE) };
}

/// The tolerated ratio of work to charges, since some work takes less than a step's 50 ns.
const WORK_PER_STEP_MAX: usize = 8;

/// Uncharged steps allowed per event. Clients wait this long for one increment anyway.
const PIECE: usize = 1 << 13;

/// The stricter allowance for simulations, whose small state would otherwise hide missing charges.
const FREE_IN_SIMULATIONS: usize = 256;

/// Applies the allowance for simulations to this thread.
pub fn be_strict() {
    FREE.set(FREE_IN_SIMULATIONS);
}

/// Records work that was done.
#[inline(always)]
#[cfg_attr(debug_assertions, track_caller)]
pub fn record(steps: usize) {
    if cfg!(debug_assertions) {
        let place = Location::caller();
        DONE.with_borrow_mut(|done| match done.iter_mut().find(|(other, _)| std::ptr::eq(*other, place)) {
            Some((_, taken)) => *taken += steps,
            None => done.push((place, steps)),
        });
    }
}

/// Records steps that were charged.
#[inline(always)]
pub fn charged(steps: usize) {
    if cfg!(debug_assertions) {
        CHARGED.set(CHARGED.get() + steps);
    }
}

/// The steps that the last event was charged.
pub fn charged_for_event() -> usize {
    CHARGED.get()
}

/// Starts counting for an event.
#[inline(always)]
pub fn begin() {
    if cfg!(debug_assertions) {
        DONE.with_borrow_mut(Vec::clear);
        CHARGED.set(0);
    }
}

/// Asserts that the event's work was charged.
#[inline(always)]
pub fn end() {
    if cfg!(debug_assertions) {
        DONE.with_borrow(|done| {
            let (all, charged) = (done.iter().map(|(_, steps)| steps).sum::<usize>(), CHARGED.get());
            assert!(
                all <= WORK_PER_STEP_MAX * charged + FREE.get(),
                "an event did {all} steps of work but was charged {charged}: {done:?}"
            );
        });
    }
}

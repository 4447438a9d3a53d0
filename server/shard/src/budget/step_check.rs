//! What an event took, counted where it is done and not where it is charged.
//!
//! Work that nobody priced would be everybody's stall, so each event of a debug build is held against what
//! was charged for it. A release counts nothing.

use std::cell::{Cell, RefCell};
use std::panic::Location;

thread_local! {
    /// By the place that counts it.
    static DONE: RefCell<Vec<(&'static Location<'static>, usize)>> = const { RefCell::new(Vec::new()) };
    static CHARGED: Cell<usize> = const { Cell::new(0) };
    static FREE: Cell<usize> = const { Cell::new(PIECE) };
}

/// So many steps may be done for each that was charged: a step is about 50 ns, and some things take less.
const DONE_A_STEP_MAX: usize = 8;

/// What any event may do for nothing: others wait for so much anyway.
const PIECE: usize = 1 << 13;

/// What one may do where a simulation looks for prices that are missing: it has few of everything.
const FREE_IN_SIMULATIONS: usize = 256;

/// The events of this thread are those of a simulation.
pub fn be_strict() {
    FREE.set(FREE_IN_SIMULATIONS);
}

/// Something was done that takes about so many steps.
#[inline(always)]
#[cfg_attr(debug_assertions, track_caller)]
pub fn did(steps: usize) {
    if cfg!(debug_assertions) {
        let place = Location::caller();
        DONE.with_borrow_mut(|done| match done.iter_mut().find(|(other, _)| std::ptr::eq(*other, place)) {
            Some((_, taken)) => *taken += steps,
            None => done.push((place, steps)),
        });
    }
}

/// So many steps were charged.
#[inline(always)]
pub fn charged(steps: usize) {
    if cfg!(debug_assertions) {
        CHARGED.set(CHARGED.get() + steps);
    }
}

/// An event begins.
#[inline(always)]
pub fn begin() {
    if cfg!(debug_assertions) {
        DONE.with_borrow_mut(Vec::clear);
        CHARGED.set(0);
    }
}

/// It is handled, and all of it was paid for.
#[inline(always)]
pub fn end() {
    if cfg!(debug_assertions) {
        DONE.with_borrow(|done| {
            let (all, charged) = (done.iter().map(|(_, steps)| steps).sum::<usize>(), CHARGED.get());
            assert!(
                all <= DONE_A_STEP_MAX * charged + FREE.get(),
                "an event did what takes {all} steps, and {charged} were charged: {done:?}"
            );
        });
    }
}

//! Tests that saturate the machine. A separate executable keeps them from starving other tests.

mod fuzzer;
mod harness;
mod hostile;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Lets one test at a time generate load, so that it does not delay the clients of another test.
fn lock_machine() -> MutexGuard<'static, ()> {
    static MACHINE: Mutex<()> = Mutex::new(());
    MACHINE.lock().unwrap_or_else(PoisonError::into_inner)
}

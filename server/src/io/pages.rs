//! Transparent huge pages. One is cleared while everybody waits, for up to 5 ms on a virtual machine, so only
//! memory that is touched before clients are served may have them.

use rustix::thread::disable_transparent_huge_pages;
use std::sync::{Mutex, PoisonError};

/// No memory of the process gets any from now on.
pub fn keep_small() {
    let _refused = disable_transparent_huge_pages(true);
}

/// Makes something whose memory is touched at once, and may lie in huge pages.
pub fn allow_huge<T>(make: impl FnOnce() -> T) -> T {
    // The switch is the process's.
    static SWITCH: Mutex<()> = Mutex::new(());
    let _alone = SWITCH.lock().unwrap_or_else(PoisonError::into_inner);
    let _refused = disable_transparent_huge_pages(false);
    let made = make();
    keep_small();
    made
}

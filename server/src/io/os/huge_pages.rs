//! Transparent huge pages. Zeroing one stalls a shard for up to 5 ms on a virtual machine, so they are
//! allowed only for memory that is touched at startup.

use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};
use std::sync::{LazyLock, Mutex, PoisonError};

/// The setting inherited from the parent process.
static WERE_DISABLED: LazyLock<bool> =
    LazyLock::new(|| transparent_huge_pages_are_disabled().unwrap_or(false));

/// Disables transparent huge pages for the process.
pub fn disable() {
    LazyLock::force(&WERE_DISABLED);
    let _refused = disable_transparent_huge_pages(true);
}

/// Allows huge pages while `make` runs. It must touch its memory immediately.
pub fn allow_huge<T>(make: impl FnOnce() -> T) -> T {
    // The setting is process-wide.
    static SWITCH: Mutex<()> = Mutex::new(());
    let _alone = SWITCH.lock().unwrap_or_else(PoisonError::into_inner);
    let _refused = disable_transparent_huge_pages(*WERE_DISABLED);
    let made = make();
    disable();
    made
}

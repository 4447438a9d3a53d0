//! Transparent huge pages. One is cleared while everybody waits, for up to 5 ms on a virtual machine, so only
//! memory that is touched before clients are served may have them.

use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};
use std::sync::{LazyLock, Mutex, PoisonError};

/// By whoever started the server.
static WERE_DISABLED: LazyLock<bool> =
    LazyLock::new(|| transparent_huge_pages_are_disabled().unwrap_or(false));

/// No memory of the process gets any from now on.
pub fn keep_small() {
    LazyLock::force(&WERE_DISABLED);
    let _refused = disable_transparent_huge_pages(true);
}

/// Makes something whose memory is touched at once, and may lie in huge pages.
pub fn allow_huge<T>(make: impl FnOnce() -> T) -> T {
    // The switch is the process's.
    static SWITCH: Mutex<()> = Mutex::new(());
    let _alone = SWITCH.lock().unwrap_or_else(PoisonError::into_inner);
    let _refused = disable_transparent_huge_pages(*WERE_DISABLED);
    let made = make();
    keep_small();
    made
}

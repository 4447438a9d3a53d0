//! The atomics of [`super::wakeup`]. Its test replaces this module with loom's model.

pub use std::sync::atomic::{AtomicBool, Ordering, fence};

//! The server-wide limit on shared memory.

use crate::config::ShmSettings;
use ringbolt_shm::Layout;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Each connection has two mappings, and by default Linux allows a process 65,530.
const CONNECTIONS_MAX: usize = 16_384;

#[derive(Clone, Debug)]
pub struct Budget {
    settings: ShmSettings,
    used_bytes: Arc<AtomicUsize>,
}

/// A connection's part of the budget, returned on drop.
#[derive(Debug)]
pub struct Reservation {
    pub layout: Layout,
    bytes: usize,
    used_bytes: Arc<AtomicUsize>,
}

impl Budget {
    pub fn new(settings: ShmSettings) -> Budget {
        Budget { settings, used_bytes: Arc::default() }
    }

    pub fn is_enabled(&self) -> bool {
        self.settings.bytes_max > 0
    }

    /// Slots are granted only within the first half of the budget, so that they cannot crowd out rings.
    pub fn reserve(&self, requested: Layout) -> Option<Reservation> {
        let ShmSettings { bytes_max, ring_bytes } = self.settings;
        let layout = Layout { ring_bytes, ..requested };
        self.reserve_within(layout, bytes_max / 2)
            .or_else(|| self.reserve_within(layout.without_slots(), bytes_max))
    }

    fn reserve_within(&self, layout: Layout, limit: usize) -> Option<Reservation> {
        let bytes =
            layout.is_valid().then(|| layout.bytes().max(self.settings.bytes_max / CONNECTIONS_MAX))?;
        self.used_bytes
            .fetch_update(Relaxed, Relaxed, |used| Some(used + bytes).filter(|&sum| sum <= limit))
            .ok()?;
        Some(Reservation { layout, bytes, used_bytes: Arc::clone(&self.used_bytes) })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.used_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

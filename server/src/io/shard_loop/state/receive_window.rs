//! The receive window: how much the kernel may receive for all connections in one system call.
//!
//! All of that input may have to be deferred, so the window is the unused part of half the limit on deferred
//! input. It shrinks first to fewer buffers, then to shorter ones. The other half is for one short buffer per
//! sender. The window never closes, or deferred clients would block all others
//! (docs/decisions/0020-memory.md).

use super::turn_mode::SMALL_READ_BYTES_MAX;

const BUFFERS_MIN: usize = 16;
/// Large enough to distinguish interactive clients from bulk senders.
const FILL_BYTES_MIN: usize = 2 * SMALL_READ_BYTES_MAX;

#[derive(Clone, Copy, Debug)]
pub struct Window {
    bytes: usize,
    /// The full size of a receive buffer.
    buffer_bytes: usize,
}

impl Window {
    #[inline]
    pub fn new(capacity_bytes: usize, waiting_bytes: usize, buffer_bytes: usize) -> Window {
        Window { bytes: (capacity_bytes / 2).saturating_sub(waiting_bytes), buffer_bytes }
    }

    /// How many buffers may be used.
    #[inline]
    pub fn buffers(self) -> u16 {
        (self.bytes / self.buffer_bytes).max(BUFFERS_MIN).try_into().unwrap_or(u16::MAX)
    }

    /// The fill limit per buffer, or `None` if whole buffers fit. It is a power of two so that it rarely
    /// changes.
    #[inline]
    pub fn short_fill_bytes(self, buffers: u16) -> Option<usize> {
        let buffers = usize::from(buffers);
        let each = || self.buffer_bytes.min(1 << (self.bytes / buffers).max(FILL_BYTES_MIN).ilog2());
        (buffers * self.buffer_bytes > self.bytes).then(each)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_become_fewer_then_shorter_and_never_none() {
        let rows = [(0, 64, None), (1536, 16, None), (1600, 16, Some(16_384)), (5000, 16, Some(4096))];
        for (waiting_kib, buffers, bytes) in rows {
            let window = Window::new(4 << 20, waiting_kib << 10, 32 << 10);
            assert_eq!((window.buffers(), window.short_fill_bytes(buffers)), (buffers, bytes));
        }
        assert_eq!(Window::new(0, 0, 1000).short_fill_bytes(16), Some(1000));
    }
}

//! The *window*: the bytes that the kernel may receive for all connections with one system call.
//!
//! All of them may have to wait, so it is what is left of half the room for that: fewer buffers, then shorter
//! ones. The other half is for a short buffer of each who sends. The window never closes, or those who wait
//! would keep others from being heard (docs/decisions/0020-memory.md).

use super::tempo::BRIEF_BYTES_MAX;

const BUFFERS_MIN: usize = 16;
/// Who says little is still told from who fills a buffer.
const FILL_BYTES_MIN: usize = 2 * BRIEF_BYTES_MAX;

/// See the module.
#[derive(Clone, Copy, Debug)]
pub(super) struct Window {
    bytes: usize,
    /// Of a whole receive buffer.
    buffer_bytes: usize,
}

impl Window {
    #[inline]
    pub fn new(room_bytes: usize, waiting_bytes: usize, buffer_bytes: usize) -> Window {
        Window { bytes: (room_bytes / 2).saturating_sub(waiting_bytes), buffer_bytes }
    }

    /// How many buffers may be used.
    #[inline]
    pub fn buffers(self) -> u16 {
        (self.bytes / self.buffer_bytes).max(BUFFERS_MIN).try_into().unwrap_or(u16::MAX)
    }

    /// How far each of so many buffers may be filled, unless all fit whole. Powers of two seldom change.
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

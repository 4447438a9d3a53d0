//! The unit of output that an outbox hands to the I/O layer.

use super::shared_frames::{REFERENCE_BYTES, SharedFrames};
use bytes::Bytes;

pub const SEND_SEGMENTS_MAX: usize = 64;
/// A send takes no more segments beyond this size, so that it does not last much longer than a turn.
pub const SEND_BYTES_MAX: usize = 1 << 20;

/// The kernel's `UIO_MAXIOV`.
const SEGMENTS_OF_KERNEL_MAX: usize = 1024;
const _: () = assert!(SEND_SEGMENTS_MAX <= SEGMENTS_OF_KERNEL_MAX);
const _: () = assert!(2 * size_of::<Segment>() <= REFERENCE_BYTES);

/// Contiguous bytes to send.
#[derive(Debug)]
pub enum Segment {
    /// Whole frames, the last of which may continue in a `Shared` segment behind.
    Copied(Vec<u8>),
    /// Whole frames that other receivers get too.
    Common(SharedFrames),
    /// The continuation of the preceding frame: its payload or its terminator.
    Shared(Bytes),
}

impl Segment {
    pub fn bytes(&self) -> &[u8] {
        match self {
            Segment::Copied(bytes) => bytes,
            Segment::Common(common) => common.bytes(),
            Segment::Shared(bytes) => bytes,
        }
    }

    /// The frames that start in this segment.
    pub(super) fn frames(&self) -> &[u8] {
        match self {
            Segment::Copied(_) | Segment::Common(_) => self.bytes(),
            Segment::Shared(_) => &[],
        }
    }
}

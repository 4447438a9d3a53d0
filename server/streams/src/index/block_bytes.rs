//! The contents of a block of bodies.

use super::page::BODY_HEAD_BYTES;
use crate::base::shared_buffer;
use bytes::Bytes;
use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

/// A clone shares the bytes, so a checkpoint can keep them until they are written.
#[derive(Clone, Debug)]
pub struct BlockBytes {
    pub copied: Arc<Vec<u8>>,
    /// The headers and the payload of the last body, if they are still in the buffer in which they arrived.
    /// The head of that body ends `copied`. Such a message has at least the block size, so none follows it.
    pub shared: Option<Box<Bytes>>,
}

impl From<Vec<u8>> for BlockBytes {
    fn from(bytes: Vec<u8>) -> BlockBytes {
        BlockBytes { copied: Arc::new(bytes), shared: None }
    }
}

impl BlockBytes {
    /// The contents, in order.
    pub fn parts(&self) -> [&[u8]; 2] {
        [&self.copied, self.shared.as_deref().map_or(&[], |message| message)]
    }

    pub fn joined(&self) -> Cow<'_, [u8]> {
        if self.shared.is_some() { self.parts().concat().into() } else { self.copied[..].into() }
    }

    pub fn length(&self) -> usize {
        let [copied, shared] = self.parts();
        copied.len() + shared.len()
    }

    pub fn memory_bytes(&self) -> usize {
        let [_, shared] = self.parts();
        self.copied.capacity() + shared_buffer::counted_bytes(shared.len())
    }

    /// The body in this range. If its message is shared, this returns only its head, and the message.
    #[inline]
    pub fn body(&self, range: Range<usize>) -> (&[u8], Option<&Bytes>) {
        match self.copied.get(range.clone()) {
            Some(body) => (body, None),
            None => {
                let message = self.shared.as_deref().expect("the body is in the block");
                (&self.copied[range.start..][..BODY_HEAD_BYTES], Some(message))
            }
        }
    }
}

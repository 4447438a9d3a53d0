//! The table of fingerprints at the end of an index file. It has what a start needs of the pages of tasks,
//! in a sixth of their bytes. It is optional: without it, a start reads the pages.

use super::pages;
use super::root::Root;
use crate::base::disk::BLOCK_BYTES;
use crate::base::frame::{self, HEAD_BYTES};
use crate::index::directory_loader::fingerprints_of;
use crate::index::page::Page;
use serde_bytes::Bytes;
use std::collections::BTreeMap;

/// A table with another version is ignored and replaced.
const VERSION: u8 = 1;
/// An index file with a table ends with the table's offset.
pub const OFFSET_BYTES: usize = size_of::<u64>();

/// Differs from that of a page, so that neither can pass for the other.
fn checksum_seed(root: &Root, segment: u64, offset: u64) -> u64 {
    !pages::seed(root, segment, offset)
}

/// A table that is being written.
#[derive(Debug, Default)]
pub struct Table {
    frame: Vec<u8>,
}

impl Table {
    /// Adds the page at this offset of the index file. `seed` is that of its stream.
    pub fn add(&mut self, index_offset: u64, seed: u64, page: &Page) {
        if self.frame.is_empty() {
            self.frame.resize(HEAD_BYTES, 0);
            self.frame.push(VERSION);
        }
        frame::append(&((index_offset, seed), Bytes::new(&fingerprints_of(seed, page))), &mut self.frame);
    }

    /// The bytes to write at `offset`, which end a block. `None` if the table is empty.
    pub fn finish(self, root: &Root, segment: u64, offset: u64) -> Option<Vec<u8>> {
        let mut bytes = Some(self.frame).filter(|frame| !frame.is_empty())?;
        root.seal(segment, &mut bytes, checksum_seed(root, segment, offset));
        let start = offset as usize % BLOCK_BYTES;
        let end = (start + bytes.len() + OFFSET_BYTES).next_multiple_of(BLOCK_BYTES);
        bytes.resize(end - start - OFFSET_BYTES, 0);
        bytes.extend_from_slice(&offset.to_le_bytes());
        Some(bytes)
    }
}

/// The content of the table whose frame was read from `offset`. `None` if the frame is damaged.
pub fn unseal(root: &Root, segment: u64, offset: u64, bytes: &[u8]) -> Option<Vec<u8>> {
    let seed = checksum_seed(root, segment, offset);
    Some(root.decrypt(segment, seed, frame::read(seed, bytes)?)?.into_owned())
}

/// The fingerprints of each page, by its offset in the index file and the seed of its stream.
pub fn decode(content: &[u8]) -> Option<BTreeMap<(u64, u64), &[u8]>> {
    let mut rest = content.strip_prefix(&[VERSION])?;
    let mut by_page = BTreeMap::new();
    while !rest.is_empty() {
        let ((key, fingerprints), later): ((_, &Bytes), _) = postcard::take_from_bytes(rest).ok()?;
        by_page.insert(key, &**fingerprints);
        rest = later;
    }
    Some(by_page)
}

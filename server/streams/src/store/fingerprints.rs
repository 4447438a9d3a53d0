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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::page::{Entry, NAMED};

    /// A table whose rows had another meaning would make a start lose track of stored tasks.
    #[test]
    fn the_table_of_a_page_equals_the_stored_one() {
        const STORED: &str = concat!(
            "ff88213ce245baaf3d7a2bf6a1afcad701ac02092ddb682d832ea12c1301db68",
            "2d832ea12c1320000000000000000000db682d832ea12c13b0db682d832ea12c",
            "130200000000000000000000000000000000000000000000a00f000000000000",
        );
        let mut page = Page::default();
        for (kind, sequence) in ["submitted", "working.2", "", "step", "final"].into_iter().zip(1..) {
            if !kind.is_empty() {
                page.name_next_row(&format!("$TASK.state.order-7.{kind}"));
            }
            page.push(Entry {
                sequence,
                subject: if kind.is_empty() { 0 } else { NAMED },
                ..Entry::default()
            });
        }
        let mut table = Table::default();
        table.add(300, 9, &page);
        let root = Root::default();
        let bytes = table.finish(&root, 2, 4000).expect("a table");
        assert_eq!(bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>(), STORED);
        let content = unseal(&root, 2, 4000, &bytes).expect("an intact frame");
        assert_eq!(decode(&content).expect("a table")[&(300, 9)], fingerprints_of(9, &page));
    }
}

//! Encodes, locates and reads index pages. Each page is stored twice: in the segment and in the index file.

use super::root::Root;
use crate::base::disk::{Action, FileKind, FileName, Files};
use crate::base::frame::{self, HEAD_BYTES};
use crate::index::chunk::PagePlace;
use crate::index::page::Page;
use crate::index::pager::Location;

/// The checksum seed of a page. Both copies use the offset in the index file, so they are identical.
pub fn seed(root: &Root, segment: u64, index_offset: u64) -> u64 {
    frame::seed(root.salt(FileKind::Index), segment, index_offset)
}

pub fn encode(root: &Root, page: &Page, segment: u64, index_offset: u64) -> Vec<u8> {
    let mut bytes = vec![0; HEAD_BYTES];
    frame::append(page, &mut bytes);
    if !page.block_ends.is_empty() || page.names.is_some() {
        frame::append(&page.block_ends, &mut bytes);
    }
    if let Some(names) = &page.names {
        frame::append(names, &mut bytes);
    }
    root.seal(segment, &mut bytes, seed(root, segment, index_offset));
    bytes
}

/// Returns `None` if the page is damaged.
pub fn decode(root: &Root, place: PagePlace, bytes: &[u8]) -> Option<Page> {
    let seed = seed(root, place.segment, place.index_offset);
    let content = root.decrypt(place.segment, seed, frame::read(seed, bytes)?)?;
    let (mut page, rest): (Page, _) = postcard::take_from_bytes(&content).ok()?;
    if !rest.is_empty() {
        let (block_ends, names) = postcard::take_from_bytes(rest).ok()?;
        page.block_ends = block_ends;
        if !names.is_empty() {
            page.names = Some(postcard::from_bytes(names).ok()?);
        }
    }
    Some(page)
}

/// The file, offset and length to read. Successive attempts at a page alternate between its two copies.
pub fn extent(volume: u16, location: Location, attempt: u32) -> (FileName, u64, usize) {
    let (kind, segment, offset, bytes) = match location {
        Location::Page(page) if attempt.is_multiple_of(2) => {
            (FileKind::Index, page.segment, page.index_offset, page.bytes as usize)
        }
        Location::Page(page) => (FileKind::Segment, page.segment, page.offset, page.bytes as usize),
        Location::Bodies { segment, offset, bytes } => (FileKind::Segment, segment, offset, bytes),
    };
    (kind.named(volume, segment), offset, bytes)
}

/// Reads a page with blocking calls, trying each copy twice. Also returns whether the copy in the index file
/// was unreadable.
pub fn read(files: &mut dyn Files, root: &Root, place: PagePlace) -> Option<(Page, bool)> {
    (0..4).find_map(|attempt| {
        let (file, offset, bytes) = extent(root.volume, Location::Page(place), attempt);
        let read = files.run(file, Action::Read { offset, bytes }).ok()?;
        let is_degraded = attempt % 2 == 1;
        Some((decode(root, place, &read)?, is_degraded))
    })
}

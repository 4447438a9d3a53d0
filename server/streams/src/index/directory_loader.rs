//! Builds the directory of a stream of tasks at a start, from the fingerprints of its pages' rows. Adding
//! each row to the directory would miss the processor's cache several times.

use super::marks::{Mark, Marks, Piles};
use super::messages::Messages;
use super::page::Page;
use super::task_directory::{Fingerprint, can_share};
use hashbrown::HashTable;

/// A row's fingerprint is the hash of its id, little-endian, and its kind. A row without a name has zeros.
pub const FINGERPRINT_BYTES: usize = 9;
/// Several times the rows of a page, so that few of its tasks collide in [`DirectoryLoader::latest`].
const LATEST_MARKS: usize = 1 << 14;

/// The `submitted` or `final` record of a task whose other one has not been seen.
#[derive(Clone, Copy, Debug)]
struct Unpaired {
    fingerprint: Fingerprint,
    key: u64,
}

/// Takes the chunks of one stream, in any order.
#[derive(Debug)]
pub struct DirectoryLoader {
    piles: Piles,
    unpaired: HashTable<Unpaired>,
    has_early_finals: bool,
    /// The marks of the current chunk.
    marks: Vec<Mark>,
    /// By the low bits of a hash: where `marks` may have its last mark.
    latest: Vec<u16>,
}

impl Default for DirectoryLoader {
    fn default() -> DirectoryLoader {
        DirectoryLoader {
            piles: Piles::default(),
            unpaired: HashTable::new(),
            has_early_finals: false,
            marks: Vec::new(),
            latest: vec![0; LATEST_MARKS],
        }
    }
}

impl DirectoryLoader {
    /// Adds the live named rows of the chunk `key`, given the result of [`fingerprints_of`].
    pub fn add_chunk(&mut self, messages: &mut Messages, key: u64, fingerprints: &[u8]) {
        let Messages { tasks: Some(tasks), chunks, .. } = messages else { return };
        let summary = &chunks.all()[&key].summary;
        let mut rows = 0;
        for (row, &[ref hash @ .., kind]) in
            fingerprints.as_chunks::<FINGERPRINT_BYTES>().0.iter().enumerate()
        {
            if kind != 0 && summary.is_live(row) {
                self.add_row(key, Fingerprint { hash: u64::from_le_bytes(*hash), kind });
                rows += 1;
            }
        }
        if rows > 0 {
            let slot = tasks.add_rows(key, rows);
            for mark in self.marks.drain(..) {
                self.piles.push(Mark::new(mark.hash(), slot, mark.kinds()));
            }
        }
    }

    fn add_row(&mut self, key: u64, fingerprint @ Fingerprint { hash, kind }: Fingerprint) {
        let new = fingerprint.mark(0);
        let latest = &mut self.latest[hash as usize % LATEST_MARKS];
        match self.marks.get_mut(usize::from(*latest)).filter(|mark| can_share(**mark, new)) {
            Some(mark) => *mark = mark.with_kinds(mark.kinds() | kind),
            None => {
                // A rare kind shares no mark, so it must not displace one that can.
                if !fingerprint.is_rare() {
                    *latest = self.marks.len() as u16;
                }
                self.marks.push(new);
            }
        }
        if !fingerprint.is_submitted() && !fingerprint.is_final() {
            return;
        }
        let is_other = |other: &Unpaired| other.fingerprint.hash == hash && other.fingerprint.kind != kind;
        match self.unpaired.find_entry(hash, is_other) {
            Ok(entry) => {
                let (other, _) = entry.remove();
                self.has_early_finals |=
                    if fingerprint.is_final() { key < other.key } else { other.key < key };
            }
            Err(_) => {
                self.unpaired.insert_unique(hash, Unpaired { fingerprint, key }, |row| row.fingerprint.hash);
            }
        }
    }

    pub fn finish(self, messages: &mut Messages) {
        let tasks = messages.directory();
        tasks.marks = Marks::from_piles(self.piles);
        tasks.has_early_finals = self.has_early_finals;
        for Unpaired { fingerprint, key } in self.unpaired {
            if fingerprint.is_submitted() {
                tasks.unfinished.insert(fingerprint.hash, key);
            }
        }
    }
}

/// The fingerprints of all rows of a page, including removed ones. `seed` is that of the page's stream.
pub fn fingerprints_of(seed: u64, page: &Page) -> Vec<u8> {
    let mut rows = vec![[0; FINGERPRINT_BYTES]; page.rows()];
    for (row, [bytes @ .., kind]) in rows.iter_mut().enumerate() {
        if let Some(name) = page.name(row) {
            let fingerprint = Fingerprint::of(seed, name);
            *bytes = fingerprint.hash.to_le_bytes();
            *kind = fingerprint.kind;
        }
    }
    rows.into_flattened()
}

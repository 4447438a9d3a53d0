//! A multiset of marks, each of which states that a chunk has records of a task. The set takes little more
//! than 8 bytes per mark: its parts are sorted arrays, and it grows by linear hashing.

use std::ops::Range;

pub const SLOT_BITS: u32 = 20;
const KIND_BITS: u32 = 8;
/// With three million tasks, one new id in 23,000 has the hash of another, and costs a read of a page.
pub const HASH_BITS: u32 = 64 - SLOT_BITS - KIND_BITS;
/// A part is split when the parts have this many marks on average.
const PART_MARKS: usize = 128;
/// A full part grows by this many marks.
const GROWTH: usize = 8;
const PILES: usize = 256;

/// From the highest bits to the lowest: the hash of a task's id, a chunk's slot, and the kinds of records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Mark(u64);

impl Mark {
    /// `slot` must fit into [`SLOT_BITS`].
    pub fn new(hash: u64, slot: usize, kinds: u8) -> Mark {
        Mark(hash << (SLOT_BITS + KIND_BITS) | (slot as u64) << KIND_BITS | u64::from(kinds))
    }

    pub fn with_kinds(self, kinds: u8) -> Mark {
        Mark(self.0 >> KIND_BITS << KIND_BITS | u64::from(kinds))
    }

    pub fn hash(self) -> u64 {
        self.0 >> (SLOT_BITS + KIND_BITS)
    }

    pub fn slot(self) -> usize {
        (self.0 >> KIND_BITS) as usize % (1 << SLOT_BITS)
    }

    pub fn kinds(self) -> u8 {
        self.0 as u8
    }
}

#[derive(Debug, Default)]
pub struct Marks {
    /// Each part is sorted by hash.
    parts: Vec<Vec<Mark>>,
    count: usize,
    /// The total capacity of the parts.
    capacity: usize,
}

/// The positions of the marks with this hash.
fn positions(part: &[Mark], hash: u64) -> Range<usize> {
    // Hashes are uniform, so this guess is usually within a cache line. A binary search would touch several.
    let mut start = ((hash * part.len() as u64) >> HASH_BITS) as usize;
    start += part[start..].iter().take_while(|mark| mark.hash() < hash).count();
    start -= part[..start].iter().rev().take_while(|mark| mark.hash() >= hash).count();
    start..start + part[start..].iter().take_while(|mark| mark.hash() == hash).count()
}

/// Collects marks for [`Marks::from_piles`]. The marks of a pile share the low bits of their hashes, so they
/// go to few parts, which fit into the processor's cache.
#[derive(Debug)]
pub struct Piles(Vec<Vec<Mark>>);

impl Default for Piles {
    fn default() -> Piles {
        Piles(vec![Vec::new(); PILES])
    }
}

impl Piles {
    pub fn push(&mut self, mark: Mark) {
        self.0[mark.hash() as usize % PILES].push(mark);
    }
}

impl Marks {
    /// Several times faster than inserting each mark. Frees each pile as soon as its marks are copied.
    pub fn from_piles(Piles(piles): Piles) -> Marks {
        let count = piles.iter().map(Vec::len).sum::<usize>();
        let mut marks = Marks { parts: vec![Vec::new(); count.div_ceil(PART_MARKS)], count, capacity: 0 };
        let mut lengths = vec![0; marks.parts.len()];
        for mark in piles.iter().flatten() {
            lengths[marks.part_of(mark.hash())] += 1;
        }
        for mark in piles.into_iter().flatten() {
            let number = marks.part_of(mark.hash());
            let part = &mut marks.parts[number];
            if part.is_empty() {
                part.reserve_exact(lengths[number]);
                marks.capacity += part.capacity();
            }
            part.push(mark);
            if part.len() == lengths[number] {
                part.sort_unstable_by_key(|mark| mark.0);
            }
        }
        marks
    }

    pub fn bytes(&self) -> usize {
        self.capacity * size_of::<Mark>() + self.parts.capacity() * size_of::<Vec<Mark>>()
    }

    fn part_of(&self, hash: u64) -> usize {
        let span = self.parts.len().next_power_of_two();
        let part = hash as usize & (span - 1);
        if part < self.parts.len() { part } else { part - span / 2 }
    }

    pub fn with_hash(&self, hash: u64) -> &[Mark] {
        self.parts.get(self.part_of(hash)).map_or(&[], |part| &part[positions(part, hash)])
    }

    pub fn insert(&mut self, mark: Mark) {
        if self.count >= self.parts.len() * PART_MARKS {
            self.split();
        }
        let number = self.part_of(mark.hash());
        let part = &mut self.parts[number];
        self.capacity -= part.capacity();
        if part.len() == part.capacity() {
            part.reserve_exact(GROWTH);
        }
        part.insert(positions(part, mark.hash()).end, mark);
        self.capacity += part.capacity();
        self.count += 1;
    }

    fn split(&mut self) {
        let new = self.parts.len();
        let old = self.part_of(new as u64);
        self.parts.push(Vec::new());
        let marks = std::mem::take(&mut self.parts[old]);
        self.capacity -= marks.capacity();
        for number in [old, new] {
            let own = || marks.iter().filter(|mark| self.part_of(mark.hash()) == number);
            let mut part = Vec::with_capacity(own().count());
            part.extend(own());
            self.capacity += part.capacity();
            self.parts[number] = part;
        }
    }

    /// Changes the kinds of a mark. A mark without kinds is removed.
    pub fn set_kinds(&mut self, mark: Mark, kinds: u8) {
        let number = self.part_of(mark.hash());
        let part = &mut self.parts[number];
        let position = positions(part, mark.hash()).find(|&at| part[at] == mark).expect("the mark exists");
        if kinds != 0 {
            part[position] = mark.with_kinds(kinds);
            return;
        }
        part.remove(position);
        self.count -= 1;
        if part.is_empty() || part.len() + 3 * GROWTH <= part.capacity() {
            self.capacity -= part.capacity();
            // An allocator may not free part of an allocation.
            *part = part.clone();
            self.capacity += part.capacity();
        }
    }

    /// Frees one part of a set that is no longer searched. Returns whether there was one.
    pub fn free_part(&mut self) -> bool {
        let Some(part) = self.parts.pop() else {
            *self = Marks::default();
            return false;
        };
        self.capacity -= part.capacity();
        true
    }
}

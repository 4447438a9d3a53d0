//! A hash table of numbers, whose keys the caller stores. The table grows by linear hashing, one part at a
//! time, so that no insertion moves more than a few thousand entries.

use hashbrown::HashTable;

/// A part is split when the parts have this many entries on average.
const PART_ENTRIES: usize = 2048;

/// The memory per entry in a part that is half full.
pub const ENTRY_BYTES: usize = 18;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Entry {
    hash: u32,
    number: u32,
}

#[derive(Debug, Default)]
pub struct Table {
    parts: Vec<HashTable<Entry>>,
    count: usize,
}

/// Mixes a hash for use within a part, where all hashes have the same low bits.
fn spread(hash: u32) -> u64 {
    u64::from(hash).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(24)
}

impl Table {
    pub fn count(&self) -> usize {
        self.count
    }

    fn part_of(&self, hash: u32) -> usize {
        let span = self.parts.len().next_power_of_two();
        let part = hash as usize & (span - 1);
        if part < self.parts.len() { part } else { part - span / 2 }
    }

    /// Returns a number with this hash for which `has_key` is true.
    pub fn find(&self, hash: u32, has_key: impl Fn(u32) -> bool) -> Option<u32> {
        let part = self.parts.get(self.part_of(hash))?;
        part.find(spread(hash), |entry| entry.hash == hash && has_key(entry.number)).map(|entry| entry.number)
    }

    pub fn insert(&mut self, hash: u32, number: u32) {
        if self.count >= self.parts.len() * PART_ENTRIES {
            let split = self.part_of(self.parts.len() as u32);
            // The part that is split holds up to twice the average.
            let capacity = self.parts.get(split).map_or(0, |part| part.len() / 2);
            self.parts.push(HashTable::with_capacity(capacity));
            for entry in std::mem::replace(&mut self.parts[split], HashTable::with_capacity(capacity)) {
                self.put(entry);
            }
        }
        self.put(Entry { hash, number });
        self.count += 1;
    }

    fn put(&mut self, entry: Entry) {
        let part = self.part_of(entry.hash);
        self.parts[part].insert_unique(spread(entry.hash), entry, |entry| spread(entry.hash));
    }

    pub fn remove(&mut self, hash: u32, number: u32) {
        let part = self.part_of(hash);
        if let Some(part) = self.parts.get_mut(part)
            && let Ok(entry) = part.find_entry(spread(hash), |&entry| entry == Entry { hash, number })
        {
            entry.remove();
            self.count -= 1;
            if part.len() < part.capacity() / 8 {
                part.shrink_to(2 * part.len() + 1, |entry| spread(entry.hash));
            }
        }
    }
}

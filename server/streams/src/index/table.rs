//! Numbers by the hash of what they stand for. It grows by linear hashing, one part at a time, so that no
//! insertion moves more than a few thousand.

use hashbrown::HashTable;

const PART_ENTRIES: usize = 2048;

/// What an entry takes in a part that is half full.
pub const ENTRY_BYTES: usize = 18;

#[derive(Debug, Default)]
pub struct Table {
    parts: Vec<HashTable<(u32, u32)>>,
    count: usize,
}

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

    pub fn find(&self, hash: u32, is_it: impl Fn(u32) -> bool) -> Option<u32> {
        let part = self.parts.get(self.part_of(hash))?;
        part.find(spread(hash), |&(own, number)| own == hash && is_it(number)).map(|&(_, number)| number)
    }

    pub fn insert(&mut self, hash: u32, number: u32) {
        if self.count >= self.parts.len() * PART_ENTRIES {
            let split = self.part_of(self.parts.len() as u32);
            self.parts.push(HashTable::new());
            std::mem::take(&mut self.parts[split]).into_iter().for_each(|entry| self.put(entry));
        }
        self.put((hash, number));
        self.count += 1;
    }

    fn put(&mut self, entry: (u32, u32)) {
        let part = self.part_of(entry.0);
        self.parts[part].insert_unique(spread(entry.0), entry, |&(hash, _)| spread(hash));
    }

    pub fn remove(&mut self, hash: u32, number: u32) {
        let part = self.part_of(hash);
        if let Some(part) = self.parts.get_mut(part)
            && let Ok(entry) = part.find_entry(spread(hash), |&entry| entry == (hash, number))
        {
            entry.remove();
            self.count -= 1;
            if part.len() < part.capacity() / 8 {
                part.shrink_to(2 * part.len() + 1, |&(hash, _)| spread(hash));
            }
        }
    }
}

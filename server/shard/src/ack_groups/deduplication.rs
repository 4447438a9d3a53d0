//! Remembers recent message ids, so that publishers can retry safely.

use crate::collections::slot_map::Key;
use crate::{HashSeed, Nanos};
use foldhash::quality::FixedState;
use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use std::collections::VecDeque;
use std::hash::BuildHasher;

/// How long an id is remembered.
pub const WINDOW_NANOS: u64 = 120_000_000_000;
/// Limit on ids per shard. Beyond it, the oldest are evicted early.
pub const IDS_MAX: usize = 1 << 17;

/// Evictions per lookup. More than one, so that the set can shrink.
const FORGOTTEN_AT_ONCE: usize = 8;

const ID_BYTES: usize = (2 * size_of::<(Key, u64)>() + size_of::<u64>() + 2 * size_of::<Nanos>()) * 3 / 2;

/// Ids are stored as 64-bit hashes.
#[derive(Debug)]
pub struct DedupWindow {
    /// The time and message of the first occurrence, by group and id.
    ids: HashMap<(Key, u64), (Nanos, u64), foldhash::fast::FixedState>,
    /// In order of arrival.
    order: VecDeque<(Nanos, (Key, u64))>,
    state: FixedState,
}

impl DedupWindow {
    pub fn new(hash_seed: HashSeed) -> DedupWindow {
        let ids = HashMap::with_hasher(hash_seed.table());
        DedupWindow { ids, order: VecDeque::new(), state: hash_seed.digest() }
    }

    /// Approximate memory use at two-thirds occupancy.
    pub fn bytes(&self) -> usize {
        self.order.len() * ID_BYTES
    }

    /// The earlier message with this id in the group, if it is within the window.
    pub fn find(&mut self, group: Key, id: &[u8], now: Nanos) -> Option<u64> {
        let is_over = |at| now.since(at) > WINDOW_NANOS;
        for _ in 0..FORGOTTEN_AT_ONCE {
            let Some(&(at, key)) = self.order.front() else { break };
            if self.order.len() <= IDS_MAX && !is_over(at) {
                break;
            }
            self.order.pop_front();
            // The id may have been added again since.
            if let Entry::Occupied(known) = self.ids.entry(key)
                && known.get().0 == at
            {
                known.remove();
            }
        }
        let &(at, message) = self.ids.get(&(group, self.state.hash_one(id)))?;
        (!is_over(at)).then_some(message)
    }

    pub fn note(&mut self, group: Key, id: &[u8], message: u64, now: Nanos) {
        let key = (group, self.state.hash_one(id));
        self.ids.insert(key, (now, message));
        debug_assert!(self.order.back().is_none_or(|&(last, _)| last <= now), "time went backwards");
        self.order.push_back((now, key));
        debug_assert!(self.ids.len() <= self.order.len(), "every id is queued for eviction");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collections::slot_map::SlotMap;

    #[test]
    fn an_id_is_known_for_its_window_and_in_its_group() {
        let mut groups = SlotMap::<_>::default();
        let (first, other) = (groups.insert(()), groups.insert(()));
        let mut seen = DedupWindow::new(HashSeed::new(1));
        assert_eq!(seen.find(first, b"a", Nanos(0)), None);
        seen.note(first, b"a", 7, Nanos(0));
        assert_eq!(seen.find(first, b"a", Nanos(WINDOW_NANOS)), Some(7));
        assert_eq!(seen.find(other, b"a", Nanos(0)), None);
        assert_eq!(seen.find(first, b"b", Nanos(0)), None);
        assert_eq!(seen.find(first, b"a", Nanos(WINDOW_NANOS + 1)), None);
        assert!(seen.ids.is_empty() && seen.order.is_empty());
    }

    #[test]
    fn ids_that_are_over_are_forgotten_a_few_at_a_time_and_known_no_more() {
        let group = SlotMap::<_>::default().insert(());
        let mut seen = DedupWindow::new(HashSeed::new(1));
        (0..100u8).for_each(|id| seen.note(group, &[id], id.into(), Nanos(0)));
        let later = Nanos(WINDOW_NANOS + 1);
        assert_eq!(seen.find(group, &[99], later), None);
        assert_eq!(seen.order.len(), 100 - FORGOTTEN_AT_ONCE);
        seen.note(group, &[99], 100, later);
        for _ in 0..100 {
            assert_eq!(seen.find(group, &[99], later), Some(100), "the id was added again");
        }
        assert_eq!((seen.ids.len(), seen.order.len()), (1, 1));
    }

    #[test]
    fn ids_are_bounded() {
        let group = SlotMap::<_>::default().insert(());
        let mut seen = DedupWindow::new(HashSeed::new(1));
        for number in 0..2 * IDS_MAX as u64 {
            let id = number.to_le_bytes();
            assert_eq!(seen.find(group, &id, Nanos(1)), None);
            seen.note(group, &id, number, Nanos(1));
        }
        assert!(seen.ids.len() <= IDS_MAX + 1, "{}", seen.ids.len());
    }
}

//! A stream's subject numbers in the order of their names, so that a wildcard filter finds its subjects
//! without a scan of all.
//!
//! The names stay in the subject table, and the caller lends them. A subject therefore costs 4 to 9 bytes
//! here, where a tree of names would double the memory of a bucket. The numbers are in short sorted lists, so
//! that no insertion moves many.

use compact_str::CompactString;
use std::collections::BTreeMap;
use std::ops::{Bound, Range};

/// A list with this many numbers is split.
const LIST_LENGTH_MAX: usize = 256;
/// The memory of a list without its numbers, in B-tree nodes that are half full.
const LIST_BYTES: usize = 112;

/// Returns the name of a subject number.
pub type NameOf<'a, 'names> = &'a dyn Fn(u32) -> &'names str;

#[derive(Debug)]
pub struct SortedSubjects {
    /// Each list by the lowest name that it may hold. The list with the empty name always exists.
    lists: BTreeMap<CompactString, Vec<u32>>,
    /// The numbers that the build has yet to add. Their subjects may come and go meanwhile.
    unsorted: Range<u32>,
    bytes: usize,
}

fn up_to(name: &str) -> (Bound<&str>, Bound<&str>) {
    (Bound::Unbounded, Bound::Included(name))
}

fn list_bytes(lowest: &str, capacity: usize) -> usize {
    LIST_BYTES + lowest.len() + capacity * size_of::<u32>()
}

impl SortedSubjects {
    /// An index that lacks the numbers below `numbers`.
    pub fn new(numbers: u32) -> SortedSubjects {
        let lists = BTreeMap::from([(CompactString::default(), Vec::new())]);
        SortedSubjects { lists, unsorted: 0..numbers, bytes: list_bytes("", 0) }
    }

    /// The next number that the build has to insert, if it is in use.
    pub fn pop_unsorted(&mut self) -> Option<u32> {
        self.unsorted.next()
    }

    pub fn insert(&mut self, number: u32, name_of: NameOf<'_, '_>) {
        if self.unsorted.contains(&number) {
            return;
        }
        let name = name_of(number);
        let (_, list) = self.lists.range_mut::<str, _>(up_to(name)).next_back().expect("one list is first");
        self.bytes -= list.capacity() * size_of::<u32>();
        list.insert(list.partition_point(|&other| name_of(other) < name), number);
        let upper = (list.len() == LIST_LENGTH_MAX).then(|| list.split_off(LIST_LENGTH_MAX / 2));
        self.bytes += list.capacity() * size_of::<u32>();
        if let Some(upper) = upper {
            let lowest = name_of(upper[0]);
            self.bytes += list_bytes(lowest, upper.capacity());
            self.lists.insert(lowest.into(), upper);
        }
    }

    pub fn remove(&mut self, number: u32, name: &str) {
        if self.unsorted.contains(&number) {
            return;
        }
        let (lowest, list) =
            self.lists.range_mut::<str, _>(up_to(name)).next_back().expect("one list is first");
        self.bytes -= list_bytes(lowest, list.capacity());
        list.remove(list.iter().position(|&other| other == number).expect("the subject is sorted"));
        if list.len() <= list.capacity() / 4 {
            list.shrink_to(2 * list.len());
        }
        if list.is_empty() && !lowest.is_empty() {
            let lowest = lowest.clone();
            self.lists.remove(&lowest);
        } else {
            self.bytes += list_bytes(lowest, list.capacity());
        }
    }

    pub fn is_complete(&self) -> bool {
        self.unsorted.is_empty()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The numbers of the subjects from `name` on.
    pub fn at_least<'a>(
        &'a self,
        name: &str,
        name_of: NameOf<'_, '_>,
    ) -> impl Iterator<Item = u32> + use<'a> {
        let (lowest, first) = self.lists.range::<str, _>(up_to(name)).next_back().expect("one list is first");
        let rest = &first[first.partition_point(|&other| name_of(other) < name)..];
        // Most searches end within their first list, so the others are looked up only on demand.
        let later = std::iter::once_with(move || {
            self.lists.range::<str, _>((Bound::Excluded(lowest.as_str()), Bound::Unbounded))
        });
        rest.iter().chain(later.flatten().flat_map(|(_, list)| list)).copied()
    }

    /// Asserts that the index has exactly the numbers in use that the build has reached, in order.
    pub fn check(&self, used: impl Iterator<Item = u32>, name_of: NameOf<'_, '_>) {
        let mut expected: Vec<u32> = used.filter(|number| !self.unsorted.contains(number)).collect();
        expected.sort_unstable_by_key(|&number| name_of(number));
        assert!(self.at_least("", name_of).eq(expected), "the order of subjects");
        let bytes = self.lists.iter().map(|(lowest, list)| list_bytes(lowest, list.capacity()));
        assert_eq!(self.bytes, bytes.sum::<usize>(), "memory of sorted subjects");
    }
}

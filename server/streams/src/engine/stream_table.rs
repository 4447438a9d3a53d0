//! The streams of one shard, by id.
//!
//! One turn looks its stream up about ten times, and with a thousand streams each search of a tree misses the
//! CPU's cache at every level. So a hash table serves the look-ups. Its order depends on its seed, and the
//! engine must be deterministic, so every pass over the streams follows a sorted set of their ids.

use std::collections::BTreeSet;
use std::ops::{Index, RangeBounds};

use hashbrown::HashTable;
use twox_hash::XxHash3_64;

use super::usage::Amounts;
use crate::context::host::StreamId;
use crate::stream::state::Stream;

/// A stream, with the amounts that the engine's usage last counted for it.
pub type Counted = (Box<Stream>, Amounts);

#[derive(Debug)]
pub struct StreamTable {
    seed: u64,
    streams: HashTable<(StreamId, Counted)>,
    ids: BTreeSet<StreamId>,
}

impl StreamTable {
    pub fn new(seed: u64) -> StreamTable {
        StreamTable { seed, streams: HashTable::new(), ids: BTreeSet::new() }
    }

    pub fn insert(&mut self, stream: Box<Stream>) {
        let (id, seed) = (stream.id, self.seed);
        self.remove(&id);
        self.ids.insert(id);
        let entry = (id, (stream, Amounts::default()));
        self.streams.insert_unique(hash(seed, &id), entry, |(id, _)| hash(seed, id));
    }

    pub fn remove(&mut self, id: &StreamId) {
        self.ids.remove(id);
        if let Ok(entry) = self.streams.find_entry(hash(self.seed, id), |(key, _)| key == id) {
            entry.remove();
        }
    }

    #[inline]
    pub fn get_mut(&mut self, id: &StreamId) -> Option<&mut Counted> {
        self.streams.find_mut(hash(self.seed, id), |(key, _)| key == id).map(|(_, counted)| counted)
    }

    /// Visits all streams, in the order of their ids.
    pub fn change_each(&mut self, mut change: impl FnMut(&mut Stream)) {
        for id in &self.ids {
            let entry = self.streams.find_mut(hash(self.seed, id), |(key, _)| key == id);
            let (_, (stream, _)) = entry.expect("each id has its stream");
            change(stream);
        }
    }

    #[inline]
    pub fn get(&self, id: &StreamId) -> Option<&Counted> {
        self.streams.find(hash(self.seed, id), |(key, _)| key == id).map(|(_, counted)| counted)
    }

    pub fn contains_key(&self, id: &StreamId) -> bool {
        self.get(id).is_some()
    }

    pub fn len(&self) -> usize {
        self.ids.len()
    }

    pub fn ids(&self) -> impl Iterator<Item = StreamId> {
        self.ids.iter().copied()
    }

    /// The streams with these ids, in their order.
    pub fn range(&self, ids: impl RangeBounds<StreamId>) -> impl Iterator<Item = &Stream> {
        self.ids.range(ids).map(|id| &*self[id].0)
    }
}

impl Index<&StreamId> for StreamTable {
    type Output = Counted;

    fn index(&self, id: &StreamId) -> &Counted {
        self.get(id).expect("the shard has the stream")
    }
}

#[inline]
fn hash(seed: u64, id: &StreamId) -> u64 {
    XxHash3_64::oneshot_with_seed(seed, &(id.number ^ (u64::from(id.volume) << 48)).to_le_bytes())
}

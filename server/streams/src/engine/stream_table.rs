//! The streams of one shard, by id.
//!
//! One turn looks its stream up about ten times, and with a thousand streams each search of a tree misses the
//! CPU's cache at every level. So a hash table serves the look-ups. Its order would differ between builds, and
//! the engine must be deterministic, so every pass over the streams follows a sorted set of their ids.

use std::collections::BTreeSet;
use std::ops::{Index, RangeBounds};

use foldhash::fast::FixedState;
use hashbrown::HashMap;

use super::usage::Amounts;
use crate::context::host::StreamId;
use crate::stream::state::Stream;

/// A stream, with the amounts that the engine's usage last counted for it.
pub type Counted = (Box<Stream>, Amounts);

#[derive(Debug, Default)]
pub struct StreamTable {
    streams: HashMap<StreamId, Counted, FixedState>,
    ids: BTreeSet<StreamId>,
}

impl StreamTable {
    pub fn insert(&mut self, stream: Box<Stream>) {
        self.ids.insert(stream.id);
        self.streams.insert(stream.id, (stream, Amounts::default()));
    }

    pub fn remove(&mut self, id: &StreamId) {
        self.ids.remove(id);
        self.streams.remove(id);
    }

    #[inline]
    pub fn get_mut(&mut self, id: &StreamId) -> Option<&mut Counted> {
        self.streams.get_mut(id)
    }

    /// Visits all streams, in the order of their ids.
    pub fn change_each(&mut self, mut change: impl FnMut(&mut Stream)) {
        for id in &self.ids {
            change(&mut self.streams.get_mut(id).expect("each id has its stream").0);
        }
    }

    #[inline]
    pub fn get(&self, id: &StreamId) -> Option<&Counted> {
        self.streams.get(id)
    }

    pub fn contains_key(&self, id: &StreamId) -> bool {
        self.streams.contains_key(id)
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
        &self.streams[id]
    }
}

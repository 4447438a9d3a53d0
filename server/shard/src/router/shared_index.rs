//! The index in which all shards of a server find each other's plain subscriptions and those of other
//! servers, so that a pattern is stored once (`docs/decisions/0036`).
//!
//! Each shard numbers its announcements of interest, and each entry names the announcements that began and
//! ended it. A reader ignores what it has not received yet. Its results therefore depend only on its mesh
//! input, and not on how far other threads have run.

use crate::base::ids::{AccountId, ConnectionId, HashSeed, ShardId};
use foldhash::fast::FixedState;
use papaya::{Equivalent, HashMap, Operation};
use smallvec::SmallVec;
use std::fmt;
use std::sync::Arc;

/// A pattern that ends in `>` is indexed if at most this many tokens precede that.
pub const REST_DEPTH_MAX: usize = 8;
/// The memory of an entry and its place in a half-full table, excluding the text.
pub const ENTRY_BYTES: usize = 120;
pub(super) const NOT_ENDED: u64 = u64::MAX;

/// The last token of an indexed pattern.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Ending {
    Literal,
    Star,
    /// `>`, after so many tokens.
    Rest(u8),
}

/// A pattern whose tokens are literal, except perhaps the last of several. A subject can match only a few
/// such patterns, which follow from its text.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct IndexedPattern<Text> {
    pub account: AccountId,
    pub ending: Ending,
    /// The literal tokens.
    pub stem: Text,
}

impl<'a> IndexedPattern<&'a str> {
    /// Returns `None` for a pattern that each shard stores itself.
    pub fn new(account: AccountId, pattern: &'a str) -> Option<IndexedPattern<&'a str>> {
        let (stem, ending) = match pattern.rsplit_once('.') {
            Some((stem, "*")) => (stem, Ending::Star),
            Some((stem, ">")) => match stem.split('.').count() {
                depth @ ..=REST_DEPTH_MAX => (stem, Ending::Rest(depth as u8)),
                _ => return None,
            },
            _ => (pattern, Ending::Literal),
        };
        ringbolt_protocol::subject::is_literal(stem).then_some(IndexedPattern { account, ending, stem })
    }

    /// The memory that the pattern takes in the index.
    pub fn bytes(&self) -> usize {
        ENTRY_BYTES + self.stem.len()
    }

    pub fn to_owned(self) -> IndexedPattern<Box<str>> {
        IndexedPattern { account: self.account, ending: self.ending, stem: self.stem.into() }
    }
}

impl IndexedPattern<Box<str>> {
    pub fn borrowed(&self) -> IndexedPattern<&str> {
        IndexedPattern { account: self.account, ending: self.ending, stem: &self.stem }
    }
}

impl Equivalent<IndexedPattern<Box<str>>> for IndexedPattern<&str> {
    fn equivalent(&self, key: &IndexedPattern<Box<str>>) -> bool {
        self.account == key.account && self.ending == key.ending && self.stem == &*key.stem
    }
}

/// A shard has the pattern from its announcement `began` until its announcement `ended`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Period {
    pub shard: ShardId,
    /// The shard's link whose peer has the pattern, or `None` for its clients.
    pub link: Option<ConnectionId>,
    pub began: u64,
    pub ended: u64,
}

type Periods = SmallVec<[Period; 1]>;

/// A handle to the index. Readers take no lock.
#[derive(Clone)]
pub struct SharedIndex(Arc<HashMap<IndexedPattern<Box<str>>, Periods, FixedState>>);

impl SharedIndex {
    /// `hash_seed` is that of the shards.
    pub fn new(hash_seed: u64) -> SharedIndex {
        SharedIndex(Arc::new(HashMap::with_hasher(HashSeed::new(hash_seed).table())))
    }

    /// The number of patterns.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Records a shard's announcement with this sequence, which must happen before any shard receives it.
    pub fn announce(&self, pattern: IndexedPattern<&str>, shard: ShardId, sequence: u64, begins: bool) {
        self.announce_for(pattern, (shard, None), sequence, begins);
    }

    /// The same for a shard's clients or one of its links.
    pub(super) fn announce_for(
        &self,
        pattern: IndexedPattern<&str>,
        (shard, link): (ShardId, Option<ConnectionId>),
        sequence: u64,
        begins: bool,
    ) {
        let is_open =
            |period: &Period| period.shard == shard && period.link == link && period.ended == NOT_ENDED;
        self.change(pattern, |periods| match periods.iter_mut().find(|period| is_open(period)) {
            None if begins => periods.push(Period { shard, link, began: sequence, ended: NOT_ENDED }),
            Some(period) if !begins => period.ended = sequence,
            _ => {}
        });
    }

    /// Frees a shard's periods that had ended by the announcement `confirmed`, which all shards have.
    pub fn prune(&self, pattern: IndexedPattern<&str>, shard: ShardId, confirmed: u64) {
        self.change(pattern, |periods| {
            periods.retain(|period| period.shard != shard || period.ended > confirmed);
        });
    }

    /// `edit` is repeated if another shard changes the pattern meanwhile.
    fn change(&self, pattern: IndexedPattern<&str>, edit: impl Fn(&mut Periods)) {
        let table = self.0.pin();
        table.compute(pattern.to_owned(), |entry| {
            let mut periods = entry.map(|(_, periods)| periods.clone()).unwrap_or_default();
            edit(&mut periods);
            Operation::<_, ()>::Insert(periods)
        });
        // `compute` does not advance a resize, but this call does. Without it, outgrown tables would pile up,
        // and each lookup would search all of them.
        let _kept = table.remove_if(&pattern, |_, periods| periods.is_empty());
    }

    /// Visits all periods of a pattern, including those that the reader has yet to hear of.
    #[inline]
    pub(super) fn visit(&self, pattern: IndexedPattern<&str>, visit: impl FnMut(&Period)) {
        self.0.pin().get(&pattern).into_iter().flatten().for_each(visit);
    }
}

impl fmt::Debug for SharedIndex {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("SharedIndex")
    }
}

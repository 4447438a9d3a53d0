//! One shard's view of the [`SharedIndex`].

use super::peers::{PeerInterest, Peers};
use super::shared_index::{Ending, IndexedPattern, NOT_ENDED, REST_DEPTH_MAX, SharedIndex};
use crate::base::ids::{AccountId, ConnectionId, ShardId};
use crate::cluster::link::{Link, LinkId};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

/// The cost of a lookup, which misses the cache about twice.
const LOOKUP_STEPS: usize = 2;

/// The state that all accounts of a shard share.
#[derive(Debug)]
pub struct IndexView {
    index: SharedIndex,
    own: ShardId,
    /// The sequence of the last announcement from each shard. This shard's stays 0, so it finds only others.
    received: Box<[Cell<u64>]>,
    /// This shard's ended patterns, by the sequence of the announcement that ended them.
    ended: RefCell<VecDeque<(u64, IndexedPattern<Box<str>>)>>,
    /// The plain interest of each route and gateway, as a match set lists it.
    peers: RefCell<BTreeMap<LinkId, Peers>>,
}

/// Who has a pattern in the shared index.
#[derive(Clone, Copy)]
pub(super) enum Found<'a> {
    Shard(ShardId),
    Peer(&'a Peers),
}

impl IndexView {
    pub fn new(index: SharedIndex, own: ShardId, shards: usize) -> IndexView {
        let received = vec![Cell::new(0); shards].into();
        IndexView { index, own, received, ended: RefCell::default(), peers: RefCell::default() }
    }

    /// Must precede the first announcement for a link.
    pub fn add_link(&self, link: Rc<Link>) {
        let (id, mut peers) = (link.id, Peers::default());
        peers.set(PeerInterest { group: None, link, origin: None, weight: 1, acknowledges: false });
        self.peers.borrow_mut().insert(id, peers);
    }

    /// Must follow the end of all patterns of a link.
    pub fn remove_link(&self, link: LinkId) {
        self.peers.borrow_mut().remove(&link);
    }

    pub fn receive(&self, shard: ShardId, sequence: u64) {
        debug_assert!(
            shard != self.own && self.received[usize::from(shard)].get() < sequence,
            "sequences increase"
        );
        self.received[usize::from(shard)].set(sequence);
    }

    /// Records that this shard's interest in a pattern begins or ends with the announcement `sequence`.
    pub fn announce(&self, pattern: IndexedPattern<&str>, sequence: u64, begins: bool) {
        self.announce_for(pattern, None, sequence, begins);
    }

    /// The same for this shard's clients or the peer of one of its links.
    pub fn announce_for(
        &self,
        pattern: IndexedPattern<&str>,
        link: Option<ConnectionId>,
        sequence: u64,
        begins: bool,
    ) {
        self.index.announce_for(pattern, (self.own, link), sequence, begins);
        if !begins {
            self.ended.borrow_mut().push_back((sequence, pattern.to_owned()));
        }
    }

    /// Frees up to `most` patterns whose end all shards have confirmed. Returns how many it freed.
    pub fn prune(&self, confirmed: u64, most: usize) -> usize {
        let mut ended = self.ended.borrow_mut();
        let count = ended.iter().take(most).take_while(|&&(sequence, _)| sequence <= confirmed).count();
        ended
            .drain(..count)
            .for_each(|(_, pattern)| self.index.prune(pattern.borrowed(), self.own, confirmed));
        if ended.is_empty() {
            ended.shrink_to(most);
        }
        count
    }
}

/// The indexed patterns of other shards and servers in one account. Counting them by bucket and ending saves
/// the lookups that cannot succeed, which are all of them for most subjects.
#[derive(Debug)]
pub(super) struct RemotePatterns {
    view: Rc<IndexView>,
    pub account: AccountId,
    /// Sorted by bucket. Only buckets with patterns are listed.
    counts: Vec<(u8, Counts)>,
}

/// The number of patterns that end in a literal, in `*`, and in `>` at each depth.
type Counts = [u32; 2 + REST_DEPTH_MAX];

fn place_of(ending: Ending) -> usize {
    match ending {
        Ending::Literal => 0,
        Ending::Star => 1,
        Ending::Rest(depth) => 1 + usize::from(depth),
    }
}

impl RemotePatterns {
    pub fn new(view: Rc<IndexView>, account: AccountId) -> RemotePatterns {
        RemotePatterns { view, account, counts: Vec::new() }
    }

    /// Counts a pattern that a shard or peer has begun or ended. `kind` is the bucket of its first token.
    pub fn count(&mut self, kind: u8, ending: Ending, begins: bool) {
        let place = self.counts.binary_search_by_key(&kind, |&(kind, _)| kind).unwrap_or_else(|place| {
            self.counts.insert(place, (kind, Counts::default()));
            place
        });
        let (_, counts) = &mut self.counts[place];
        let count = &mut counts[place_of(ending)];
        debug_assert!(begins || *count > 0, "a pattern ends only after it has begun");
        *count = count.saturating_add_signed(if begins { 1 } else { -1 });
        if *counts == Counts::default() {
            self.counts.remove(place);
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }

    fn counts(&self, kind: u8) -> Option<&Counts> {
        Some(&self.counts[self.counts.binary_search_by_key(&kind, |&(kind, _)| kind).ok()?].1)
    }

    /// Whether the bucket has a pattern with a wildcard.
    pub fn has_wildcards(&self, kind: u8) -> bool {
        self.counts(kind).is_some_and(|counts| counts[1..].iter().any(|&count| count > 0))
    }

    pub fn has_literals(&self, kind: u8) -> bool {
        self.counts(kind).is_some_and(|counts| counts[place_of(Ending::Literal)] > 0)
    }

    /// Whether a pattern equals the subject.
    pub fn has_exact(&self, subject: &str) -> bool {
        let mut is_found = false;
        self.look_up(Ending::Literal, subject, |_| is_found = true);
        is_found
    }

    /// Passes the holders of each pattern that matches a subject to `found`. Returns the cost.
    pub fn matches(&self, kind: u8, subject: &str, mut found: impl FnMut(Ending, Found<'_>)) -> usize {
        let Some(counts) = self.counts(kind) else { return 0 };
        let mut steps = 0;
        let mut visit = |ending: Ending, stem: &str| {
            if counts[place_of(ending)] > 0 {
                steps += LOOKUP_STEPS;
                self.look_up(ending, stem, |holder| found(ending, holder));
            }
        };
        visit(Ending::Literal, subject);
        if let Some(dot) = subject.bytes().rposition(|byte| byte == b'.') {
            visit(Ending::Star, &subject[..dot]);
        }
        if counts[place_of(Ending::Rest(1))..].iter().any(|&count| count > 0) {
            for (depth, (dot, _)) in (1..=REST_DEPTH_MAX as u8).zip(subject.match_indices('.')) {
                visit(Ending::Rest(depth), &subject[..dot]);
            }
        }
        steps
    }

    fn look_up(&self, ending: Ending, stem: &str, mut found: impl FnMut(Found<'_>)) {
        let IndexView { index, own, received, peers, .. } = &*self.view;
        index.visit(IndexedPattern { account: self.account, ending, stem }, |period| {
            let shard = period.shard;
            let is_received = (period.began..period.ended).contains(&received[usize::from(shard)].get());
            match period.link {
                None if is_received => found(Found::Shard(shard)),
                Some(connection) if is_received || shard == *own && period.ended == NOT_ENDED => {
                    found(Found::Peer(&peers.borrow()[&LinkId { shard, connection }]));
                }
                _ => {}
            }
        });
    }
}

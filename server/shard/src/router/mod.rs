//! The subscription index, for local subscriptions and the interest of other shards.
//!
//! Literal patterns are in a hash table, and wildcards in a trie. `subjects` caches each match set, so the
//! index is searched once per subject instead of once per message. Most plain subscriptions of other shards
//! and servers are not copied here, but looked up in `shared_index`.

mod alike;
mod entry;
mod match_cost;
mod peers;
mod remote_patterns;
mod rules;
pub mod shared_index;
pub mod subjects;
mod subscribers;
mod trie;

pub use alike::Alike;
pub use entry::{GroupMatch, MatchSet, Size};
pub use match_cost::WIDTH_MAX;
pub use peers::PeerInterest;
pub use remote_patterns::IndexView;
pub use rules::{Patterns, Rules};
pub use subscribers::Target;

use crate::base::ids::{AccountId, HashSeed, ShardId, StreamTarget};
use crate::base::task_requests::is_task_request;
use crate::collections::segmented_map::SegmentedMap;
use compact_str::CompactString;
use entry::Entry;
use foldhash::fast::FixedState;
use match_cost::GROUP_WIDTH;
use remote_patterns::{Found, RemotePatterns};
use ringbolt_protocol::subject::{Pattern, Subject, overlap};
use ringbolt_protocol::tasks::subjects::{EVENT_PATTERN, EVENTS};
use shared_index::{Ending, IndexedPattern};
use std::hash::BuildHasher;
use std::rc::Rc;
use trie::{NODE_BYTES, Trie};

/// All interest known to one shard.
#[derive(Debug)]
pub struct Router {
    exact: SegmentedMap<CompactString, Entry>,
    wildcards: Trie,
    /// A counter per subject bucket, incremented when a wildcard that can match it changes. Match sets of
    /// older generations are stale.
    generations: Box<[u64; KINDS]>,
    /// Memory of patterns and entries, excluding trie nodes.
    entries_bytes: usize,
    /// `None` if the shard has no shared index, and so stores all interest itself.
    remote: Option<RemotePatterns>,
    /// Memory of this shard's patterns in the shared index.
    announced_bytes: usize,
    /// The patterns that can match an event of a task. One in the shared index counts once for each shard.
    task_event_patterns: usize,
    rules: Rules,
    /// The server has links, so another one may answer task requests, although it is not connected now.
    has_links: bool,
    state: FixedState,
}

/// Memory per entry at two-thirds occupancy.
const EXACT_BYTES: usize = (size_of::<(CompactString, Entry)>() + 1) * 3 / 2;

/// Subjects are bucketed by first token, so that unrelated wildcards do not invalidate them.
const KINDS: usize = 256;

/// The bucket of a subject, or of a pattern whose first token is literal.
pub fn kind_of(text: &str, state: &FixedState) -> u8 {
    let first = text.split_once('.').map_or(text, |(first, _)| first);
    state.hash_one(first) as u8
}

impl Router {
    pub fn new(seed: HashSeed) -> Router {
        let state = seed.table();
        Router {
            exact: SegmentedMap::new(state.clone()),
            wildcards: Trie::new(state.clone()),
            generations: Box::new([1; KINDS]),
            entries_bytes: 0,
            remote: None,
            announced_bytes: 0,
            task_event_patterns: 0,
            rules: Rules::default(),
            has_links: false,
            state,
        }
    }

    /// Makes an empty router use the shared index.
    pub fn share(&mut self, view: Rc<IndexView>, account: AccountId) {
        self.remote = Some(RemotePatterns::new(view, account));
    }

    pub fn enable_links(&mut self) {
        self.has_links = true;
        self.outdate(">");
    }

    #[inline]
    pub fn rules(&self) -> &Rules {
        &self.rules
    }

    /// Replaces the rules, which outdates all match sets if they differ.
    pub fn set_rules(&mut self, rules: Rules) {
        if rules != self.rules {
            self.rules = rules;
            self.outdate(">");
        }
    }

    /// The form of a subscription's pattern in the shared index, if it belongs there.
    pub fn indexed<'p>(&self, pattern: Pattern<'p>, group: Option<&str>) -> Option<IndexedPattern<&'p str>> {
        IndexedPattern::new(self.remote.as_ref().filter(|_| group.is_none())?.account, pattern.as_str())
    }

    /// Accounts for a pattern that this shard has added to the shared index, or ended there.
    pub fn count_announced(&mut self, pattern: IndexedPattern<&str>, begins: bool) {
        if begins {
            self.announced_bytes += pattern.bytes();
        } else {
            self.announced_bytes -= pattern.bytes();
        }
    }

    /// An iterator that frees the contents one item at a time.
    pub fn into_parts(self) -> impl Iterator<Item = ()> {
        self.exact.into_iter().map(drop).chain(self.wildcards.into_parts())
    }

    /// Adds a local subscription. Returns the new count for its pattern and group.
    pub fn subscribe(&mut self, pattern: Pattern<'_>, group: Option<&str>, target: Target) -> u32 {
        self.change(pattern, group, |entry| entry.add_local(group, target))
    }

    /// Removes a local subscription. Returns the remaining count.
    pub fn unsubscribe(&mut self, pattern: Pattern<'_>, group: Option<&str>, target: Target) -> u32 {
        self.change(pattern, group, |entry| entry.remove_local(group, target))
    }

    /// Sets another shard's subscription count for a pattern and group.
    pub fn set_remote(&mut self, pattern: Pattern<'_>, group: Option<&str>, shard: ShardId, count: u32) {
        match self.indexed(pattern, group) {
            Some(indexed) => self.count_indexed(pattern, indexed.ending, count > 0),
            None => self.change(pattern, group, |entry| entry.set_remote(group, shard, count)),
        }
    }

    /// Notes that a pattern of another shard or server has begun or ended in the shared index.
    pub fn count_indexed(&mut self, pattern: Pattern<'_>, ending: Ending, begins: bool) {
        let remote = self.remote.as_mut().expect("the router uses the shared index");
        remote.count(kind_of(pattern.as_str(), &self.state), ending, begins);
        self.count_task_event_pattern(pattern, if begins { 1 } else { -1 });
        if pattern.has_wildcard() {
            self.outdate(pattern.as_str());
        }
    }

    /// Starts or stops routing the subjects of a pattern to a stream or to the JetStream API.
    pub fn set_stream(&mut self, pattern: Pattern<'_>, target: StreamTarget, listens: bool) {
        self.change(pattern, None, |entry| entry.set_stream(target, listens));
    }

    /// Sets another server's interest. Returns the number of such entries for the pattern.
    pub fn set_peer(&mut self, pattern: Pattern<'_>, interest: PeerInterest) -> usize {
        self.change(pattern, None, |entry| entry.set_peer(interest))
    }

    /// False if no event of a task has a receiver or a rule.
    pub fn may_route_task_events(&self) -> bool {
        self.task_event_patterns > 0 || self.rules.reach_below(EVENTS)
    }

    #[inline]
    fn count_task_event_pattern(&mut self, pattern: Pattern<'_>, change: isize) {
        let text = pattern.as_str();
        if matches!(text.as_bytes(), [b'$' | b'*' | b'>', ..]) && overlap(text, EVENT_PATTERN) {
            self.task_event_patterns = self.task_event_patterns.saturating_add_signed(change);
        }
    }

    /// Whether a pattern without wildcards equals the subject.
    pub fn has_exact(&self, subject: &str) -> bool {
        let is_remote =
            |(remote, kind): (&RemotePatterns, u8)| remote.has_literals(kind) && remote.has_exact(subject);
        !self.exact.is_empty() && self.exact.get(subject).is_some()
            || self.remote_of(subject).is_some_and(is_remote)
    }

    /// The indexed patterns of other shards and the subject's bucket, if there are any such patterns.
    #[inline]
    fn remote_of(&self, subject: &str) -> Option<(&RemotePatterns, u8)> {
        let remote = self.remote.as_ref().filter(|remote| !remote.is_empty())?;
        Some((remote, kind_of(subject, &self.state)))
    }

    /// Whether an indexed pattern of a shard or peer matches and `counts`, and the cost of the lookups.
    fn has_remote_match(&self, subject: &str, counts: impl Fn(Ending, Found<'_>) -> bool) -> (bool, usize) {
        let Some((remote, kind)) = self.remote_of(subject) else { return (false, 0) };
        let mut is_found = false;
        let steps = remote.matches(kind, subject, |ending, found| is_found |= counts(ending, found));
        (is_found, steps)
    }

    /// Whether this shard has a plain subscription whose pattern equals the subject.
    pub fn has_local(&self, subject: &str) -> bool {
        self.exact.get(subject).is_some_and(Entry::has_local_plain)
    }

    /// Whether a pattern that does not start with a wildcard matches, and the number of trie nodes visited.
    /// Plain subscriptions to everything below the first token only observe, so they do not count.
    pub fn has_named_interest(&self, subject: Subject<'_>) -> (bool, usize) {
        let widest = self.wildcards.below_first_token(subject);
        let counts = |entry: &Entry| match widest {
            Some(widest) if std::ptr::eq(widest, entry) => entry.has_groups_or_streams(),
            _ => !entry.is_empty(),
        };
        let (is_found, nodes) = self.wildcards.has_named_match(subject, counts).unwrap_or_default();
        let (is_remote, steps) =
            self.has_remote_match(subject.as_str(), |ending, _| ending != Ending::Rest(1));
        (is_found || is_remote || self.exact.get(subject.as_str()).is_some(), nodes + steps)
    }

    /// Like [`Router::has_named_interest`], for a consumer's deliveries. If the subject `is_exported`, the
    /// wildcards of other servers do not count: they announce an importer's `>` as the exported pattern.
    pub fn has_named_receiver(&self, subject: Subject<'_>, is_exported: bool) -> (bool, usize) {
        if self.exact.get(subject.as_str()).is_some_and(|entry| entry.has_receiver(true)) {
            return (true, 1);
        }
        let has_receiver = |entry: &Entry| entry.has_receiver(!is_exported);
        let (is_found, nodes) = self.wildcards.has_named_match(subject, has_receiver).unwrap_or_default();
        let (is_remote, steps) = self.has_remote_match(subject.as_str(), |ending, found| {
            !is_exported || ending == Ending::Literal || matches!(found, Found::Shard(_))
        });
        (is_found || is_remote, nodes + steps)
    }

    /// Computes a subject's match set, replacing the previous contents. If it returns true, subjects that
    /// differ only in their last token have the same set, unless they [have an exact
    /// match](Router::has_exact) or other [rules](Router::rules).
    pub fn match_into(&self, subject: Subject<'_>, match_set: &mut MatchSet) -> bool {
        match_set.clear();
        let exact = self.exact.get(subject.as_str());
        if let Some(entry) = exact {
            debug_assert!(!entry.is_empty(), "empty entries are removed");
            match_set.merge(entry);
        }
        let (mut nodes, ignores_last_token) = self.wildcards.matches(subject, |entry| match_set.merge(entry));
        let mut has_exact = exact.is_some();
        if let Some((remote, kind)) = self.remote_of(subject.as_str()) {
            nodes += remote.matches(kind, subject.as_str(), |ending, found| {
                match found {
                    Found::Shard(shard) => match_set.remote.insert(shard),
                    Found::Peer(peers) => match_set.peers.merge(peers),
                }
                has_exact |= ending == Ending::Literal;
            });
        }
        let is_exported = self.rules.exports(subject.as_bytes());
        let may_have_tasks = self.has_links || is_exported || !match_set.streams().is_empty();
        if may_have_tasks && is_task_request(subject.as_str()) {
            match_set.keep_task_servers();
        }
        match_set.settle(nodes);
        match_set.is_exported = is_exported;
        match_set.is_mapped = self.rules.mapped.may_match(subject.as_bytes());
        ignores_last_token && !has_exact
    }

    /// Like [`Router::match_into`], and describes the other last tokens that give the same set.
    pub fn match_last_token(&self, subject: Subject<'_>, match_set: &mut MatchSet) -> Alike {
        let is_shared = self.match_into(subject, match_set);
        // Without a dot, the other subjects would be in other buckets.
        let Some(dot) = subject.as_bytes().iter().rposition(|&byte| byte == b'.').filter(|_| is_shared)
        else {
            return Alike::default();
        };
        if self.rules.reach_below(&subject.as_str()[..=dot]) {
            return Alike::default();
        }
        let may_have_exact = !self.exact.is_empty()
            || self.remote_of(subject.as_str()).is_some_and(|(remote, kind)| remote.has_literals(kind));
        Alike { prefix_bytes: Some(dot + 1), has_any_depth: false, may_have_exact }
    }

    /// Like [`Router::match_last_token`], but finds a shorter prefix if the tokens after it do not matter.
    pub fn match_alike(&self, subject: Subject<'_>, match_set: &mut MatchSet) -> Alike {
        let alike = self.match_last_token(subject, match_set);
        let has_unseen_wildcards =
            || self.remote_of(subject.as_str()).is_some_and(|(remote, kind)| remote.has_wildcards(kind));
        match alike.prefix_bytes.and_then(|_| self.wildcards.decisive_prefix(subject)) {
            Some(bytes) if !has_unseen_wildcards() && !self.rules.reach_below(&subject.as_str()[..bytes]) => {
                Alike { prefix_bytes: Some(bytes), has_any_depth: true, ..alike }
            }
            _ => alike,
        }
    }

    /// Whether a subject without empty tokens has the match set of `matched`, for which `alike` was returned.
    #[inline(always)]
    pub fn is_alike(&self, alike: Alike, matched: &str, subject: &str) -> bool {
        alike.includes(matched, subject) && !(alike.may_have_exact && self.has_exact(subject))
    }

    /// The current generation of a subject bucket.
    #[inline]
    pub fn generation(&self, kind: u8) -> u64 {
        self.generations[usize::from(kind)]
    }

    /// Approximate memory use.
    pub fn bytes(&self) -> usize {
        self.entries_bytes + self.wildcards.nodes_bytes() + self.announced_bytes
    }

    /// The most memory that adding a pattern can take.
    pub fn bytes_of(pattern: Pattern<'_>) -> usize {
        if pattern.has_wildcard() {
            pattern.tokens().count() * NODE_BYTES + pattern.as_str().len()
        } else {
            exact_bytes(pattern.as_str())
        }
    }

    /// The worst-case matching cost after adding a subscription, if it would rise.
    pub fn widened_by(&self, pattern: Pattern<'_>, group: Option<&str>) -> Option<usize> {
        let (before, after) = if pattern.has_wildcard() {
            (self.wildcards.width() as usize, self.wildcards.width_with(pattern, group) as usize)
        } else {
            let nobody = Entry::default();
            let entry = self.exact.get(pattern.as_str()).unwrap_or(&nobody);
            (GROUP_WIDTH * entry.groups(), GROUP_WIDTH * entry.groups_with(group))
        };
        debug_assert!(before <= after, "a subscription cannot reduce the width");
        (after > before).then_some(after)
    }

    /// The number of patterns.
    pub fn patterns(&self) -> usize {
        self.exact.len() + self.wildcards.patterns()
    }

    /// Verifies the running totals and indexes by recounting.
    pub fn check(&self) {
        assert!(self.exact.values().all(|entry| !entry.is_empty()), "empty entries are removed");
        self.exact.values().for_each(Entry::check);
        self.wildcards.check();
        let own = self.exact.keys().map(|text| exact_bytes(text)).sum::<usize>();
        let entries = self.exact.values().map(Entry::whole_heap_bytes).sum::<usize>();
        assert_eq!(self.entries_bytes, own + entries + self.wildcards.entries_bytes(), "memory of patterns");
    }

    /// Invalidates the buckets that a wildcard can match.
    fn outdate(&mut self, pattern: &str) {
        if pattern.starts_with(['*', '>']) {
            self.generations.iter_mut().for_each(|generation| *generation += 1);
        } else {
            self.generations[usize::from(kind_of(pattern, &self.state))] += 1;
        }
    }

    fn change<R>(
        &mut self,
        pattern: Pattern<'_>,
        group: Option<&str>,
        edit: impl FnOnce(&mut Entry) -> R,
    ) -> R {
        let (mut before, mut after) = (0, 0);
        let mut added_patterns = 0;
        let counted = |entry: &mut Entry| {
            before = entry.heap_bytes(group);
            added_patterns += isize::from(entry.is_empty());
            let result = edit(entry);
            added_patterns -= isize::from(entry.is_empty());
            after = entry.heap_bytes(group);
            result
        };
        let result = if pattern.has_wildcard() {
            self.outdate(pattern.as_str());
            self.wildcards.change(pattern, counted)
        } else {
            let text = pattern.as_str();
            let own_bytes = exact_bytes(text);
            if !self.exact.contains_key(text) {
                self.exact.insert(text.into(), Entry::default());
                self.entries_bytes += own_bytes;
            }
            let entry = self.exact.get_mut(text).expect("inserted above");
            let result = counted(entry);
            if entry.is_empty() {
                self.exact.remove(text);
                self.entries_bytes -= own_bytes;
            }
            result
        };
        debug_assert!(self.entries_bytes + after >= before, "accounting underflow");
        self.entries_bytes = self.entries_bytes + after - before;
        self.count_task_event_pattern(pattern, added_patterns);
        result
    }
}

/// Memory of a literal pattern. Short ones are stored inline.
fn exact_bytes(text: &str) -> usize {
    EXACT_BYTES + if text.len() > size_of::<CompactString>() { text.len() } else { 0 }
}

#[cfg(test)]
mod tests;

//! The interest in one pattern, and the match set: its union over all patterns that match a subject.

use super::peers::{PeerInterest, Peers};
use super::subscribers::{Subscribers, Target, spilled_bytes};
use crate::base::ids::{ShardId, ShardSet, StreamTarget};
use crate::budget::step_check;
use crate::budget::steps::{BYTES_PER_STEP, MEMBER_STEPS};
use crate::cluster::link::STREAMS_GROUP;
use crate::limits::Limits;
use foldhash::quality::FixedState;
use smallvec::SmallVec;
use std::cell::Cell;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::rc::Rc;

/// Most subjects have few subscribers, and two fit in the space of a vector's header.
pub type Targets = SmallVec<[Target; 2]>;

/// A group's member count on each other shard, sorted by shard.
pub type RemoteMembers = SmallVec<[(ShardId, u32); 2]>;

/// Interest in one pattern. The usual single subscription is stored inline, to avoid a cache miss.
#[derive(Debug, Default)]
pub(super) enum Entry {
    #[default]
    Nobody,
    One(Target),
    Many(Box<Interest>),
}

/// Interest of more than one subscription, of groups, or of other shards.
#[derive(Debug, Default)]
pub(super) struct Interest {
    plain: Subscribers,
    remote: ShardSet,
    /// Boxed, because most patterns have one group and a map node has space for eleven.
    groups: BTreeMap<Rc<str>, Box<Group>>,
    streams: StreamTargets,
    peers: Peers,
}

/// Rarely more than one, because the subjects of an account's streams do not overlap. Routes share the list
/// of their pattern, so computing a route does not allocate.
type StreamTargets = Option<Rc<[StreamTarget]>>;

const PLACE_BYTES: usize = size_of::<(Rc<str>, Box<Group>)>();
const FIRST_NODE_BYTES: usize = 11 * PLACE_BYTES;
/// Memory per group at two-thirds map occupancy, excluding the bytes of its name.
const GROUP_BYTES: usize = size_of::<Group>() + PLACE_BYTES * 3 / 2 + 16;

/// One queue group of one pattern.
#[derive(Debug, Default)]
struct Group {
    local: Subscribers,
    remote: RemoteMembers,
}

impl Entry {
    pub(super) fn is_empty(&self) -> bool {
        matches!(self, Entry::Nobody)
    }

    pub(super) fn has_local_plain(&self) -> bool {
        let Entry::Many(interest) = self else { return !self.is_empty() };
        !interest.plain.is_empty()
    }

    /// Whether a queue group, here or on another server, or a stream has this pattern.
    pub(super) fn has_groups_or_streams(&self) -> bool {
        let Entry::Many(interest) = self else { return false };
        !interest.groups.is_empty() || interest.streams.is_some() || interest.peers.has_groups()
    }

    /// Whether something here takes a consumer's deliveries. Of streams, only mirrors and sources do.
    pub(super) fn has_receiver(&self, counts_peers: bool) -> bool {
        let Entry::Many(interest) = self else { return !self.is_empty() };
        let Interest { plain, remote, groups, streams, peers } = &**interest;
        !(plain.is_empty() && remote.is_empty() && groups.is_empty())
            || counts_peers && !peers.is_empty()
            || streams.as_deref().unwrap_or_default().iter().any(|own| matches!(own, StreamTarget::Inbox(_)))
    }

    pub(super) fn add_local(&mut self, group: Option<&str>, target: Target) -> u32 {
        if self.is_empty() && group.is_none() {
            *self = Entry::One(target);
            return 1;
        }
        let subscribers = self.many().subscribers(group);
        subscribers.push(target);
        subscribers.len() as u32
    }

    pub(super) fn remove_local(&mut self, group: Option<&str>, target: Target) -> u32 {
        if group.is_none() && matches!(self, Entry::One(only) if *only == target) {
            *self = Entry::Nobody;
            return 0;
        }
        let subscribers = self.many().subscribers(group);
        subscribers.remove(target);
        let left = subscribers.len() as u32;
        self.settle(group);
        left
    }

    pub(super) fn set_remote(&mut self, group: Option<&str>, shard: ShardId, count: u32) {
        let interest = self.many();
        match group {
            None if count > 0 => interest.remote.insert(shard),
            None => interest.remote.remove(shard),
            Some(name) => {
                let remote = &mut interest.group(name).remote;
                remote.retain(|&mut (other, _)| other != shard);
                if count > 0 {
                    remote.push((shard, count));
                    remote.sort_unstable();
                }
                debug_assert!(remote.windows(2).all(|pair| pair[0].0 < pair[1].0), "duplicate shard");
            }
        }
        self.settle(group);
    }

    pub(super) fn set_stream(&mut self, target: StreamTarget, listens: bool) {
        let streams = &mut self.many().streams;
        let others = streams.as_deref().unwrap_or_default().iter().copied().filter(|&other| other != target);
        let all: Rc<[StreamTarget]> = others.chain(listens.then_some(target)).collect();
        *streams = (!all.is_empty()).then_some(all);
        self.settle(None);
    }

    pub(super) fn set_peer(&mut self, interest: PeerInterest) -> usize {
        let peers = &mut self.many().peers;
        peers.set(interest);
        let count = peers.all().len();
        self.settle(None);
        count
    }

    pub(super) fn groups(&self) -> usize {
        if let Entry::Many(interest) = self { interest.groups.len() } else { 0 }
    }

    /// The number of groups after adding `group`.
    pub(super) fn groups_with(&self, group: Option<&str>) -> usize {
        let is_known = |name| matches!(self, Entry::Many(interest) if interest.groups.contains_key(name));
        self.groups() + usize::from(group.is_some_and(|name| !is_known(name)))
    }

    /// Approximate heap memory, counting only the fixed size of groups other than `group`.
    pub(super) fn heap_bytes(&self, group: Option<&str>) -> usize {
        let Entry::Many(interest) = self else { return 0 };
        let of_group = |name: &str| interest.groups.get(name).map_or(0, |group| group.heap_bytes(name));
        interest.heap_bytes() + group.map_or(0, of_group)
    }

    /// Recounts all heap memory.
    pub(super) fn whole_heap_bytes(&self) -> usize {
        let Entry::Many(interest) = self else { return 0 };
        let groups = interest.groups.iter().map(|(name, group)| group.heap_bytes(name));
        interest.heap_bytes() + groups.sum::<usize>()
    }

    /// Verifies the running totals and indexes by recounting.
    pub(super) fn check(&self) {
        let Entry::Many(interest) = self else { return };
        interest.plain.check();
        for group in interest.groups.values() {
            group.local.check();
            assert!(!group.local.is_empty() || !group.remote.is_empty(), "group without members");
        }
    }

    fn many(&mut self) -> &mut Interest {
        if let Entry::Nobody | Entry::One(_) = self {
            let mut interest = Box::<Interest>::default();
            if let Entry::One(target) = self {
                interest.plain.push(*target);
            }
            *self = Entry::Many(interest);
        }
        match self {
            Entry::Many(interest) => interest,
            Entry::Nobody | Entry::One(_) => unreachable!("converted above"),
        }
    }

    /// Removes the changed group if it is empty, and switches to the smallest representation.
    fn settle(&mut self, changed: Option<&str>) {
        let Entry::Many(interest) = self else { return };
        if let Some(name) = changed
            && let Some(group) = interest.groups.get(name)
            && group.local.is_empty()
            && group.remote.is_empty()
        {
            interest.groups.remove(name);
            if interest.groups.is_empty() {
                // An empty map would otherwise keep its first node.
                interest.groups.clear();
            }
        }
        if interest.remote.is_empty()
            && interest.groups.is_empty()
            && interest.streams.is_none()
            && interest.peers.is_empty()
        {
            match interest.plain.only() {
                Some(target) => *self = Entry::One(target),
                None if interest.plain.is_empty() => *self = Entry::Nobody,
                None => {}
            }
        }
    }
}

impl Group {
    fn heap_bytes(&self, name: &str) -> usize {
        self.local.heap_bytes() + spilled_bytes(&self.remote) + name.len()
    }
}

impl Interest {
    /// Counts only the fixed size of each group.
    fn heap_bytes(&self) -> usize {
        let first_node = if self.groups.is_empty() { 0 } else { FIRST_NODE_BYTES };
        let streams = self.streams.as_deref().map_or(0, |all| 2 * size_of::<usize>() + size_of_val(all));
        size_of::<Interest>()
            + streams
            + self.peers.heap_bytes()
            + self.plain.heap_bytes()
            + first_node
            + self.groups.len() * GROUP_BYTES
    }

    fn subscribers(&mut self, group: Option<&str>) -> &mut Subscribers {
        match group {
            None => &mut self.plain,
            Some(name) => &mut self.group(name).local,
        }
    }

    fn group(&mut self, name: &str) -> &mut Group {
        if !self.groups.contains_key(name) {
            self.groups.insert(name.into(), Box::default());
        }
        self.groups.get_mut(name).expect("inserted above")
    }
}

/// The recipients of one subject.
#[derive(Debug, Default)]
pub struct MatchSet {
    /// Local plain subscriptions.
    pub plain: Targets,
    /// Other shards with plain subscriptions.
    pub remote: ShardSet,
    /// Queue groups, sorted by name.
    pub groups: Vec<GroupMatch>,
    streams: StreamTargets,
    /// Other servers.
    pub peers: Peers,
    /// No connection appears twice, so a run can be delivered receiver by receiver. Never set with groups or
    /// streams.
    pub by_receiver: bool,
    /// The subject is not valid for native clients.
    pub foreign: bool,
    /// A message may also reach other accounts.
    pub is_exported: bool,
    /// A mapping may apply to a message that enters the account.
    pub is_mapped: bool,
    /// The subject is a task request, and the set has only the servers that may answer it.
    pub is_for_tasks: bool,
    /// The messages to publish singly before a run is offered to the queue groups again.
    pub singles_left: Cell<u16>,
    /// Groups came from several patterns and are not merged yet.
    mixed: bool,
    /// Every message costs more than the charge for its bytes.
    always_costly: bool,
    /// The next message costs more than the charge for its bytes.
    costly: Cell<bool>,
    /// Where the search among many groups begins.
    next_group: Cell<u16>,
    /// The cost of matching, to be charged to the first message.
    unpaid: Cell<u32>,
}

/// With more subscribers, runs are delivered message by message.
const BY_RECEIVER_MAX: usize = 1 << 13;

/// Subscribers copied into a match set per step.
const COPIED_PER_STEP: usize = 16;

/// The charge for a message's bytes covers this many recipients.
const FEW: usize = 4;

/// Including copies, a fan-out may cost this many increments before it is divided. Dividing it also queues
/// the following messages, which then cannot share an encoding.
const COPIES_IN_PIECES: usize = 8;

/// The charge for a message's bytes covers trying this many group members.
const FREE_MEMBER_VISITS: usize = 64;

/// Groups scanned linearly before a binary search.
const NEAR: usize = 8;

/// The sizes that determine a message's delivery cost.
#[derive(Clone, Copy, Default, Debug)]
pub struct Size {
    pub bytes: usize,
    /// Subject and reply, which are always copied.
    pub text_bytes: usize,
    /// Each group may look for its key among the headers.
    pub header_steps: usize,
}

impl Size {
    /// Bytes copied per recipient.
    pub fn copied_bytes(self, limits: &Limits) -> usize {
        self.text_bytes + if self.bytes < limits.shared_payload_bytes_min { self.bytes } else { 0 }
    }

    /// Bytes sent per recipient.
    pub fn sent_bytes(self) -> usize {
        self.text_bytes + self.bytes
    }
}

/// A queue group over all patterns the subject matches: members of one name are one group.
#[derive(PartialEq, Eq, Debug)]
pub struct GroupMatch {
    pub name: Rc<str>,
    pub local: Targets,
    pub remote: RemoteMembers,
}

impl GroupMatch {
    /// Members on all shards.
    pub fn members(&self) -> u32 {
        self.local.len() as u32 + self.remote.iter().map(|&(_, count)| count).sum::<u32>()
    }

    /// Merges `other` if it has the same name. Returns whether it did.
    fn merge(&mut self, other: &GroupMatch) -> bool {
        let same = self.name == other.name;
        if same {
            self.local.extend_from_slice(&other.local);
            for &(shard, count) in &other.remote {
                match self.remote.binary_search_by_key(&shard, |&(known, _)| known) {
                    Ok(place) => self.remote[place].1 += count,
                    Err(place) => self.remote.insert(place, (shard, count)),
                }
            }
        }
        same
    }

    /// The shard that owns a hash, by rendezvous hashing weighted by member count. All shards agree, and a
    /// membership change moves only hashes to or from its shard.
    pub fn home(&self, own: ShardId, state: &FixedState, hash: u64) -> ShardId {
        let local = std::iter::once((own, self.local.len() as u32));
        GroupMatch::home_among(self.remote.iter().copied().chain(local), state, hash).unwrap_or(own)
    }

    /// The same choice among some shards, each given with its number of members.
    pub fn home_among(
        shards: impl Iterator<Item = (ShardId, u32)>,
        state: &FixedState,
        hash: u64,
    ) -> Option<ShardId> {
        let score = |(shard, members): (ShardId, u32)| {
            let number = state.hash_one((shard, hash)) >> 11;
            let chance = (number as f64 + 0.5) / (1u64 << 53) as f64;
            (-f64::from(members) / chance.ln(), shard)
        };
        shards
            .map(score)
            .max_by(|one, other| one.partial_cmp(other).unwrap_or(Ordering::Equal))
            .map(|best| best.1)
    }

    /// The shard of member `number`, or `None` for local members, which are numbered first.
    pub fn remote_shard(&self, number: u32) -> Option<ShardId> {
        debug_assert!(number < self.members(), "member out of range");
        let mut rest = number.checked_sub(self.local.len() as u32)?;
        for &(shard, count) in &self.remote {
            if rest < count {
                return Some(shard);
            }
            rest -= count;
        }
        None
    }
}

impl MatchSet {
    pub fn is_empty(&self) -> bool {
        self.plain.is_empty()
            && self.remote.is_empty()
            && self.groups.is_empty()
            && self.streams.is_none()
            && self.peers.is_empty()
    }

    #[inline]
    pub fn streams(&self) -> &[StreamTarget] {
        self.streams.as_deref().unwrap_or_default()
    }

    /// Whether an export or a mapping may apply.
    #[inline]
    pub fn has_rules(&self) -> bool {
        self.is_exported || self.is_mapped
    }

    /// Whether the recipients include a few queue groups, all on this server, and no stream.
    #[inline]
    pub fn may_be_dealt(&self) -> bool {
        (1..=FEW).contains(&self.groups.len())
            && self.streams.is_none()
            && !self.peers.has_groups()
            && !self.foreign
    }

    /// Whether the subject's messages can follow those of `first` in a run.
    #[inline]
    pub(super) fn continues(&self, first: &MatchSet) -> bool {
        self.plain == first.plain
            && self.remote == first.remote
            && self.groups == first.groups
            && self.streams.is_none()
            && self.peers.is_empty()
            && !self.foreign
            && !self.has_rules()
    }

    /// The cost of comparing the recipients with those of another subject.
    pub fn comparison_steps(&self) -> usize {
        (self.plain.len() + self.groups.iter().map(|group| group.local.len()).sum::<usize>())
            / COPIED_PER_STEP
    }

    /// The stream, or the JetStream API, if it is the only recipient.
    pub fn only_stream(&self) -> Option<StreamTarget> {
        let &[target] = self.streams() else { return None };
        // The streams of other clusters are never chosen over a local one.
        let yields =
            |peer: &PeerInterest| peer.group.as_deref() == Some(STREAMS_GROUP) && peer.link.is_gateway();
        let has_subscribers = !(self.plain.is_empty() && self.remote.is_empty() && self.groups.is_empty());
        (!has_subscribers && !self.has_rules() && self.peers.all().iter().all(yields)).then_some(target)
    }

    /// The local plain subscription, if it is the only recipient.
    pub fn only_plain(&self) -> Option<Target> {
        let &[target] = &self.plain[..] else { return None };
        (self.streams.is_none() && self.is_local_and_ungrouped()).then_some(target)
    }

    fn is_local_and_ungrouped(&self) -> bool {
        self.remote.is_empty() && self.groups.is_empty() && self.peers.is_empty()
    }

    /// Whether [`MatchSet::steps`] must be charged for a message.
    #[inline]
    pub fn is_costly(&self) -> bool {
        self.costly.get()
    }

    /// The cost of a message or run, excluding parsing and member selection.
    #[cold]
    pub fn steps(&self, bytes: usize) -> usize {
        self.costly.set(self.always_costly);
        let (copies, walked) = (self.copies(), self.walk_steps());
        if copies > FEW { walked + copies * (1 + bytes / BYTES_PER_STEP) } else { walked }
    }

    /// The cost of matching, returned only once.
    pub fn walk_steps(&self) -> usize {
        self.unpaid.take() as usize
    }

    #[inline]
    pub fn has_many_plain(&self) -> bool {
        self.plain.len() > FEW
    }

    /// Whether many local subscribers can share one encoding.
    #[inline]
    pub fn has_many_alike(&self) -> bool {
        self.has_many_plain() && !self.foreign
    }

    /// Whether the local fan-out exceeds one increment.
    #[cold]
    pub fn is_large_fan_out(&self, size: Size, limits: &Limits) -> bool {
        let steps = self.plain.len() + self.groups.len() * (MEMBER_STEPS + size.header_steps);
        let copies = (self.plain.len() + self.groups.len()) * size.copied_bytes(limits) / BYTES_PER_STEP;
        let most = limits.piece_steps as usize;
        (steps > most || steps + copies > COPIES_IN_PIECES * most)
            && self.plain.len() + self.groups.len() > FEW
    }

    /// The size of the largest run that fits in `steps`.
    #[cold]
    pub fn bytes_within(&self, steps: i64) -> usize {
        let each = steps / self.copies().max(1) as i64 - 1;
        each.max(0) as usize * BYTES_PER_STEP
    }

    fn copies(&self) -> usize {
        self.plain.len() + self.remote.len() + self.peers.all().len()
    }

    /// The cost of [`MatchSet::group`]. Among many groups, each comparison is a cache miss.
    pub fn search_steps(&self) -> usize {
        if self.groups.len() > FREE_MEMBER_VISITS { 3 * self.groups.len().ilog2() as usize } else { 0 }
    }

    pub fn group(&self, name: &str) -> Option<&GroupMatch> {
        let is_among_many = self.groups.len() > FREE_MEMBER_VISITS;
        let place = if is_among_many { self.place_among_many(name) } else { self.place_of(name) };
        Some(&self.groups[place?])
    }

    fn place_of(&self, name: &str) -> Option<usize> {
        self.groups.binary_search_by(|group| (*group.name).cmp(name)).ok()
    }

    /// Starts after the last hit, because messages visit groups in order, even from another shard.
    #[cold]
    fn place_among_many(&self, name: &str) -> Option<usize> {
        let next = usize::from(self.next_group.get());
        let near = self.groups.iter().skip(next).take(NEAR).position(|group| *group.name == *name);
        let place = near.map(|place| next + place).or_else(|| self.place_of(name))?;
        self.next_group.set(u16::try_from(place + 1).unwrap_or(0));
        Some(place)
    }

    /// Heap memory, excluding group names.
    pub(super) fn heap_bytes(&self) -> usize {
        let group = |group: &GroupMatch| spilled_bytes(&group.local) + spilled_bytes(&group.remote);
        let groups = self.groups.capacity() * size_of::<GroupMatch>() + self.peers.heap_bytes();
        spilled_bytes(&self.plain) + groups + self.groups.iter().map(group).sum::<usize>()
    }

    /// Must be called after all entries are merged. `nodes` is the number of trie nodes visited.
    pub(super) fn settle(&mut self, nodes: usize) {
        let members = |group: &GroupMatch| 1 + group.local.len() + group.remote.len();
        // Shorter lists cost more per entry because they are also sorted.
        let plain = self.plain.len() / if self.plain.len() > BY_RECEIVER_MAX { COPIED_PER_STEP } else { 1 };
        let merged = plain + self.groups.iter().map(members).sum::<usize>();
        self.unpaid.set((nodes + merged) as u32);
        self.costly.set(true);
        if std::mem::take(&mut self.mixed) {
            self.groups.sort_by(|one, other| one.name.cmp(&other.name));
            self.groups.dedup_by(|more, kept| kept.merge(more));
        }
        debug_assert!(self.groups.iter().all(|group| group.members() > 0), "group without members");
        let asks_many = self.groups.iter().any(|group| group.local.len() > FREE_MEMBER_VISITS);
        self.always_costly = self.copies() > FEW || self.groups.len() > FEW || asks_many;
        self.by_receiver = self.groups.is_empty()
            && self.streams.is_none()
            && match &self.plain[..] {
                [] | [_] => true,
                // Too many to check for duplicates.
                targets if targets.len() > BY_RECEIVER_MAX => false,
                targets => {
                    let mut slots: Vec<u32> = targets.iter().map(|target| target.slot).collect();
                    slots.sort_unstable();
                    slots.windows(2).all(|pair| pair[0] != pair[1])
                }
            };
        if !self.peers.is_empty() {
            self.peers.settle();
            self.by_receiver &= !self.peers.has_groups();
        }
    }

    pub(super) fn clear(&mut self) {
        self.plain.clear();
        self.singles_left.set(0);
        self.is_for_tasks = false;
        self.remote = ShardSet::default();
        self.groups.clear();
        self.streams = None;
        self.peers = Peers::default();
    }

    #[inline]
    pub(super) fn merge(&mut self, entry: &Entry) {
        match entry {
            Entry::Nobody => {}
            Entry::One(target) => self.plain.push(*target),
            Entry::Many(interest) => self.merge_many(interest),
        }
    }

    /// Leaves only the servers that may answer a task request. A subscriber or a stream would see the input
    /// of a task, and could answer in their place.
    #[cold]
    pub(super) fn keep_task_servers(&mut self) {
        self.is_for_tasks = true;
        self.plain.clear();
        self.groups.clear();
        self.remote = ShardSet::default();
        if self.streams() != [StreamTarget::Api] {
            self.streams = self.streams().contains(&StreamTarget::Api).then(|| [StreamTarget::Api].into());
        }
        self.peers.retain(|peer| peer.link.may_answer_task_requests(peer.group.as_deref()));
    }

    #[cold]
    fn merge_streams(&mut self, more: &Rc<[StreamTarget]>) {
        self.streams = Some(match self.streams() {
            [] => Rc::clone(more),
            known => known.iter().chain(more.iter().filter(|new| !known.contains(new))).copied().collect(),
        });
    }

    fn merge_many(&mut self, interest: &Interest) {
        step_check::record(interest.plain.len() / COPIED_PER_STEP + interest.groups.len());
        interest.plain.append_to(&mut self.plain);
        self.remote = self.remote.union(interest.remote);
        if let Some(streams) = &interest.streams {
            self.merge_streams(streams);
        }
        if !interest.peers.is_empty() {
            self.peers.merge(&interest.peers);
        }
        if interest.groups.is_empty() {
            return;
        }
        // Prefetch: this short loop overlaps the cache misses that the next would take one by one.
        for (name, group) in &interest.groups {
            std::hint::black_box(Rc::strong_count(name) + group.local.len() + group.remote.len());
        }
        self.mixed |= !self.groups.is_empty();
        self.groups.extend(interest.groups.iter().map(|(name, group)| GroupMatch {
            name: Rc::clone(name),
            local: group.local.iter().collect(),
            remote: RemoteMembers::from_slice(&group.remote),
        }));
    }
}

#[cfg(test)]
mod tests;

//! The members of an ack group, their rotation and their unacknowledged messages.

use super::outbox_waits::WaitId;
use super::reviews::FAST_NANOS;
use super::terms::Terms;
use crate::base::ids::{ConnectionId, HashSeed};
use crate::base::lanes::Lane;
use crate::budget::step_check;
use crate::collections::hash_ring::HashRing;
use crate::collections::segmented_map::shrink_map;
use crate::collections::slot_map::{Key, SlotMap};
use crate::delivery::Delivery;
use crate::message::retained::{Envelope, Task, TaskId};
use crate::queue_groups::balance::{Balance, Load};
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use ringbolt_protocol::subject::{Pattern, Subject};
use ringbolt_streams::breaker::{Breaker, FAILURES_TO_OPEN, State};
use slab::Slab;
use std::collections::BTreeSet;

/// A subscription of the group.
#[derive(Debug)]
pub struct Member {
    /// Key in the shard's table of subscriptions.
    pub subscription: Key,
    pub connection: ConnectionId,
    /// The index of the connection's [`Holder`].
    holder: usize,
    /// The position in the rotation. `None` if the member unsubscribed but still holds messages.
    place: Option<u32>,
    /// Cleared when the member unsubscribes.
    pub pattern: Box<str>,
    has_wildcard: bool,
    pub native: bool,
    pub terms: Terms,
    /// Unacknowledged messages.
    pub held: BTreeSet<TaskId>,
    /// Latency and reported load. The outstanding count comes from `held`.
    pub load: Load,
    pub breaker: Breaker,
    /// Consecutive failures, counted with or without a breaker. One timeout counts as enough to be failing.
    pub failures: u8,
}

impl Member {
    /// Whether the member matches a message and is permitted to receive it.
    pub fn wants(&self, envelope: Envelope<'_>, delivery: &Delivery) -> bool {
        step_check::record(1);
        let Envelope { subject, foreign, publisher } = envelope;
        !(foreign && self.native)
            && self.matches(subject)
            && delivery.may_have(self.subscription, self.connection, subject, publisher)
    }

    pub fn matches(&self, subject: &str) -> bool {
        Pattern::trusted(&self.pattern, self.has_wildcard).matches(&Subject::trusted(subject))
    }

    pub fn is_failing(&self) -> bool {
        self.failures >= FAILURES_TO_OPEN || matches!(self.breaker.state(), State::Open(_))
    }

    pub fn filters_deliveries(&self, delivery: &Delivery) -> bool {
        delivery.filters_deliveries(self.subscription, self.connection)
    }
}

/// One connection's totals over its current and former subscriptions to the group.
#[derive(Clone, Copy, Default, Debug)]
struct Holder {
    held: u32,
    subscriptions: u32,
    /// The highest in-flight limit of its subscriptions since it last had none.
    slots: u32,
    refused: Option<Refused>,
}

/// A connection's holder index and the memory that it retains.
#[derive(Clone, Copy, Debug)]
struct Presence {
    holder: u32,
    /// The highest slot that its members have used, below which the map cannot shrink.
    highest: u32,
    /// Its departed members that still hold messages.
    leaving: u32,
}

/// Memory that a connection retains regardless of its subscription count.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RetainedMemory {
    /// All member or holder slots below the connection's highest one.
    pub places_bytes: usize,
    /// Departed members that still hold messages.
    pub leaving_bytes: usize,
}

impl RetainedMemory {
    /// Replaces one group's contribution.
    pub fn with(self, before: RetainedMemory, after: RetainedMemory) -> RetainedMemory {
        RetainedMemory {
            places_bytes: self.places_bytes - before.places_bytes + after.places_bytes,
            leaving_bytes: self.leaving_bytes - before.leaving_bytes + after.leaving_bytes,
        }
    }
}

/// A message that did not fit an outbox. Until space is freed, only smaller messages of higher priority are
/// tried, because others would take the space that it waits for.
#[derive(Clone, Copy, Debug)]
pub struct Refused {
    pub wait: WaitId,
    pub lane: Lane,
    pub bytes: usize,
}

#[derive(Debug)]
pub struct Members {
    /// Active members, and departed ones that still hold messages.
    table: SlotMap<Member>,
    /// All slots from this one on are vacant.
    end: u32,
    of_subscription: HashMap<Key, Key, FixedState>,
    /// The slots of active members. Those before `turn` were served in this round.
    turns: Vec<u32>,
    turn: usize,
    holders: Slab<Holder>,
    holder_of: HashMap<ConnectionId, Presence, FixedState>,
    held: usize,
    /// The sum over the holders.
    slots: usize,
    /// The pattern bytes of active members.
    patterns_bytes: usize,
    /// Empty unless the group is keyed.
    pub ring: HashRing,
}

/// Slots that are not charged to any connection.
const SPARE_PLACES: usize = 8;
/// Slots scanned per step.
const SLOTS_PER_STEP: usize = 64;
/// Memory per vacant slot in a map that has just grown.
const PLACE_BYTES: usize = 40;
/// Extra memory of a departed member: its message set and index entry.
const LEAVING_BYTES: usize = 144;
/// The minimum size of the member tables, or of the sets of a group without members.
pub const TABLES_BYTES: usize = 384;

impl Members {
    /// Approximate memory use.
    pub fn bytes(&self) -> usize {
        let lists = self.turns.capacity() * size_of::<u32>() + self.holders.capacity() * size_of::<Holder>();
        let maps = self.of_subscription.allocation_size() + self.holder_of.allocation_size();
        let leaving = (self.table.len() - self.turns.len()) * LEAVING_BYTES;
        let own = self.table.len() * size_of::<Member>() + self.patterns_bytes + leaving;
        own + self.table.places_bytes() + lists + maps + self.ring.bytes()
    }

    pub fn kept_for(&self, connection: ConnectionId) -> RetainedMemory {
        let Some(own) = self.holder_of.get(&connection) else { return RetainedMemory::default() };
        let tables = if own.leaving > 0 { TABLES_BYTES } else { 0 };
        RetainedMemory {
            places_bytes: (own.highest.max(own.holder) as usize).saturating_sub(SPARE_PLACES) * PLACE_BYTES,
            leaving_bytes: own.leaving as usize * (size_of::<Member>() + LEAVING_BYTES) + tables,
        }
    }

    pub fn connection_ids(&self) -> impl Iterator<Item = ConnectionId> {
        self.holder_of.keys().copied()
    }

    /// Whether most member slots are vacant.
    fn is_sparse(&self) -> bool {
        self.table.places() > 4 * self.table.len() + SPARE_PLACES
    }

    /// Whether most holder slots are vacant.
    fn holders_are_sparse(&self) -> bool {
        self.holders.capacity() > 4 * self.holders.len() + SPARE_PLACES
    }

    /// The cost of shrinking the tables when a member leaves.
    pub fn shrink_steps(&self) -> usize {
        let members = if self.is_sparse() { self.table.places() } else { 0 };
        let holders = if self.holders_are_sparse() { self.holders.capacity() } else { 0 };
        (members + holders) / SLOTS_PER_STEP
    }

    /// Shrinks sparse tables, and stops charging `leaver` for the freed slots.
    fn shrink(&mut self, leaver: ConnectionId) {
        if self.table.is_empty() {
            // Free everything, since all memberless groups are accounted at the same size.
            self.table.shrink();
            self.of_subscription.shrink_to_fit();
            self.holder_of.shrink_to_fit();
            (self.end, self.turns, self.holders) = (0, Vec::new(), Slab::new());
            return;
        }
        shrink_map(&mut self.of_subscription);
        shrink_map(&mut self.holder_of);
        if self.is_sparse() {
            self.shrink_table();
            if self.turns.capacity() > 4 * self.turns.len() {
                self.turns.shrink_to(2 * self.turns.len());
            }
        }
        if self.holders_are_sparse() {
            self.holders.shrink_to_fit();
        }
        if let Some(own) = self.holder_of.get_mut(&leaver) {
            own.highest = own.highest.min(self.table.places() as u32);
        }
    }

    /// Many members may leave at once without a charge, so each slot is scanned only once until it is
    /// refilled.
    fn shrink_table(&mut self) {
        let last = (0..self.end).rfind(|&place| self.table.now_at(place).is_some());
        let end = last.map_or(0, |last| last + 1);
        step_check::record((self.end - end) as usize / SLOTS_PER_STEP);
        self.end = end;
        if end as usize <= self.table.places() / 2 {
            self.table.shrink();
        }
    }

    pub fn new(hash_seed: HashSeed) -> Members {
        Members {
            table: SlotMap::default(),
            end: 0,
            of_subscription: HashMap::with_hasher(hash_seed.table()),
            turns: Vec::new(),
            turn: 0,
            holders: Slab::new(),
            holder_of: HashMap::with_hasher(hash_seed.table()),
            held: 0,
            slots: 0,
            patterns_bytes: 0,
            ring: HashRing::new(hash_seed),
        }
    }

    pub fn join(
        &mut self,
        (subscription, connection, native): (Key, ConnectionId, bool),
        pattern: &str,
        terms: Terms,
        balance: &Balance,
    ) {
        let new =
            || Presence { holder: self.holders.insert(Holder::default()) as u32, highest: 0, leaving: 0 };
        let own = self.holder_of.entry(connection).or_insert_with(new);
        let holder = own.holder as usize;
        let Holder { subscriptions, slots, .. } = &mut self.holders[holder];
        *subscriptions += 1;
        self.slots += terms.in_flight_max.saturating_sub(*slots) as usize;
        *slots = terms.in_flight_max.max(*slots);
        let key = self.table.insert(Member {
            subscription,
            connection,
            holder,
            place: Some(self.turns.len() as u32),
            pattern: pattern.into(),
            has_wildcard: Pattern::relaxed(pattern.as_bytes()).is_ok_and(|pattern| pattern.has_wildcard()),
            native,
            terms,
            held: BTreeSet::new(),
            load: Load::default(),
            breaker: Breaker::default(),
            failures: 0,
        });
        own.highest = own.highest.max(key.index());
        self.end = self.end.max(key.index() + 1);
        self.turns.push(key.index());
        self.patterns_bytes += pattern.len();
        let other = self.of_subscription.insert(subscription, key);
        debug_assert!(other.is_none(), "a subscription joins once");
        if let Balance::Key(_) = balance {
            self.ring.join(connection, holder as u32, key.index());
        }
    }

    /// Stops deliveries to a member. It keeps its unacknowledged messages.
    pub fn leave(&mut self, key: Key, balance: &Balance) {
        let Some(member) = self.table.get_mut(key) else { return };
        let (connection, holder) = (member.connection, member.holder);
        let Some(place) = member.place else { return };
        self.patterns_bytes -= std::mem::take(&mut member.pattern).len();
        let known = self.of_subscription.remove(&member.subscription);
        debug_assert_eq!(known, Some(key), "a member is found by its subscription");
        self.close_gap(place as usize);
        self.table[key].place = None;
        if let Balance::Key(_) = balance {
            self.ring.leave(connection, holder as u32, key.index());
        }
        debug_assert!(self.holders[holder].subscriptions > 0, "count underflow");
        self.holders[holder].subscriptions -= 1;
        if self.holders[holder].subscriptions == 0 {
            self.slots -= std::mem::take(&mut self.holders[holder].slots) as usize;
        }
        self.presence(connection).leaving += 1;
        self.forget_idle(key);
        self.shrink(connection);
    }

    /// Fills a gap in the rotation so that each member is still served once in this round.
    fn close_gap(&mut self, mut gap: usize) {
        debug_assert!(self.turn <= self.turns.len(), "rotation out of range");
        if gap < self.turn {
            self.turn -= 1;
            self.turns[gap] = self.turns[self.turn];
            self.table.at_mut(self.turns[gap]).place = Some(gap as u32);
            gap = self.turn;
        }
        self.turns.swap_remove(gap);
        if let Some(&moved) = self.turns.get(gap) {
            self.table.at_mut(moved).place = Some(gap as u32);
        }
    }

    /// Removes a departed member that holds nothing, and its holder if that is unused.
    fn forget_idle(&mut self, key: Key) {
        let member = &self.table[key];
        let (connection, holder) = (member.connection, member.holder);
        debug_assert!(member.place.is_none(), "the member has departed");
        if member.held.is_empty() {
            self.table.remove(key);
            self.presence(connection).leaving -= 1;
        }
        if self.holders[holder].subscriptions == 0 && self.holders[holder].held == 0 {
            self.holders.remove(holder);
            let found = self.holder_of.remove(&connection);
            debug_assert!(found.is_some_and(|own| own.holder as usize == holder), "the holder is indexed");
        }
    }

    /// Removes a departed member after its last ack. Many may finish together, so tables shrink only with a
    /// connection's last one; it is charged for them until then.
    pub fn forget_settled(&mut self, key: Key, connection: ConnectionId) {
        self.forget_idle(key);
        if self.holder_of.get(&connection).is_none_or(|own| own.leaving == 0) {
            self.shrink(connection);
        }
    }

    fn presence(&mut self, connection: ConnectionId) -> &mut Presence {
        self.holder_of.get_mut(&connection).expect("the connection has a member")
    }

    /// Assigns a message and advances the rotation. Returns the member's key.
    pub fn give(&mut self, place: usize, id: TaskId) -> Key {
        self.turn = place + 1;
        let index = self.turns[place];
        let member = self.table.at_mut(index);
        let new = member.held.insert(id);
        debug_assert!(new, "a message is given to one member at a time");
        self.held += 1;
        self.holders[member.holder].held += 1;
        self.table.key_at(index)
    }

    /// Releases a message. Returns whether the member has departed and can now be removed.
    pub fn release(&mut self, key: Key, id: TaskId) -> bool {
        let Some(member) = self.table.get_mut(key) else { return false };
        if !member.held.remove(&id) {
            return false;
        }
        let holder = &mut self.holders[member.holder];
        debug_assert!(self.held > 0 && holder.held > 0, "count underflow");
        self.held -= 1;
        holder.held -= 1;
        member.place.is_none() && member.held.is_empty()
    }

    /// Records that a message did not fit a member's outbox.
    pub fn had_no_room(&mut self, key: Key, refused: Refused) {
        let Some(member) = self.table.get(key) else { return };
        self.holders[member.holder].refused = Some(refused);
    }

    /// The last message that did not fit a connection's outbox.
    pub fn refused_by(&self, connection: ConnectionId) -> Option<Refused> {
        self.holders[self.holder_of.get(&connection)?.holder as usize].refused
    }

    /// Clears and returns a connection's refusal.
    pub fn ask_again(&mut self, connection: ConnectionId) -> Option<Refused> {
        self.holders[self.holder_of.get(&connection)?.holder as usize].refused.take()
    }

    /// Whether a message is worth trying despite an earlier refusal.
    pub fn may_have_room(&self, member: &Member, task: &Task) -> bool {
        let refused = &self.holders[member.holder].refused;
        refused.is_none_or(|refused| task.lane() < refused.lane && task.weight() < refused.bytes)
    }

    /// Whether this member of this connection holds the message.
    pub fn holds(&self, key: Key, connection: ConnectionId, id: TaskId) -> bool {
        let member = self.table.get(key);
        member.is_some_and(|member| member.connection == connection && member.held.contains(&id))
    }

    /// The member for a subscription.
    pub fn of(&self, subscription: Key) -> Option<Key> {
        self.of_subscription.get(&subscription).copied()
    }

    /// A member, unless it has left.
    pub fn get_mut(&mut self, key: Key) -> Option<&mut Member> {
        self.table.get_mut(key).filter(|member| member.place.is_some())
    }

    /// The unacknowledged messages of an active or departed member.
    pub fn held_by(&self, key: Key) -> impl Iterator<Item = TaskId> {
        self.table.get(key).into_iter().flat_map(|member| member.held.iter().copied())
    }

    /// Departed members that still hold messages.
    pub fn leaving(&self) -> impl Iterator<Item = (Key, &Member)> {
        self.table.iter().filter(|(_, member)| member.place.is_none())
    }

    /// Active members with their keys.
    pub fn keyed(&self) -> impl Iterator<Item = (Key, &Member)> {
        self.table.iter().filter(|(_, member)| member.place.is_some())
    }

    /// The number of connections with a refusal.
    pub fn refusals(&self) -> usize {
        self.holders.iter().filter(|(_, holder)| holder.refused.is_some()).count()
    }

    /// Active members, in unspecified order.
    pub fn iter(&self) -> impl Iterator<Item = &Member> {
        self.turns.iter().map(|&index| self.table.at(index))
    }

    /// The member at a position in the rotation.
    pub fn at(&self, place: usize) -> &Member {
        self.table.at(self.turns[place])
    }

    /// Member positions in ring order, starting at a hash.
    pub fn along_ring(&self, hash: u64) -> impl Iterator<Item = usize> {
        self.ring.from(hash).filter_map(|index| self.table.at(index).place).map(|place| place as usize)
    }

    /// Whether any member has been acknowledging quickly.
    pub fn has_fast(&self) -> bool {
        self.iter().any(|member| (1..FAST_NANOS).contains(&member.load.latency_nanos))
    }

    /// The rotating start of the search.
    pub fn turn(&self) -> usize {
        self.turn
    }

    pub fn count(&self) -> usize {
        self.turns.len()
    }

    pub fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    /// Whether departed members still hold messages.
    pub fn some_are_leaving(&self) -> bool {
        self.table.len() > self.turns.len()
    }

    /// The messages that all connections together may have in flight.
    pub fn slots(&self) -> usize {
        self.slots
    }

    /// The terms of an active or departed member.
    pub fn terms(&self, key: Key) -> &Terms {
        &self.table[key].terms
    }

    /// The number of messages in flight.
    pub fn held(&self) -> usize {
        self.held
    }

    /// The number of messages in flight to a member's connection.
    pub fn held_with(&self, member: &Member) -> u32 {
        self.holders[member.holder].held
    }

    /// Verifies the running totals and indexes by recounting.
    pub fn check(&self, balance: &Balance) {
        let held: usize = self.table.iter().map(|(_, member)| member.held.len()).sum();
        assert_eq!(self.held, held, "messages in flight");
        let holders: u32 = self.holders.iter().map(|(_, holder)| holder.held).sum();
        assert_eq!(self.held, holders as usize, "messages per connection");
        let slots: usize = self.holders.iter().map(|(_, holder)| holder.slots as usize).sum();
        assert_eq!(self.slots, slots, "slots of all connections");
        let subscriptions: u32 = self.holders.iter().map(|(_, holder)| holder.subscriptions).sum();
        assert_eq!(self.turns.len(), subscriptions as usize, "subscriptions of all connections");
        assert_eq!(self.turns.len(), self.of_subscription.len(), "a member is found by its subscription");
        assert_eq!(self.holders.len(), self.holder_of.len(), "a connection is found by its id");
        let is_somebody = |(_, holder): (usize, &Holder)| holder.subscriptions > 0 || holder.held > 0;
        assert!(self.holders.iter().all(is_somebody), "unused holder");
        let is_asked = |(_, holder): (usize, &Holder)| holder.refused.is_none() || holder.subscriptions > 0;
        assert!(self.holders.iter().all(is_asked), "refusal without a subscription");
        assert!(!self.table.is_empty() || self.bytes() == 0, "an empty group holds member memory");
        let mut placed = 0;
        for (key, member) in self.table.iter() {
            assert!(member.place.is_some() || !member.held.is_empty(), "idle departed member");
            assert!(key.index() < self.end, "member beyond the end");
            let there = member.place.is_none_or(|place| self.turns[place as usize] == key.index());
            assert!(there, "the rotation matches the members");
            placed += usize::from(member.place.is_some());
        }
        assert_eq!(self.turns.len(), placed, "the rotation matches the members");
        let leaving: u32 = self.holder_of.values().map(|own| own.leaving).sum();
        assert_eq!(leaving as usize, self.table.len() - placed, "departed members");
        assert_eq!(self.patterns_bytes, self.iter().map(|member| member.pattern.len()).sum::<usize>());
        let keyed = matches!(balance, Balance::Key(_));
        assert_eq!(self.ring.check(), if keyed { placed } else { 0 }, "members on the ring");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_holder_is_charged_for_all_lower_slots() {
        let (mut members, mut keys) = (Members::new(HashSeed::new(1)), SlotMap::<()>::default());
        let (balance, connection) = (Balance::default(), |slot| ConnectionId { slot, generation: 1 });
        let mut join = |members: &mut Members, slot| {
            let subscription = keys.insert(());
            let terms = Terms::new(&Default::default(), &Default::default());
            members.join((subscription, connection(slot), false), "a", terms, &balance);
            members.of(subscription).expect("the member has joined")
        };
        let all: Vec<Key> = (0..500).map(|slot| join(&mut members, slot)).collect();
        members.leave(all[0], &balance);
        join(&mut members, 499);
        all[1..].iter().rev().for_each(|&key| members.leave(key, &balance));
        let other = join(&mut members, 499);
        members.leave(other, &balance);
        assert!(members.table.places() < 20);
        assert!(members.kept_for(connection(499)).places_bytes > 490 * size_of::<Holder>());
    }
}

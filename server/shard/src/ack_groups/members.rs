//! The members of one queue group: who they are, whose turn it is, and what each has in hand.

use super::breaker::{Breaker, FAILURES_TO_OPEN, State};
use super::outbox_waits::WaitId;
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
use slab::Slab;
use std::collections::BTreeSet;

/// A subscription of the group.
#[derive(Debug)]
pub struct Member {
    /// Key in the shard's table of subscriptions.
    pub subscription: Key,
    pub connection: ConnectionId,
    /// Key of what its connection holds.
    holder: usize,
    /// Its place in the turns; without one it has unsubscribed, and has still to settle what it holds.
    place: Option<u32>,
    /// Until it has unsubscribed.
    pub pattern: Box<str>,
    has_wildcard: bool,
    /// It speaks the native dialect.
    pub native: bool,
    /// What it was given and has not settled yet.
    pub held: BTreeSet<TaskId>,
    /// How fast it is and says it is; what it has is in `held`.
    pub load: Load,
    pub breaker: Breaker,
    /// Consecutive failures, counted with or without a breaker. One timeout counts as enough to be failing.
    pub failures: u8,
}

impl Member {
    /// Whether a message is one for it, and it may have it.
    pub fn wants(&self, envelope: Envelope<'_>, delivery: &Delivery) -> bool {
        step_check::did(1);
        let Envelope { subject, foreign, publisher } = envelope;
        !(foreign && self.native)
            && self.matches(subject)
            && delivery.may_have(self.subscription, self.connection, subject, publisher)
    }

    /// Whether it is subscribed to a subject.
    pub fn matches(&self, subject: &str) -> bool {
        Pattern::trusted(&self.pattern, self.has_wildcard).matches(&Subject::trusted(subject))
    }

    pub fn is_failing(&self) -> bool {
        self.failures >= FAILURES_TO_OPEN || matches!(self.breaker.state(), State::Open(_))
    }

    pub fn is_choosy(&self, delivery: &Delivery) -> bool {
        delivery.is_choosy(self.subscription, self.connection)
    }
}

/// What a connection holds, of all its subscriptions to the group, those it has left included.
#[derive(Clone, Copy, Default, Debug)]
struct Holder {
    held: u32,
    subscriptions: u32,
    refused: Option<Refused>,
}

/// Where that is, and what the group keeps for the connection.
#[derive(Clone, Copy, Debug)]
struct Presence {
    holder: u32,
    /// The highest place in the table that a member of it has had: the table may not get smaller than that.
    highest: u32,
    /// Its members that have left and hold something.
    leaving: u32,
}

/// Memory that stays for a connection, however few subscriptions it has.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RetainedMemory {
    /// Of the places before the highest that it has, among members or connections, whoever has those.
    pub places_bytes: usize,
    /// Of its members that have left and hold something.
    pub leaving_bytes: usize,
}

impl RetainedMemory {
    /// Where a part of it has changed.
    pub fn with(self, before: RetainedMemory, after: RetainedMemory) -> RetainedMemory {
        RetainedMemory {
            places_bytes: self.places_bytes - before.places_bytes + after.places_bytes,
            leaving_bytes: self.leaving_bytes - before.leaving_bytes + after.leaving_bytes,
        }
    }
}

/// What an outbox had no room for. Until there may be room, only what is smaller and more important is tried:
/// what is as important would take the room that it waits for.
#[derive(Clone, Copy, Debug)]
pub struct Refused {
    pub wait: WaitId,
    pub lane: Lane,
    pub bytes: usize,
}

/// See the module.
#[derive(Debug)]
pub struct Members {
    /// Those that are given messages, and those that have left and have still something to settle.
    table: SlotMap<Member>,
    /// Nobody is at this place of the table or behind it.
    end: u32,
    of_subscription: HashMap<Key, Key, FixedState>,
    /// Numbers of those that are given messages. Before `turn` stand those that had their turn in this round.
    turns: Vec<u32>,
    turn: usize,
    holders: Slab<Holder>,
    holder_of: HashMap<ConnectionId, Presence, FixedState>,
    held: usize,
    /// Of those who are given messages.
    patterns_bytes: usize,
    /// Where keys belong; empty for a group that has none.
    pub ring: HashRing,
}

/// Places of its table that a group has for nothing.
const SPARE_PLACES: usize = 8;
/// Places that are looked at in a step.
const PLACES_A_STEP: usize = 64;
/// What a place takes that is nobody's, in a table that has just grown.
const PLACE_BYTES: usize = 40;
/// What a member that has left takes beside itself: the set of what it holds, and its entry in the book.
const LEAVING_BYTES: usize = 144;
/// What the tables take when they are as small as they get, or the sets of a group that has only messages.
pub const TABLES_BYTES: usize = 384;

impl Members {
    /// Memory that all of them take, roughly.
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

    /// Those that it is there for.
    pub fn connection_ids(&self) -> impl Iterator<Item = ConnectionId> {
        self.holder_of.keys().copied()
    }

    /// Whether there were many more.
    fn is_sparse(&self) -> bool {
        self.table.places() > 4 * self.table.len() + SPARE_PLACES
    }

    /// Likewise of connections, which have numbers of their own.
    fn holders_are_sparse(&self) -> bool {
        self.holders.capacity() > 4 * self.holders.len() + SPARE_PLACES
    }

    /// Steps that it takes to make the tables smaller when one leaves.
    pub fn shrink_steps(&self) -> usize {
        let members = if self.is_sparse() { self.table.places() } else { 0 };
        let holders = if self.holders_are_sparse() { self.holders.capacity() } else { 0 };
        (members + holders) / PLACES_A_STEP
    }

    /// Those who stay do not keep the memory of all who were there, nor does who leaves pay for what is gone.
    fn shrink(&mut self, leaver: ConnectionId) {
        if self.table.is_empty() {
            // What messages keep of the group is counted as that of any other.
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

    /// Very many may go at once, and nobody pays: a place is looked at once until somebody joins behind it.
    fn shrink_table(&mut self) {
        let last = (0..self.end).rfind(|&place| self.table.now_at(place).is_some());
        let end = last.map_or(0, |last| last + 1);
        step_check::did((self.end - end) as usize / PLACES_A_STEP);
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
            patterns_bytes: 0,
            ring: HashRing::new(hash_seed),
        }
    }

    pub fn join(
        &mut self,
        (subscription, connection, native): (Key, ConnectionId, bool),
        pattern: &str,
        balance: &Balance,
    ) {
        let new =
            || Presence { holder: self.holders.insert(Holder::default()) as u32, highest: 0, leaving: 0 };
        let own = self.holder_of.entry(connection).or_insert_with(new);
        let holder = own.holder as usize;
        self.holders[holder].subscriptions += 1;
        let key = self.table.insert(Member {
            subscription,
            connection,
            holder,
            place: Some(self.turns.len() as u32),
            pattern: pattern.into(),
            has_wildcard: Pattern::relaxed(pattern.as_bytes()).is_ok_and(|pattern| pattern.has_wildcard()),
            native,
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

    /// A member is given no more. What it holds stays its own.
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
        debug_assert!(self.holders[holder].subscriptions > 0, "it was counted when it joined");
        self.holders[holder].subscriptions -= 1;
        self.presence(connection).leaving += 1;
        self.forget_idle(key);
        self.shrink(connection);
    }

    /// The place of a member that left is taken by others, so that everyone still has one turn in this round:
    /// those who had it stay before `turn`, and those who have not after it.
    fn close_gap(&mut self, mut gap: usize) {
        debug_assert!(self.turn <= self.turns.len(), "a round ends with the last member");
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

    /// Who has left and holds nothing is forgotten, and a connection of which nobody is left.
    fn forget_idle(&mut self, key: Key) {
        let member = &self.table[key];
        let (connection, holder) = (member.connection, member.holder);
        debug_assert!(member.place.is_none(), "it has left");
        if member.held.is_empty() {
            self.table.remove(key);
            self.presence(connection).leaving -= 1;
        }
        if self.holders[holder].subscriptions == 0 && self.holders[holder].held == 0 {
            self.holders.remove(holder);
            let found = self.holder_of.remove(&connection);
            debug_assert!(found.is_some_and(|own| own.holder as usize == holder), "it is found by its id");
        }
    }

    /// Who had left has settled all. Very many may at once, so tables get smaller only with the last of a
    /// connection, which pays for them until then.
    pub fn forget_settled(&mut self, key: Key, connection: ConnectionId) {
        self.forget_idle(key);
        if self.holder_of.get(&connection).is_none_or(|own| own.leaving == 0) {
            self.shrink(connection);
        }
    }

    fn presence(&mut self, connection: ConnectionId) -> &mut Presence {
        self.holder_of.get_mut(&connection).expect("it has a member")
    }

    /// A member is given a message, and has had its turn. Returns its key.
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

    /// A message is no longer held by that member. Returns whether that had left and is to be forgotten.
    pub fn let_go(&mut self, key: Key, id: TaskId) -> bool {
        let Some(member) = self.table.get_mut(key) else { return false };
        if !member.held.remove(&id) {
            return false;
        }
        let holder = &mut self.holders[member.holder];
        debug_assert!(self.held > 0 && holder.held > 0, "it was counted when it was given");
        self.held -= 1;
        holder.held -= 1;
        member.place.is_none() && member.held.is_empty()
    }

    /// The connection of a member had no room for a message.
    pub fn had_no_room(&mut self, key: Key, refused: Refused) {
        let Some(member) = self.table.get(key) else { return };
        self.holders[member.holder].refused = Some(refused);
    }

    /// What a connection had no room for last.
    pub fn refused_by(&self, connection: ConnectionId) -> Option<Refused> {
        self.holders[self.holder_of.get(&connection)?.holder as usize].refused
    }

    /// A connection may have room. Returns what it had none for.
    pub fn ask_again(&mut self, connection: ConnectionId) -> Option<Refused> {
        self.holders[self.holder_of.get(&connection)?.holder as usize].refused.take()
    }

    /// Whether the connection of a member may have room for such a message.
    pub fn may_have_room(&self, member: &Member, task: &Task) -> bool {
        let refused = &self.holders[member.holder].refused;
        refused.is_none_or(|refused| task.lane() < refused.lane && task.weight() < refused.bytes)
    }

    /// Whether that member of that connection has a message to settle.
    pub fn holds(&self, key: Key, connection: ConnectionId, id: TaskId) -> bool {
        let member = self.table.get(key);
        member.is_some_and(|member| member.connection == connection && member.held.contains(&id))
    }

    /// The member that a subscription is.
    pub fn of(&self, subscription: Key) -> Option<Key> {
        self.of_subscription.get(&subscription).copied()
    }

    /// A member, unless it has left.
    pub fn get_mut(&mut self, key: Key) -> Option<&mut Member> {
        self.table.get_mut(key).filter(|member| member.place.is_some())
    }

    /// What a member holds, also after it has left.
    pub fn held_by(&self, key: Key) -> impl Iterator<Item = TaskId> {
        self.table.get(key).into_iter().flat_map(|member| member.held.iter().copied())
    }

    /// Those that have left and have still something to settle.
    pub fn leaving(&self) -> impl Iterator<Item = (Key, &Member)> {
        self.table.iter().filter(|(_, member)| member.place.is_none())
    }

    /// Those that are given messages, with their keys.
    pub fn keyed(&self) -> impl Iterator<Item = (Key, &Member)> {
        self.table.iter().filter(|(_, member)| member.place.is_some())
    }

    /// Connections that had no room last.
    pub fn refusals(&self) -> usize {
        self.holders.iter().filter(|(_, holder)| holder.refused.is_some()).count()
    }

    /// Those that are given messages, in no order that is promised.
    pub fn iter(&self) -> impl Iterator<Item = &Member> {
        self.turns.iter().map(|&index| self.table.at(index))
    }

    /// The member at a place in the turns.
    pub fn at(&self, place: usize) -> &Member {
        self.table.at(self.turns[place])
    }

    /// Places of members from the one that a hash belongs to on.
    pub fn along_ring(&self, hash: u64) -> impl Iterator<Item = usize> {
        self.ring.from(hash).filter_map(|index| self.table.at(index).place).map(|place| place as usize)
    }

    /// Where the search for a member begins.
    pub fn turn(&self) -> usize {
        self.turn
    }

    pub fn count(&self) -> usize {
        self.turns.len()
    }

    pub fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    /// Whether some have left and have still something to settle.
    pub fn some_are_leaving(&self) -> bool {
        self.table.len() > self.turns.len()
    }

    pub fn connections(&self) -> usize {
        self.holders.len()
    }

    /// Messages that members have.
    pub fn held(&self) -> usize {
        self.held
    }

    /// Messages that the connection of a member has.
    pub fn held_with(&self, member: &Member) -> u32 {
        self.holders[member.holder].held
    }

    /// Recounts who is there and what they have.
    pub fn check(&self, balance: &Balance) {
        let held: usize = self.table.iter().map(|(_, member)| member.held.len()).sum();
        assert_eq!(self.held, held, "messages that members have");
        let holders: u32 = self.holders.iter().map(|(_, holder)| holder.held).sum();
        assert_eq!(self.held, holders as usize, "messages that connections have");
        let subscriptions: u32 = self.holders.iter().map(|(_, holder)| holder.subscriptions).sum();
        assert_eq!(self.turns.len(), subscriptions as usize, "subscriptions of all connections");
        assert_eq!(self.turns.len(), self.of_subscription.len(), "a member is found by its subscription");
        assert_eq!(self.holders.len(), self.holder_of.len(), "a connection is found by its id");
        let is_somebody = |(_, holder): (usize, &Holder)| holder.subscriptions > 0 || holder.held > 0;
        assert!(self.holders.iter().all(is_somebody), "who has nothing is forgotten");
        let is_asked = |(_, holder): (usize, &Holder)| holder.refused.is_none() || holder.subscriptions > 0;
        assert!(self.holders.iter().all(is_asked), "who is given nothing refuses nothing");
        assert!(!self.table.is_empty() || self.bytes() == 0, "nothing stays of members when all are gone");
        let mut placed = 0;
        for (key, member) in self.table.iter() {
            assert!(member.place.is_some() || !member.held.is_empty(), "who has nothing has left");
            assert!(key.index() < self.end, "nobody is behind the end");
            let there = member.place.is_none_or(|place| self.turns[place as usize] == key.index());
            assert!(there, "a member is at its place");
            placed += usize::from(member.place.is_some());
        }
        assert_eq!(self.turns.len(), placed, "every place is a member's");
        let leaving: u32 = self.holder_of.values().map(|own| own.leaving).sum();
        assert_eq!(leaving as usize, self.table.len() - placed, "members that have left");
        assert_eq!(self.patterns_bytes, self.iter().map(|member| member.pattern.len()).sum::<usize>());
        let keyed = matches!(balance, Balance::Key(_));
        assert_eq!(self.ring.check(), if keyed { placed } else { 0 }, "members on the ring");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_keeps_the_last_number_of_connections_pays_for_all_before_it() {
        let (mut members, mut keys) = (Members::new(HashSeed::new(1)), SlotMap::<()>::default());
        let (balance, connection) = (Balance::default(), |slot| ConnectionId { slot, generation: 1 });
        let mut join = |members: &mut Members, slot| {
            let subscription = keys.insert(());
            members.join((subscription, connection(slot), false), "a", &balance);
            members.of(subscription).expect("it has joined")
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

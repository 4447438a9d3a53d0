//! What a shard announces about the members of an ack group that have one pattern.
//!
//! The figures are rounded, so that they change less often than the members' state. They fit the weight of an
//! interest announcement, which is how they reach other servers.

use super::group::{Group, Tasks};
use super::members::Member;
use super::reviews::FAST_NANOS;
use crate::base::ids::Nanos;
use crate::base::lanes::Lane;
use crate::delivery::Delivery;
use crate::queue_groups::balance::{Balance, Load};
use std::collections::BTreeMap;

/// The largest figures that the encoding holds.
pub const MEMBERS_MAX: u32 = 63;
const SLOTS_MAX: u32 = 64;
pub const ROOM_MAX: u32 = 1 << 14;

/// What the group's strategy compares between shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Measure {
    #[default]
    Outstanding,
    Nothing,
    Latency,
    Both,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Capacity {
    /// The number of subscriptions, up to [`MEMBERS_MAX`].
    pub members: u32,
    /// Free slots, rounded down to a power of two.
    pub free: u32,
    /// The messages that the backlog can take before it is half full, rounded likewise.
    pub room: u32,
    /// The messages in flight to the member that would be chosen next, rounded likewise.
    held: u32,
    /// That member's latency: twice the base-2 logarithm of the microseconds.
    latency: u32,
    measure: Measure,
    /// The state changes too often to announce. Only `free` is kept up to date, and only as zero or not.
    pub is_fast: bool,
    /// The free slots are reserved for critical messages.
    pub is_reserved: bool,
    /// Permissions may keep a member from receiving a matching message.
    pub is_filtered: bool,
    /// Changes when declined messages are worth offering again.
    pub epoch: u32,
}

/// The state of the shard that applies to all patterns of a group.
#[derive(Clone, Copy)]
pub struct Conditions {
    pub now: Nanos,
    /// The group acknowledges so many messages that it counts as fast, whatever its latency.
    pub is_busy: bool,
    /// The shard's ack groups use less than half of their memory.
    pub has_memory: bool,
}

/// 0 for 0, and otherwise one more than the base-2 logarithm.
fn class_of(number: u32) -> u32 {
    u32::BITS - number.leading_zeros()
}

fn number_of(class: u32) -> u32 {
    (1 << class) >> 1
}

fn rounded(number: u32, most: u32) -> u32 {
    number_of(class_of(number.min(most)))
}

impl Capacity {
    /// Stands in until the group is measured. A keyed group keeps it, because its messages do not move.
    pub fn unmeasured() -> Capacity {
        Capacity { members: 1, is_fast: true, ..Capacity::default() }
    }

    /// The encoding is never 0, and is below `ACK_WEIGHT`. It is part of the protocol between servers.
    pub fn encode(self) -> u32 {
        debug_assert!((1..=MEMBERS_MAX).contains(&self.members), "member count out of range");
        let fields = [
            (self.epoch, 2),
            (self.is_filtered.into(), 1),
            (self.is_reserved.into(), 1),
            (self.is_fast.into(), 1),
            (self.measure as u32, 2),
            (self.latency, 6),
            (class_of(self.held), 3),
            (class_of(self.room), 4),
            (class_of(self.free), 3),
            (self.members, 6),
        ];
        fields.into_iter().fold(0, |word, (value, bits)| word << bits | value & ((1 << bits) - 1))
    }

    /// Returns `None` if there are no members.
    pub fn decode(mut word: u32) -> Option<Capacity> {
        let mut take = |bits: u32| {
            let value = word & ((1 << bits) - 1);
            word >>= bits;
            value
        };
        let measures = [Measure::Outstanding, Measure::Nothing, Measure::Latency, Measure::Both];
        let capacity = Capacity {
            members: take(6),
            free: number_of(take(3)),
            room: number_of(take(4)),
            held: number_of(take(3)),
            latency: take(6),
            measure: measures[take(2) as usize],
            is_fast: take(1) == 1,
            is_reserved: take(1) == 1,
            is_filtered: take(1) == 1,
            epoch: take(2),
        };
        (capacity.members > 0).then_some(capacity)
    }

    /// Whether the difference from the `announced` state is worth an announcement.
    pub fn differs_from(self, announced: Capacity) -> bool {
        let is_alike = self.is_fast && (self.free == 0) == (announced.free == 0);
        let free = if is_alike { announced.free } else { self.free };
        let is_steady = self.latency.abs_diff(announced.latency) <= 1;
        let latency = if is_steady { announced.latency } else { self.latency };
        Capacity { free, latency, ..self } != announced
    }

    pub fn has_slot_for(self, lane: Lane) -> bool {
        self.free > 0 && (!self.is_reserved || lane == Lane::Critical)
    }

    /// The cost of sending a message here after `sent` others, by the group's strategy.
    pub fn cost(self, sent: u32) -> u64 {
        let depth = u64::from(self.held + 1 + sent / self.members);
        let latency = (2 + u64::from(self.latency % 2)) << (self.latency / 2);
        match self.measure {
            Measure::Outstanding => depth,
            Measure::Nothing => 1,
            Measure::Latency => latency,
            Measure::Both => latency * depth,
        }
    }

    /// 0 for fast members, 1 for those that take milliseconds, and 2 for slow or new ones.
    pub fn speed(self) -> u8 {
        const QUICK: std::ops::Range<u32> = 1..30;
        if self.is_fast { 0 } else { 2 - u8::from(QUICK.contains(&self.latency)) }
    }
}

/// The exact figures of one pattern's members.
#[derive(Default)]
struct Totals {
    members: u32,
    free: u32,
    /// The cost, messages in flight and latency of the member that would be chosen next.
    next: Option<(u128, u32, u64)>,
    /// The lowest latency of a member that has acknowledged a message.
    latency_nanos: Option<u64>,
    is_slow: bool,
    is_healthy: bool,
    is_filtered: bool,
}

impl Group {
    /// Measures the members, by pattern. The work is proportional to their number.
    pub fn capacities(
        &self,
        tasks: &Tasks,
        delivery: &Delivery,
        conditions: Conditions,
    ) -> impl Iterator<Item = (&str, Capacity)> {
        let mut all: BTreeMap<&str, Totals> = BTreeMap::new();
        for member in self.members.iter() {
            let totals = all.entry(&member.pattern).or_default();
            let oldest = member.held.first().and_then(|id| tasks.get(id));
            let running_nanos = oldest.map_or(0, |task| conditions.now.since(task.delivered));
            let latency_nanos = member.load.latency_nanos;
            totals.members += 1;
            totals.is_slow |= latency_nanos == 0 || latency_nanos.max(running_nanos) >= FAST_NANOS;
            totals.is_healthy |= !member.is_failing();
            let subscription = delivery.subscriptions.get(member.subscription);
            totals.is_filtered |= subscription.is_some_and(|own| own.is_filtered());
            let measured = Some(latency_nanos).filter(|&nanos| nanos > 0);
            totals.latency_nanos = totals.latency_nanos.into_iter().chain(measured).min();
            let slots = self.free_slots_of(member);
            if slots > 0 {
                totals.free = totals.free.saturating_add(slots);
                totals.next = totals.next.into_iter().chain([self.standing_of(member)]).min();
            }
        }
        all.into_iter().map(move |(pattern, totals)| (pattern, self.capacity_of(&totals, conditions)))
    }

    /// A member's cost under the group's strategy, its messages in flight and its latency.
    fn standing_of(&self, member: &Member) -> (u128, u32, u64) {
        let held = self.members.held_with(member);
        let mut nanos = Load { outstanding: held, ..member.load }.expected_nanos();
        let cost = match self.options.balance {
            Balance::Latency => nanos.into(),
            Balance::Adaptive => {
                nanos = nanos.saturating_add(nanos / 100 * u64::from(member.load.reported_percent));
                u128::from(nanos + 1) * u128::from(held + 1)
            }
            Balance::Least | Balance::RoundRobin | Balance::Key(_) => held.into(),
        };
        (cost, held, nanos)
    }

    fn capacity_of(&self, totals: &Totals, conditions: Conditions) -> Capacity {
        let measure = match self.options.balance {
            Balance::Least | Balance::Key(_) => Measure::Outstanding,
            Balance::RoundRobin => Measure::Nothing,
            Balance::Latency => Measure::Latency,
            Balance::Adaptive => Measure::Both,
        };
        let capacity = Capacity {
            members: totals.members.min(MEMBERS_MAX),
            free: rounded(totals.free, SLOTS_MAX),
            measure,
            is_fast: conditions.is_busy || !totals.is_slow,
            is_reserved: totals.free > 0 && self.is_reserved(),
            is_filtered: totals.is_filtered,
            ..Capacity::default()
        };
        if capacity.is_fast {
            return capacity;
        }
        let next = totals.next.filter(|_| measure != Measure::Nothing);
        let held = next.filter(|_| measure != Measure::Latency).map_or(0, |(_, held, _)| held);
        let nanos = match next {
            Some((.., nanos)) if measure != Measure::Outstanding => nanos,
            _ => totals.latency_nanos.unwrap_or(0),
        };
        let micros = u128::from(nanos.div_ceil(1000));
        let backlog = (self.tasks - self.in_flight()) as u32;
        let room = (self.options.pending_max / 2).saturating_sub(backlog);
        Capacity {
            held: rounded(held, SLOTS_MAX),
            latency: (micros * micros).checked_ilog2().unwrap_or(0).min(63),
            room: if conditions.has_memory && totals.is_healthy { rounded(room, ROOM_MAX) } else { 0 },
            ..capacity
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::random::Random;

    #[test]
    fn every_weight_with_members_decodes_and_encodes_to_itself() {
        let mut random = Random::new(1);
        for _ in 0..10_000 {
            let word = random.below(1 << 29);
            let decoded = Capacity::decode(word);
            assert_eq!(decoded.map(Capacity::encode), (!word.is_multiple_of(64)).then_some(word));
            assert!(decoded.is_none_or(|capacity| capacity.cost(u32::MAX / 2) > 0));
        }
    }

    #[test]
    fn the_encoding_between_servers_is_fixed() {
        let capacity = Capacity { members: 2, free: 4, room: 8, held: 1, latency: 20, ..Capacity::default() };
        assert_eq!(capacity.encode(), 2 | 3 << 6 | 4 << 9 | 1 << 13 | 20 << 16);
        assert_eq!(Capacity::unmeasured().encode(), 1 | 1 << 24);
    }
}

//! Flow control for messages offered to other shards and servers.

use crate::base::ids::ShardId;
use crate::cluster::link::LinkId;
use crate::cluster::notes::OfferAnswer;
use crate::collections::slot_map::Key;
use crate::limits::SHARDS_MAX;
use std::collections::{BTreeMap, BTreeSet};

/// Limit on unanswered offers per target.
const OPEN_MAX: u32 = 256;

/// The state of a message names all other servers as this one shard.
const PEERS: ShardId = SHARDS_MAX as ShardId;

/// The receiver of an offer. Each has its own limits, so one that is paused or full delays no other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Target {
    Shard(ShardId),
    Peer(LinkId),
}

impl Target {
    /// The shard in the state of a message that is offered to this target.
    pub fn shard(self) -> ShardId {
        match self {
            Target::Shard(shard) => shard,
            Target::Peer(_) => PEERS,
        }
    }
}

#[derive(Debug, Default)]
pub struct Offers {
    /// Unanswered offers, by target.
    open: BTreeMap<Target, u32>,
    /// Credit for groups that a target reported as full: `None` until the next tick, then one, plus two per
    /// accepted offer.
    narrow: BTreeMap<(Key, Target), Option<u32>>,
    /// The entries without credit.
    spent: BTreeSet<(Key, Target)>,
}

impl Offers {
    /// Whether a group may send an offer to a target.
    pub fn admits(&self, target: Target, group: Key) -> bool {
        let credit = self.narrow.get(&(group, target));
        !self.is_saturated(target) && credit.is_none_or(|credit| credit.is_some_and(|credit| credit > 0))
    }

    pub fn opened(&mut self, target: Target, group: Key) {
        debug_assert!(self.admits(target, group), "no credit for the offer");
        *self.open.entry(target).or_default() += 1;
        if let Some(Some(credit)) = self.narrow.get_mut(&(group, target)) {
            *credit -= 1;
            if *credit == 0 {
                self.spent.insert((group, target));
            }
        }
    }

    /// Records an answer. `group` is `None` if the message is already gone. Returns whether blocked offers
    /// can resume.
    pub fn answered(&mut self, target: Target, group: Option<Key>, answer: OfferAnswer) -> bool {
        let open = self.open.get_mut(&target).expect("an offer is answered once");
        *open -= 1;
        let mut resumes = *open == OPEN_MAX - 1;
        if *open == 0 {
            self.open.remove(&target);
        }
        let Some(group) = group else { return resumes };
        match (answer, self.narrow.get_mut(&(group, target))) {
            (OfferAnswer::Full, _) => {
                self.narrow.insert((group, target), None);
                self.spent.insert((group, target));
            }
            (OfferAnswer::Taken | OfferAnswer::Unwanted | OfferAnswer::Busy, Some(Some(credit))) => {
                resumes |= *credit == 0;
                *credit += if answer == OfferAnswer::Taken { 2 } else { 1 };
                if *credit >= OPEN_MAX {
                    self.narrow.remove(&(group, target));
                }
            }
            _ => {}
        }
        resumes
    }

    pub fn tick(&mut self) {
        for place in std::mem::take(&mut self.spent) {
            if let Some(credit) = self.narrow.get_mut(&place) {
                *credit = Some(credit.unwrap_or_default().max(1));
            }
        }
    }

    /// Removes a group's entries.
    pub fn forget(&mut self, group: Key) {
        while let Some((&place, _)) = self.narrow.range((group, Target::Shard(0))..).next()
            && place.0 == group
        {
            self.narrow.remove(&place);
        }
    }

    /// Removes the entries of a link that has closed. Returns the number of entries that it has visited.
    pub fn forget_peer(&mut self, link: LinkId) -> usize {
        let visited = self.narrow.len();
        self.narrow.retain(|&(_, target), _| target != Target::Peer(link));
        visited
    }

    /// Whether a target must answer an offer before it gets another.
    pub fn is_saturated(&self, target: Target) -> bool {
        self.open.get(&target).is_some_and(|&open| open >= OPEN_MAX)
    }

    /// Whether the shard in a message's state has an offer to answer.
    pub fn is_open(&self, shard: ShardId) -> bool {
        self.open.keys().any(|target| target.shard() == shard)
    }

    /// The number of unanswered offers.
    pub fn open(&self) -> usize {
        self.open.values().map(|&open| open as usize).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collections::slot_map::SlotMap;

    #[test]
    fn a_full_shard_gets_one_offer_per_tick_and_more_as_it_accepts() {
        let mut table = SlotMap::<_>::default();
        let (group, other) = (table.insert(()), table.insert(()));
        let shard = Target::Shard(3);
        let mut offers = Offers::default();
        assert!(offers.admits(shard, group) && !offers.is_open(3));
        (0..OPEN_MAX).for_each(|_| offers.opened(shard, group));
        assert!(
            !offers.admits(shard, other)
                && offers.admits(Target::Shard(2), group)
                && offers.open() == OPEN_MAX as usize
        );
        let answer = |offers: &mut Offers, answer| offers.answered(shard, Some(group), answer);
        assert!(answer(&mut offers, OfferAnswer::Unwanted), "one more may be open");
        assert!(!answer(&mut offers, OfferAnswer::Full));
        let resumed = (2..OPEN_MAX).filter(|_| answer(&mut offers, OfferAnswer::Taken)).count();
        assert_eq!(
            (resumed, offers.admits(shard, group), offers.is_open(3)),
            (0, false, false),
            "the shard was full"
        );
        assert!(offers.admits(shard, other), "other groups are unaffected");
        offers.tick();
        for window in [1, 2, 4, 8] {
            (0..window).for_each(|_| offers.opened(shard, group));
            assert!(!offers.admits(shard, group), "{window}");
            let resumed = (0..window).filter(|_| answer(&mut offers, OfferAnswer::Taken)).count();
            assert_eq!(resumed, 1, "resumption is reported once");
        }
        offers.forget(group);
        assert!(offers.admits(shard, group) && offers.narrow.is_empty());
    }
}

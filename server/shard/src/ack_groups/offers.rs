//! Flow control for messages offered to other shards.

use crate::base::ids::ShardId;
use crate::collections::slot_map::Key;
use crate::message::mesh_batch::OfferAnswer;
use std::collections::{BTreeMap, BTreeSet};

/// Limit on unanswered offers per shard.
const OPEN_MAX: u32 = 256;

#[derive(Debug, Default)]
pub struct Offers {
    /// Unanswered offers, by shard.
    open: Vec<u32>,
    /// Credit for groups that a shard reported as full: `None` until the next tick, then one, plus two per
    /// accepted offer.
    narrow: BTreeMap<(Key, ShardId), Option<u32>>,
    /// The entries without credit.
    spent: BTreeSet<(Key, ShardId)>,
}

impl Offers {
    /// Whether a group may send an offer to a shard.
    pub fn admits(&self, shard: ShardId, group: Key) -> bool {
        let credit = self.narrow.get(&(group, shard));
        self.open_at(shard) < OPEN_MAX && credit.is_none_or(|credit| credit.is_some_and(|credit| credit > 0))
    }

    pub fn opened(&mut self, shard: ShardId, group: Key) {
        debug_assert!(self.admits(shard, group), "no credit for the offer");
        let place = usize::from(shard);
        if place >= self.open.len() {
            self.open.resize(place + 1, 0);
        }
        self.open[place] += 1;
        if let Some(Some(credit)) = self.narrow.get_mut(&(group, shard)) {
            *credit -= 1;
            if *credit == 0 {
                self.spent.insert((group, shard));
            }
        }
    }

    /// Records an answer. `group` is `None` if the message is already gone. Returns whether blocked offers
    /// can resume.
    pub fn answered(&mut self, shard: ShardId, group: Option<Key>, answer: OfferAnswer) -> bool {
        let open = &mut self.open[usize::from(shard)];
        assert!(*open > 0, "an offer is answered once");
        *open -= 1;
        let mut resumes = *open == OPEN_MAX - 1;
        let Some(group) = group else { return resumes };
        match (answer, self.narrow.get_mut(&(group, shard))) {
            (OfferAnswer::Full, _) => {
                self.narrow.insert((group, shard), None);
                self.spent.insert((group, shard));
            }
            (OfferAnswer::Taken | OfferAnswer::Unwanted | OfferAnswer::Busy, Some(Some(credit))) => {
                resumes |= *credit == 0;
                *credit += if answer == OfferAnswer::Taken { 2 } else { 1 };
                if *credit >= OPEN_MAX {
                    self.narrow.remove(&(group, shard));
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
        while let Some((&place, _)) = self.narrow.range((group, 0)..=(group, ShardId::MAX)).next() {
            self.narrow.remove(&place);
        }
    }

    fn open_at(&self, shard: ShardId) -> u32 {
        self.open.get(usize::from(shard)).copied().unwrap_or_default()
    }

    /// Whether a shard has an offer to answer.
    pub fn is_open(&self, shard: ShardId) -> bool {
        self.open_at(shard) > 0
    }

    /// The number of unanswered offers.
    pub fn open(&self) -> usize {
        self.open.iter().map(|&open| open as usize).sum()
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
        let mut offers = Offers::default();
        assert!(offers.admits(3, group) && !offers.is_open(3));
        (0..OPEN_MAX).for_each(|_| offers.opened(3, group));
        assert!(!offers.admits(3, other) && offers.admits(2, group) && offers.open() == OPEN_MAX as usize);
        let answer = |offers: &mut Offers, answer| offers.answered(3, Some(group), answer);
        assert!(answer(&mut offers, OfferAnswer::Unwanted), "one more may be open");
        assert!(!answer(&mut offers, OfferAnswer::Full));
        let resumed = (2..OPEN_MAX).filter(|_| answer(&mut offers, OfferAnswer::Taken)).count();
        assert_eq!(
            (resumed, offers.admits(3, group), offers.is_open(3)),
            (0, false, false),
            "the shard was full"
        );
        assert!(offers.admits(3, other), "other groups are unaffected");
        offers.tick();
        for window in [1, 2, 4, 8] {
            (0..window).for_each(|_| offers.opened(3, group));
            assert!(!offers.admits(3, group), "{window}");
            let resumed = (0..window).filter(|_| answer(&mut offers, OfferAnswer::Taken)).count();
            assert_eq!(resumed, 1, "resumption is reported once");
        }
        offers.forget(group);
        assert!(offers.admits(3, group) && offers.narrow.is_empty());
    }
}

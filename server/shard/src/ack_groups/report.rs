//! Reports the in-memory groups for monitoring, in pages of bounded work. The figures are derived from the
//! groups' state when they are asked for.

use super::AckGroups;
use super::group::Group;
use crate::base::ids::{ConnectionId, Nanos};
use crate::collections::slot_map::Key;
use crate::message::retained::TaskId;
use crate::monitoring::queues::{QueueAccount, QueueFigures, QueueReport};
use ringbolt_streams::breaker;
use std::collections::BTreeMap;

/// A page ends once it has examined this many slots, members and messages.
const ITEMS_PER_PAGE: usize = 2048;
/// The cost of a group's report, and the bytes of its name that cost one more item.
const GROUP_ITEMS: usize = 4;
const NAME_BYTES_PER_ITEM: usize = 64;
/// The messages with deadlines that are searched for the oldest, per lane.
const DEADLINES_SEARCHED: usize = 64;
/// Beyond this many messages in backoff, those on offer to another shard are counted with them.
const BACKOFF_COUNTED: usize = 256;

/// Where the next page starts.
#[derive(Debug, Default)]
pub struct GroupCursor {
    slot: usize,
    /// The members seen so far of a group that did not fit the page.
    unfinished: Option<(Key, Tally)>,
}

/// Counts subscriptions by connection.
#[derive(Debug, Default)]
struct Tally {
    subscriptions: usize,
    /// The free slots of each connection, and whether it has a breaker that is not closed.
    connections: BTreeMap<ConnectionId, (u32, bool)>,
    free_slots: u64,
    open_breakers: u64,
}

impl Tally {
    /// Counts up to `most` further subscriptions. Returns their number.
    fn advance(&mut self, group: &Group, most: usize) -> usize {
        let places = self.subscriptions..group.members.count().min(self.subscriptions + most);
        let count = places.len();
        for member in places.map(|place| group.members.at(place)) {
            let (free, is_open) = self.connections.entry(member.connection).or_default();
            let more = group.free_slots_of(member).saturating_sub(*free);
            let opens = !*is_open && member.breaker.state() != breaker::State::Closed;
            (*free, *is_open) = (*free + more, *is_open || opens);
            self.free_slots += u64::from(more);
            self.open_breakers += u64::from(opens);
        }
        self.subscriptions += count;
        count
    }
}

impl AckGroups {
    /// A page of groups, and the cursor of the next page.
    pub fn report(&self, mut cursor: GroupCursor, now: Nanos) -> (Vec<QueueReport>, Option<GroupCursor>) {
        let (mut reports, mut items) = (Vec::new(), 0);
        while cursor.slot < self.groups.places() {
            if items >= ITEMS_PER_PAGE {
                return (reports, Some(cursor));
            }
            let unfinished = cursor.unfinished.take();
            if let Some((key, group)) = self.groups.part(cursor.slot, 1).0.next() {
                let mut tally = unfinished.filter(|own| own.0 == key).map(|own| own.1).unwrap_or_default();
                items += tally.advance(group, ITEMS_PER_PAGE - items);
                if tally.subscriptions < group.members.count() {
                    cursor.unfinished = Some((key, tally));
                    continue;
                }
                let figures = self.figures(key, &tally, now, &mut items);
                let (account, name) = (QueueAccount::Number(group.account.0), group.name.to_string());
                items += GROUP_ITEMS + name.len() / NAME_BYTES_PER_ITEM;
                reports.push(QueueReport { account, name, is_durable: false, figures });
            }
            cursor.slot += 1;
            items += 1;
        }
        (reports, None)
    }

    /// A message on offer to another shard counts as waiting.
    fn figures(&self, key: Key, tally: &Tally, now: Nanos, items: &mut usize) -> QueueFigures {
        let group = &self.groups[key];
        let queued = group.tasks - group.in_flight();
        let counted = self.in_backoff.range((key, 0)..=(key, TaskId::MAX)).take(BACKOFF_COUNTED).count();
        let in_backoff = if counted < BACKOFF_COUNTED { counted } else { queued - group.waiting() };
        let oldest = group.waiting_heads(DEADLINES_SEARCHED).inspect(|_| *items += 1).min();
        *items += counted;
        QueueFigures {
            waiting: (queued - in_backoff) as u64,
            in_backoff: in_backoff as u64,
            in_flight: group.in_flight() as u64,
            oldest_nanos: oldest
                .and_then(|id| self.tasks.get(&id))
                .map_or(0, |task| now.since(task.accepted)),
            members: tally.connections.len() as u64,
            free_slots: tally.free_slots,
            open_breakers: tally.open_breakers,
            progress: group.reviews.progress().into(),
            wait_nanos: group.options.wait_nanos,
            ..QueueFigures::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{AccountId, HashSeed};
    use crate::collections::slot_map::SlotMap;
    use crate::queue_groups::options::AckOptions;

    /// Subscribes each connection to the group of that name, and returns the pages.
    fn pages(members: impl Iterator<Item = (String, u32)>) -> Vec<Vec<QueueReport>> {
        let (mut groups, mut subscriptions) = (AckGroups::new(HashSeed::new(1)), SlotMap::<()>::default());
        for (name, slot) in members {
            let member = (subscriptions.insert(()), ConnectionId { slot, generation: 1 }, false);
            groups.join(AccountId(0), &name, AckOptions::default(), "jobs", member);
        }
        let (mut pages, mut next) = (Vec::new(), Some(GroupCursor::default()));
        while let Some(cursor) = next {
            let page;
            (page, next) = groups.report(cursor, Nanos(0));
            pages.push(page);
        }
        pages
    }

    #[test]
    fn many_groups_are_reported_once_each_in_small_pages() {
        let pages = pages((0..100_000).map(|number| (number.to_string(), 0)));
        assert!(pages.iter().all(|page| page.len() <= ITEMS_PER_PAGE / GROUP_ITEMS));
        let mut numbers: Vec<u32> = pages.iter().flatten().map(|one| one.name.parse().unwrap()).collect();
        numbers.sort_unstable();
        assert!(numbers.into_iter().eq(0..100_000));
    }

    #[test]
    fn a_large_group_spans_pages_and_counts_each_connection_once() {
        let pages = pages((0..10_000).map(|number| ("workers".to_owned(), number % 3000)));
        assert_eq!(pages.iter().position(|page| !page.is_empty()), Some(10_000 / ITEMS_PER_PAGE));
        let [report] = &pages.concat()[..] else { panic!("{pages:?}") };
        assert_eq!((report.figures.members, report.figures.free_slots), (3000, 3000 * 64));
    }
}

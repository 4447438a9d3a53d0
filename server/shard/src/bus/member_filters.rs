//! Every shard's copy of the permissions of those queue group members that are denied some subjects.
//!
//! A filter is announced after its member and withdrawn before it. The table may therefore lack a member, but
//! never has one too many, which would hide a permitted member of the same shard.

use crate::auth::{GroupName, Permissions};
use crate::base::ids::{AccountId, ShardId};
use crate::budget::steps::{steps_of_rules, steps_of_text};
use crate::cluster::notes::MemberFilter;
use crate::delivery::subscription::Subscription;
use crate::event::turn::Turn;
use crate::queue_groups::options::base_name;
use ringbolt_protocol::subject::covers;
use std::collections::BTreeMap;
use std::rc::Rc;

/// Limits on one filter, and on the different filters of a group on one shard. They bound the work per
/// message. Members beyond them pass their messages on by a search.
const FILTER_BYTES_MAX: usize = 8 << 10;
const FILTERS_MAX: usize = 64;

/// By shard, each different filter with its number of members.
type GroupFilters = BTreeMap<ShardId, Vec<(MemberFilter, u32)>>;

#[derive(Debug, Default)]
pub struct MemberFilters {
    groups: BTreeMap<(AccountId, Rc<str>), GroupFilters>,
    bytes: usize,
}

impl MemberFilter {
    pub(super) fn of(
        member: &Subscription,
        shard: ShardId,
        turn: &mut Turn<'_>,
    ) -> Option<Box<MemberFilter>> {
        let (group, permissions) = member.details.group.as_deref().zip(member.filter())?;
        let pattern = &*member.details.pattern;
        turn.charge(steps_of_rules(permissions.subscribe.count(), pattern.len()));
        let filter = MemberFilter {
            shard,
            account: member.details.account,
            group: group.to_owned(),
            pattern: pattern.to_owned(),
            permissions: Permissions { subscribe: permissions.rules_for(pattern), ..Permissions::default() },
        };
        (filter.bytes() <= FILTER_BYTES_MAX).then(|| Box::new(filter))
    }

    /// Approximate memory use, with the tables of a group that has no other filter.
    pub(super) fn bytes(&self) -> usize {
        6 * size_of::<MemberFilter>()
            + 2 * self.group.len()
            + self.pattern.len()
            + self.permissions.own_bytes()
    }
}

impl MemberFilters {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub fn has(&self, account: AccountId, group: &Rc<str>) -> bool {
        !self.is_empty() && self.groups.contains_key(&(account, Rc::clone(group)))
    }

    pub fn apply(&mut self, filter: MemberFilter, joins: bool, turn: &mut Turn<'_>) {
        let key = (filter.account, Rc::<str>::from(&*filter.group));
        let (shard, bytes) = (filter.shard, filter.bytes());
        let shards = self.groups.entry(key.clone()).or_default();
        let filters = shards.entry(shard).or_default();
        turn.charge(filters.len() + steps_of_text(bytes));
        match filters.iter().position(|(known, _)| *known == filter) {
            Some(place) if joins => filters[place].1 += 1,
            Some(place) if filters[place].1 > 1 => filters[place].1 -= 1,
            Some(place) => self.bytes -= filters.swap_remove(place).0.bytes(),
            None if joins && filters.len() < FILTERS_MAX => {
                self.bytes += bytes;
                filters.push((filter, 1));
            }
            None => {}
        }
        if filters.is_empty() {
            shards.remove(&shard);
        }
        if shards.is_empty() {
            self.groups.remove(&key);
        }
    }

    /// Whether the subject is denied to all of a shard's `members` whose patterns match it.
    pub fn denies_all(
        &self,
        group: &(AccountId, Rc<str>),
        (shard, members): (ShardId, u32),
        subject: &str,
        turn: &mut Turn<'_>,
    ) -> bool {
        let Some(filters) = self.groups.get(group).and_then(|shards| shards.get(&shard)) else {
            return false;
        };
        let name = GroupName { own: base_name(&group.1), whole: &group.1 };
        let mut denied = 0;
        for (MemberFilter { pattern, permissions, .. }, count) in filters {
            turn.charge(steps_of_rules(1 + permissions.subscribe.count(), subject.len()));
            if !covers(pattern, subject) {
                continue;
            }
            if permissions.lets_through(pattern, subject, Some(name)) {
                return false;
            }
            denied += count;
        }
        denied >= members
    }

    pub fn check(&self) {
        let filters = self.groups.values().flat_map(BTreeMap::values).flatten();
        assert_eq!(self.bytes, filters.map(|(filter, _)| filter.bytes()).sum::<usize>(), "member filters");
    }
}

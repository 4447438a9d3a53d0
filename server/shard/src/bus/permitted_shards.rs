//! Keeps a queue group's messages away from shards whose members may not receive them. Such a shard would
//! pass a message on, and later messages that take the direct path would overtake it.

use super::Bus;
use super::sinks::Sinks;
use crate::auth::Permissions;
use crate::base::ids::AccountId;
use crate::budget::steps::MEMBERS_PER_STEP;
use crate::cluster::notes::{MemberFilter, Note};
use crate::collections::slot_map::Key;
use crate::event::turn::Turn;
use crate::router::GroupMatch;
use smallvec::SmallVec;
use std::rc::Rc;

impl Bus {
    /// Tells all shards that a subscription has begun or will end, if it is a member with a filter. Returns
    /// the memory that this takes on each.
    pub(super) fn announce_filter(&mut self, key: Key, joins: bool, turn: &mut Turn<'_>) -> usize {
        let member = self.sinks.delivery.subscriptions.get(key).filter(|_| self.limits().shards > 1);
        let Some(filter) = member.and_then(|member| MemberFilter::of(member, self.sinks.own, turn)) else {
            return 0;
        };
        let bytes = filter.bytes();
        self.tell_all_shards(Note::MemberFilter(filter, joins), turn);
        bytes
    }

    pub fn replace_filter(&mut self, key: Key, filter: Option<Rc<Permissions>>, turn: &mut Turn<'_>) {
        let member = &mut self.sinks.delivery.subscriptions[key];
        let old = MemberFilter::of(member, self.sinks.own, turn);
        member.replace_filter(filter);
        let new = MemberFilter::of(member, self.sinks.own, turn);
        if old != new && self.limits().shards > 1 {
            for (filter, joins) in [old.zip(Some(false)), new.zip(Some(true))].into_iter().flatten() {
                self.tell_all_shards(Note::MemberFilter(filter, joins), turn);
            }
        }
    }
}

impl Sinks {
    /// The group without the shards on which all members are denied the subject. `None` if there are none.
    #[cold]
    pub(super) fn permitted_part(
        &self,
        group: &GroupMatch,
        (account, subject): (AccountId, &str),
        turn: &mut Turn<'_>,
    ) -> Option<GroupMatch> {
        if group.remote.is_empty() || !self.member_filters.has(account, &group.name) {
            return None;
        }
        turn.charge(group.remote.len() + group.local.len() / MEMBERS_PER_STEP);
        let key = (account, Rc::clone(&group.name));
        let mut is_denied = |members| self.member_filters.denies_all(&key, members, subject, turn);
        let is_denied_here = !group.local.is_empty() && is_denied((self.own, group.local.len() as u32));
        let mut remote = group.remote.clone();
        remote.retain(|members| !is_denied(*members));
        (is_denied_here || remote.len() < group.remote.len()).then(|| GroupMatch {
            name: Rc::clone(&group.name),
            local: if is_denied_here { SmallVec::new() } else { group.local.clone() },
            remote,
        })
    }
}

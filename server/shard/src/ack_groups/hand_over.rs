//! Messages that no member of this shard may have are offered to shards with members. The one that takes a
//! message over answers, and only then it is let go here: there is always one shard that keeps it.

use super::AckGroups;
use super::members::Member;
use crate::accounts::Accounts;
use crate::base::ids::{AccountId, ConnectionId, ShardId};
use crate::collections::slot_map::Key;
use crate::event::turn::Turn;
use crate::message::mesh_batch::OfferAnswer;
use crate::message::retained::{Cause, State, Task, TaskId};
use crate::router::GroupMatch;
use std::ops::Bound;

/// Groups with failing members that are probed per tick.
const PROBES_PER_TICK: usize = 32;
/// Steps after which no further group or message is looked at in one go.
pub const STEPS_AT_ONCE: usize = 1 << 13;

/// Groups that are looked at in one go when accounts went.
pub const PLACES_AT_ONCE: usize = 64;

/// Whom a message that nobody here may have is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Taker {
    /// A member that does not acknowledge has it.
    Here,
    Shard(ShardId),
    Nobody,
    /// A shard that cannot be asked at the moment.
    Later,
    /// Its account went, and it with that.
    Gone,
}

impl Taker {
    pub fn took(self) -> bool {
        matches!(self, Taker::Here | Taker::Shard(_) | Taker::Gone)
    }
}

impl AckGroups {
    /// Whether messages may have nobody here who wants them.
    pub fn has_stranded(&self) -> bool {
        !self.stranded.is_settled()
    }

    /// What waits in a group may have nobody here who wants it, or another shard who does.
    pub(super) fn look_for_stranded(&mut self, key: Key) {
        if let Some(group) = self.groups.get_mut(key).filter(|group| group.waiting() > 0) {
            group.search.begin();
            self.stranded.look_at_group(key);
            self.unsettled = true;
        }
    }

    /// What waits in groups of accounts that went is looked at, some groups at once. Returns the next place.
    pub fn look_for_removed(&mut self, from: usize, accounts: &Accounts) -> Option<usize> {
        let (groups, next) = self.groups.part(from, PLACES_AT_ONCE);
        let removed = groups.filter(|(_, group)| !accounts.has(group.account));
        let removed: Vec<Key> = removed.map(|(key, _)| key).collect();
        removed.into_iter().for_each(|key| self.look_for_stranded(key));
        next
    }

    /// Members may have other messages than before.
    pub fn rights_changed_in(&mut self, key: Key) {
        self.look_for_stranded(key);
        self.wake(key);
    }

    /// A connection may have other messages than before: its groups are looked at when time passed, however
    /// often it changes its mind.
    pub fn rights_changed_of(&mut self, connection: ConnectionId) {
        self.changed.insert(connection);
    }

    /// Another shard has other members of a group than before, or they may have other messages. What waits is
    /// looked at for the first batch that says so, and in the next turn for all others together.
    pub fn members_elsewhere(&mut self, account: AccountId, name: &str) {
        let Some(&key) = self.names.get(&(account, name.into())) else { return };
        let group = &mut self.groups[key];
        group.changes_elsewhere += 1;
        if group.waiting() == 0 {
            return;
        }
        group.search.begin();
        self.stranded.look_at_changed(key);
        (self.unsettled, self.is_behind) = (true, true);
    }

    /// The shard that a message is to be offered to.
    pub fn taker(
        &self,
        group: &GroupMatch,
        (task, changes): (&Task, u64),
        is_preferred: impl Fn(ShardId) -> bool,
        turn: &mut Turn<'_>,
    ) -> Taker {
        let declined = |shard| task.declined_at == changes && task.declined.contains(&shard);
        let mut able: Vec<(ShardId, u32)> =
            group.remote.iter().copied().filter(|&(shard, _)| !declined(shard)).collect();
        if able.is_empty() {
            return Taker::Nobody;
        }
        if able.iter().any(|&(shard, _)| is_preferred(shard)) {
            able.retain(|&(shard, _)| is_preferred(shard));
        }
        able.retain(|&(shard, _)| self.offers.admits(shard, task.group));
        let members: u32 = able.iter().map(|&(_, count)| count).sum();
        if members == 0 {
            return Taker::Later;
        }
        let mut number = turn.random.below(members);
        let chosen = able.into_iter().find(|&(_, count)| {
            let found = number < count;
            number = number.saturating_sub(count);
            found
        });
        chosen.map_or(Taker::Later, |(shard, _)| Taker::Shard(shard))
    }

    /// The search for those that nobody here wants goes on from this message, when it can.
    pub fn search_from(&mut self, id: TaskId) {
        let Some(task) = self.tasks.get(&id) else { return };
        self.groups[task.group].search_from(id, task);
        self.stranded.look_at_group_later(task.group);
    }

    /// A message that waited is offered: it is kept, and nobody has it, until that is answered.
    pub fn offered(&mut self, id: TaskId, shard: ShardId) {
        self.take_back(id);
        let Some(task) = self.tasks.get_mut(&id) else { return };
        self.offers.opened(shard, task.group);
        debug_assert_eq!(task.state, State::Waiting, "what waits is offered, to one shard at a time");
        task.state = State::Offered(shard);
        // What waited behind it may be seen now.
        let group = task.group;
        self.wake(group);
    }

    /// What a shard says of a message that it was offered, which may be done meanwhile.
    pub fn offer_answered(&mut self, from: ShardId, id: TaskId, answer: OfferAnswer) {
        let group = self.tasks.get(&id).map(|task| task.group);
        if self.offers.answered(from, group, answer) {
            self.stranded.pass_time();
            self.unsettled |= !self.stranded.is_settled();
        }
        let offered = self.tasks.get_mut(&id).filter(|task| task.state == State::Offered(from));
        let Some(task) = offered else { return };
        match answer {
            OfferAnswer::Taken => {
                self.finish(id);
            }
            OfferAnswer::Unwanted => {
                let changes = self.groups[task.group].changes_elsewhere;
                if task.declined_at != changes {
                    task.declined.clear();
                    task.declined_at = changes;
                }
                debug_assert!(!task.declined.contains(&from), "who declined is not asked again");
                task.declined.push(from);
                self.wait(id);
            }
            OfferAnswer::Full => self.wait(id),
        }
    }

    #[inline]
    pub fn has_relocations(&self) -> bool {
        !self.relocations.due.is_empty() || !self.relocations.probes.is_empty()
    }

    /// Schedules a probe of the next groups that have failing members, in rotation.
    pub fn schedule_probes(&mut self) {
        let relocations = &mut self.relocations;
        let after = relocations.probed_last.map_or(Bound::Unbounded, Bound::Excluded);
        let mut next = relocations.failing.range((after, Bound::Unbounded));
        relocations.probes.extend(next.by_ref().take(PROBES_PER_TICK));
        relocations.probed_last = next.next().and(relocations.probes.last().copied());
        self.unsettled |= self.has_relocations();
    }

    /// Marks a group's first waiting message for relocation, unless all members have recovered.
    pub fn mark_backlog_head(&mut self, key: Key, turn: &mut Turn<'_>) -> Option<TaskId> {
        let group = self.groups.get(key)?;
        turn.charge(group.members.count());
        if !group.members.iter().any(Member::is_failing) {
            self.relocations.failing.remove(&key);
            return None;
        }
        let id = group.first_waiting()?;
        self.tasks.get_mut(&id)?.set_relocation(Some(Cause::Backlog));
        Some(id)
    }
}

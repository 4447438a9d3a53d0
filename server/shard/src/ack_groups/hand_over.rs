//! Bookkeeping for messages that move to other shards. A shard releases a message only after another has
//! accepted it, so the message always has an owner.

use super::AckGroups;
use super::members::Member;
use super::offers::Target;
use crate::accounts::Accounts;
use crate::base::ids::{AccountId, ConnectionId, ShardId};
use crate::budget::steps::RETAIN_STEPS;
use crate::cluster::notes::OfferAnswer;
use crate::collections::slot_map::Key;
use crate::event::turn::Turn;
use crate::message::retained::{Cause, State, Task, TaskId};
use crate::router::GroupMatch;
use std::ops::Bound;

/// Groups with failing members that are probed per tick.
const PROBES_PER_TICK: usize = 32;
/// Limit on the backoffs that a stopping shard ends per tick.
const BACKOFFS_PER_TICK: usize = 2048;
/// The budget for one increment of hand-overs.
pub const STEPS_AT_ONCE: usize = 1 << 13;

/// Groups checked per increment after accounts were removed.
pub const PLACES_AT_ONCE: usize = 64;

/// The destination of a stranded message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Taker {
    /// A local member that does not acknowledge took the message.
    Here,
    Elsewhere(Target),
    Nobody,
    /// No destination is available at the moment.
    Later,
    /// The message was dropped because its account was removed.
    Gone,
}

impl Taker {
    pub fn took(self) -> bool {
        matches!(self, Taker::Here | Taker::Elsewhere(_) | Taker::Gone)
    }
}

impl AckGroups {
    /// Whether a check for stranded messages is due.
    pub fn has_stranded(&self) -> bool {
        !self.stranded.is_settled()
    }

    /// Schedules a search of a group's backlog for stranded messages.
    pub(super) fn search_stranded(&mut self, key: Key) {
        if let Some(group) = self.groups.get_mut(key).filter(|group| group.waiting() > 0) {
            group.search.begin();
            self.stranded.schedule_group(key);
            self.unsettled = true;
        }
    }

    /// Schedules searches in some groups of removed accounts. Returns the next slot.
    pub fn look_for_removed(&mut self, from: usize, accounts: &Accounts) -> Option<usize> {
        let (groups, next) = self.groups.part(from, PLACES_AT_ONCE);
        let removed = groups.filter(|(_, group)| !accounts.has(group.account));
        let removed: Vec<Key> = removed.map(|(key, _)| key).collect();
        removed.into_iter().for_each(|key| self.search_stranded(key));
        next
    }

    /// Schedules the hand-over of messages that have entered a group without a member for them.
    pub fn pass_on(&mut self, key: Key) {
        self.groups[key].mixed = true;
        self.search_stranded(key);
        self.forget_if_over(key);
    }

    /// Rechecks a group whose members changed which messages they accept.
    pub fn recheck_group(&mut self, key: Key) {
        if let Some(group) = self.groups.get_mut(key) {
            group.reviews.slot_opened();
            group.restart_deep_search();
        }
        self.search_stranded(key);
        self.wake(key);
    }

    /// Schedules a connection's groups for a recheck at the next tick, which coalesces repeated changes.
    pub fn recheck_connection(&mut self, connection: ConnectionId) {
        self.changed.insert(connection);
    }

    /// Handles a change of a group's remote members. The first batch in a turn starts a search; later ones
    /// are coalesced into the next turn.
    pub fn members_elsewhere(&mut self, account: AccountId, name: &str) {
        let Some(&key) = self.names.get(&(account, name.into())) else { return };
        let group = &mut self.groups[key];
        group.changes_elsewhere += 1;
        if group.waiting() == 0 {
            return;
        }
        group.search.begin();
        self.stranded.schedule_changed(key);
        (self.unsettled, self.is_behind) = (true, true);
    }

    /// Chooses the shard to offer a message to.
    pub fn taker(
        &self,
        group: &GroupMatch,
        (task, changes): (&Task, u64),
        is_preferred: impl Fn(ShardId) -> bool,
        turn: &mut Turn<'_>,
    ) -> Taker {
        let declined = |shard| task.was_declined_by(shard, changes);
        let mut able: Vec<(ShardId, u32)> =
            group.remote.iter().copied().filter(|&(shard, _)| !declined(shard)).collect();
        if able.is_empty() {
            return Taker::Nobody;
        }
        if able.iter().any(|&(shard, _)| is_preferred(shard)) {
            able.retain(|&(shard, _)| is_preferred(shard));
        }
        able.retain(|&(shard, _)| self.offers.admits(Target::Shard(shard), task.group));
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
        chosen.map_or(Taker::Later, |(shard, _)| Taker::Elsewhere(Target::Shard(shard)))
    }

    /// Schedules the search for stranded messages to resume at this one.
    pub fn search_from(&mut self, id: TaskId) {
        let Some(task) = self.tasks.get(&id) else { return };
        self.groups[task.group].search_from(id, task);
        self.stranded.schedule_group_later(task.group);
    }

    /// Marks a message as offered. It is retained but not delivered until the answer arrives.
    pub fn offered(&mut self, id: TaskId, target: Target) {
        self.detach(id);
        let Some(task) = self.tasks.get_mut(&id) else { return };
        self.offers.opened(target, task.group);
        debug_assert_eq!(task.state, State::Waiting, "the message is waiting");
        task.state = State::Offered(target.shard());
        // Messages behind it may now be within the look-ahead.
        let group = task.group;
        self.wake(group);
    }

    /// Handles the answer to an offer. The message may have been acknowledged meanwhile.
    pub fn offer_answered(&mut self, from: Target, id: TaskId, answer: OfferAnswer) {
        self.close_open_offer(id, answer == OfferAnswer::Taken);
        self.return_credit(from, id, answer);
        let offered = self.tasks.get_mut(&id).filter(|task| task.state == State::Offered(from.shard()));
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
                debug_assert!(!task.declined.contains(&from.shard()), "the shard already declined");
                task.declined.push(from.shard());
                self.wait(id);
            }
            OfferAnswer::Full | OfferAnswer::Busy => self.wait(id),
        }
    }

    fn return_credit(&mut self, from: Target, id: TaskId, answer: OfferAnswer) {
        let group = self.tasks.get(&id).map(|task| task.group);
        if self.offers.answered(from, group, answer) {
            self.stranded.tick();
            self.unsettled |= !self.stranded.is_settled();
        }
    }

    /// Returns an offered message to the backlog, although the answer has not come.
    pub fn recall(&mut self, from: Target, id: TaskId) {
        self.close_open_offer(id, false);
        if self.tasks.get(&id).is_some_and(|task| task.state == State::Offered(from.shard())) {
            self.wait(id);
        }
    }

    /// Handles the answer to a recalled offer. The message may be on offer elsewhere by now.
    pub fn recalled_offer_answered(&mut self, from: Target, id: TaskId, answer: OfferAnswer) {
        self.return_credit(from, id, answer);
        if answer == OfferAnswer::Taken {
            self.finish(id);
        } else if let Some(task) = self.tasks.get(&id) {
            self.search_stranded(task.group);
        }
    }

    pub fn has_backoffs(&self) -> bool {
        !self.in_backoff.is_empty()
    }

    /// Returns some of the messages that wait for a retry to their backlogs, from where they can move.
    pub fn end_backoffs(&mut self, turn: &mut Turn<'_>) {
        for _ in 0..BACKOFFS_PER_TICK {
            let Some(&(_, id)) = self.in_backoff.first() else { return };
            turn.charge(RETAIN_STEPS);
            self.detach(id);
            self.wait(id);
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

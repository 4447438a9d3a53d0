//! One queue group on one shard: its members, and the messages that wait for one of them.

use super::members::{Member, Members, TABLES_BYTES};
use super::stranded::Search;
use crate::auth::{GroupName, Permissions};
use crate::base::ids::{AccountId, ConnectionId, HashSeed};
use crate::base::lanes::{LANES, Lane, Scheduler};
use crate::budget::step_check;
use crate::budget::steps::MEMBERS_A_STEP;
use crate::collections::segmented_map::SegmentedMap;
use crate::collections::slot_map::{Key, SlotMap};
use crate::delivery::Delivery;
use crate::event::turn::Turn;
use crate::message::retained::{Envelope, Task, TaskId};
use crate::message::{heeded, steps_of_heeding};
use crate::queue_groups::balance::{Balance, Choice, Load};
use crate::queue_groups::options::{AckOptions, key_header, own_name};
use ringbolt_protocol::headers;
use std::cell::Cell;
use std::collections::BTreeSet;

/// Waiting messages of a lane that are looked at for one that a free member may have.
const LOOK_AHEAD: usize = 16;
/// Once so many members were looked at for the messages that wait, no further message is.
const LOOKED_AT_MAX: usize = 1 << 15;
/// Waiting messages that are looked at in one go for those that nobody here wants, and members asked for it.
const STRANDED_LOOK: usize = 1024;
const STRANDED_STEPS: usize = 1 << 13;
/// Stands for a deadline where there is none.
const NEVER: u64 = u64::MAX;

/// Each in its own place: a table that grows moves all it has.
pub type Tasks = SegmentedMap<TaskId, Box<Task>>;

/// A message and the member that is to have it.
#[derive(Clone, Copy, Debug)]
pub struct Assignment {
    pub id: TaskId,
    /// Key of the member in its group.
    pub member: Key,
    pub subscription: Key,
    pub connection: ConnectionId,
}

/// What one search for a message and its member has taken and found so far.
#[derive(Default)]
struct SearchState<'t> {
    steps: Cell<usize>,
    /// The last that no free member wanted: those behind it are mostly alike.
    unwanted: Cell<Option<Envelope<'t>>>,
}

/// See the module.
#[derive(Debug)]
pub struct Group {
    pub account: AccountId,
    pub name: Box<str>,
    pub options: AckOptions,
    pub members: Members,
    /// Members have, or had, different patterns.
    mixed: bool,
    pattern: Box<str>,
    /// Memory of itself and its texts. Its key counts by its name: options change with who comes first.
    bare_bytes: usize,
    /// By lane: deadline and number. The earliest deadline goes first, and without one the oldest.
    waiting: [BTreeSet<(u64, TaskId)>; LANES],
    waiting_count: usize,
    /// Messages in whatever state, and those of them that a member has.
    pub tasks: usize,
    /// What they take.
    pub bytes: usize,
    scheduler: Scheduler,
    /// For messages that nobody here wants.
    pub search: Search,
    /// How often the members of other shards changed.
    pub changes_elsewhere: u64,
    /// The number of the shard's next message when it last had a member.
    pub left_before: TaskId,
}

/// What a group takes in the tables it stands in, beside its members and texts.
const GROUP_BYTES: usize = SlotMap::<Group>::BYTES + 64;

impl Group {
    /// Memory it takes, roughly, beside its messages.
    pub fn own_bytes(&self) -> usize {
        self.bare_bytes + self.members.bytes().max(TABLES_BYTES)
    }

    /// What a message keeps of it when all members have left.
    pub fn overhead_bytes(&self) -> usize {
        self.bare_bytes + TABLES_BYTES
    }

    /// What of it counts as subscriptions. The rest is there only for its messages.
    pub fn interest_bytes(&self) -> usize {
        match (self.members.is_empty(), self.members.some_are_leaving()) {
            (false, _) => self.own_bytes(),
            (true, true) => self.members.bytes(),
            (true, false) => 0,
        }
    }

    /// `pattern` is that of the first member.
    pub fn new(
        account: AccountId,
        name: &str,
        options: AckOptions,
        pattern: &str,
        hash_seed: HashSeed,
    ) -> Group {
        Group {
            account,
            name: name.into(),
            options,
            members: Members::new(hash_seed),
            mixed: false,
            pattern: pattern.into(),
            bare_bytes: GROUP_BYTES + 2 * name.len() + pattern.len() + key_header(name).map_or(0, str::len),
            waiting: Default::default(),
            waiting_count: 0,
            tasks: 0,
            bytes: 0,
            scheduler: Scheduler::default(),
            search: Search::default(),
            changes_elsewhere: 0,
            left_before: 0,
        }
    }

    /// Recounts what waits.
    pub fn check(&self) {
        self.members.check(&self.options.balance);
        let waiting: usize = self.waiting.iter().map(BTreeSet::len).sum();
        assert_eq!(self.waiting_count, waiting, "messages of a group that wait");
        assert!(waiting + self.in_flight() <= self.tasks, "a message waits or is held, not both");
    }

    /// Whether no more may wait for a member or rest.
    pub fn is_full(&self) -> bool {
        debug_assert!(self.in_flight() <= self.tasks, "what members have is kept");
        self.tasks - self.in_flight() >= self.options.pending_max as usize
    }

    /// Whether a client of an account, with these rights, may be given such messages of the group.
    pub fn is_for(&self, account: AccountId, rights: Option<&Permissions>, subject: &str) -> bool {
        let name = GroupName { own: own_name(&self.name), whole: &self.name };
        account == self.account && rights.is_none_or(|rights| rights.may_subscribe(subject, Some(name)))
    }

    pub fn in_flight(&self) -> usize {
        self.members.held()
    }

    pub fn waiting(&self) -> usize {
        self.waiting_count
    }

    pub fn join(&mut self, subscription: Key, connection: ConnectionId, pattern: &str, native: bool) {
        let other_dialect = self.members.iter().next().is_some_and(|member| member.native != native);
        self.mixed |= *self.pattern != *pattern || other_dialect;
        self.members.join((subscription, connection, native), pattern, &self.options.balance);
    }

    /// A member is given no more. What it holds stays its own.
    pub fn leave(&mut self, member: Key) {
        self.members.leave(member, &self.options.balance);
    }

    pub fn put(&mut self, id: TaskId, task: &Task) {
        step_check::did(2);
        let new = self.waiting[task.lane() as usize].insert(place_of(id, task));
        debug_assert!(new, "a message waits once");
        self.waiting_count += usize::from(new);
    }

    pub fn remove(&mut self, id: TaskId, task: &Task) -> bool {
        step_check::did(2);
        let lane = &mut self.waiting[task.lane() as usize];
        let removed = lane.remove(&place_of(id, task));
        // An empty set keeps a node, which only the usual lane is worth.
        if task.lane() != Lane::Normal && lane.is_empty() {
            lane.clear();
        }
        debug_assert!(removed && self.waiting_count > 0, "a message that waits was put there");
        self.waiting_count -= usize::from(removed);
        removed
    }

    /// The newest message of the least important lane below `lane`.
    pub fn least_below(&self, lane: Lane) -> Option<TaskId> {
        let below = Lane::ALL.into_iter().rev().take_while(|other| *other > lane);
        below.filter_map(|other| self.waiting[other as usize].last()).map(|&(_, id)| id).next()
    }

    /// The newest message of the least important lane.
    pub fn least(&self) -> Option<TaskId> {
        let last = |lane: &BTreeSet<(u64, TaskId)>| lane.last().map(|&(_, id)| id);
        self.waiting.iter().rev().find_map(last)
    }

    /// The next message of the most important lane.
    pub fn first_waiting(&self) -> Option<TaskId> {
        self.waiting.iter().find_map(BTreeSet::first).map(|&(_, id)| id)
    }

    /// Waiting messages that no member wants, of the next ones to be looked at.
    pub fn stranded(&mut self, tasks: &Tasks, delivery: &Delivery, turn: &mut Turn<'_>) -> Vec<TaskId> {
        let Some((first_lane, place)) = self.search.place() else { return Vec::new() };
        turn.charge(self.members.count() / MEMBERS_A_STEP);
        let choosy = || self.mixed || self.members.iter().any(|member| member.is_choosy(delivery));
        if self.waiting_count == 0 || !self.members.is_empty() && !choosy() {
            self.search.end();
            return Vec::new();
        }
        let most = delivery.turns.of((STRANDED_STEPS / self.members.count().max(1)).clamp(1, STRANDED_LOOK));
        let lanes = self.waiting.iter().enumerate().skip(first_lane);
        let mut rest = lanes.flat_map(|(lane, queue)| {
            let from = if lane == first_lane { place } else { (0, 0) };
            queue.range(from..).map(move |&place| (lane, place))
        });
        let mut ids: Vec<TaskId> = rest.by_ref().take(most).map(|(_, (_, id))| id).collect();
        let next = rest.next();
        self.search.go_on(next);
        ids.retain(|id| tasks.get(id).is_some_and(|task| self.is_stranded(task, delivery, turn)));
        ids
    }

    /// Whether nobody here wants a message, so that it may go to another shard.
    pub fn is_stranded(&self, task: &Task, delivery: &Delivery, turn: &mut Turn<'_>) -> bool {
        !self.is_wanted_for(task.envelope(), delivery, turn)
    }

    /// The search goes on from this message, which it has come past.
    pub fn search_from(&mut self, id: TaskId, task: &Task) {
        self.search.go_back((task.lane() as usize, place_of(id, task)));
    }

    /// Whether a message is one for a member. Whose event it is pays for the members that were looked at.
    pub fn is_wanted_for(&self, envelope: Envelope<'_>, delivery: &Delivery, turn: &mut Turn<'_>) -> bool {
        self.has_member(envelope, |_| true, delivery, turn)
    }

    /// Whether a member that passes `filter` may receive a message.
    pub fn has_member(
        &self,
        envelope: Envelope<'_>,
        filter: impl Fn(&Member) -> bool,
        delivery: &Delivery,
        turn: &mut Turn<'_>,
    ) -> bool {
        let place = self.members.iter().position(|member| filter(member) && member.wants(envelope, delivery));
        turn.charge(1 + place.unwrap_or(self.members.count()));
        place.is_some()
    }

    /// The next message and the member that takes it. The message waits no more. Who caused it is charged
    /// a step for each member that was asked.
    pub fn next(&mut self, tasks: &Tasks, delivery: &Delivery, turn: &mut Turn<'_>) -> Option<Assignment> {
        let asked = SearchState::default();
        let given = self.find_next(tasks, delivery, turn.random.number(), &asked);
        turn.charge(asked.steps.get());
        given
    }

    fn find_next<'t>(
        &mut self,
        tasks: &'t Tasks,
        delivery: &Delivery,
        random: u64,
        asked: &SearchState<'t>,
    ) -> Option<Assignment> {
        let is_free = |member: &Member| {
            asked.steps.update(|count| count + 1);
            self.is_free(member)
        };
        let nobody = || self.is_taken() || !self.members.iter().any(is_free);
        if self.waiting_count == 0 || nobody() {
            return None;
        }
        let lanes = self.lanes_served();
        let waits = |group: &Group, lane: usize| lane < lanes && !group.waiting[lane].is_empty();
        let heads: [usize; LANES] = std::array::from_fn(|lane| usize::from(waits(self, lane)));
        let first = self.scheduler.next(&heads)?;
        let others = Lane::ALL.into_iter().take(lanes).filter(|&lane| lane != first);
        for lane in std::iter::once(first).chain(others) {
            let Some((id, place)) = self.first_of(lane, tasks, delivery, random, asked) else { continue };
            self.remove(id, tasks.get(&id)?);
            let waits = std::array::from_fn(|lane| waits(self, lane));
            self.scheduler.served(lane, 1, waits, delivery.lane_shares());
            let member = self.members.give(place, id);
            let own = self.members.at(place);
            let held = self.members.held_with(own);
            debug_assert!(held <= self.options.in_flight_max, "nobody is given more than it may have");
            return Some(Assignment {
                id,
                member,
                subscription: own.subscription,
                connection: own.connection,
            });
        }
        None
    }

    /// The first message of a lane that somebody takes, and the place of that member.
    fn first_of<'t>(
        &self,
        lane: Lane,
        tasks: &'t Tasks,
        delivery: &Delivery,
        random: u64,
        asked: &SearchState<'t>,
    ) -> Option<(TaskId, usize)> {
        // One at least, of each lane.
        let goes_on = |&(number, _): &(usize, _)| number == 0 || asked.steps.get() < LOOKED_AT_MAX;
        let ahead = self.waiting[lane as usize].iter().take(LOOK_AHEAD).enumerate().take_while(goes_on);
        let chosen = |(_, &(_, id))| {
            let task = tasks.get(&id)?;
            Some((id, self.choose(task, delivery, random, asked)?))
        };
        { ahead }.find_map(chosen)
    }

    /// Whether a message waits that a member could be given.
    pub fn keeps_waiting(&self, tasks: &Tasks, delivery: &Delivery) -> bool {
        let (mut lanes, asked) = (Lane::ALL.into_iter().take(self.lanes_served()), SearchState::default());
        lanes.any(|lane| self.first_of(lane, tasks, delivery, 0, &asked).is_some())
    }

    /// Whether everyone has as much as he may: what the many are asked that come while nobody is free.
    fn is_taken(&self) -> bool {
        let most = self.options.in_flight_max as usize;
        !self.members.some_are_leaving() && self.in_flight() >= self.members.connections() * most
    }

    /// Lanes whose messages may be given out now: the critical one alone, when no more is free than is kept
    /// for it.
    fn lanes_served(&self) -> usize {
        // What those hold that have left is nobody's place.
        if self.options.reserve == 0 || self.members.some_are_leaving() {
            return LANES;
        }
        let all = self.members.connections() * self.options.in_flight_max as usize;
        // However much is reserved, the others are not shut out for ever.
        let reserved = (self.options.reserve as usize).min(all.saturating_sub(1));
        if all.saturating_sub(self.in_flight()) > reserved { LANES } else { 1 }
    }

    fn is_free(&self, member: &Member) -> bool {
        let (held, most) = (self.members.held_with(member), self.options.in_flight_max);
        held < most && (!self.options.breaker || held < member.breaker.admits(most))
    }

    /// Of the free members the one that the group's rule says; one that has not had the message before one
    /// that has.
    fn choose<'t>(
        &self,
        task: &'t Task,
        delivery: &Delivery,
        random: u64,
        asked: &SearchState<'t>,
    ) -> Option<usize> {
        if asked.unwanted.get() == Some(task.envelope()) {
            return None;
        }
        let is_wanted = Cell::new(false);
        let key = match &self.options.balance {
            Balance::Key(header) => {
                asked.steps.update(|count| count + steps_of_heeding(task.header_bytes));
                headers::find(heeded(task.parts().0), header).map(|value| self.members.ring.hash(value))
            }
            _ => None,
        };
        let among = |tried: bool| {
            let home = key.map(|hash| self.members.along_ring(hash));
            let choice = Choice { count: self.members.count(), turn: self.members.turn(), random, home };
            self.options.balance.choose(choice, |place| {
                asked.steps.update(|count| count + 1);
                let member = self.members.at(place);
                let wants = self.is_free(member)
                    && task.tried.contains(&member.connection) == tried
                    && member.wants(task.envelope(), delivery);
                is_wanted.update(|so_far| so_far | wants);
                let able = wants && self.members.may_have_room(member, task);
                able.then_some(Load { outstanding: self.members.held_with(member), ..member.load })
            })
        };
        let chosen = among(false).or_else(|| if task.tried.is_empty() { None } else { among(true) });
        if !is_wanted.get() {
            asked.unwanted.set(Some(task.envelope()));
        }
        chosen
    }
}

fn place_of(id: TaskId, task: &Task) -> (u64, TaskId) {
    (task.deadline.map_or(NEVER, |deadline| deadline.0), id)
}

//! One ack group on one shard: its members and its backlog.

use super::bookmarks::{Bookmarks, Scan};
use super::members::{Member, Members, TABLES_BYTES};
use super::reviews::Reviews;
use super::stranded::Search;
use super::terms::{SharedOptions, Terms};
use crate::auth::{GroupName, Permissions};
use crate::base::ids::{AccountId, ConnectionId, HashSeed};
use crate::base::lanes::{LANES, Lane, Scheduler};
use crate::budget::step_check;
use crate::budget::steps::MEMBERS_PER_STEP;
use crate::collections::segmented_map::SegmentedMap;
use crate::collections::slot_map::{Key, SlotMap};
use crate::delivery::Delivery;
use crate::event::turn::Turn;
use crate::limits::Shares;
use crate::message::retained::{Envelope, Task, TaskId};
use crate::message::{parsed_prefix, steps_of_header_parsing};
use crate::queue_groups::balance::{Balance, Choice, Load};
use crate::queue_groups::options::{AckOptions, base_name, key_header};
use ringbolt_protocol::headers;
use ringbolt_protocol::subject::matches;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

/// Messages per lane searched for one that a free member accepts. The search beyond them uses bookmarks.
const LOOK_AHEAD: usize = 16;
/// The search stops after examining this many members.
const LOOKED_AT_MAX: usize = 1 << 15;
/// Messages and members examined per increment of the search for stranded messages.
const STRANDED_LOOK: usize = 1024;
const STRANDED_STEPS: usize = 1 << 13;
/// The sort key of a message without a deadline.
const NEVER: u64 = u64::MAX;

/// Boxed, so that rehashing moves little.
pub type Tasks = SegmentedMap<TaskId, Box<Task>>;

/// A message and its chosen member.
#[derive(Clone, Copy, Debug)]
pub struct Assignment {
    pub id: TaskId,
    /// Key of the member in its group.
    pub member: Key,
    pub subscription: Key,
    pub connection: ConnectionId,
    /// The time that the member has to acknowledge.
    pub wait_nanos: u64,
}

/// The cost and cached result of one search for an assignment.
#[derive(Default)]
struct SearchState<'t> {
    steps: Cell<usize>,
    /// The last message that no free member accepted. The following ones are usually similar.
    unwanted: Cell<Option<Envelope<'t>>>,
}

/// The state of the searches beyond [`LOOK_AHEAD`].
#[derive(Debug, Default)]
struct DeepSearch {
    /// By subscription.
    members: Bookmarks<Key>,
    /// By the patterns of members on other shards and servers.
    patterns: Bookmarks<Rc<str>>,
    is_unfinished: bool,
}

#[derive(Debug)]
pub struct Group {
    pub account: AccountId,
    pub name: Box<str>,
    /// What applies to the whole group, and to members that leave an option out.
    pub options: AckOptions,
    pub shared_options: SharedOptions,
    pub members: Members,
    /// Members have, or had, different patterns, or messages have entered that match none of them.
    pub mixed: bool,
    pattern: Box<str>,
    /// Memory of the struct and its strings. The key header is counted from the name, because the options can
    /// change.
    bare_bytes: usize,
    /// The backlog per lane, ordered by deadline and then by age.
    waiting: [BTreeSet<(u64, TaskId)>; LANES],
    waiting_count: usize,
    /// Exists only while there is a backlog.
    deep_search: Option<Box<DeepSearch>>,
    /// The number of messages in any state.
    pub tasks: usize,
    /// The memory of those messages.
    pub bytes: usize,
    scheduler: Scheduler,
    /// The search for stranded messages.
    pub search: Search,
    /// How often the members of other shards changed.
    pub changes_elsewhere: u64,
    pub reviews: Reviews,
}

/// Fixed memory per group, excluding members and strings.
const GROUP_BYTES: usize = SlotMap::<Group>::BYTES + 64;

impl Group {
    /// Approximate memory use, excluding messages.
    pub fn own_bytes(&self) -> usize {
        self.bare_bytes + self.members.bytes().max(TABLES_BYTES) + self.shared_options.bytes()
    }

    /// The memory that messages keep alive after all members have left.
    pub fn overhead_bytes(&self) -> usize {
        self.bare_bytes + TABLES_BYTES
    }

    /// The memory that counts toward the subscription limit. The rest exists only for messages.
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
            shared_options: SharedOptions::default(),
            members: Members::new(hash_seed),
            mixed: false,
            pattern: pattern.into(),
            bare_bytes: GROUP_BYTES + 2 * name.len() + pattern.len() + key_header(name).map_or(0, str::len),
            waiting: Default::default(),
            waiting_count: 0,
            deep_search: None,
            tasks: 0,
            bytes: 0,
            scheduler: Scheduler::default(),
            search: Search::default(),
            changes_elsewhere: 0,
            reviews: Reviews::default(),
        }
    }

    /// Verifies the running totals and indexes by recounting.
    pub fn check(&self) {
        self.members.check(&self.options.balance);
        let waiting: usize = self.waiting.iter().map(BTreeSet::len).sum();
        assert_eq!(self.waiting_count, waiting, "backlog length");
        assert!(waiting + self.in_flight() <= self.tasks, "a message waits or is held, not both");
    }

    /// Whether waiting and backed-off messages have reached the `pending` limit for a message of this lane.
    /// Nothing is evicted, so the backlog of the lower lanes must not count, or it would keep urgent ones
    /// out.
    #[inline]
    pub fn is_full(&self, lane: Lane) -> bool {
        debug_assert!(self.in_flight() <= self.tasks, "more in flight than retained");
        let (pending, most) = (self.tasks - self.in_flight(), self.options.pending_max as usize);
        pending >= most && pending - self.waiting_below(lane) >= most
    }

    /// The waiting messages that are less important.
    pub fn waiting_below(&self, lane: Lane) -> usize {
        self.waiting[lane as usize + 1..].iter().map(BTreeSet::len).sum()
    }

    /// Whether a client with this account and these permissions may receive the subject in this group.
    pub fn is_for(&self, account: AccountId, permissions: Option<&Permissions>, subject: &str) -> bool {
        let name = GroupName { own: base_name(&self.name), whole: &self.name };
        account == self.account
            && permissions.is_none_or(|permissions| permissions.may_subscribe(subject, Some(name)))
    }

    pub fn in_flight(&self) -> usize {
        self.members.held()
    }

    pub fn waiting(&self) -> usize {
        self.waiting_count
    }

    pub fn join(&mut self, member @ (.., native): (Key, ConnectionId, bool), pattern: &str, own: AckOptions) {
        let other_dialect = self.members.iter().next().is_some_and(|member| member.native != native);
        self.mixed |= *self.pattern != *pattern || other_dialect;
        if self.members.is_empty() {
            self.options = own.clone();
        }
        let terms = Terms::new(&own, &self.options);
        self.options.wait_nanos = self.options.wait_nanos.max(terms.wait_nanos);
        if own.states_balance() {
            self.options.balance = own.balance;
        }
        self.shared_options.add(&terms, &mut self.options);
        self.members.join(member, pattern, terms, &self.options.balance);
    }

    /// Stops deliveries to a member. It keeps its unacknowledged messages.
    pub fn leave(&mut self, key: Key) {
        let Some(member) = self.members.get_mut(key) else { return };
        if let Some(search) = &mut self.deep_search {
            search.members.remove(&member.subscription);
        }
        self.shared_options.remove(&member.terms, &mut self.options);
        self.members.leave(key, &self.options.balance);
    }

    /// Forgets which messages the members did not accept.
    pub fn restart_deep_search(&mut self) {
        self.deep_search = None;
    }

    /// Returns whether a search has run out of its budget since the last call, and must be repeated.
    pub fn take_unfinished(&mut self) -> bool {
        self.deep_search.as_mut().is_some_and(|search| std::mem::take(&mut search.is_unfinished))
    }

    pub fn put(&mut self, id: TaskId, task: &Task) {
        step_check::record(2);
        let new = self.waiting[task.lane() as usize].insert(place_of(id, task));
        debug_assert!(new, "the message is already queued");
        self.waiting_count += usize::from(new);
        if let Some(search) = &mut self.deep_search {
            search.members.rewind(task.lane(), place_of(id, task), &task.subject);
            search.patterns.rewind(task.lane(), place_of(id, task), &task.subject);
        }
    }

    pub fn remove(&mut self, id: TaskId, task: &Task) -> bool {
        step_check::record(2);
        let lane = &mut self.waiting[task.lane() as usize];
        let removed = lane.remove(&place_of(id, task));
        // An empty set keeps a node, which is worthwhile only for the normal lane.
        if task.lane() != Lane::Normal && lane.is_empty() {
            lane.clear();
        }
        debug_assert!(removed && self.waiting_count > 0, "the message is waiting");
        self.waiting_count -= usize::from(removed);
        if self.waiting_count == 0 {
            self.deep_search = None;
        }
        removed
    }

    /// The next message of the most important lane.
    pub fn first_waiting(&self) -> Option<TaskId> {
        self.waiting.iter().find_map(BTreeSet::first).map(|&(_, id)| id)
    }

    /// Continues the search and returns messages that no local member accepts.
    pub fn stranded(&mut self, tasks: &Tasks, delivery: &Delivery, turn: &mut Turn<'_>) -> Vec<TaskId> {
        let Some((first_lane, place)) = self.search.place() else { return Vec::new() };
        turn.charge(self.members.count() / MEMBERS_PER_STEP);
        let choosy = || self.mixed || self.members.iter().any(|member| member.filters_deliveries(delivery));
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
        self.search.advance(next);
        ids.retain(|id| tasks.get(id).is_some_and(|task| self.is_stranded(task, delivery, turn)));
        ids
    }

    /// Whether a waiting message has no eligible local member, so that it may move to another shard.
    pub fn is_stranded(&self, task: &Task, delivery: &Delivery, turn: &mut Turn<'_>) -> bool {
        !self.is_wanted_for(task.envelope(), delivery, turn)
    }

    /// Candidates for the oldest waiting message. Of each lane: the first without a deadline, and the `most`
    /// with the nearest deadlines.
    pub fn waiting_heads(&self, most: usize) -> impl Iterator<Item = TaskId> {
        let lanes = self.waiting.iter();
        let heads = lanes.flat_map(move |lane| {
            lane.range(..(NEVER, 0)).take(most).chain(lane.range((NEVER, 0)..).take(1))
        });
        heads.map(|&(_, id)| id)
    }

    /// Rewinds the search to this message.
    pub fn search_from(&mut self, id: TaskId, task: &Task) {
        self.search.go_back((task.lane() as usize, place_of(id, task)));
    }

    /// Whether any member accepts a message. Charges a step per member examined.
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

    /// Removes the next message from the backlog and assigns it. Charges a step per member examined.
    pub fn next(&mut self, tasks: &Tasks, delivery: &Delivery, turn: &mut Turn<'_>) -> Option<Assignment> {
        let asked = SearchState::default();
        let assignment = self.find_next(tasks, delivery, turn.random.number(), &asked);
        turn.charge(asked.steps.get());
        assignment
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
            let found = self.first_of(lane, tasks, delivery, random, asked).or_else(|| {
                let id = self.first_deep_in(lane, tasks, delivery, asked)?;
                Some((id, self.choose(tasks.get(&id)?, delivery, random, asked)?))
            });
            let Some((id, place)) = found else { continue };
            self.remove(id, tasks.get(&id)?);
            let waits = std::array::from_fn(|lane| waits(self, lane));
            self.scheduler.served(lane, 1, waits, delivery.lane_shares());
            let member = self.members.give(place, id);
            let own = self.members.at(place);
            let held = self.members.held_with(own);
            debug_assert!(held <= own.terms.in_flight_max, "in-flight limit exceeded");
            return Some(Assignment {
                id,
                member,
                subscription: own.subscription,
                connection: own.connection,
                wait_nanos: own.terms.wait_nanos,
            });
        }
        None
    }

    /// A lane's first deliverable message, and its member's position.
    fn first_of<'t>(
        &self,
        lane: Lane,
        tasks: &'t Tasks,
        delivery: &Delivery,
        random: u64,
        asked: &SearchState<'t>,
    ) -> Option<(TaskId, usize)> {
        // Try at least one message per lane.
        let goes_on = |&(number, _): &(usize, _)| number == 0 || asked.steps.get() < LOOKED_AT_MAX;
        let ahead = self.waiting[lane as usize].iter().take(LOOK_AHEAD).enumerate().take_while(goes_on);
        let chosen = |(_, &(_, id))| {
            let task = tasks.get(&id)?;
            Some((id, self.choose(task, delivery, random, asked)?))
        };
        { ahead }.find_map(chosen)
    }

    /// The first message of a long lane that a free member accepts, if members differ in what they accept.
    #[cold]
    fn first_deep_in(
        &mut self,
        lane: Lane,
        tasks: &Tasks,
        delivery: &Delivery,
        asked: &SearchState<'_>,
    ) -> Option<TaskId> {
        let queue = Some(&self.waiting[lane as usize]).filter(|queue| queue.len() > LOOK_AHEAD)?;
        let mut scan = Scan::new(lane, queue);
        let mut first = None;
        for member in self.members.iter() {
            if !self.is_free(member) || !self.mixed && !member.filters_deliveries(delivery) {
                continue;
            }
            let accepts = |id| tasks.get(&id).is_some_and(|task| member.wants(task.envelope(), delivery));
            let fits = |id| tasks.get(&id).is_some_and(|task| self.members.may_have_room(member, task));
            let search = self.deep_search.get_or_insert_default();
            let found = search.members.first(member.subscription, &member.pattern, &mut scan, accepts);
            search.is_unfinished |= scan.is_unfinished;
            first = first.into_iter().chain(found.filter(|&(_, id)| fits(id))).min();
        }
        asked.steps.update(|count| count + self.members.count() / MEMBERS_PER_STEP + scan.steps);
        first.map(|(_, id)| id)
    }

    /// The first message of a long lane for each of these patterns, most urgent first. `None` stands for a
    /// receiver that needs none now.
    fn first_matches<'p>(
        &mut self,
        lane: Lane,
        tasks: &Tasks,
        patterns: impl ExactSizeIterator<Item = Option<&'p Rc<str>>>,
        turn: &mut Turn<'_>,
    ) -> Vec<TaskId> {
        let mut found = BTreeSet::new();
        if self.waiting[lane as usize].len() > LOOK_AHEAD {
            let mut scan = Scan::new(lane, &self.waiting[lane as usize]);
            let search = self.deep_search.get_or_insert_default();
            search.patterns.limit_to(patterns.len());
            turn.charge(patterns.len() / MEMBERS_PER_STEP);
            for pattern in patterns.flatten() {
                let accepts = |id| tasks.get(&id).is_some_and(|task| matches(pattern, &task.subject));
                found.extend(search.patterns.first(Rc::clone(pattern), pattern, &mut scan, accepts));
            }
            search.is_unfinished |= scan.is_unfinished;
            turn.charge(scan.steps);
        }
        found.into_iter().take(LOOK_AHEAD).map(|(_, id)| id).collect()
    }

    /// Finds the most urgent message for which `find` returns a destination. It counts as served, but stays
    /// in the backlog. `patterns` has an item for each site: its pattern, if it has a free slot.
    pub fn next_to_share<'p, T>(
        &mut self,
        shares: Shares,
        tasks: &Tasks,
        patterns: impl ExactSizeIterator<Item = Option<&'p Rc<str>>> + Clone,
        turn: &mut Turn<'_>,
        mut find: impl FnMut(TaskId, &mut Turn<'_>) -> Option<T>,
    ) -> Option<T> {
        let heads = self.waiting.each_ref().map(|lane| usize::from(!lane.is_empty()));
        let first = self.scheduler.next(&heads)?;
        std::iter::once(first).chain(Lane::ALL.into_iter().filter(|&lane| lane != first)).find_map(|lane| {
            let near =
                self.waiting[lane as usize].iter().take(LOOK_AHEAD).find_map(|&(_, id)| find(id, turn));
            let found = near.or_else(|| {
                let further = self.first_matches(lane, tasks, patterns.clone(), turn);
                further.into_iter().find_map(|id| find(id, turn))
            })?;
            let waits =
                std::array::from_fn(|own| self.waiting[own].len() > usize::from(own == lane as usize));
            self.scheduler.served(lane, 1, waits, shares);
            Some(found)
        })
    }

    /// Whether a member could receive a message at once. Charges a step per member examined.
    pub fn has_slot_for(&self, task: &Task, delivery: &Delivery, turn: &mut Turn<'_>) -> bool {
        let asked = SearchState::default();
        let is_served = (task.lane() as usize) < self.lanes_served();
        let has_slot = is_served && self.choose(task, delivery, 0, &asked).is_some();
        turn.charge(asked.steps.get());
        has_slot
    }

    /// Whether a deliverable message is waiting.
    pub fn keeps_waiting(&self, tasks: &Tasks, delivery: &Delivery) -> bool {
        let (mut lanes, asked) = (Lane::ALL.into_iter().take(self.lanes_served()), SearchState::default());
        lanes.any(|lane| self.first_of(lane, tasks, delivery, 0, &asked).is_some())
    }

    /// Whether all members are at their in-flight limit. This is the fast check for a growing backlog.
    pub fn is_taken(&self) -> bool {
        !self.members.some_are_leaving() && self.in_flight() >= self.members.slots()
    }

    /// The number of lanes that may deliver: only the critical one once just its reserve is free.
    fn lanes_served(&self) -> usize {
        // Messages held by departed members do not occupy the capacity counted here.
        if self.options.reserve == 0 || self.members.some_are_leaving() {
            return LANES;
        }
        let all = self.members.slots();
        // Always leave one slot for the other lanes.
        let reserved = (self.options.reserve as usize).min(all.saturating_sub(1));
        if all.saturating_sub(self.in_flight()) > reserved { LANES } else { 1 }
    }

    /// Whether only critical messages may take the free slots.
    pub fn is_reserved(&self) -> bool {
        self.lanes_served() < LANES
    }

    fn is_free(&self, member: &Member) -> bool {
        self.free_slots_of(member) > 0
    }

    /// The further messages that a member may have in flight. A connection's members share their slots.
    pub fn free_slots_of(&self, member: &Member) -> u32 {
        let most = member.terms.in_flight_max;
        let admitted = if member.terms.breaker { member.breaker.admits(most) } else { most };
        admitted.min(most).saturating_sub(self.members.held_with(member))
    }

    /// Chooses a free member by the group's strategy, preferring one that has not had the message.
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
                asked.steps.update(|count| count + steps_of_header_parsing(task.header_bytes));
                headers::find(parsed_prefix(task.parts().0), header)
                    .map(|value| self.members.ring.hash(value))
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

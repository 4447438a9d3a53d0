//! Ack groups: queue groups whose members acknowledge messages.
//!
//! The member's shard retains a message in memory until it is acknowledged or dead-lettered. The limits are
//! `pending` per group, `inflight` per member and `work_bytes_max` per shard (see `admission`).

pub mod ack_format;
pub mod acks;
mod admission;
mod bookmarks;
pub mod capacity;
mod check;
pub mod dead_letters;
mod deduplication;
pub mod delivery_headers;
pub mod directory;
pub mod group;
pub mod hand_over;
mod member_memory;
pub mod members;
pub mod offers;
mod outbox_waits;
pub mod peer_offers;
pub mod redelivery;
mod relocation;
pub mod report;
pub mod reviews;
pub mod sharing;
pub mod sharing_state;
mod stranded;
mod terms;
mod usage;

use crate::base::ids::{AccountId, ConnectionId, HashSeed, Nanos};
use crate::base::lanes::Lane;
use crate::budget::steps::{GROUP_STEPS, RETAIN_STEPS, RING_STEPS};
use crate::collections::segmented_map::SegmentedMap;
use crate::collections::slot_map::{Key, SlotMap};
use crate::collections::timers::Timers;
use crate::event::follow_up::{BreakerChange, FollowUp};
use crate::event::turn::Turn;
use crate::message::dead_letter_reason::DeadLetterReason;
use crate::message::retained::{State, Task, TaskId};
use crate::queue_groups::options::{AckOptions, base_name};
use dead_letters::{DeadLetters, Unpublished};
use deduplication::DedupWindow;
use delivery_headers::Rewritten;
use group::{Assignment, Group, Tasks};
use members::{Refused, RetainedMemory};
use offers::Offers;
use outbox_waits::OutboxWaits;
use relocation::Relocations;
use ringbolt_streams::breaker;
use sharing_state::Sharing;
use std::collections::{BTreeMap, BTreeSet};
use stranded::Stranded;
use usage::Usage;

/// Why a delivery was not acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failure {
    Nak(Option<u64>),
    TimedOut,
    MemberGone,
}

/// All groups of a shard and their messages.
#[derive(Debug)]
pub struct AckGroups {
    pub groups: SlotMap<Group>,
    pub names: SegmentedMap<(AccountId, Box<str>), Key>,
    pub tasks: Tasks,
    timers: Timers,
    next: TaskId,
    bytes: usize,
    usage: Usage,
    /// Memory of the groups, excluding messages.
    groups_bytes: usize,
    /// See [`AckGroups::interest_bytes`] and [`AckGroups::kept_for`].
    interest_bytes: usize,
    kept_for: BTreeMap<ConnectionId, RetainedMemory>,
    /// The number of messages in flight.
    in_flight: usize,
    /// Messages in backoff, by group.
    in_backoff: BTreeSet<(Key, TaskId)>,
    /// Waiting messages, ordered by deadline.
    deadlines: BTreeSet<(Nanos, TaskId)>,
    /// Open circuit breakers: end time, group and member.
    breakers: BTreeSet<(Nanos, Key, Key)>,
    /// Departed members that still hold messages, with their groups.
    leaving: BTreeMap<ConnectionId, BTreeSet<(Key, Key)>>,
    /// Groups that may have something to deliver.
    pub ready: Vec<Key>,
    /// Timer work is left over, or remote membership is changing.
    is_behind: bool,
    /// Hand-overs made progress or ran out of budget, and continue in the next turn.
    pub hands_over: bool,
    /// Groups to serve, and outboxes to refill, in a later turn.
    pub ready_later: Vec<Key>,
    pub outboxes_later: Vec<ConnectionId>,
    /// The last group served before the budget ran out. The next pass starts after it.
    pub served_last: Key,
    /// Ready groups, freed outboxes or stranded messages need attention after this event.
    pub unsettled: bool,
    /// Deliveries were deferred to the end of the event, although members may be free.
    pub has_deferred: bool,
    pub outbox_waits: OutboxWaits,
    pub stranded: Stranded,
    pub offers: Offers,
    pub relocations: Relocations,
    pub sharing: Sharing,
    /// Connections that changed which messages they accept, and the subscriptions being rechecked.
    pub changed: BTreeSet<ConnectionId>,
    pub changing: Vec<Key>,
    pub seen: DedupWindow,
    /// Cached until the next tick.
    pub rewritten: Option<Rewritten>,
    pub dead_letters: DeadLetters,
    pub unpublished: Unpublished,
    /// False during shutdown, when acks can no longer arrive.
    pub accepts_acks: bool,
    hash_seed: HashSeed,
}

impl AckGroups {
    pub fn new(hash_seed: HashSeed) -> AckGroups {
        let state = hash_seed.table();
        AckGroups {
            groups: SlotMap::default(),
            names: SegmentedMap::new(state.clone()),
            tasks: SegmentedMap::new(state),
            timers: Timers::default(),
            dead_letters: DeadLetters::default(),
            unpublished: Unpublished::default(),
            accepts_acks: true,
            next: 1,
            bytes: 0,
            usage: Usage::default(),
            groups_bytes: 0,
            interest_bytes: 0,
            kept_for: BTreeMap::new(),
            in_flight: 0,
            in_backoff: BTreeSet::new(),
            deadlines: BTreeSet::new(),
            breakers: BTreeSet::new(),
            leaving: BTreeMap::new(),
            ready: Vec::new(),
            hands_over: false,
            ready_later: Vec::new(),
            outboxes_later: Vec::new(),
            served_last: Key::NOTHING,
            is_behind: false,
            unsettled: false,
            has_deferred: false,
            outbox_waits: OutboxWaits::default(),
            stranded: Stranded::default(),
            offers: Offers::default(),
            relocations: Relocations::default(),
            sharing: Sharing::default(),
            changed: BTreeSet::new(),
            changing: Vec::new(),
            seen: DedupWindow::new(hash_seed),
            rewritten: None,
            hash_seed,
        }
    }

    pub fn name_of(&self, group: Key) -> Option<&str> {
        self.groups.get(group).map(|group| &*group.name)
    }

    /// The count and bytes of stored dead letters.
    pub fn dead_letters_stored(&self) -> (u64, u64) {
        (self.dead_letters.count() as u64, self.dead_letters.bytes() as u64)
    }

    /// A new group must get a member or a message, or be forgotten.
    pub fn find_or_create(
        &mut self,
        account: AccountId,
        name: &str,
        options: &AckOptions,
        pattern: &str,
    ) -> Key {
        let name = (account, Box::from(name));
        let known = self.names.get(&name).copied();
        let key = known.unwrap_or_else(|| {
            let group = Group::new(account, &name.1, options.clone(), pattern, self.hash_seed);
            self.groups_bytes += group.own_bytes();
            let key = self.groups.insert(group);
            self.names.insert(name, key);
            key
        });
        debug_assert_eq!(self.groups.len(), self.names.len(), "the name index matches");
        key
    }

    /// Refuses a strategy that a member on this shard contradicts.
    pub fn check_member(&self, account: AccountId, name: &str, own: &AckOptions) -> Result<(), String> {
        let Some(&key) = self.names.get(&(account, name.into())) else { return Ok(()) };
        let group = &self.groups[key];
        let (found, wanted) = (&group.options.balance, &own.balance);
        if !group.shared_options.has_balance() || !own.states_balance() || found == wanted {
            return Ok(());
        }
        Err(format!(
            "group {:?} has balance={}, not balance={}: leave balance out until the members that state it \
             have left",
            base_name(name),
            found.name(),
            wanted.name()
        ))
    }

    /// Adds a member that has passed [`AckGroups::check_member`].
    pub fn join(
        &mut self,
        account: AccountId,
        name: &str,
        options: AckOptions,
        pattern: &str,
        (subscription, connection, native): (Key, ConnectionId, bool),
    ) -> Key {
        let key = self.find_or_create(account, name, &options, pattern);
        let group = &mut self.groups[key];
        group.reviews.slot_opened();
        self.change_members(key, connection, |group| {
            group.join((subscription, connection, native), pattern, options);
        });
        self.wake(key);
        key
    }

    /// The cost of joining or leaving a group, beyond that of the subscription.
    pub fn membership_steps(&self, key: Key) -> usize {
        let group = &self.groups[key];
        let of_group =
            group.members.shrink_steps() + if group.members.count() == 1 { GROUP_STEPS } else { 0 };
        match group.options.balance {
            crate::queue_groups::balance::Balance::Key(_) => of_group + RING_STEPS,
            _ => of_group,
        }
    }

    /// Removes a member. It may still acknowledge the messages that it holds.
    pub fn leave(&mut self, key: Key, subscription: Key) {
        let Some(member) = self.groups[key].members.of(subscription) else { return };
        let Some(left) = self.groups[key].members.get_mut(member) else { return };
        let connection = left.connection;
        if let breaker::State::Open(until) = left.breaker.state() {
            let known = self.breakers.remove(&(Nanos(until), key, member));
            debug_assert!(known, "the open breaker is indexed");
        }
        if !left.held.is_empty() {
            self.leaving.entry(connection).or_default().insert((key, member));
        }
        // Another subscription of the connection may take the refused message.
        self.ask_again(key, connection);
        self.change_members(key, connection, |group| group.leave(member));
        self.groups[key].reviews.slot_opened();
        self.search_stranded(key);
        self.wake(key);
        self.forget_if_over(key);
    }

    /// Redelivers up to `most` messages held by a closed connection. Returns their number.
    pub fn connection_gone(&mut self, connection: ConnectionId, most: usize, turn: &mut Turn<'_>) -> usize {
        let left = self.leaving.get(&connection).into_iter().flatten();
        let held = left.flat_map(|&(key, member)| self.groups[key].members.held_by(member));
        let held: Vec<TaskId> = held.take(most).collect();
        turn.charge(held.len() * RETAIN_STEPS);
        held.iter().for_each(|&id| self.fail(id, Failure::MemberGone, turn));
        debug_assert!(
            held.len() == most || !self.leaving.contains_key(&connection),
            "a departed member remains"
        );
        held.len()
    }

    /// Whether a connection holds messages of ended subscriptions.
    pub fn has_departed_members(&self, connection: ConnectionId) -> bool {
        self.leaving.contains_key(&connection)
    }

    /// Adds a message and returns its id, unless there is no room for it.
    pub fn add(&mut self, task: Task, bytes_max: usize) -> Option<TaskId> {
        let has_room = self.has_room_for(&task, bytes_max) && self.unpublished.leave_room(bytes_max);
        has_room.then(|| self.insert(task, bytes_max))
    }

    /// Adds a message for which the caller has found room.
    #[inline(always)]
    pub fn insert(&mut self, task: Task, bytes_max: usize) -> TaskId {
        debug_assert_eq!(task.state, State::Waiting, "the message is waiting");
        let (key, bytes) = (task.group, task.weight());
        let id = self.next;
        self.next += 1;
        self.bytes += bytes;
        debug_assert!(self.bytes <= bytes_max, "memory limit exceeded");
        let group = &mut self.groups[key];
        group.tasks += 1;
        group.reviews.has_arrivals = true;
        group.put(id, &task);
        let all = group.bytes + bytes;
        self.usage.resize(group, all);
        self.deadlines.extend(task.deadline.map(|deadline| (deadline, id)));
        self.wake(key);
        let other = self.tasks.insert(id, Box::new(task));
        debug_assert!(other.is_none(), "duplicate id");
        id
    }

    /// Records a delivery and starts its ack timer.
    pub fn record_delivery(&mut self, assignment: Assignment, now: Nanos) {
        let Some(task) = self.tasks.get_mut(&assignment.id) else { return };
        debug_assert_eq!(task.state, State::Waiting, "a message is given to one member at a time");
        debug_assert!(task.accepted <= now, "time went backwards");
        let timer = self.timers.start(Nanos(now.0 + assignment.wait_nanos), assignment.id);
        let Assignment { member, connection, .. } = assignment;
        task.state = State::InFlight { member, connection, timer: Some(timer) };
        if let Some(deadline) = task.deadline {
            self.deadlines.remove(&(deadline, assignment.id));
        }
        self.in_flight += 1;
        task.attempts = task.attempts.saturating_add(1);
        task.delivered = now;
        if !task.tried.contains(&assignment.connection) {
            task.tried.push(assignment.connection);
        }
    }

    /// Undoes an assignment that could not be delivered.
    pub fn undo_assignment(&mut self, assignment: Assignment) {
        let Some(task) = self.tasks.get(&assignment.id) else { return };
        debug_assert_eq!(task.state, State::Waiting, "the message is waiting");
        let group = &mut self.groups[task.group];
        let holds = group.members.holds(assignment.member, assignment.connection, assignment.id);
        debug_assert!(holds, "the member holds the message");
        group.put(assignment.id, task);
        group.members.release(assignment.member, assignment.id);
    }

    /// Undoes an assignment and blocks similar messages to the connection until its outbox drains or, if
    /// `later`, until the next tick.
    pub fn refused(&mut self, assignment: Assignment, (lane, bytes): (Lane, usize), later: bool) {
        let Some(task) = self.tasks.get(&assignment.id) else { return };
        let group = &mut self.groups[task.group];
        let before = group.members.refused_by(assignment.connection);
        let wait = match before {
            Some(refused) => refused.wait,
            None => self.outbox_waits.wait(assignment.connection, task.group),
        };
        if later {
            self.outbox_waits.ask_later(assignment.connection);
        }
        group.members.had_no_room(assignment.member, Refused { wait, lane, bytes });
        self.undo_assignment(assignment);
    }

    /// Clears a connection's refusal in a group. Returns whether there was one.
    pub fn ask_again(&mut self, key: Key, connection: ConnectionId) -> bool {
        let Some(group) = self.groups.get_mut(key) else { return false };
        let Some(refused) = group.members.ask_again(connection) else { return false };
        group.reviews.slot_opened();
        self.outbox_waits.end(connection, refused.wait);
        true
    }

    /// Records that space was freed in a connection's outbox.
    #[inline]
    pub fn on_outbox_space(&mut self, connection: ConnectionId) {
        if !self.outbox_waits.is_empty() {
            self.offer(connection);
        }
    }

    #[cold]
    fn offer(&mut self, connection: ConnectionId) {
        self.outbox_waits.left(connection);
        self.unsettled |= !self.outbox_waits.is_settled();
    }

    /// Starts the backoff of a message that was taken back.
    pub fn rest(&mut self, id: TaskId, until: Nanos) {
        let Some(task) = self.tasks.get_mut(&id) else { return };
        let key = task.group;
        task.state = State::Backoff(self.timers.start(until, id));
        self.in_backoff.insert((key, id));
        self.wake(key);
    }

    /// Returns a message to the backlog.
    fn wait(&mut self, id: TaskId) {
        let Some(task) = self.tasks.get_mut(&id) else { return };
        task.state = State::Waiting;
        let key = task.group;
        self.groups[key].put(id, task);
        self.deadlines.extend(task.deadline.map(|deadline| (deadline, id)));
        self.relocations.due.extend(task.relocation.map(|_| id));
        // Its eligible members may have left meanwhile.
        self.stranded.look_at(id);
        self.wake(key);
    }

    pub fn give_up(&mut self, id: TaskId, reason: DeadLetterReason, turn: &mut Turn<'_>) {
        if let Some(mut task) = self.finish(id) {
            if reason == DeadLetterReason::Unroutable {
                task.group = Key::NOTHING;
            }
            self.unpublished.expect(&task);
            turn.follow_ups.push(FollowUp::DeadLetter(reason, task));
        }
    }

    /// Removes a message in any state.
    pub fn finish(&mut self, id: TaskId) -> Option<Box<Task>> {
        self.detach(id);
        let task = self.tasks.remove(&id)?;
        assert!(task.weight() <= self.bytes, "accounting underflow");
        self.bytes -= task.weight();
        let group = &mut self.groups[task.group];
        assert!(group.tasks > 0 && task.weight() <= group.bytes, "accounting underflow");
        group.tasks -= 1;
        let left = group.bytes - task.weight();
        self.usage.resize(group, left);
        self.wake(task.group);
        self.forget_if_over(task.group);
        Some(task)
    }

    /// Detaches a message from its backlog, backoff or member. The caller sets the new state.
    pub fn detach(&mut self, id: TaskId) {
        let Some(task) = self.tasks.get(&id) else { return };
        let key = task.group;
        let group = &mut self.groups[key];
        match task.state {
            State::Waiting => {
                group.remove(id, task);
                if let Some(deadline) = task.deadline {
                    self.deadlines.remove(&(deadline, id));
                }
            }
            // The answer will find that the message is no longer on offer.
            State::Offered(_) => {}
            State::Backoff(timer) => {
                debug_assert!(self.timers.is_of(timer, id), "a timer belongs to its message");
                self.timers.stop(timer);
                self.in_backoff.remove(&(key, id));
            }
            State::InFlight { member, connection, timer } => {
                let holds = group.members.holds(member, connection, id);
                debug_assert!(holds, "the member holds the message");
                debug_assert!(
                    timer.is_none_or(|timer| self.timers.is_of(timer, id)),
                    "a timer belongs to its message"
                );
                timer.into_iter().for_each(|timer| self.timers.stop(timer));
                debug_assert!(self.in_flight > 0, "count underflow");
                self.in_flight -= 1;
                group.reviews.slot_opened();
                if group.members.release(member, id) {
                    self.forget_leaving(connection, (key, member));
                }
            }
        }
    }

    /// Removes a departed member after its last message.
    #[cold]
    fn forget_leaving(&mut self, connection: ConnectionId, member: (Key, Key)) {
        self.change_members(member.0, connection, |group| group.members.forget_settled(member.1, connection));
        let Some(members) = self.leaving.get_mut(&connection) else { return };
        members.remove(&member);
        if members.is_empty() {
            self.leaving.remove(&connection);
        }
    }

    /// Whether deliveries or hand-overs are due after this event.
    #[inline]
    pub fn is_unsettled(&self) -> bool {
        self.unsettled
    }

    pub fn group_of(&self, key: Key) -> Option<(AccountId, &str)> {
        self.groups.get(key).map(|group| (group.account, &*group.name))
    }

    /// Records and reports a circuit breaker change.
    fn breaker_changed(&mut self, group: Key, key: Key, turn: &mut Turn<'_>) {
        let Some(member) = self.groups[group].members.get_mut(key) else { return };
        if let breaker::State::Open(until) = member.breaker.state() {
            self.breakers.insert((Nanos(until), group, key));
        }
        let (connection, pattern) = (member.connection, member.pattern.clone());
        let change = BreakerChange { group, connection, pattern, state: member.breaker.state().name() };
        turn.follow_ups.push(FollowUp::Breaker(change));
        self.groups[group].reviews.slot_opened();
        self.wake(group);
    }

    /// Schedules a group to be served after this event.
    fn wake(&mut self, group: Key) {
        self.ready.push(group);
        self.unsettled = true;
    }

    /// Removes a group that has neither members nor messages.
    fn forget_if_over(&mut self, key: Key) {
        let Some(group) = self.groups.get(key) else { return };
        if group.members.is_empty() && group.tasks == 0 {
            let Some(group) = self.groups.remove(key) else { return };
            self.groups_bytes -= group.own_bytes();
            assert_eq!((group.bytes, group.waiting(), group.in_flight()), (0, 0, 0), "the group is empty");
            let named = self.names.remove(&(group.account, group.name));
            debug_assert_eq!(named, Some(key), "the name index matches");
            self.offers.forget(key);
            self.relocations.failing.remove(&key);
        }
    }

    /// The numbers of retained and in-flight messages.
    pub fn counts(&self) -> (u64, u64) {
        (self.tasks.len() as u64, self.in_flight as u64)
    }

    /// Memory of retained messages and unpublished dead letters.
    pub fn bytes(&self) -> usize {
        self.bytes + self.unpublished.bytes()
    }

    /// [`AckGroups::bytes`] plus the group overhead and the dead letters that share its limit.
    pub fn bounded_bytes(&self) -> usize {
        self.bytes() + self.usage.bounded_overhead_bytes() + self.dead_letters.confirmed_bytes()
    }

    /// Memory of dead letters, message ids and records of moved messages.
    pub fn other_bytes(&self) -> usize {
        self.dead_letters.bytes() + self.seen.bytes() + self.relocations.bytes()
    }
}

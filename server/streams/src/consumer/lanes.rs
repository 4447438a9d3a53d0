//! Priority lanes: orders a durable group's waiting messages by priority and deadline. An ordered consumer
//! uses only the normal lane, for the first message of each key.

use std::collections::{BTreeSet, VecDeque};
use std::task::{Poll, ready};

use jiff::Timestamp;
use ringbolt_protocol::command::Priority;
use ringbolt_protocol::headers::ServerHeaders;

use super::job_headers::{JobHeaders, NO_TENANT, Tenant};
use super::key_order::KeyOrder;
use super::progress::{DEFERRED, Next, Progress};
use super::rotation::Rotation;
use super::task_lanes::{Aside, TaskLanes};
use crate::base::budget::Budget;
use crate::base::jumps::Jumps;
use crate::base::task_protocol::NAMED_DEADLINE;
use crate::config::group_options::OrderedBy;
use crate::context::turn::Turn;
use crate::index::messages::{Messages, ReadError};
use crate::index::page::HAS_HEADERS;
use crate::index::sequences::Sequences;

/// The prefix of the deliver subjects of durable groups.
pub const GROUPS: &str = "$GROUP.";

/// The priority of each lane.
const PRIORITIES: [Priority; 5] =
    [Priority::Critical, Priority::High, Priority::Normal, Priority::Low, Priority::Background];
/// Normal priority and no deadline.
pub const DEFAULT_URGENCY: Urgency = Urgency { lane: 2, deadline: None };
/// Entries of settled messages stay in the lanes and are skipped. The lanes are rebuilt when these stale
/// entries outnumber the open messages by this many.
const STALE_MAX: usize = 1024;
/// The memory of one entry in a set of deadlines.
const DEADLINE_BYTES: usize = 40;
/// The credit that one delivery costs.
const WHOLE_SHARE: u32 = 1000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Urgency {
    /// An index into [`PRIORITIES`].
    pub lane: usize,
    /// Unix time in nanoseconds.
    pub deadline: Option<u64>,
}

/// The parked messages of one priority.
#[derive(Debug, Default)]
pub struct Lane {
    /// The deadlines and sequences of the messages that have a deadline. These are delivered first.
    pub by_deadline: BTreeSet<(u64, u64)>,
    without_deadline: Sequences,
    /// Tasks start in this order instead, and are in `by_deadline` only to expire.
    pub rotation: Option<Box<Rotation>>,
}

#[derive(Debug, Default)]
pub struct Lanes {
    pub parked: [Lane; 5],
    /// The deadlines and sequences of delivered messages.
    pub in_flight: BTreeSet<(u64, u64)>,
    /// The credit that each non-empty lane has earned towards its minimum share, in thousandths of a
    /// delivery.
    credits: [u32; 5],
    /// Open messages from this sequence on are not indexed yet.
    indexed: u64,
    /// The sequence at which the scan of the backlog continues.
    pub scanned: u64,
    /// The message up to which the backlog is being parked.
    pub found: Option<(u64, Urgency)>,
    /// The last result of [`Lanes::choose`], until that message is delivered.
    chosen: Option<Choice>,
    /// The monotonic time at which the next deadline passes.
    pub due: Option<u64>,
    /// Priorities and deadlines apply, as they do in a durable group.
    pub has_urgency: bool,
    /// Set if only one message per key may be in flight.
    pub order: Option<KeyOrder>,
    /// Pending messages whose latest delivery is counted, but has reached no receiver.
    pub unsent: Sequences,
    /// The ordered deliveries that wait for their commit or for a receiver, oldest first.
    pub staged: VecDeque<u64>,
    /// A purge has settled the messages below this sequence.
    pub purged_below: u64,
    /// Jobs may have gone to the deliver subject, so that their members' shards do not know them.
    pub has_pushed: bool,
    /// Set in the queue of a capability.
    pub tasks: Option<Box<TaskLanes>>,
    /// The jumps of the clock that the deadlines of its tasks include.
    pub jumps: Option<Box<Jumps>>,
}

#[derive(Clone, Copy, Debug)]
struct Choice {
    sequence: u64,
    urgency: Urgency,
    /// The credits of the lanes after the delivery.
    credits: [u32; 5],
}

/// Returns Unix time in nanoseconds. A time without an offset is UTC, as elsewhere in the server.
pub fn parse_deadline(text: &[u8]) -> Option<u64> {
    let text = str::from_utf8(text).ok()?;
    let time: Timestamp = text.parse().or_else(|_| format!("{text}Z").parse()).ok()?;
    time.as_nanosecond().try_into().ok()
}

/// A message's header block, which may be empty. `Pending` while the message is read from disk.
pub fn headers_of<'a>(sequence: u64, messages: &'a mut Messages, budget: &mut Budget) -> Poll<&'a [u8]> {
    budget.charge(2);
    if ready!(messages.get(sequence)).is_none_or(|entry| entry.flags & HAS_HEADERS == 0) {
        return Poll::Ready(&[]);
    }
    let block = match messages.read(sequence, true) {
        Ok(message) => message.parts().0,
        Err(ReadError::Cold) => return Poll::Pending,
        Err(_) => return Poll::Ready(&[]),
    };
    budget.charge(2 + block.len() / 32);
    Poll::Ready(block)
}

/// Reads a message's priority and deadline from its headers. `Pending` while the message is read from disk.
pub fn urgency_of(sequence: u64, messages: &mut Messages, budget: &mut Budget) -> Poll<Urgency> {
    headers_of(sequence, messages, budget).map(urgency_in)
}

fn urgency_in(block: &[u8]) -> Urgency {
    if block.is_empty() {
        return DEFAULT_URGENCY;
    }
    let headers = ServerHeaders::read(block);
    let lane = PRIORITIES
        .iter()
        .position(|&priority| priority == headers.flags.priority())
        .unwrap_or(DEFAULT_URGENCY.lane);
    Urgency { lane, deadline: headers.deadline.and_then(parse_deadline) }
}

impl Lane {
    fn new(is_for_tasks: bool) -> Lane {
        Lane { rotation: is_for_tasks.then(Box::default), ..Lane::default() }
    }

    /// The sequence and deadline of the lane's next message. That of a rotation may have expired at `unix`.
    fn first(&self, unix: u64) -> Option<(u64, Option<u64>)> {
        let without_deadline = || Some((self.without_deadline.at_least(0)?, None));
        if let Some(rotation) = &self.rotation {
            return rotation.first();
        }
        let first = self.by_deadline.range((unix + 1, 0)..).next();
        first.map(|&(deadline, sequence)| (sequence, Some(deadline))).or_else(without_deadline)
    }

    fn count(&self) -> usize {
        self.rotation.as_deref().map_or(self.by_deadline.len(), Rotation::count)
            + self.without_deadline.count() as usize
    }

    fn bytes(&self) -> usize {
        let rotation = self.rotation.as_deref().map_or(0, Rotation::bytes);
        self.by_deadline.len() * DEADLINE_BYTES + self.without_deadline.heap_bytes() + rotation
    }

    fn remove(&mut self, sequence: u64, deadline: Option<u64>, has_started: bool) {
        if let Some(rotation) = &mut self.rotation {
            rotation.remove(sequence, has_started);
        }
        match deadline {
            Some(deadline) => self.by_deadline.remove(&(deadline, sequence)),
            None => self.without_deadline.remove(sequence),
        };
    }
}

impl Lanes {
    pub fn new(has_urgency: bool, is_for_tasks: bool, ordered_by: Option<OrderedBy>) -> Lanes {
        let parked = std::array::from_fn(|_| Lane::new(is_for_tasks));
        let tasks = is_for_tasks.then(Box::default);
        Lanes { parked, tasks, has_urgency, order: ordered_by.map(KeyOrder::new), ..Lanes::default() }
    }

    /// Takes over the state that cannot be rebuilt from the open messages.
    pub fn succeeding(self: Box<Lanes>, before: Lanes) -> Box<Lanes> {
        let Lanes { unsent, staged, purged_below, has_pushed, tasks, .. } = before;
        let tasks = self.tasks.map(|new| tasks.unwrap_or(new));
        let mut lanes = Box::new(Lanes { unsent, staged, purged_below, has_pushed, tasks, ..*self });
        lanes.clear();
        lanes
    }

    /// Empties the lanes, so that they are rebuilt.
    pub fn clear(&mut self) {
        self.parked = std::array::from_fn(|_| Lane::new(self.tasks.is_some()));
        self.in_flight = BTreeSet::new();
        self.indexed = 0;
        if let Some(order) = &mut self.order {
            order.clear();
        }
        if let Some(tasks) = &mut self.tasks {
            tasks.aside = Aside::default();
        }
    }

    /// Puts a parked message or a deferred retry into its lane.
    pub fn enter(&mut self, sequence: u64, urgency: Urgency, is_retry: bool) {
        let lane = &mut self.parked[urgency.lane];
        // That of a retry is in `in_flight`.
        let deadline = urgency.deadline.filter(|_| !is_retry);
        lane.by_deadline.extend(deadline.map(|deadline| (deadline, sequence)));
        if let Some((rotation, tasks)) = lane.rotation.as_mut().zip(self.tasks.as_ref()) {
            rotation.insert(tasks.traits(sequence), sequence, deadline, is_retry);
        } else if deadline.is_none() {
            lane.without_deadline.insert(sequence);
        }
    }

    /// Like [`urgency_of`], with the deadline that a task has after the jumps of the clock.
    pub fn urgency(&self, sequence: u64, messages: &mut Messages, budget: &mut Budget) -> Poll<Urgency> {
        let block = if self.has_urgency { ready!(headers_of(sequence, messages, budget)) } else { &[] };
        Poll::Ready(self.urgency_in(sequence, block))
    }

    pub fn urgency_in(&self, sequence: u64, block: &[u8]) -> Urgency {
        let urgency = urgency_in(block);
        let Some(jumps) = &self.jumps else { return urgency };
        let named = ringbolt_protocol::headers::find(block, NAMED_DEADLINE).and_then(parse_deadline);
        Urgency { deadline: urgency.deadline.map(|end| jumps.job_deadline(sequence, end, named)), ..urgency }
    }

    /// Has the queue of a capability rebuilt if the clock has jumped, because that moves its deadlines.
    pub fn follow_jumps(&mut self, jumps: Option<&Jumps>) {
        if self.tasks.is_some() && jumps != self.jumps.as_deref() {
            self.jumps = jumps.copied().map(Box::new);
            self.clear();
        }
    }

    pub fn is_indexed(&self) -> bool {
        self.indexed == u64::MAX
    }

    /// Whether a deliverable or pending message holds a key. Any may while the index is being built.
    pub fn has_key(&self, sequence: u64) -> bool {
        self.order.as_ref().is_some_and(|order| !self.is_indexed() || order.heads.contains_key(&sequence))
    }

    /// The urgency of the message that [`Lanes::choose`] has just returned.
    pub fn urgency_of_choice(&self, sequence: u64) -> Urgency {
        let chosen = self.chosen.filter(|chosen| chosen.sequence == sequence);
        chosen.map_or(DEFAULT_URGENCY, |chosen| chosen.urgency)
    }

    /// Indexes an open message. A parked message enters its lane, unless it must wait for its key.
    pub fn admit(
        &mut self,
        sequence: u64,
        pending: Option<Next>,
        messages: &mut Messages,
        budget: &mut Budget,
    ) -> Poll<()> {
        let block = if self.has_urgency { ready!(headers_of(sequence, messages, budget)) } else { &[] };
        let urgency = self.urgency_in(sequence, block);
        let job = self.tasks.as_ref().map(|_| JobHeaders::read(block));
        let mut key = match &mut self.order {
            Some(order) => ready!(order.key_of(sequence, messages, budget)),
            None => None,
        };
        if let Some((tasks, job)) = self.tasks.as_mut().zip(job) {
            key = tasks.admit(sequence, &job, key);
        }
        let is_head = self.order.as_mut().is_none_or(|order| order.push(sequence, key));
        let expiry = urgency.deadline.map(|deadline| (deadline, sequence));
        if let Some(next) = pending {
            self.in_flight.extend(expiry);
            if next == DEFERRED {
                self.enter(sequence, urgency, true);
            }
        } else if is_head {
            self.enter(sequence, urgency, false);
        } else if self.tasks.is_some() {
            // A suspended task can keep the key for weeks, so the job must expire where it is.
            self.parked[urgency.lane].by_deadline.extend(expiry);
        }
        Poll::Ready(())
    }

    /// Moves the next message of each freed key into its lane.
    pub fn promote(&mut self, progress: &Progress, messages: &mut Messages, budget: &mut Budget) -> Poll<()> {
        while let Some(order) = &mut self.order
            && let Some(sequence) = ready!(order.successor(budget))
        {
            if progress.exhausted.contains(sequence) {
                let urgency = ready!(self.urgency(sequence, messages, budget));
                self.enter(sequence, urgency, false);
            }
            if let Some(order) = &mut self.order {
                order.advance(sequence, progress.is_open(sequence));
            }
        }
        Poll::Ready(())
    }

    pub fn bytes(&self) -> usize {
        let parked: usize = self.parked.iter().map(Lane::bytes).sum();
        let keys = self.order.as_ref().map_or(0, KeyOrder::bytes);
        let unsent = self.unsent.heap_bytes() + self.staged.len() * size_of::<u64>();
        let tasks = self.tasks.as_deref().map_or(0, TaskLanes::bytes);
        size_of::<Lanes>() + self.in_flight.len() * DEADLINE_BYTES + parked + keys + unsent + tasks
    }

    /// Returns the next message to deliver: from a lane that has earned its minimum share, or else from the
    /// highest lane. `unparked` is the first message of the backlog, which belongs to the normal lane.
    #[inline(never)]
    pub fn choose(
        &mut self,
        unparked: Option<u64>,
        progress: &Progress,
        turn: &mut Turn<'_>,
    ) -> Poll<Option<u64>> {
        if progress.exhausted.count() == 0 && (self.tasks.is_none() || self.deferred() == 0) {
            return Poll::Ready(unparked);
        }
        let unix = turn.expiry_time();
        ready!(self.skip_unstartable(progress, unix, &mut turn.budget));
        let is_live = |&(sequence, deadline): &(u64, Option<u64>)| {
            deadline.is_none_or(|deadline| deadline > unix)
                || self.tasks.as_ref().is_some_and(|tasks| tasks.may_outlast_deadline(sequence))
        };
        let mut heads = self.parked.each_ref().map(|lane| lane.first(unix).filter(is_live));
        heads[DEFAULT_URGENCY.lane] =
            heads[DEFAULT_URGENCY.lane].or(unparked.map(|sequence| (sequence, None)));
        let mut waiting = heads.iter().enumerate().filter_map(|(lane, head)| Some((lane, (*head)?)));
        let overdue = waiting.clone().find(|&(lane, _)| self.credits[lane] >= WHOLE_SHARE);
        let shares = turn.host.lane_shares();
        self.chosen = overdue.or(waiting.next()).map(|(lane, (sequence, deadline))| {
            let credits = std::array::from_fn(|index| {
                let kept = self.credits[index].saturating_sub(if index == lane { WHOLE_SHARE } else { 0 });
                heads[index].map_or(0, |_| kept + u32::from(shares[index]))
            });
            Choice { sequence, urgency: Urgency { lane, deadline }, credits }
        });
        Poll::Ready(self.chosen.map(|chosen| chosen.sequence))
    }

    /// Drops the settled messages at the head of each lane, and sets the expired jobs of tasks aside.
    fn skip_unstartable(&mut self, progress: &Progress, unix: u64, budget: &mut Budget) -> Poll<()> {
        for (index, lane) in self.parked.iter_mut().enumerate() {
            while let Some((sequence, deadline)) = lane.first(unix) {
                if !progress.is_in_lanes(sequence) {
                    lane.remove(sequence, deadline, false);
                } else if let Some(deadline) = deadline.filter(|&deadline| deadline <= unix)
                    && let Some((rotation, tasks)) = lane.rotation.as_mut().zip(self.tasks.as_mut())
                    && progress.exhausted.contains(sequence)
                    && !tasks.may_outlast_deadline(sequence)
                {
                    rotation.remove(sequence, false);
                    tasks.aside.expired.insert(sequence, (index, deadline));
                    tasks.aside.expired_until = tasks.aside.expired_until.max(deadline);
                } else {
                    break;
                }
                ready!(budget.take(2));
            }
        }
        Poll::Ready(())
    }

    /// Takes the chosen message out of its lane, once it is delivered.
    #[inline(never)]
    pub fn delivered(&mut self, sequence: u64) {
        if let Some(Choice { urgency, credits, .. }) =
            self.chosen.take().filter(|chosen| chosen.sequence == sequence)
        {
            self.parked[urgency.lane].remove(sequence, urgency.deadline, true);
            if let Some(deadline) = urgency.deadline {
                self.in_flight.insert((deadline, sequence));
            }
            self.credits = credits;
        }
    }

    /// Builds the lanes from the open messages, after a restart or when too many entries are stale.
    pub fn index(&mut self, progress: &Progress, messages: &mut Messages, budget: &mut Budget) -> Poll<()> {
        // Dropping these entries alone spares a long queue the reading of all its messages.
        if self.in_flight.len() > 2 * progress.pending.len() + STALE_MAX / 2 {
            budget.charge(self.in_flight.len());
            self.in_flight.retain(|&(_, sequence)| progress.is_open(sequence));
        }
        let open = progress.pending.len() + progress.exhausted.count() as usize;
        let queued = self.order.as_ref().map_or(0, |order| order.queued);
        let aside = self.tasks.as_ref().map_or(0, |tasks| tasks.aside.count());
        let entries = self.parked.iter().map(Lane::count).sum::<usize>() + queued + aside;
        let deadlines = self.parked.iter().map(|lane| lane.by_deadline.len()).sum();
        let deferred = if self.tasks.is_some() { self.deferred().min(progress.pending.len()) } else { 0 };
        if entries.max(deadlines) + self.in_flight.len() > 2 * open + deferred + STALE_MAX {
            self.clear();
        }
        while self.indexed < u64::MAX {
            let pending = progress.pending.iter_from(self.indexed).next().map(|(sequence, _)| sequence);
            let next = pending.into_iter().chain(progress.exhausted.at_least(self.indexed)).min();
            let Some(sequence) = next else { break };
            ready!(budget.take(2));
            let timer = progress.pending.get(&sequence).map(|pending| pending.next);
            ready!(self.admit(sequence, timer, messages, budget));
            self.indexed = sequence + 1;
        }
        self.indexed = u64::MAX;
        Poll::Ready(())
    }

    /// Returns to the rotations the jobs and the tenants that may no longer have to wait.
    pub fn readmit(&mut self, progress: &Progress, unix: u64, budget: &mut Budget) -> Poll<()> {
        while let Some(TaskLanes { aside, .. }) = self.tasks.as_deref_mut() {
            let job = if let Some(key) = aside.freed_keys.pop() {
                aside.for_key.remove(&key)
            } else if let Some(job) = aside.spared.pop() {
                Some(job)
            } else if aside.expired_until > unix {
                let job = aside.expired.pop_first();
                aside.expired_until = if job.is_some() { aside.expired_until } else { 0 };
                job.map(|(sequence, (lane, deadline))| (sequence, lane, Some(deadline)))
            } else if aside.frees_all_keys {
                aside.frees_all_keys = aside.for_key.len() > 1;
                aside.for_key.pop_first().map(|(_, job)| job)
            } else if aside.unblocks_all {
                let tenant =
                    self.parked.iter().find_map(|lane| lane.rotation.as_ref()?.blocked.first().copied());
                aside.unblocks_all = tenant.is_some();
                self.unblock(tenant.unwrap_or(NO_TENANT));
                None
            } else {
                break;
            };
            if let Some((sequence, lane, deadline)) =
                job.filter(|&(sequence, ..)| progress.is_in_lanes(sequence))
            {
                self.enter(sequence, Urgency { lane, deadline }, progress.is_deferred(sequence));
            }
            ready!(budget.take(4));
        }
        Poll::Ready(())
    }

    pub fn unblock(&mut self, tenant: Tenant) {
        for rotation in self.parked.iter_mut().flat_map(|lane| &mut lane.rotation) {
            rotation.unblock(tenant);
        }
    }

    pub fn has_blocked_tenants(&self) -> bool {
        self.parked.iter().flat_map(|lane| &lane.rotation).any(|rotation| !rotation.blocked.is_empty())
    }

    /// The retries that wait behind all other jobs.
    pub fn unwanted_retries(&self) -> usize {
        self.parked.iter().flat_map(|lane| &lane.rotation).map(|rotation| rotation.unwanted_retries).sum()
    }

    /// The retries that wait for their turn.
    pub fn deferred(&self) -> usize {
        self.parked.iter().flat_map(|lane| &lane.rotation).map(|rotation| rotation.retries).sum()
    }
}

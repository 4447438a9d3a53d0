//! Token buckets for this shard's leases of shared rate limits, and the clients that wait for them.

use crate::base::ids::{ConnectionId, Nanos};
use crate::control::ControlEvent;
use crate::control::shared_rate_limiter::{Budget, Lease, LeaseRequest};
use crate::delivery::Delivery;
use crate::event::turn::Turn;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

/// One lease per shard adds up to this fraction of a burst.
pub const LEASES_PER_BURST: u64 = 32;
/// Clients resumed per turn, and buckets swept per tick.
const AT_ONCE: usize = 256;

#[derive(Debug)]
pub struct Bucket {
    pub budget: Budget,
    lease_nanos: i64,
    /// Always below two leases, and negative by at most one operation.
    credit_nanos: i64,
    next: Next,
    used_at: Nanos,
    /// One client resumes per turn. If it runs out of credit again, it goes to the back.
    waiting: VecDeque<ConnectionId>,
}

/// The next lease of a bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Next {
    Unasked,
    Asked,
    Promised { from: Nanos, nanos: i64 },
}

impl Bucket {
    pub fn has_credit(&mut self, turn: &mut Turn<'_>) -> bool {
        self.refill(self.lease_nanos, turn);
        self.credit_nanos > 0
    }

    pub fn credit_nanos(&self) -> u64 {
        self.credit_nanos.max(0) as u64
    }

    /// Whether a lease request is outstanding.
    pub fn has_asked(&self) -> bool {
        self.next == Next::Asked
    }

    pub fn pay(&mut self, nanos: u64, turn: &mut Turn<'_>) {
        debug_assert!(self.credit_nanos > 0, "the bucket has no credit");
        (self.credit_nanos, self.used_at) = (self.credit_nanos - nanos as i64, turn.now);
        self.refill(self.lease_nanos, turn);
    }

    /// Adds a lease that has become usable, and requests another if the credit is below `least`.
    fn refill(&mut self, least: i64, turn: &mut Turn<'_>) {
        if let Next::Promised { from, nanos } = self.next
            && from <= turn.now
        {
            (self.credit_nanos, self.next) = (self.credit_nanos + nanos, Next::Unasked);
            debug_assert!(self.credit_nanos < 2 * self.lease_nanos, "too much credit");
        }
        if self.next == Next::Unasked && self.credit_nanos < least {
            self.next = Next::Asked;
            let nanos = (self.lease_nanos - self.credit_nanos.min(0)) as u64;
            turn.effects
                .notices
                .push(ControlEvent::Want(LeaseRequest { budget: self.budget.clone(), nanos }));
        }
    }

    /// When the next waiting client can resume, if known.
    fn due(&self, now: Nanos) -> Option<(Nanos, Alarm)> {
        let at = match self.next {
            _ if self.waiting.is_empty() => return None,
            _ if self.credit_nanos > 0 => now,
            Next::Promised { from, .. } => from,
            Next::Unasked | Next::Asked => return None,
        };
        Some((at, Alarm::Bucket(self.budget.clone())))
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Alarm {
    Client(ConnectionId),
    Bucket(Budget),
}

#[derive(Default, Debug)]
pub struct Buckets {
    all: BTreeMap<Budget, Rc<RefCell<Bucket>>>,
    /// The same budgets, in sweep order.
    round: VecDeque<Budget>,
    alarms: BTreeSet<(Nanos, Alarm)>,
    /// Clients paused by a rate limit. One that resumes too early is paused again.
    held: BTreeSet<ConnectionId>,
}

impl Buckets {
    pub fn of(&mut self, budget: Budget, shards: usize) -> Rc<RefCell<Bucket>> {
        debug_assert!(budget.per_second > 0, "an unlimited rate needs no bucket");
        Rc::clone(self.all.entry(budget.clone()).or_insert_with(|| {
            self.round.push_back(budget.clone());
            let lease_nanos = (budget.burst_nanos / LEASES_PER_BURST / shards as u64).max(1) as i64;
            let (next, used_at, waiting) = (Next::Unasked, Nanos(0), VecDeque::new());
            Rc::new(RefCell::new(Bucket { budget, lease_nanos, credit_nanos: 0, next, used_at, waiting }))
        }))
    }

    pub fn leased(&mut self, lease: &Lease, now: Nanos) {
        let mut bucket = self.all[&lease.of.budget].borrow_mut();
        assert!(bucket.has_asked(), "unrequested lease");
        let from = Nanos(now.0.saturating_add(lease.delay_nanos));
        bucket.next = Next::Promised { from, nanos: lease.of.nanos as i64 };
        self.alarms.extend(bucket.due(now));
    }

    /// Pauses a client until a fixed time.
    pub fn wait_until(
        &mut self,
        id: ConnectionId,
        until: Nanos,
        delivery: &mut Delivery,
        turn: &mut Turn<'_>,
    ) {
        debug_assert!(until > turn.now, "the pause must end in the future");
        self.alarms.insert((until, Alarm::Client(id)));
        self.hold(id, delivery, turn);
    }

    /// Pauses a client until the bucket has credit for it.
    pub fn wait_for(
        &mut self,
        id: ConnectionId,
        bucket: &mut Bucket,
        delivery: &mut Delivery,
        turn: &mut Turn<'_>,
    ) {
        debug_assert_ne!(bucket.next, Next::Unasked, "a lease is pending");
        bucket.waiting.push_back(id);
        self.alarms.extend(bucket.due(turn.now));
        self.hold(id, delivery, turn);
    }

    fn hold(&mut self, id: ConnectionId, delivery: &mut Delivery, turn: &mut Turn<'_>) {
        if self.held.insert(id) {
            delivery.pause(id, turn);
        }
        turn.end();
    }

    pub fn resume(&mut self, id: ConnectionId, delivery: &mut Delivery, turn: &mut Turn<'_>) {
        if self.held.remove(&id) {
            delivery.resume(id, turn);
        }
    }

    #[inline]
    pub fn due(&self) -> Option<Nanos> {
        self.alarms.first().map(|&(at, _)| at)
    }

    /// Resumes the clients whose wait has ended.
    pub fn wake(&mut self, delivery: &mut Delivery, turn: &mut Turn<'_>) {
        let mut woken = BTreeSet::new();
        while woken.len() < AT_ONCE && self.due().is_some_and(|due| due <= turn.now) {
            woken.extend(self.alarms.pop_first().map(|(_, alarm)| alarm));
        }
        for alarm in woken {
            let next = match alarm {
                Alarm::Client(id) => Some(id),
                Alarm::Bucket(budget) => self.next_at(&budget, turn),
            };
            next.into_iter().for_each(|id| self.resume(id, delivery, turn));
        }
    }

    fn next_at(&mut self, budget: &Budget, turn: &mut Turn<'_>) -> Option<ConnectionId> {
        let mut bucket = self.all.get(budget)?.borrow_mut();
        let next = if bucket.has_credit(turn) { bucket.waiting.pop_front() } else { None };
        self.alarms.extend(bucket.due(turn.now));
        next
    }

    /// Removes some unused buckets. They linger so that short connections do not each waste a lease, and stay
    /// while in debt so that reconnecting does not clear it.
    pub fn sweep(&mut self, turn: &mut Turn<'_>) {
        for _ in 0..self.round.len().min(AT_ONCE.max(self.round.len() / 64)) {
            let budget = self.round.pop_front().expect("the queue is not empty");
            let shared = &self.all[&budget];
            let is_over = Rc::strong_count(shared) == 1 && {
                let mut bucket = shared.borrow_mut();
                bucket.refill(0, turn);
                bucket.next == Next::Unasked && turn.now.since(bucket.used_at) > budget.burst_nanos
            };
            if is_over {
                self.all.remove(&budget);
            } else {
                self.round.push_back(budget);
            }
        }
        debug_assert_eq!(self.all.len(), self.round.len(), "every budget is swept");
    }
}

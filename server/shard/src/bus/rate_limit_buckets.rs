//! What a shard has leased of shared rates, and the clients that wait for a rate.

use crate::base::ids::{ConnectionId, Nanos};
use crate::control::ControlEvent;
use crate::control::shared_rate_limiter::{Budget, Lease, LeaseRequest};
use crate::delivery::Delivery;
use crate::event::turn::Turn;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

/// One lease of each shard together is this part of a burst.
pub const LEASES_A_BURST: u64 = 32;
/// Clients that are let go in a turn, and buckets that are looked at with a tick.
const AT_ONCE: usize = 256;

#[derive(Debug)]
pub struct Bucket {
    pub budget: Budget,
    lease_nanos: i64,
    /// Less than two leases; below nothing by one operation at most.
    credit_nanos: i64,
    next: Next,
    used_at: Nanos,
    /// They are let go one a turn, and who lacks credit again is the last.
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

    /// Whether it is yet to hear if the rate has room.
    pub fn has_asked(&self) -> bool {
        self.next == Next::Asked
    }

    pub fn pay(&mut self, nanos: u64, turn: &mut Turn<'_>) {
        debug_assert!(self.credit_nanos > 0, "nothing is begun on debt");
        (self.credit_nanos, self.used_at) = (self.credit_nanos - nanos as i64, turn.now);
        self.refill(self.lease_nanos, turn);
    }

    /// Takes a lease whose time has come, and asks for another if it has less than `least`.
    fn refill(&mut self, least: i64, turn: &mut Turn<'_>) {
        if let Next::Promised { from, nanos } = self.next
            && from <= turn.now
        {
            (self.credit_nanos, self.next) = (self.credit_nanos + nanos, Next::Unasked);
            debug_assert!(self.credit_nanos < 2 * self.lease_nanos, "no shard hoards");
        }
        if self.next == Next::Unasked && self.credit_nanos < least {
            self.next = Next::Asked;
            let nanos = (self.lease_nanos - self.credit_nanos.min(0)) as u64;
            turn.effects
                .notices
                .push(ControlEvent::Want(LeaseRequest { budget: self.budget.clone(), nanos }));
        }
    }

    /// When somebody who waits is to be let go, if that is known.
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
    /// The same, looked at in turn to be forgotten.
    round: VecDeque<Budget>,
    alarms: BTreeSet<(Nanos, Alarm)>,
    /// Clients that are held back for a rate. One that is let go early finds that out, and waits again.
    held: BTreeSet<ConnectionId>,
}

impl Buckets {
    pub fn of(&mut self, budget: Budget, shards: usize) -> Rc<RefCell<Bucket>> {
        debug_assert!(budget.per_second > 0, "no limit needs no bucket");
        Rc::clone(self.all.entry(budget.clone()).or_insert_with(|| {
            self.round.push_back(budget.clone());
            let lease_nanos = (budget.burst_nanos / LEASES_A_BURST / shards as u64).max(1) as i64;
            let (next, used_at, waiting) = (Next::Unasked, Nanos(0), VecDeque::new());
            Rc::new(RefCell::new(Bucket { budget, lease_nanos, credit_nanos: 0, next, used_at, waiting }))
        }))
    }

    pub fn leased(&mut self, lease: &Lease, now: Nanos) {
        let mut bucket = self.all[&lease.of.budget].borrow_mut();
        assert!(bucket.has_asked(), "a lease answers a want");
        let from = Nanos(now.0.saturating_add(lease.delay_nanos));
        bucket.next = Next::Promised { from, nanos: lease.of.nanos as i64 };
        self.alarms.extend(bucket.due(now));
    }

    /// Holds a client back until then.
    pub fn wait_until(
        &mut self,
        id: ConnectionId,
        until: Nanos,
        delivery: &mut Delivery,
        turn: &mut Turn<'_>,
    ) {
        debug_assert!(until > turn.now, "it is not heard again at once");
        self.alarms.insert((until, Alarm::Client(id)));
        self.hold(id, delivery, turn);
    }

    /// Likewise, until it is its turn at a bucket.
    pub fn wait_for(
        &mut self,
        id: ConnectionId,
        bucket: &mut Bucket,
        delivery: &mut Delivery,
        turn: &mut Turn<'_>,
    ) {
        debug_assert_ne!(bucket.next, Next::Unasked, "more will come");
        bucket.waiting.push_back(id);
        self.alarms.extend(bucket.due(turn.now));
        self.hold(id, delivery, turn);
    }

    fn hold(&mut self, id: ConnectionId, delivery: &mut Delivery, turn: &mut Turn<'_>) {
        if self.held.insert(id) {
            delivery.hold_back(id, turn);
        }
        turn.end();
    }

    pub fn let_go(&mut self, id: ConnectionId, delivery: &mut Delivery, turn: &mut Turn<'_>) {
        if self.held.remove(&id) {
            delivery.let_go(id, turn);
        }
    }

    #[inline]
    pub fn due(&self) -> Option<Nanos> {
        self.alarms.first().map(|&(at, _)| at)
    }

    /// Lets those go whose time has come.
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
            next.into_iter().for_each(|id| self.let_go(id, delivery, turn));
        }
    }

    fn next_at(&mut self, budget: &Budget, turn: &mut Turn<'_>) -> Option<ConnectionId> {
        let mut bucket = self.all.get(budget)?.borrow_mut();
        let next = if bucket.has_credit(turn) { bucket.waiting.pop_front() } else { None };
        self.alarms.extend(bucket.due(turn.now));
        next
    }

    /// Forgets some that no client has. Not at once, or each short connection would waste a lease; and not
    /// with a debt, or to connect anew would wipe it.
    pub fn sweep(&mut self, turn: &mut Turn<'_>) {
        for _ in 0..self.round.len().min(AT_ONCE.max(self.round.len() / 64)) {
            let budget = self.round.pop_front().expect("they were counted");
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
        debug_assert_eq!(self.all.len(), self.round.len(), "each is looked at in its turn");
    }
}

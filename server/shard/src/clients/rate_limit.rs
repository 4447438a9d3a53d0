//! Applies rate limits to one connection.

use crate::base::ids::{AccountId, ConnectionId, Nanos};
use crate::bus::Bus;
use crate::bus::rate_limit_buckets::{Bucket, LEASES_PER_BURST};
use crate::control::ConnectionEvent;
use crate::control::shared_rate_limiter::{Budget, Scope, Unit};
use crate::event::turn::Turn;
use crate::limits::rates::RatePolicy;
use crate::metrics::Counter;
use crate::monitoring::incidents::{LogLimiter, Severity};
use std::cell::RefCell;
use std::rc::Rc;

const SECOND: u64 = 1_000_000_000;

/// The size of an operation in each [`Unit`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Load([u64; 3]);

impl Load {
    pub const CHANGE: Load = Load([0, 0, 1]);

    pub fn of(messages: u32, bytes: usize) -> Load {
        Load([messages.into(), bytes as u64, 0])
    }

    fn nanos(self, unit: usize, per_second: u64) -> u64 {
        debug_assert!(self.0[unit] <= u32::MAX.into(), "frame too large");
        if per_second == 0 { 0 } else { (self.0[unit] * SECOND).div_ceil(per_second) }
    }
}

/// The messages and the bytes after which a rate limit stops a client. As with single messages, the last one
/// may exceed the bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Allowance([u64; 2]);

impl Allowance {
    pub const ANY: Allowance = Allowance([u64::MAX; 2]);
    pub const NOTHING: Allowance = Allowance([0; 2]);

    /// Whether another message may follow these.
    #[inline]
    pub fn admits(self, messages: u64, payload_bytes: usize) -> bool {
        messages < self.0[0] && (payload_bytes as u64) < self.0[1]
    }

    /// Lowers a unit to the least amount that uses up the credit.
    fn limit(&mut self, unit: usize, per_second: u64, credit_nanos: u64) {
        let within = |nanos: u64| nanos.saturating_mul(per_second) / SECOND;
        self.0[unit] = self.0[unit].min(credit_nanos.checked_sub(1).map_or(0, |nanos| within(nanos) + 1));
    }
}

/// The decision on an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Metered {
    Pass,
    /// The client is paused, and the operation is retried afterwards.
    Wait,
    /// The flag marks the first drop in this second.
    Drop(bool),
    Close,
}

#[derive(Default, Debug)]
pub struct Meter {
    /// The connection's rate and theoretical arrival time for each unit.
    own: [(u64, Nanos); 3],
    shared: Vec<Rc<RefCell<Bucket>>>,
    /// Messages and bytes in the previous and the current second.
    sent: [[u64; 2]; 2],
    second: u64,
    told: LogLimiter,
}

impl Meter {
    /// Builds a client's meter from the current settings, if it needs one. Debt persists for unchanged rates.
    pub fn renewed(
        before: Option<Box<Meter>>,
        account: AccountId,
        user: Option<&str>,
        bus: &mut Bus,
    ) -> Option<Box<Meter>> {
        let (limits, access) = (&bus.sinks.limits, bus.accounts.access());
        // The system account is exempt, so that a busy server can be monitored.
        let name = &access.account(account.0).filter(|_| access.system_account != Some(account.0))?.name;
        let (rates, mut shared) = (&limits.rates, Vec::new());
        for (unit, scoped) in [(Unit::Messages, &rates.messages), (Unit::Bytes, &rates.bytes)] {
            let of_user = user.map(|user| {
                (Scope::User(account.0, user.to_owned()), *scoped.users.get(user).unwrap_or(&scoped.user))
            });
            let of_account =
                (Scope::Account(account.0), *scoped.accounts.get(name).unwrap_or(&scoped.account));
            let all = of_user.into_iter().chain([of_account, (Scope::Server, scoped.server)]);
            for (scope, per_second) in all.filter(|&(_, per_second)| per_second > 0) {
                let budget = Budget { scope, unit, per_second, burst_nanos: rates.burst_nanos };
                shared.push(bus.buckets.of(budget, limits.shards));
            }
        }
        let own = [rates.messages.connection, rates.bytes.connection, rates.changes];
        if shared.is_empty() && own == [0; 3] {
            return None;
        }
        let mut meter = before.unwrap_or_default();
        meter.shared = shared;
        for (had, rate) in meter.own.iter_mut().zip(own).filter(|(had, rate)| had.0 != *rate) {
            *had = (rate, Nanos(0));
        }
        Some(meter)
    }

    /// What the client may send at once, for one call to [`Meter::pay`].
    pub fn allowance(&self, burst_nanos: u64, turn: &mut Turn<'_>) -> Allowance {
        turn.charge(1 + self.shared.len());
        let mut allowance = Allowance::ANY;
        for unit in [Unit::Messages as usize, Unit::Bytes as usize] {
            if let (per_second @ 1.., due) = self.own[unit] {
                allowance.limit(unit, per_second, burst_nanos.saturating_sub(due.since(turn.now)));
            }
        }
        for bucket in self.shared.iter().map(|bucket| bucket.borrow()) {
            allowance.limit(bucket.budget.unit as usize, bucket.budget.per_second, bucket.credit_nanos());
        }
        allowance
    }

    /// Charges an operation to all limits or to none.
    pub fn take(&mut self, id: ConnectionId, load: Load, bus: &mut Bus, turn: &mut Turn<'_>) -> Metered {
        turn.charge(1 + self.shared.len());
        let (burst_nanos, now) = (bus.limits().rates.burst_nanos, turn.now);
        let dues = self.own.iter().zip(load.0).filter(|&(_, amount)| amount > 0);
        let debt = dues.map(|((_, due), _)| due.since(now)).max().unwrap_or(0);
        if debt >= burst_nanos {
            let metered = self.exceed(id, (Counter::RateConnection, load), bus, turn);
            if metered == Metered::Wait {
                // Wait long enough to be worth a turn, but do not let the alarm outlive the connection by
                // much.
                let until =
                    Nanos(now.0 + (debt - burst_nanos + burst_nanos / LEASES_PER_BURST).clamp(1, SECOND));
                bus.buckets.wait_until(id, until, &mut bus.sinks.delivery, turn);
            }
            return metered;
        }
        let mut concerned =
            self.shared.iter().filter(|bucket| load.0[bucket.borrow().budget.unit as usize] > 0);
        if let Some(lacking) = concerned.find(|bucket| !bucket.borrow_mut().has_credit(turn)).cloned() {
            return self.lack(id, &mut lacking.borrow_mut(), load, bus, turn);
        }
        self.pay(load, turn);
        Metered::Pass
    }

    /// Charges a load that all limits have admitted.
    pub fn pay(&mut self, load: Load, turn: &mut Turn<'_>) {
        let now = turn.now;
        for mut bucket in self.shared.iter().map(|bucket| bucket.borrow_mut()) {
            let nanos = load.nanos(bucket.budget.unit as usize, bucket.budget.per_second);
            if nanos > 0 {
                bucket.pay(nanos, turn);
            }
        }
        for (unit, (rate, due)) in self.own.iter_mut().enumerate() {
            due.0 = due.0.max(now.0) + load.nanos(unit, *rate);
        }
        let [before, [messages, bytes]] = self.sent_by(now);
        (self.sent, self.second) = ([before, [messages + load.0[0], bytes + load.0[1]]], now.0 / SECOND);
    }

    /// Messages and bytes of the last second: a sliding window over two fixed ones.
    pub fn rate(&self, now: Nanos) -> [u64; 2] {
        let [before, since] = self.sent_by(now);
        let thousandths = 1000 - now.0 % SECOND / 1_000_000;
        [0, 1].map(|unit| before[unit] * thousandths / 1000 + since[unit])
    }

    fn sent_by(&self, now: Nanos) -> [[u64; 2]; 2] {
        match (now.0 / SECOND).saturating_sub(self.second) {
            0 => self.sent,
            1 => [self.sent[1], [0; 2]],
            _ => [[0; 2]; 2],
        }
    }

    fn lack(
        &mut self,
        id: ConnectionId,
        bucket: &mut Bucket,
        load: Load,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Metered {
        let counter = match bucket.budget.scope {
            Scope::User(..) => Counter::RateUser,
            Scope::Account(_) => Counter::RateAccount,
            Scope::Server => Counter::RateServer,
        };
        let metered =
            if bucket.has_asked() { Metered::Wait } else { self.exceed(id, (counter, load), bus, turn) };
        if metered == Metered::Wait {
            bus.buckets.wait_for(id, bucket, &mut bus.sinks.delivery, turn);
        }
        metered
    }

    fn exceed(
        &mut self,
        id: ConnectionId,
        (counter, load): (Counter, Load),
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Metered {
        turn.counters.add(counter, 1);
        let is_first = self.told.take(turn.now, 1);
        if is_first {
            let scope = counter.description().reason.expect("rate counters have a scope label");
            bus.incidents.report(
                id,
                Severity::Notice,
                true,
                || format!("Rate limit of the {scope} reached"),
                turn,
            );
            bus.record(id, ConnectionEvent::Limited(scope), turn);
        }
        match bus.limits().rates.policy {
            _ if load == Load::CHANGE => Metered::Wait,
            RatePolicy::Pause => Metered::Wait,
            RatePolicy::Drop => {
                turn.counters.add(Counter::DropsRate, load.0[0]);
                Metered::Drop(is_first)
            }
            RatePolicy::Close => Metered::Close,
        }
    }
}

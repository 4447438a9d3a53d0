//! Per-address limits that apply before authentication (docs/decisions/0023).
//!
//! An address's connections are spread over all shards, so they share one table. Its lock is taken
//! before admission and at close, never for a message or a trusted address. The table uses the latest time
//! that any thread has passed in; their clocks start almost together.

mod rates;
#[cfg(test)]
mod tests;

use crate::config::GateSettings;
use ipnet::IpNet;
use rates::{Rate, RateTable};
use ringbolt_shard::Nanos;
use ringbolt_shard::metrics::Counter;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

const SECOND: u64 = 1_000_000_000;
const MINUTE: u64 = 60 * SECOND;
const CONNECTION_BURST_NANOS: u64 = 10 * SECOND;
/// An IPv6 /48 has this many times the limits of a /64.
const NETWORKS_PER_SITE: usize = 16;

#[derive(Default, Debug)]
pub struct ConnectionLimiter {
    settings: GateSettings,
    keys: RandomState,
    table: Mutex<State>,
}

#[derive(Default, Debug)]
struct State {
    /// Only addresses with open connections, which bounds the size.
    counts: BTreeMap<IpNet, Counts>,
    rates: RateTable,
    /// The state of the server-wide connection rate.
    due: Nanos,
    now: Nanos,
}

#[derive(Clone, Copy, Default, Debug)]
struct Counts {
    connections: usize,
    unadmitted: usize,
}

/// A rate-limited action.
#[derive(Clone, Copy, Hash, Debug)]
pub enum Activity {
    Connection,
    /// A failed client login.
    Failure,
    AdminRequest,
    AdminFailure,
}

/// Why a connection is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Limit {
    Rate,
    AddressRate,
    AddressConnections,
    AddressUnadmitted,
    AddressFailures,
    Unadmitted,
    ProxyHeader,
    Audit,
}

/// Counts a connection against its address until it is dropped.
#[derive(Debug)]
pub struct Permit {
    pub limiter: Arc<ConnectionLimiter>,
    pub address: IpAddr,
    admitted: bool,
}

impl ConnectionLimiter {
    pub fn new(settings: GateSettings) -> ConnectionLimiter {
        ConnectionLimiter { settings, ..ConnectionLimiter::default() }
    }

    pub fn is_proxy(&self, address: IpAddr) -> bool {
        self.settings.proxies.contains(address)
    }

    /// If `peer` is a trusted proxy, returns the nearest hop that is not one.
    pub fn client_of(&self, peer: IpAddr, hops: &[IpAddr]) -> Option<IpAddr> {
        let client = hops.iter().find(|hop| !self.is_proxy(**hop)).or(hops.last());
        client.filter(|_| self.is_proxy(peer)).map(IpAddr::to_canonical)
    }

    /// Counts a new connection, or returns `None` for an exempt address. A refused connection uses no
    /// allowance.
    pub fn acquire(
        self: &Arc<ConnectionLimiter>,
        address: IpAddr,
        now: Nanos,
    ) -> Result<Option<Permit>, Limit> {
        if !self.limits(address) {
            return Ok(None);
        }
        let (settings, (mut table, now)) = (&self.settings, self.table_at(now));
        let is_full = |max: usize, count: fn(&Counts) -> usize| {
            let has_all = |(source, share)| table.counts.get(&source).map_or(0, count) >= max * share;
            max > 0 && sources(address).any(has_all)
        };
        let all = Rate::new(settings.connections_a_second_max, SECOND, CONNECTION_BURST_NANOS);
        let limits = [
            (Limit::AddressFailures, !self.allows_by(&table, address, Activity::Failure)),
            (Limit::AddressConnections, is_full(settings.address_connections_max, |has| has.connections)),
            (Limit::AddressUnadmitted, is_full(settings.address_unadmitted_max, |has| has.unadmitted)),
            (Limit::AddressRate, !self.allows_by(&table, address, Activity::Connection)),
            (Limit::Rate, !all.allows(table.due, now)),
        ];
        if let Some((limit, _)) = limits.into_iter().find(|(_, is_met)| *is_met) {
            return Err(limit);
        }
        all.count(&mut table.due, now);
        self.rates(address, Activity::Connection).for_each(|(key, rate)| table.rates.count(key, rate, now));
        for (source, _) in sources(address) {
            let counts = table.counts.entry(source).or_default();
            counts.connections += 1;
            counts.unadmitted += 1;
        }
        Ok(Some(Permit { limiter: Arc::clone(self), address, admitted: false }))
    }

    /// Whether the address is within its rate for this activity.
    pub fn allows(&self, address: IpAddr, activity: Activity, now: Nanos) -> bool {
        !self.limits(address) || self.allows_by(&self.table_at(now).0, address, activity)
    }

    /// Records one occurrence.
    pub fn count(&self, address: IpAddr, activity: Activity, now: Nanos) {
        if self.limits(address) {
            let (mut table, now) = self.table_at(now);
            self.rates(address, activity).for_each(|(key, rate)| table.rates.count(key, rate, now));
        }
    }

    /// Proxies are exempt because they carry many clients.
    fn limits(&self, address: IpAddr) -> bool {
        !self.settings.trusted.contains(address) && !self.is_proxy(address)
    }

    fn allows_by(&self, table: &State, address: IpAddr, activity: Activity) -> bool {
        self.rates(address, activity).all(|(key, rate)| table.rates.allows(key, rate, table.now))
    }

    fn rates(&self, address: IpAddr, activity: Activity) -> impl Iterator<Item = (u64, Rate)> {
        let settings = &self.settings;
        let (count, nanos, burst_nanos) = match activity {
            Activity::Connection => {
                (settings.address_connections_a_second_max, SECOND, CONNECTION_BURST_NANOS)
            }
            Activity::Failure | Activity::AdminFailure => {
                (settings.address_failures_a_minute_max, MINUTE, MINUTE)
            }
            Activity::AdminRequest => (settings.address_requests_a_second_max, SECOND, SECOND),
        };
        sources(address).filter(move |_| count > 0).map(move |(source, share)| {
            (self.keys.hash_one((source, activity)), Rate::new(count * share, nanos, burst_nanos))
        })
    }

    fn table_at(&self, now: Nanos) -> (MutexGuard<'_, State>, Nanos) {
        let mut table = self.table();
        let now = now.max(table.now);
        table.now = now;
        (table, now)
    }

    fn table(&self) -> MutexGuard<'_, State> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn subtract(&self, address: IpAddr, released: Counts) {
        let mut table = self.table();
        for (source, _) in sources(address) {
            let counts = table.counts.get_mut(&source).expect("every permit is counted");
            counts.connections -= released.connections;
            counts.unadmitted -= released.unadmitted;
            debug_assert!(counts.unadmitted <= counts.connections, "unadmitted ones are a subset");
            if counts.connections == 0 {
                table.counts.remove(&source);
            }
        }
    }
}

/// The networks that an address counts against, each with the multiplier of its limits.
fn sources(address: IpAddr) -> impl Iterator<Item = (IpNet, usize)> {
    let address = address.to_canonical();
    let prefixes: &[(u8, usize)] =
        if address.is_ipv4() { &[(32, 1)] } else { &[(64, 1), (48, NETWORKS_PER_SITE)] };
    prefixes.iter().map(move |&(bits, share)| (IpNet::new_assert(address, bits).trunc(), share))
}

impl Permit {
    pub fn admit(&mut self) {
        if !std::mem::replace(&mut self.admitted, true) {
            self.limiter.subtract(self.address, Counts { connections: 0, unadmitted: 1 });
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.limiter
            .subtract(self.address, Counts { connections: 1, unadmitted: usize::from(!self.admitted) });
    }
}

impl Limit {
    /// The counter and the log text of this limit.
    pub fn describe(self) -> (Counter, &'static str) {
        match self {
            Limit::Rate => (Counter::LimitedRate, "connections_per_second_max"),
            Limit::AddressRate => (Counter::LimitedAddressRate, "address_connections_per_second_max"),
            Limit::AddressConnections => (Counter::LimitedAddressConnections, "address_connections_max"),
            Limit::AddressUnadmitted => (Counter::LimitedAddressUnadmitted, "address_unadmitted_max"),
            Limit::AddressFailures => (Counter::LimitedAddressFailures, "address_failures_per_minute_max"),
            Limit::Unadmitted => (Counter::LimitedUnadmitted, "too many unauthenticated connections"),
            Limit::Audit => (Counter::LimitedAudit, "the audit log is behind: see audit_full"),
            Limit::ProxyHeader => (Counter::LimitedProxyHeader, "no valid PROXY protocol header in time"),
        }
    }
}

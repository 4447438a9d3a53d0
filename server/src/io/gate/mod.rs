//! The gate: what one address may do before anybody knows who it is (docs/decisions/0023).
//!
//! The kernel spreads the connections of an address over all shards, so they share one table. Its lock is
//! taken until a connection is admitted and when it ends; never for a message, nor for a trusted address.
//! Time is the latest that any thread has told: their clocks begin within moments of each other.

mod rates;
#[cfg(test)]
mod tests;

use crate::config::GateSettings;
use ipnet::IpNet;
use rates::{Dues, Rate};
use ringbolt_shard::Nanos;
use ringbolt_shard::metrics::Counter;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

const SECOND: u64 = 1_000_000_000;
const MINUTE: u64 = 60 * SECOND;
const CONNECTION_BURST_NANOS: u64 = 10 * SECOND;
/// A site of IPv6 (/48) may do as much as so many of its networks (/64).
const NETWORKS_A_SITE: usize = 16;

#[derive(Default, Debug)]
pub struct Gate {
    settings: GateSettings,
    keys: RandomState,
    table: Mutex<Table>,
}

#[derive(Default, Debug)]
struct Table {
    /// Of those that have connections, and so no more than there are of these.
    present: BTreeMap<IpNet, Present>,
    dues: Dues,
    /// Of the connections of all addresses.
    due: Nanos,
    now: Nanos,
}

#[derive(Clone, Copy, Default, Debug)]
struct Present {
    connections: usize,
    unadmitted: usize,
}

/// What an address does at a rate.
#[derive(Clone, Copy, Hash, Debug)]
pub enum Deed {
    Connection,
    /// Credentials of a client were wrong.
    Failure,
    AdminRequest,
    AdminFailure,
}

/// Why a connection is closed at the gate.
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

/// A connection that is counted, until this is dropped.
#[derive(Debug)]
pub struct Pass {
    gate: Arc<Gate>,
    pub address: IpAddr,
    admitted: bool,
}

impl Gate {
    pub fn new(settings: GateSettings) -> Gate {
        Gate { settings, ..Gate::default() }
    }

    pub fn is_proxy(&self, address: IpAddr) -> bool {
        self.settings.proxies.contains(address)
    }

    /// Whom `peer` speaks for, if it is a proxy: the nearest of the hops that is none.
    pub fn client_of(&self, peer: IpAddr, hops: &[IpAddr]) -> Option<IpAddr> {
        let client = hops.iter().find(|hop| !self.is_proxy(**hop)).or(hops.last());
        client.filter(|_| self.is_proxy(peer)).map(IpAddr::to_canonical)
    }

    /// Counts a new connection, unless its address is not limited. One that is refused uses nothing up.
    pub fn enter(self: &Arc<Gate>, address: IpAddr, now: Nanos) -> Result<Option<Pass>, Limit> {
        if !self.limits(address) {
            return Ok(None);
        }
        let (settings, (mut table, now)) = (&self.settings, self.table_at(now));
        let is_full = |most: usize, count: fn(&Present) -> usize| {
            let has_all = |(source, share)| table.present.get(&source).map_or(0, count) >= most * share;
            most > 0 && sources(address).any(has_all)
        };
        let all = Rate::new(settings.connections_a_second_max, SECOND, CONNECTION_BURST_NANOS);
        let limits = [
            (Limit::AddressFailures, !self.allows_by(&table, address, Deed::Failure)),
            (Limit::AddressConnections, is_full(settings.address_connections_max, |has| has.connections)),
            (Limit::AddressUnadmitted, is_full(settings.address_unadmitted_max, |has| has.unadmitted)),
            (Limit::AddressRate, !self.allows_by(&table, address, Deed::Connection)),
            (Limit::Rate, !all.allows(table.due, now)),
        ];
        if let Some((limit, _)) = limits.into_iter().find(|(_, is_met)| *is_met) {
            return Err(limit);
        }
        all.count(&mut table.due, now);
        self.rates(address, Deed::Connection).for_each(|(key, rate)| table.dues.count(key, rate, now));
        for (source, _) in sources(address) {
            let present = table.present.entry(source).or_default();
            present.connections += 1;
            present.unadmitted += 1;
        }
        Ok(Some(Pass { gate: Arc::clone(self), address, admitted: false }))
    }

    /// Whether an address may do that once more.
    pub fn allows(&self, address: IpAddr, deed: Deed, now: Nanos) -> bool {
        !self.limits(address) || self.allows_by(&self.table_at(now).0, address, deed)
    }

    /// It has done it.
    pub fn count(&self, address: IpAddr, deed: Deed, now: Nanos) {
        if self.limits(address) {
            let (mut table, now) = self.table_at(now);
            self.rates(address, deed).for_each(|(key, rate)| table.dues.count(key, rate, now));
        }
    }

    /// A proxy stands for many.
    fn limits(&self, address: IpAddr) -> bool {
        !self.settings.trusted.contains(address) && !self.is_proxy(address)
    }

    fn allows_by(&self, table: &Table, address: IpAddr, deed: Deed) -> bool {
        self.rates(address, deed).all(|(key, rate)| table.dues.allows(key, rate, table.now))
    }

    fn rates(&self, address: IpAddr, deed: Deed) -> impl Iterator<Item = (u64, Rate)> {
        let settings = &self.settings;
        let (count, nanos, burst_nanos) = match deed {
            Deed::Connection => (settings.address_connections_a_second_max, SECOND, CONNECTION_BURST_NANOS),
            Deed::Failure | Deed::AdminFailure => (settings.address_failures_a_minute_max, MINUTE, MINUTE),
            Deed::AdminRequest => (settings.address_requests_a_second_max, SECOND, SECOND),
        };
        sources(address).filter(move |_| count > 0).map(move |(source, share)| {
            (self.keys.hash_one((source, deed)), Rate::new(count * share, nanos, burst_nanos))
        })
    }

    fn table_at(&self, now: Nanos) -> (MutexGuard<'_, Table>, Nanos) {
        let mut table = self.table();
        let now = now.max(table.now);
        table.now = now;
        (table, now)
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn subtract(&self, address: IpAddr, gone: Present) {
        let mut table = self.table();
        for (source, _) in sources(address) {
            let present = table.present.get_mut(&source).expect("who has a pass is counted");
            present.connections -= gone.connections;
            present.unadmitted -= gone.unadmitted;
            debug_assert!(present.unadmitted <= present.connections, "each of them is a connection");
            if present.connections == 0 {
                table.present.remove(&source);
            }
        }
    }
}

/// What an address is counted as, and for how many addresses each of these stands.
fn sources(address: IpAddr) -> impl Iterator<Item = (IpNet, usize)> {
    let address = address.to_canonical();
    let prefixes: &[(u8, usize)] =
        if address.is_ipv4() { &[(32, 1)] } else { &[(64, 1), (48, NETWORKS_A_SITE)] };
    prefixes.iter().map(move |&(bits, share)| (IpNet::new_assert(address, bits).trunc(), share))
}

impl Pass {
    pub fn admit(&mut self) {
        if !std::mem::replace(&mut self.admitted, true) {
            self.gate.subtract(self.address, Present { connections: 0, unadmitted: 1 });
        }
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        self.gate.subtract(self.address, Present { connections: 1, unadmitted: usize::from(!self.admitted) });
    }
}

impl Limit {
    /// What counts it, and what the log says.
    pub fn told(self) -> (Counter, &'static str) {
        match self {
            Limit::Rate => (Counter::LimitedRate, "connections_per_second_max"),
            Limit::AddressRate => (Counter::LimitedAddressRate, "address_connections_per_second_max"),
            Limit::AddressConnections => (Counter::LimitedAddressConnections, "address_connections_max"),
            Limit::AddressUnadmitted => (Counter::LimitedAddressUnadmitted, "address_unadmitted_max"),
            Limit::AddressFailures => (Counter::LimitedAddressFailures, "address_failures_per_minute_max"),
            Limit::Unadmitted => {
                (Counter::LimitedUnadmitted, "it is not admitted yet, and others need its place")
            }
            Limit::Audit => (Counter::LimitedAudit, "the audit log is behind: see audit_full"),
            Limit::ProxyHeader => (Counter::LimitedProxyHeader, "no valid PROXY protocol header in time"),
        }
    }
}

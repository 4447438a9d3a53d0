//! Each limit applies only to its own address, and expires.

use super::{Activity, ConnectionLimiter, Limit, MINUTE, Permit, SECOND};
use crate::config::{Config, Sources};
use ringbolt_shard::Nanos;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

fn limiter(settings: &str) -> Arc<ConnectionLimiter> {
    let mut sources = Sources::defaults();
    sources.add_toml(settings, "a.toml".as_ref()).expect("valid syntax");
    Arc::new(ConnectionLimiter::new(Config::from_sources(&sources).expect("valid settings").security.gate))
}

fn ip(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

fn acquire(limiter: &Arc<ConnectionLimiter>, address: &str, nanos: u64) -> Result<Permit, Limit> {
    limiter.acquire(ip(address), Nanos(nanos)).map(|permit| permit.expect("it is limited"))
}

#[test]
fn total_and_unadmitted_connections_are_limited_per_address() {
    let limiter = limiter("address_connections_max = 2\naddress_unadmitted_max = 1");
    let mut first = acquire(&limiter, "192.0.2.1", 0).expect("room");
    assert_eq!(acquire(&limiter, "::ffff:192.0.2.1", 0).err(), Some(Limit::AddressUnadmitted));
    first.admit();
    let second = acquire(&limiter, "192.0.2.1", 0).expect("room");
    assert_eq!(acquire(&limiter, "192.0.2.1", 0).err(), Some(Limit::AddressConnections));
    assert!(acquire(&limiter, "192.0.2.2", 0).is_ok());
    drop((first, second));
    assert!(limiter.table().counts.is_empty());
}

#[test]
fn addresses_of_ipv6_count_by_network_and_by_site() {
    let limiter = limiter("address_connections_max = 1");
    let in_network = |network: u32| acquire(&limiter, &format!("2001:db8:1:{network}::1"), 0);
    let _first = in_network(0).expect("room");
    assert!(acquire(&limiter, "2001:db8:1:0:ffff::2", 0).is_err());
    let others: Vec<Permit> = (1..100).flat_map(in_network).collect();
    assert_eq!(others.len(), 15);
    assert!(acquire(&limiter, "2001:db8:2::1", 0).is_ok());
}

#[test]
fn rate_applies_after_a_burst_and_refusals_use_no_allowance() {
    let limiter = limiter("connections_per_second_max = 150");
    let entered = |address, nanos| (0..5000).filter(|_| acquire(&limiter, address, nanos).is_ok()).count();
    assert_eq!([entered("192.0.2.1", 0), entered("192.0.2.2", 0)], [1000, 500]);
    assert_eq!(acquire(&limiter, "192.0.2.3", 0).err(), Some(Limit::Rate));
    assert_eq!([entered("192.0.2.1", SECOND), entered("192.0.2.1", 100 * SECOND)], [100, 1000]);
}

#[test]
fn failed_logins_block_an_address_despite_table_pressure() {
    let limiter = limiter("");
    let fail = |times| (0..times).for_each(|_| limiter.count(ip("192.0.2.1"), Activity::Failure, Nanos(0)));
    fail(9);
    assert!(acquire(&limiter, "192.0.2.1", 0).is_ok());
    fail(1);
    (0..300_000).for_each(|bits| limiter.count(Ipv4Addr::from(bits).into(), Activity::Failure, Nanos(0)));
    assert_eq!(acquire(&limiter, "192.0.2.1", 5 * SECOND).err(), Some(Limit::AddressFailures));
    assert!(acquire(&limiter, "192.0.2.1", 6 * SECOND).is_ok());
    fail(10_000);
    assert!(
        acquire(&limiter, "192.0.2.1", MINUTE).is_err()
            && acquire(&limiter, "192.0.2.1", 72 * SECOND).is_ok()
    );
}

#[test]
fn forwarded_addresses_are_trusted_only_from_proxies() {
    let limiter = limiter("proxy_trusted = '10.0.0.0/8'");
    let hops = ["10.0.0.2", "192.0.2.1", "127.0.0.1"].map(ip);
    assert_eq!(limiter.client_of(ip("10.0.0.1"), &hops), Some(hops[1]));
    assert_eq!(limiter.client_of(ip("10.0.0.1"), &[]), None);
    assert_eq!(limiter.client_of(ip("192.0.2.9"), &hops), None);
}

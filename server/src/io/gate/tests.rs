//! Each limit holds for its address and for no other, and ends in time.

use super::{Deed, Gate, Limit, MINUTE, Pass, SECOND};
use crate::config::{Config, Sources};
use ringbolt_shard::Nanos;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

fn gate(settings: &str) -> Arc<Gate> {
    let mut sources = Sources::defaults();
    sources.add_toml(settings, "a.toml".as_ref()).expect("valid syntax");
    Arc::new(Gate::new(Config::from_sources(&sources).expect("valid settings").security.gate))
}

fn ip(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

fn enter(gate: &Arc<Gate>, address: &str, nanos: u64) -> Result<Pass, Limit> {
    gate.enter(ip(address), Nanos(nanos)).map(|pass| pass.expect("it is limited"))
}

#[test]
fn an_address_has_so_many_connections_and_fewer_that_are_not_admitted() {
    let gate = gate("address_connections_max = 2\naddress_unadmitted_max = 1");
    let mut first = enter(&gate, "192.0.2.1", 0).expect("room");
    assert_eq!(enter(&gate, "::ffff:192.0.2.1", 0).err(), Some(Limit::AddressUnadmitted));
    first.admit();
    let second = enter(&gate, "192.0.2.1", 0).expect("room");
    assert_eq!(enter(&gate, "192.0.2.1", 0).err(), Some(Limit::AddressConnections));
    assert!(enter(&gate, "192.0.2.2", 0).is_ok());
    drop((first, second));
    assert!(gate.table().present.is_empty());
}

#[test]
fn addresses_of_ipv6_count_by_network_and_by_site() {
    let gate = gate("address_connections_max = 1");
    let in_network = |network: u32| enter(&gate, &format!("2001:db8:1:{network}::1"), 0);
    let _first = in_network(0).expect("room");
    assert!(enter(&gate, "2001:db8:1:0:ffff::2", 0).is_err());
    let others: Vec<Pass> = (1..100).flat_map(in_network).collect();
    assert_eq!(others.len(), 15);
    assert!(enter(&gate, "2001:db8:2::1", 0).is_ok());
}

#[test]
fn a_burst_is_followed_by_the_rate_and_who_is_refused_takes_nothing_from_others() {
    let gate = gate("connections_per_second_max = 150");
    let entered = |address, nanos| (0..5000).filter(|_| enter(&gate, address, nanos).is_ok()).count();
    assert_eq!([entered("192.0.2.1", 0), entered("192.0.2.2", 0)], [1000, 500]);
    assert_eq!(enter(&gate, "192.0.2.3", 0).err(), Some(Limit::Rate));
    assert_eq!([entered("192.0.2.1", SECOND), entered("192.0.2.1", 100 * SECOND)], [100, 1000]);
}

#[test]
fn failures_bar_an_address_for_a_while_however_many_others_come() {
    let gate = gate("");
    let fail = |times| (0..times).for_each(|_| gate.count(ip("192.0.2.1"), Deed::Failure, Nanos(0)));
    fail(9);
    assert!(enter(&gate, "192.0.2.1", 0).is_ok());
    fail(1);
    (0..300_000).for_each(|bits| gate.count(Ipv4Addr::from(bits).into(), Deed::Failure, Nanos(0)));
    assert_eq!(enter(&gate, "192.0.2.1", 5 * SECOND).err(), Some(Limit::AddressFailures));
    assert!(enter(&gate, "192.0.2.1", 6 * SECOND).is_ok());
    fail(10_000);
    assert!(enter(&gate, "192.0.2.1", MINUTE).is_err() && enter(&gate, "192.0.2.1", 72 * SECOND).is_ok());
}

#[test]
fn hops_are_believed_as_far_as_proxies_wrote_them() {
    let gate = gate("proxy_trusted = '10.0.0.0/8'");
    let hops = ["10.0.0.2", "192.0.2.1", "127.0.0.1"].map(ip);
    assert_eq!(gate.client_of(ip("10.0.0.1"), &hops), Some(hops[1]));
    assert_eq!(gate.client_of(ip("10.0.0.1"), &[]), None);
    assert_eq!(gate.client_of(ip("192.0.2.9"), &hops), None);
}

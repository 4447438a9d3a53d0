//! Finds the route listeners of other nodes by DNS and by multicast. The core dials them like the addresses
//! that peers announce.
//!
//! A dial presents the route credentials, so a datagram counts only if it is recent and signed with the
//! cluster's key. The signature covers the address to dial; the sender's address is ignored.

use crate::config::{Links, Multicast};
use crate::io::os::clock::unix_nanos;
use aws_lc_rs::hmac;
use ringbolt_shard::cluster::Endpoint;
use socket2::{Domain, SockRef, Socket, Type};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

/// The interval of lookups and announcements.
const ROUND: Duration = Duration::from_secs(2);
/// The core forgets an address that it cannot reach, so each is reported again after this time.
const REPEAT: Duration = Duration::from_secs(5);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
const ENDPOINTS_MAX: usize = 1024;
const DATAGRAMS_PER_ROUND_MAX: usize = 4096;
const CLOCK_SKEW_SECONDS_MAX: u64 = 60;
const MAGIC: &str = "ringbolt-route-1";
const TAG_BYTES: usize = 32;

type Found<'a> = &'a mut dyn FnMut(Endpoint);
type Search = fn(&Links, Found<'_>) -> io::Result<()>;

/// Starts a thread for each enabled method. `links` must have the bound addresses.
pub fn start(links: &Arc<Links>, report: impl Fn(Endpoint) + Clone + Send + 'static) -> io::Result<()> {
    let methods: [(&str, bool, Search); 2] = [
        ("dns", !links.discovery.names.is_empty(), resolve),
        ("multicast", links.discovery.multicast.is_some(), announce_and_listen),
    ];
    for (name, _, search) in methods.into_iter().filter(|method| method.1) {
        let (links, report) = (Arc::clone(links), report.clone());
        thread::Builder::new().name(name.to_owned()).spawn(move || repeat(name, search, &links, &report))?;
    }
    Ok(())
}

fn repeat(name: &str, search: Search, links: &Links, report: &dyn Fn(Endpoint)) {
    let (mut reported, mut next_warning) = (BTreeMap::<Endpoint, Instant>::new(), Instant::now());
    loop {
        let started = Instant::now();
        reported.retain(|_, time| time.elapsed() < REPEAT);
        let result = search(links, &mut |endpoint| {
            if reported.len() < ENDPOINTS_MAX && !reported.contains_key(&endpoint) {
                reported.insert(endpoint.clone(), started);
                report(endpoint);
            }
        });
        if let Some(error) = result.err().filter(|_| next_warning <= started) {
            tracing::warn!("cluster_{name}: {error}");
            next_warning = started + WARNING_INTERVAL;
        }
        thread::sleep(ROUND.saturating_sub(started.elapsed()));
    }
}

fn resolve(links: &Links, found: Found<'_>) -> io::Result<()> {
    let mut result = Ok(());
    for Endpoint { host, port } in &links.discovery.names {
        match (host.as_str(), *port).to_socket_addrs() {
            Ok(all) => {
                all.for_each(|address| found(Endpoint { host: address.ip().to_string(), port: *port }));
            }
            Err(error) => result = Err(io::Error::other(format!("cannot resolve {host}: {error}"))),
        }
    }
    result
}

/// Each round has new sockets, so that it follows changes of the host's interfaces.
fn announce_and_listen(links: &Links, found: Found<'_>) -> io::Result<()> {
    let (Some(Multicast { group, key }), Some(listener), Some(routes)) =
        (&links.discovery.multicast, links.cluster, &links.settings.routes)
    else {
        return Ok(());
    };
    let interface = if let IpAddr::V4(address) = listener.ip() { address } else { Ipv4Addr::UNSPECIFIED };
    let sender = UdpSocket::bind((interface, 0))?;
    SockRef::from(&sender).set_multicast_if_v4(&interface)?;
    sender.connect(group)?;
    let receiver = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
    receiver.set_reuse_address(true)?;
    receiver.bind(&SocketAddr::V4(*group).into())?;
    receiver.join_multicast_v4(group.ip(), &interface)?;

    let host = if listener.ip().is_unspecified() { sender.local_addr()? } else { listener }.ip().to_string();
    let own = routes.advertise.clone().unwrap_or(Endpoint { host, port: listener.port() });
    let (cluster, now) = (&links.settings.cluster_name, unix_nanos() / 1_000_000_000);
    sender.send(&sign(key, cluster, now, &own))?;

    let (receiver, started, mut buffer) = (UdpSocket::from(receiver), Instant::now(), [0; 1024]);
    let mut result = Ok(());
    for _ in 0..DATAGRAMS_PER_ROUND_MAX {
        let Some(left) = ROUND.checked_sub(started.elapsed()).filter(|left| !left.is_zero()) else { break };
        receiver.set_read_timeout(Some(left))?;
        let (length, from) = match receiver.recv_from(&mut buffer) {
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => continue,
            received => received?,
        };
        match verify(key, cluster, now, &buffer[..length]) {
            Ok(Some(endpoint)) if endpoint != own => found(endpoint),
            Ok(_) => {}
            Err(why) => result = Err(io::Error::other(format!("ignored an announcement from {from}: {why}"))),
        }
    }
    result
}

/// A datagram is `MAGIC CLUSTER UNIX_SECONDS HOST:PORT`, followed by the HMAC of that text.
fn sign(key: &hmac::Key, cluster: &str, now: u64, own: &Endpoint) -> Vec<u8> {
    let text = format!("{MAGIC} {cluster} {now} {own}").into_bytes();
    [&text, hmac::sign(key, &text).as_ref()].concat()
}

/// Returns `None` for the datagrams of other programs and other clusters.
fn verify(
    key: &hmac::Key,
    cluster: &str,
    now: u64,
    datagram: &[u8],
) -> Result<Option<Endpoint>, &'static str> {
    let (text, tag) = datagram.split_at(datagram.len().saturating_sub(TAG_BYTES));
    let rest = str::from_utf8(text).ok().and_then(|text| text.strip_prefix(&format!("{MAGIC} {cluster} ")));
    let Some((time, endpoint)) = rest.and_then(|rest| rest.split_once(' ')) else { return Ok(None) };
    hmac::verify(key, text, tag).map_err(|_| "it is not signed with this node's key")?;
    if !time.parse().is_ok_and(|time| now.abs_diff(time) <= CLOCK_SKEW_SECONDS_MAX) {
        return Err("its time differs from this node's clock by more than a minute");
    }
    Ok(Endpoint::parse(endpoint))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_unchanged_announcement_with_the_key_names_a_peer() {
        let [key, other] = [b"one", b"two"].map(|secret| hmac::Key::new(hmac::HMAC_SHA256, secret));
        let own = Endpoint { host: "192.0.2.1".to_owned(), port: 6222 };
        let datagram = sign(&key, "east", 1000, &own);
        assert!(datagram.starts_with(b"ringbolt-route-1 east 1000 192.0.2.1:6222"));
        assert_eq!(verify(&key, "east", 1060, &datagram), Ok(Some(own)));
        assert_eq!(verify(&key, "west", 1000, &datagram), Ok(None));
        for (key, now) in [(&other, 1000), (&key, 1061), (&key, 939)] {
            assert!(verify(key, "east", now, &datagram).is_err());
        }
        for place in 0..datagram.len() {
            let mut changed = datagram.clone();
            changed[place] ^= 1;
            for wrong in [&changed, &datagram[..place]] {
                assert!(!matches!(verify(&key, "east", 1000, wrong), Ok(Some(_))), "{place}");
            }
        }
    }
}

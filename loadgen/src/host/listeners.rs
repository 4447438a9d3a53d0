//! The listening sockets behind an address, from the tables in /proc/net (proc_net(5)).

use ringbolt_commands::sockets::{Listener, rows, tcp_listener};
use ringbolt_ring::Address;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const UNIX_LISTENING: &str = "00010000";

/// Those that would accept a connection to a local address, in the network namespace of a process.
pub fn listeners(pid: u32, address: &Address) -> Vec<Listener> {
    match address {
        Address::Inet(address) => tcp(pid, *address),
        Address::Unix(path) => {
            let all = Vec::from_iter(rows(&pid.to_string(), "unix").filter_map(|row| unix_row(&row, path)));
            // A relative path may be that of a server in another directory.
            let has_absolute = all.iter().any(|&(is_absolute, _)| is_absolute);
            all.into_iter().filter(|row| row.0 == has_absolute).map(|(_, listener)| listener).collect()
        }
    }
}

/// The own address from which packets to `ip` leave, if there is a route. Finding it sends nothing.
pub fn route_source(ip: IpAddr) -> Option<IpAddr> {
    let any = if ip.is_ipv4() { IpAddr::from([0u8; 4]) } else { IpAddr::from([0u8; 16]) };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((ip, 1)).and_then(|()| socket.local_addr()).ok().map(|source| source.ip())
}

fn tcp(pid: u32, address: SocketAddr) -> Vec<Listener> {
    // Listeners come first, so the connections of a busy host are not read.
    let table = |name| rows(&pid.to_string(), name).map_while(|row| tcp_listener(&row));
    let all: Vec<(SocketAddr, Listener)> = table("tcp").chain(table("tcp6")).collect();
    let bound_to = |ip| -> Vec<Listener> {
        let wanted = SocketAddr::new(ip, address.port());
        all.iter().filter(|(bound, _)| *bound == wanted).map(|&(_, listener)| listener).collect()
    };
    // The kernel prefers the exact address to a wildcard.
    let exact = address.ip().to_canonical();
    let choices = [Some(exact), exact.is_ipv4().then_some([0u8; 4].into()), Some([0u8; 16].into())];
    choices.into_iter().flatten().map(bound_to).find(|found| !found.is_empty()).unwrap_or_default()
}

/// Also returns whether the server has bound an absolute path.
fn unix_row(row: &str, path: &Path) -> Option<(bool, Listener)> {
    let cells: Vec<&str> = row.split_whitespace().collect();
    let [_, _, _, UNIX_LISTENING, _, _, inode, _, ..] = cells[..] else { return None };
    // The table has the path as the server wrote it, which may be relative to the server's directory.
    let (bound, path) = (cells[7..].join(" "), path.canonicalize().ok()?);
    let bound = Path::new(bound.trim_start_matches("./"));
    let is_same =
        if bound.is_absolute() { bound.canonicalize().ok()? == path } else { path.ends_with(bound) };
    let listener = Listener { inode: inode.parse().ok()?, user: path.metadata().ok()?.uid() };
    is_same.then_some((bound.is_absolute(), listener))
}

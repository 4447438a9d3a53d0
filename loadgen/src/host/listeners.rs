//! The listening sockets behind an address, from the tables in /proc/net (proc_net(5)).

use ringbolt_ring::Address;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const TCP_LISTENING: &str = "0A";
const UNIX_LISTENING: &str = "00010000";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Listener {
    pub inode: u64,
    /// Who created the socket.
    pub user: u32,
}

/// Those that would accept a connection to a local address, in the network namespace of a process.
pub fn listeners(pid: u32, address: &Address) -> Vec<Listener> {
    match address {
        Address::Inet(address) => tcp(pid, *address),
        Address::Unix(path) => rows(pid, "unix").filter_map(|row| unix_row(&row, path)).collect(),
    }
}

/// The own address from which packets to `ip` leave, if there is a route. Finding it sends nothing.
pub fn route_source(ip: IpAddr) -> Option<IpAddr> {
    let any = if ip.is_ipv4() { IpAddr::from([0u8; 4]) } else { IpAddr::from([0u8; 16]) };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((ip, 1)).and_then(|()| socket.local_addr()).ok().map(|source| source.ip())
}

fn rows(pid: u32, table: &str) -> impl Iterator<Item = String> + use<> {
    let file = File::open(format!("/proc/{pid}/net/{table}"));
    let lines = file.into_iter().flat_map(|file| BufReader::new(file).split(b'\n'));
    lines.map_while(Result::ok).skip(1).map(|line| String::from_utf8_lossy(&line).into_owned())
}

fn tcp(pid: u32, address: SocketAddr) -> Vec<Listener> {
    // Listeners come first, so the connections of a busy host are not read.
    let table = |name| rows(pid, name).map_while(|row| tcp_row(&row));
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

fn tcp_row(row: &str) -> Option<(SocketAddr, Listener)> {
    let cells: Vec<&str> = row.split_whitespace().collect();
    let [_, local, _, TCP_LISTENING, _, _, _, user, _, inode, ..] = cells[..] else { return None };
    let (ip, port) = local.split_once(':')?;
    // The address is printed as 32-bit words in the host's byte order.
    let mut bytes = Vec::new();
    for start in (0..ip.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(ip.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(bytes) {
        Ok(short) => IpAddr::from(short),
        Err(long) => IpAddr::from(<[u8; 16]>::try_from(long).ok()?).to_canonical(),
    };
    let listener = Listener { inode: inode.parse().ok()?, user: user.parse().ok()? };
    Some((SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?), listener))
}

fn unix_row(row: &str, path: &Path) -> Option<Listener> {
    let cells: Vec<&str> = row.split_whitespace().collect();
    let [_, _, _, UNIX_LISTENING, _, _, inode, _, ..] = cells[..] else { return None };
    // The table has the path as the server wrote it, which may be relative to the server's directory.
    let (bound, path) = (cells[7..].join(" "), path.canonicalize().ok()?);
    let bound = Path::new(bound.trim_start_matches("./"));
    let is_same =
        if bound.is_absolute() { bound.canonicalize().ok()? == path } else { path.ends_with(bound) };
    is_same.then_some(Listener { inode: inode.parse().ok()?, user: path.metadata().ok()?.uid() })
}

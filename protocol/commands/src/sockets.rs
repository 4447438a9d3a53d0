//! Reads the kernel's tables of sockets (proc_net(5)), which tell who listens at an address.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};

const TCP_LISTENING: &str = "0A";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Listener {
    pub inode: u64,
    /// Who created the socket.
    pub user: u32,
}

/// The rows of a table such as `tcp`, in the network namespace of a process. That is an id or `self`.
pub fn rows(process: &str, table: &str) -> impl Iterator<Item = String> + use<> {
    let file = File::open(format!("/proc/{process}/net/{table}"));
    let lines = file.into_iter().flat_map(|file| BufReader::new(file).split(b'\n'));
    lines.map_while(Result::ok).skip(1).map(|line| String::from_utf8_lossy(&line).into_owned())
}

/// The socket in a row of `tcp` or `tcp6` and its address, if it listens.
pub fn tcp_listener(row: &str) -> Option<(SocketAddr, Listener)> {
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

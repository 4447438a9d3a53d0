//! The local socket of an admin listener, on which root and the server's user are administrators.
//!
//! The kernel names the user at each end, so these callers need no token, and send none to a port that
//! another user could have taken. The socket is abstract (unix(7)): it shares the port's network namespace,
//! needs no directory, and no tunnel or proxy of the port leads to it.

use crate::sockets::{Listener, rows, tcp_listener};
use rustix::net::sockopt::socket_peercred;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self as unix, UnixStream};
use std::time::Duration;

/// Answers with the `url` that opens the live page as an administrator. Only the local socket serves it.
pub const LINK_PATH: &str = "/live/link";
/// Enough for a dead letter with the largest payload.
pub const RESPONSE_BYTES_MAX: u64 = 128 << 20;

pub fn socket_name(admin: SocketAddr) -> io::Result<unix::SocketAddr> {
    unix::SocketAddr::from_abstract_name(format!("ringbolt-admin-{admin}"))
}

/// The local socket of the server at that address, if it is on this host.
pub fn connect(address: SocketAddr) -> Option<UnixStream> {
    let everywhere = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    let hosts =
        [address.ip()].into_iter().chain(everywhere.into_iter().filter(|_| address.ip().is_loopback()));
    let mut names = hosts.flat_map(|host| socket_name(SocketAddr::new(host, address.port())));
    names.find_map(|name| UnixStream::connect_addr(&name).ok().filter(|stream| is_of_server(stream, address)))
}

/// Like [`connect`], if that server takes this user for an administrator.
pub fn connect_as_owner(address: SocketAddr) -> Option<UnixStream> {
    let own = rustix::process::geteuid();
    connect(address)
        .filter(|stream| own.is_root() || socket_peercred(stream).is_ok_and(|peer| peer.uid == own))
}

/// Sends a request without a body, and returns the whole response. `target` must be URL-encoded.
pub fn exchange(
    mut stream: UnixStream,
    method: &str,
    target: &str,
    timeout: Duration,
) -> io::Result<Vec<u8>> {
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(format!("{method} {target} HTTP/1.0\r\nRingbolt-Admin: 1\r\n\r\n").as_bytes())?;
    let mut response = Vec::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response).map(|_| response)
}

/// The status and the body of a response.
pub fn split(response: &[u8]) -> Option<(u16, &[u8])> {
    const END: &[u8] = b"\r\n\r\n";
    let end = response.windows(END.len()).position(|window| window == END)?;
    let status = str::from_utf8(response.strip_prefix(b"HTTP/1.")?.get(2..5)?).ok()?.parse().ok()?;
    Some((status, &response[end + END.len()..]))
}

/// Anyone may take the name of a local socket: its other end must be of a user who listens at that address.
fn is_of_server(stream: &UnixStream, address: SocketAddr) -> bool {
    let Ok(peer) = socket_peercred(stream) else { return false };
    let is_its = |(bound, listener): (SocketAddr, Listener)| {
        bound.port() == address.port() && listener.user == peer.uid.as_raw()
    };
    // The tables begin with the listeners, so a match ends the reading before the connections.
    let rows = ["tcp", "tcp6"].into_iter().flat_map(|table| rows("self", table));
    let is_here = UdpSocket::bind((address.ip(), 0)).is_ok();
    is_here && rows.filter_map(|row| tcp_listener(&row)).any(is_its)
}

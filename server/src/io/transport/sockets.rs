//! Listening sockets. Each shard binds the same address, and the kernel chooses by hash which one accepts.

use socket2::{Domain, Protocol, SockAddr, SockRef, Socket, Type};
use std::fs::Permissions;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::Path;

/// Connections that may wait for an accept; the kernel caps it at net.core.somaxconn.
const BACKLOG: i32 = 16_384;

/// Limits unsent bytes in the kernel. By default it buffers megabytes and accepts no more until a third has
/// been sent, so a slow reader would look stalled.
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// Binds `count` listeners, which share one port even if it was given as 0. Returns them and `address` with
/// the actual port.
pub fn bind_shared(address: SocketAddr, count: usize) -> io::Result<(Vec<TcpListener>, SocketAddr)> {
    let mut listeners: Vec<TcpListener> = Vec::with_capacity(count);
    let mut address = address;
    for _ in 0..count {
        let listener = bind(address)?;
        address.set_port(listener.local_addr()?.port());
        listeners.push(listener);
    }
    Ok((listeners, address))
}

/// Tests whether an address can be bound. It does not listen, or a client could mistake the test for the
/// server.
pub fn try_bind(address: SocketAddr) -> io::Result<()> {
    bind_socket(address, false).map(drop)
}

pub fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = bind_socket(address, true)?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Binds `0.0.0.0` as dual-stack, unless the system has no IPv6.
fn bind_socket(address: SocketAddr, shared: bool) -> io::Result<Socket> {
    if address.ip() != Ipv4Addr::UNSPECIFIED {
        return bind_to(address, shared);
    }
    match bind_to((Ipv6Addr::UNSPECIFIED, address.port()).into(), shared) {
        Err(error) if error.kind() != ErrorKind::AddrInUse => bind_to(address, shared),
        bound => bound,
    }
}

fn bind_to(address: SocketAddr, shared: bool) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        // Overrides net.ipv6.bindv6only.
        socket.set_only_v6(address.ip() != Ipv6Addr::UNSPECIFIED)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(shared)?;
    // Accepted sockets inherit both (tcp(7)): direct descriptors have no setsockopt of their own.
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Takes a connection from a non-blocking listener, if one waits. Also returns the CPU that has received its
/// packets, which a Unix socket lacks.
pub fn accept(listener: &OwnedFd) -> io::Result<Option<(OwnedFd, Option<usize>)>> {
    match SockRef::from(listener).accept() {
        Ok((socket, peer)) => {
            let cpu = peer.as_socket().and_then(|_| socket.cpu_affinity().ok());
            // The kernel says -1 if it does not know.
            Ok(Some((socket.into(), cpu.filter(|&cpu| i32::try_from(cpu).is_ok()))))
        }
        Err(error) => match error.kind() {
            ErrorKind::WouldBlock | ErrorKind::ConnectionAborted | ErrorKind::Interrupted => Ok(None),
            _ => Err(error),
        },
    }
}

/// Connects a socket that has the options of an accepted one.
pub fn connect(address: SocketAddr, timeout: std::time::Duration) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    socket.connect_timeout(&address.into(), timeout)?;
    // Dialling an unused ephemeral port on this host can connect a socket to itself.
    if socket.local_addr()? == socket.peer_addr()? {
        return Err(ErrorKind::ConnectionRefused.into());
    }
    Ok(socket.into())
}

/// Expands `0.0.0.0`, which is not a destination, to the host's addresses if they can be listed.
pub fn reachable(listener: SocketAddr) -> Vec<SocketAddr> {
    match listener.ip().is_unspecified().then(if_addrs::get_if_addrs) {
        Some(Ok(all)) if !all.is_empty() => {
            all.iter().map(|one| (one.ip(), listener.port()).into()).collect()
        }
        _ => vec![listener],
    }
}

/// Binds a Unix socket and duplicates it for each shard. A stale socket file is replaced.
pub fn bind_unix(path: &Path, mode: Option<u32>, count: usize) -> io::Result<Vec<OwnedFd>> {
    if is_abandoned(path) {
        std::fs::remove_file(path)?;
    }
    let listener = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    // Linux creates the file with the socket's mode less the umask, so it is never wider than `mode`.
    rustix::fs::fchmod(&listener, mode.unwrap_or(0o777).into())?;
    listener.bind(&SockAddr::unix(path)?)?;
    if let Some(mode) = mode {
        std::fs::set_permissions(path, Permissions::from_mode(mode))?;
    }
    listener.listen(BACKLOG)?;
    (0..count).map(|_| listener.try_clone().map(OwnedFd::from)).collect()
}

/// Whether `path` is a socket without a listener.
pub fn is_abandoned(path: &Path) -> bool {
    // Connecting to any other kind of file is refused as well.
    let is_socket = std::fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket());
    is_socket
        && matches!(UnixStream::connect(path), Err(error) if error.kind() == ErrorKind::ConnectionRefused)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn the_kernel_takes_little_for_a_client_that_does_not_read() {
        let listener = bind(SocketAddr::from(([127, 0, 0, 1], 0))).expect("a free port");
        let client = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        client.set_recv_buffer_size(4096).expect("an option");
        client.connect(&listener.local_addr().expect("an address").into()).expect("it listens");
        let (mut stream, _) = listener.accept().expect("a connection");
        stream.set_nonblocking(true).expect("an option");
        let mut taken = 0;
        while let Ok(bytes) = stream.write(&[0; 1 << 20]) {
            taken += bytes;
        }
        assert!(taken < 512 << 10, "{taken} bytes");
    }
}

//! Non-blocking sockets and wake-up descriptors.

use rustix::event::{self, EventfdFlags, PollFd, PollFlags};
use rustix::io::Errno;
use rustix::net::addr::SocketAddrArg;
use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketAddrUnix, SocketFlags, SocketType};
use std::io;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

/// Never blocks and never raises SIGPIPE. A failure to connect surfaces in a read or write.
pub struct Socket(pub OwnedFd);

impl Socket {
    pub fn tcp(address: SocketAddr) -> io::Result<Socket> {
        let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let socket = Socket::connect(family, &address)?;
        net::sockopt::set_tcp_nodelay(&socket.0, true)?;
        Ok(socket)
    }

    pub fn unix(path: &Path) -> io::Result<Socket> {
        Socket::connect(AddressFamily::UNIX, &SocketAddrUnix::new(path)?)
    }

    /// Resolves a name and tries its addresses in turn. This blocks.
    pub fn resolve(host: &str, port: u16, timeout: Duration) -> io::Result<Socket> {
        let addresses = (host, port).to_socket_addrs()?;
        let each = timeout / addresses.len().clamp(1, 4) as u32;
        let none = Err(io::Error::other("the name has no address"));
        let attempt = |last: io::Result<_>, next| last.or_else(|_| TcpStream::connect_timeout(&next, each));
        let stream = addresses.fold(none, attempt)?;
        stream.set_nodelay(true)?;
        Ok(Socket(stream.into()))
    }

    fn connect(family: AddressFamily, address: &impl SocketAddrArg) -> io::Result<Socket> {
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let socket = net::socket_with(family, SocketType::STREAM, flags, None)?;
        match net::connect(&socket, address) {
            Ok(()) | Err(Errno::INPROGRESS) => Ok(Socket(socket)),
            Err(error) => Err(error.into()),
        }
    }
}

impl io::Read for Socket {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        Ok(net::recv(&self.0, into, RecvFlags::DONTWAIT)?.0)
    }
}

impl io::Write for Socket {
    fn write(&mut self, from: &[u8]) -> io::Result<usize> {
        Ok(net::send(&self.0, from, SendFlags::DONTWAIT | SendFlags::NOSIGNAL)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A descriptor that is readable from `ring` until `clear`.
pub struct Bell(OwnedFd);

impl Bell {
    pub fn new() -> io::Result<Bell> {
        Ok(Bell(event::eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?))
    }

    /// Like `clear`, this fails only if the bell is already in that state.
    pub fn ring(&self) {
        rustix::io::write(&self.0, &1_u64.to_ne_bytes()).ok();
    }

    pub fn clear(&self) {
        rustix::io::read(&self.0, &mut [0; 8]).ok();
    }
}

impl AsFd for Bell {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Sleeps until a descriptor is readable, the time is over or a signal arrives.
pub fn sleep<const N: usize>(descriptors: [BorrowedFd<'_>; N], timeout: Duration) {
    if !timeout.is_zero() {
        let mut entries = descriptors.map(|descriptor| PollFd::from_borrowed_fd(descriptor, PollFlags::IN));
        event::poll(&mut entries, timeout.try_into().ok().as_ref()).ok();
    }
}

//! The handshake on a blocking Unix socket.

use crate::channel::{Channel, Violation};
use crate::handshake::{Offer, PREAMBLE_BYTES, Preamble, map_offered};
use crate::layout::{Layout, POOL_BYTES_MAX, RING_BYTES_MIN, SLOTS_MAX};
use crate::stream::Stream;
use rustix::io::retry_on_intr;
use rustix::net::{self, RecvAncillaryMessage, RecvFlags, SendAncillaryMessage, SendFlags};
use std::io::{self, ErrorKind, IoSlice, IoSliceMut, Read};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Options {
    /// The limit on each blocking step.
    pub timeout: Duration,
    /// Slots for [`crate::Loan`]s. A server that is short of memory grants none.
    pub slots: u32,
    pub slot_bytes: u32,
}

impl Default for Options {
    fn default() -> Options {
        Options { timeout: Duration::from_secs(5), slots: 0, slot_bytes: 0 }
    }
}

/// A connection that is ready for HELLO.
#[derive(Debug)]
pub enum Connection {
    Shared(Stream),
    /// Shared memory is unavailable. The socket is in blocking mode.
    Socket(UnixStream),
}

/// Connects to a server's native Unix socket and asks for shared memory. Blocks for one round trip.
pub fn connect(path: &Path, options: &Options) -> io::Result<Connection> {
    let &Options { timeout, slots, slot_bytes } = options;
    if !(Layout { ring_bytes: RING_BYTES_MIN, slots, slot_bytes }).is_valid() {
        let error = format!(
            "{slots} slots of {slot_bytes} bytes exceed {SLOTS_MAX} slots or {POOL_BYTES_MAX} bytes in total"
        );
        return Err(io::Error::new(ErrorKind::InvalidInput, error));
    }
    let negotiated = dial(path, timeout).and_then(|socket| match negotiate(socket, options) {
        // The server declined or is older, or this process cannot map the regions. Any other error will
        // recur on the plain socket, where the server can explain it.
        Err(error) if error.kind() != ErrorKind::WouldBlock => dial(path, timeout).map(Connection::Socket),
        negotiated => negotiated,
    });
    negotiated.map_err(
        |error| if error.kind() == ErrorKind::WouldBlock { ErrorKind::TimedOut.into() } else { error },
    )
}

/// The send timeout also limits the wait for space in the listener's backlog.
fn dial(path: &Path, timeout: Duration) -> io::Result<UnixStream> {
    let socket =
        net::socket_with(net::AddressFamily::UNIX, net::SocketType::STREAM, net::SocketFlags::CLOEXEC, None)?;
    let (socket, address) = (UnixStream::from(socket), net::SocketAddrUnix::new(path)?);
    socket.set_write_timeout(Some(timeout))?;
    retry_on_intr(|| net::connect(&socket, &address))?;
    socket.set_write_timeout(None)?;
    Ok(socket)
}

fn negotiate(socket: UnixStream, options: &Options) -> io::Result<Connection> {
    let (layout, files) = request_regions(&socket, options)?;
    let [own, peer] = map_offered(&files, layout)?;
    retry_on_intr(|| net::send(&socket, &[0], SendFlags::NOSIGNAL))?;
    Stream::new(socket, Channel::new(own, peer, layout.without_slots()), layout).map(Connection::Shared)
}

/// The first half of the handshake. It is public so that tests can play a faulty client.
#[doc(hidden)]
pub fn request_regions(socket: &UnixStream, options: &Options) -> io::Result<(Layout, [OwnedFd; 2])> {
    let &Options { timeout, slots, slot_bytes } = options;
    let request = Preamble::new(Layout { ring_bytes: 0, slots, slot_bytes }).encode();
    retry_on_intr(|| net::send(socket, &request, SendFlags::NOSIGNAL))?;

    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
    let (mut answer, mut control) = ([0; PREAMBLE_BYTES], net::RecvAncillaryBuffer::new(&mut space));
    socket.set_read_timeout(Some(timeout))?;
    let received = retry_on_intr(|| {
        net::recvmsg(socket, &mut [IoSliceMut::new(&mut answer)], &mut control, RecvFlags::CMSG_CLOEXEC)
    })?;
    socket.set_read_timeout(None)?;
    let files: Vec<OwnedFd> = match control.drain().next() {
        Some(RecvAncillaryMessage::ScmRights(files)) => files.collect(),
        _ => Vec::new(),
    };
    match (Preamble::decode(&answer[..received.bytes]), files.try_into()) {
        (Some(Preamble { version: Preamble::VERSION, layout }), Ok(files)) if layout.is_valid() => {
            Ok((layout, files))
        }
        _ => Err(Violation("the answer is not a valid offer").into()),
    }
}

/// The server's side of [`connect`], for relays and tests. It blocks until the client has confirmed.
pub fn accept(mut socket: UnixStream, ring_bytes: u32) -> io::Result<Stream> {
    let mut request = [0; PREAMBLE_BYTES];
    socket.read_exact(&mut request)?;
    let request = Preamble::decode(&request).ok_or(Violation("the client did not ask for it"))?;
    let layout = Layout { ring_bytes, ..request.layout };
    let offer = Offer::new(layout)?;
    let (answer, files) = (Preamble::new(layout).encode(), offer.descriptors()?);
    let files = files.each_ref().map(AsFd::as_fd);
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
    let mut control = net::SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&files));
    retry_on_intr(|| net::sendmsg(&socket, &[IoSlice::new(&answer)], &mut control, SendFlags::NOSIGNAL))?;
    socket.read_exact(&mut [0])?;
    Stream::new(socket, offer.confirm()?, layout.without_slots())
}

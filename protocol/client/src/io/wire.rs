//! One non-blocking byte stream over any transport.

use super::socket::{Bell, Socket};
use super::tls::Tls;
use crate::address::{Address, Endpoint, Transport};
use crate::options::ConnectOptions;
use ringbolt_shm as shm;
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, mpsc};

pub enum Wire {
    None,
    /// A short-lived thread does what can only block: resolving a name, or negotiating shared memory.
    Dialling(Arc<Bell>, mpsc::Receiver<io::Result<Wire>>),
    Tcp(Socket, Option<Tls>),
    Unix(Socket),
    Shared(Box<shm::Stream>),
}

impl Wire {
    pub fn dial(address: Address, tls: Option<Tls>, options: &ConnectOptions) -> io::Result<Wire> {
        let (timeout, (slots, slot_bytes)) = (options.connection_timeout, options.loan_slots);
        match address.endpoint {
            Endpoint::Host(host, port) => match host.parse() {
                Ok(ip) => Ok(Wire::Tcp(Socket::tcp(SocketAddr::new(ip, port))?, tls)),
                Err(_) => Wire::spawn(move || Ok(Wire::Tcp(Socket::resolve(&host, port, timeout)?, tls))),
            },
            Endpoint::Path(path) if address.transport == Transport::Unix => {
                Socket::unix(&path).map(Wire::Unix)
            }
            Endpoint::Path(path) => Wire::spawn(move || {
                Ok(match shm::connect(&path, &shm::Options { timeout, slots, slot_bytes })? {
                    shm::Connection::Shared(stream) => Wire::Shared(stream.into()),
                    shm::Connection::Socket(socket) => Wire::Unix(Socket(socket.into())),
                })
            }),
        }
    }

    fn spawn(dial: impl FnOnce() -> io::Result<Wire> + Send + 'static) -> io::Result<Wire> {
        let (bell, (sender, receiver)) = (Arc::new(Bell::new()?), mpsc::sync_channel(1));
        let wire = Wire::Dialling(bell.clone(), receiver);
        std::thread::Builder::new().name("ringbolt-dial".into()).spawn(move || {
            if sender.send(dial()).is_ok() {
                bell.ring();
            }
        })?;
        Ok(wire)
    }

    #[inline]
    pub fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Wire::Shared(stream) => stream.read(into),
            Wire::Tcp(socket, Some(tls)) => tls.read(socket, into),
            Wire::Tcp(socket, None) | Wire::Unix(socket) => socket.read(into),
            Wire::None | Wire::Dialling(..) => Err(ErrorKind::WouldBlock.into()),
        }
    }

    #[inline]
    pub fn write(&mut self, from: &[u8]) -> io::Result<usize> {
        match self {
            Wire::Shared(stream) => stream.write(from),
            Wire::Tcp(socket, Some(tls)) => tls.write(socket, from),
            Wire::Tcp(socket, None) | Wire::Unix(socket) => socket.write(from),
            Wire::None | Wire::Dialling(..) => Err(ErrorKind::WouldBlock.into()),
        }
    }

    /// Whether the wire has output of its own.
    #[inline]
    pub fn wants_write(&self) -> bool {
        matches!(self, Wire::Tcp(_, Some(tls)) if tls.wants_write())
    }

    pub fn transport(&self) -> Option<Transport> {
        match self {
            Wire::Shared(_) => Some(Transport::SharedMemory),
            Wire::Tcp(_, Some(_)) => Some(Transport::Tls),
            Wire::Tcp(_, None) => Some(Transport::Tcp),
            Wire::Unix(_) => Some(Transport::Unix),
            Wire::None | Wire::Dialling(..) => None,
        }
    }

    pub fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        match self {
            Wire::Shared(stream) => Some(stream.as_fd()),
            Wire::Tcp(socket, _) | Wire::Unix(socket) => Some(socket.0.as_fd()),
            Wire::Dialling(bell, _) => Some(bell.as_fd()),
            Wire::None => None,
        }
    }
}

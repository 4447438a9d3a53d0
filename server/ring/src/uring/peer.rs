//! Looks up the peer address of a connection, since getpeername(2) does not accept a direct descriptor.
//!
//! From Linux 6.19, io_uring has a command for this. On older kernels, the ring installs an ordinary
//! descriptor, queries it and closes it.
#![allow(unsafe_code)]

use super::entry::with_optlen;
use crate::slot::Slot;
use crate::token::Kind;
use io_uring::{opcode, squeue, types};
use socket2::{SockAddr, SockAddrStorage};
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{FromRawFd, OwnedFd};

/// See io_uring_prep_cmd_getsockname(3).
const SOCKET_URING_OP_GETSOCKNAME: u32 = 5;
const OF_PEER: u32 = 1;

/// The output of the command.
struct Name {
    storage: SockAddrStorage,
    bytes: libc::socklen_t,
}

/// The peer look-ups of one ring.
#[derive(Default)]
pub(crate) struct Peers {
    /// The outputs of the commands in flight, by slot. The kernel points into the boxes.
    names: BTreeMap<u32, Box<Name>>,
    pub lacks_command: bool,
}

/// The result of a look-up.
pub(crate) enum Found {
    Address(Option<SocketAddr>),
    /// The command is unavailable. The caller must restart the look-up, which then installs a descriptor.
    NoCommand,
}

impl Peers {
    /// Builds the entry for a look-up. A slot has at most one in flight.
    pub(crate) fn entry(&mut self, slot: Slot) -> squeue::Entry {
        assert!(!self.names.contains_key(&slot.0), "one look-up at a time a slot");
        let (socket, token) = (types::Fixed(slot.0), Kind::Peer.token(slot.0));
        if self.lacks_command {
            return opcode::FixedFdInstall::new(socket, 0).build().user_data(token);
        }
        let storage = SockAddrStorage::zeroed();
        let name = self.names.entry(slot.0).or_insert(Box::new(Name { bytes: storage.size_of(), storage }));
        // The command-specific bytes start at the field `addr3`.
        let mut own = [0; 16];
        own[..8].copy_from_slice(&(&raw mut name.bytes as u64).to_ne_bytes());
        let command = opcode::UringCmd16::new(socket, SOCKET_URING_OP_GETSOCKNAME)
            .addr(Some(&raw mut name.storage as u64))
            .cmd(own);
        with_optlen(command.build(), OF_PEER).user_data(token)
    }

    /// Interprets the completion of a slot's look-up.
    #[cold]
    pub(crate) fn found(&mut self, slot: Slot, result: i32) -> Found {
        match self.names.remove(&slot.0) {
            Some(name) if result >= 0 => {
                // SAFETY: the kernel has written an address and its length.
                Found::Address(unsafe { SockAddr::new(name.storage, name.bytes) }.as_socket())
            }
            // The kernel is too old, or a security module forbids commands.
            Some(_) if matches!(-result, libc::EOPNOTSUPP | libc::EINVAL | libc::EACCES | libc::EPERM) => {
                self.lacks_command = true;
                Found::NoCommand
            }
            None if result >= 0 => {
                // SAFETY: the kernel has just created this descriptor, and it has no other owner.
                let descriptor = unsafe { OwnedFd::from_raw_fd(result) };
                Found::Address(TcpStream::from(descriptor).peer_addr().ok())
            }
            _ => Found::Address(None),
        }
    }
}

//! Looks up the peer address of a connection, since getpeername(2) does not accept a direct descriptor.
//!
//! From Linux 6.19, io_uring has a command for this. From 6.8, the ring installs an ordinary descriptor,
//! queries it and closes it. Older kernels use [`PlainAccepts`].
#![allow(unsafe_code)]

use super::entry::with_optlen;
use crate::raw::negated;
use crate::slot::{FreeSlots, Slot};
use crate::token::Kind;
use io_uring::{IoUring, opcode, squeue, types};
use socket2::{SockAddr, SockAddrStorage};
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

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

/// Before Linux 6.8, connections are accepted as ordinary descriptors. Their peer is recorded, and then they
/// move into the ring's table.
pub(crate) struct PlainAccepts {
    free_slots: FreeSlots,
    addresses: BTreeMap<Slot, Option<SocketAddr>>,
}

impl PlainAccepts {
    pub fn new(slots: u32) -> PlainAccepts {
        PlainAccepts { free_slots: FreeSlots::new(slots), addresses: BTreeMap::new() }
    }

    /// Takes the result of a successful accept. Returns the slot, or a negated error number.
    #[cold]
    pub fn accepted(&mut self, ring: &IoUring, result: i32) -> i32 {
        // SAFETY: the kernel has just created this descriptor, and it has no other owner.
        self.adopt(ring, unsafe { OwnedFd::from_raw_fd(result) })
    }

    /// Returns the slot, or a negated error number.
    pub fn adopt(&mut self, ring: &IoUring, descriptor: OwnedFd) -> i32 {
        let Some(slot) = self.free_slots.lowest() else { return -libc::ENFILE };
        self.install(ring, slot, descriptor).map_or_else(|error| negated(&error), |()| slot.0 as i32)
    }

    pub fn install(&mut self, ring: &IoUring, slot: Slot, descriptor: OwnedFd) -> io::Result<()> {
        ring.submitter().register_files_update(slot.0, &[descriptor.as_raw_fd()])?;
        self.free_slots.take(slot);
        self.addresses.insert(slot, TcpStream::from(descriptor).peer_addr().ok());
        Ok(())
    }

    pub fn address(&self, slot: Slot) -> Option<SocketAddr> {
        *self.addresses.get(&slot)?
    }

    #[cold]
    pub fn closed(&mut self, slot: Slot) {
        self.addresses.remove(&slot);
        self.free_slots.release(slot);
    }
}

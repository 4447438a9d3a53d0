//! Where a connection comes from. getpeername(2) does not take a direct descriptor: from Linux 6.19 on the
//! ring has a command for it; from 6.8 on an ordinary descriptor can be installed, asked and closed again.
#![allow(unsafe_code)]

use crate::entry::with_optlen;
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

/// What the command writes.
struct Name {
    storage: SockAddrStorage,
    bytes: libc::socklen_t,
}

/// Look-ups of one ring.
#[derive(Default)]
pub(crate) struct Peers {
    /// Of commands in flight, by slot. The kernel points into the boxes.
    names: BTreeMap<u32, Box<Name>>,
    lacks_command: bool,
}

/// What a completion of a look-up comes to.
pub(crate) enum Found {
    Address(Option<SocketAddr>),
    /// It is to be begun again, and then goes the other way.
    NoCommand,
}

impl Peers {
    /// Begins a look-up; one at a time a slot.
    pub(crate) fn entry(&mut self, slot: Slot) -> squeue::Entry {
        assert!(!self.names.contains_key(&slot.0), "one look-up at a time a slot");
        let (socket, token) = (types::Fixed(slot.0), Kind::Peer.token(slot.0));
        if self.lacks_command {
            return opcode::FixedFdInstall::new(socket, 0).build().user_data(token);
        }
        let storage = SockAddrStorage::zeroed();
        let name = self.names.entry(slot.0).or_insert(Box::new(Name { bytes: storage.size_of(), storage }));
        // A command's own bytes begin with the field `addr3`.
        let mut own = [0; 16];
        own[..8].copy_from_slice(&(&raw mut name.bytes as u64).to_ne_bytes());
        let command = opcode::UringCmd16::new(socket, SOCKET_URING_OP_GETSOCKNAME)
            .addr(Some(&raw mut name.storage as u64))
            .cmd(own);
        with_optlen(command.build(), OF_PEER).user_data(token)
    }

    /// The kernel is done with the entry of that slot.
    #[cold]
    pub(crate) fn found(&mut self, slot: Slot, result: i32) -> Found {
        match self.names.remove(&slot.0) {
            Some(name) if result >= 0 => {
                // SAFETY: the kernel has written an address and its length.
                Found::Address(unsafe { SockAddr::new(name.storage, name.bytes) }.as_socket())
            }
            // The kernel is older, or a security module forbids commands.
            Some(_) if matches!(-result, libc::EOPNOTSUPP | libc::EINVAL | libc::EACCES | libc::EPERM) => {
                self.lacks_command = true;
                Found::NoCommand
            }
            None if result >= 0 => {
                // SAFETY: the kernel made this descriptor for us just now, and nobody else knows it.
                let descriptor = unsafe { OwnedFd::from_raw_fd(result) };
                Found::Address(TcpStream::from(descriptor).peer_addr().ok())
            }
            _ => Found::Address(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BufferRingConfig, Completion, Ring, RingConfig, Wait};
    use std::net::TcpListener;

    /// A pipe refuses the command as every socket does before Linux 6.19.
    #[test]
    fn a_peer_is_found_by_the_command_and_alike_once_that_was_refused() {
        let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").expect("a Linux system");
        let kernel: Vec<u32> = release.split(['.', '-']).map_while(|number| number.parse().ok()).collect();
        for listener in ["127.0.0.1:0", "[::1]:0"].into_iter().flat_map(TcpListener::bind) {
            let buffers =
                BufferRingConfig { buffer_bytes: 256, buffers: 2, favoured: None, huge_pages: false };
            let config = RingConfig { entries: 8, completion_entries: 16, slots: 2, buffers };
            let mut ring = Ring::new(config).expect("a ring");
            let client = TcpStream::connect(listener.local_addr().expect("an address")).expect("connect");
            ring.install(Slot(0), listener.accept().expect("accept").0.into()).expect("a free slot");
            ring.install(Slot(1), std::io::pipe().expect("a pipe").0.into()).expect("a free slot");
            let found = [0, 1, 0].map(|slot| {
                ring.look_up_peer(Slot(slot)).expect("look up");
                loop {
                    ring.turn(Wait::Block(None)).expect("turn");
                    if let Some(Completion::Peer { address, .. }) = ring.next() {
                        return (address, ring.peers.lacks_command);
                    }
                }
            });
            let peer = client.local_addr().ok().filter(|_| kernel >= vec![6, 8]);
            assert_eq!(found.map(|(address, _)| address), [peer, None, peer]);
            assert!(found[1].1 && (!found[0].1 || kernel < vec![6, 19]), "{found:?}");
        }
    }
}

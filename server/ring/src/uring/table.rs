//! The sockets of a ring as ordinary descriptors, for kernels whose direct descriptors leak.
//!
//! Before Linux 6.13, the kernel frees a closed direct descriptor only after every older operation on any
//! direct descriptor has ended. A multishot receive need never end, so one client that stays would keep the
//! sockets of all that leave. An ordinary descriptor is freed with its own last operation. It costs a
//! reference count per operation, and counts against the RLIMIT_NOFILE of the whole process.
//!
//! Other threads can reuse the number of a closed descriptor at once. A socket therefore leaves this table
//! when its close is queued, behind all entries that name it, and later entries name no descriptor.
#![allow(unsafe_code)]

use crate::raw::{checked, system_call};
use crate::slot::{FreeSlots, Slot};
use io_uring::squeue::Flags;
use io_uring::types::Fd;
use socket2::SockRef;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, FromRawFd, IntoRawFd, OwnedFd};

/// An operation on this number fails with `EBADF`, as it does on an empty slot of the kernel's table.
const NO_DESCRIPTOR: Fd = Fd(-1);

/// How a submission entry names a socket.
#[derive(Clone, Copy)]
pub(crate) struct Target {
    pub number: Fd,
    pub flags: Flags,
}

impl Target {
    #[inline]
    pub fn direct(slot: Slot) -> Target {
        Target { number: Fd(slot.0 as i32), flags: Flags::FIXED_FILE }
    }
}

pub(super) struct OrdinaryTable {
    /// By slot.
    sockets: Vec<Option<OwnedFd>>,
    free_slots: FreeSlots,
}

impl OrdinaryTable {
    pub fn new(slots: u32) -> OrdinaryTable {
        OrdinaryTable { sockets: Vec::new(), free_slots: FreeSlots::new(slots) }
    }

    #[inline]
    pub fn target(&self, slot: Slot) -> Target {
        let number = self.socket(slot).map_or(NO_DESCRIPTOR, |socket| Fd(socket.as_raw_fd()));
        Target { number, flags: Flags::empty() }
    }

    pub fn peer(&self, slot: Slot) -> Option<SocketAddr> {
        SockRef::from(self.socket(slot)?).peer_addr().ok()?.as_socket()
    }

    /// Takes the result of a successful accept. Returns the slot, or a negated error number.
    #[cold]
    pub fn accepted(&mut self, result: i32) -> i32 {
        // SAFETY: the kernel has just created this descriptor, and it has no other owner.
        self.adopt(unsafe { OwnedFd::from_raw_fd(result) })
    }

    /// Returns the slot, or a negated error number.
    pub fn adopt(&mut self, socket: OwnedFd) -> i32 {
        let Some(slot) = self.free_slots.lowest() else { return -libc::ENFILE };
        self.insert(slot, socket);
        slot.0 as i32
    }

    pub fn install(&mut self, slot: Slot, socket: OwnedFd) -> io::Result<()> {
        let Some(replaced) = self.socket(slot) else {
            self.insert(slot, socket);
            return Ok(());
        };
        // Queued entries may name the old number, so the new socket takes it over.
        // SAFETY: both descriptors are open, and this table owns the one that is replaced.
        let replace = || unsafe { libc::dup3(socket.as_raw_fd(), replaced.as_raw_fd(), libc::O_CLOEXEC) };
        checked(system_call(|| replace() as isize)).map(drop)
    }

    /// Keeps sockets out of a slot.
    pub fn reserve(&mut self, slot: Slot) {
        self.free_slots.take(slot);
    }

    /// Gives up a socket for the kernel to close. Its slot stays in use until [`OrdinaryTable::closed`].
    pub fn remove(&mut self, slot: Slot) -> Fd {
        let socket = self.sockets.get_mut(slot.0 as usize).and_then(Option::take);
        socket.map_or(NO_DESCRIPTOR, |socket| Fd(socket.into_raw_fd()))
    }

    #[cold]
    pub fn closed(&mut self, slot: Slot) {
        if self.socket(slot).is_none() {
            self.free_slots.release(slot);
        }
    }

    #[inline]
    fn socket(&self, slot: Slot) -> Option<&OwnedFd> {
        self.sockets.get(slot.0 as usize)?.as_ref()
    }

    fn insert(&mut self, slot: Slot, socket: OwnedFd) {
        let index = slot.0 as usize;
        if self.sockets.len() <= index {
            self.sockets.resize_with(index + 1, || None);
        }
        self.sockets[index] = Some(socket);
        self.free_slots.take(slot);
    }
}

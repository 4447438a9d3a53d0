//! Socket operations as submission entries.

use super::entry::with_optlen;
use super::peer::Found;
use super::queue::Uring;
use super::table::Target;
use crate::buffers::BUFFER_GROUP;
use crate::completion::Completion;
use crate::connect::ConnectOperation;
use crate::raw::Wait;
use crate::send::SendOperation;
use crate::slot::Slot;
use crate::token::Kind;
use io_uring::types::{Fd, Fixed};
use io_uring::{cqueue, opcode, squeue};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};

/// After so many reads that have left data in the socket, Linux 6.12 interrupts a multishot receive to serve
/// other sockets. When it continues, it misses a reset that has arrived behind the data.
const PARTIAL_READS_MAX: u8 = 32;

impl Uring {
    pub fn install(&mut self, slot: Slot, descriptor: OwnedFd) -> io::Result<()> {
        match &mut self.ordinary {
            Some(table) => table.install(slot, descriptor),
            None => self.io.submitter().register_files_update(slot.0, &[descriptor.as_raw_fd()]).map(drop),
        }
    }

    pub fn adopt(&mut self, ticket: u32, descriptor: OwnedFd) -> io::Result<()> {
        /// `IORING_FILE_INDEX_ALLOC`
        const ANY_SLOT: i32 = -1;
        assert!(!self.adoptions.contains_key(&ticket), "one adoption at a time per ticket");
        let number = Box::new(descriptor.as_raw_fd());
        let (number, _) = self.adoptions.entry(ticket).or_insert((number, descriptor));
        let entry = match self.ordinary {
            Some(_) => opcode::Nop::new().build(),
            None => opcode::FilesUpdate::new(&raw mut **number, 1).offset(ANY_SLOT).build(),
        };
        self.queue(&entry.user_data(Kind::Adopt.token(ticket)))
    }

    pub fn accept(&mut self, listener: u32, descriptor: BorrowedFd<'_>) -> io::Result<()> {
        let accept = opcode::AcceptMulti::new(Fd(descriptor.as_raw_fd()));
        let accept = match self.ordinary {
            Some(_) => accept.flags(libc::SOCK_CLOEXEC),
            None => accept.allocate_file_index(true),
        };
        self.queue(&accept.build().user_data(Kind::Accept.token(listener)))
    }

    pub fn watch_backlog(&mut self, listener: u32, descriptor: BorrowedFd<'_>) -> io::Result<()> {
        let poll = opcode::PollAdd::new(Fd(descriptor.as_raw_fd()), libc::POLLIN as u32);
        self.queue(&poll.build().user_data(Kind::Backlog.token(listener)))
    }

    pub fn look_up_peer(&mut self, slot: Slot) -> io::Result<()> {
        let entry = match self.ordinary {
            Some(_) => opcode::Nop::new().build().user_data(Kind::Peer.token(slot.0)),
            None => self.peers.entry(slot),
        };
        self.queue(&entry)
    }

    /// Returns `None` if the look-up had to be started again.
    pub fn finish_look_up(&mut self, slot: Slot, result: i32) -> Option<Completion> {
        if let Some(table) = &self.ordinary {
            return Some(Completion::Peer { slot, address: table.peer(slot) });
        }
        match self.peers.found(slot, result) {
            Found::Address(address) => Some(Completion::Peer { slot, address }),
            Found::NoCommand => {
                self.look_up_peer(slot).expect("the submission queue takes an entry after an enter");
                None
            }
        }
    }

    /// Whether a multishot receive takes a byte limit. `outside` is a slot beyond the table.
    pub fn can_limit_receives(&mut self, outside: Slot) -> io::Result<bool> {
        assert_eq!(self.in_flight, 0, "the only completion is that of the probe");
        // The kernel validates the entry before it looks for the socket.
        self.receive(outside, 1)?;
        while !self.turn(Wait::Block(None))? {}
        let can_limit = self.next().is_some_and(|probe| probe.result == -libc::EBADF);
        self.partial_reads = (!can_limit).then(Vec::new);
        Ok(can_limit)
    }

    /// Counts a completion of a multishot receive, and cancels the receive at [`PARTIAL_READS_MAX`].
    #[inline(never)]
    pub(super) fn count_partial_read(&mut self, slot: u32, flags: u32) {
        let Some(counts) = &mut self.partial_reads else { return };
        if counts.len() <= slot as usize {
            counts.resize(slot as usize + 1, 0);
        }
        let count = &mut counts[slot as usize];
        if !cqueue::more(flags) {
            *count = 0;
        } else if cqueue::sock_nonempty(flags) {
            *count = count.saturating_add(1);
            if *count == PARTIAL_READS_MAX {
                self.cancel(Kind::Receive, slot).expect("the submission queue takes an entry after an enter");
            }
        }
    }

    /// A `bytes_max` of 0 is no limit.
    #[inline]
    pub fn receive(&mut self, slot: Slot, bytes_max: u32) -> io::Result<()> {
        let Target { number, flags } = self.target(slot);
        let receive = opcode::RecvMulti::new(number, BUFFER_GROUP).build().flags(flags);
        self.queue(&with_optlen(receive.user_data(Kind::Receive.token(slot.0)), bytes_max))
    }

    pub fn receive_once(&mut self, slot: Slot) -> io::Result<()> {
        let Target { number, flags } = self.target(slot);
        let receive = opcode::Recv::new(number, std::ptr::null_mut(), 0).buf_group(BUFFER_GROUP).build();
        let flags = flags | squeue::Flags::BUFFER_SELECT;
        self.queue(&receive.flags(flags).user_data(Kind::Receive.token(slot.0)))
    }

    /// `operation` must not move or change until it completes.
    #[inline]
    pub fn send(&mut self, slot: Slot, operation: &SendOperation) -> io::Result<()> {
        self.queue(&operation.entry(self.target(slot)).user_data(Kind::Send.token(slot.0)))
    }

    /// `operation` must not move until it completes.
    pub fn connect(&mut self, slot: Slot, operation: &ConnectOperation) -> io::Result<()> {
        let address = std::ptr::from_ref(&operation.address).cast();
        let Target { number, flags } = self.target(slot);
        let connect = opcode::Connect::new(number, address, operation.address_bytes);
        self.queue(&connect.build().flags(flags).user_data(Kind::Connect.token(slot.0)))
    }

    pub fn shut_down(&mut self, slot: Slot, how: i32) -> io::Result<()> {
        let Target { number, flags } = self.target(slot);
        let shutdown = opcode::Shutdown::new(number, how).build().flags(flags);
        self.queue(&shutdown.user_data(Kind::ShutDown.token(slot.0)))
    }

    pub fn close(&mut self, slot: Slot) -> io::Result<()> {
        let close = match &mut self.ordinary {
            Some(table) => opcode::Close::new(table.remove(slot)),
            None => opcode::Close::new(Fixed(slot.0)),
        };
        self.queue(&close.build().user_data(Kind::Close.token(slot.0)))
    }

    pub fn watch_doorbell(&mut self, descriptor: BorrowedFd<'_>) -> io::Result<()> {
        let poll = opcode::PollAdd::new(Fd(descriptor.as_raw_fd()), libc::POLLIN as u32).multi(true);
        self.queue(&poll.build().user_data(Kind::Doorbell.token(0)))
    }

    pub fn cancel(&mut self, kind: Kind, index: u32) -> io::Result<()> {
        self.queue(&opcode::AsyncCancel::new(kind.token(index)).build().user_data(Kind::Cancel.token(0)))
    }

    #[inline]
    fn target(&self, slot: Slot) -> Target {
        self.ordinary.as_ref().map_or(Target::direct(slot), |table| table.target(slot))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::buffers::{BufferRing, BufferRingConfig};
    use std::io::Write;
    use std::net::{SocketAddr, TcpListener, TcpStream};
    use std::os::fd::AsFd;

    /// Runs `test` on a ring with two slots.
    fn with_ring(is_direct: bool, test: impl FnOnce(&mut Uring)) {
        let config = BufferRingConfig { buffer_bytes: 256, buffers: 2, favoured: None, huge_pages: false };
        let buffers = BufferRing::new(config).expect("memory");
        match Uring::new(8, 16, 2, is_direct, &buffers) {
            Ok(mut ring) => test(&mut ring),
            Err(error) => {
                writeln!(io::stderr(), "skipped: this test needs io_uring: {error}").expect("stderr");
            }
        }
    }

    fn next_result(ring: &mut Uring) -> i32 {
        while !ring.turn(Wait::Block(None)).expect("turn") {}
        ring.next().expect("a completion").result
    }

    fn peer(ring: &mut Uring, slot: u32) -> Option<SocketAddr> {
        ring.look_up_peer(Slot(slot)).expect("look up");
        loop {
            let result = next_result(ring);
            if let Some(Completion::Peer { address, .. }) = ring.finish_look_up(Slot(slot), result) {
                return address;
            }
        }
    }

    /// A pipe refuses the command as every socket does before Linux 6.19.
    #[test]
    fn a_peer_is_found_before_and_after_the_command_was_refused() {
        for listener in ["127.0.0.1:0", "[::1]:0"].into_iter().flat_map(TcpListener::bind) {
            with_ring(crate::has_direct_descriptors(), |ring| {
                let client = TcpStream::connect(listener.local_addr().expect("an address")).expect("connect");
                ring.install(Slot(0), listener.accept().expect("accept").0.into()).expect("a free slot");
                ring.install(Slot(1), io::pipe().expect("a pipe").0.into()).expect("a free slot");
                let address = client.local_addr().ok();
                assert_eq!([0, 1, 0].map(|slot| peer(ring, slot)), [address, None, address]);
                assert!(ring.peers.lacks_command || ring.ordinary.is_some());
            });
        }
    }

    #[test]
    fn peers_are_known_with_the_operations_of_linux_6_1() {
        with_ring(false, |ring| {
            let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
            ring.accept(0, listener.as_fd()).expect("accept");
            let connect = |ring: &mut Uring, expected: i32| {
                let client = TcpStream::connect(listener.local_addr().expect("an address")).expect("connect");
                assert_eq!(next_result(ring), expected);
                client.local_addr().ok()
            };
            let (first, second) = (connect(ring, 0), connect(ring, 1));
            connect(ring, -libc::ENFILE);
            ring.adopt(7, io::pipe().expect("a pipe").0.into()).expect("adopt");
            assert_eq!(next_result(ring), -libc::ENFILE);
            assert_eq!((peer(ring, 0), peer(ring, 1)), (first, second));
            ring.close(Slot(0)).expect("close");
            assert_eq!(next_result(ring), 0);
            assert_eq!(connect(ring, 0), peer(ring, 0));
            ring.close(Slot(1)).expect("close");
            assert_eq!(next_result(ring), 0);
            ring.adopt(7, io::pipe().expect("a pipe").0.into()).expect("adopt");
            assert_eq!(next_result(ring), 1);
        });
    }
}

//! The ring of one thread: set-up, submission, waiting and teardown.

use crate::backend::{Backend, has_direct_descriptors};
use crate::buffers::{BufferRing, BufferRingConfig, ReceivedBuffer};
use crate::completion::Completion;
use crate::connect::ConnectOperation;
use crate::doorbell::Doorbell;
use crate::epoll::Epoll;
use crate::memory::{Region, RegionBacking};
use crate::raw::Wait;
use crate::send::{Chunk, SendOperation};
use crate::slot::Slot;
use crate::uring::Uring;
use std::collections::{HashMap, VecDeque};
use std::io;
use std::ops::Range;

/// The sizes of a ring's queues, descriptor table and buffers.
#[derive(Clone, Copy, Debug)]
pub struct RingConfig {
    /// The size of the submission queue. Further operations are submitted in several system calls.
    pub entries: u32,
    /// The size of the completion queue.
    pub completion_entries: u32,
    /// The size of the table of sockets, which must not exceed RLIMIT_NOFILE.
    pub slots: u32,
    pub buffers: BufferRingConfig,
}

#[allow(clippy::large_enum_variant, reason = "there is one per thread, and a box would cost an indirection")]
pub(crate) enum Driver {
    Uring(Uring),
    Epoll(Epoll),
}

/// Calls the method of that name on the ring's backend.
macro_rules! dispatch {
    ($ring:ident.$method:ident($($argument:expr),*)) => {
        match &mut $ring.driver {
            $crate::ring::Driver::Uring(driver) => driver.$method($($argument),*),
            $crate::ring::Driver::Epoll(driver) => driver.$method($($argument),*),
        }
    };
}
pub(crate) use dispatch;

/// The shutdowns of one slot that are still in flight.
#[derive(Default)]
pub(crate) struct Shutting {
    pub under_way: u32,
    /// Close the slot once they have completed.
    pub then_close: bool,
}

/// An io_uring or epoll instance with its sockets and receive buffers. Only the thread that created it can
/// use it.
pub struct Ring {
    pub(crate) driver: Driver,
    pub(crate) buffers: BufferRing,
    /// The send in flight on each slot.
    pub(crate) sends: Vec<Option<Box<SendOperation>>>,
    #[allow(clippy::vec_box, reason = "a send keeps its box, which the kernel points into, from use to use")]
    pub(crate) idle_sends: Vec<Box<SendOperation>>,
    pub(crate) connects: Vec<Option<Box<ConnectOperation>>>,
    pub(crate) idle_stagings: Vec<Vec<u8>>,
    pub(crate) doorbell: Option<Doorbell>,
    /// See [`Ring::next_backlog`].
    pub(crate) backlogs: VecDeque<u32>,
    pub(crate) shutting: HashMap<Slot, Shutting>,
    /// The byte limit of one multishot receive, or 0 for no limit.
    pub(crate) receive_bytes_max: u32,
    /// See [`Ring::set_portions`].
    pub(crate) receive_portion: u32,
    pub(crate) send_portion: u32,
    slots: u32,
    /// With `SINGLE_ISSUER`, the ring must stay on the thread that created it.
    _not_send: std::marker::PhantomData<*const ()>,
}

impl Ring {
    /// Creates a ring for the calling thread, with the backend from [`Backend::current`].
    pub fn new(config: RingConfig) -> io::Result<Ring> {
        Ring::with_backend(config, Backend::current())
    }

    /// Like [`Ring::new`], with a given backend.
    pub fn with_backend(config: RingConfig, backend: Backend) -> io::Result<Ring> {
        Ring::with_buffers(config, backend, BufferRing::new(config.buffers)?)
    }

    /// Like [`Ring::with_backend`], with memory for the receive buffers that the caller has mapped before.
    #[doc(hidden)]
    pub fn with_region(config: RingConfig, backend: Backend, region: Region) -> io::Result<Ring> {
        Ring::with_buffers(config, backend, BufferRing::within(config.buffers, region)?)
    }

    fn with_buffers(config: RingConfig, backend: Backend, buffers: BufferRing) -> io::Result<Ring> {
        let RingConfig { entries, completion_entries, slots, .. } = config;
        let driver = match backend {
            Backend::Uring => {
                let is_direct = has_direct_descriptors();
                Driver::Uring(Uring::new(entries, completion_entries, slots, is_direct, &buffers)?)
            }
            Backend::Epoll => Driver::Epoll(Epoll::new(slots)?),
        };
        Ok(Ring {
            driver,
            buffers,
            sends: Vec::new(),
            idle_sends: Vec::new(),
            connects: Vec::new(),
            idle_stagings: Vec::new(),

            doorbell: None,
            backlogs: VecDeque::new(),
            shutting: HashMap::new(),

            receive_bytes_max: 0,
            receive_portion: u32::MAX,
            send_portion: u32::MAX,
            slots,
            _not_send: std::marker::PhantomData,
        })
    }

    /// Submits the queued operations and waits as `wait` specifies. Returns whether completions are
    /// available.
    ///
    /// With io_uring, `Poll` makes no system call when there is nothing to submit or collect.
    pub fn turn(&mut self, wait: Wait) -> io::Result<bool> {
        self.buffers.begin_turn();
        match &mut self.driver {
            Driver::Uring(uring) => uring.turn(wait),
            Driver::Epoll(epoll) => epoll.turn(wait, &mut self.buffers),
        }
    }

    /// Returns the next completion, if one is available.
    #[allow(clippy::should_implement_trait, reason = "none now is not the end: the ring is no iterator")]
    pub fn next(&mut self) -> Option<Completion> {
        loop {
            let raw = dispatch!(self.next())?;
            if let Some(completion) = self.interpret(raw) {
                return Some(completion);
            }
        }
    }

    /// The bytes of a received buffer.
    #[inline]
    pub fn bytes(&self, buffer: &ReceivedBuffer) -> &[u8] {
        self.buffers.bytes(buffer)
    }

    /// The bytes of a received buffer, for a caller that decodes them in place.
    #[inline]
    pub fn bytes_mut<'b>(&'b mut self, buffer: &'b mut ReceivedBuffer) -> &'b mut [u8] {
        self.buffers.bytes_mut(buffer)
    }

    /// Turns a received buffer into a chunk to send. The send's completion returns it.
    pub fn lend(&self, buffer: ReceivedBuffer) -> Chunk {
        Chunk::Received(self.buffers.keep(buffer))
    }

    /// Returns a buffer to the ring for further receives.
    #[inline]
    pub fn recycle(&mut self, buffer: ReceivedBuffer) {
        self.buffers.recycle(buffer);
    }

    /// Limits the number of receive buffers in use. If the kernel already has more, it fills each of them
    /// once more.
    pub fn limit_buffers(&mut self, most: u16) {
        self.buffers.limit(most);
    }

    /// Limits the bytes received into each buffer, including the buffers that the kernel already has.
    ///
    /// # Panics
    /// Panics if `bytes` is 0 or exceeds the buffer size.
    pub fn set_fill(&mut self, bytes: u32) {
        self.buffers.set_fill(bytes);
    }

    /// The number of receive buffers that the kernel has, including those with uncollected completions.
    #[inline]
    pub fn buffers_provided(&self) -> u16 {
        self.buffers.provided()
    }

    /// The number of receive buffers that [`Ring::limit_buffers`] allows.
    pub fn buffers_total(&self) -> u16 {
        self.buffers.usable()
    }

    /// The number of receive buffers that the kernel may fill. A buffer with an uncollected completion counts
    /// as free.
    pub fn buffers_free(&self) -> u16 {
        self.buffers.free()
    }

    pub fn buffers_backing(&self) -> RegionBacking {
        self.buffers.backing()
    }

    /// Where the receive buffers are mapped. They have a line of their own in numa_maps(5).
    #[doc(hidden)]
    pub fn buffers_addresses(&self) -> Range<usize> {
        self.buffers.addresses()
    }

    /// Whether the receive buffers are locked in memory.
    pub fn buffers_locked(&self) -> bool {
        self.buffers.locked()
    }

    /// The size of the descriptor table.
    pub fn slots(&self) -> u32 {
        self.slots
    }

    pub fn backend(&self) -> Backend {
        match self.driver {
            Driver::Uring(_) => Backend::Uring,
            Driver::Epoll(_) => Backend::Epoll,
        }
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        if let Driver::Uring(uring) = &mut self.driver
            && !uring.quiesce()
        {
            // The kernel may still use this memory, so it can never be freed.
            std::mem::forget(std::mem::take(&mut self.sends));
            std::mem::forget(std::mem::take(&mut self.connects));
            self.buffers.leak();
        }
    }
}

impl std::fmt::Debug for Ring {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Ring").field("backend", &self.backend()).finish_non_exhaustive()
    }
}

//! The io_uring data plane: one ring a thread, sockets as direct descriptors, multishot receives
//! into a ring of provided buffers, and calls on files. Where io_uring is unavailable, the same interface
//! runs on epoll (see [`Backend`]).
//!
//! Everything unsafe about io_uring is settled here, by ownership: bytes to send move into the ring
//! and come back when the kernel is done with them; received bytes are lent until they are recycled.
//! The callers (the server's edge and the load generator) stay free of unsafe code.

mod address;
mod adopt;
mod allocator;
mod backend;
mod buffers;
mod completion;
mod connect;
mod descriptors;
mod doorbell;
mod epoll;
mod file;
mod filing;
mod memory;
mod operations;
mod raw;
mod rights;
mod ring;
mod send;
mod slices;
mod slot;
mod token;
mod uring;

pub use address::{Address, UNIX_PATH_BYTES_MAX};
pub use adopt::adopt;
pub use allocator::{Allocator, collect_free_pages, purge_free_pages};
pub use backend::{Backend, uring_unavailable};
pub use buffers::{BufferRingConfig, LentBuffer, ReceivedBuffer};
pub use completion::{AcceptOutcome, Completion, ReceiveOutcome};
pub use descriptors::{descriptor_limit, raise_descriptor_limit};
pub use doorbell::Doorbell;
pub use file::{FileCall, FileOutcome, FlushForm};
pub use memory::{Region, RegionBacking};
pub use raw::Wait;
pub use ring::{Ring, RingConfig};
pub use send::Chunk;
pub use slices::ask_for_short_slices;
pub use slot::Slot;

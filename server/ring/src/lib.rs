//! A safe interface to io_uring, with one ring per thread. It offers a table of sockets, multishot receives
//! into provided buffers, and file operations. Where io_uring is unavailable, the same interface runs on
//! epoll (see [`Backend`]).
//!
//! Ownership makes the interface safe. Bytes to send move into the ring and return when the kernel is done
//! with them. Received bytes are lent to the caller until it recycles them. The callers, which are the
//! server's I/O layer and the load generator, need no unsafe code.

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
mod node_heap;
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
pub use allocator::{Allocator, collect_free_pages, delay_purges, purge_free_pages, reserve_sparingly};
pub use backend::{Backend, has_direct_descriptors, uring_unavailable};
pub use buffers::{BufferRingConfig, LentBuffer, ReceivedBuffer};
pub use completion::{AcceptOutcome, Completion, ReceiveOutcome};
pub use descriptors::{descriptor_limit, raise_descriptor_limit};
pub use doorbell::Doorbell;
pub use file::{FileCall, FileOutcome, FlushForm};
pub use memory::{Region, RegionBacking};
#[doc(hidden)]
pub use node_heap::NodeHeap;
pub use raw::Wait;
pub use ring::{Ring, RingConfig};
pub use send::Chunk;
pub use slices::ask_for_short_slices;
pub use slot::Slot;

//! The io_uring backend: sockets are direct descriptors, and a turn submits all operations in one call.

mod entry;
mod files;
mod peer;
mod queue;
mod sockets;

pub(crate) use queue::Uring;

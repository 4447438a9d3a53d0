//! The io_uring backend: a turn submits all operations in one call. Sockets are direct descriptors, except
//! on kernels where those leak.

mod entry;
mod files;
mod peer;
mod probe;
mod queue;
mod sockets;
mod table;

pub(crate) use queue::Uring;
pub(crate) use table::Target;

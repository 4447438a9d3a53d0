//! The epoll backend: produces io_uring's completions from readiness events and ordinary system calls.
//!
//! Sends, connects, shutdowns and closes run when they are requested. Receives and accepts run in `turn`.
//! Completions become visible only at the end of `turn`, so a loop over them always ends.

mod driver;
mod poller;
mod socket;
mod workers;

pub(crate) use driver::Epoll;

//! A byte stream in shared memory, between two processes that need not trust each other.
//!
//! Each side writes one region and maps the other read-only. The Unix socket that carried the regions stays
//! open: a byte on it wakes the peer, and its end is the end of the stream. While both sides poll, neither
//! makes a system call.
//!
//! Clients call [`connect`] and use the [`Stream`] like a non-blocking socket. A server with its own event
//! loop uses [`Offer`] and [`Channel`]. `docs/reference/shared-memory.md` specifies the format.

mod channel;
mod connect;
mod handshake;
mod layout;
mod loan;
mod region;
mod stream;
#[cfg(test)]
mod tests;
mod unread;
mod wakeup;

pub use channel::{Channel, Probe, Violation};
pub use connect::{Connection, Options, accept, connect, request_regions};
pub use handshake::{Offer, PREAMBLE_BYTES, Preamble};
pub use layout::{Layout, POOL_BYTES_MAX, RING_BYTES_MAX, RING_BYTES_MIN, SLOTS_MAX};
pub use loan::{Lender, Loan};
pub use region::Region;
pub use stream::Stream;
#[doc(hidden)]
pub use unread::has_unread_output;
pub use wakeup::Interest;

/// The tests compile `wakeup` a second time, with loom's atomics.
use std::sync::atomic;

//! The leader of an account's stored output.
//!
//! Each task has one subject, and each write is one message. The leader keeps a *channel* for each task that
//! has a writer or a viewer. A channel holds the end of the output and a *view* of the task, which the ledger
//! supplies on request, so a write needs neither the disk's reads nor the ledger.

mod channel;
pub(super) mod cursor;
mod erasure;
mod expiry;
mod orphans;
pub(super) mod page;
mod record;
mod replay;
pub mod request;
pub mod state;
mod viewers;
mod winners;
mod writes;

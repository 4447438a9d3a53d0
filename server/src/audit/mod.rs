//! The audit log without its I/O: events, the coalescing of floods, the hash chain and its verification. See
//! `docs/operating/security.md`.

mod chain;
mod coalesce;
mod event;
mod verify;

pub use chain::{Chain, Key, State};
pub use coalesce::Coalescer;
pub use event::Event;
pub use verify::{Expected, Verifier};

//! The audit log without its file: events, how floods of them are summed up, how lines are chained, and how a
//! chain is checked (docs/operating/audit.md).

mod chain;
mod coalesce;
mod event;
mod verify;

pub use chain::{Chain, Key, State};
pub use coalesce::Coalescer;
pub use event::Event;
pub use verify::{Expected, Verifier};

//! Several generator processes that start together. Each measures only its own messages, so their clocks
//! need not agree.
//!
//! The lead talks to a worker in lines over its standard input and output, which also works through ssh: it
//! sends a job, the worker answers `ready` once it is connected, the lead sends `go`, and the worker
//! answers with its result. The end of its input interrupts a worker.

mod lead;
mod merge;
mod worker;

pub use lead::{Member, measure};
pub use merge::merge;
pub use worker::serve;

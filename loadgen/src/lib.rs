//! The load generator: thread-per-core on io_uring, open-loop, every delivery checked.

pub mod ab;
pub mod check;
pub mod cli;
pub mod compare;
pub mod crowd;
pub mod demo;
pub mod dialect;
mod encoding;
pub mod engine;
pub mod find_max;
mod fleet;
pub mod histogram;
pub mod host;
pub mod interrupts;
pub mod judge;
pub mod limit;
pub mod output;
pub mod parse;
pub mod payload;
pub mod peers;
mod programs;
pub mod progress;
pub mod result;
pub mod sequence;
pub mod server_process;
pub mod streams;
mod sweep;
pub mod targets;
#[doc(hidden)]
pub mod tasks;
pub mod transport;
pub mod trial;
pub mod tuning;
pub mod validate;
mod words;
pub mod workload;

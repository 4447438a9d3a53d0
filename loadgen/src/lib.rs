//! The load generator: thread-per-core on io_uring, open-loop, every delivery checked.

pub mod balance;
pub mod builds;
pub mod check;
pub mod cli;
pub mod compare;
mod cores;
pub mod crowd;
mod encoding;
pub mod engine;
mod files;
pub mod find_max;
mod fleet;
pub mod host;
pub mod judge;
pub mod launcher;
mod metrics;
pub mod observer;
pub mod output;
pub mod progress;
mod reach;
pub mod remote;
pub mod result;
pub mod secrets;
mod series;
pub mod streams;
pub mod targets;
#[doc(hidden)]
pub mod tasks;
pub mod trial;
mod tuning;
mod words;

use ringbolt_driver::{client, meter, parse, production};
pub use ringbolt_driver::{dialect, histogram, interrupts, outage, transport, workload};

//! The leader's part in atomic batches, fast batches, counters and message schedules.

mod atomic;
mod fast;
mod intake;
mod schedules;
pub mod state;
mod totals;

//! The engine: drivers on their cores, the run's clock, and the merging of what they measured.

mod drivers;
mod leftovers;
mod messages;
mod strangers;
mod supervisor;

pub(crate) use drivers::{Stage, run_drivers};
pub(crate) use leftovers::{Leftovers, Tenants};
pub use messages::run;
pub(crate) use messages::run_messages;
pub use ringbolt_driver::messages::TOO_SLOW;
pub(crate) use strangers::find_strangers;
pub use supervisor::Outcome;

//! The engine: drivers on their cores, the run's clock, and the merging of what they measured.

mod drivers;
mod leftovers;
mod members;
mod messages;
mod meter;
mod pacer;
pub mod recorder;
mod scene;
mod shared;
mod strangers;
mod supervisor;

pub(crate) use drivers::{Stage, run_drivers};
pub(crate) use leftovers::{Leftovers, Tenants};
pub use messages::{TOO_SLOW, run};
pub(crate) use meter::Meter;
pub(crate) use scene::own_prefix;
pub(crate) use strangers::find_strangers;
pub use supervisor::Outcome;

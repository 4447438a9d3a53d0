//! What each message of `ringbolt-loadgen` passes through: its clients, loads and meters.
//!
//! It is a package of its own so that the profiles `demo` and `dev` can optimize it alone. Generic code is
//! compiled at the level of its user, so the loop takes a load as a trait object. Code that only prepares or
//! reports a run belongs to `ringbolt-loadgen`.

pub mod client;
pub mod dialect;
pub mod histogram;
pub mod interrupts;
pub mod limit;
pub mod messages;
pub mod meter;
pub mod outage;
pub mod parse;
pub mod payload;
pub mod production;
pub mod sequence;
pub mod streams;
pub mod tasks;
pub mod transport;
pub mod workload;

//! How the time by which messages, sessions and grants expire relates to the system clock.

use crate::base::ids::Nanos;

#[derive(Clone, Copy, Debug, Default)]
pub struct ClockStatus {
    /// The nanoseconds by which the system clock is behind the majority's.
    pub correction: i64,
    /// This node has not learnt the majority's time, so its own may be ahead by any amount.
    pub is_unknown: bool,
    /// The nanoseconds by which the time may still be corrected forward. `u64::MAX` if there is no bound.
    pub lag_max: u64,
    /// When the time last stepped forward.
    pub stepped_at: Option<Nanos>,
}

//! The times in which a run's connections had no server.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Outage {
    /// The node that was lost.
    pub address: String,
    /// From the start of the measured part.
    pub start_seconds: f64,
    pub seconds: f64,
    /// The connections that had to move.
    pub connections: u32,
    /// The deliveries that were lost in it.
    pub lost: u64,
}

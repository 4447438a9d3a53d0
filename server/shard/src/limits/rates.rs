//! Which rates hold, and for whom.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// All are a second; 0 is no limit.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Rates {
    pub messages: Scoped,
    pub bytes: Scoped,
    /// Subscriptions that a connection makes or ends.
    pub changes: u64,
    /// What is allowed in so long a time may come at once.
    pub burst_nanos: u64,
    pub policy: RatePolicy,
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Scoped {
    pub connection: u64,
    pub user: u64,
    pub account: u64,
    pub server: u64,
    /// Those that have their own, by name.
    pub users: BTreeMap<String, u64>,
    pub accounts: BTreeMap<String, u64>,
}

/// What becomes of a message beyond a rate.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub enum RatePolicy {
    /// It waits, and its connection is not read from.
    #[default]
    Pause,
    Drop,
    Close,
}

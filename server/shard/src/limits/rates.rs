//! Rate limit settings.
//!
//! Traffic costs time: at 1000 per second, a message costs a millisecond. A connection has its own time. That
//! of a user, an account or the server is leased to the shards in small amounts (docs/decisions/0025).

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// All rates are per second. 0 is unlimited.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Rates {
    pub messages: Scoped,
    pub bytes: Scoped,
    /// Subscribe and unsubscribe operations per connection.
    pub changes: u64,
    /// The allowance for this period may be used at once.
    pub burst_nanos: u64,
    pub policy: RatePolicy,
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Scoped {
    pub connection: u64,
    pub user: u64,
    pub account: u64,
    pub server: u64,
    /// Overrides by name.
    pub users: BTreeMap<String, u64>,
    pub accounts: BTreeMap<String, u64>,
}

/// The action for a message that exceeds a rate limit.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub enum RatePolicy {
    /// The message waits and its connection is paused.
    #[default]
    Pause,
    Drop,
    Close,
}

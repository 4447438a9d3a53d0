//! The actions that the auth service returns, to be performed in order.

use ringbolt_shard::ShardId;
use ringbolt_shard::control::ControlCommand;

#[derive(Debug)]
pub enum Output {
    To(ShardId, ControlCommand),
    ToAll(ControlCommand),
    /// Fetch an account JWT, and report the result even if it is a failure.
    Fetch {
        account: String,
        url: String,
    },
    /// Read the keys of the OpenID Connect provider, and report that with this number.
    FetchKeys(u64),
    /// An account was loaded, updated or deleted.
    Account {
        change: Change,
        number: u16,
        key: String,
        name: String,
        issuer: String,
    },
    /// The audit record of a request to change accounts.
    Audit(serde_json::Value),
    Warning(String),
    /// Why a resolver that started empty may still lack accounts. `None` once it has them all.
    Incomplete(Option<String>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    Loaded,
    Updated,
    Deleted,
}

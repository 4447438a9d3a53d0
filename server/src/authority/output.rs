//! What the authority asks of whoever runs it, in order.

use ringbolt_shard::ShardId;
use ringbolt_shard::control::ControlCommand;

#[derive(Debug)]
pub enum Output {
    To(ShardId, ControlCommand),
    ToAll(ControlCommand),
    /// The JWT of an account is to be got from this URL, and handed in whatever comes of that.
    Fetch {
        account: String,
        url: String,
    },
    /// An account is in force, anew or no more: its key, its name, and who has signed for it.
    Account {
        change: Change,
        number: u16,
        key: String,
        name: String,
        issuer: String,
    },
    /// A client has asked for a change of accounts: who, and what it is answered.
    Asked(serde_json::Value),
    Warning(String),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    Loaded,
    Updated,
    Deleted,
}

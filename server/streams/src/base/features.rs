//! The version and the features that a node advertises. These types are part of the storage and wire formats.
//!
//! A new log command, message between nodes or stream option waits until every node has it: give it the next
//! bit here, and check the `features` of the view before writing it. Those are empty until the node has
//! loaded its metadata. Nothing checks the first 15 bits, because every node that can link to this one has
//! them. They are still advertised, or a node of version 0.6.0 would switch those features off.

use serde::{Deserialize, Serialize};

/// A set of features, one bit each.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Features(u64);

impl Features {
    /// The name of each bit, from the lowest.
    const NAMES: [&str; 17] = [
        "clocks",
        "current_replicas",
        "local_zone",
        "group_members",
        "key_order",
        "node_health",
        "private_replies",
        "tasks",
        "task_pages",
        "mqtt_outboxes",
        "winning_runs",
        "task_deletion",
        "steady_groups",
        "task_erasure",
        "task_waits",
        "clock_jumps",
        "staged_restores",
    ];
    pub const CLOCK_JUMPS: Features = Features(1 << 15);
    pub const STAGED_RESTORES: Features = Features(1 << 16);
    pub const ALL: Features = Features((1 << Features::NAMES.len()) - 1);

    pub fn has(self, feature: Features) -> bool {
        self.0 & feature.0 == feature.0
    }

    pub fn shared_with(self, other: Features) -> Features {
        Features(self.0 & other.0)
    }

    /// The names of the features that this version knows.
    pub fn names(self) -> Vec<&'static str> {
        (0..)
            .zip(Features::NAMES)
            .filter(|(bit, _)| self.has(Features(1 << bit)))
            .map(|(_, name)| name)
            .collect()
    }
}

/// The default stands for a node that has not advertised its release yet.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Release {
    pub version: String,
    pub features: Features,
}

impl Release {
    pub fn current() -> Release {
        Release { version: env!("CARGO_PKG_VERSION").to_owned(), features: Features::ALL }
    }
}

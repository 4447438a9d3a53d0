//! The version and the features that a node advertises. These types are part of the storage and wire formats.
//!
//! A node uses a feature only while every node has it. To add a log command, a message between nodes or a
//! stream option, give it the next bit here and check [`Features::has`] before writing it.

use serde::{Deserialize, Serialize};

/// A set of features, one bit each.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Features(u64);

impl Features {
    /// Heartbeats report clocks, and logs may hold `Command::Clock`.
    pub const CLOCKS: Features = Features(1);
    /// A leader replies to `ReplicaMessage::AskCurrent`.
    pub const CURRENT_REPLICAS: Features = Features(1 << 1);
    /// A schedule may have the time zone `Local`.
    pub const LOCAL_ZONE: Features = Features(1 << 2);
    /// Shards report the members of durable groups, whose consumers have options and publish outcomes.
    pub const GROUP_MEMBERS: Features = Features(1 << 3);
    /// A consumer may have one message in flight per key.
    pub const KEY_ORDER: Features = Features(1 << 4);
    /// Nodes probe their links. Leaders report lag to followers, compare histories with them, and offer
    /// removed ranges to full ones. A founder completes a stream on a majority of its nodes.
    pub const NODE_HEALTH: Features = Features(1 << 5);
    /// The reply subject of a forwarded request may include the only client that may receive the answer.
    pub const PRIVATE_REPLIES: Features = Features(1 << 6);
    /// Servers answer the requests of tasks, and logs may hold `Command::TaskRecords` and `Command::TaskJob`.
    pub const TASKS: Features = Features(1 << 7);
    /// The index pages of a stream of task records may hold the names of its subjects.
    pub const TASK_PAGES: Features = Features(1 << 8);
    /// The leader of an MQTT store sends the copies in its outboxes to other regions.
    pub const MQTT_OUTBOXES: Features = Features(1 << 9);
    /// The leader of `TASKS` names the run that has ended a step to the leader of the stored output.
    pub const WINNING_RUNS: Features = Features(1 << 10);
    /// The streams of tasks remove what belongs to deleted and expired tasks. The ledger serves answers and
    /// `inspect`, and queues report whether they keep inputs. Tasks expire in portions, and queues keep the
    /// limits of tenants in bookmarks.
    pub const TASK_DELETION: Features = Features(1 << 11);
    /// Nodes report their stalled shards, so healthy groups do without ticks.
    pub const STEADY_GROUPS: Features = Features(1 << 12);

    /// Deletions log marks, queues withhold their jobs, and nodes overwrite the bytes of deleted tasks.
    /// Queues report where their jobs come from and which run has started or ended each.
    pub const TASK_ERASURE: Features = Features(1 << 13);
    /// Queues tell the ledger why a job does not start.
    pub const TASK_WAITS: Features = Features(1 << 14);

    const NAMES: [(Features, &str); 15] = [
        (Features::CLOCKS, "clocks"),
        (Features::CURRENT_REPLICAS, "current_replicas"),
        (Features::LOCAL_ZONE, "local_zone"),
        (Features::GROUP_MEMBERS, "group_members"),
        (Features::KEY_ORDER, "key_order"),
        (Features::NODE_HEALTH, "node_health"),
        (Features::PRIVATE_REPLIES, "private_replies"),
        (Features::TASKS, "tasks"),
        (Features::TASK_PAGES, "task_pages"),
        (Features::MQTT_OUTBOXES, "mqtt_outboxes"),
        (Features::WINNING_RUNS, "winning_runs"),
        (Features::TASK_DELETION, "task_deletion"),
        (Features::STEADY_GROUPS, "steady_groups"),
        (Features::TASK_ERASURE, "task_erasure"),
        (Features::TASK_WAITS, "task_waits"),
    ];
    pub const ALL: Features = Features((1 << Features::NAMES.len()) - 1);

    pub const OF_0_4_0: Features = Features((1 << 10) - 1);
    pub const OF_0_5_0: Features = Features((1 << 12) - 1);

    pub fn has(self, feature: Features) -> bool {
        self.0 & feature.0 == feature.0
    }

    pub fn shared_with(self, other: Features) -> Features {
        Features(self.0 & other.0)
    }

    /// The names of the features that this version knows.
    pub fn names(self) -> Vec<&'static str> {
        Features::NAMES.iter().filter(|(feature, _)| self.has(*feature)).map(|&(_, name)| name).collect()
    }
}

/// The default stands for version 0.2.0, which advertises nothing.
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

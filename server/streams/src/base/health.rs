//! The problems that make a node unhealthy, and their effects. The set is part of the wire format.

use serde::{Deserialize, Serialize};

/// The position of a variant is its bit in [`Problems`], so new ones must follow the last.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Problem {
    Unreachable,
    DiskFailed,
    DiskFull,
    DiskStalled,
    StorageLimit,
    MemoryFull,
    BrokenLinks,
    NoProgress,
    WrongClock,
    Unsupported,
    Removed,
    Lagging,
    LongQueues,
    SaturatedCpu,
    SlowNetwork,
    ShardStalled,
    CutLink,
}

/// Each problem with its name and its description, at the position of its bit.
const PROBLEMS: [(Problem, &str, &str); 17] = [
    (Problem::Unreachable, "unreachable", "it is unreachable"),
    (Problem::DiskFailed, "disk_failed", "its disk has failed"),
    (Problem::DiskFull, "disk_full", "its disk is full"),
    (Problem::DiskStalled, "disk_stalled", "its disk takes over a second per write"),
    (Problem::StorageLimit, "storage_limit", "its streams have reached its storage limit"),
    (Problem::MemoryFull, "memory_full", "its memory is full"),
    (Problem::BrokenLinks, "broken_links", "its links to most servers delay or drop large packets"),
    (Problem::NoProgress, "no_progress", "it led a stream and could not commit"),
    (Problem::WrongClock, "wrong_clock", "its clock differs from the majority's"),
    (Problem::Unsupported, "unsupported", "its version cannot decode what other servers send"),
    (Problem::Removed, "removed", "it was removed from the cluster, and needs an empty store to rejoin"),
    (Problem::Lagging, "lagging", "some of its replicas are behind their leaders"),
    (Problem::LongQueues, "long_queues", "its send queues are long"),
    (Problem::SaturatedCpu, "saturated_cpu", "its CPU is saturated"),
    (Problem::SlowNetwork, "slow_network", "its network is slow"),
    (Problem::ShardStalled, "shard_stalled", "one of its shards does not respond"),
    (Problem::CutLink, "cut_link", "it cannot reach a server that others reach"),
];

impl Problem {
    /// The name in JSON and in the labels of metrics.
    pub fn name(self) -> &'static str {
        PROBLEMS[self as usize].1
    }

    /// A sentence about the node.
    pub fn description(self) -> &'static str {
        PROBLEMS[self as usize].2
    }

    /// Whether the node fails its own health check. Load and limits do not, because all nodes tend to reach
    /// them together, and clients must still connect to free space. Nor does a cut link: it has two ends,
    /// and both serve their clients once the leaders have moved.
    pub fn fails_health_check(self) -> bool {
        use Problem::{CutLink, LongQueues, MemoryFull, SaturatedCpu, SlowNetwork, StorageLimit};
        !matches!(self, StorageLimit | MemoryFull | LongQueues | SaturatedCpu | SlowNetwork | CutLink)
    }

    /// Whether a new replica would not become current on the node. Placement chooses such a node last, and a
    /// new stream does not wait for it.
    pub fn prevents_storing(self) -> bool {
        use Problem::{
            BrokenLinks, DiskFailed, DiskFull, DiskStalled, MemoryFull, ShardStalled, StorageLimit,
        };
        matches!(
            self,
            DiskFailed | DiskFull | DiskStalled | StorageLimit | MemoryFull | BrokenLinks | ShardStalled
        )
    }

    /// Whether the node hands over even its idle streams. Each replica notices the other problems by itself.
    pub fn prevents_leading(self) -> bool {
        matches!(self, Problem::DiskStalled | Problem::BrokenLinks)
    }
}

/// A set of problems. Bits that this version does not know are ignored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Problems(u32);

impl Problems {
    /// The problems whose condition holds.
    pub fn of(conditions: impl IntoIterator<Item = (Problem, bool)>) -> Problems {
        let bits = conditions.into_iter().map(|(problem, holds)| u32::from(holds) << problem as u32);
        Problems(bits.fold(0, |all, bit| all | bit))
    }

    pub fn union(self, other: Problems) -> Problems {
        Problems(self.0 | other.0)
    }

    pub fn has(self, problem: Problem) -> bool {
        self.0 & 1 << problem as u32 != 0
    }

    pub fn iter(self) -> impl Iterator<Item = Problem> {
        PROBLEMS.iter().map(|&(problem, ..)| problem).filter(move |&problem| self.has(problem))
    }

    pub fn is_empty(self) -> bool {
        self.iter().next().is_none()
    }

    /// The descriptions of all problems, in one line.
    pub fn description(self) -> String {
        self.iter().map(Problem::description).collect::<Vec<_>>().join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_each_problem_at_its_bit() {
        for (bit, &(problem, ..)) in PROBLEMS.iter().enumerate() {
            assert_eq!(problem as usize, bit);
        }
    }

    #[test]
    fn a_problem_of_a_later_version_is_ignored() {
        assert!(Problems(1 << 31).is_empty());
    }
}

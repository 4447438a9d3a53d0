//! How many shards run, on which cores, and with which I/O backend.

use super::resources::Resources;
use ringbolt_ring::Backend;
use ringbolt_shard::limits::SHARDS_MAX;

/// By default a shard is added only if the host has this much memory for it.
const MEMORY_BYTES_PER_SHARD: usize = 64 << 20;
/// Submission entries of a shard's ring, and the memory that it locks. A turn that needs more entries submits
/// in several calls.
const FULL_RING: (u32, u64) = (1024, 216 << 10);
const SMALL_RING: (u32, u64) = (256, 64 << 10);
const SMALLEST_RING: (u32, u64) = (128, 40 << 10);
/// What an executor locks: glommio registers at least 64 KiB with each of its three rings.
const EXECUTOR_BYTES: u64 = 216 << 10;
/// glommio refuses to start below this limit. So few rings fit there that epoll on all cores is preferred.
const MEMLOCK_BYTES_MIN: u64 = 512 << 10;

/// By default a server admits so many connections, if it has `BYTES_PER_CONNECTION` for each.
const CONNECTIONS: usize = 128 << 10;
/// What an idle connection takes in the server and in the kernel.
const BYTES_PER_CONNECTION: usize = 4 << 10;
const CONNECTIONS_PER_SHARD_MIN: usize = 16 << 10;

/// The default limit on one shard's connections.
pub(super) fn default_connections_max(memory_bytes_max: usize, shards: usize) -> usize {
    let total = CONNECTIONS.min(memory_bytes_max / BYTES_PER_CONNECTION);
    total.div_ceil(shards.max(1)).max(CONNECTIONS_PER_SHARD_MIN)
}

/// Which shard gets a new connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ConnectionPlacement {
    #[default]
    Balanced,
    /// The shard on the CPU that receives the connection's packets.
    Interrupt,
    /// The shard whose listener the kernel has chosen.
    Hash,
}

impl ConnectionPlacement {
    pub(super) const CHOICES: [(&'static str, ConnectionPlacement); 3] =
        [("balanced", Self::Balanced), ("interrupt", Self::Interrupt), ("hash", Self::Hash)];

    /// Whether shards give each other the sockets that they accept.
    pub fn hands_over(self, shards: usize) -> bool {
        self != ConnectionPlacement::Hash && shards > 1
    }
}

/// What the settings and the host decide about the shards' threads, apart from their cores.
#[derive(Clone, Debug, Default)]
pub struct Placement {
    /// `None`: io_uring if it is available.
    pub io: Option<Backend>,
    pub connections: ConnectionPlacement,
    /// The `cores` setting was given, so shards never release their pins.
    pub is_fixed: bool,
    /// The host limit that made the default shard count lower than the number of allowed cores.
    pub limited_by: Option<String>,
}

impl Resources {
    /// The default shard count and the limit that lowered it, if any.
    pub(super) fn default_shards(&self, uses_uring: impl FnOnce() -> bool) -> (usize, Option<String>) {
        let mut least = (self.cores.len(), None);
        let mut lower = |shards: usize, limit: String| {
            if shards.max(1) < least.0 {
                least = (shards.max(1), Some(limit));
            }
        };
        lower(
            SHARDS_MAX,
            format!("the maximum of {SHARDS_MAX} shards ({} CPUs are allowed)", self.cores.len()),
        );
        if let Some(cpus) = self.cpu_quota {
            lower(cpus.ceil() as usize, format!("the cgroup's quota of {cpus} CPUs"));
        }
        let memory = self.usable_memory();
        lower(memory / MEMORY_BYTES_PER_SHARD, format!("{} MiB of memory", memory >> 20));
        let rings = (self.lockable_bytes() / SMALLEST_RING.1) as usize;
        if rings < self.cores.len() && self.memlock_bytes >= MEMLOCK_BYTES_MIN && uses_uring() {
            let limit = self.memlock_bytes >> 10;
            lower(rings, format!("RLIMIT_MEMLOCK of {limit} KiB (`ulimit -l`, LimitMEMLOCK=)"));
        }
        least
    }

    pub(super) fn ring_entries(&self, shards: usize) -> u32 {
        self.ring(shards).0
    }

    /// How many of these shards get a glommio executor. Their rings carry the traffic, so those come first.
    pub(crate) fn executors(&self, shards: usize) -> usize {
        if !self.has_topology || self.memlock_bytes < MEMLOCK_BYTES_MIN {
            return 0;
        }
        let spare_bytes = self.lockable_bytes().saturating_sub(shards as u64 * self.ring(shards).1);
        shards.min((spare_bytes / EXECUTOR_BYTES) as usize)
    }

    /// The lowest RLIMIT_MEMLOCK with which this many shards can use io_uring.
    pub fn memlock_bytes_needed(&self, shards: usize) -> u64 {
        if self.rings_are_charged { shards as u64 * SMALLEST_RING.1 } else { 0 }
    }

    fn ring(&self, shards: usize) -> (u32, u64) {
        match self.lockable_bytes() / shards.max(1) as u64 {
            bytes if bytes >= FULL_RING.1 + EXECUTOR_BYTES => FULL_RING,
            bytes if bytes >= SMALL_RING.1 => SMALL_RING,
            _ => SMALLEST_RING,
        }
    }

    /// The limit is per user, so a quarter is left for other processes such as the load generator.
    fn lockable_bytes(&self) -> u64 {
        if self.rings_are_charged { self.memlock_bytes / 4 * 3 } else { u64::MAX }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(cores: usize) -> Resources {
        Resources {
            cores: (0..cores).collect(),
            has_topology: true,
            cpu_quota: None,
            memory_limit: None,
            machine_memory: 64 << 30,
            memlock_bytes: 8 << 20,
            rings_are_charged: false,
        }
    }

    #[test]
    fn the_default_shard_count_follows_the_tightest_limit() {
        for (host, shards, limit) in [
            (host(64), 64, None),
            (host(128), 128, None),
            (host(192), 128, Some("the maximum of 128 shards")),
            (
                Resources { cpu_quota: Some(2.0), memory_limit: Some(256 << 20), ..host(64) },
                2,
                Some("2 CPUs"),
            ),
            (Resources { cpu_quota: Some(0.1), ..host(64) }, 1, Some("0.1 CPUs")),
            (Resources { cpu_quota: Some(8.0), ..host(4) }, 4, None),
            (Resources { memory_limit: Some(256 << 20), ..host(64) }, 4, Some("256 MiB")),
            (Resources { memory_limit: Some(48 << 20), ..host(64) }, 1, Some("48 MiB")),
            (
                Resources { rings_are_charged: true, memlock_bytes: 1 << 20, ..host(64) },
                19,
                Some("RLIMIT_MEMLOCK"),
            ),
            (Resources { rings_are_charged: true, memlock_bytes: 64 << 10, ..host(64) }, 64, None),
        ] {
            let (count, named) = host.default_shards(|| true);
            assert_eq!((count, named.is_some()), (shards, limit.is_some()), "{host:?}");
            assert!(named.unwrap_or_default().contains(limit.unwrap_or_default()), "{host:?}");
        }
        let low = Resources { rings_are_charged: true, memlock_bytes: 1 << 20, ..host(64) };
        assert_eq!(low.default_shards(|| false), (64, None));
    }

    #[test]
    fn any_number_of_shards_admits_100_000_connections_if_memory_allows() {
        for shards in 1..=SHARDS_MAX {
            assert!(shards * default_connections_max(512 << 20, shards) >= 130_000, "{shards}");
        }
        assert_eq!([32, 128].map(|mebibytes| default_connections_max(mebibytes << 20, 1)), [16_384, 32_768]);
    }

    #[test]
    fn every_core_gets_a_shard_within_the_default_memlock_limit() {
        for cores in 1..=SHARDS_MAX {
            let charged = Resources { rings_are_charged: true, ..host(cores) };
            assert_eq!(charged.default_shards(|| true), (cores, None));
            let ring_bytes = cores as u64 * charged.ring(cores).1;
            assert!(ring_bytes + charged.executors(cores) as u64 * EXECUTOR_BYTES <= 6 << 20, "{cores}");
        }
    }

    #[test]
    fn executors_get_the_locked_memory_that_the_rings_leave() {
        let charged = |cores| Resources { rings_are_charged: true, ..host(cores) };
        for (host, entries, executors) in [
            (host(64), 1024, 64),
            (charged(8), 1024, 8),
            (charged(21), 256, 21),
            (charged(64), 256, 9),
            (charged(128), 128, 4),
            (Resources { memlock_bytes: u64::MAX, ..charged(128) }, 1024, 128),
            (Resources { memlock_bytes: 64 << 10, ..host(8) }, 1024, 0),
            (Resources { has_topology: false, ..host(8) }, 1024, 0),
        ] {
            let shards = host.cores.len();
            assert_eq!((host.ring_entries(shards), host.executors(shards)), (entries, executors), "{host:?}");
        }
    }
}

//! Tracks from its heartbeats whether a node is reachable and whether it is healthy.

use super::clocks::ClockReport;
use super::wire::{Advertisement, Beat};
use crate::base::features::Release;
use crate::base::time::SECOND;

/// A node that misses more heartbeats than this is unreachable. Counting them instead of measuring time keeps
/// a node that was paused from marking all others as unreachable.
const MISSED_MAX: u32 = 3;
/// Health is checked once per second. A node becomes unhealthy after this many consecutive failed checks.
const FAILURES_MAX: u32 = 3;
/// An unhealthy node becomes healthy after this many consecutive passed checks.
const SUCCESSES_MIN: u32 = 5;
/// A node is stable after this many consecutive passed checks.
const STABLE_CHECKS: u32 = 30;
const QUEUED_BYTES_MAX: u64 = 256 << 20;
const BUSY_PERCENT: u8 = 95;
/// A heartbeat with a longer round trip is too imprecise to measure its sender's clock.
const CLOCK_RTT_MAX: u64 = 2 * SECOND;

/// This node's view of one node of the cluster.
#[derive(Debug, Default)]
pub struct Peer {
    /// The peer's last heartbeat.
    pub beat: Beat,
    pub release: Release,
    /// The peer's clock, as epochs of this node's monotonic clock.
    pub clock: Option<ClockReport>,
    /// The nanoseconds by which the peer's system clock is ahead of the majority's.
    pub clock_offset: Option<i64>,
    /// `clock_offset` exceeds the tolerance.
    pub has_wrong_clock: bool,
    /// The id of the peer's cluster, or 0 if it has none yet.
    pub cluster: u64,
    /// The monotonic time at which the last heartbeat was received.
    pub heard_at: u64,
    /// The round-trip time, in nanoseconds.
    pub rtt: u64,
    /// The heartbeats that this node has sent since it last received one from the peer.
    pub missed: u32,
    /// Heartbeats arrive in both directions, and the peer does not belong to another cluster.
    pub is_reachable: bool,
    /// How often the peer has restarted or its reachability has changed.
    pub changes: u64,
    pub is_unhealthy: bool,
    /// Consecutive failed health checks.
    failures: u32,
    /// Consecutive passed health checks.
    successes: u32,
}

impl Peer {
    pub fn on_heartbeat(&mut self, cluster: u64, beat: Beat, advertisement: Option<Advertisement>, now: u64) {
        if beat.boot != self.beat.boot {
            self.changes += 1;
            self.successes = 0;
            self.clock = None;
        }
        self.rtt = beat.echo.map_or(self.rtt, |echo| now.saturating_sub(echo));
        let can_measure_clock = beat.echo.is_some() && self.rtt <= CLOCK_RTT_MAX;
        if can_measure_clock && let Some(advertisement) = &advertisement {
            let ahead = beat.time.wrapping_add(self.rtt / 2).wrapping_sub(now) as i64;
            self.clock = Some(advertisement.clock.shifted(ahead));
        }
        self.release = advertisement.map(|advertisement| advertisement.release).unwrap_or_default();
        self.beat = beat;
        self.cluster = cluster;
        self.heard_at = now;
        self.missed = 0;
    }

    /// Whether a heartbeat was received from the peer recently.
    pub fn has_recent_heartbeat(&self) -> bool {
        self.missed <= MISSED_MAX
    }

    /// The value of [`Beat::echo`] for the next heartbeat to this peer.
    pub fn echo(&self, now: u64) -> Option<u64> {
        self.has_recent_heartbeat().then(|| self.beat.time.saturating_add(now - self.heard_at))
    }

    /// Whether the peer belongs to a different cluster.
    pub fn is_foreign(&self, cluster: u64) -> bool {
        self.cluster != cluster && self.cluster != 0 && cluster != 0
    }

    pub fn update_reachability(&mut self, cluster: u64) {
        let is_reachable =
            self.has_recent_heartbeat() && self.beat.echo.is_some() && !self.is_foreign(cluster);
        if is_reachable != self.is_reachable {
            self.is_reachable = is_reachable;
            self.changes += 1;
        }
    }

    pub fn accepts_replicas(&self) -> bool {
        self.is_reachable && !self.beat.has_disk_fault && !self.beat.is_leaving
    }

    pub fn is_stable(&self) -> bool {
        self.successes >= STABLE_CHECKS
    }

    /// The reason why the peer fails the health check, if it does.
    fn problem(&self) -> Option<&'static str> {
        let load = self.beat.load;
        let checks = [
            (!self.is_reachable, "it is unreachable"),
            (self.beat.has_disk_fault, "its disk has failed"),
            (self.has_wrong_clock, "its clock differs from the majority's"),
            (load.memory_percent >= BUSY_PERCENT, "its memory is full"),
            (load.queued_bytes > QUEUED_BYTES_MAX, "its send queues are long"),
            // A shard that spins uses a whole core, so high CPU use alone is not a problem.
            (load.cpu_percent >= BUSY_PERCENT && self.rtt > SECOND / 10, "its CPU is saturated"),
            (self.rtt > SECOND, "its network is slow"),
        ];
        checks.into_iter().find_map(|(has_failed, reason)| has_failed.then_some(reason))
    }

    /// Runs one health check. Returns a text for the log if the peer has become healthy or unhealthy.
    pub fn check_health(&mut self) -> Option<String> {
        let problem = self.problem();
        if problem.is_some() {
            self.failures = self.failures.saturating_add(1);
            self.successes = 0;
        } else {
            self.failures = 0;
            self.successes = self.successes.saturating_add(1);
        }
        let has_changed =
            if self.is_unhealthy { self.successes >= SUCCESSES_MIN } else { self.failures >= FAILURES_MAX };
        if !has_changed {
            return None;
        }
        self.is_unhealthy = !self.is_unhealthy;
        Some(match problem {
            Some(reason) => format!("is unhealthy: {reason}"),
            None => "is healthy again".to_owned(),
        })
    }
}

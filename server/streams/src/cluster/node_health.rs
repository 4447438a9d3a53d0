//! Tracks from its heartbeats whether a node is reachable and whether it is healthy.

use super::clocks::ClockReport;
use super::wire::{Advertisement, Beat};
use crate::base::features::Release;
use crate::base::health::{Problem, Problems};
use crate::base::time::{MILLISECOND, SECOND};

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
/// A peer sends a link probe once per second. The link is broken if its last one is this much older than its
/// last heartbeat.
const PROBE_AGE_MAX: u64 = 2500 * MILLISECOND;

/// This node's view of one node of the cluster.
#[derive(Debug, Default)]
pub struct Peer {
    /// The peer's last heartbeat.
    pub beat: Beat,
    pub release: Release,
    /// The peer served the metadata when it sent `beat`, which therefore counts all committed records.
    pub has_beat_as_leader: bool,
    /// The peer's clock, as epochs of this node's monotonic clock.
    pub clock: Option<ClockReport>,
    /// A lower bound of what turns the peer's monotonic times into this node's.
    pub monotonic_offset: Option<i64>,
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
    /// The shards that the peer has reported as stalled with its last heartbeat.
    pub stalled_shards: Vec<u16>,
    /// The number of nodes that the peer reaches.
    pub reach: u16,
    /// The problems that the peer has reported.
    reported: Problems,
    /// The time on the peer's clock at which it sent the last link probe that has arrived.
    probed_at: u64,
    /// This node's link probes reach the peer late or not at all.
    misses_probes: bool,
    pub is_unhealthy: bool,
    /// The problems that were logged since the peer was last healthy.
    logged: Problems,
    /// Consecutive failed health checks.
    failures: u32,
    /// Consecutive passed health checks.
    successes: u32,
}

impl Peer {
    pub fn on_heartbeat(&mut self, cluster: u64, beat: Beat, advertisement: Advertisement, now: u64) {
        if beat.boot != self.beat.boot {
            self.changes += 1;
            self.successes = 0;
            self.clock = None;
            self.monotonic_offset = None;
            self.probed_at = beat.time;
        }
        self.measure_offset(&beat, now);
        self.rtt = beat.echo.map_or(self.rtt, |echo| now.saturating_sub(echo));
        if beat.echo.is_some() && self.rtt <= CLOCK_RTT_MAX {
            let ahead = beat.time.wrapping_add(self.rtt / 2).wrapping_sub(now) as i64;
            self.clock = Some(advertisement.clock.shifted(ahead));
        }
        self.reported = advertisement.problems;
        self.misses_probes = advertisement.misses_probes;
        self.reach = advertisement.reach;
        self.release = advertisement.release;
        self.beat = beat;
        self.cluster = cluster;
        self.heard_at = now;
        self.missed = 0;
        self.stalled_shards.clear();
    }

    /// The echo is never ahead of this node's clock, and is behind by as much as a heartbeat has waited. So
    /// the best bound counts, less what two clocks can drift apart.
    fn measure_offset(&mut self, beat: &Beat, now: u64) {
        let offset_at = |own: u64| own.wrapping_sub(beat.time) as i64;
        let drift = (now.saturating_sub(self.heard_at) / 1000) as i64;
        let known = self.monotonic_offset.map(|offset| offset.saturating_sub(drift));
        // An echo from the future is that of an earlier run of this node.
        let measured = beat.echo.filter(|&echo| echo <= now).map(offset_at);
        self.monotonic_offset = known.max(measured).map(|offset| offset.min(offset_at(now)));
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

    pub fn update_reachability(&mut self, cluster: u64, is_connected: bool) {
        let is_reachable = is_connected
            && self.has_recent_heartbeat()
            && self.beat.echo.is_some()
            && !self.is_foreign(cluster);
        if is_reachable != self.is_reachable {
            self.is_reachable = is_reachable;
            self.changes += 1;
            self.excuse_probes();
        }
    }

    pub fn on_probe(&mut self, sent_at: u64) {
        self.probed_at = self.probed_at.max(sent_at);
    }

    /// Expects no link probe from before the peer's last heartbeat.
    pub fn excuse_probes(&mut self) {
        self.probed_at = self.beat.time;
    }

    /// Whether the peer's link probes are late or missing, although its heartbeats arrive.
    pub fn are_probes_late(&self) -> bool {
        self.is_reachable && self.beat.time.saturating_sub(self.probed_at) > PROBE_AGE_MAX
    }

    pub fn has_broken_link(&self) -> bool {
        self.misses_probes || self.are_probes_late()
    }

    /// Whether replicas may be assigned to the peer now.
    pub fn accepts_replicas(&self) -> bool {
        self.is_reachable && !self.beat.has_disk_fault && !self.beat.is_leaving
    }

    /// Whether a new replica can be expected to become current on the peer.
    pub fn can_store(&self) -> bool {
        self.accepts_replicas() && !self.problems().iter().any(Problem::prevents_storing)
    }

    /// See [`crate::context::network::NodeView::is_responsive`].
    pub fn is_responsive(&self) -> bool {
        self.is_reachable && !self.reported.has(Problem::ShardStalled)
    }

    /// See [`crate::context::network::Network::is_cut_off`].
    pub fn is_cut_off(&self) -> bool {
        self.problems().has(Problem::ShardStalled) || self.problems().has(Problem::CutLink)
    }

    pub fn is_stable(&self) -> bool {
        self.successes >= STABLE_CHECKS
    }

    /// The problems that the peer has now: those that it has reported, and those that this node observes.
    pub fn problems(&self) -> Problems {
        if !self.is_reachable {
            return Problems::of([(Problem::Unreachable, true)]);
        }
        let load = self.beat.load;
        self.reported.union(Problems::of([
            (Problem::DiskFailed, self.beat.has_disk_fault),
            (Problem::WrongClock, self.has_wrong_clock),
            (Problem::MemoryFull, load.memory_percent >= BUSY_PERCENT),
            (Problem::LongQueues, load.queued_bytes > QUEUED_BYTES_MAX),
            // A shard that spins uses a whole core, so high CPU use alone is not a problem.
            (Problem::SaturatedCpu, load.cpu_percent >= BUSY_PERCENT && self.rtt > SECOND / 10),
            (Problem::SlowNetwork, self.rtt > SECOND),
        ]))
    }

    /// The peer's problems if it has failed several checks in a row, and otherwise none.
    pub fn lasting_problems(&self) -> Problems {
        if self.failures >= FAILURES_MAX { self.problems() } else { Problems::default() }
    }

    /// Runs one health check. Returns a text for the log if the peer has become healthy or unhealthy, or if
    /// an unhealthy one has a new problem.
    pub fn check_health(&mut self) -> Option<String> {
        let problems = self.problems();
        if problems.is_empty() {
            self.failures = 0;
            self.successes = self.successes.saturating_add(1);
        } else {
            self.failures = self.failures.saturating_add(1);
            self.successes = 0;
        }
        if self.is_unhealthy && self.successes >= SUCCESSES_MIN {
            self.is_unhealthy = false;
            self.logged = Problems::default();
            return Some("is healthy again".to_owned());
        }
        let logged = self.logged.union(problems);
        if self.failures < FAILURES_MAX || logged == self.logged {
            return None;
        }
        self.is_unhealthy = true;
        self.logged = logged;
        Some(format!("is unhealthy: {}", problems.description()))
    }
}

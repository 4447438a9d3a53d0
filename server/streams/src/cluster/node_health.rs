//! What heartbeats tell about a node: whether it is reachable, and whether it is healthy.

use super::clocks::ClockReport;
use super::wire::{Advertisement, Beat};
use crate::base::features::Release;
use crate::base::time::SECOND;

/// A node that misses this many heartbeats is unreachable. Counting them instead of measuring time keeps a
/// node that was paused from blaming all others.
const MISSED_MAX: u32 = 3;
/// Health is checked once a second. It changes after this many failed checks in a row, or passed ones.
const FAILURES_MAX: u32 = 3;
const SUCCESSES_MIN: u32 = 5;
const STABLE_CHECKS: u32 = 30;
const QUEUED_BYTES_MAX: u64 = 256 << 20;
const BUSY_PERCENT: u8 = 95;
/// A heartbeat with a longer round trip says too little about its sender's clock.
const CLOCK_RTT_MAX: u64 = 2 * SECOND;

#[derive(Debug, Default)]
pub struct Peer {
    pub beat: Beat,
    pub release: Release,
    /// Its clock, as epochs of this node's monotonic clock.
    pub clock: Option<ClockReport>,
    /// The nanoseconds by which its system clock is ahead of the majority's, and whether that is too much.
    pub clock_offset: Option<i64>,
    pub has_wrong_clock: bool,
    pub cluster: u64,
    pub heard_at: u64,
    pub rtt: u64,
    /// Our heartbeats since its last.
    pub missed: u32,
    pub is_reachable: bool,
    pub changes: u64,
    pub is_unhealthy: bool,
    failures: u32,
    successes: u32,
}

impl Peer {
    pub fn on_heartbeat(&mut self, cluster: u64, beat: Beat, advertisement: Option<Advertisement>, now: u64) {
        if beat.boot != self.beat.boot {
            (self.changes, self.successes) = (self.changes + 1, 0);
            self.clock = None;
        }
        self.rtt = beat.echo.map_or(self.rtt, |echo| now.saturating_sub(echo));
        if let Some(advertisement) =
            advertisement.as_ref().filter(|_| beat.echo.is_some() && self.rtt <= CLOCK_RTT_MAX)
        {
            let ahead = beat.time.wrapping_add(self.rtt / 2).wrapping_sub(now) as i64;
            self.clock = Some(advertisement.clock.shifted(ahead));
        }
        self.release = advertisement.map(|advertisement| advertisement.release).unwrap_or_default();
        (self.beat, self.cluster, self.heard_at, self.missed) = (beat, cluster, now, 0);
    }

    pub fn is_heard(&self) -> bool {
        self.missed <= MISSED_MAX
    }

    pub fn echo(&self, now: u64) -> Option<u64> {
        self.is_heard().then(|| self.beat.time.saturating_add(now - self.heard_at))
    }

    pub fn is_foreign(&self, cluster: u64) -> bool {
        self.cluster != cluster && self.cluster != 0 && cluster != 0
    }

    pub fn update_reachability(&mut self, cluster: u64) {
        let is_reachable = self.is_heard() && self.beat.echo.is_some() && !self.is_foreign(cluster);
        self.changes += u64::from(std::mem::replace(&mut self.is_reachable, is_reachable) != is_reachable);
    }

    pub fn takes_replicas(&self) -> bool {
        self.is_reachable && !self.beat.has_disk_fault && !self.beat.is_leaving
    }

    pub fn is_stable(&self) -> bool {
        self.successes >= STABLE_CHECKS
    }

    fn complaint(&self) -> Option<&'static str> {
        let load = self.beat.load;
        let checks = [
            (!self.is_reachable, "it is unreachable"),
            (self.beat.has_disk_fault, "its disk has failed"),
            (self.has_wrong_clock, "its clock differs from the majority's"),
            (load.memory_percent >= BUSY_PERCENT, "its memory is full"),
            (load.queued_bytes > QUEUED_BYTES_MAX, "its send queues are long"),
            // A shard that spins uses a whole core, so CPU use alone says nothing.
            (load.cpu_percent >= BUSY_PERCENT && self.rtt > SECOND / 10, "its CPU is saturated"),
            (self.rtt > SECOND, "its network is slow"),
        ];
        checks.into_iter().find(|check| check.0).map(|check| check.1)
    }

    /// Returns a description if the health has changed.
    pub fn check_health(&mut self) -> Option<String> {
        let complaint = self.complaint();
        (self.failures, self.successes) = match complaint {
            Some(_) => (self.failures.saturating_add(1), 0),
            None => (0, self.successes.saturating_add(1)),
        };
        let flips =
            if self.is_unhealthy { self.successes >= SUCCESSES_MIN } else { self.failures >= FAILURES_MAX };
        self.is_unhealthy ^= flips;
        flips.then(|| complaint.map_or("is healthy again".to_owned(), |why| format!("is unhealthy: {why}")))
    }
}

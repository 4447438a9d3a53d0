//! The admin thread's record of the recent past. Times are seconds since the server started.

use super::subjects::SubjectTable;
use super::trends::Trend;
use super::window::{ShardSnapshot, Window};
use crate::io::telemetry::metrics::SharedCounters;
use crate::io::telemetry::profile::Stall;
use ringbolt_shard::metrics::Counter;
use std::cmp::Reverse;
use std::collections::VecDeque;
use std::sync::Arc;

/// The period of rates and percentiles.
const RECENT_SECONDS: usize = 10;
const KEPT_SECONDS: usize = 60;
const STALLS_MAX: usize = 64;

#[derive(Debug)]
pub struct History {
    now: f64,
    latest: Vec<ShardSnapshot>,
    /// One entry per second, newest first. Each table holds the traffic after its snapshot.
    snapshots: VecDeque<(f64, Vec<ShardSnapshot>)>,
    traffic: VecDeque<SubjectTable>,
    pub drops: SubjectTable,
    /// With their shards, newest first.
    pub stalls: Vec<(usize, Stall)>,
    pub memory: Trend,
    pub connections: Trend,
    pub stored_bytes: Trend,
    pub backlog: Trend,
}

impl History {
    pub fn new(shards: usize) -> History {
        let latest = vec![ShardSnapshot::default(); shards];
        History {
            now: 0.0,
            snapshots: [(0.0, latest.clone())].into(),
            latest,
            traffic: [SubjectTable::default()].into(),
            drops: SubjectTable::default(),
            stalls: Vec::new(),
            memory: Trend::default(),
            connections: Trend::default(),
            stored_bytes: Trend::default(),
            backlog: Trend::default(),
        }
    }

    /// Takes what the shards have published. Call this at least once per tick.
    pub fn collect(&mut self, now: f64, shards: &[Arc<SharedCounters>]) {
        self.now = now;
        for (shard, shared) in shards.iter().enumerate() {
            let mut report = shared.report();
            self.latest[shard] = ShardSnapshot { counters: shared.load(), profile: report.profile };
            report.traffic.drain().for_each(|row| self.traffic[0].add(&row));
            report.drops.drain().for_each(|row| self.drops.add(&row));
            self.stalls.extend(report.stalls.drain(..).map(|stall| (shard, stall)));
        }
        self.stalls.sort_by_key(|(_, stall)| Reverse(stall.ended_unix_nanos));
        self.stalls.truncate(STALLS_MAX);
        if now - self.snapshots[0].0 >= 1.0 {
            self.start_second(now);
        }
    }

    fn start_second(&mut self, now: f64) {
        self.snapshots.truncate(KEPT_SECONDS);
        self.snapshots.push_front((now, self.latest.clone()));
        self.traffic.truncate(RECENT_SECONDS);
        self.traffic.push_front(SubjectTable::default());
        let gauges = Window { seconds: 1.0, first: &self.latest, last: &self.latest };
        self.memory.record(now, gauges.memory_bytes());
        self.connections.record(now, gauges.gauge(Counter::Connections));
        self.stored_bytes.record(now, gauges.gauge(Counter::StreamBytesFile));
        self.backlog.record(now, gauges.gauge(Counter::WorkMessages));
    }

    pub fn recent(&self) -> Window<'_> {
        self.window(RECENT_SECONDS)
    }

    pub fn last_minute(&self) -> Window<'_> {
        self.window(KEPT_SECONDS)
    }

    /// The lowest value of a shard's gauge in the last few seconds, for the shard where that is highest.
    pub fn sustained(&self, gauge: Counter) -> u64 {
        let snapshots = || self.snapshots.iter().take(3).map(|snapshot| &snapshot.1).chain([&self.latest]);
        let lowest = |shard: usize| snapshots().map(|shards| shards[shard].counters.get(gauge)).min();
        (0..self.latest.len()).filter_map(lowest).max().unwrap_or(0)
    }

    /// The published messages of [`History::recent`].
    pub fn traffic(&self) -> SubjectTable {
        let mut all = SubjectTable::default();
        self.traffic.iter().for_each(|second| all.merge(second));
        all
    }

    fn window(&self, seconds: usize) -> Window<'_> {
        let (start, first) = &self.snapshots[seconds.min(self.snapshots.len() - 1)];
        Window { seconds: (self.now - start).max(0.001), first, last: &self.latest }
    }
}

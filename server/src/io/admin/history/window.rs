//! Rates, shares and percentiles between two snapshots of the shards.

use crate::io::telemetry::profile::{LoopTimes, Profile, seconds};
use ringbolt_shard::metrics::{Counter, Counters, TurnHistogram};
use ringbolt_shard::monitoring::latency::LatencyHistogram;
use std::ops::Range;

#[derive(Clone, Debug, Default)]
pub struct ShardSnapshot {
    pub counters: Counters,
    pub profile: Profile,
}

/// One or more shards over a period.
#[derive(Clone, Copy)]
pub struct Window<'a> {
    pub seconds: f64,
    pub first: &'a [ShardSnapshot],
    pub last: &'a [ShardSnapshot],
}

/// The counters of a metric, one per reason.
pub fn family(name: &str) -> impl Iterator<Item = Counter> {
    Counter::ALL.iter().copied().filter(move |counter| counter.description().name == name)
}

impl<'a> Window<'a> {
    pub fn shards(self) -> impl Iterator<Item = Window<'a>> {
        self.first.chunks(1).zip(self.last.chunks(1)).map(move |(first, last)| Window { first, last, ..self })
    }

    pub fn latest(self, value: impl Fn(&Profile) -> u64) -> u64 {
        self.last.iter().map(|shard| value(&shard.profile)).sum()
    }

    pub fn gauge(self, counter: Counter) -> u64 {
        self.last.iter().map(|shard| shard.counters.get(counter)).sum()
    }

    pub fn memory_bytes(self) -> u64 {
        family("memory_bytes").map(|counter| self.gauge(counter)).sum()
    }

    pub fn growth(self, value: impl Fn(&ShardSnapshot) -> u64) -> u64 {
        self.first.iter().zip(self.last).map(|(first, last)| value(last).saturating_sub(value(first))).sum()
    }

    pub fn increase(self, counter: Counter) -> u64 {
        self.growth(|shard| shard.counters.get(counter))
    }

    pub fn rate(self, counter: Counter) -> f64 {
        self.increase(counter) as f64 / self.seconds
    }

    /// A time as a fraction of the event loop's time.
    pub fn share(self, nanos: fn(&LoopTimes) -> u64) -> f64 {
        let growth = |nanos: fn(&LoopTimes) -> u64| self.growth(|shard| nanos(&shard.profile.times));
        let all = growth(|times| times.busy_nanos + times.spin_nanos + times.sleep_nanos);
        growth(nanos).min(all) as f64 / all.max(1) as f64
    }

    pub fn busy(self) -> f64 {
        self.share(|times| times.busy_nanos)
    }

    /// The time in busy turns. A shard that was preempted in them has worked no longer than it had a CPU.
    pub fn work_nanos(self) -> u64 {
        let work = |own: Window<'_>| {
            let busy = own.growth(|shard| shard.profile.times.busy_nanos);
            busy.min(own.growth(|shard| shard.profile.times.cpu_nanos))
        };
        self.shards().map(work).sum()
    }

    /// The share of connections that are on the CPU of their packets, if that is known of any.
    pub fn on_packet_cpu(self) -> Option<f64> {
        let on = self.gauge(Counter::ConnectionsOnPacketCpu);
        let all = on + self.gauge(Counter::ConnectionsOffPacketCpu);
        (all > 0).then(|| on as f64 / all as f64)
    }

    pub fn latency(self, lanes: Range<usize>) -> Distribution {
        self.distribution(|profile| &profile.latency[lanes.clone()])
    }

    /// The time until a publish is acknowledged, for streams with one replica and with several.
    pub fn publishes(self) -> [Distribution; 2] {
        [0, 1].map(|kind| self.distribution(|profile| &profile.publishes[kind..=kind]))
    }

    fn distribution(self, parts: impl Fn(&Profile) -> &[LatencyHistogram]) -> Distribution {
        let growth = |value: &dyn Fn(&LatencyHistogram) -> u64| {
            self.growth(|shard| parts(&shard.profile).iter().map(value).sum())
        };
        let buckets = buckets(LatencyHistogram::bound_nanos, |bucket| growth(&|part| part.counts[bucket]));
        Distribution { samples: growth(&|part| part.samples), buckets }
    }

    pub fn turns(self) -> Distribution {
        let count = |bucket: usize| self.growth(|shard| shard.counters.turns.counts[bucket]);
        let buckets = buckets(TurnHistogram::bound_nanos, count);
        Distribution { samples: buckets.iter().map(|bucket| bucket.1).sum(), buckets }
    }
}

/// Upper bounds in seconds, and counts. The unbounded bucket repeats the highest bound.
fn buckets(bound_nanos: fn(usize) -> Option<u64>, count: impl Fn(usize) -> u64) -> Vec<(f64, u64)> {
    let mut bounds: Vec<f64> = (0..).map_while(bound_nanos).map(seconds).collect();
    bounds.extend(bounds.last().copied());
    bounds.into_iter().enumerate().map(|(bucket, bound)| (bound, count(bucket))).collect()
}

pub struct Distribution {
    pub samples: u64,
    buckets: Vec<(f64, u64)>,
}

impl Distribution {
    /// In seconds, interpolated within a bucket like Prometheus's `histogram_quantile`.
    pub fn quantile(&self, quantile: f64) -> Option<f64> {
        let mut rank = quantile * self.buckets.iter().map(|bucket| bucket.1).sum::<u64>() as f64;
        let mut lower = 0.0;
        for &(upper, count) in &self.buckets {
            if count > 0 && rank <= count as f64 {
                return Some(lower + (upper - lower) * rank / count as f64);
            }
            (lower, rank) = (upper, rank - count as f64);
        }
        None
    }
}

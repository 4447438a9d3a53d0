//! Prometheus metrics. Each shard periodically publishes a copy of its counters, so a scrape never touches a
//! shard.

use super::log;
use super::profile::{self, TickReport};
use crate::io::os::numa;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use ringbolt_shard::metrics::{Counter, Counters, Kind, TURN_BUCKETS, TurnHistogram};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// One shard's numbers, written by its thread only. Aligned so that no two shards share a cache line.
#[derive(Debug)]
#[repr(align(128))]
pub struct SharedCounters {
    values: [AtomicU64; Counter::COUNT],
    turns: [AtomicU64; TURN_BUCKETS],
    turn_sum_nanos: AtomicU64,
    /// The number of updates. A live shard publishes on every tick.
    published: AtomicU64,
    report: Mutex<TickReport>,
}

impl Default for SharedCounters {
    fn default() -> SharedCounters {
        SharedCounters {
            values: std::array::from_fn(|_| AtomicU64::new(0)),
            turns: std::array::from_fn(|_| AtomicU64::new(0)),
            turn_sum_nanos: AtomicU64::new(0),
            published: AtomicU64::new(0),
            report: Mutex::default(),
        }
    }
}

impl SharedCounters {
    /// Each value is stored atomically, but a reader may see a mix of two updates.
    pub fn publish(&self, counters: &Counters) {
        for (shared, &value) in self.values.iter().zip(counters.values()) {
            shared.store(value, Ordering::Relaxed);
        }
        for (shared, &count) in self.turns.iter().zip(&counters.turns.counts) {
            shared.store(count, Ordering::Relaxed);
        }
        self.turn_sum_nanos.store(counters.turns.sum_nanos, Ordering::Relaxed);
        // One writer: no read-modify-write is needed.
        self.published.store(self.published() + 1, Ordering::Relaxed);
    }

    /// How often `publish` was called: the shard's heartbeat.
    pub fn published(&self) -> u64 {
        self.published.load(Ordering::Relaxed)
    }

    pub fn report(&self) -> MutexGuard<'_, TickReport> {
        self.report.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// For the shard, which skips an update instead of waiting for a reader.
    pub fn try_report(&self) -> Option<MutexGuard<'_, TickReport>> {
        self.report.try_lock().ok()
    }

    pub fn load(&self) -> Counters {
        let mut counters = Counters::default();
        for &counter in Counter::ALL {
            counters.set(counter, self.values[counter as usize].load(Ordering::Relaxed));
        }
        counters.turns = TurnHistogram {
            counts: std::array::from_fn(|bucket| self.turns[bucket].load(Ordering::Relaxed)),
            sum_nanos: self.turn_sum_nanos.load(Ordering::Relaxed),
        };
        counters
    }
}

/// Collects all shards on every scrape.
#[derive(Debug)]
pub struct ShardCollector {
    shards: Vec<Arc<SharedCounters>>,
    started: Instant,
    started_unix_seconds: f64,
}

impl ShardCollector {
    pub fn new(shards: Vec<Arc<SharedCounters>>) -> ShardCollector {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        ShardCollector { shards, started: Instant::now(), started_unix_seconds: since_epoch.as_secs_f64() }
    }

    fn encode_counters(
        &self,
        encoder: &mut DescriptorEncoder<'_>,
        loaded: &[Counters],
    ) -> Result<(), std::fmt::Error> {
        let mut index = 0;
        while index < Counter::ALL.len() {
            // Adjacent rows with the same name form one metric family.
            let first = Counter::ALL[index].description();
            let family = Counter::ALL[index..]
                .iter()
                .take_while(|counter| counter.description().name == first.name)
                .count();
            let metric_type = match first.kind {
                Kind::Counter => MetricType::Counter,
                Kind::Gauge => MetricType::Gauge,
            };
            let help = first.help.trim_end_matches('.');
            let mut metric = encoder.encode_descriptor(first.name, help, None, metric_type)?;
            for (shard, counters) in loaded.iter().enumerate() {
                for &counter in &Counter::ALL[index..index + family] {
                    encode_value(&mut metric, shard, counter, counters.get(counter))?;
                }
            }
            index += family;
        }
        Ok(())
    }
}

fn encode_value(
    metric: &mut MetricEncoder<'_>,
    shard: usize,
    counter: Counter,
    value: u64,
) -> Result<(), std::fmt::Error> {
    let description = counter.description();
    let shard = shard.to_string();
    let mut labels = vec![("shard", shard.as_str())];
    labels.extend(description.reason.map(|reason| ("reason", reason)));
    let family = metric.encode_family(&labels)?;
    match description.kind {
        Kind::Counter => ConstCounter::new(value).encode(family),
        Kind::Gauge => ConstGauge::new(value as i64).encode(family),
    }
}

impl Collector for ShardCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let loaded: Vec<Counters> = self.shards.iter().map(|shared| shared.load()).collect();
        self.encode_counters(&mut encoder, &loaded)?;
        let help = "Duration of event-loop iterations that found work";
        let mut metric =
            encoder.encode_descriptor("turn_duration_seconds", help, None, MetricType::Histogram)?;
        for (shard, counters) in loaded.iter().enumerate() {
            let labels = [("shard", shard.to_string())];
            let turns = &counters.turns;
            let buckets: Vec<(f64, u64)> = (0..TURN_BUCKETS)
                .map(|bucket| {
                    let bound = TurnHistogram::bound_nanos(bucket);
                    (bound.map_or(f64::INFINITY, |nanos| nanos as f64 / 1e9), turns.counts[bucket])
                })
                .collect();
            let count = turns.counts.iter().sum();
            metric.encode_family(&labels)?.encode_histogram::<prometheus_client::encoding::NoLabelSet>(
                turns.sum_nanos as f64 / 1e9,
                count,
                &buckets,
                None,
            )?;
        }
        let profiles: Vec<_> = self.shards.iter().map(|shared| shared.report().profile).collect();
        profile::encode(&mut encoder, &profiles)?;
        encode_numa(&mut encoder)?;
        let gauges = [
            ("start_time_seconds", "Server start time as a Unix timestamp", self.started_unix_seconds),
            ("uptime_seconds", "Time since the server started", self.started.elapsed().as_secs_f64()),
        ];
        for (name, help, value) in gauges {
            let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            ConstGauge::new(value).encode(metric)?;
        }
        let help = "Log lines dropped because the log was too slow or not writable";
        let metric = encoder.encode_descriptor("log_lines_dropped", help, None, MetricType::Counter)?;
        ConstCounter::new(log::lines_dropped()).encode(metric)?;
        let mut metric = encoder.encode_descriptor(
            "build_info",
            "Always 1, labelled with the server version",
            None,
            MetricType::Gauge,
        )?;
        let labels = [("version", env!("CARGO_PKG_VERSION"))];
        ConstGauge::new(1i64).encode(metric.encode_family(&labels)?)
    }
}

fn encode_numa(encoder: &mut DescriptorEncoder<'_>) -> std::fmt::Result {
    let remote = "Memory of the shards on this NUMA node that lies on other nodes";
    let failed = "1 if the shards on this NUMA node have no heap of their own, or have outgrown it";
    for (name, help, values) in [
        ("numa_remote_bytes", remote, numa::remote_bytes()),
        ("numa_heap_failed", failed, numa::heap_failures()),
    ] {
        let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (node, value) in values {
            ConstGauge::new(value as i64)
                .encode(metric.encode_family(&[("numa_node", node.to_string())])?)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use prometheus_client::registry::Registry;

    fn scrape(shards: &[Arc<SharedCounters>]) -> String {
        let mut registry = Registry::with_prefix("ringbolt");
        registry.register_collector(Box::new(ShardCollector::new(shards.to_vec())));
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).expect("encodes");
        text
    }

    #[test]
    fn what_a_shard_publishes_is_what_a_reader_loads() {
        let mut counters = Counters::default();
        for (index, &counter) in Counter::ALL.iter().enumerate() {
            counters.set(counter, index as u64 + 1);
        }
        counters.observe_turn(300);
        let shared = SharedCounters::default();
        assert_eq!(shared.published(), 0);
        shared.publish(&counters);
        let loaded = shared.load();
        assert!(Counter::ALL.iter().all(|&counter| loaded.get(counter) == counters.get(counter)));
        assert_eq!(loaded.turns, counters.turns);
        assert_eq!(shared.published(), 1);
    }

    #[test]
    fn drops_are_told_apart_by_shard_and_reason() {
        let shards = [Arc::<SharedCounters>::default(), Arc::default()];
        let mut counters = Counters::default();
        counters.add(Counter::DropsMeshFull, 7);
        shards[1].publish(&counters);
        let text = scrape(&shards);
        for (shard, drops) in [(0, 0), (1, 7)] {
            let labels = format!("{{shard=\"{shard}\",reason=\"mesh_full\"}}");
            let line = format!("ringbolt_messages_dropped_total{labels} {drops}\n");
            assert!(text.contains(&line), "{line} in {text}");
        }
        assert!(text.contains("ringbolt_build_info{version="), "{text}");
    }

    #[test]
    fn every_family_is_declared_once_and_its_turns_end_in_infinity() {
        let text = scrape(&[Arc::default()]);
        let mut names: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")).collect();
        let declared = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), declared, "a family stands apart from its rows in the table");
        let last = "ringbolt_turn_duration_seconds_bucket{le=\"+Inf\",shard=\"0\"} 0\n";
        assert!(text.contains(last), "{text}");
        assert!(text.ends_with("# EOF\n"));
    }
}

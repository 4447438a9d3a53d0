//! The metrics of tasks. A leader counts from 0, so the changes between its reports are added up here.
//!
//! A counter is of use only if its series lasts. So the first capabilities keep theirs, and any beyond the
//! limit share one.

use super::survey::Survey;
use crate::io::telemetry::profile::seconds;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use ringbolt_protocol::text;
use ringbolt_streams::task_protocol::is_capability;
use ringbolt_streams::{GroupReport, TaskReport};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const SERIES_MAX: usize = 200;
/// A series ends when no shard has reported its capability for longer than this.
const ABSENCE_MAX: Duration = Duration::from_secs(24 * 3600);
/// The labels of the shared series.
const OTHERS: &str = "*";

/// Name, help and value.
type Metric = (&'static str, &'static str, fn(&TaskReport) -> u64);

const COUNTERS: [Metric; 6] = [
    ("tasks_submitted", "Tasks that were submitted or retried", |report| report.counts.submitted),
    ("tasks_completed", "Tasks that ended with a result", |report| report.counts.completed),
    ("tasks_failed", "Tasks that ended in failure", |report| report.counts.failed),
    ("tasks_canceled", "Tasks that were canceled", |report| report.counts.canceled),
    ("task_attempts_failed", "Failed attempts at tasks", |report| report.counts.failed_attempts),
    ("task_stray_jobs", "Jobs that were dropped because they had no task", |report| report.counts.stray_jobs),
];
const GAUGES: [Metric; 3] = [
    ("tasks_unfinished", "Tasks that have not ended", |report| report.unfinished),
    ("tasks_delayed", "Tasks that wait for their start time", |report| report.counts.delayed),
    ("tasks_suspended", "Tasks that wait between two steps", |report| report.counts.suspended),
];

/// Account and capability.
type Key = (String, String);
type Counts = [u64; COUNTERS.len()];
/// The sum of the waiting times in microseconds, and then the count of each bucket.
type Waits = [u64; GroupReport::START_WAIT_BOUNDS.len() + 2];

#[derive(Debug, Default)]
struct Series {
    counters: Counts,
    gauges: [u64; GAUGES.len()],
    waits: Waits,
    oldest_nanos: u64,
    reported_at: Option<Instant>,
}

#[derive(Debug, Default)]
pub struct TaskMetrics {
    series: BTreeMap<Key, Series>,
    /// What the previous survey has reported.
    counts: BTreeMap<Key, Counts>,
    waits: BTreeMap<Key, Waits>,
}

impl TaskMetrics {
    pub fn record(&mut self, reports: Vec<TaskReport>, survey: &Survey) {
        let now = survey.started;
        for series in self.series.values_mut() {
            series.gauges.fill(0);
            series.oldest_nanos = 0;
        }
        let earlier = std::mem::take(&mut self.counts);
        for report in reports {
            let counts = COUNTERS.map(|(.., value)| value(&report));
            let gauges = GAUGES.map(|(.., value)| value(&report));
            let key = (report.account, report.capability);
            let series = self.series_of(key.clone(), now);
            add_increase(&mut series.counters, earlier.get(&key), &counts);
            for (total, value) in series.gauges.iter_mut().zip(gauges) {
                *total += value;
            }
            self.counts.insert(key, counts);
        }
        let earlier = std::mem::take(&mut self.waits);
        for queue in survey.queues.iter().filter(|queue| queue.id.is_durable) {
            let capability = queue.id.name.strip_prefix("task-").map(|name| name.replace('~', "."));
            if let Some(capability) = capability.filter(|name| is_capability(name)) {
                let key = (queue.id.account.clone(), capability);
                let mut waits = Waits::default();
                waits[0] = queue.figures.start_wait_micros;
                waits[1..].copy_from_slice(&queue.figures.start_waits);
                self.waits.insert(key.clone(), waits);
                let series = self.series_of(key.clone(), now);
                add_increase(&mut series.waits, earlier.get(&key), &waits);
                series.oldest_nanos = series.oldest_nanos.max(queue.figures.oldest_nanos);
            }
        }
        self.series.retain(|_, series| series.reported_at.is_some_and(|time| now - time <= ABSENCE_MAX));
    }

    pub fn encode(&self, encoder: &mut DescriptorEncoder<'_>) -> std::fmt::Result {
        let labels = |(account, capability): &Key| {
            [("account", text::line(account)), ("capability", text::line(capability))]
        };
        let all: Vec<_> = self.series.iter().map(|(key, series)| (labels(key), series)).collect();
        for (index, (name, help, _)) in COUNTERS.into_iter().enumerate() {
            let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            for (labels, series) in &all {
                ConstCounter::new(series.counters[index]).encode(metric.encode_family(labels)?)?;
            }
        }
        let help = "Time from queuing a task's job to its first attempt";
        let mut metric = encoder.encode_descriptor("task_wait_seconds", help, None, MetricType::Histogram)?;
        for (labels, series) in &all {
            let [micros, counts @ ..] = series.waits;
            let bounds = GroupReport::START_WAIT_BOUNDS.into_iter().map(seconds).chain([f64::INFINITY]);
            let buckets: Vec<_> = bounds.zip(counts).collect();
            let sum = Duration::from_micros(micros).as_secs_f64();
            metric.encode_family(labels)?.encode_histogram::<NoLabelSet>(
                sum,
                counts.iter().sum(),
                &buckets,
                None,
            )?;
        }
        let mut encode_gauge = |name, help, value: &dyn Fn(&Series) -> f64| {
            let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            all.iter().try_for_each(|(labels, series)| {
                ConstGauge::new(value(series)).encode(metric.encode_family(labels)?)
            })
        };
        for (index, (name, help, _)) in GAUGES.into_iter().enumerate() {
            encode_gauge(name, help, &|series| series.gauges[index] as f64)?;
        }
        let help = "Age of a capability's oldest job that waits for a worker, its key or a limit, or 0";
        encode_gauge("task_oldest_waiting_seconds", help, &|series| seconds(series.oldest_nanos))
    }

    fn series_of(&mut self, key: Key, now: Instant) -> &mut Series {
        let has_own = self.series.len() < SERIES_MAX || self.series.contains_key(&key);
        let key = if has_own { key } else { (OTHERS.to_owned(), OTHERS.to_owned()) };
        let series = self.series.entry(key).or_default();
        series.reported_at = Some(now);
        series
    }
}

/// If any count has fallen, all have started again from 0.
fn add_increase<const N: usize>(totals: &mut [u64; N], before: Option<&[u64; N]>, now: &[u64; N]) {
    let before = before.filter(|before| before.iter().zip(now).all(|(old, new)| old <= new));
    for (index, total) in totals.iter_mut().enumerate() {
        *total = total.wrapping_add(now[index] - before.map_or(0, |before| before[index]));
    }
}

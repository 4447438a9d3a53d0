//! The metrics of tasks. A leader counts from 0, so the changes between its reports are added up here.
//!
//! The capabilities that are not [selected](super::selection) share one series, so that sums stay complete.

use super::selection::{Candidate, Selection};
use super::survey::Survey;
use crate::io::telemetry::profile::seconds;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use ringbolt_protocol::text;
use ringbolt_shard::monitoring::queues::{QueueFigures, TaskFigures};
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
const GAUGES: [Metric; 4] = [
    ("tasks_unfinished", "Tasks that have not ended", |report| report.unfinished),
    ("tasks_delayed", "Tasks that wait for their start time", |report| report.counts.delayed),
    ("tasks_suspended", "Tasks that wait between two steps", |report| report.counts.suspended),
    ("task_schedules_stopped", "Schedules that submit no tasks", |report| report.counts.stopped_schedules),
];

/// The causes of tasks that have no job, each with its count.
type Cause = (&'static str, fn(&TaskReport) -> u64);

const CAUSES: [Cause; 3] = [
    // A task that sleeps between two steps is suspended, but waits only for a time.
    ("delay", |TaskReport { counts, .. }| {
        (counts.delayed + counts.suspended).saturating_sub(counts.asking + counts.awaiting_children)
    }),
    ("question", |report| report.counts.asking),
    ("children", |report| report.counts.awaiting_children),
];

type QueueMetric = (&'static str, &'static str, fn(&QueueFigures) -> f64);

const QUEUE_GAUGES: [QueueMetric; 7] = [
    (
        "task_oldest_waiting_seconds",
        "Age of a capability's oldest job that waits for a worker, its key or a limit, or 0",
        |queue| seconds(queue.oldest_nanos),
    ),
    ("task_startable_jobs", "Jobs that a free slot could start now", |queue| queue.tasks.startable as f64),
    ("task_oldest_startable_seconds", "Age of the oldest job that a free slot could start, or 0", |queue| {
        seconds(queue.tasks.oldest_startable_nanos)
    }),
    ("task_running_jobs", "Jobs that workers hold", |queue| queue.in_flight as f64),
    ("task_oldest_running_seconds", "Age of the oldest running attempt, or 0", |queue| {
        seconds(queue.tasks.oldest_running_nanos)
    }),
    (
        "task_handed_back_seconds",
        "How long handlers have kept handing one job back, by a pause or by declining it, or 0",
        |queue| seconds(queue.tasks.handed_back_nanos),
    ),
    ("task_workers", "Connections that serve a capability", |queue| queue.members as f64),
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
    by_cause: [u64; CAUSES.len()],
    waits: Waits,
    queue: QueueFigures,
    reported_at: Option<Instant>,
}

impl Series {
    /// Includes what one survey has found for a capability.
    fn add(&mut self, found: &Series) {
        add(&mut self.counters, found.counters);
        add(&mut self.gauges, found.gauges);
        add(&mut self.by_cause, found.by_cause);
        add(&mut self.waits, found.waits);
        self.queue.add(&found.queue);
    }

    /// For what one survey has found, whose counters are the increases since the survey before.
    fn candidate<'a>(&self, key: &'a Key) -> Candidate<'a, Key, 4> {
        let ([unfinished, .., stopped], tasks) = (self.gauges, &self.queue.tasks);
        let open = unfinished.max(self.queue.depth());
        let is_busy =
            open + stopped > 0 || self.counters != Counts::default() || self.waits != Waits::default();
        Candidate {
            key,
            is_busy,
            measures: [tasks.oldest_startable_nanos, open, tasks.oldest_running_nanos, stopped],
        }
    }
}

#[derive(Debug, Default)]
pub struct TaskMetrics {
    selection: Selection<Key>,
    series: BTreeMap<Key, Series>,
    /// What the previous survey has reported.
    counts: BTreeMap<Key, Counts>,
    waits: BTreeMap<Key, Waits>,
}

impl TaskMetrics {
    pub fn record(&mut self, reports: Vec<TaskReport>, survey: &Survey) {
        let (now, found) = (survey.started, self.find_changes(reports, survey));
        let (others, absent) = ((OTHERS.to_owned(), OTHERS.to_owned()), Series::default());
        let lingering = self.series.keys().filter(|key| **key != others && !found.contains_key(key));
        let all = found.iter().chain(lingering.map(|key| (key, &absent)));
        let candidates = Vec::from_iter(all.map(|(key, series)| series.candidate(key)));
        self.selection = self.selection.next(SERIES_MAX, &candidates, now);
        self.series.retain(|key, _| *key == others || self.selection.has(key));
        for series in self.series.values_mut() {
            let Series { counters, waits, reported_at, .. } = *series;
            *series = Series { counters, waits, reported_at, ..Series::default() };
        }
        for (key, found) in found {
            let key = if self.selection.has(&key) { key } else { others.clone() };
            let series = self.series.entry(key).or_default();
            series.add(&found);
            series.reported_at = Some(now);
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
        for (name, help, value) in QUEUE_GAUGES {
            encode_gauge(name, help, &|series| value(&series.queue))?;
        }
        let help = "Unfinished tasks that do not run, by the cause that their status names";
        let mut metric = encoder.encode_descriptor("tasks_waiting", help, None, MetricType::Gauge)?;
        for ([account, capability], series) in &all {
            let of_queue = TaskFigures::CAUSES.into_iter().zip(series.queue.tasks.by_cause);
            for (cause, count) in
                of_queue.chain(CAUSES.map(|(name, _)| name).into_iter().zip(series.by_cause))
            {
                let labels = [account.clone(), capability.clone(), ("cause", cause.to_owned())];
                ConstGauge::new(count as f64).encode(metric.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }

    /// The gauges of each reported capability, and the increases of its counters since the previous survey.
    fn find_changes(&mut self, reports: Vec<TaskReport>, survey: &Survey) -> BTreeMap<Key, Series> {
        let mut found = BTreeMap::<Key, Series>::new();
        let earlier = std::mem::take(&mut self.counts);
        for report in reports {
            let key = (report.account.clone(), report.capability.clone());
            let series = found.entry(key.clone()).or_default();
            add(&mut series.gauges, GAUGES.map(|(.., value)| value(&report)));
            add(&mut series.by_cause, CAUSES.map(|(_, value)| value(&report)));
            add(self.counts.entry(key).or_default(), COUNTERS.map(|(.., value)| value(&report)));
        }
        // The leader of the schedules gives a second report, whose counts of 0 are no restart.
        for (key, series) in &mut found {
            series.counters = increase(earlier.get(key), &self.counts[key]);
        }
        let earlier = std::mem::take(&mut self.waits);
        for queue in survey.queues.iter().filter(|queue| queue.id.is_durable) {
            let capability = queue.id.name.strip_prefix("task-").map(|name| name.replace('~', "."));
            if let Some(capability) = capability.filter(|name| is_capability(name)) {
                let key = (queue.id.account.clone(), capability);
                let mut waits = Waits::default();
                waits[0] = queue.figures.start_wait_micros;
                waits[1..].copy_from_slice(&queue.figures.start_waits);
                let series = found.entry(key.clone()).or_default();
                series.waits = increase(earlier.get(&key), &waits);
                series.queue = queue.figures;
                self.waits.insert(key, waits);
            }
        }
        found
    }
}

fn add<const N: usize>(totals: &mut [u64; N], more: [u64; N]) {
    for (total, value) in totals.iter_mut().zip(more) {
        *total = total.wrapping_add(value);
    }
}

/// If any count has fallen, all have started again from 0.
fn increase<const N: usize>(before: Option<&[u64; N]>, now: &[u64; N]) -> [u64; N] {
    let before = before.filter(|before| before.iter().zip(now).all(|(old, new)| old <= new));
    std::array::from_fn(|index| now[index] - before.map_or(0, |before| before[index]))
}

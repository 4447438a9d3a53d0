//! The metrics of queues. Clients name the groups, so only a bounded number have their own series.

use super::monitor::QueueMonitor;
use super::survey::{Queue, label};
use crate::io::telemetry::profile::seconds;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use ringbolt_protocol::text;
use std::collections::BTreeMap;

type Label = (&'static str, &'static str);
/// A queue's values in one metric, each with the label that it adds.
type Samples = fn(&Queue) -> Vec<(Option<Label>, f64)>;

const METRICS: [(&str, &str, Samples); 6] = [
    ("queue_jobs", "Jobs of an ack group that are waiting, in backoff or in flight", |queue| {
        let own = &queue.figures;
        let states = [("waiting", own.waiting), ("backoff", own.in_backoff), ("in_flight", own.in_flight)];
        states.map(|(state, count)| (Some(("state", state)), count as f64)).into()
    }),
    ("queue_oldest_waiting_seconds", "Age of an ack group's oldest waiting job, or 0", |queue| {
        vec![(None, seconds(queue.figures.oldest_nanos))]
    }),
    ("queue_members", "Connections that subscribe to an ack group", |queue| {
        vec![(None, queue.figures.members as f64)]
    }),
    ("queue_free_slots", "Further jobs that an ack group's members could take now", |queue| {
        vec![(None, queue.figures.free_slots as f64)]
    }),
    ("queue_open_breakers", "Members of an ack group whose breaker is open or half-open", |queue| {
        vec![(None, queue.figures.open_breakers as f64)]
    }),
    ("queue_stuck_seconds", "Time without progress, present only while an ack group is stuck", |queue| {
        let sample = queue.stuck().map(|cause| (Some(("cause", cause.name())), queue.stalled.as_secs_f64()));
        sample.into_iter().collect()
    }),
];

/// The account, queue and storage labels.
fn labels(Queue { id, .. }: &Queue) -> [String; 3] {
    [text::line(&id.account), label(&id.name), id.storage().to_owned()]
}

impl Collector for QueueMonitor {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        let Some(survey) = self.latest() else { return Ok(()) };
        for (name, help, count) in [
            ("queues", "Ack groups, including those without their own series", survey.queues.len()),
            ("queues_stuck", "Ack groups that are stuck", survey.stuck_count),
        ] {
            let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            ConstGauge::new(count as i64).encode(metric)?;
        }
        // A name can imitate the escaped form of another, and a scrape must not repeat a series.
        let queues: BTreeMap<_, _> = survey.featured().map(|queue| (labels(queue), queue)).collect();
        for (name, help, samples) in METRICS {
            let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for ([account, name, storage], queue) in &queues {
                for (label, value) in samples(queue) {
                    let mut labels: Vec<(&str, &str)> =
                        vec![("account", account), ("queue", name), ("storage", storage)];
                    labels.extend(label);
                    ConstGauge::new(value).encode(metric.encode_family(&labels)?)?;
                }
            }
        }
        let help = "Use of the storage that an account's MQTT queues may take, from 0.6 on, with the longest";
        let mut metric = encoder.encode_descriptor("mqtt_queues_ratio", help, None, MetricType::Gauge)?;
        for (owner, permille) in &survey.mqtt_queues {
            let client = owner.client.as_deref().unwrap_or_default();
            let labels = [("account", &*owner.account), ("queue", &owner.queue), ("client", client)];
            let labels = labels.map(|(name, value)| (name, text::line(value)));
            ConstGauge::new(*permille as f64 / 1000.0).encode(metric.encode_family(&labels)?)?;
        }
        self.tasks().encode(&mut encoder)?;
        self.streams().encode(&mut encoder)
    }
}

//! The metrics of single streams and consumers, and the limits of the store.
//!
//! Unlike those of tasks, these series end with the first survey that lacks their subject. The new leader of
//! a stream has them then, and the lag of a deleted consumer must not keep an alert firing.

use super::selection::{Candidate, Selection};
use super::survey::{Census, label};
use crate::io::telemetry::profile::seconds;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use ringbolt_streams::{LagReport, SizeReport};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

/// For streams, and again for consumers.
const SERIES_MAX: usize = 200;

/// Name, help and value.
type Metric<R, V> = (&'static str, &'static str, fn(&R) -> V);
type Labels = Vec<(&'static str, String)>;

const SIZES: [Metric<SizeReport, u64>; 2] = [
    ("stream_stored_messages", "Messages in a stream", |stream| stream.messages),
    ("stream_stored_bytes", "Size of a stream, without its other replicas", |stream| stream.bytes),
];
const LIMITS: [Metric<SizeReport, Option<u64>>; 2] = [
    ("stream_limit_messages", "A stream's `max_msgs`, present only if it is set", |stream| {
        stream.messages_max
    }),
    ("stream_limit_bytes", "A stream's `max_bytes`, present only if it is set", |stream| stream.bytes_max),
];
const LAGS: [Metric<LagReport, f64>; 4] = [
    ("consumer_pending_messages", "Messages that a consumer has yet to deliver", |consumer| {
        consumer.lag.undelivered as f64
    }),
    ("consumer_unacknowledged_messages", "Delivered messages that wait for an acknowledgement", |consumer| {
        consumer.lag.unacknowledged as f64
    }),
    (
        "consumer_oldest_unacknowledged_seconds",
        "Age of a consumer's oldest message that is undelivered or unacknowledged, or 0",
        |consumer| seconds(consumer.lag.oldest_nanos),
    ),
    ("consumer_paused", "1 while a consumer is paused", |consumer| u8::from(consumer.lag.is_paused).into()),
];

#[derive(Debug, Default)]
pub struct StreamMetrics {
    chosen_streams: Selection<[Arc<str>; 2]>,
    chosen_consumers: Selection<[Arc<str>; 3]>,
    /// By labels, because a name can imitate the escaped form of another, and a scrape must not repeat a
    /// series.
    streams: BTreeMap<Labels, SizeReport>,
    consumers: BTreeMap<Labels, LagReport>,
    stored_bytes_max: [Option<u64>; 2],
}

impl StreamMetrics {
    pub fn record(&mut self, Census { streams, consumers, stored_bytes_max, .. }: &Census, now: Instant) {
        let candidates = Vec::from_iter(streams.iter().map(stream_candidate));
        self.chosen_streams = self.chosen_streams.next(SERIES_MAX, &candidates, now);
        let chosen = streams.iter().filter(|stream| self.chosen_streams.has(&stream.names));
        self.streams = chosen.map(|stream| (labels(&stream.names), stream.clone())).collect();

        let candidates = Vec::from_iter(consumers.iter().map(consumer_candidate));
        self.chosen_consumers = self.chosen_consumers.next(SERIES_MAX, &candidates, now);
        let chosen = consumers.iter().filter(|consumer| self.chosen_consumers.has(&consumer.names));
        self.consumers = chosen.map(|consumer| (labels(&consumer.names), consumer.clone())).collect();

        self.stored_bytes_max = *stored_bytes_max;
    }

    pub fn encode(&self, encoder: &mut DescriptorEncoder<'_>) -> std::fmt::Result {
        let help = "The server's limit on the sum of `ringbolt_stream_bytes`, by storage type";
        let limits = ["memory", "file"].into_iter().zip(self.stored_bytes_max);
        let limits = limits.filter_map(|(kind, max)| Some((vec![("reason", kind.to_owned())], max? as f64)));
        encode_gauge(encoder, "store_limit_bytes", help, limits)?;
        for (name, help, value) in SIZES {
            let sizes = self.streams.iter().map(|(labels, stream)| (labels.clone(), value(stream) as f64));
            encode_gauge(encoder, name, help, sizes)?;
        }
        for (name, help, value) in LIMITS {
            let limits = self.streams.iter().filter_map(|(labels, stream)| {
                let discard = ("discard", if stream.discards_new { "new" } else { "old" }.to_owned());
                Some(([labels, &[discard][..]].concat(), value(stream)? as f64))
            });
            encode_gauge(encoder, name, help, limits)?;
        }
        for (name, help, value) in LAGS {
            let lags = self.consumers.iter().map(|(labels, consumer)| (labels.clone(), value(consumer)));
            encode_gauge(encoder, name, help, lags)?;
        }
        let help = "Messages that a consumer has delivered again";
        let mut metric =
            encoder.encode_descriptor("consumer_redeliveries", help, None, MetricType::Counter)?;
        self.consumers.iter().try_for_each(|(labels, consumer)| {
            ConstCounter::new(consumer.lag.redeliveries).encode(metric.encode_family(labels)?)
        })
    }
}

/// A stream that removes old messages is meant to be at its limit.
fn stream_candidate(stream: &SizeReport) -> Candidate<'_, [Arc<str>; 2], 2> {
    let permille = |used: u64, max: Option<u64>| max.map_or(0, |max| used.saturating_mul(1000) / max);
    let full = permille(stream.messages, stream.messages_max).max(permille(stream.bytes, stream.bytes_max));
    let measures = [if stream.discards_new { full } else { 0 }, stream.bytes];
    Candidate { key: &stream.names, is_busy: stream.is_active, measures }
}

/// A consumer that has messages is busy even if nobody reads them.
fn consumer_candidate(LagReport { names, lag, is_active }: &LagReport) -> Candidate<'_, [Arc<str>; 3], 2> {
    let open = lag.undelivered + lag.unacknowledged;
    Candidate { key: names, is_busy: *is_active || open > 0, measures: [open, lag.oldest_nanos] }
}

fn labels(names: &[Arc<str>]) -> Labels {
    ["account", "stream", "consumer"].into_iter().zip(names.iter().map(|name| label(name))).collect()
}

fn encode_gauge(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    mut samples: impl Iterator<Item = (Labels, f64)>,
) -> std::fmt::Result {
    let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    samples.try_for_each(|(labels, value)| ConstGauge::new(value).encode(metric.encode_family(&labels)?))
}

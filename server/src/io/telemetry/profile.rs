//! What a shard publishes at each tick besides its counters: latency, loop times, stalls and subjects.

use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use ringbolt_shard::limits::LANES;
use ringbolt_shard::metrics::subject_counts::SubjectCounts;
use ringbolt_shard::monitoring::latency::LatencyHistogram;
use std::fmt;

pub const LANE_NAMES: [&str; LANES] = ["critical", "high", "normal", "low", "background"];
/// A turn that takes this long, or a sleep that ends this late, is a stall.
pub const STALL_NANOS_MIN: u64 = 20_000_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StallCause {
    Work,
    Kernel,
    RunQueue,
    Blocked,
}

impl StallCause {
    pub const ALL: [StallCause; 4] = [Self::Work, Self::Kernel, Self::RunQueue, Self::Blocked];

    pub fn name(self) -> &'static str {
        ["work", "kernel", "run_queue", "blocked"][self as usize]
    }

    pub fn detail(self) -> &'static str {
        match self {
            Self::Work => "The shard was running one long turn.",
            Self::Kernel => "The kernel was running the shard's sends and receives.",
            Self::RunQueue => "The shard waited for a CPU, because of other threads or a CPU quota.",
            Self::Blocked => "The process or its virtual machine was paused, or waited for memory or a disk.",
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Stall {
    pub ended_unix_nanos: u64,
    pub nanos: u64,
    pub cause: StallCause,
}

/// Totals since the shard started.
#[derive(Clone, Copy, Debug, Default)]
pub struct LoopTimes {
    pub busy_nanos: u64,
    pub spin_nanos: u64,
    pub sleep_nanos: u64,
    pub cpu_nanos: u64,
    pub run_queue_nanos: u64,
    /// By cause.
    pub stalls: [u64; StallCause::ALL.len()],
    pub stall_nanos: [u64; StallCause::ALL.len()],
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Profile {
    pub latency: [LatencyHistogram; LANES],
    /// To streams with one replica, and with several.
    pub publishes: [LatencyHistogram; 2],
    pub times: LoopTimes,
    /// The work of the last few ticks, in thousandths of a core.
    pub load: u32,
    pub memory_bytes_max: u64,
    pub connections_max: u64,
}

/// The admin thread copies the profile and drains the rest.
#[derive(Debug, Default)]
pub struct TickReport {
    pub profile: Profile,
    pub stalls: Vec<Stall>,
    pub traffic: SubjectCounts,
    pub drops: SubjectCounts,
}

pub fn seconds(nanos: u64) -> f64 {
    nanos as f64 / 1e9
}

pub(super) fn encode(encoder: &mut DescriptorEncoder<'_>, shards: &[Profile]) -> fmt::Result {
    let mut families = Families { encoder, shards };
    let help = "Time from reading a message until the kernel has taken its delivery, estimated from samples";
    let lanes = LANE_NAMES.map(|lane| ("lane", lane));
    families.add_latency("delivery_latency_seconds", help, (lanes, "normal"), |shard| &shard.latency)?;
    let help = "Time from a publish reaching its stream's leader until it is acknowledged";
    let kinds = ["false", "true"].map(|kind| ("replicated", kind));
    families.add_latency("stream_publish_seconds", help, (kinds, "false"), |shard| &shard.publishes)?;
    let time = |nanos| ConstCounter::new(seconds(nanos));
    let states = ["busy", "spin", "sleep"].map(|state| Some(("state", state)));
    let help = "Time that the event loop was busy, spinning or asleep";
    families.add("loop_seconds", help, states, |Profile { times, .. }| {
        [times.busy_nanos, times.spin_nanos, times.sleep_nanos].map(time)
    })?;
    let help = "CPU time of the shard's thread, including spinning";
    families.add("cpu_seconds", help, [None], |shard| [time(shard.times.cpu_nanos)])?;
    let help = "Time that the shard's thread waited for a CPU";
    families.add("run_queue_seconds", help, [None], |shard| [time(shard.times.run_queue_nanos)])?;
    let total: u32 = shards.iter().map(|shard| shard.load).sum();
    let help = "The shard's share of the work of all shards in the last half second, or 0 if all are idle";
    let share = |shard: &Profile| [ConstGauge::new(f64::from(shard.load) / f64::from(total.max(1)))];
    families.add("work_share_ratio", help, [None], share)?;
    let causes = StallCause::ALL.map(|cause| Some(("cause", cause.name())));
    let help = "Times the event loop was held up for 20 ms or more";
    families.add("stalls", help, causes, |shard| shard.times.stalls.map(ConstCounter::new))?;
    let help = "Total duration of stalls";
    families.add("stall_seconds", help, causes, |shard| shard.times.stall_nanos.map(time))?;
    let gauge = |value| [ConstGauge::new(value as i64)];
    let help = "The shard's limit on accounted memory";
    families.add("memory_limit_bytes", help, [None], |shard| gauge(shard.memory_bytes_max))?;
    let help = "The shard's limit on connections";
    families.add("connections_limit", help, [None], |shard| gauge(shard.connections_max))
}

struct Families<'a, 'e> {
    encoder: &'a mut DescriptorEncoder<'e>,
    shards: &'a [Profile],
}

impl Families<'_, '_> {
    /// Encodes one series per shard and label.
    fn add<M: EncodeMetric, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        labels: [Option<(&str, &str)>; N],
        values: impl Fn(&Profile) -> [M; N],
    ) -> fmt::Result {
        let kind = values(&Profile::default())[0].metric_type();
        let mut metric = self.encoder.encode_descriptor(name, help, None, kind)?;
        for (shard, profile) in self.shards.iter().enumerate() {
            let shard = shard.to_string();
            for (label, value) in labels.into_iter().zip(values(profile)) {
                let labels: Vec<_> = [("shard", shard.as_str())].into_iter().chain(label).collect();
                value.encode(metric.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }

    /// Each histogram has 22 series, so an empty one is left out unless its label has the `usual` value.
    fn add_latency<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        (labels, usual): ([(&str, &str); N], &str),
        histograms: fn(&Profile) -> &[LatencyHistogram; N],
    ) -> fmt::Result {
        let mut metric = self.encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        let bound = |bucket| LatencyHistogram::bound_nanos(bucket).map_or(f64::INFINITY, seconds);
        for (shard, profile) in self.shards.iter().enumerate() {
            let shard = shard.to_string();
            for (label, histogram) in labels.into_iter().zip(histograms(profile)) {
                if histogram.samples > 0 || label.1 == usual {
                    let buckets: Vec<_> = (0..).map(bound).zip(histogram.counts).collect();
                    let (sum, count) = (histogram.sum_nanos as f64 / 1e9, histogram.counts.iter().sum());
                    let labels = [("shard", shard.as_str()), label];
                    metric
                        .encode_family(&labels)?
                        .encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
                }
            }
        }
        Ok(())
    }
}

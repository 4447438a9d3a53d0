//! Rules that turn the history into advice, each with a section of the runbook.

use super::recorder::History;
use super::trends::Trend;
use super::window::{Window, family};
use crate::io::admin::queues::Surveys;
use crate::io::telemetry::profile::StallCause;
use ringbolt_protocol::text;
use ringbolt_shard::limits::LANES;
use ringbolt_shard::metrics::Counter;
use serde::Serialize;
use std::cmp::Reverse;

/// Above this utilisation, queueing delays grow quickly.
const BUSY_MAX: f64 = 0.7;
/// Below this utilisation, an extrapolation says little.
const BUSY_MIN: f64 = 0.2;
/// Below this many messages per second, busy time is mostly wake-ups and background work.
const RATE_MIN: f64 = 10_000.0;
const RUN_QUEUE_MAX: f64 = 0.1;
/// Shares of a shorter period mostly reflect the server's start.
const SETTLED_SECONDS: f64 = 5.0;
const STALLED_MILLIS_MAX: u64 = 250;
const P99_SECONDS_MAX: f64 = 0.005;
const SAMPLES_MIN: u64 = 100;
const PUBLISH_P90_MILLIS_MAX: f64 = 100.0;
/// A client that waits half a second for each acknowledgement gives few samples.
const PUBLISH_SAMPLES_MIN: u64 = 10;
const FLUSH_MILLIS_MAX: u64 = 50;
const OUTBOX_BYTES_MAX: u64 = 1 << 20;
const BACKLOG_MIN: u64 = 1000;
/// A resource gets a hint at this share of its limit, or if it will reach the limit within the horizon.
const USED_MAX: f64 = 0.8;
const HORIZON_MINUTES: f64 = 240.0;

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Severity {
    Critical,
    Warning,
    Info,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Fault,
    Bottleneck,
    Trend,
    Capacity,
}

#[derive(Serialize)]
pub struct Rule {
    pub id: &'static str,
    severity: Severity,
    kind: Kind,
    advice: &'static str,
    pub runbook: &'static str,
    /// Returns the summary if the rule applies.
    #[serde(skip)]
    check: fn(&Facts<'_>) -> Option<String>,
}

#[derive(Serialize)]
pub struct Hint {
    #[serde(flatten)]
    pub rule: &'static Rule,
    pub summary: String,
}

struct Facts<'a> {
    history: &'a History,
    recent: Window<'a>,
    minute: Window<'a>,
    queues: &'a Surveys,
    stored_bytes_max: u64,
}

/// Most severe first.
pub const RULES: &[Rule] = &[
    Rule {
        id: "storage",
        severity: Severity::Critical,
        kind: Kind::Fault,
        advice: "Free disk space, or check and repair the store.",
        runbook: "docs/operating/storage.md#disk-failures",
        check: storage,
    },
    Rule {
        id: "no_leader",
        severity: Severity::Critical,
        kind: Kind::Fault,
        advice: "Bring back a majority of the nodes.",
        runbook: "docs/operating/cluster.md#recover-from-a-lost-majority",
        check: no_leader,
    },
    Rule {
        id: "memory_pressure",
        severity: Severity::Critical,
        kind: Kind::Capacity,
        advice: "Reduce the largest use, or raise memory_bytes_max.",
        runbook: "docs/operating/troubleshooting.md#memory-use-grows",
        check: memory_pressure,
    },
    Rule {
        id: "replication",
        severity: Severity::Warning,
        kind: Kind::Fault,
        advice: "Find the node with `ringbolt-server nodes`.",
        runbook: "docs/operating/troubleshooting.md#the-cluster-is-unstable",
        check: replication,
    },
    Rule {
        id: "remote_streams",
        severity: Severity::Warning,
        kind: Kind::Fault,
        advice: "See the gateways with `ringbolt top nodes`, and the streams in the log.",
        runbook: "docs/guides/clustering.md#streams-in-several-regions",
        check: remote_streams,
    },
    Rule {
        id: "stuck_queue",
        severity: Severity::Warning,
        kind: Kind::Fault,
        advice: "Start or repair its workers. See all queues with `ringbolt top queues`.",
        runbook: "docs/operating/troubleshooting.md#a-queue-is-stuck",
        check: stuck_queue,
    },
    Rule {
        id: "failed_tasks",
        severity: Severity::Warning,
        kind: Kind::Fault,
        advice: "See their errors with `ringbolt top tasks`.",
        runbook: "docs/operating/troubleshooting.md#jobs-fail-or-pile-up",
        check: failed_tasks,
    },
    Rule {
        id: "stopped_schedules",
        severity: Severity::Warning,
        kind: Kind::Fault,
        advice: "See the reasons with `ringbolt top tasks`, and create them again.",
        runbook: "docs/operating/troubleshooting.md#a-schedule-has-stopped",
        check: stopped_schedules,
    },
    Rule {
        id: "slow_consumer",
        severity: Severity::Warning,
        kind: Kind::Bottleneck,
        advice: "Find the client in /connz?sort=pending or /connz?state=closed.",
        runbook: "docs/operating/troubleshooting.md#finding-a-slow-consumer",
        check: slow_consumer,
    },
    Rule {
        id: "drops",
        severity: Severity::Warning,
        kind: Kind::Fault,
        advice: "See /subjects for the subjects, and look up the reason.",
        runbook: "docs/operating/troubleshooting.md#messages-are-missing",
        check: drops,
    },
    Rule {
        id: "dead_letters",
        severity: Severity::Warning,
        kind: Kind::Fault,
        advice: "Read their errors with `ringbolt-server dlq list`.",
        runbook: "docs/operating/troubleshooting.md#jobs-fail-or-pile-up",
        check: dead_letters,
    },
    Rule {
        id: "refused_connections",
        severity: Severity::Warning,
        kind: Kind::Capacity,
        advice: "Look for leaked connections, or raise the limit.",
        runbook: "docs/operating/troubleshooting.md#clients-cannot-connect-or-are-disconnected",
        check: refused_connections,
    },
    Rule {
        id: "busy_shard",
        severity: Severity::Warning,
        kind: Kind::Capacity,
        advice: "Add cores or nodes if latency matters.",
        runbook: "docs/operating/troubleshooting.md#a-shard-is-overloaded",
        check: busy_shard,
    },
    Rule {
        id: "cpu_contention",
        severity: Severity::Warning,
        kind: Kind::Bottleneck,
        advice: "Give the shards their own cores, or raise the CPU quota.",
        runbook: "docs/operating/troubleshooting.md#a-shard-stalls",
        check: cpu_contention,
    },
    Rule {
        id: "stalls",
        severity: Severity::Warning,
        kind: Kind::Bottleneck,
        advice: "See /stalls, and look up the cause.",
        runbook: "docs/operating/troubleshooting.md#a-shard-stalls",
        check: stalls,
    },
    Rule {
        id: "latency",
        severity: Severity::Warning,
        kind: Kind::Bottleneck,
        advice: "Compare the shards and lanes in /shards.",
        runbook: "docs/operating/troubleshooting.md#latency-is-high",
        check: latency,
    },
    Rule {
        id: "slow_publishes",
        severity: Severity::Warning,
        kind: Kind::Bottleneck,
        advice: "Check the disks, and for replicated streams the network between the nodes.",
        runbook: "docs/operating/troubleshooting.md#publishes-are-slow",
        check: slow_publishes,
    },
    Rule {
        id: "slow_disk",
        severity: Severity::Warning,
        kind: Kind::Bottleneck,
        advice: "Use a faster disk, or keep other programs off it.",
        runbook: "docs/operating/troubleshooting.md#publishes-are-slow",
        check: slow_disk,
    },
    Rule {
        id: "memory_limit",
        severity: Severity::Warning,
        kind: Kind::Trend,
        advice: "Find the largest use in ringbolt_memory_bytes.",
        runbook: "docs/operating/troubleshooting.md#memory-use-grows",
        check: memory_limit,
    },
    Rule {
        id: "connection_limit",
        severity: Severity::Warning,
        kind: Kind::Trend,
        advice: "Look for leaked connections, or raise connections_max.",
        runbook: "docs/operating/troubleshooting.md#clients-cannot-connect-or-are-disconnected",
        check: connection_limit,
    },
    Rule {
        id: "storage_limit",
        severity: Severity::Warning,
        kind: Kind::Trend,
        advice: "Set limits on the streams, or add storage.",
        runbook: "docs/operating/troubleshooting.md#a-store-or-a-stream-fills-up",
        check: storage_limit,
    },
    Rule {
        id: "backlog_growth",
        severity: Severity::Warning,
        kind: Kind::Trend,
        advice: "Add workers, or make them faster.",
        runbook: "docs/operating/troubleshooting.md#jobs-fail-or-pile-up",
        check: backlog_growth,
    },
    Rule {
        id: "imbalance",
        severity: Severity::Info,
        kind: Kind::Bottleneck,
        advice: "Reconnect the busiest clients, or give them more connections.",
        runbook: "docs/operating/troubleshooting.md#a-shard-is-overloaded",
        check: imbalance,
    },
    Rule {
        id: "headroom",
        severity: Severity::Info,
        kind: Kind::Capacity,
        advice: "Plan more cores or nodes before the load reaches that rate.",
        runbook: "docs/operating/troubleshooting.md#a-shard-is-overloaded",
        check: headroom,
    },
];

pub fn hints(history: &History, queues: &Surveys, stored_bytes_max: u64) -> Vec<Hint> {
    let (recent, minute) = (history.recent(), history.last_minute());
    let facts = Facts { history, recent, minute, queues, stored_bytes_max };
    RULES.iter().filter_map(|rule| Some(Hint { rule, summary: (rule.check)(&facts)? })).collect()
}

impl<'a> Facts<'a> {
    /// The shard with the highest recent value, and that value.
    fn highest(&self, value: impl Fn(Window<'a>) -> f64) -> Option<(usize, f64)> {
        let highest = self.recent.shards().map(value).enumerate().max_by(|a, b| a.1.total_cmp(&b.1));
        highest.filter(|_| self.recent.seconds >= SETTLED_SECONDS)
    }

    /// A gauge's value, or 0 if it was raised only briefly.
    fn lasting(&self, gauge: Counter) -> u64 {
        if self.history.sustained(gauge) > 0 { self.recent.gauge(gauge) } else { 0 }
    }

    /// Describes the last minute's events by reason.
    fn events(&self, what: &str, counters: impl Iterator<Item = Counter>) -> Option<String> {
        let counts = counters.map(|counter| (self.minute.increase(counter), reason(counter)));
        list(&format!("{what} in the last minute"), counts)
    }
}

fn reason(counter: Counter) -> &'static str {
    counter.description().reason.unwrap_or("at a server limit")
}

/// Lists the counts that are not zero, if there are any.
fn list(what: &str, counts: impl IntoIterator<Item = (u64, &'static str)>) -> Option<String> {
    let counts = counts.into_iter().filter(|(count, _)| *count > 0);
    let parts: Vec<String> = counts.map(|(count, name)| format!("{count} {name}")).collect();
    (!parts.is_empty()).then(|| format!("{what}: {}.", parts.join(", ")))
}

fn storage(facts: &Facts<'_>) -> Option<String> {
    let gauges = [
        (Counter::StreamVolumesFull, "full"),
        (Counter::StreamVolumesFailed, "failed"),
        (Counter::StreamMessagesLost, "messages lost"),
    ];
    list("Stream volumes", gauges.map(|(gauge, name)| (facts.recent.gauge(gauge), name)))
}

fn no_leader(facts: &Facts<'_>) -> Option<String> {
    list("Stream replicas", [(facts.lasting(Counter::ClusterLeaderless), "without a leader")]).or_else(|| {
        list("Streams", [(facts.lasting(Counter::ClusterStreamsLost), "lost with their only replica")])
    })
}

fn replication(facts: &Facts<'_>) -> Option<String> {
    let nodes = [(Counter::ClusterNodesDown, "down"), (Counter::ClusterNodesUnhealthy, "unhealthy")];
    list("Nodes", nodes.map(|(gauge, name)| (facts.history.sustained(gauge), name)))
        .or_else(|| list("Streams", [(facts.lasting(Counter::ClusterUnderReplicated), "under-replicated")]))
}

fn remote_streams(facts: &Facts<'_>) -> Option<String> {
    let streams = [
        (Counter::RemoteStreamsUnreachable, "in an unreachable cluster"),
        (Counter::StreamConflicts, "in conflict with another cluster's"),
    ];
    list("Streams", streams.map(|(gauge, name)| (facts.history.sustained(gauge), name)))
}

fn memory_pressure(facts: &Facts<'_>) -> Option<String> {
    let is_shedding = |(_, shard): &(usize, Window<'_>)| shard.gauge(Counter::EmergencyLevel) > 0;
    let (number, shard) = facts.recent.shards().enumerate().find(is_shedding)?;
    let largest = reason(family("memory_bytes").max_by_key(|&gauge| shard.gauge(gauge))?);
    Some(format!("Shard {number} is short of memory and sheds messages. The largest use is {largest}."))
}

fn stuck_queue(facts: &Facts<'_>) -> Option<String> {
    let (queue, cause) = facts.queues.stuck().min_by_key(|(queue, _)| Reverse(queue.stalled))?;
    let count = facts.queues.stuck().count();
    let (id, waiting, seconds) = (&queue.id, queue.figures.waiting, queue.stalled.as_secs());
    let mut summary = format!("Queue {} is stuck: {}.", text::quoted(&id.name), cause.words());
    summary += &format!(" It has {waiting} waiting and no progress for {seconds} s");
    summary += &format!(" ({}, account {}).", id.storage(), id.account);
    if count > 1 {
        summary += &format!(" Stuck queues in total: {count}.");
    }
    Some(summary)
}

fn failed_tasks(facts: &Facts<'_>) -> Option<String> {
    list("Tasks in the last minute", [(facts.queues.own.as_ref()?.failed_tasks, "failed")])
}

fn stopped_schedules(facts: &Facts<'_>) -> Option<String> {
    list("Schedules of tasks", [(facts.queues.stopped_schedules(), "stopped")])
}

fn slow_consumer(facts: &Facts<'_>) -> Option<String> {
    let drops =
        [Counter::DropsSlowConsumerOldest, Counter::DropsSlowConsumerNewest, Counter::DropsOutboxHardLimit];
    let queued = facts.history.sustained(Counter::OutboxQueuedBytes);
    let counts = [
        (if queued >= OUTBOX_BYTES_MAX { queued >> 20 } else { 0 }, "MiB queued for several seconds"),
        (facts.minute.increase(Counter::ConnectionsClosedSlowConsumer), "disconnected in the last minute"),
        (drops.map(|drops| facts.minute.increase(drops)).iter().sum(), "messages dropped in the last minute"),
    ];
    list("Subscribers are not keeping up", counts)
}

/// A client that leaves while messages are on their way is not a problem.
fn drops(facts: &Facts<'_>) -> Option<String> {
    let reasons = family("messages_dropped").filter(|&reason| reason != Counter::DropsConnectionEnded);
    facts.events("Messages dropped", reasons)
}

fn dead_letters(facts: &Facts<'_>) -> Option<String> {
    facts.events("Dead letters", family("dead_letters"))
}

fn refused_connections(facts: &Facts<'_>) -> Option<String> {
    facts.events("Connections refused", family("limited").chain([Counter::ConnectionsRefused]))
}

fn busy_shard(facts: &Facts<'_>) -> Option<String> {
    let (shard, busy) = facts.highest(Window::busy)?;
    (busy > BUSY_MAX).then(|| format!("Shard {shard} is busy {:.0}% of the time.", busy * 100.0))
}

fn cpu_contention(facts: &Facts<'_>) -> Option<String> {
    let (shard, share) = facts.highest(|shard| shard.share(|times| times.run_queue_nanos))?;
    (share > RUN_QUEUE_MAX)
        .then(|| format!("Shard {shard} waits for a CPU {:.0}% of the time.", share * 100.0))
}

fn stalls(facts: &Facts<'_>) -> Option<String> {
    let all = facts.minute.shards().enumerate().flat_map(|(number, shard)| {
        StallCause::ALL.map(|cause| {
            (shard.growth(|own| own.profile.times.stall_nanos[cause as usize]) / 1_000_000, number, cause)
        })
    });
    let (millis, shard, cause) = all.max_by_key(|stalled| stalled.0)?;
    (millis > STALLED_MILLIS_MAX)
        .then(|| format!("Shard {shard} stalled for {millis} ms in the last minute. {}", cause.detail()))
}

fn latency(facts: &Facts<'_>) -> Option<String> {
    let latency = facts.recent.latency(0..LANES);
    let p99 =
        latency.quantile(0.99).filter(|&p99| p99 > P99_SECONDS_MAX && latency.samples >= SAMPLES_MIN)?;
    Some(format!("1% of deliveries spend {:.0} ms or more in the server.", p99 * 1000.0))
}

fn slow_publishes(facts: &Facts<'_>) -> Option<String> {
    let kinds = facts.minute.publishes().into_iter().zip(["unreplicated", "replicated"]);
    let measured = kinds.filter(|(times, _)| times.samples >= PUBLISH_SAMPLES_MIN);
    let p90s = measured.filter_map(|(times, kind)| Some((times.quantile(0.9)? * 1000.0, kind)));
    let (millis, kind) = p90s.max_by(|a, b| a.0.total_cmp(&b.0))?;
    (millis > PUBLISH_P90_MILLIS_MAX).then(|| {
        format!(
            "10% of publishes to {kind} streams wait about {millis:.0} ms or more for their acknowledgement."
        )
    })
}

fn slow_disk(facts: &Facts<'_>) -> Option<String> {
    let flushes = facts.minute.increase(Counter::StreamFlushes);
    let millis = facts.minute.increase(Counter::StreamFlushNanos).checked_div(flushes)? / 1_000_000;
    (millis > FLUSH_MILLIS_MAX).then(|| format!("A flush of the stream log takes {millis} ms on average."))
}

fn memory_limit(Facts { history, recent, .. }: &Facts<'_>) -> Option<String> {
    let limit = recent.latest(|profile| profile.memory_bytes_max);
    nears_limit("Memory use", recent.memory_bytes(), limit, &history.memory)
}

fn connection_limit(Facts { history, recent, .. }: &Facts<'_>) -> Option<String> {
    let limit = recent.latest(|profile| profile.connections_max);
    nears_limit("The number of connections", recent.gauge(Counter::Connections), limit, &history.connections)
}

fn storage_limit(facts: &Facts<'_>) -> Option<String> {
    let used = facts.recent.gauge(Counter::StreamBytesFile);
    nears_limit("File storage", used, facts.stored_bytes_max, &facts.history.stored_bytes)
}

fn nears_limit(what: &str, used: u64, limit: u64, trend: &Trend) -> Option<String> {
    let share = (limit > 0).then(|| used as f64 / limit as f64)?;
    let state = format!("{what} is at {:.0}% of its limit", share * 100.0);
    match trend.slope().map(|slope| limit.saturating_sub(used) as f64 / slope / 60.0) {
        Some(minutes) if minutes < HORIZON_MINUTES => {
            Some(format!("{state}, and will reach it in about {minutes:.0} min at this rate."))
        }
        _ => (share > USED_MAX).then(|| state + "."),
    }
}

fn backlog_growth(facts: &Facts<'_>) -> Option<String> {
    let (backlog, growth) =
        (facts.recent.gauge(Counter::WorkMessages), facts.history.backlog.slope()? * 60.0);
    (backlog >= BACKLOG_MIN)
        .then(|| format!("Ack groups hold {backlog} messages, and gain {growth:.0} per minute."))
}

fn imbalance(facts: &Facts<'_>) -> Option<String> {
    let ((shard, busy), mean) = (facts.highest(Window::busy)?, facts.recent.busy());
    (busy > 0.5 && busy > 1.5 * mean)
        .then(|| format!("Shard {shard} is {:.1} times as busy as the average.", busy / mean))
}

/// The estimate is low, because batches grow with the load and make each message cheaper.
fn headroom(facts: &Facts<'_>) -> Option<String> {
    // A shard that is preempted counts as busy, which says nothing about the cost of its messages.
    if cpu_contention(facts).is_some() {
        return None;
    }
    let ((_, busy), rate) = (facts.highest(Window::busy)?, facts.recent.rate(Counter::MessagesIn));
    ((BUSY_MIN..=BUSY_MAX).contains(&busy) && rate >= RATE_MIN).then(|| {
        let most = rate * BUSY_MAX / busy;
        format!("The server takes {rate:.0} messages per second, and has CPU for about {most:.0} or more.")
    })
}

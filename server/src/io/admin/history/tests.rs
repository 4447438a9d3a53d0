//! Checks the hints and tables against made-up histories.

use super::hints::{Hint, RULES, hints};
use super::recorder::History;
use super::subjects::{ROWS_MAX, SubjectTable};
use super::window::ShardSnapshot;
use crate::io::admin::queues::Surveys;
use crate::io::telemetry::metrics::SharedCounters;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::metrics::subject_counts::{SubjectCount, SubjectKey};
use std::sync::Arc;

const MS: u64 = 1_000_000;
const LIMIT: u64 = 100_000;
const SECONDS: u64 = 310;

/// Runs two shards, of which the second is idle. `change` gets the first and the time in seconds.
fn history(change: impl Fn(&mut ShardSnapshot, u64)) -> History {
    let (shared, mut history) = ([Arc::<SharedCounters>::default(), Arc::default()], History::new(2));
    let mut shard = ShardSnapshot::default();
    (shard.profile.memory_bytes_max, shard.profile.connections_max) = (LIMIT, LIMIT);
    for now in 1..=SECONDS {
        change(&mut shard, now);
        shard.profile.times.sleep_nanos = now * 1000 * MS - shard.profile.times.busy_nanos;
        shared[0].publish(&shard.counters);
        shared[0].report().profile = shard.profile;
        shared[1].report().profile.times.sleep_nanos = now * 1000 * MS;
        history.collect(now as f64, &shared);
    }
    history
}

fn after(change: impl Fn(&mut ShardSnapshot, u64)) -> Vec<Hint> {
    hints(&history(change), &Surveys::default(), LIMIT)
}

fn ids(change: impl Fn(&mut ShardSnapshot, u64)) -> Vec<&'static str> {
    after(change).iter().map(|hint| hint.rule.id).collect()
}

#[test]
fn gauges_give_hints_above_their_thresholds() {
    for (id, gauge, threshold) in [
        ("storage", Counter::StreamVolumesFull, 0),
        ("no_leader", Counter::ClusterLeaderless, 0),
        ("memory_pressure", Counter::EmergencyLevel, 0),
        ("replication", Counter::ClusterNodesDown, 0),
        ("slow_consumer", Counter::OutboxQueuedBytes, (1 << 20) - 1),
        ("memory_limit", Counter::MemoryWork, 80_000),
        ("connection_limit", Counter::Connections, 80_000),
        ("storage_limit", Counter::StreamBytesFile, 80_000),
    ] {
        assert!(ids(|shard, _| shard.counters.set(gauge, threshold)).is_empty(), "{id}");
        assert_eq!(ids(|shard, _| shard.counters.set(gauge, threshold + 1)), [id]);
    }
    assert!(ids(|shard, now| shard.counters.set(Counter::ClusterLeaderless, now / SECONDS)).is_empty());
}

#[test]
fn events_give_hints_for_a_minute() {
    for (id, counter) in [
        ("slow_consumer", Counter::ConnectionsClosedSlowConsumer),
        ("drops", Counter::DropsExpired),
        ("dead_letters", Counter::DeadLettersPoison),
        ("refused_connections", Counter::ConnectionsRefused),
    ] {
        let ago = |seconds| ids(|shard, now| shard.counters.add(counter, (now + seconds == SECONDS).into()));
        assert_eq!((ago(59), ago(61)), (vec![id], vec![]));
    }
}

#[test]
fn times_give_hints_above_their_thresholds() {
    type Change = fn(&mut ShardSnapshot, u64);
    let cases: [(&str, u64, Change); 4] = [
        ("cpu_contention", 100, |shard, nanos| shard.profile.times.run_queue_nanos += nanos),
        ("stalls", 4, |shard, nanos| shard.profile.times.stall_nanos[0] += nanos),
        ("latency", 5, |shard, nanos| (0..10).for_each(|_| shard.profile.latency[1].observe(nanos, 1))),
        ("slow_disk", 50, |shard, nanos| {
            shard.counters.add(Counter::StreamFlushes, 1);
            shard.counters.add(Counter::StreamFlushNanos, nanos);
        }),
    ];
    for (id, millis, change) in cases {
        assert!(ids(|shard, _| change(shard, millis * MS)).is_empty(), "{id}");
        assert_eq!(ids(|shard, _| change(shard, (millis + 1) * MS)), [id]);
    }
}

#[test]
fn slow_replication_gives_a_hint_beside_many_quick_publishes() {
    let load = |millis| {
        ids(|shard, _| {
            shard.profile.publishes[0].observe(MS, 1_000_000);
            shard.profile.publishes[1].observe(millis * MS, 1);
        })
    };
    assert_eq!((load(100), load(101)), (vec![], vec!["slow_publishes"]));
}

#[test]
fn capacity_follows_the_busiest_shard() {
    let load = |millis: u64| {
        move |shard: &mut ShardSnapshot, _| {
            shard.profile.times.busy_nanos += millis * MS;
            shard.counters.add(Counter::MessagesIn, 10_000);
        }
    };
    assert!(ids(load(100)).is_empty());
    assert!(after(load(350))[0].summary.contains("10000 messages per second, and has CPU for about 20000"));
    assert_eq!(ids(load(710)), ["busy_shard", "imbalance"]);
}

#[test]
fn capacity_is_not_estimated_at_low_rates_or_on_a_busy_host() {
    let load = |rate: u64, waiting_millis: u64| {
        ids(|shard, _| {
            shard.profile.times.busy_nanos += 350 * MS;
            shard.profile.times.run_queue_nanos += waiting_millis * MS;
            shard.counters.add(Counter::MessagesIn, rate);
        })
    };
    assert!(load(141, 0).is_empty());
    assert!(load(9999, 0).is_empty());
    assert_eq!(load(50_000, 0), ["headroom"]);
    assert_eq!(load(50_000, 200), ["cpu_contention"]);
}

#[test]
fn only_steady_growth_is_a_trend() {
    let memory = |at: fn(u64) -> u64| after(|shard, now| shard.counters.set(Counter::MemoryWork, at(now)));
    assert!(memory(|now| now * 50)[0].summary.contains("in about 28 min"));
    assert!(memory(|now| now).is_empty(), "the limit is a day away");
    assert!(memory(|now| now + now / 200 * 50_000).is_empty(), "a step");
    assert!(memory(|now| now % 100 * 500).is_empty(), "a sawtooth");
    assert_eq!(ids(|shard, _| shard.counters.add(Counter::WorkMessages, 10)), ["backlog_growth"]);
}

#[test]
fn percentiles_respect_the_weights_of_samples() {
    let history = history(|shard, _| {
        shard.profile.latency[0].observe(MS, 98);
        shard.profile.latency[0].observe(5000 * MS, 2);
    });
    let micros =
        |quantile| history.recent().latency(0..1).quantile(quantile).map(|time| (time * 1e6).round());
    assert_eq!((micros(0.49), micros(0.99)), (Some(750.0), Some(1e6)));
    assert_eq!(history.recent().latency(1..2).quantile(0.5), None);
}

#[test]
fn a_full_subject_table_keeps_large_and_recent_rows() {
    let mut table = SubjectTable::default();
    let mut add = |subject: &str, messages| {
        table.add(&SubjectCount { key: SubjectKey::new(0, subject), reason: None, messages, bytes: 0 });
    };
    add("large", 1_000_000);
    for number in 0..5000 {
        add(&format!("once.{number}"), 2000);
        add("steady", 1);
    }
    let messages: Vec<u64> = table.ranked().map(|(_, totals)| totals.messages).collect();
    assert!(messages.len() <= ROWS_MAX && messages.starts_with(&[1_000_000, 5000]));
}

#[test]
fn every_hint_is_documented_and_links_to_a_runbook_section() {
    let read =
        |path| std::fs::read_to_string(format!("{}/../{path}", env!("CARGO_MANIFEST_DIR"))).expect(path);
    for rule in RULES {
        let (path, anchor) = rule.runbook.split_once('#').expect("an anchor");
        assert!(read(path).to_lowercase().replace(' ', "-").contains(&format!("#-{anchor}\n")), "{anchor}");
        assert!(read("docs/operating/troubleshooting.md").contains(&format!("`{}`", rule.id)), "{}", rule.id);
    }
}

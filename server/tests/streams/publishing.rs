//! Batches, counters and schedules of a real process.

use super::bus::create;
use super::clients::run_script;
use super::wire::{INBOX, Nats, Store, ours};
use crate::harness::cluster::Kind;
use crate::harness::server::{Server, await_some};
use crate::replication::support::Cluster;
use ringbolt_needs::{needs, on_both_servers};
use serde_json::{Value, json};

#[needs(node)]
#[test]
fn nats_js_uses_batches_counters_schedules_and_a_source_consumer() {
    let node = ringbolt_testkit::node();
    let store = Store::in_memory();
    run_script(&node, "publishing.cjs", &store.start(ours(2), "").nats, 1);
}

#[test]
fn the_configured_batch_limits_apply() {
    for (limit, second, code) in [
        ("max_msgs: 1", ["Nats-Batch-Id: a", "Nats-Batch-Sequence: 2"], 10199),
        ("max_inflight_per_stream: 1", ["Nats-Batch-Id: b", "Nats-Batch-Sequence: 1"], 10210),
        ("max_inflight_total: 1", ["Nats-Batch-Id: b", "Nats-Batch-Sequence: 1"], 10210),
        ("timeout: 50ms", ["Nats-Batch-Id: a", "Nats-Batch-Sequence: 2"], 10176),
    ] {
        let (store, abandoned) = (Store::in_memory(), "$JS.EVENT.ADVISORY.STREAM.BATCH_ABANDONED.S");
        let server = store.start(ours(1), &format!("jetstream {{ limits {{ batch {{ {limit} }} }} }}"));
        let mut client = Nats::connect(&server, "");
        client.subscribe(abandoned);
        client.api("STREAM.CREATE.S", r#"{"name":"S","allow_atomic":true}"#);
        client.publish("S", "", &["Nats-Batch-Id: a", "Nats-Batch-Sequence: 1"], "");
        if code == 10176 {
            assert_eq!(client.message(abandoned).json()["reason"], "timeout");
        }
        client.publish("S", INBOX, &second, "");
        assert_eq!(client.message(INBOX).json()["error"]["err_code"], code, "{limit}");
    }
}

fn publish(client: &mut Nats, subject: &str, headers: &[&str]) -> Value {
    client.publish(subject, INBOX, headers, "");
    client.message(INBOX).json()
}

#[test]
fn a_rollup_or_a_schedule_on_a_wildcard_subject_is_refused() {
    let (cluster, store) = (Cluster::start(3, ""), Store::in_memory());
    let single = store.start(ours(2), "");
    for (server, replicas) in [(&single, 1), (cluster.node(0), 3)] {
        let client = &mut Nats::connect(server, "");
        let config = json!({ "allow_msg_schedules": true, "allow_atomic": true, "num_replicas": replicas });
        create(client, "S", config);
        assert_eq!(publish(client, "S.a", &[])["seq"], 1);
        let batch =
            ["Nats-Rollup: sub", "Nats-Batch-Id: b", "Nats-Batch-Sequence: 1", "Nats-Batch-Commit: 1"];
        for (subject, headers, code) in [
            ("S.*", &["Nats-Rollup: sub"][..], 10111),
            ("S.>", &["Nats-Rollup: SUB"], 10111),
            ("S.*", &batch, 10111),
            ("S.*", &["Nats-Schedule: @hourly", "Nats-Schedule-Target: S.t"], 10192),
        ] {
            assert_eq!(publish(client, subject, headers)["error"]["err_code"], code, "{headers:?}");
        }
        assert_eq!(publish(client, "S.*", &["Nats-Rollup: all"])["seq"], 2);
    }
}

#[on_both_servers]
fn an_expectation_on_a_wildcard_subject_covers_all_matching_subjects(kind: Kind) {
    let command = kind.command();
    let store = Store::in_memory();
    let server = store.start(command, "");
    let client = &mut Nats::connect(&server, "");
    create(client, "S", json!({}));
    for subject in ["S.*", "S.a", "S.a.b"] {
        publish(client, subject, &[]);
    }
    for (expected, sequence) in [(1, 0), (3, 0), (2, 4)] {
        let header = format!("Nats-Expected-Last-Subject-Sequence: {expected}");
        assert_eq!(publish(client, "S.*", &[&header])["seq"], sequence, "{header}");
    }
}

/// Stores schedules with these patterns and zones. Returns which of them fire within seconds, or `None` for
/// those that are refused.
fn fired(server: &Server, schedules: &[(String, &str)]) -> Vec<Option<bool>> {
    let client = &mut Nats::connect(server, "");
    create(client, "S", json!({ "allow_msg_schedules": true }));
    let mut store = |name: &str, pattern: &str, zone: &str| {
        let headers = [
            format!("Nats-Schedule: {pattern}"),
            format!("Nats-Schedule-Time-Zone: {zone}"),
            format!("Nats-Schedule-Target: S.fired.{name}"),
        ];
        publish(client, &format!("S.{name}"), &headers.each_ref().map(String::as_str))["error"].is_null()
    };
    let numbered = schedules.iter().enumerate();
    let accepted: Vec<bool> =
        numbered.map(|(number, (pattern, zone))| store(&number.to_string(), pattern, zone)).collect();
    assert!(store("control", "* * * * * *", "UTC"));
    let counts = await_some("three seconds of schedules", || {
        let counts =
            client.api("STREAM.INFO.S", r#"{"subjects_filter":"S.fired.*"}"#)["state"]["subjects"].take();
        (counts["S.fired.control"].as_u64() >= Some(3)).then_some(counts)
    });
    let has_fired = |number: usize| !counts[format!("S.fired.{number}")].is_null();
    accepted.iter().enumerate().map(|(number, is_accepted)| is_accepted.then(|| has_fired(number))).collect()
}

#[on_both_servers]
fn cron_patterns_and_the_local_zone_fire_as_in_nats_server(kind: Kind) {
    // Each pattern gives the same result if the hour or the day ends during the test.
    let now = jiff::Timestamp::now().to_zoned_datetime(jiff::tz::TimeZone::UTC);
    let other_weekday = (now.weekday().to_sunday_zero_offset() + 3) % 7;
    let other_day = (now.day() + 13) % 28 + 1;
    let hours =
        |offset: i8| format!("* * {},{} * * *", (now.hour() + offset) % 24, (now.hour() + offset + 1) % 24);
    let cases = [
        (format!("* * * */1 * {other_weekday}"), "UTC", Some(false)),
        (format!("* * * 1,* * {other_weekday}"), "UTC", Some(false)),
        (format!("* * * {other_day} * ?/1"), "UTC", Some(false)),
        (format!("* * * 1-31 * {other_weekday}"), "UTC", Some(true)),
        (format!("* * * {other_day} * sun/1"), "UTC", Some(true)),
        ("0-29,,30-59 *-5 +0/1 * * *".to_owned(), "UTC", Some(true)),
        ("*/0 * * * * *".to_owned(), "UTC", None),
        ("5-1 * * * * *".to_owned(), "UTC", None),
        (hours(9), "Local", Some(true)),
        (hours(0), "Local", Some(false)),
        (hours(0), "local", None),
    ];
    let expected = cases.each_ref().map(|case| case.2);
    let schedules = cases.map(|(pattern, zone, _)| (pattern, zone));
    let mut command = kind.command();
    command.env("TZ", "Asia/Tokyo");
    let store = Store::in_memory();
    assert_eq!(fired(&store.start(command, ""), &schedules), expected);
}

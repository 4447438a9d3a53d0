//! Batches, counters and schedules of a real process.

use super::clients::run_script;
use super::wire::{INBOX, Nats, Store, ours};

#[test]
fn nats_js_uses_batches_counters_schedules_and_a_source_consumer() {
    let Some(node) = ringbolt_testkit::node() else { return };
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

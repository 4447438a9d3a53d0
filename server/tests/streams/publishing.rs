//! Batches, counters and schedules of a real process.

use super::clients::run_script;
use super::wire::{Store, ours};

#[test]
fn nats_js_uses_batches_counters_schedules_and_a_source_consumer() {
    let Some(node) = ringbolt_testkit::node() else { return };
    let store = Store::in_memory();
    run_script(&node, "publishing.cjs", &store.start(ours(2), "").nats, 1);
}

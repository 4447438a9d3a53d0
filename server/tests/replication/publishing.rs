//! Batches, counters, schedules and external sources on replicated streams.

use super::support::{Cluster, await_replicas, move_leader};
use crate::harness::nats::Nats;
use crate::streams::clients::run_script;
use crate::streams::external::{ACCOUNTS, await_state, create};
use ringbolt_needs::needs;
use serde_json::json;

#[needs(node)]
#[test]
fn nats_js_uses_batches_counters_schedules_and_a_source_consumer() {
    let node = ringbolt_testkit::node();
    run_script(&node, "publishing.cjs", &Cluster::start(3, "").node(0).nats, 3);
}

#[test]
fn an_external_source_continues_under_each_leader() {
    let cluster = Cluster::start(3, ACCOUNTS);
    let [mut origin, mut copy] = ["origin", "copy"].map(|user| Nats::connect(cluster.node(0), user));
    let source = |name| json!({ "name": name, "external": { "api": "far", "deliver": "copies" } });
    create(&mut origin, "S", json!({}));
    create(&mut origin, "Q", json!({ "retention": "workqueue", "num_replicas": 3 }));
    create(&mut copy, "T", json!({ "sources": [source("S"), source("Q")], "num_replicas": 3 }));
    await_replicas(&mut copy, "T", 3);
    for node in 0..3 {
        move_leader(&mut copy, "T", node);
        ["S", "Q"].iter().for_each(|name| assert_eq!(origin.request(name, "").json()["seq"], node + 1));
        await_state(&mut copy, "T", "messages", 2 * (node + 1));
    }
    await_state(&mut origin, "Q", "messages", 0);
}

#[needs(python)]
#[test]
fn nats_py_copies_streams_of_another_account_and_gets_from_the_mirror() {
    let python = ringbolt_testkit::python();
    run_script(&python, "external.py", &Cluster::start(3, ACCOUNTS).node(0).nats, 3);
}

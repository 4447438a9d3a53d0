//! The flows of nats-py, nats.js and async-nats pass with three replicas, through every node.

use super::support::Cluster;
use crate::streams::clients::{run_async_nats, run_script};
use ringbolt_needs::needs;

/// Each node's clients have an account of their own, so the flows run at the same time.
fn through_every_node(flows: impl Fn(&str) + Sync) {
    let account =
        |index| format!("A{index} {{ jetstream: enabled, users: [{{ user: n{index}, pass: p }}] }}\n");
    let accounts = format!("accounts {{ {} }}\nno_auth_user: NODE", [0, 1, 2].map(account).concat());
    let (cluster, flows) = (&Cluster::start(3, &accounts), &flows);
    std::thread::scope(|scope| {
        for index in 0..3 {
            scope.spawn(move || flows(&cluster.node(index).nats));
        }
    });
}

#[needs(python)]
#[test]
fn nats_py_works_unchanged() {
    let python = ringbolt_testkit::python();
    through_every_node(|address| run_script(&python, "flows.py", address, 3));
}

#[needs(node)]
#[test]
fn nats_js_works_unchanged() {
    let node = ringbolt_testkit::node();
    through_every_node(|address| run_script(&node, "flows.cjs", address, 3));
}

#[test]
fn async_nats_works_unchanged() {
    through_every_node(|address| run_async_nats(address, 3));
}

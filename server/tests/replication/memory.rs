//! Nodes keep their free pages while they replicate, and return them afterwards.

use super::support::{Cluster, await_replicas};
use crate::harness::nats::Nats;
use crate::harness::server::await_some;
use crate::streams::external::create;
use serde_json::json;

const MESSAGE_BYTES: usize = 16 << 10;
const IN_FLIGHT: usize = 256;
const STORED_BYTES: u64 = 64 << 20;
/// What tables, logs and the allocator's own data may have grown by.
const LEFT_BYTES_MAX: u64 = 24 << 20;

#[test]
fn idle_nodes_return_the_memory_of_a_deleted_stream() {
    let cluster = Cluster::start(3, "");
    let mut client = Nats::connect(cluster.node(0), "");
    create(&mut client, "S", json!({ "num_replicas": 3 }));
    await_replicas(&mut client, "S", 3);
    let used = |index| cluster.node(index).anonymous_bytes();
    let before = [0, 1, 2].map(used);
    client.subscribe("acks");
    for _ in 0..STORED_BYTES as usize / MESSAGE_BYTES / IN_FLIGHT {
        (0..IN_FLIGHT).for_each(|_| client.publish_bytes("S", "acks", &[], &[b'x'; MESSAGE_BYTES]));
        (0..IN_FLIGHT).for_each(|_| assert!(client.message("acks").json()["seq"].is_u64()));
    }
    for (index, before) in before.into_iter().enumerate() {
        await_some("a full cache", || (used(index) > before + 2 * LEFT_BYTES_MAX).then_some(()));
    }
    assert_eq!(client.api("STREAM.DELETE.S", "")["success"], true);
    for (index, before) in before.into_iter().enumerate() {
        await_some("the return of the memory", || (used(index) < before + LEFT_BYTES_MAX).then_some(()));
    }
}

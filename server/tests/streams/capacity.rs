//! Streams with little memory, and replies that need several pages.

use super::bus::{consume, create};
use super::wire::{Nats, Store};
use crate::harness::server::{Server, await_some};
use serde_json::{Value, json};

fn start(store: &Store, memory: &str) -> Server {
    let directory = store.0.path().to_str().expect("UTF-8");
    Server::start(&["--streams-directory", directory, "--shards", "2", "--memory-bytes-max", memory])
}

/// Publishes until the stream refuses. Returns the stored MiB.
fn fill(client: &mut Nats, subject: &str) -> usize {
    let payload = "x".repeat(256 << 10);
    let is_stored = |_: &usize| {
        let ack: Value = serde_json::from_slice(&client.request(subject, &payload).payload).expect("JSON");
        assert!(ack["error"].is_null() || ack["error"]["err_code"] == 10023, "{ack}");
        ack["error"].is_null()
    };
    (0..1000).take_while(is_stored).count() / 4
}

#[test]
fn streams_on_all_shards_share_one_memory_budget() {
    let store = Store::in_memory();
    let server = start(&store, "64MiB");
    let mut client = Nats::connect(&server, "");
    for (name, storage) in [("A", "memory"), ("B", "memory"), ("F", "file")] {
        create(&mut client, name, json!({ "storage": storage }));
    }
    let stored = fill(&mut client, "A.a");
    assert!((28..42).contains(&stored), "{stored} MiB");
    assert!(fill(&mut client, "B.a") < 2, "another shard has no budget of its own");
    assert_eq!(client.request("F.a", "").payload, br#"{"stream":"F","seq":1}"#);
    client.api("STREAM.PURGE.A", "");
    let mut moved = 0;
    await_some("the freed memory", || {
        moved += fill(&mut client, "B.a");
        (moved > 25).then_some(())
    });
}

#[test]
fn bursts_of_plain_publishes_larger_than_memory_are_stored_completely() {
    for (publishers, each, bytes) in [(8, 64, 128 << 10), (40, 1, 1 << 20)] {
        let store = Store::on_disk();
        let server = start(&store, "48MiB");
        create(&mut Nats::connect(&server, ""), "S", json!({}));
        let payload = "x".repeat(bytes);
        std::thread::scope(|scope| {
            for _ in 0..publishers {
                scope.spawn(|| {
                    let mut client = Nats::connect(&server, "");
                    (0..each).for_each(|_| client.publish("S.a", "", &[], &payload));
                    client.drain();
                });
            }
        });
        assert_eq!(server.metric("ringbolt_stream_refusals_total"), 0.0);
        server.await_metric("ringbolt_stream_messages", |stored| stored == f64::from(publishers * each));
    }
}

/// The number of items on each page, advancing by `offset + limit` as the `nats` CLI does.
fn pages(client: &mut Nats, call: &str, mut request: Value, items: &str) -> Vec<usize> {
    let mut pages = Vec::new();
    loop {
        let page = client.api(call, &request.to_string());
        let items = page.pointer(items).expect("items");
        pages.push(items.as_array().map_or_else(|| items.as_object().expect("a map").len(), Vec::len));
        let [offset, limit, total] =
            ["offset", "limit", "total"].map(|name| page[name].as_u64().expect(name));
        if offset + limit >= total {
            return pages;
        }
        request["offset"] = json!(offset + limit);
    }
}

#[test]
fn pages_of_long_items_are_full() {
    let store = Store::in_memory();
    let server = start(&store, "2GiB");
    let (client, long) = (&mut Nats::connect(&server, ""), "x".repeat(1500));
    for number in 0..300 {
        create(client, &format!("S{number}"), json!({ "description": long, "storage": "memory" }));
        let config = json!({ "description": long, "inactive_threshold": 600_000_000_000u64 });
        consume(client, "S0", &format!("C{number}"), config);
    }
    (0..3000).for_each(|number| client.publish(&format!("S1.{long}{number}"), "", &[], ""));
    client.request("S1.last", "");
    let found = [
        pages(client, "STREAM.LIST", json!({}), "/streams"),
        pages(client, "CONSUMER.LIST.S0", json!({}), "/consumers"),
        pages(client, "STREAM.INFO.S1", json!({ "subjects_filter": ">" }), "/state/subjects"),
    ];
    assert_eq!(found, [&[256, 44][..], &[256, 44], &[3001]]);
}

//! Large messages, which the log and the cache keep in the host's buffer.

use crate::world::{SECOND, World};
use bytes::Bytes;
use ringbolt_streams::sim::Fault;
use ringbolt_streams::{Asker, Cipher, Incoming, Keys, Sizes};
use serde_json::{Value, json};

const HEADERS: &str = "NATS/1.0\r\nTrace: 1\r\n\r\n";

fn start(config: Value, is_encrypted: bool) -> World {
    let mut world = World::new(0);
    world.settings.sizes = Sizes { cache_bytes_max: 1 << 20, ..Sizes::default() };
    world.keys = is_encrypted.then(|| Keys { current: "key".into(), previous: None, cipher: Cipher::Aes });
    world.having(config)
}

fn text(bytes: usize) -> String {
    (bytes..2 * bytes).map(|place| char::from(b'a' + (place % 23) as u8)).collect()
}

/// Publishes from a shared buffer, and returns it. The acknowledgement goes to `acks`.
fn send(world: &mut World, payload: &str) -> Bytes {
    let buffer = Bytes::from([HEADERS, payload].concat());
    let (headers, payload) = buffer.split_at(HEADERS.len());
    let incoming =
        Incoming { account: "A", asker: Asker::default(), subject: "S.a", reply: "acks", headers, payload };
    let id = world.shards[0].find("A", "S").expect("the stream exists");
    world.shards[0].publish_shared(id, incoming, &buffer, &mut world.bus, world.clock);
    buffer
}

#[track_caller]
fn assert_holds(world: &mut World, payloads: &[String]) {
    assert!(world.contents("S").values().map(|(_, payload)| payload).eq(payloads));
    let last = world.ask("$JS.API.DIRECT.GET.S.S.a", "", "");
    assert_eq!(last[0].header("Trace"), Some("1"));
    world.check();
}

#[test]
fn a_buffer_is_kept_and_counted_until_its_message_is_removed() {
    let mut world = start(json!({}), false);
    let before = world.shards[0].memory_bytes();
    let buffer = send(&mut world, &text(500_000));
    for stage in [|_: &mut World| (), World::settle, World::checkpoint] {
        stage(&mut world);
        let counted = world.shards[0].memory_bytes() - before;
        assert!(!buffer.is_unique() && (632_000..660_000).contains(&counted), "{counted}");
    }
    world.must("STREAM.PURGE.S", json!({}));
    assert!(buffer.is_unique());
}

#[test]
fn an_erasure_frees_the_buffer_of_a_neighbour() {
    let mut world = start(json!({}), false);
    send(&mut world, "secret");
    let buffer = send(&mut world, &text(70_000));
    world.settle();
    world.must("STREAM.MSG.DELETE.S", json!({ "seq": 1 }));
    assert!(buffer.is_unique());
    assert_holds(&mut world, &[text(70_000)]);
}

#[test]
fn small_refused_and_memory_messages_keep_no_buffer() {
    let cases = [
        (json!({}), 10_000),
        (json!({ "max_msg_size": 50_000 }), 70_000),
        (json!({ "storage": "memory" }), 70_000),
    ];
    for (config, bytes) in cases {
        let mut world = start(config, false);
        let buffers = [send(&mut world, "first"), send(&mut world, &text(bytes))];
        world.settle();
        assert_eq!(world.take("acks").len(), 2);
        assert!(buffers.iter().all(Bytes::is_unique));
    }
}

#[test]
fn new_messages_displace_cached_ones_before_their_checkpoint() {
    let mut world = start(json!({}), false);
    let payload = text(64 << 10);
    let cached = [(); 12].map(|()| send(&mut world, &payload));
    world.checkpoint();
    assert!(!cached.iter().any(Bytes::is_unique));
    for _ in 0..8 {
        send(&mut world, &payload);
    }
    world.settle();
    assert!(cached[..6].iter().all(Bytes::is_unique));
}

#[test]
fn mixed_sizes_survive_a_repeated_flush_an_erasure_and_a_power_loss() {
    for case in 0..8 {
        println!("case {case}");
        let compression = if case & 1 == 0 { "none" } else { "s2" };
        let mut world = start(json!({ "compression": compression }), case & 2 != 0);
        let mut payloads = [65_536, 5, 28_671, 28_672, 0, 40_000, 9, 1_100_000, 65_537].map(text).to_vec();
        for payload in &payloads {
            send(&mut world, payload);
        }
        world.disk.fault = Some((0, Fault::Busy));
        world.settle();
        assert_eq!(world.take("acks"), []);
        world.pass(SECOND);
        assert!(world.take("acks").iter().map(|ack| ack.json()["seq"].take()).eq(1..=9));
        assert_holds(&mut world, &payloads);
        // Without this, the messages are recovered from the log.
        if case & 4 != 0 {
            world.must("STREAM.MSG.DELETE.S", json!({ "seq": 2 }));
            payloads.remove(1);
            assert_holds(&mut world, &payloads);
            world.checkpoint();
        }
        world.crash();
        assert_holds(&mut world, &payloads);
    }
}

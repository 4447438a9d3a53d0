//! `STREAM.SNAPSHOT` and `STREAM.RESTORE` with changing streams, stalled clients, crashes and damaged input.

use crate::publishing::{batch_headers, schedule_headers};
use crate::world::{MILLISECOND, SECOND, World};
use ringbolt_streams::{AccountLimits, Reach};
use ringbolt_testkit::seeds;
use serde_json::{Value, json};
use std::io::{Read, Write};

type Snapshot = (Value, Vec<u8>);

impl World {
    fn begin_snapshot(&mut self, name: &str) -> Value {
        let request = json!({ "deliver_subject": "snapshot", "chunk_size": 1024, "window_size": 2048 });
        let answer = self.must(&format!("STREAM.SNAPSHOT.{name}"), request);
        json!({ "config": answer["config"], "state": answer["state"] })
    }

    fn finish_snapshot(&mut self) -> Vec<u8> {
        loop {
            self.pass(10 * MILLISECOND);
            let chunks = self.take("snapshot");
            assert!(!chunks.is_empty() && chunks.iter().all(|chunk| chunk.headers.is_empty()), "{chunks:?}");
            for chunk in chunks {
                if chunk.payload.is_empty() {
                    return std::mem::take(&mut self.bus.snapshot);
                }
                self.send_from("", &chunk.reply, "", b"");
            }
        }
    }

    pub fn snapshot(&mut self, name: &str) -> Snapshot {
        (self.begin_snapshot(name), self.finish_snapshot())
    }

    /// Sends all but the empty last chunk. Returns the subject for that.
    fn upload(&mut self, (request, data): &Snapshot) -> String {
        let name = request["config"]["name"].as_str().expect("a name");
        let answer = self.must(&format!("STREAM.RESTORE.{name}"), request.clone());
        let subject = answer["deliver_subject"].as_str().expect("a subject");
        for chunk in data.chunks(100 + self.dice.below(20_000)) {
            let inbox = self.send(subject, "", chunk);
            self.pass(10 * MILLISECOND);
            assert_eq!(self.take(&inbox)[0].payload, "");
        }
        subject.to_owned()
    }

    pub fn restore_snapshot(&mut self, snapshot: &Snapshot) -> Value {
        let subject = self.upload(snapshot);
        self.ask(&subject, "", "")[0].json()
    }
}

fn empty(seed: u64) -> World {
    let mut world = World::new(seed);
    world.turn_steps = world.dice.pick(&[40, 10_000]);
    world.start(2);
    world
}

#[test]
fn a_restored_stream_keeps_its_messages_ids_consumers_and_copiers() {
    for storage in ["file", "memory"] {
        let mut old = World::with(json!({ "storage": storage, "first_seq": 5, "allow_msg_ttl": true }));
        old.create("M", json!({ "mirror": { "name": "S" } }));
        old.create("A", json!({ "sources": [{ "name": "S" }] }));
        old.fill("S", 2000, 7);
        old.publish("S.id", "Nats-Msg-Id: 1\r\nNats-TTL: 20", &"large".repeat(80_000));
        old.consume("S", json!({ "ack_wait": 10 * SECOND }));
        let deliveries = old.pull("S", 700);
        old.ask(&deliveries[3].reply, "", "");
        let mut new = empty(1);
        for name in ["M", "S", "A"] {
            assert_eq!(new.restore_snapshot(&old.snapshot(name))["state"], old.state(name));
        }
        if storage == "file" {
            new.crash();
        }
        assert_eq!(new.contents("S"), old.contents("S"));
        assert_eq!(new.publish("S.id", "Nats-Msg-Id: 1", ""), 2005);
        for world in [&mut old, &mut new] {
            assert_eq!(world.publish("S.new", "", ""), 2006);
            world.pass(30 * SECOND);
        }
        assert_eq!(new.pulled("S"), old.pulled("S"));
        ["S", "M", "A"].into_iter().for_each(|name| assert_eq!(new.sequences(name), old.sequences(name)));
        new.check();
    }
}

#[test]
fn keys_that_are_overwritten_during_a_snapshot_are_in_it() {
    let mut world = World::with(json!({ "max_msgs_per_subject": 1 }));
    world.fill("S", 3000, 3000);
    let request = world.begin_snapshot("S");
    ["S.0", "S.2999"].into_iter().for_each(|key| _ = world.publish(key, "", "new"));
    let mut new = empty(0);
    new.restore_snapshot(&(request, world.finish_snapshot()));
    assert_eq!(new.contents("S"), world.contents("S"));
}

#[test]
fn a_snapshot_that_cannot_finish_ends_with_a_status() {
    let mut world = World::with(json!({}));
    world.fill("S", 3000, 3);
    for (reach, status) in
        [(Reach::Nobody, "408 No Interest"), (Reach::Ready, "408 No Flow"), (Reach::Full, "500")]
    {
        world.bus.reaches.insert("snapshot".to_owned(), reach);
        world.begin_snapshot("S");
        (reach == Reach::Full).then(|| world.must("STREAM.DELETE.S", json!({})));
        world.pass(6 * SECOND);
        let sent = world.take("snapshot");
        assert!(sent.len() <= 3 && sent[sent.len() - 1].headers.contains(status), "{sent:?}");
    }
}

#[test]
fn an_unfinished_or_oversized_restore_leaves_nothing() {
    let (mut old, mut world) = (World::with(json!({})), empty(0));
    old.fill("S", 3000, 3);
    let snapshot = old.snapshot("S");
    for crashes in [false, true] {
        world.upload(&snapshot);
        crashes.then(|| world.crash());
        assert_eq!(world.publish("S.a", "", ""), 10077);
        world.pass(16 * SECOND);
        assert_eq!(world.state("S"), Value::Null);
    }
    world.bus.limits = Some(AccountLimits { max_storage: 100_000, ..AccountLimits::NONE });
    assert_eq!(
        world.restore_snapshot(&snapshot)["error"]["description"],
        "restore failed: resource limits exceeded for account"
    );
    world.bus.limits = None;
    world.restore_snapshot(&snapshot);
    assert_eq!(world.api("STREAM.RESTORE.S", snapshot.0)["error"]["err_code"], 10130);
    world.pass(60 * SECOND);
    assert_eq!(world.contents("S"), old.contents("S"));
}

/// Odd seeds damage the data below its checksums, where it may still describe some stream.
#[test]
fn fuzzed_snapshots_are_restored_or_leave_nothing() {
    let originals = ["2.10", "2.15"].map(|version| {
        std::fs::read(format!("{}/../tests/fixtures/nats-snapshots/{version}.s2", env!("CARGO_MANIFEST_DIR")))
            .expect("a fixture")
    });
    let request = json!({ "config": { "name": "T", "allow_direct": true } });
    let intact =
        originals.clone().map(|data| empty(0).restore_snapshot(&(request.clone(), data))["state"].take());
    assert!(intact.iter().all(|state| state["messages"] == 21), "{intact:?}");
    for seed in seeds::range(200) {
        println!("RINGBOLT_SEED={seed}");
        let (mut world, version, is_deep) = (empty(seed), seed as usize / 2 % 2, seed % 2 == 1);
        let mut data = originals[version].clone();
        if is_deep {
            data = unpacked(&data);
        }
        let places: Vec<usize> = (0..data.len()).filter(|&at| data[at] != 0).collect();
        let (at, dice) = (world.dice.pick(&places), &mut world.dice);
        match dice.below(8) {
            0 => data.truncate(at),
            1 => drop(data.splice(at..at, [0xff; 9])),
            2 => data[at] = dice.pick(&[0, b'0', b'9', 0x7f, 0xff]),
            _ => data[at] ^= 1 << dice.below(8),
        }
        if is_deep {
            data = packed(&data);
        }
        let answer = world.restore_snapshot(&(request.clone(), data));
        world.crash();
        if answer["error"].is_null() {
            assert!(is_deep || answer["state"] == intact[version], "{answer}");
            world.pull("T", 100);
            world.check();
        } else {
            assert_eq!((&answer["error"]["err_code"], world.state("T")), (&json!(10062), Value::Null));
        }
    }
}

fn unpacked(data: &[u8]) -> Vec<u8> {
    let mut plain = Vec::new();
    minlz::Reader::new(data).read_to_end(&mut plain).expect("S2");
    plain
}

fn packed(plain: &[u8]) -> Vec<u8> {
    let mut writer = minlz::Writer::new(Vec::new());
    writer.write_all(plain).and_then(|()| writer.flush()).expect("a vector");
    writer.get_ref().clone()
}

fn find(data: &[u8], text: &str) -> Option<usize> {
    data.windows(text.len()).position(|part| part == text.as_bytes())
}

#[test]
fn a_snapshot_has_all_of_an_atomic_batch_or_none() {
    for seed in 0..8 {
        let mut world = World::new(seed).having(json!({ "allow_atomic": true, "storage": "memory" }));
        world.turn_steps = 150 + 20 * seed as i64;
        world.call("STREAM.SNAPSHOT.S", json!({ "deliver_subject": "snapshot" }));
        for id in 0..30 {
            (1..=30).for_each(|n| _ = world.send("S.a", &batch_headers(id, n, 30), ""));
            // The snapshot waits for this message, and the next batch begins in the same turn.
            world.send("S.single", "", "");
            world.steps(1);
        }
        let snapshot = (json!({ "config": { "name": "S" } }), world.finish_snapshot());
        let count = empty(0).restore_snapshot(&snapshot)["state"]["messages"].as_u64();
        assert!(matches!(count.map(|count| count % 31), Some(0 | 30)), "seed {seed}: {count:?}");
    }
}

#[test]
fn a_restored_schedule_does_not_repeat_its_last_firing() {
    let mut world = World::with(json!({ "allow_msg_schedules": true }));
    world.publish("S.plan", &schedule_headers("@every 1m", "S.out"), "");
    world.pass(70 * SECOND);
    let (request, data) = world.snapshot("S");
    // A snapshot of nats-server lacks this member of the state.
    let mut plain = unpacked(&data);
    let member = find(&plain, "ringbolt").expect("the state has it");
    plain[member] = b'_';
    world.must("STREAM.DELETE.S", json!({}));
    world.restore_snapshot(&(request, packed(&plain)));
    world.pass(SECOND);
    assert_eq!(world.sequences("S"), [1, 2]);
    world.pass(60 * SECOND);
    assert_eq!(world.sequences("S"), [1, 2, 3]);
}

#[test]
fn an_abandoned_fast_batch_leaves_nothing_in_the_state() {
    let mut world = World::with(json!({ "allow_batched": true }));
    world.send_from("f.id.10.fail.1.0.$FI", "S.a", "Nats-Expected-Last-Sequence: 9", b"");
    world.send_from("f.id.10.fail.2.1.$FI", "S.a", "Nats-Required-Api-Level: 99", b"");
    world.settle();
    assert!(find(&unpacked(&world.snapshot("S").1), r#""positions":{}"#).is_some());
}

#[test]
fn a_huge_configuration_is_refused_before_it_is_parsed() {
    let pair = json!({ "consumer_seq": 0, "stream_seq": 0 });
    let state = json!({ "delivered": pair, "ack_floor": pair });
    let consumer = json!({ "config": { "backoff": vec![0; 70_000] }, "state": state });
    let mut plain = b"NATSARC1".to_vec();
    for (name, content) in [("state.json", json!({ "consumer_count": 1 })), ("consumers/C", consumer)] {
        let text = content.to_string();
        plain = postcard::to_extend(&[name.len(), 0, 0, 0, text.len()], plain).expect("a vector");
        plain.extend([name, &text].concat().bytes());
    }
    let answer = empty(0).restore_snapshot(&(json!({ "config": { "name": "S" } }), packed(&plain)));
    assert_eq!(answer["error"]["description"], "restore failed: a configuration is too large");
}

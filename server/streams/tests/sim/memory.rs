//! The memory budget that the streams of all shards share.

use crate::world::{SECOND, World};
use ringbolt_streams::{Action, Failure, FileName, Files, Mode, Sizes, Streams};
use serde_json::json;

fn start(shards: u16, bytes: usize) -> World {
    let mut world = World::new(0);
    world.settings.memory_bytes_max = bytes / usize::from(shards);
    world.settings.sizes = Sizes { wal_bytes: 64 << 10, ..Sizes::default() };
    world.start(shards);
    world
}

fn memory_bytes(world: &World) -> usize {
    world.shards.iter().map(Streams::memory_bytes).sum()
}

#[test]
fn one_stream_can_use_the_memory_of_64_shards_and_two_cannot_use_more() {
    let (mut world, payload) = (start(64, 8 << 20), "x".repeat(64 << 10));
    ["A", "B"].into_iter().for_each(|name| world.create(name, json!({ "storage": "memory" })));
    let stored = ["A.a", "B.a"]
        .map(|subject| (1..200).take_while(|&next| world.publish(subject, "", &payload) == next).count());
    assert!(stored[0] > 85 && stored[1] == 0, "{stored:?}");
    assert!(memory_bytes(&world) < 8 << 20);
}

#[test]
fn the_cache_shrinks_when_another_shard_retains_memory() {
    let (mut world, payload) = (start(2, 6 << 20), "x".repeat(16 << 10));
    world.create("F", json!({}));
    world.create("M", json!({ "storage": "memory" }));
    (0..200).for_each(|_| _ = world.publish("F.a", "", &payload));
    world.pass(60 * SECOND);
    (1..=200).for_each(|sequence| {
        world.ask("$JS.API.DIRECT.GET.F", "", &json!({ "seq": sequence }).to_string());
    });
    assert!(world.shards[0].memory_bytes() > 3 << 19);
    while world.publish("M.a", "", &payload) != 10023 {}
    assert!(world.shards[0].memory_bytes() < 3 << 18);
}

#[test]
fn a_mirror_copies_more_than_fits_in_memory_without_refusals() {
    let (mut world, payload) = (start(2, 2 << 20), "x".repeat(16 << 10));
    world.create("F", json!({}));
    (0..400).for_each(|_| _ = world.publish("F.a", "", &payload));
    world.must("STREAM.CREATE.M", json!({ "name": "M", "mirror": { "name": "F" } }));
    world.pass(SECOND / 10);
    assert_eq!((&world.state("M")["messages"], world.bus.incidents.len()), (&json!(400), 0));
}

#[test]
fn a_bucket_that_fills_the_memory_refuses_only_new_keys() {
    let (mut world, key) = (start(1, 1 << 20), |number: usize| format!("K.{number:01000}"));
    world.create("K", json!({ "max_msgs_per_subject": 1 }));
    assert!((0..2000).any(|number| world.publish(&key(number), "", "") == 10023));
    assert!(world.publish(&key(0), "", "an update") < 2000);
}

/// Notes the size of the largest read.
struct MeasuredDisk<'a> {
    disk: &'a mut dyn Files,
    read_bytes_max: usize,
}

impl Files for MeasuredDisk<'_> {
    fn list(&mut self) -> Result<Vec<(FileName, u64)>, Failure> {
        self.disk.list()
    }

    fn run(&mut self, file: FileName, action: Action) -> Result<Vec<u8>, Failure> {
        self.disk
            .run(file, action)
            .inspect(|bytes| self.read_bytes_max = self.read_bytes_max.max(bytes.len()))
    }
}

#[test]
fn recovery_reads_a_long_log_in_portions() {
    let mut world = start(1, 64 << 20);
    world.create("F", json!({}));
    // Some flushes cross the end of a portion, and some are longer than one.
    for kibibytes in [1, 25, 50, 100].repeat(8) {
        world.publish("F.a", "", &"x".repeat(kibibytes << 10));
    }
    world.kill();
    assert!(world.disk.files.values().any(|file| file.seen.len() >= 1 << 20));
    let mut disk = MeasuredDisk { disk: &mut world.disk, read_bytes_max: 0 };
    let root = ringbolt_streams::open_with_keys(&mut disk, 1, 0, None).expect("a store").remove(0);
    let volume = ringbolt_streams::recover(&mut disk, root, world.settings.sizes, Mode::Serve);
    assert!(disk.read_bytes_max <= 104 << 10, "a read of {} bytes", disk.read_bytes_max);
    world.serve(vec![volume.expect("it starts")], 1);
    assert_eq!(world.state("F")["messages"], 32);
}

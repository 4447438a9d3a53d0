//! The shard of a new stream.

use crate::task_pages;
use crate::world::{SECOND, World};
use serde_json::json;

fn start(shards: u16) -> World {
    let mut world = World::new(0);
    world.start(shards);
    world
}

/// Creates streams, and returns how many each shard has then.
fn create(world: &mut World, prefix: &str, count: usize) -> Vec<u64> {
    (0..count).for_each(|number| world.create(&format!("{prefix}{number}"), json!({})));
    world.shards.iter().map(|streams| streams.gauges().streams).collect()
}

#[test]
fn task_records_keep_their_shard_until_the_others_have_caught_up_also_after_a_restart() {
    let mut world = start(4);
    world.must("STREAM.CREATE.TASKS", task_pages::config());
    assert_eq!(create(&mut world, "A", 6), [1, 2, 2, 2]);
    world.stop();
    world.start(4);
    assert_eq!(create(&mut world, "B", 6), [1, 4, 4, 4]);
    assert_eq!(create(&mut world, "C", 4), [2, 5, 5, 5]);
}

#[test]
fn a_few_streams_at_a_time_avoid_a_busy_shard_however_few_it_has() {
    let mut world = start(2);
    world.shards[0].set_busy_shards(0b01);
    assert_eq!(create(&mut world, "A", 8), [0, 8]);
    world.pass(10 * SECOND);
    assert_eq!(create(&mut world, "B", 2), [0, 10]);
    assert_eq!(create(&mut world, "C", 38), [24, 24], "a deployment is spread");
}

//! A second state machine, fed only by a stream's log, reaches the same state.

use crate::world::{SECOND, World};
use ringbolt_streams::StreamId;
use ringbolt_streams::sim::{self, HardState, Record};
use serde_json::json;

const FOLLOWER: StreamId = StreamId { volume: 0, number: 1 };

fn append(world: &mut World, term: u64, index: u64, commands: &[u8]) -> bool {
    sim::feed_record(&mut world.shards[0], FOLLOWER, Record::Entry { term, index, commands })
}

fn commit(world: &mut World, term: u64, commit: u64) -> bool {
    sim::feed_record(
        &mut world.shards[0],
        FOLLOWER,
        Record::HardState(HardState { term, vote: term, commit }),
    )
}

fn bounds(world: &World) -> (u64, HardState, Vec<u64>) {
    sim::log_bounds(&world.shards[0], FOLLOWER).unwrap_or_default()
}

/// Feeds `log` to a follower with other sizes and another clock, through crashes and checkpoints. Deposed
/// leaders, which have even terms, append wrong entries that are never committed.
fn follow(log: &[Vec<u8>], seed: u64) -> World {
    let (mut world, mut term) = (World::new(seed), 1);
    world.settings.sizes.chunk_bytes = world.dice.pick(&[16, 300, 8192]);
    (world.turn_steps, world.clock.unix) = (world.dice.pick(&[1, 40, 10_000]), SECOND);
    world.start(1);
    loop {
        let (applied, _, tail) = bounds(&world);
        if applied == log.len() as u64 {
            return world;
        }
        let right = applied + tail.iter().take_while(|&term| term % 2 == 1).count() as u64;
        match world.dice.below(16) {
            0 => world.crash(),
            1 => {
                world.settle();
                let durable = bounds(&world);
                world.crash();
                world.settle();
                assert_eq!(bounds(&world), durable, "a flushed log survives a power cut");
            }
            2 | 3 => world.jump(31 * SECOND),
            4 | 5 if right > 0 => {
                let wrong = world.dice.pick(log);
                assert!(append(&mut world, term + 1, applied + tail.len() as u64 + 1, &wrong));
                term += 2;
            }
            6..9 if right > 0 => assert!(commit(&mut world, term, right)),
            _ => {
                assert!(log.get(right as usize).is_none_or(|next| append(&mut world, term, right + 1, next)));
            }
        }
        let steps = world.dice.below(12);
        world.steps(steps);
    }
}

pub fn assert_logs_reproduce_streams(leader: &mut World) {
    for (id, log) in leader.entries.take().unwrap_or_default() {
        let Some((applied, ..)) = sim::log_bounds(leader.shard_of(id), id) else { continue };
        let follower = follow(&log[..applied as usize], leader.dice.0 ^ id.number);
        assert_eq!(follower.describe(FOLLOWER), leader.describe(id));
        assert!(follower.bus.inboxes.is_empty(), "a follower sends nothing");
        follower.check();
    }
}

/// Entries that create a stream and publish to `S.0`, `S.1` and `S.2`.
fn short_log() -> Vec<Vec<u8>> {
    let mut leader = World::new(0);
    leader.entries = Some(Default::default());
    let mut leader = leader.having(json!({}));
    (0..3).for_each(|number| _ = leader.publish(&format!("S.{number}"), "", ""));
    leader.entries.expect("entries were collected").pop_first().expect("a stream").1
}

#[test]
fn replaced_entries_never_return_even_from_a_checkpoint() {
    let log = short_log();
    for steps in 0.. {
        let mut world = World::new(steps as u64);
        world.start(1);
        assert!(
            (1..=3).all(|index| append(&mut world, 1, index, &log[index as usize - 1]))
                && commit(&mut world, 1, 1)
        );
        world.checkpoint();
        assert!(append(&mut world, 2, 2, &log[3]) && commit(&mut world, 2, 2));
        world.steps(3);
        world.jump(31 * SECOND);
        let goes_on = world.steps(steps);
        world.crash();
        let ((applied, _, tail), messages) = (bounds(&world), world.describe(FOLLOWER).split_off(1));
        match (applied, &tail[..], &messages[..]) {
            (2, [], [only]) => assert!(only.starts_with("S.2 ")),
            (1, [1, 1] | [2], []) => assert!(goes_on),
            other => panic!("{other:?}"),
        }
        if !goes_on {
            break;
        }
    }
}

#[test]
fn a_follower_refuses_gaps_garbage_and_changes_to_committed_entries() {
    let (log, mut world) = (short_log(), World::new(0));
    world.start(1);
    assert!(!append(&mut world, 2, 1, &log[1]), "the first entry must create the stream");
    assert!(
        append(&mut world, 2, 1, &log[0]) && append(&mut world, 2, 2, &log[1]) && commit(&mut world, 2, 2)
    );
    let before = bounds(&world);
    for (term, index, commands) in
        [(3, 2, &log[2][..]), (3, 4, &log[2]), (3, 3, b"\x01\x7f"), (0, 3, &log[2])]
    {
        assert!(!append(&mut world, term, index, commands));
    }
    assert!([(1, 2), (2, 1), (2, 3)].iter().all(|&(term, index)| !commit(&mut world, term, index)));
    assert_eq!(bounds(&world), before);
}

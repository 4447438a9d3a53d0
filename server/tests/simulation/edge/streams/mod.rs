//! Streams in the whole-server simulator. Clients on every shard publish and consume while the server loses
//! power, is killed or shuts down, and restarts with another number of shards.

mod backpressure;
mod lookalikes;
mod oracle;
mod run;
mod shutdown;
mod writes;

use oracle::{Oracle, Violation};
use ringbolt_streams::sim::{Dice, Disk};
use ringbolt_testkit::seeds;
use run::Run;
use std::collections::BTreeSet;

const RESTARTS: usize = 3;

/// With `loses_synced`, the disk forgets everything that clients did in a run, synced or not.
fn simulate(seed: u64, loses_synced: bool) -> Oracle {
    println!("RINGBOLT_SEED={seed}");
    let (mut disk, mut dice, mut oracle) = (Disk::default(), Dice(seed), Oracle::default());
    for restart in 0..RESTARTS {
        let mut run = Run::start(&mut disk, &mut dice, &mut oracle);
        if restart == 0 {
            run.create_streams();
        }
        let rollback = loses_synced.then(|| run.disk.clone());
        run.publish_and_consume();
        run.stop();
        if let Some(earlier) = rollback {
            disk = earlier;
        } else if !dice.one_in(4) {
            disk.lose_power(&mut dice);
        }
    }
    Run::start(&mut disk, &mut dice, &mut oracle).read_everything();
    oracle.finish();
    oracle
}

#[test]
fn acknowledged_messages_and_acks_survive_crashes_on_several_shards() {
    for seed in seeds::range(20) {
        let oracle = simulate(seed, false);
        assert!(oracle.violations.is_empty(), "RINGBOLT_SEED={seed}: {:?}", oracle.violations);
        assert!(oracle.acked.values().any(Option::is_some), "RINGBOLT_SEED={seed} consumed nothing");
    }
}

#[test]
fn a_seed_repeats_its_run() {
    assert_eq!(simulate(seeds::first(), false), simulate(seeds::first(), false));
}

#[test]
fn the_oracle_detects_a_disk_that_loses_synced_writes() {
    use Violation::{AckForgotten, Lost, NotConsumed, SequenceReused};
    let mut missing = BTreeSet::from([Lost, SequenceReused, AckForgotten, NotConsumed]);
    let detects_all = (0..20).any(|seed| {
        let found = simulate(seed, true).violations;
        missing.retain(|kind| !found.contains_key(kind));
        missing.is_empty()
    });
    assert!(detects_all, "never detected: {missing:?}");
}

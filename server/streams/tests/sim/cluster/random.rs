//! Random faults under a random workload: nothing acknowledged is lost, and a healthy majority commits.

use super::invariants::META;
use super::progress::assert_progress;
use super::workload::{ALL_STREAMS, SUBSETS, TIGHT_MEMORY_BYTES, Workload};
use super::world::{Cluster, each_seed};
use crate::world::{MILLISECOND, SECOND};
use ringbolt_streams::sim::Fault;
use ringbolt_streams::{FileKind, SyncPolicy};
use std::panic::catch_unwind;

fn break_network(cluster: &mut Cluster, node: usize) {
    let (count, dice, network) = (cluster.nodes.len(), &mut cluster.env.dice, &mut cluster.env.network);
    let other = (node + 1 + dice.below(count - 1)) % count;
    match dice.below(13) {
        0..3 => cluster.isolate(&[node]),
        3 => cluster.isolate(&[node, other]),
        4 => cluster.cut(node, other),
        5 => drop(network.held.insert(dice.pick(&[(node, other), (other, node)]))),
        6 => drop(network.congested.insert((node, other))),
        7 => network.loss_percent = dice.pick(&[2, 10, 40]),
        8 | 9 => cluster.slow_down_links(node),
        10 => cluster.drop_large_frames(node, false),
        11 => cluster.drop_large_frames(node, true),
        _ => network.latency = dice.pick(&[10, 100]) * MILLISECOND,
    }
    let network = &cluster.env.network;
    let state = (&network.held, &network.congested, network.loss_percent, network.latency);
    cluster.env.trace(1, node, format_args!("== held, congested, loss, latency: {state:?}"));
}

fn degrade_node(cluster: &mut Cluster, node: usize) {
    let (own, dice) = (&mut cluster.nodes[node], &mut cluster.env.dice);
    let faults = ["pause", "brief pause", "hung disk", "slow disk", "full disk", "disk error", "clock"];
    let fault = if own.shard_count > 1 && dice.one_in(6) { "frozen shard" } else { dice.pick(&faults) };
    match fault {
        "frozen shard" => {
            let shard = dice.below(own.shard_count.into()) as u16;
            cluster.freeze_shard(node, shard);
        }
        "brief pause" => {
            let nanos = dice.pick(&[300, 1000, 1300, 2000]) * MILLISECOND;
            cluster.pause(node, nanos);
        }
        "pause" => own.is_paused = true,
        "hung disk" => own.is_disk_hung = true,
        "slow disk" => own.disk_latency = dice.pick(&[20, 400]) * MILLISECOND,
        "full disk" => own.disk.capacity = Some(own.disk.used() + dice.below(9000)),
        "disk error" => {
            let kinds = [Fault::Write, Fault::Short, Fault::Sync, Fault::Full, Fault::Busy];
            own.disk.fault = Some((dice.below(6), dice.pick(&kinds)));
        }
        _ => own.skew.unix = own.skew.unix + dice.below(200) as u64 * SECOND - 100 * SECOND,
    }
    cluster.env.trace(1, node, format_args!("== {fault}"));
}

fn inject_fault(cluster: &mut Cluster, names: &[&str], may_wipe: &mut bool) {
    let dice = &mut cluster.env.dice;
    let (any, name) = (dice.below(cluster.nodes.len()), dice.pick(names));
    let (name, choice) = (dice.pick(&[name, name, META, ""]), dice.below(28));
    let node = cluster.current_leader(name).unwrap_or(any);
    match choice {
        _ if !cluster.is_up(node) => cluster.start(node),
        0..5 | 24 | 25 => break_network(cluster, node),
        5..9 | 26 => degrade_node(cluster, node),
        27 => {
            cluster.kill(node);
            cluster.start(node);
        }
        9 => cluster.kill(node),
        10 => cluster.lose_power(node),
        11 | 12 => cluster.reboot(node),
        13 => cluster.all().for_each(|node| cluster.reboot(node)),
        14 | 15 if std::mem::take(may_wipe) => {
            cluster.wipe(node);
            cluster.start(node);
        }
        16 => {
            cluster.heal();
            cluster.stop(node);
        }
        17 => cluster.heal_network(),
        _ => cluster.heal(),
    }
}

/// Ends all faults. A volume that had an I/O error needs a restart.
fn recover(cluster: &mut Cluster) {
    cluster.heal();
    for node in cluster.all() {
        if cluster.nodes[node].shards.iter().any(|streams| streams.gauges().volumes_failed > 0) {
            cluster.reboot(node);
        }
    }
    cluster.form();
}

pub fn cluster_for(seed: u64) -> Cluster {
    cluster_of(seed, if seed % 4 == 3 { 5 } else { 3 })
}

fn cluster_of(seed: u64, nodes: usize) -> Cluster {
    let mut cluster = Cluster::new(seed, nodes);
    for node in &mut cluster.nodes {
        node.turn_steps = cluster.env.dice.pick(&[40, 10_000, 10_000]);
        node.settings.sizes.chunk_bytes = cluster.env.dice.pick(&[128, 512, 8192]);
        node.settings.sizes.checkpoint_bytes = cluster.env.dice.pick(&[48 << 10, 256 << 10]);
    }
    cluster
}

/// What a run has exercised.
pub struct Tally {
    /// The answers that were checked during the faults.
    answers: u64,
    dead_letters: u64,
    /// For each check of progress: how long the stream took to commit.
    commit_nanos: Vec<u64>,
}

pub fn run(cluster: &mut Cluster) -> Tally {
    // A stream with one replica survives neither a wipe nor a lazy sync policy.
    let has_r1 = cluster.env.dice.one_in(3);
    for node in cluster.nodes.iter_mut().filter(|_| !has_r1) {
        node.settings.sync =
            cluster.env.dice.pick(&[SyncPolicy::Always, SyncPolicy::Every(SECOND), SyncPolicy::Os]);
    }
    let counts = [3, cluster.nodes.len().min(5), 1, 2][..if has_r1 { 4 } else { 2 }].to_vec();
    let dice = &mut cluster.env.dice;
    let (names, actions) = if dice.one_in(32) { (ALL_STREAMS, 250) } else { (dice.pick(&SUBSETS), 70) };
    if names != ALL_STREAMS && dice.one_in(3) {
        for node in &mut cluster.nodes {
            node.settings.memory_bytes_max = TIGHT_MEMORY_BYTES;
        }
    }
    cluster.form();
    let (mut workload, mut may_wipe) = (Workload::new(cluster, names, counts), !has_r1);
    let calm = cluster.env.dice.pick(&[4, 8, 16]);
    let mut commit_nanos = Vec::new();
    for _ in 0..actions {
        if cluster.env.dice.one_in(calm) {
            inject_fault(cluster, names, &mut may_wipe);
            if cluster.env.dice.one_in(2) {
                commit_nanos.extend(assert_progress(cluster, &mut workload));
            }
        }
        workload.act(cluster);
        match cluster.env.dice.below(200) {
            0 => cluster.pass(3 * SECOND),
            1..12 => cluster.pass(300 * MILLISECOND),
            12..60 => cluster.pass(5 * MILLISECOND),
            choice => cluster.steps(choice % 24),
        }
        workload.collect(cluster);
    }
    let answers = workload.answers;
    recover(cluster);
    workload.verify(cluster);
    cluster.converge(META, cluster.nodes.len().min(5));
    assert_eq!(cluster.gauge(|gauges| gauges.invalid_frames), 0);
    assert_eq!(cluster.env.warnings.iter().find(|line| line.contains("old copy")), None);
    Tally { answers, dead_letters: workload.dead_letters, commit_nanos }
}

#[test]
fn random_faults_break_no_promise_of_replication() {
    let (mut runs, mut answers, mut events, mut nanos) = (0, 0, 0, 0);
    let (mut dead_letters, mut paused) = (0, 0);
    let mut commit_nanos = Vec::new();
    each_seed(40, |seed| {
        let mut cluster = cluster_for(seed);
        let tally = run(&mut cluster);
        answers += tally.answers;
        dead_letters += tally.dead_letters;
        commit_nanos.extend(tally.commit_nanos);
        paused += cluster.nodes.iter().map(|node| node.paused_clients.count).sum::<u64>();
        (runs, events, nanos) = (runs + 1, events + cluster.events, nanos + cluster.env.now);
    });
    println!("{runs} seeds: {answers} answers during faults, {events} events, {} s", nanos / SECOND);
    println!("{paused} requests were paused, and {dead_letters} dead letters were stored");
    let slowest = commit_nanos.iter().max().unwrap_or(&0) / MILLISECOND;
    println!("{} healthy majorities committed, the slowest after {slowest} ms", commit_nanos.len());
    assert!(runs < 20 || commit_nanos.len() as u64 > runs / 2, "progress was rarely checked");
    assert!(runs < 40 || paused > 0 && dead_letters > 0, "backpressure or dead letters were not exercised");
    assert!(runs < 20 || answers > runs * 10, "too few requests succeed to test anything");
}

#[test]
fn random_faults_in_clusters_of_up_to_16_nodes() {
    each_seed(3, |seed| drop(run(&mut cluster_of(seed, [7, 10, 16][seed as usize % 3]))));
}

#[test]
#[ignore = "long tier"]
fn random_faults_in_clusters_of_up_to_64_nodes() {
    each_seed(2, |seed| drop(run(&mut cluster_of(seed, [32, 64][seed as usize % 2]))));
}

/// In this seed a backlogged mirror's leader still has unconfirmed requests for the previous leader.
#[test]
fn a_postponed_fetch_does_not_keep_a_new_leader_busy() {
    run(&mut cluster_for(4986));
}

/// In this seed a checkpoint saves a replica just before its deletion is applied. The node gets the stream
/// again, and loses power before the next checkpoint.
#[test]
fn a_replica_that_was_deleted_and_copied_again_survives_a_crash() {
    run(&mut cluster_for(7_108_620));
}

/// In this seed a restarted leader has never heard one node, and its link to the other drops large frames.
#[test]
fn a_restarted_leader_without_an_intact_link_gives_way() {
    run(&mut cluster_for(7_104_664));
}

#[test]
fn a_seed_determines_every_frame_and_answer() {
    each_seed(4, |seed| {
        let [first, second] = [seed; 2].map(cluster_for).map(|mut cluster| {
            run(&mut cluster);
            (cluster.events, cluster.env.digest)
        });
        assert_eq!(first, second);
    });
}

#[test]
fn the_history_check_detects_disks_that_ignore_syncs() {
    let reports_loss = |seed| {
        let mut cluster = Cluster::new(seed, 3);
        // No checkpoint may save the messages, and only the clients may notice the loss.
        cluster.nodes.iter_mut().for_each(|node| node.settings.sizes = Default::default());
        cluster.invariants.is_disabled = true;
        cluster.form();
        let mut workload = Workload::new(&mut cluster, SUBSETS[0], vec![3]);
        cluster.pass(SECOND);
        cluster.nodes.iter_mut().for_each(|node| node.disk.lies.extend([Some(FileKind::Wal)]));
        (0..20).for_each(|_| workload.act(&mut cluster));
        cluster.pass(SECOND);
        for node in cluster.all() {
            cluster.kill(node);
            cluster.nodes[node].disk.keep_sectors(|_, _| false);
        }
        cluster.form();
        let panic = catch_unwind(std::panic::AssertUnwindSafe(|| workload.verify(&mut cluster))).err();
        panic.and_then(|panic| panic.downcast::<String>().ok()).is_some_and(|text| text.contains("lost"))
    };
    assert!((0..3).all(reports_loss));
}

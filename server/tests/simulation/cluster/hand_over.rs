//! A server hands its in-memory jobs to a healthy peer, whatever state its other peers are in.

use super::world::{SECOND, World, publish};
use ringbolt_server::sim::cluster::{Host, Socket};
use ringbolt_shard::metrics::Counter;

const JOBS: u64 = 1000;
const WORKER: &str = "SUB jobs w;ack;prefetch=1;wait=10m 1\r\n";
const LOSS: &str = "ack group messages";

/// Starts three servers, and gives the first all jobs. Returns its worker. Odd seeds use message ids, which
/// tie each job to one server.
fn start_with_jobs(world: &mut World) -> Socket {
    world.events_per_check = 1024;
    world.cluster(3);
    let worker = world.client(0, "", WORKER);
    let job = |number| match world.seed % 2 {
        0 => publish("jobs", "", "job"),
        _ => publish("jobs", &format!("Nats-Msg-Id: {number}"), "job"),
    };
    let jobs: String = (0..JOBS).map(job).collect();
    world.client(0, "", &jobs);
    world.until("the jobs", |world| world.count(0, Counter::WorkMessages) == JOBS);
    worker
}

fn pause(world: &mut World, paused: Host) {
    for host in 0..3 {
        world.cut(host, paused);
        world.cut(paused, host);
    }
}

/// Stops the first server. Returns the number of jobs on the others.
fn stop(world: &mut World) -> u64 {
    if world.seed % 4 < 2 {
        world.drain(0);
    } else {
        world.lame_duck(0);
    }
    world.until("the stop", |world| !world.is_running(0));
    world.count(1, Counter::WorkMessages) + world.count(2, Counter::WorkMessages)
}

#[test]
fn a_stopping_server_hands_all_jobs_to_the_peer_that_is_not_paused() {
    for mut world in World::each(4) {
        start_with_jobs(&mut world);
        world.client(1, "", WORKER);
        world.client(2, "", WORKER);
        pause(&mut world, 1);
        assert_eq!(stop(&mut world), JOBS);
        assert_eq!(world.logged(LOSS), 0);
    }
}

#[test]
fn a_stopping_server_hands_all_jobs_to_the_peer_that_is_not_full() {
    for mut world in World::each(4) {
        start_with_jobs(&mut world);
        world.client(1, "", &WORKER.replace(";wait", ";pending=5;wait"));
        world.client(2, "", WORKER);
        assert_eq!(stop(&mut world), JOBS);
    }
}

#[test]
fn a_slow_peer_gets_each_job_once() {
    let mut world = World::new(2);
    world.cluster(3);
    world.client(0, "", &format!("{WORKER}{}", publish("jobs", "", "job").repeat(50)));
    world.client(1, "", WORKER);
    pause(&mut world, 1);
    world.drain(0);
    world.run(3 * SECOND / 2);
    world.heal();
    world.until("the stop", |world| !world.is_running(0));
    assert_eq!(world.count(1, Counter::WorkMessages), 50);
    assert_eq!(world.logged(LOSS), 0);
}

#[test]
fn a_stopping_server_hands_over_a_job_that_waits_for_its_retry() {
    for mut world in World::each(4) {
        world.cluster(3);
        let worker = world.client(0, "", &format!("{WORKER}{}", publish("jobs", "", "job")));
        let job = world.exactly(1, worker).remove(0);
        world.say(worker, &publish(&job.reply, "", "-NAK 60s"));
        world.client(2, "", WORKER);
        assert_eq!(stop(&mut world), 1);
    }
}

#[test]
fn a_paused_peer_holds_up_only_the_jobs_that_were_offered_to_it() {
    let mut world = World::new(2);
    let worker = start_with_jobs(&mut world);
    world.client(1, "", WORKER);
    world.client(2, "", WORKER);
    pause(&mut world, 1);
    world.close(worker);
    world.run(2 * SECOND);
    assert!(world.count(0, Counter::WorkMessages) <= 256);
}

#[test]
fn a_stopping_server_logs_the_jobs_that_nobody_takes() {
    let mut world = World::new(0);
    start_with_jobs(&mut world);
    assert_eq!(stop(&mut world), 0);
    assert_eq!(world.logged(&format!("{JOBS} {LOSS}")), 1);
}

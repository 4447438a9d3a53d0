//! The stream of dead letters on whole servers: its size, and what happens when it is full.

use super::durable_groups::Site;
use super::layouts::Layout;
use super::work_sharing::work_off;
use super::world::{SECOND, World, hub, publish};
use ringbolt_server::sim::cluster::{Host, Socket};
use ringbolt_shard::REPLAY_DEAD_LETTER;
use ringbolt_shard::metrics::Counter;
use ringbolt_streams::AccountLimits;
use serde_json::{Value, json};

const LETTERS: &str = "DEAD_LETTERS";
/// The size that version 0.6.0 gives the stream under the simulator's limits. It holds about 20 jobs.
const FORMER_BYTES: u64 = 68 << 10;

fn sites() -> impl Iterator<Item = Site> {
    World::each(2).map(|world| match world.seed % 2 {
        0 => Site::new(world, 1, 4),
        _ => Site::new(world, 3, 2),
    })
}

fn create_letters(site: &mut Site, mut config: Value) {
    config["name"] = json!(LETTERS);
    config["subjects"] = json!(["$DLQ.>"]);
    config["num_replicas"] = json!(site.replicas());
    site.api("STREAM.CREATE.DEAD_LETTERS", &config);
}

/// Submits jobs of 3000 bytes, and rejects each.
fn reject(site: &mut Site, member: Socket, count: usize) {
    for _ in 0..count {
        site.say(member, &publish("jobs.a", "", &"x".repeat(3000)));
        let job = site.exactly(1, member).remove(0);
        site.say(member, &publish(&job.reply, "", "+TERM"));
    }
    site.run(SECOND);
}

fn total(site: &mut Site, counter: Counter) -> u64 {
    (0..site.nodes).map(|host| site.count(host, counter)).sum()
}

#[test]
fn the_dead_letters_of_an_earlier_release_get_a_share_of_the_storage() {
    for mut site in sites() {
        create_letters(&mut site, json!({ "max_bytes": FORMER_BYTES }));
        let member = site.join("wait=10m");
        reject(&mut site, member, 30);
        assert_eq!([site.stored(LETTERS), site.stored("GROUP_w")], [30, 0]);
    }
}

#[test]
fn a_job_stays_in_its_queue_while_the_dead_letters_are_full() {
    for (mut site, discard) in sites().zip(["old", "new"]).chain(sites().zip(["new", "old"])) {
        create_letters(&mut site, json!({ "max_bytes": 20_000, "discard": discard }));
        let member = site.join("inflight=2");
        reject(&mut site, member, 4);
        assert_eq!((site.stored(LETTERS), total(&mut site, Counter::StreamDeadLettersFull)), (4, 0));
        // More jobs wait than may be in flight, and the next one is delivered all the same.
        reject(&mut site, member, 6);
        site.run(12 * SECOND);
        assert_eq!([site.stored(LETTERS), site.stored("GROUP_w")], [6, 4], "{discard}");
        assert_eq!(total(&mut site, Counter::StreamDeadLettersFull), 1);
        assert!(total(&mut site, Counter::StreamDeadLettersRefused) > 0);
        site.api("STREAM.PURGE.DEAD_LETTERS", &json!({}));
        site.run(7 * SECOND);
        assert_eq!([site.stored(LETTERS), site.stored("GROUP_w")], [4, 0]);
        assert_eq!(total(&mut site, Counter::StreamDeadLettersFull), 0);
    }
}

#[test]
fn rejected_jobs_that_fill_the_store_can_be_replayed() {
    for mut world in World::each(2) {
        world.stored_bytes_max = Some(200 << 10);
        let nodes = [1, 3][world.seed as usize % 2];
        let mut site = Site::new(world, nodes, 2);
        let member = site.join("wait=10m");
        loop {
            site.say(member, &publish("jobs.a", "", &"x".repeat(3000)));
            site.run(SECOND / 20);
            let Some(job) = site.messages(member).pop() else { break };
            site.say(member, &publish(&job.reply, "", "+TERM"));
        }
        site.run(6 * SECOND);
        let first = site.info((0, "A"), LETTERS)["state"]["first_seq"].take();
        let request = json!({ "seq": first }).to_string();
        site.administer(0, "A", &format!("$JS.API.{REPLAY_DEAD_LETTER}"), request.as_bytes());
        assert_eq!(site.exactly(1, member)[0].body.len(), 3000);
    }
}

#[test]
fn dead_letters_are_discarded_where_the_operator_asks_for_it() {
    for mut site in sites() {
        let member = site.join("wait=10m");
        let mut config = site.info((0, "A"), LETTERS)["config"].take();
        (config["max_bytes"], config["discard"]) = (json!(FORMER_BYTES), json!("old"));
        config["metadata"]["ringbolt.as_configured"] = json!("true");
        site.api("STREAM.UPDATE.DEAD_LETTERS", &config);
        reject(&mut site, member, 30);
        assert!(site.stored(LETTERS) < 25 && site.stored("GROUP_w") == 0);
    }
}

#[test]
fn dead_letters_grow_to_an_eighth_of_their_account_if_that_is_not_reserved() {
    for mut site in sites() {
        let replicas = site.replicas() as i64;
        let limits = AccountLimits { max_storage: replicas << 23, ..AccountLimits::NONE };
        site.access.allow_streams(1, Some(limits));
        for host in 0..site.nodes {
            site.kill(host);
            site.start_node(host);
        }
        site.await_cluster();
        for (reserved, expected) in [(1 << 20, 1 << 20), (15 << 19, FORMER_BYTES)] {
            site.create_results(json!({ "max_bytes": reserved }));
            let member = site.join("wait=10m");
            assert_eq!(site.info((0, "A"), LETTERS)["config"]["max_bytes"], FORMER_BYTES);
            reject(&mut site, member, 10);
            site.close(member);
            assert_eq!(site.info((0, "A"), LETTERS)["config"]["max_bytes"], expected);
            for stream in ["R", "GROUP_w", LETTERS] {
                site.api(&format!("STREAM.DELETE.{stream}"), &json!({}));
            }
        }
    }
}

#[test]
fn confirmed_jobs_that_a_replay_sends_to_a_full_shard_are_kept() {
    const JOIN: &str = "SUB job g;ack;prefetch=1;wait=24h 1\r\nSUB confirmed 2\r\n";
    for mut world in World::each(1) {
        (world.shards_min, world.shards_max, world.payload_bytes_max) = (4, 4, 32 << 10);
        world.start(0, &hub(0));
        let job = publish("job confirmed", "Nats-Expected-Stream: ringbolt", &"x".repeat(30_000));
        let mut rejected = 0;
        // Each member fills its shard with dead letters.
        for _ in 0..8 {
            let member = world.client(0, "", JOIN);
            loop {
                world.say(member, &job);
                let Some(taken) = world.messages(member).into_iter().find(|it| it.subject == "job") else {
                    break;
                };
                world.say(member, &publish(&taken.reply, "", "+TERM"));
                rejected += 1;
            }
            world.close(member);
            world.run(SECOND);
        }
        let member = world.client(0, "", JOIN);
        world.run(SECOND);
        world.replay_dead_letters(0);
        world.run(SECOND);
        let done = drain(&mut world, member);
        assert!(done > 0);
        assert_eq!(done + world.take_dead_letters(0).len(), rejected);
    }
}

/// Acknowledges all jobs, including those that have to move to the member's shard first.
fn drain(world: &mut World, member: Socket) -> usize {
    let round = || {
        world.run(SECOND);
        Some(work_off(world, member).len()).filter(|&done| done > 0)
    };
    std::iter::from_fn(round).sum()
}

#[test]
fn a_replay_into_a_full_group_loses_no_job() {
    for (mut world, layout) in Layout::each(8) {
        layout.start(&mut world);
        let last = layout.hosts() as Host - 1;
        for options in ["", ";key=User"] {
            let job = publish("job", "Ringbolt-Unroutable: dead-letter\r\nUser: u", "");
            world.client(0, "", &job.repeat(10));
            let member =
                world.client(last, "", &format!("SUB job g;ack;prefetch=1;pending=2{options} 1\r\n"));
            // A subscriber that takes the message does not make up for the group.
            let observer = world.client(0, "", "SUB job 1\r\n");
            world.run(SECOND);
            world.replay_dead_letters(0);
            let done = drain(&mut world, member);
            assert!(done >= 3, "{layout:?}");
            assert_eq!(done + world.take_dead_letters(0).len(), 10, "{layout:?}");
            [member, observer].into_iter().for_each(|client| world.close(client));
            world.run(SECOND);
        }
        assert!((0..=last).all(|host| world.count(host, Counter::DropsWorkFull) == 0));
    }
}

#[test]
fn a_stored_dead_letter_stays_unless_an_in_memory_group_keeps_its_job() {
    for mut world in World::each(2) {
        world.payload_bytes_max = 32 << 10;
        let nodes = [1, 3][world.seed as usize % 2];
        let mut site = Site::new(world, nodes, 8);
        create_letters(&mut site, json!({}));
        let durable = site.join("wait=10m");
        for _ in 0..25 {
            site.say(durable, &publish("jobs.a", "", &"x".repeat(30_000)));
            let job = site.exactly(1, durable).remove(0);
            site.say(durable, &publish(&job.reply, "", "+TERM"));
        }
        site.run(SECOND);
        site.close(durable);
        site.api("STREAM.DELETE.GROUP_w", &json!({}));
        let member = site.client(nodes - 1, "A", "SUB jobs.a g;ack;prefetch=1;pending=2;wait=1h 1\r\n");
        site.run(SECOND);
        assert_eq!(site.stored(LETTERS), 25);
        let mut replayed = 0;
        for sequence in 1..=25 {
            let request = json!({ "seq": sequence }).to_string();
            let ticket =
                site.administer(0, "A", &format!("$JS.API.{REPLAY_DEAD_LETTER}"), request.as_bytes());
            site.until("the answer", |world| world.answers.contains_key(&ticket));
            let answer: Value = serde_json::from_slice(&site.answers[&ticket]).expect("JSON");
            replayed += usize::from(answer["success"] == true);
        }
        assert!((3..25).contains(&replayed), "{replayed}");
        assert_eq!((drain(&mut site, member), site.stored(LETTERS) as usize), (replayed, 25 - replayed));
    }
}

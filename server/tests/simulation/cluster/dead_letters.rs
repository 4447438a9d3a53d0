//! The stream of dead letters on whole servers: its size, and what happens when it is full.

use super::durable_groups::Site;
use super::gateways::two_regions;
use super::layouts::Layout;
use super::work_sharing::work_off;
use super::world::{SECOND, World, accounts, hub, leaf, member, publish, with_gateways};
use ringbolt_server::sim::cluster::{Host, ROUTE_PORT, Socket};
use ringbolt_shard::REPLAY_DEAD_LETTER;
use ringbolt_shard::auth::{AccountLink, LinkKind, Mapping};
use ringbolt_shard::metrics::Counter;
use ringbolt_streams::AccountLimits;
use serde_json::{Value, json};
use std::iter::repeat;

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

fn restart(site: &mut Site) {
    for host in 0..site.nodes {
        site.kill(host);
        site.start_node(host);
    }
    site.await_cluster();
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
        restart(&mut site);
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

/// Replays ten letters on one host, for groups with room for three and for two plain subscribers on another.
fn replay_all_to(world: &mut World, (from, owner): (Host, &str), to: Host, users: &[&str]) {
    world.log.push(format!("from n{from} to {users:?} on n{to}"));
    let header = "Ringbolt-Unroutable: dead-letter\r\nUser: u";
    let options = world.pick(&["", ";key=User"]);
    let jobs: String = (0..10).map(|number| publish("jobs.a", header, &number.to_string())).collect();
    let publisher = world.client(from, owner, &jobs);
    let join = format!("SUB jobs.* g;ack;prefetch=1;pending=2{options} 1\r\n");
    let members = Vec::from_iter(users.iter().map(|user| world.client(to, user, &join)));
    let plain = ["", "q"].map(|group| world.client(to, users[0], &format!("SUB jobs.a {group} 1\r\n")));
    world.run(SECOND);
    world.replay_dead_letters(from);
    world.run(SECOND);
    let mut done = vec![0; members.len()];
    for _ in 0..10 {
        done.iter_mut().zip(&members).for_each(|(done, &member)| *done += work_off(world, member).len());
        world.run(SECOND / 4);
    }
    // A full group on the replaying shard refuses the job, whose letter stays.
    let left = world.take_dead_letters(from).len();
    assert!(left == 0 || from == to, "{left}");
    assert_eq!(done, vec![10 - left; members.len()]);
    assert_eq!(plain.map(|client| world.messages(client).len()), [10; 2]);
    members.into_iter().chain(plain).chain([publisher]).for_each(|client| world.close(client));
    world.run(SECOND);
}

fn assert_no_job_is_held(world: &mut World, hosts: Host) {
    for host in 0..hosts {
        assert_eq!([Counter::WorkMessages, Counter::DropsWorkFull].map(|own| world.count(host, own)), [0; 2]);
    }
}

#[test]
fn a_replay_fills_no_group_in_another_region_or_behind_the_leaf_link_of_another_server() {
    for mut world in World::each(2) {
        two_regions(&mut world, |host, of| leaf(hub(host), of));
        world.start(6, &leaf(hub(6), 5));
        world.run(2 * SECOND);
        for (from, to) in [(0, 2), (0, 3), (0, 4), (4, 0), (2, 6), (3, 6), (4, 6), (6, 4)] {
            replay_all_to(&mut world, (from, ""), to, &[""]);
        }
        assert_no_job_is_held(&mut world, 7);
    }
}

#[test]
fn a_replayed_job_outlasts_a_member_in_another_region_that_leaves_before_it_arrives() {
    for mut world in World::each(2) {
        two_regions(&mut world, |host, _| hub(host));
        world.client(0, "", &publish("job", "Ringbolt-Unroutable: dead-letter", "").repeat(3));
        // The gateway has announced the group before it had a member that acknowledges.
        let members = ["g", "g;ack"].map(|group| world.client(3, "", &format!("SUB job {group} 1\r\n")));
        world.run(SECOND);
        world.stall_interest(true);
        members.into_iter().for_each(|member| world.close(member));
        world.run(SECOND / 10);
        world.replay_dead_letters(0);
        world.run(SECOND);
        world.stall_interest(false);
        world.run(SECOND);
        let member = world.client(2, "", "SUB job g;ack;prefetch=1 1\r\n");
        let done = drain(&mut world, member);
        assert_eq!(done + (0..4).map(|host| world.take_dead_letters(host).len()).sum::<usize>(), 3);
        assert_no_job_is_held(&mut world, 4);
    }
}

#[test]
fn a_replayed_job_never_returns_to_the_server_that_it_came_from() {
    for mut world in World::each(2) {
        world.start(0, &hub(0));
        (1..4).for_each(|host| world.start(host, &leaf(hub(host), host - 1)));
        world.run(2 * SECOND);
        let job = |key| publish("job", &format!("Ringbolt-Unroutable: dead-letter\r\nUser: {key}"), "");
        world.client(1, "", &String::from_iter((0..24).map(job)));
        let members = [0, 3].map(|host| world.client(host, "", "SUB job g;ack;prefetch=1;key=User 1\r\n"));
        world.run(SECOND);
        world.replay_dead_letters(1);
        assert_eq!(members.map(|member| drain(&mut world, member)).iter().sum::<usize>(), 24);
        assert_no_job_is_held(&mut world, 4);
    }
}

#[test]
fn a_replay_reaches_the_plain_members_that_remain_of_a_distant_ack_group() {
    for mut world in World::each(2) {
        two_regions(&mut world, |host, _| hub(host));
        world.client(0, "", &publish("job", "Ringbolt-Unroutable: dead-letter", "").repeat(3));
        let member = world.client(3, "", "SUB job g 1\r\nSUB job g;ack 2\r\nUNSUB 2\r\n");
        world.run(SECOND);
        world.replay_dead_letters(0);
        world.run(SECOND);
        assert_eq!(world.messages(member).len(), 3);
        assert_no_job_is_held(&mut world, 4);
    }
}

/// It passes on the weights of its leaf nodes, and would deliver each repetition of the unanswered offer.
#[test]
fn no_weight_makes_a_replay_an_offer_that_the_previous_release_does_not_know() {
    let mut world = World::new(1);
    world.cluster(1);
    world.client(0, "", &publish("job", "Ringbolt-Unroutable: dead-letter", ""));
    let peer = world.connect(0, ROUTE_PORT);
    let fields = r#""server_id":"P","name":"P","ringbolt":"0.6.0","headers":true,"cluster":"c""#;
    world.say(peer, &format!("CONNECT {{{fields}}}\r\nINFO {{{fields}}}\r\nRS+ $G job g 600000000\r\n"));
    world.replay_dead_letters(0);
    world.run(SECOND);
    let text = world.text(peer);
    assert!(text.contains("MSG $G job") && !text.contains("$RB.replay"), "{text}");
}

fn import_jobs(world: &mut World, to: u16) {
    let (pattern, mapping) = ("jobs.*".into(), Mapping::Same);
    let kind = LinkKind::Stream;
    world.access.links.push(AccountLink { kind, from: 1, pattern, to, mapping, allows_trace: false });
}

#[test]
fn a_replay_fills_no_group_of_an_importing_account() {
    for mut world in World::each(2) {
        world.access = accounts(&["A", "B", "C"]);
        world.access.auth_plaintext = true;
        [2, 3].into_iter().for_each(|account| import_jobs(&mut world, account));
        two_regions(&mut world, |host, _| hub(host));
        let mut hub_of_b = with_gateways(member(6, "east", &[0]), (6, "east"), &[("west", 2)]);
        hub_of_b.leaf_listener.as_mut().expect("a hub").access = accounts(&["A", "B"]);
        world.start(6, &hub_of_b);
        let mut leaf_of_b = leaf(hub(7), 6);
        let remote = &mut leaf_of_b.leaf_remotes[0];
        (remote.account, remote.urls[0].user, remote.urls[0].password) = ("B".into(), "B".into(), "p".into());
        world.start(7, &leaf_of_b);
        world.run(3 * SECOND);
        for to in [1, 0, 2, 3] {
            replay_all_to(&mut world, (0, "A"), to, &["B"]);
        }
        replay_all_to(&mut world, (0, "A"), 1, &["B", "C"]);
        for from in [6, 0, 2] {
            replay_all_to(&mut world, (from, "A"), 7, &["B"]);
        }
        assert_no_job_is_held(&mut world, 8);
    }
}

#[test]
fn a_replayed_job_that_a_farther_link_cannot_carry_is_a_dead_letter_again() {
    for mut world in World::each(2) {
        let mut denying = leaf(hub(1), 2);
        denying.leaf_remotes[0].deny_exports = vec!["jobs.denied".to_owned()];
        world.start(2, &hub(2));
        world.payload_bytes_max = 32 << 10;
        world.start(1, &denying);
        world.start(0, &leaf(hub(0), 1));
        world.run(2 * SECOND);
        let large = "x".repeat(24 << 10);
        let jobs = [("jobs.denied", "denied"), ("jobs.a", &large), ("jobs.a", "fits")]
            .map(|(subject, body)| publish(subject, "Ringbolt-Unroutable: dead-letter", body));
        world.client(0, "", &jobs.concat());
        let member = world.client(2, "", "SUB jobs.* g;ack;prefetch=1 1\r\n");
        world.run(SECOND);
        for delivered in [1, 0] {
            world.replay_dead_letters(0);
            assert_eq!(drain(&mut world, member), delivered);
            assert_no_job_is_held(&mut world, 3);
        }
        assert_eq!(world.take_dead_letters(0).len(), 2);
    }
}

#[test]
fn a_group_with_two_imports_of_a_replayed_job_gets_it_once_through_each() {
    for (mut world, shards) in World::each(2).zip([1, 3]) {
        (world.shards_min, world.shards_max) = (shards, shards);
        world.access = accounts(&["A", "B"]);
        world.access.auth_plaintext = true;
        import_jobs(&mut world, 2);
        let (pattern, mapping) = ("*.a".into(), Mapping::Prefix("other".to_owned()));
        let second = AccountLink { pattern, mapping, ..world.access.links[0].clone() };
        world.access.links.push(second);
        two_regions(&mut world, |host, _| hub(host));
        for pending in 1..4 {
            world.client(0, "A", &publish("jobs.a", "Ringbolt-Unroutable: dead-letter", "").repeat(5));
            let join = format!("SUB *.a g;ack;prefetch=1;pending={pending} 1\r\nSUB other.> g;ack 2\r\n");
            let member = world.client(2, "B", &join);
            world.run(SECOND);
            world.replay_dead_letters(0);
            assert_eq!(drain(&mut world, member), 10);
            world.close(member);
            world.run(SECOND);
        }
    }
}

#[test]
fn groups_of_one_name_in_two_accounts_share_replayed_jobs_as_they_share_new_ones() {
    for mut world in World::each(2) {
        world.access = accounts(&["A", "B"]);
        world.access.auth_plaintext = true;
        import_jobs(&mut world, 2);
        two_regions(&mut world, |host, _| hub(host));
        let jobs = publish("jobs.a", "Ringbolt-Unroutable: dead-letter", "").repeat(5);
        for (exporter, importer) in [(0, 0), (0, 1), (1, 0), (1, 1), (1, 2), (2, 1), (2, 2), (2, 3), (3, 2)] {
            let publisher = world.client(0, "A", &jobs);
            let members = [(exporter, "A"), (importer, "B")]
                .map(|(host, user)| world.client(host, user, "SUB jobs.* g;ack;prefetch=1 1\r\n"));
            world.run(SECOND);
            world.replay_dead_letters(0);
            let replayed: usize = members.iter().map(|&member| drain(&mut world, member)).sum();
            world.say(publisher, &jobs);
            let published: usize = members.iter().map(|&member| drain(&mut world, member)).sum();
            assert_eq!(replayed, published, "on n{exporter} and n{importer}");
            members.into_iter().for_each(|member| world.close(member));
            world.run(SECOND);
        }
    }
}

#[test]
fn a_stored_dead_letter_stays_unless_an_in_memory_group_keeps_its_job() {
    for (mut world, user) in World::each(2).zip(repeat("A")).chain(World::each(2).zip(repeat("B"))) {
        world.payload_bytes_max = 32 << 10;
        let nodes = [1, 3][world.seed as usize % 2];
        let mut site = Site::new(world, nodes, 8);
        if user == "B" {
            site.access = accounts(&["A", "B"]);
            site.access.allow_streams(1, Some(AccountLimits::NONE));
            import_jobs(&mut site, 2);
            restart(&mut site);
        }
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
        let member = site.client(nodes - 1, user, "SUB jobs.a g;ack;prefetch=1;pending=2;wait=1h 1\r\n");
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
        // The node that imports a job can hold it too.
        assert!((3..25 + usize::from(user == "B")).contains(&replayed), "{replayed}");
        assert_eq!((drain(&mut site, member), site.stored(LETTERS) as usize), (replayed, 25 - replayed));
    }
}

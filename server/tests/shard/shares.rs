//! Groups that acknowledge share the memory of a shard, and keep what they have accepted.

use super::offers::given;
use super::turns::{Lone, client};
use ringbolt_protocol::native::control::SlowConsumer;
use ringbolt_server::config::{Config, Sources};
use ringbolt_server::sim::{World, small_limits};
use ringbolt_shard::auth::{Access, Credential, Secret, User};
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{Departure, Dialect, Event, Opening};
use std::collections::BTreeSet;

const WORK_BYTES_MAX: usize = 1 << 20;
/// Jobs that take nearly half of that.
const JOBS: u64 = 350;
const HONEST: &str = "SUB honest honest;ack;inflight=1 1\r\n";

/// One shard, whose clients are numbered as they come.
struct Scene {
    lone: Lone,
    now: u64,
    clients: u32,
}

impl Scene {
    fn new() -> Scene {
        Scene::with(&Access::default())
    }

    fn with(access: &Access) -> Scene {
        let many = Limits { connections_max: 1000, nats_connections_max: 1000, ..small_limits(1) };
        let memory = Limits { memory_bytes_max: 64 << 20, outbox_bytes_max: 4 << 20, ..many };
        let large = Limits { payload_bytes_max: 1 << 20, mesh_pending_bytes_max: 4 << 20, ..memory };
        let limits = Limits { work_bytes_max: WORK_BYTES_MAX, ..large };
        Scene { lone: Lone::new(&limits, access), now: 1, clients: 0 }
    }

    fn handle(&mut self, event: Event<'_>) {
        self.lone.handle(self.now, event);
        while self.lone.handle(self.now, Event::Continue).2 {}
    }

    fn connect(&mut self, words: &str) -> u32 {
        self.connect_as("a", words)
    }

    fn connect_as(&mut self, user: &str, words: &str) -> u32 {
        let slot = self.clients;
        self.clients += 1;
        self.handle(Event::Opened(client(slot), Opening { dialect: Dialect::Nats, ..Opening::NATIVE }));
        let login = serde_json::json!({ "verbose": false, "headers": true, "user": user, "pass": "p" });
        self.say(slot, &format!("CONNECT {login}\r\n"));
        self.say(slot, words);
        slot
    }

    fn say(&mut self, slot: u32, words: &str) {
        self.handle(Event::Bytes(client(slot), words.as_bytes()));
    }

    fn close(&mut self, slot: u32) {
        self.handle(Event::Closed(client(slot), Departure::Ordinary));
    }

    fn publish(&mut self, slot: u32, subject: &str, count: u64) {
        (0..count).for_each(|_| self.say(slot, &format!("PUB {subject} 1000\r\n{:1000}\r\n", "")));
    }

    /// A member that is busy with the first of its jobs.
    fn backlog(&mut self) -> u32 {
        let slot = self.connect(HONEST);
        self.publish(slot, "honest", JOBS);
        slot
    }

    /// How many of these jobs are left: as many as members come for.
    fn jobs_that_wait(&mut self) -> u64 {
        self.lone.check();
        let before = self.lone.count(Counter::WorkInFlight);
        (0..JOBS).for_each(|_| _ = self.connect(HONEST));
        self.lone.count(Counter::WorkInFlight) - before
    }

    /// Clients make 3000 groups, and leave each with a message.
    fn leave_groups(&mut self) {
        for hundred in 0..30 {
            let slot = self.connect("PING\r\n");
            for group in 0..100 {
                self.say(slot, &format!("SUB a g{hundred}-{group};ack 1\r\nPUB a 0\r\n\r\nUNSUB 1\r\n"));
            }
            self.close(slot);
        }
        let taken = self.lone.count(Counter::WorkBytes) as usize;
        assert!(
            taken.abs_diff(WORK_BYTES_MAX / 32 * 31) < 4000,
            "the gauge shows why there is no room: {taken}"
        );
    }
}

#[test]
fn confirmed_jobs_stay_when_another_group_needs_memory() {
    let mut sources = Sources::defaults();
    sources.add_toml("shards = 1", "toml".as_ref()).expect("valid");
    let limits = Config::from_sources(&sources).expect("valid").limits().expect("valid");
    let mut scene = Scene { lone: Lone::new(&limits, &Access::default()), now: 1, clients: 0 };
    let block = "NATS/1.0\r\nNats-Expected-Stream: ringbolt\r\n\r\n";
    let job = format!("{} {}\r\n{block}{}\r\n", block.len(), block.len() + 1_000_000, " ".repeat(1_000_000));
    let mut confirmed = 0;
    for name in ["first", "second"] {
        let member = scene.connect(&format!("SUB {name} {name};ack;inflight=1 1\r\n"));
        let refused = scene.lone.count(Counter::DropsWorkFull);
        let taken = (0..300).position(|_| {
            scene.say(member, &format!("HPUB {name} inbox {job}"));
            scene.lone.count(Counter::DropsWorkFull) > refused
        });
        let taken = taken.expect("the memory has a limit") as u64;
        confirmed += taken;
        assert_eq!(scene.lone.count(Counter::WorkMessages), confirmed, "the last job alone is missing");
        assert!(taken > 0, "the group {name} has room for some");
        scene.close(member);
    }
    scene.lone.check();
}

#[test]
fn groups_that_were_left_in_one_account_leave_room_for_another() {
    let mut access = Access::default();
    for name in ["a", "b"] {
        let account = access.add_account(name).expect("an account");
        access.add_user(User::new(name, Credential::Password(Secret::new("p")), account));
    }
    let mut scene = Scene::with(&access);
    for group in 0..10 {
        let hog = scene.connect(&format!("SUB a g{group};ack;inflight=1 1\r\n"));
        scene.publish(hog, "a", 1000);
        scene.close(hog);
    }
    let before = scene.lone.count(Counter::WorkMessages);
    let other = scene.connect_as("b", HONEST);
    scene.publish(other, "honest", 15);
    assert_eq!(scene.lone.count(Counter::WorkMessages), before + 15);
    scene.lone.check();
}

#[test]
fn who_leaves_many_small_groups_takes_nothing_from_a_backlog_that_is_smaller_than_all_of_them() {
    let mut scene = Scene::new();
    scene.backlog();
    scene.leave_groups();
    assert_eq!(scene.jobs_that_wait(), JOBS - 1);
}

#[test]
fn the_backlog_of_a_worker_that_restarts_stays_while_others_fill_the_memory() {
    let mut scene = Scene::new();
    let worker = scene.backlog();
    scene.close(worker);
    scene.leave_groups();
    let other = scene.connect("SUB other other;ack;inflight=1 1\r\n");
    scene.publish(other, "other", 50);
    assert_eq!(scene.jobs_that_wait(), JOBS);
}

#[test]
fn messages_that_rest_stay_and_leave_room_for_others() {
    let mut scene = Scene::new();
    let stranger = scene.connect("SUB a g;ack;inflight=2000;wait=1ms;backoff=1h..1h;breaker=off 1\r\n");
    scene.publish(stranger, "a", 1000);
    scene.now = 1 << 30;
    scene.handle(Event::Tick);
    assert_eq!(scene.lone.count(Counter::WorkInFlight), 0, "all rest");
    scene.close(stranger);
    let resting = scene.lone.count(Counter::WorkMessages);
    scene.backlog();
    let waiting = scene.jobs_that_wait();
    assert!(waiting > 50, "{waiting}");
    assert_eq!(scene.lone.count(Counter::WorkMessages), resting + waiting + 1);
}

#[test]
fn nothing_is_dropped_for_a_message_that_can_never_have_room() {
    let mut scene = Scene::new();
    scene.backlog();
    scene.connect(&format!("SUB a g;ack 1\r\nPUB a {WORK_BYTES_MAX}\r\n{}\r\n", " ".repeat(WORK_BYTES_MAX)));
    assert_eq!((scene.lone.count(Counter::DropsWorkFull), scene.jobs_that_wait()), (1, JOBS - 1));
}

#[test]
fn a_shard_on_which_a_full_group_was_left_takes_over_the_jobs_of_its_members() {
    let mut world = World::new(Limits { work_bytes_max: 50_000, ..small_limits(2) }, 1);
    let mut member = |shard, name: &str, jobs| {
        let client = world.connect(shard);
        world.clients[client].hello();
        world.clients[client].subscribe(
            1,
            name,
            Some(&format!("{name};ack;inflight=3")),
            SlowConsumer::Default,
        );
        (0..jobs).for_each(|_| world.clients[client].publish(name, &[0; 1000]));
        world.write(client);
        world.settle(&BTreeSet::new());
        client
    };
    let (former, stranger, next) = (member(0, "job", 3), member(1, "junk", 100), member(1, "job", 0));
    for client in [stranger, former] {
        world.crash(client);
        world.settle(&BTreeSet::new());
    }
    assert_eq!(world.clients[next].payloads(1).len(), 3);
}

#[test]
fn what_members_say_of_messages_has_the_bound_of_messages() {
    let mut world = World::new(Limits { work_bytes_max: 50_000, ..small_limits(1) }, 1);
    let member = world.connect(0);
    world.clients[member].hello();
    world.clients[member].subscribe(
        1,
        "job",
        Some("g;ack;backoff=1h..1h;breaker=off"),
        SlowConsumer::Default,
    );
    let words = format!("-NAK {}", "\u{1f480}".repeat(200));
    for _ in 0..200 {
        world.clients[member].publish("job", b"");
        world.write(member);
        world.settle(&BTreeSet::new());
        for reply in given(&mut world, member) {
            world.clients[member].publish(&reply, words.as_bytes());
        }
        assert!(world.count(Counter::WorkBytes) <= 50_000);
    }
    assert!((35..53).contains(&world.count(Counter::WorkMessages)), "each takes a kilobyte of 7/8");
}

#[test]
fn a_group_weighs_the_same_whatever_options_its_next_member_has() {
    let mut scene = Scene::new();
    let first = scene.connect("SUB a g;ack;key=K;balance=least 1\r\nPUB a 0\r\n\r\n");
    scene.close(first);
    scene.connect("SUB a g;ack;key=K 1\r\n");
    scene.lone.check();
}

/// The last of 500 connections takes the first place among the members, and all others leave.
fn outlast(scene: &mut Scene) -> u32 {
    let last = (0..500).map(|_| scene.connect("SUB a g;ack 1\r\n")).max().expect("there are some");
    scene.say(0, "UNSUB 1\r\n");
    scene.say(last, "SUB a g;ack 2\r\nUNSUB 1\r\n");
    (0..last).for_each(|slot| scene.close(slot));
    last
}

#[test]
fn a_group_that_has_only_a_message_keeps_nothing_of_the_connections_it_had() {
    let mut scene = Scene::new();
    let last = outlast(&mut scene);
    scene.say(last, "PUB a 0\r\n\r\nUNSUB 2\r\n");
    scene.close(last);
    scene.lone.check();
    assert_eq!(scene.lone.count(Counter::WorkMessages), 1);
    assert!(scene.lone.count(Counter::MemoryWork) < 2000);
}

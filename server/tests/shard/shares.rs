//! What a client leaves behind in groups that acknowledge makes room for those who come after it.

use super::offers::given;
use super::turns::{Lone, client};
use ringbolt_protocol::native::control::SlowConsumer;
use ringbolt_server::sim::{World, small_limits};
use ringbolt_shard::auth::Access;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{Departure, Event};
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
        let many = Limits { connections_max: 1000, nats_connections_max: 1000, ..small_limits(1) };
        let memory = Limits { memory_bytes_max: 64 << 20, outbox_bytes_max: 4 << 20, ..many };
        let large = Limits { payload_bytes_max: 1 << 20, mesh_pending_bytes_max: 4 << 20, ..memory };
        let limits = Limits { work_bytes_max: WORK_BYTES_MAX, ..large };
        Scene { lone: Lone::new(&limits, &Access::default()), now: 1, clients: 0 }
    }

    fn handle(&mut self, event: Event<'_>) {
        self.lone.handle(self.now, event);
        while self.lone.handle(self.now, Event::Continue).2 {}
    }

    fn connect(&mut self, words: &str) -> u32 {
        let slot = self.clients;
        self.clients += 1;
        self.lone.connect_at(self.now, slot);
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
        assert!(taken.abs_diff(WORK_BYTES_MAX) < 2000, "the gauge shows why there is no room: {taken}");
    }
}

#[test]
fn many_small_groups_that_were_left_make_room_for_one_that_has_members() {
    let mut scene = Scene::new();
    scene.leave_groups();
    scene.backlog();
    assert_eq!(scene.jobs_that_wait(), JOBS - 1);
}

#[test]
fn who_leaves_many_small_groups_takes_nothing_from_a_backlog_that_is_smaller_than_all_of_them() {
    let mut scene = Scene::new();
    scene.backlog();
    scene.leave_groups();
    assert_eq!(scene.jobs_that_wait(), JOBS - 1);
}

#[test]
fn what_was_left_long_ago_goes_before_the_backlog_of_a_worker_that_restarts() {
    let mut scene = Scene::new();
    scene.leave_groups();
    let worker = scene.backlog();
    scene.close(worker);
    let other = scene.connect("SUB other other;ack;inflight=1 1\r\n");
    scene.publish(other, "other", 50);
    assert_eq!(scene.jobs_that_wait(), JOBS);
}

#[test]
fn a_group_that_was_left_with_most_of_all_gives_before_one_that_was_left_earlier() {
    let mut scene = Scene::new();
    let worker = scene.connect(HONEST);
    scene.publish(worker, "honest", 3);
    scene.close(worker);
    for name in ["first", "second"] {
        let hog = scene.connect(&format!("SUB {name} {name};ack;inflight=1 1\r\n"));
        scene.publish(hog, name, if name == "first" { 1000 } else { 100 });
        scene.close(hog);
    }
    assert_eq!(scene.jobs_that_wait(), 3);
}

#[test]
fn messages_that_rest_make_room_for_others() {
    let mut scene = Scene::new();
    let stranger = scene.connect("SUB a g;ack;inflight=2000;wait=1ms;backoff=1h..1h;breaker=off 1\r\n");
    scene.publish(stranger, "a", 1000);
    scene.now = 1 << 30;
    scene.handle(Event::Tick);
    assert_eq!(scene.lone.count(Counter::WorkInFlight), 0, "all rest");
    scene.close(stranger);
    scene.backlog();
    assert_eq!(scene.jobs_that_wait(), JOBS - 1);
}

#[test]
fn nothing_is_dropped_for_a_message_that_can_never_have_room() {
    let mut scene = Scene::new();
    scene.backlog();
    scene.connect(&format!("SUB a g;ack 1\r\nPUB a {WORK_BYTES_MAX}\r\n{}\r\n", " ".repeat(WORK_BYTES_MAX)));
    assert_eq!((scene.lone.count(Counter::DropsWorkFull), scene.jobs_that_wait()), (1, JOBS - 1));
}

#[test]
fn a_shard_that_is_full_of_what_was_left_takes_over_the_jobs_of_its_members() {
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
    assert!((40..60).contains(&world.count(Counter::WorkMessages)), "each takes a kilobyte");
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

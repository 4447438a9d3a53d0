//! The stream of tasks keeps its subjects in index pages, and behaves like any other stream.

use crate::at_rest::files_with;
use crate::world::{SECOND, World};
use ringbolt_streams::sim::Dice;
use ringbolt_streams::{BLOCK_BYTES, FileKind, Keys, Mode, Sizes};
use ringbolt_testkit::seeds;
use serde_json::{Value, json};

pub fn config() -> Value {
    json!({
        "name": "TASKS", "subjects": ["$TASK.state.>"], "max_msgs_per_subject": 1, "discard": "new",
        "discard_new_per_subject": true, "allow_direct": true, "allow_atomic": true,
        "allow_rollup_hdrs": true,
    })
}

/// A configuration with which the stream does not count as one of tasks.
fn config_with_limit(limit: i64) -> Value {
    let mut config = config();
    config["max_msgs_per_subject"] = limit.into();
    config["discard"] = "old".into();
    config["discard_new_per_subject"] = false.into();
    config
}

/// `TASKS`, and an ordinary stream `PLAIN` on another server that gets the same requests.
struct Pair {
    worlds: [World; 2],
    dice: Dice,
    ids: usize,
    published: usize,
}

impl Pair {
    fn new(seed: u64) -> Pair {
        let mut dice = Dice(seed);
        let mut worlds = [World::new(seed), World::new(seed)];
        worlds[0].settings.sizes.chunk_bytes = dice.pick(&[4, 16, 512]);
        worlds[0].turn_steps = dice.pick(&[1, 40, 10_000]);
        worlds[0].keys = (seed % 8 == 7).then(|| Keys { current: "a key".into(), ..Keys::default() });
        worlds.iter_mut().for_each(|world| world.start(1));
        Pair { worlds, ids: dice.pick(&[3, 40, 400]), dice, published: 0 }
    }

    #[track_caller]
    fn ask(&mut self, subject: &str, lines: &str, payload: &str) {
        let [paged, plain] = [(0, "TASKS"), (1, "PLAIN")].map(|(number, name)| {
            let [subject, payload] = [subject, payload].map(|text| text.replace("TASKS", name));
            let mut answers = self.worlds[number].ask(&subject, lines, &payload);
            for answer in &mut answers {
                let mut body = answer.json();
                body.sort_all_objects();
                answer.payload = body.to_string();
            }
            format!("{answers:?}").replace(name, "TASKS")
        });
        assert_eq!(paged, plain, "{subject} {lines} {payload}");
    }

    #[track_caller]
    fn call(&mut self, words: &str, body: Value) {
        self.ask(&format!("$JS.API.{words}"), "", &body.to_string());
    }

    /// The server does not act on these kinds of records.
    fn subject(&mut self) -> String {
        let kind = self.dice.pick(&[".claimed", ".working.1", ".working.3", ".working.4", ""]);
        format!("$TASK.state.{}{kind}", self.dice.below(self.ids))
    }

    fn filter(&mut self) -> String {
        match self.dice.below(6) {
            0 => ">".to_owned(),
            1 => "$TASK.state.*.claimed".to_owned(),
            2 => format!("$TASK.state.{}.>", self.dice.below(self.ids)),
            3 => format!("$TASK.state.{}.working.*", self.dice.below(self.ids)),
            _ => self.subject(),
        }
    }

    fn publish(&mut self) {
        self.published += 1;
        let expected = "Nats-Expected-Last-Subject-Sequence";
        let batch = "Nats-Batch-Id: b\r\nNats-Batch-Sequence";
        let lines = match self.dice.below(16) {
            0 => format!("{expected}: 0"),
            1 => format!("{expected}: 0\r\n{expected}-Subject: {}", self.filter()),
            2 => "Nats-Rollup: sub".to_owned(),
            3 => {
                let first = self.subject();
                self.ask(&first, &format!("{batch}: 1"), "0");
                format!("{batch}: 2\r\nNats-Batch-Commit: 1")
            }
            _ => String::new(),
        };
        let subject = self.subject();
        self.ask(&subject, &lines, &self.published.to_string());
    }

    fn query(&mut self) {
        let [filter, other] = [self.filter(), self.filter()];
        let from = 1 + self.dice.below(self.published / 2 + 1);
        self.call("STREAM.MSG.GET.TASKS", json!({ "last_by_subj": filter }));
        self.call("DIRECT.GET.TASKS", json!({ "next_by_subj": other, "seq": from, "batch": 3 }));
        self.call("DIRECT.GET.TASKS", json!({ "multi_last": [filter, other], "up_to_seq": from }));
        self.call("STREAM.INFO.TASKS", json!({ "subjects_filter": filter }));
        if self.dice.one_in(2) {
            let policy = self.dice.pick(&["all", "last", "last_per_subject"]);
            let config = json!({
                "durable_name": "C", "filter_subject": filter, "deliver_policy": policy, "ack_policy": "none",
            });
            self.call("CONSUMER.DELETE.TASKS.C", json!({}));
            self.call("CONSUMER.CREATE.TASKS.C", json!({ "stream_name": "TASKS", "config": config }));
        }
        self.call("CONSUMER.MSG.NEXT.TASKS.C", json!({ "batch": 5, "no_wait": true }));
        self.worlds.iter_mut().for_each(|world| world.pass(2 * SECOND));
    }

    fn configure(&mut self, verb: &str) {
        let limit = self.dice.pick(&[1, 2, -1]);
        let mut config = if self.dice.one_in(2) { config() } else { config_with_limit(limit) };
        config["max_age"] = self.dice.pick(&[0, 200 * SECOND]).into();
        config["compression"] = self.dice.pick(&["none", "s2"]).into();
        self.call(&format!("STREAM.{verb}.TASKS"), config);
    }

    fn act(&mut self) {
        match self.dice.below(16) {
            0 => self.worlds.iter_mut().for_each(World::crash),
            1 => self.worlds.iter_mut().for_each(World::checkpoint),
            // The next request meets a checkpoint under way.
            2 => {
                self.worlds.iter_mut().for_each(|world| world.jump(31 * SECOND));
                self.worlds[0].steps(self.dice.below(20));
                self.call("STREAM.MSG.GET.TASKS", json!({ "last_by_subj": "$TASK.state.absent" }));
            }
            3 | 4 => self.configure("UPDATE"),
            5 => {
                let purge = json!({ "filter": self.filter(), "keep": self.dice.pick(&[0, 1, 30]) });
                self.call("STREAM.PURGE.TASKS", purge);
            }
            6 => {
                let sequence = 1 + self.dice.below(self.published + 1);
                self.call("STREAM.MSG.DELETE.TASKS", json!({ "seq": sequence }));
            }
            7..11 => self.query(),
            _ => (0..self.dice.below(50)).for_each(|_| self.publish()),
        }
        self.worlds.iter_mut().for_each(World::settle);
        self.worlds[0].check();
    }
}

#[test]
fn every_answer_equals_that_of_an_ordinary_stream() {
    for seed in seeds::range(16) {
        println!("RINGBOLT_SEED={seed}");
        let mut pair = Pair::new(seed);
        pair.configure("CREATE");
        (0..100).for_each(|_| pair.act());
        assert_eq!(pair.worlds[0].contents("TASKS"), pair.worlds[1].contents("PLAIN"));
    }
}

fn record(id: usize, kind: &str) -> String {
    format!("$TASK.state.{id:022}.{kind}")
}

/// Each kind of record lands in another chunk than the task's others, as for tasks that take long.
fn store_tasks(world: &mut World, count: usize) {
    for kind in ["final", "working.1", "submitted"] {
        for id in 0..count {
            world.send_from("", &record(id, kind), "", b"result");
            if id % 1000 == 999 {
                world.settle();
            }
        }
    }
    world.settle();
}

fn large_world() -> World {
    let mut world = World::new(0);
    world.settings.sizes = Sizes { cache_bytes_max: 64 << 10, ..Sizes::default() };
    world.settings.memory_bytes_max = 16 << 20;
    world.start(1);
    world
}

fn has_record(world: &mut World, id: usize) -> bool {
    world.api("STREAM.MSG.GET.TASKS", json!({ "last_by_subj": record(id, "final") }))["error"].is_null()
}

/// The memory of a server that has just started, whose cache is empty.
fn memory_after_restart(world: &mut World) -> usize {
    world.stop();
    world.start(1);
    world.shards[0].memory_bytes()
}

#[test]
fn finished_tasks_take_at_most_32_bytes_and_stop_nothing() {
    let count = 76_000;
    let mut world = large_world();
    world.must("STREAM.CREATE.TASKS", config());
    store_tasks(&mut world, count);
    assert_eq!(world.state("TASKS")["num_subjects"], 3 * count);
    world.create("S", json!({}));
    assert_eq!(world.publish("S.new", "", ""), 1);
    let bytes = memory_after_restart(&mut world);
    println!("{} bytes per task", bytes / count);
    assert!(bytes <= 32 * count);

    world.checkpoint();
    let reads = world.gauge(|gauges| gauges.cold_reads);
    assert!((count..count + 1000).all(|id| !has_record(&mut world, id)));
    assert_eq!(world.gauge(|gauges| gauges.cold_reads), reads, "absent ids need no disk");
    world.must("STREAM.MSG.GET.TASKS", json!({ "last_by_subj": record(7, "working.*") }));
    assert!(world.gauge(|gauges| gauges.cold_reads) <= reads + 3);
    assert!((0..count).step_by(997).all(|id| has_record(&mut world, id)));
}

#[test]
fn stored_subjects_leave_a_memory_that_they_fill() {
    let mut world = large_world();
    world.must("STREAM.CREATE.TASKS", config_with_limit(1));
    store_tasks(&mut world, 30_000);
    world.settings.memory_bytes_max = 13 << 20;
    assert!(memory_after_restart(&mut world) > 8 << 20);
    world.checkpoint();
    world.must("STREAM.UPDATE.TASKS", config());
    world.pass(5 * SECOND);
    assert!(memory_after_restart(&mut world) < 32 * 30_000);
    world.check();
}

#[test]
fn crashes_and_checkpoints_during_the_conversion_lose_nothing() {
    for seed in seeds::range(20) {
        println!("RINGBOLT_SEED={seed}");
        let mut world = World::new(seed);
        world.settings.sizes.chunk_bytes = 16;
        world.turn_steps = world.dice.pick(&[1, 100]);
        world.start(1);
        world.must("STREAM.CREATE.TASKS", config_with_limit(1));
        store_tasks(&mut world, 400);
        world.checkpoint();
        let before = world.contents("TASKS");
        for _ in 0..30 {
            world.call("STREAM.UPDATE.TASKS", config());
            world.jump(31 * SECOND);
            let steps = world.dice.below(60);
            world.steps(steps);
            if world.dice.one_in(4) {
                world.crash();
                world.check();
            }
        }
        assert_eq!(world.contents("TASKS"), before);
    }
}

#[test]
fn a_restore_needs_no_memory_for_subjects() {
    let mut old = large_world();
    old.must("STREAM.CREATE.TASKS", config());
    store_tasks(&mut old, 20_000);
    let file = crate::backup::save(&mut old);
    let mut world = large_world();
    world.settings.memory_bytes_max = 6 << 20;
    memory_after_restart(&mut world);
    crate::backup::restore(&mut world, &file).expect("the restore succeeds");
    assert_eq!(world.state("TASKS"), old.state("TASKS"));
    assert!(has_record(&mut world, 0) && memory_after_restart(&mut world) < 1 << 20);
    world.check();
}

fn small_store() -> World {
    let mut world = World::new(0);
    world.start(1);
    world.must("STREAM.CREATE.TASKS", config());
    store_tasks(&mut world, 2000);
    world.checkpoint();
    world
}

#[test]
fn the_subject_of_an_erased_record_leaves_every_file() {
    let mut world = small_store();
    let subject = record(7, "working.1");
    assert!(files_with(&world.disk, &subject).iter().any(|file| file.kind == FileKind::Index));
    world.must("STREAM.MSG.DELETE.TASKS", json!({ "seq": 2008 }));
    world.pass(100 * SECOND);
    assert_eq!(files_with(&world.disk, &subject), []);
    world.crash();
    world.check();
}

#[test]
fn a_repair_keeps_the_records_of_all_readable_pages() {
    let mut world = small_store();
    world.stop();
    let subject = record(7, "submitted");
    for file in files_with(&world.disk, &subject).into_iter().filter(|file| file.kind != FileKind::Wal) {
        world.disk.spoil(file, |bytes| {
            let at = bytes.windows(subject.len()).position(|window| window == subject.as_bytes());
            bytes[at.expect("the file has the subject")] ^= 1;
        });
    }
    world.recover(0, Mode::Repair).expect("the repair succeeds");
    world.crash();
    let state = world.state("TASKS");
    assert!(state["lost"].is_object() && state["messages"].as_u64() > Some(5000), "{state}");
    assert_eq!(state["num_subjects"], state["messages"]);
    assert_eq!(world.publish(&subject, "", ""), 6001);
    assert_eq!(world.publish(&record(7, "final"), "", ""), 10077);
    world.check();
}

/// Starts after a power loss, and returns the bytes that this reads from index files.
fn index_bytes_of_start(world: &mut World) -> usize {
    world.disk.read_bytes.clear();
    world.crash();
    world.disk.read_bytes[&FileKind::Index]
}

#[test]
fn a_start_reads_no_pages_and_replaces_unusable_fingerprints() {
    type Damage = fn(&mut Vec<u8>, usize);
    let damages: [Damage; 5] = [
        // As version 0.4.0 writes the file.
        |bytes, table| {
            bytes.truncate(table);
            bytes.resize(table.next_multiple_of(BLOCK_BYTES), 0);
        },
        // As a scrub leaves it.
        |bytes, table| bytes[table..].fill(0),
        |bytes, table| bytes[table + 40] ^= 1,
        |bytes, _| *bytes.last_mut().expect("a table") = 0xff,
        // An interrupted replacement.
        |bytes, _| bytes.extend([7; BLOCK_BYTES]),
    ];
    for (number, damage) in damages.into_iter().enumerate() {
        let mut world = World::new(0);
        world.keys = (number % 2 == 1).then(|| Keys { current: "a key".into(), ..Keys::default() });
        world.settings.sizes = Sizes::default();
        world.start(1);
        world.must("STREAM.CREATE.TASKS", config());
        store_tasks(&mut world, 4000);
        world.must("STREAM.MSG.DELETE.TASKS", json!({ "seq": 8, "no_erase": true }));
        world.checkpoint();
        let quick = index_bytes_of_start(&mut world);
        assert!(quick < 10 * 3 * 4000, "{quick} bytes");

        for file in world.disk.of(FileKind::Index) {
            world.disk.spoil(file, |bytes| {
                let table = u64::from_le_bytes(*bytes.last_chunk().expect("an offset"));
                damage(bytes, table as usize);
            });
        }
        // The table must not take the space that is kept for unfinished tasks.
        world.disk.capacity = Some(world.disk.used() + (64 << 20));
        index_bytes_of_start(&mut world);
        world.disk.capacity = None;
        for is_slow in [true, false] {
            assert_eq!(index_bytes_of_start(&mut world) > 2 * quick, is_slow, "damage {number}");
            world.check();
            assert!(!has_record(&mut world, 7) && has_record(&mut world, 8));
            assert_eq!(world.publish(&record(3999, "final"), "", ""), 10077);
        }
    }
}

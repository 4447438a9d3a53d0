//! Random commands, faults and crashes. After each start a stream is what its model is after all that was
//! answered and some beginning of the rest. `W` has no model, and uses everything else: it must come back the
//! same from a crash at rest.

use crate::client::{consumer_config, stream_config};
use crate::jobs::Jobs;
use crate::model::{Command, Kind, Model};
use crate::world::{MILLISECOND, SECOND, World};
use ringbolt_streams::sim::Fault;
use ringbolt_streams::{Cipher, FileKind, Keys, Mode, SyncPolicy};
use ringbolt_testkit::seeds;
use serde_json::{Value, json};
use std::collections::{BTreeSet, VecDeque};
use std::panic::catch_unwind;

const NAMES: [&str; 3] = ["A", "B", "D"];

#[derive(Default)]
struct Watched {
    model: Model,
    /// What it has been since it was last known to be synced.
    earlier: Vec<Model>,
    /// With their inboxes.
    unanswered: VecDeque<(String, Command)>,
    /// Reply subjects of deliveries; what was acknowledged; and what of that was confirmed.
    held: Vec<(u64, String)>,
    acknowledged: BTreeSet<u64>,
    confirmed: BTreeSet<u64>,
}

struct Run {
    world: World,
    streams: [Watched; 3],
    is_lazy: bool,
    /// Streams are compressed, and starts turn encryption on or change the cipher.
    is_encoded: bool,
    /// Memory is so small that clients are paused.
    is_tight: bool,
    jobs: Option<Jobs>,
    tally: Tally,
}

/// What the runs have exercised.
#[derive(Debug, Default)]
struct Tally {
    answers: u64,
    starts: u64,
    checkpoints: u64,
    harmful_flips: u64,
    paused_inputs: u64,
    failed_jobs: u64,
}

impl Run {
    fn command(&mut self, place: usize) {
        let (name, stream, world) = (NAMES[place], &mut self.streams[place], &mut self.world);
        // Only messages keep their order among each other.
        if stream.unanswered.iter().any(|(_, command)| !matches!(command, Command::Publish { .. })) {
            return;
        }
        let (subject, dice) = (format!("{name}.{}", world.dice.below(5)), &mut world.dice);
        let (inbox, command) = match if stream.unanswered.is_empty() { dice.below(60) } else { 60 } {
            _ if stream.model.kind.is_none() => {
                let kind = dice.pick(&[Kind::Plain, Kind::Ring, Kind::Bucket, Kind::Queue]);
                let mut config = kind.config();
                config["compression"] = if self.is_encoded && place > 0 { "s2" } else { "none" }.into();
                (
                    world.call(&format!("STREAM.CREATE.{name}"), stream_config(name, config)),
                    Command::Create(kind),
                )
            }
            0 => (world.call(&format!("STREAM.DELETE.{name}"), json!({})), Command::Delete),
            1..4 => {
                let (filter, keep) = (if dice.one_in(4) { String::new() } else { subject }, dice.below(3));
                (
                    world.call(&format!("STREAM.PURGE.{name}"), json!({ "filter": filter, "keep": keep })),
                    Command::Purge(filter, keep),
                )
            }
            4..10 => {
                let sequence = 1 + dice.below(stream.model.last as usize + 1) as u64;
                (
                    world.call(&format!("STREAM.MSG.DELETE.{name}"), json!({ "seq": sequence })),
                    Command::Remove(sequence),
                )
            }
            10..30 if !stream.held.is_empty() => {
                let (sequence, reply) = stream.held.swap_remove(dice.below(stream.held.len()));
                stream.acknowledged.insert(sequence);
                (world.send(&reply, "", ""), Command::Acknowledge(sequence))
            }
            10..20 => {
                world.call(
                    &format!("CONSUMER.CREATE.{name}.C"),
                    consumer_config(name, json!({ "ack_wait": SECOND })),
                );
                return world.send_from(name, &format!("$JS.API.CONSUMER.MSG.NEXT.{name}.C"), "", b"3");
            }
            _ => {
                let is_large = dice.one_in(if self.is_tight { 2 } else { 20 });
                let bytes = if is_large { dice.below(20_000) } else { dice.below(100) };
                let (payload, id) = (format!("{:bytes$}", dice.0), dice.one_in(4).then(|| dice.below(12)));
                let expected = dice.one_in(4).then(|| stream.model.of(&subject).pop().unwrap_or(0));
                let lines = [
                    id.map(|id| format!("Nats-Msg-Id: {id}")),
                    expected.map(|last| format!("Nats-Expected-Last-Subject-Sequence: {last}")),
                ];
                let lines = lines.into_iter().flatten().collect::<Vec<String>>().join("\r\n");
                (world.send(&subject, &lines, &payload), Command::Publish { subject, payload, id, expected })
            }
        };
        stream.unanswered.push_back((inbox, command));
    }

    fn wild(&mut self) {
        let world = &mut self.world;
        let (subject, dice) = (format!("W.{}", world.dice.below(4)), &mut world.dice);
        let name = dice.pick(&["C", "E"]);
        match dice.below(24) {
            0..2 => {
                let config = json!({
                    "retention": dice.pick(&["limits", "interest"]), "max_age": dice.pick(&[0, 20 * SECOND]),
                    "max_msgs": dice.pick(&[-1, 6]), "max_msgs_per_subject": dice.pick(&[-1, 1, 3]),
                    "discard": dice.pick(&["old", "new"]), "subject_delete_marker_ttl": 2 * SECOND,
                });
                for verb in ["CREATE", "UPDATE"] {
                    world.call(&format!("STREAM.{verb}.W"), stream_config("W", config.clone()));
                }
            }
            2..5 => {
                let config = json!({
                    "durable_name": name, "filter_subject": dice.pick(&["W.*", &subject]),
                    "deliver_policy": dice.pick(&["all", "last_per_subject"]), "mem_storage": name == "E",
                    "ack_policy": dice.pick(&["none", "all", "explicit"]), "max_deliver": 2,
                });
                world.call(&format!("CONSUMER.CREATE.W.{name}"), consumer_config("W", config));
            }
            5 => drop(world.call(&format!("CONSUMER.DELETE.W.{name}"), json!({}))),
            6..9 => world.send_from("W", &format!("$JS.API.CONSUMER.MSG.NEXT.W.{name}"), "", b"3"),
            9..12 => {
                for sent in world.take("W").iter().filter(|sent| !sent.reply.is_empty()) {
                    let words =
                        world.dice.pick(&["", "-NAK", "+TERM", "+WPI", r#"-NAK {"delay":5000000000}"#]);
                    world.send_from("", &sent.reply, "", words.as_bytes());
                }
            }
            12 if dice.one_in(3) => {
                let purge = dice.pick(&[json!({}), json!({ "keep": 2 }), json!({ "filter": subject })]);
                world.call("STREAM.PURGE.W", purge);
            }
            _ => {
                let lines = dice.pick(&[
                    "",
                    "",
                    "Nats-TTL: 1",
                    "Nats-TTL: never",
                    "Nats-Rollup: sub",
                    "Nats-Msg-Id: 1",
                ]);
                world.send(&subject, lines, "wild");
            }
        }
    }

    /// Holds what has come against the models.
    fn listen(&mut self) {
        for (name, stream) in NAMES.iter().zip(&mut self.streams) {
            for sent in self.world.take(name).into_iter().filter(|sent| !sent.reply.is_empty()) {
                assert!(
                    !stream.confirmed.contains(&sent.sequence()),
                    "a confirmed acknowledgement is forgotten"
                );
                stream.held.push((sent.sequence(), sent.reply));
            }
            for (inbox, command) in std::mem::take(&mut stream.unanswered) {
                let Some(sent) = self.world.take(&inbox).pop() else {
                    stream.unanswered.push_back((inbox, command));
                    continue;
                };
                let lacks_memory = self.world.settings.memory_bytes_max < 1 << 20
                    && sent.payload.contains("insufficient resources");
                if lacks_memory || sent.payload.contains("no space") || sent.payload.contains("read-only") {
                    continue;
                }
                assert!(stream.unanswered.is_empty(), "it is answered after one that was not: {sent:?}");
                stream.earlier.extend(self.is_lazy.then(|| stream.model.clone()));
                assert_eq!(
                    stream.model.apply(&command),
                    sent.json()["seq"].as_u64().unwrap_or(0),
                    "{sent:?}"
                );
                self.tally.answers += 1;
                match command {
                    Command::Publish { .. } => {}
                    Command::Acknowledge(sequence) => drop(stream.confirmed.insert(sequence)),
                    Command::Delete => *stream = Watched::default(),
                    _ => stream.earlier.clear(),
                }
            }
        }
    }

    /// After some starts that are cut off, and end so.
    fn start(&mut self, end: fn(&mut World)) {
        self.listen();
        let world = &mut self.world;
        world.disk.capacity = None;
        if self.is_encoded && world.dice.one_in(3) {
            let cipher = world.dice.pick(&[Cipher::Aes, Cipher::ChaCha]);
            world.keys = Some(Keys { current: b"key".into(), previous: None, cipher });
        }
        while world.dice.one_in(3) {
            let shards = 1 + world.dice.below(3) as u16;
            world.disk.fuse = Some(world.dice.below(12));
            let error = world.recover(shards, Mode::Serve).err();
            assert!(error.is_none() || world.disk.fuse == Some(0), "{error:?}");
            if world.dice.one_in(2) {
                end(world);
            }
        }
        world.disk.fuse = None;
        world.turn_steps = world.dice.pick(&[1, 40, 10_000]);
        world.settings.sizes.chunk_bytes = world.dice.pick(&[16, 128, 512, 8192]);
        let shards = 1 + world.dice.below(3) as u16;
        world.start(shards);
        self.tally.starts += 1;
    }

    fn compare(&mut self) {
        assert_eq!(
            self.world.gauge(|gauges| gauges.volumes_failed + gauges.lost),
            0,
            "{:?}",
            self.world.findings
        );
        for (name, stream) in NAMES.iter().zip(&mut self.streams) {
            let (state, contents) = (self.world.state(name), self.world.contents(name));
            let mut possible = std::mem::take(&mut stream.earlier);
            possible.push(stream.model.clone());
            for (_, command) in stream.unanswered.drain(..) {
                stream.model.apply(&command);
                possible.push(stream.model.clone());
            }
            let is_it = |model: &Model| {
                model.kind.map(|_| model.last) == state["last_seq"].as_u64() && model.contents == contents
            };
            stream.model = possible.into_iter().find(is_it).unwrap_or_else(|| {
                panic!("{name} is {state}, {:?}; not {:?}", contents.keys(), stream.model.of(""))
            });
            stream.held.clear();
            if stream.model.kind.is_none() {
                stream.acknowledged.clear();
            }
            if self.is_lazy || stream.model.kind.is_none() {
                stream.confirmed.clear();
            }
        }
        self.world.check();
    }

    /// Ends the bad weather, and waits until all is synced. Returns whether no volume has failed.
    fn rest(&mut self) -> bool {
        (self.world.disk.capacity, self.world.disk.fault) = (None, None);
        self.world.pass(3 * SECOND);
        self.listen();
        let is_well = self.world.gauge(|gauges| gauges.volumes_failed) == 0;
        assert!(!is_well || self.world.gauge(|gauges| gauges.volumes_full) == 0, "a full disk heals");
        assert!(
            !is_well || self.streams.iter().all(|stream| stream.unanswered.is_empty()),
            "everything is answered"
        );
        is_well
    }

    fn picture(&mut self) -> Value {
        let (mut state, consumer) = (self.world.state("W"), self.world.consumer("W"));
        // One that is in memory only does not come back.
        state["consumer_count"] = Value::Null;
        let progress =
            [&consumer["delivered"]["consumer_seq"], &consumer["config"], &consumer["num_pending"]];
        json!([state, self.world.contents("W"), progress])
    }

    /// A crash at rest changes nothing, whatever the clock and the settings are then.
    fn crash_at_rest(&mut self) {
        let is_well = self.rest();
        self.world.pass(60 * MILLISECOND);
        let (flushes, before) = (self.world.gauge(|gauges| gauges.flushes), self.picture());
        self.world.pass(60 * MILLISECOND);
        let is_at_rest =
            is_well && flushes == self.world.gauge(|gauges| gauges.flushes) && before == self.picture();
        self.world.kill();
        self.world.clock.unix -= self.world.dice.pick(&[SECOND, 3600 * SECOND]);
        self.start(World::kill);
        assert!(!is_at_rest || before == self.picture(), "{before}\n{}", self.picture());
        self.compare();
    }

    fn act(&mut self) {
        let world = &mut self.world;
        match world.dice.below(200) {
            0..4 => {
                self.tally.checkpoints += world.gauge(|gauges| gauges.checkpoints);
                if world.dice.one_in(2) {
                    world.bus.flying.clear();
                }
                world.dice.pick::<fn(&mut World)>(&[World::kill, World::lose_power, World::lose_power])(
                    world,
                );
                self.start(World::lose_power);
                self.compare();
            }
            4 if world.dice.one_in(2) => {
                world.stop();
                self.start(World::lose_power);
                self.compare();
            }
            4 => self.crash_at_rest(),
            5 => {
                world.disk.fault = Some((
                    world.dice.below(12),
                    world.dice.pick(&[Fault::Write, Fault::Short, Fault::Sync, Fault::Full, Fault::Busy]),
                ));
            }
            6 | 7 => {
                world.disk.capacity =
                    world.dice.one_in(3).then(|| world.disk.used() + world.dice.below(20_000));
            }
            8..18 => {
                let nanos = world.dice.pick(&[MILLISECOND, 60 * MILLISECOND, SECOND, 31 * SECOND]);
                world.jump(nanos);
            }
            18..60 => self.wild(),
            60..90 if self.jobs.is_some() => self.jobs.as_mut().expect("there are jobs").act(world),
            choice => (0..=choice % 4).for_each(|_| self.command(choice % 3)),
        }
        let steps = self.world.dice.below(16);
        self.world.steps(steps);
        self.listen();
    }

    fn nothing_is_skipped(&mut self) {
        self.rest();
        for (name, stream) in
            NAMES.iter().zip(&self.streams).filter(|(_, stream)| stream.model.kind.is_some())
        {
            self.world.consume(name, json!({ "ack_wait": SECOND }));
            let delivered: BTreeSet<u64> = self.world.pulled(name).into_iter().collect();
            assert!(delivered.is_disjoint(&stream.confirmed), "a confirmed acknowledgement is forgotten");
            assert!(
                stream
                    .model
                    .contents
                    .keys()
                    .all(|sequence| delivered.contains(sequence) || stream.acknowledged.contains(sequence)),
                "one is skipped"
            );
        }
    }

    /// A flipped bit costs one message or encoded block, which is reported; in the log it stops its volume.
    fn flip(&mut self) {
        for place in 0..9 {
            self.command(place % 3);
        }
        self.rest();
        let world = &mut self.world;
        world.kill();
        let name = world.dice.pick(&world.disk.files.keys().copied().collect::<Vec<_>>());
        let seen = &world.disk.files[&name].seen;
        let from = world.dice.below(seen.len());
        world
            .disk
            .flip((name, (from..seen.len()).chain(0..from).find(|&offset| seen[offset] != 0).unwrap_or(0)));
        world.start(2);
        if world.gauge(|gauges| gauges.volumes_failed) > 0 {
            assert!(name.kind == FileKind::Wal && !world.findings.is_empty(), "{name}: {:?}", world.findings);
            world.kill();
            world.recover(0, Mode::Repair).expect("it can be repaired");
            world.start(1);
            world.pass(SECOND);
            self.tally.harmful_flips += 1;
            return assert_eq!(world.gauge(|gauges| gauges.volumes_failed), 0);
        }
        for (name, stream) in NAMES.iter().zip(&mut self.streams) {
            let contents = world.contents(name);
            let lost = world.state(name)["lost"]["msgs"].as_array().cloned().unwrap_or_default();
            assert!(lost.len() <= 1 || self.is_encoded, "{lost:?}");
            for lost in lost.iter().filter_map(Value::as_u64) {
                stream.model.contents.remove(&lost);
                self.tally.harmful_flips += 1;
            }
            assert!(
                contents == stream.model.contents,
                "{name} has {:?}, not {:?}",
                contents.keys(),
                stream.model.of("")
            );
        }
    }
}

fn run(seed: u64, lies: &[Option<FileKind>], tally: Tally) -> Tally {
    let mut world = World::new(seed);
    world.settings.sync =
        world.dice.pick(&[SyncPolicy::Always, SyncPolicy::Always, SyncPolicy::Every(SECOND), SyncPolicy::Os]);
    world.disk.lies.extend(lies);
    let is_encoded = lies.is_empty() && seed % 4 == 3;
    let is_tight = seed % 3 == 1;
    if is_tight {
        world.settings.memory_bytes_max = 256 << 10;
    }
    world.entries = (lies.is_empty() && !is_encoded).then(Default::default);
    let mut run = Run {
        is_lazy: world.settings.sync != SyncPolicy::Always,
        is_encoded,
        world,
        streams: Default::default(),
        is_tight,
        jobs: None,
        tally,
    };
    run.start(World::lose_power);
    run.jobs = (seed % 5 < 2).then(|| Jobs::create(&mut run.world));
    (0..300).for_each(|_| run.act());
    run.world.settings.sync = SyncPolicy::Always;
    run.crash_at_rest();
    run.nothing_is_skipped();
    if let Some(jobs) = &mut run.jobs {
        run.tally.failed_jobs += jobs.verify(&mut run.world, run.is_lazy);
    }
    run.tally.paused_inputs += run.world.paused.count;
    crate::log_replay::assert_logs_reproduce_streams(&mut run.world);
    run.flip();
    run.tally
}

#[test]
fn what_is_answered_stays_whatever_the_disk_and_the_power_do() {
    let mut tally = Tally::default();
    for seed in seeds::range(50) {
        tally =
            catch_unwind(move || run(seed, &[], tally)).unwrap_or_else(|_| panic!("RINGBOLT_SEED={seed}"));
    }
    println!("{tally:?}");
    assert!(tally.starts < 200 || tally.paused_inputs > 0 && tally.failed_jobs > 0);
}

#[test]
fn a_sync_that_is_left_out_is_found() {
    let [wal, root, segment, state, copy] =
        [FileKind::Wal, FileKind::Root, FileKind::Segment, FileKind::State, FileKind::StateCopy].map(Some);
    for lies in [&[wal][..], &[root], &[segment], &[state, copy], &[None]] {
        assert!((0..100).any(|seed| catch_unwind(|| run(seed, lies, Tally::default())).is_err()), "{lies:?}");
    }
}

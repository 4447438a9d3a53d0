//! Online backup and restore, with the client code of the command line.

use crate::client::stream_config;
use crate::world::{MILLISECOND, SECOND, World};
use ringbolt_streams::backup::{
    self, FileKey, Observer, Reader, RestoreOptions, Section, Selection, Server, Writer,
};
use ringbolt_streams::sim::{self, HardState, Record};
use ringbolt_streams::{AccountLimits, FileKind, StreamId};
use ringbolt_testkit::seeds;
use serde_json::json;
use std::time::Duration;

/// Runs before each step with the subject of the request under way. Returning false cuts the connection.
type Meanwhile<'a> = &'a mut dyn FnMut(&mut World, &str) -> bool;

struct Client<'a>(&'a mut World, Meanwhile<'a>);

impl Server for Client<'_> {
    fn request(&mut self, _: &str, subject: &str, payload: &[u8]) -> Result<Vec<u8>, String> {
        let Client(world, meanwhile) = self;
        for step in 0..1_000_000 {
            if !meanwhile(world, subject) {
                return Err("disconnected".to_owned());
            } else if step == 0 {
                world.bus.answer = None;
                world.send_from("administrator", subject, "", payload);
            } else if let Some(answer) = world.bus.answer.take() {
                return Ok(answer);
            } else {
                assert!(world.step(), "{subject} is answered without a timer");
            }
        }
        panic!("{subject} is never answered")
    }

    fn back_off(&mut self) {
        self.0.pass(10 * MILLISECOND);
    }

    fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.0.clock.now)
    }
}

struct Quiet;

impl Observer for Quiet {
    fn progress(&mut self, _: &str, _: u64, _: u64) {}

    fn skipped(&mut self, _: &str, _: &str) {}
}

fn save_while(world: &mut World, meanwhile: Meanwhile<'_>) -> Result<Vec<u8>, String> {
    let (mut client, mut file) = (Client(world, meanwhile), Vec::new());
    let streams = backup::list(&mut client, &Selection::default())?;
    backup::save(&mut client, &streams, Writer::new(&mut file, None)?, &mut Quiet).map(|_| file)
}

pub fn save(world: &mut World) -> Vec<u8> {
    save_while(world, &mut |_, _| true).expect("the backup succeeds")
}

fn reader(file: &[u8]) -> Result<Reader<'_>, String> {
    let read_at = |into: &mut [u8], offset| {
        into.copy_from_slice(&file[offset as usize..][..into.len()]);
        Ok(())
    };
    Reader::new(file.len() as u64, Box::new(read_at))
}

fn restore_while(world: &mut World, file: &[u8], meanwhile: Meanwhile<'_>) -> Result<Vec<Section>, String> {
    let mut reader = reader(file)?;
    let all = backup::verify(&mut reader, drop)?;
    backup::restore(
        &mut Client(world, meanwhile),
        (&mut reader, &all),
        &Selection::default(),
        &RestoreOptions::default(),
        &mut Quiet,
    )
}

pub fn restore(world: &mut World, file: &[u8]) -> Result<Vec<Section>, String> {
    restore_while(world, file, &mut |_, _| true)
}

fn empty(seed: u64) -> World {
    let mut world = World::new(seed);
    world.turn_steps = world.dice.pick(&[30, 300, 10_000]);
    world.start(1 + seed as u16 % 2);
    world
}

fn restored(file: &[u8], seed: u64) -> World {
    let mut world = empty(seed);
    restore(&mut world, file).expect("the restore succeeds");
    world
}

/// The logical state, without the log's index.
fn state_of(world: &World, id: StreamId) -> Vec<String> {
    let mut lines = world.describe(id);
    let (before, after) = lines[0].split_once("index: ").expect("counters");
    lines[0] = format!("{before}{}", after.trim_start_matches(char::is_numeric));
    lines
}

fn states(world: &World, names: &[&str]) -> Vec<Vec<String>> {
    names.iter().map(|name| state_of(world, world.shards[0].find("A", name).expect(name))).collect()
}

/// `S` has gaps, ids, TTLs and deliveries in every state. `M` mirrors it, and `Z` is sealed.
fn varied(storage: &str, count: u64) -> World {
    let mut world = World::with(json!({ "storage": storage, "allow_msg_ttl": true, "first_seq": 5 }));
    world.create("M", json!({ "mirror": { "name": "S" } }));
    world.create("Z", json!({}));
    world.fill("Z", 1, 1);
    world.must("STREAM.UPDATE.Z", stream_config("Z", json!({ "sealed": true })));
    world.consume("S", json!({ "max_deliver": 1, "max_ack_pending": -1 }));
    for number in 0..count {
        let headers = format!("Nats-Msg-Id: {number}\r\nNats-TTL: {}", ["1h", "never"][number as usize % 2]);
        world.send(&format!("S.{}", number % 3), &headers, "body");
    }
    world.settle();
    for (sent, ack) in world.pull("S", count - 2).iter().zip(["+WPI", "+ACK", "-NAK"]) {
        world.ask(&sent.reply, "", ack);
    }
    [8, count + 4].iter().for_each(|seq| _ = world.must("STREAM.MSG.DELETE.S", json!({ "seq": seq })));
    world
}

#[test]
fn restored_streams_equal_the_originals() {
    for storage in ["file", "memory"] {
        let mut old = varied(storage, 1300);
        let (mut new, names) = (restored(&save(&mut old), 1), ["S", "M", "Z"]);
        assert_eq!(states(&new, &names), states(&old, &names));
        if storage == "file" {
            new.crash();
            assert_eq!(states(&new, &names), states(&old, &names), "replayed from the log");
        }
        new.check();
        for field in ["num_ack_pending", "num_pending", "created"] {
            assert_eq!(new.consumer("S")[field], old.consumer("S")[field], "{field}");
        }
        assert_eq!(new.pulled("S"), old.pulled("S"));
        assert_eq!((new.publish("S.x", "Nats-Msg-Id: 3", ""), new.publish("S.x", "", "")), (8, 1305));
        assert_eq!(new.sequences("M").last(), Some(&1305));
    }
}

fn disturb(world: &mut World) {
    let (key, number) = (format!("S.{}", world.dice.below(150)), world.dice.below(400));
    match world.dice.below(40) {
        0 => drop(world.call("STREAM.PURGE.S", json!({ "seq": number / 2 }))),
        1 | 2 => drop(world.call("STREAM.PURGE.S", json!({ "filter": key }))),
        3 | 4 => drop(world.call("STREAM.MSG.DELETE.S", json!({ "seq": number }))),
        5 => drop(world.call("CONSUMER.MSG.NEXT.S.C", json!({ "batch": 9, "no_wait": true }))),
        6 => world.jump(60 * MILLISECOND),
        _ => drop(world.send(&key, &format!("Nats-Msg-Id: {key}{number}"), vec![b'x'; 10 * number])),
    }
}

#[test]
fn a_backup_under_load_is_the_state_after_some_entry() {
    for seed in seeds::range(8) {
        let mut old = empty(seed);
        old.entries = Some(Default::default());
        old.create("S", json!({ "max_msgs_per_subject": 2, "max_msgs": 220 }));
        old.consume("S", json!({}));
        (0..300).for_each(|_| disturb(&mut old));
        old.settle();
        let (id, rarity) = (old.shards[0].find("A", "S").expect("S"), old.dice.pick(&[1, 4, 16]));
        let began = sim::log_bounds(old.shard_of(id), id).expect("a log").0;
        let file = save_while(&mut old, &mut |world, _| {
            if world.dice.one_in(rarity) {
                disturb(world);
            }
            true
        });
        let new = restored(&file.expect("the backup succeeds"), seed + 1);
        new.check();
        let (wanted, log) = (states(&new, &["S"]).remove(0), old.entries.take().expect("entries"));
        let mut follower = empty(0);
        let mut replayed = (1..).zip(&log[&id]).filter_map(|(index, commands)| {
            let commit = Record::HardState(HardState { term: 1, vote: 1, commit: index });
            for record in [Record::Entry { term: 1, index, commands }, commit] {
                assert!(sim::feed_record(&mut follower.shards[0], id, record));
            }
            follower.settle();
            (index >= began).then(|| state_of(&follower, id))
        });
        assert!(replayed.any(|state| state == wanted), "seed {seed}");
    }
}

#[test]
fn no_message_is_lost_between_an_origin_and_its_copy() {
    for (seed, retention) in seeds::range(8).zip(["interest", "workqueue"].into_iter().cycle()) {
        let mut old = empty(seed);
        old.create("A", json!({ "retention": retention }));
        old.create("M", json!({ "mirror": { "name": "A" } }));
        old.create("N", json!({ "sources": [{ "name": "A" }] }));
        old.fill("N", 300, 1);
        let file = save_while(&mut old, &mut |world, _| {
            if world.dice.one_in(4) {
                world.send("A.x", "", "");
            }
            true
        });
        let mut new = restored(&file.expect("the backup succeeds"), seed);
        let last = new.publish("A.x", "", "");
        assert_eq!(new.sequences("M"), Vec::from_iter(1..=last));
        assert_eq!(new.state("N")["messages"], 300 + last);
        old.pass(11 * SECOND);
        assert_eq!([&old.state("A")["messages"], &new.state("A")["messages"]], [0, 0]);
    }
}

#[test]
fn a_restored_work_queue_releases_what_was_copied_during_the_backup_and_nothing_else() {
    let mut old = empty(0);
    old.create("A", json!({ "retention": "workqueue" }));
    old.fill("A", 5, 1);
    old.create("M", json!({ "mirror": { "name": "A", "opt_start_seq": 6 } }));
    old.fill("A", 5, 1);
    old.pass(SECOND);
    let file = save_while(&mut old, &mut |world, _| {
        if world.bus.answer.is_some() {
            world.fill("A", 5, 1);
        }
        true
    });
    let mut new = restored(&file.expect("the backup succeeds"), 0);
    let last = new.publish("A.x", "", "");
    new.pass(11 * SECOND);
    assert_eq!(new.sequences("M"), Vec::from_iter(6..=last));
    assert_eq!(new.sequences("A"), [1, 2, 3, 4, 5]);
}

#[test]
fn streams_that_source_each_other_continue() {
    let mut old = empty(0);
    for (name, other) in [("A", "B"), ("B", "A")] {
        old.create(name, json!({ "sources": [{ "name": other, "filter_subject": format!("{other}.>") }] }));
    }
    old.pass(SECOND);
    let file = save_while(&mut old, &mut |world, _| {
        if world.bus.answer.is_some() {
            ["A", "B"].iter().for_each(|name| world.fill(name, 5, 1));
        }
        true
    });
    let mut new = restored(&file.expect("the backup succeeds"), 0);
    for (subject, copy) in [("A.new", "B"), ("B.new", "A")] {
        new.publish(subject, "", "");
        new.must(&format!("STREAM.MSG.GET.{copy}"), json!({ "last_by_subj": subject }));
    }
}

#[test]
fn a_backup_outrun_by_publishers_ends_and_is_restored_in_little_memory() {
    let (mut old, mut batches) = (World::with(json!({})), 0..400);
    (0..20).for_each(|_| _ = old.send("S.x", "", vec![b'x'; 60_000]));
    let file = save_while(&mut old, &mut |world, _| {
        if world.bus.answer.is_none() {
            return true;
        }
        // This runs twice per batch, and a batch holds five of these messages.
        (0..4).for_each(|_| _ = world.send("S.x", "", vec![b'x'; 60_000]));
        world.settle();
        batches.next().is_some()
    });
    let (file, mut new, mut peak) = (file.expect("the backup ends"), World::new(0), 0);
    new.settings.memory_bytes_max = 1 << 20;
    new.start(1);
    let sections = restore_while(&mut new, &file, &mut |world, _| {
        peak = peak.max(world.shards[0].memory_bytes());
        true
    });
    assert_eq!(new.state("S")["messages"], sections.expect("the restore succeeds")[0].messages);
    assert!(file.len() > 4 << 20 && peak < 2 << 20, "{} bytes took {peak}", file.len());
}

#[test]
fn an_interrupted_restore_is_not_served_and_can_be_repeated() {
    let (mut old, names) = (varied("file", 8), ["S", "M", "Z"]);
    let file = save(&mut old);
    for (steps, crashes) in (0..).flat_map(|steps| [(steps, false), (steps, true)]) {
        let (mut new, mut left) = (empty(1), 0..steps);
        if restore_while(&mut new, &file, &mut |_, _| left.next().is_some()).is_ok() {
            return assert!(restore(&mut new, &file).is_err_and(|why| why.contains("already exists")));
        }
        if crashes {
            new.crash();
        }
        if new.api("STREAM.MSG.GET.S", json!({ "seq": 5 }))["error"]["err_code"] == 10077 {
            let update = new.api("STREAM.UPDATE.S", stream_config("S", json!({ "allow_msg_ttl": true })));
            assert!(update["error"]["err_code"] == 10077 && new.publish("S.x", "", "") == 10077);
            assert!(new.contents("S").is_empty() && new.pulled("S").is_empty());
        }
        let again = restore(&mut new, &file).map(drop);
        assert_eq!(states(&new, &names), states(&old, &names), "{steps}: {again:?}");
    }
}

#[test]
fn publishers_continue_when_the_client_goes_silent() {
    let mut world = World::with(json!({ "storage": "memory" }));
    // The consumers fill more than a batch, so the stream is paused between two requests.
    for name in ["a", "b", "c", "d"] {
        world.consume("S", json!({ "durable_name": name, "metadata": { "x": "x".repeat(100_000) } }));
    }
    save_while(&mut world, &mut |world, subject| !subject.ends_with('S') || world.bus.answer.is_none())
        .expect_err("the client is cut off");
    let inbox = world.send("S.x", "", "");
    for (seconds, acks) in [(1, 0), (4, 1)] {
        world.pass(seconds * SECOND);
        assert_eq!(world.take(&inbox).len(), acks);
    }
}

#[test]
fn a_stream_deleted_during_its_export_is_left_out() {
    let mut old = World::with(json!({}));
    old.create("T", json!({}));
    old.fill("S", 9000, 1);
    let file = save_while(&mut old, &mut |world, subject| {
        if subject.ends_with('S') && world.bus.answer.is_some() {
            world.call("STREAM.DELETE.S", json!({}));
        }
        true
    });
    let mut new = restored(&file.expect("the backup succeeds"), 0);
    assert_eq!(new.api("STREAM.NAMES", json!({}))["streams"], json!(["T"]));
}

#[test]
fn unreadable_messages_are_reported_and_restored_as_lost() {
    let mut old = World::with(json!({}));
    old.fill("S", 20, 1);
    old.stop();
    let segment = *old.disk.files.keys().find(|file| file.kind == FileKind::Segment).expect("a segment");
    old.disk.spoil(segment, |bytes| bytes[60] ^= 1);
    old.start(1);
    let mut new = empty(0);
    assert_eq!(restore(&mut new, &save(&mut old)).expect("the restore succeeds")[0].unreadable, 1);
    assert_eq!((new.state("S")["lost"]["msgs"].take(), new.contents("S")), (json!([2]), old.contents("S")));
}

#[test]
fn a_restore_beyond_the_limits_of_the_account_leaves_nothing() {
    let mut old = varied("file", 100);
    old.consume("S", json!({ "durable_name": "second" }));
    let (file, none) = (save(&mut old), AccountLimits::NONE);
    for (limits, words) in [
        (AccountLimits { max_storage: 12_000, ..none }, "resource limits"),
        (AccountLimits { max_streams: 2, ..none }, "number of streams"),
        (AccountLimits { max_consumers: 1, ..none }, "consumers limit"),
    ] {
        let mut new = empty(0);
        new.bus.limits = Some(limits);
        let error = restore(&mut new, &file).expect_err(words);
        assert!(error.contains(words) && new.api("STREAM.NAMES", json!({}))["total"] == 0, "{error}");
    }
}

#[test]
fn every_changed_byte_and_truncation_is_refused_before_any_request() {
    let (file, mut new) = (save(&mut varied("file", 8)), empty(0));
    for place in 0..file.len() {
        let mut changed = file.clone();
        changed[place] ^= 1 << (place % 8);
        for bad in [&changed, &file[..place], &[&file, &file[place..]].concat()] {
            assert!(restore_while(&mut new, bad, &mut |_, _| panic!("byte {place} went unnoticed")).is_err());
        }
    }
}

/// Changes a few bytes outside JSON, and recomputes the checksums.
fn mutated(file: &[u8], dice: &mut sim::Dice) -> Vec<u8> {
    let (mut reader, mut out) = (reader(file).expect("a backup"), Vec::new());
    let mut writer = Writer::new(&mut out, None).expect("it is written");
    while let Some(mut records) = reader.frame().ok().filter(|records| !records.is_empty()) {
        for _ in 0..dice.pick(&[0, 0, 0, 1, 1, 2]) {
            let places: Vec<usize> =
                (0..records.len()).filter(|&at| records[at] < 32 || dice.one_in(16)).collect();
            let (at, other) = (dice.pick(&places), dice.pick(&places));
            let bytes = match dice.below(6) {
                0 => [&[0xff; 8][..], dice.pick(&[&[0x3f][..], &[0x5f], &[0xff, 1]])].concat(),
                1 => records[other.min(at)..=at].to_vec(),
                2 => vec![dice.below(256) as u8],
                _ => vec![dice.below(16) as u8],
            };
            records.splice(at..=at, bytes);
        }
        writer.frame(&records).expect("it is written");
    }
    writer.finish().expect("it is written");
    out
}

/// The header and the contents of the frames of a file.
fn frames_of(file: &[u8]) -> (Vec<u8>, Vec<Vec<u8>>) {
    let (header, rest) = file.split_at(20);
    let as_plain = [&b"ringbolt backup\n\x01\0\0\0"[..], rest].concat();
    let mut reader = reader(&as_plain).expect("a backup");
    (header.to_vec(), std::iter::from_fn(|| reader.frame().ok()).collect())
}

/// Damage, and changes by someone who recomputes the checksums. Runs for `RINGBOLT_FUZZ_SECONDS`.
#[test]
#[expect(clippy::disallowed_types, reason = "a long run is limited by real time")]
fn fuzzed_encrypted_backups_are_refused() {
    let derive = |key: &str| {
        FileKey::derive(&ringbolt_streams::Keys { current: key.into(), ..Default::default() }, [7; 16])
    };
    let (keys, mut file) = ([derive("wrong"), derive("right")].concat(), Vec::new());
    let mut writer = Writer::new(&mut file, keys.last()).expect("it is written");
    for records in frames_of(&save(&mut varied("file", 8))).1 {
        writer.frame(&records).expect("it is written");
    }
    let is_accepted = |file: &[u8], keys: &[FileKey]| {
        reader(file)
            .is_ok_and(|mut reader| (reader.unlock(keys), backup::verify(&mut reader, drop)).1.is_ok())
    };
    assert!(is_accepted(&file, &keys) && !is_accepted(&file, &keys[..1]));
    let seconds = std::env::var("RINGBOLT_FUZZ_SECONDS").map_or(0, |text| text.parse().expect("a number"));
    let (start, (header, frames)) = (std::time::Instant::now(), frames_of(&file));
    let mut dice = sim::Dice(seeds::range(1).next().expect("a seed"));
    for round in (0..).take_while(|&round| round < 2000 || start.elapsed().as_secs() < seconds) {
        let mut frames = frames.clone();
        let [one, other] = [0; 2].map(|_| dice.below(frames.len()));
        let at = dice.below(frames[one].len());
        match dice.below(7) {
            0 => frames.swap(one, other),
            1 => drop(frames.remove(one)),
            2 => frames.insert(one, frames[other].clone()),
            3 => frames[one].truncate(at),
            4 => frames[one].insert(at, dice.below(256) as u8),
            5 => frames[one][at] = dice.below(256) as u8,
            _ => {}
        }
        let mut bad = Vec::new();
        let mut writer = Writer::new(&mut bad, None).expect("it is written");
        frames.iter().for_each(|content| writer.frame(content).expect("it is written"));
        bad[..header.len()].copy_from_slice(&header);
        let at = [dice.below(128), dice.below(bad.len())][dice.below(2)];
        match dice.below(4) {
            0 => bad.truncate(at),
            1 => bad[at] = dice.below(256) as u8,
            _ => {}
        }
        // A changed salt yields another key.
        let keys =
            if reader(&bad).is_ok_and(|it| it.salt() == Some([7; 16])) { &keys[..] } else { &keys[..1] };
        assert_eq!(is_accepted(&bad, keys), bad == file, "round {round}");
    }
}

#[test]
fn mutated_records_never_panic_at_import_use_or_replay() {
    let (file, mut accepted) = (save(&mut varied("file", 8)), 0);
    for seed in seeds::range(3) {
        let mut dice = sim::Dice(seed);
        for round in 0..100 {
            let (bad, mut new) = (mutated(&file, &mut dice), empty(round));
            if bad == file || restore(&mut new, &bad).is_err() {
                new.crash();
                continue;
            }
            accepted += 1;
            for _ in 0..2 {
                new.publish("S.x", "Nats-Msg-Id: 1", "");
                new.pull("S", 20).iter().for_each(|sent| _ = new.ask(&sent.reply, "", "+ACK"));
                new.state("S");
                save(&mut new);
                new.jump(2000 * SECOND);
                new.settle();
                new.check();
                new.crash();
            }
        }
    }
    assert!(accepted > 0);
}

#[test]
fn a_source_continues_with_the_new_messages_of_a_restored_origin() {
    let mut world = World::with(json!({ "retention": "workqueue" }));
    world.consume("S", json!({}));
    let file = save(&mut world);
    world.create("M", json!({ "sources": [{ "name": "S" }] }));
    world.fill("S", 3, 1);
    world.pass(SECOND);
    world.must("STREAM.DELETE.S", json!({}));
    restore(&mut world, &file).expect("it is restored");
    world.fill("S", 10, 1);
    world.pass(SECOND);
    world.pull("S", 10).iter().for_each(|sent| drop(world.ask(&sent.reply, "", "")));
    world.pass(60 * SECOND);
    assert_eq!((world.sequences("S").len(), world.sequences("M").len()), (0, 13));
}

#[test]
fn a_backup_learns_that_a_volume_is_damaged() {
    let mut world = World::with(json!({}));
    assert_eq!(["damaged", "hidden"].map(|payload| world.publish("S.a", "", payload)), [1, 2]);
    assert_eq!(backup::is_healthy(&mut Client(&mut world, &mut |_, _| true)), Ok(true));
    world.kill();
    world.disk.flip(world.disk.find(FileKind::Wal, "damaged"));
    world.start(2);
    world.settle();
    assert_eq!(backup::is_healthy(&mut Client(&mut world, &mut |_, _| true)), Ok(false));
}

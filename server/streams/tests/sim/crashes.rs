//! The shortest known sequences of events that break a write-ahead log.

use crate::client::stream_config;
use crate::world::{MILLISECOND, SECOND, World};
use ringbolt_streams::sim::{Fault, SECTOR};
use ringbolt_streams::{AccountLimits, Action, FileKind, Incident, Mode, Sizes, SyncPolicy};
use serde_json::{Value, json};

/// The message's flush is written and not synced when the process ends.
fn kill_during(world: &mut World, lines: &str, payload: impl AsRef<[u8]>) {
    let inbox = world.send("S.a", lines, payload);
    while !world.bus.flying.iter().any(|(_, operation)| {
        matches!((operation.tag, &operation.action), (ringbolt_streams::Tag::Flush(_), Action::Write { .. }))
    }) {
        assert!(world.step(), "a flush begins");
    }
    assert_eq!(world.take(&inbox), []);
    world.kill();
}

/// Its files are small, and its log has everything.
fn without_checkpoints() -> World {
    let mut world = World::new(0);
    world.settings.sizes.checkpoint_bytes = 1 << 30;
    world.having(json!({}))
}

/// Loses power after each step that what was begun takes. `judge` is told whether that was answered.
pub fn at_every_step(begin: impl Fn(&mut World) -> String, judge: impl Fn(&mut World, bool)) {
    for steps in 0.. {
        let mut world = World::new(steps as u64);
        world.start(2);
        world.create("FIRST", json!({}));
        let inbox = begin(&mut world);
        let (goes_on, is_answered) = (world.steps(steps), !world.take(&inbox).is_empty());
        world.crash();
        judge(&mut world, is_answered);
        world.check();
        if !goes_on {
            return assert!(is_answered);
        }
    }
}

#[test]
fn recovered_data_survives_another_power_loss() {
    let mut world = World::with(json!({}));
    kill_during(&mut world, "Nats-Msg-Id: 1", "one");
    world.start(1);
    assert_eq!(world.ask("S.a", "Nats-Msg-Id: 1", "one")[0].json()["duplicate"], true);
    world.disk.keep_sectors(|_, _| false);
    world.crash();
    assert_eq!(world.sequences("S"), [1]);
}

#[test]
fn a_hole_among_unsynced_flushes_ends_the_log() {
    for (sync, config) in
        [(SyncPolicy::Every(SECOND), json!({})), (SyncPolicy::Always, json!({ "persist_mode": "async" }))]
    {
        let mut world = World::new(0);
        (world.settings.sync, world.settings.sizes) = (sync, Sizes::default());
        let mut world = world.having(config);
        (1..=3).for_each(|sequence| assert_eq!(world.publish("S.a", "", "old"), sequence));
        world.disk.keep_sectors(|write, _| write == 2);
        world.crash();
        // The third is still there, right behind these.
        (1..=2).for_each(|sequence| assert_eq!(world.publish("S.a", "", "new"), sequence));
        world.kill();
        world.start(1);
        assert_eq!((world.sequences("S"), world.findings.len()), (vec![1, 2], 0));
    }
}

#[test]
fn a_corrupt_flush_is_reported_at_the_end_of_a_file_and_after_a_restart() {
    for spoilt in 1..=12 {
        let mut world = without_checkpoints();
        for number in 1..=12 {
            world.publish("S.a", "", &format!("<{number}>"));
            if number == 8 {
                world.crash();
            }
        }
        world.pass(60 * MILLISECOND);
        world.kill();
        world.disk.flip(world.disk.find(FileKind::Wal, &format!("<{spoilt}>")));
        world.disk.fuse = Some(1);
        world.start(1);
        assert!(world.findings[0].contains("is damaged"));
        assert_eq!((world.sequences("S").len(), world.publish("S.a", "", "")), (spoilt - 1, 10077));
        world.checkpoint();
        assert_eq!(world.disk.fuse, Some(1), "nothing is written");
    }
}

#[test]
fn old_flushes_in_a_reused_file_are_ignored() {
    let mut world = World::with(json!({ "max_msgs": 1 }));
    for sequence in 1..150 {
        assert_eq!(world.publish("S.a", "", "whole"), sequence);
        kill_during(&mut world, "", [sequence as u8; 3 * SECTOR]);
        world.disk.keep_sectors(|_, sector| sector != sequence as usize % 2);
        world.crash();
    }
    assert!(world.disk.used() < 150 * 4096, "files were used again");
}

#[test]
fn recovery_may_be_interrupted_anywhere_and_leaks_no_files() {
    let mut world = World::with(json!({}));
    for round in 0..200 {
        let sequence = world.publish("S.a", "", "answered");
        kill_during(&mut world, "", "unanswered");
        for fuse in [round % 8, round / 8 % 8] {
            world.disk.fuse = Some(fuse);
            drop(world.recover(1, Mode::Serve));
            world.lose_power();
        }
        world.disk.fuse = None;
        world.crash();
        assert_eq!(world.contents("S")[&sequence].1, "answered");
    }
    assert!(world.disk.of(FileKind::Wal).len() <= 5 && world.disk.files.len() < 50);
}

/// Publishes 40 messages, and returns the number of the log's last file.
fn grow_log(world: &mut World) -> u64 {
    (1..=40).for_each(|sequence| assert_eq!(world.publish("S.a", "", &format!("<{sequence}>")), sequence));
    let files = world.disk.of(FileKind::Wal).len() as u64;
    assert!(files >= 4, "the log has {files} files");
    files - 1
}

/// Lets the log shrink until the removal of this file is in flight.
fn idle_until_removal(world: &mut World, number: u64) {
    let file = FileKind::Wal.named(0, number);
    let deadline = world.clock.now + 600 * SECOND;
    while !world.bus.flying.iter().any(|(_, it)| it.file == file && it.action == Action::Remove) {
        assert!(world.clock.now < deadline, "{file} is not removed");
        if !world.step() {
            world.jump(SECOND);
        }
    }
}

#[test]
fn a_log_file_whose_removal_failed_or_was_undone_is_removed_at_the_next_start() {
    for seed in 0..8 {
        let mut world = without_checkpoints();
        world.dice.0 = seed;
        let last = grow_log(&mut world);
        idle_until_removal(&mut world, last);
        if seed == 0 {
            world.disk.fault = Some((0, Fault::Write));
        } else {
            world.crash();
        }
        idle_until_removal(&mut world, last - 1);
        world.crash();
        world.pass(300 * SECOND);
        assert_eq!((world.disk.of(FileKind::Wal).len(), world.sequences("S").len()), (2, 40));
    }
}

#[test]
fn the_log_files_that_an_interrupted_repair_leaves_are_removed() {
    let mut world = without_checkpoints();
    grow_log(&mut world);
    world.kill();
    world.disk.flip(world.disk.find(FileKind::Wal, "<20>"));
    let damaged = world.disk.clone();
    for fuse in 0.. {
        world.disk = damaged.clone();
        world.disk.fuse = Some(fuse);
        let is_complete = world.recover(0, Mode::Repair).is_ok();
        world.disk.fuse = None;
        world.start(1);
        world.settle();
        if world.gauge(|gauges| gauges.volumes_failed) == 0 {
            assert_eq!((world.disk.of(FileKind::Wal), world.sequences("S").len()), (vec![], 39), "{fuse}");
        } else {
            assert!(!is_complete);
        }
        if is_complete {
            break;
        }
        world.kill();
    }
}

#[test]
fn a_log_file_that_is_newer_than_the_roots_stops_the_start() {
    let mut world = without_checkpoints();
    let old = world.disk.clone();
    grow_log(&mut world);
    world.kill();
    world.disk.files.extend(old.of(FileKind::Root).into_iter().map(|name| (name, old.files[&name].clone())));
    // The file that follows those of the old roots is not the only one to be checked.
    world.disk.files.remove(&FileKind::Wal.named(0, old.of(FileKind::Wal).len() as u64));
    let error = world.recover(1, Mode::Serve).err().unwrap_or_default();
    assert!(error.contains("is newer than both roots"), "{error}: {:?}", world.findings);
}

#[test]
fn a_torn_flush_and_a_log_inside_its_payload_are_ignored() {
    let mut other = without_checkpoints();
    other.fill("S", 1, 1);
    // Even of a store with the same secret: it is at another place.
    let copy = other.disk.files[&FileKind::Wal.named(0, 0)].seen[..8192].to_vec();
    for padding in 4096 - 80..4096 {
        let mut world = without_checkpoints();
        kill_during(&mut world, "", [&vec![1; padding][..], &copy].concat());
        world.disk.keep_sectors(|_, sector| !(1..8).contains(&sector));
        world.crash();
        assert_eq!(world.state("S")["last_seq"], 0);
    }
}

#[test]
fn a_missing_truncated_or_corrupt_file_is_reported() {
    let mut world = World::with(json!({}));
    world.fill("S", 30, 3);
    world.must("STREAM.PURGE.S", json!({ "filter": "S.0" }));
    world.checkpoint();
    world.fill("S", 3, 3);
    let (before, disk) = (world.contents("S"), world.disk.clone());
    for (name, how) in disk.files.keys().flat_map(|&name| (0..4).map(move |how| (name, how))) {
        world.kill();
        world.disk = disk.clone();
        match how {
            0 => drop(world.disk.files.remove(&name)),
            3 if matches!(name.kind, FileKind::Wal | FileKind::Segment) => continue,
            3 => world.disk.flip((name, 20)),
            _ => world.disk.spoil(name, |bytes| bytes.truncate((how - 1) * 20)),
        }
        world.recover(0, Mode::Check).expect("it can be checked");
        let checked = world.findings.clone();
        world.start(1);
        // A start reads no index pages, so only a check or their first use finds a flipped bit.
        let findings = if (name.kind, how) == (FileKind::Index, 3) { &checked } else { &world.findings };
        assert!(findings.iter().any(|words| words.contains(&name.to_string())), "{name} {how}: {findings:?}");
        let (after, lost) = (world.contents("S"), world.gauge(|gauges| gauges.lost) as usize);
        assert!(
            after.iter().all(|(sequence, message)| before.get(sequence) == Some(message)),
            "nothing comes back"
        );
        assert_eq!(
            (world.gauge(|gauges| gauges.volumes_failed) == 1, lost > 0),
            (name.kind == FileKind::Wal, name.kind == FileKind::Segment)
        );
        assert!(name.kind == FileKind::Wal || after.len() + lost == before.len());
    }
}

#[test]
fn repair_keeps_the_sequences_behind_a_lost_flush() {
    for (spoilt, left) in [(2, [1, 3]), (3, [1, 2])] {
        let mut world = without_checkpoints();
        world.create("T", json!({}));
        for (number, name) in (1..=3).flat_map(|number| [(number, "S"), (number, "T")]) {
            world.publish(&format!("{name}.a"), "", &format!("<{name}{number}>"));
        }
        world.kill();
        world.disk.flip(world.disk.find(FileKind::Wal, &format!("<S{spoilt}>")));
        world.recover(0, Mode::Repair).expect("it is repaired");
        world.start(1);
        assert_eq!((world.sequences("S"), world.sequences("T")), (left.to_vec(), vec![1, 2, 3]));
        assert_eq!((&world.state("S")["lost"]["msgs"], world.publish("S.a", "", "")), (&json!([spoilt]), 4));
        world.must("STREAM.MSG.DELETE.S", json!({ "seq": spoilt }));
        assert_eq!(world.gauge(|gauges| gauges.lost), 0, "the loss is written off");
    }
}

#[test]
fn quiet_streams_keep_their_order_and_cost_a_checkpoint_no_syncs() {
    let mut world = World::new(0);
    world.settings.sizes = Sizes::default();
    world.start(1);
    let names: Vec<String> = (0..1000).map(|number| format!("Q{number}")).collect();
    names
        .iter()
        .for_each(|name| drop(world.call(&format!("STREAM.CREATE.{name}"), stream_config(name, json!({})))));
    for payload in ["1", "2", "3"] {
        world.pass(SECOND);
        let syncs = world.disk.syncs;
        world.checkpoint();
        assert!(world.disk.syncs - syncs <= 6);
        names.iter().for_each(|name| drop(world.send(&format!("{name}.a"), "", payload)));
    }
    world.settle();
    world.crash();
    assert!(
        names.iter().all(|name| world
            .contents(name)
            .values()
            .map(|(_, payload)| payload)
            .eq(["1", "2", "3"]))
    );
    assert!(world.disk.of(FileKind::Wal).len() <= 2);
}

#[test]
fn replaced_and_acknowledged_messages_stay_removed_and_free_their_space() {
    let mut world = World::with(json!({ "max_msgs_per_subject": 1 }));
    world.create("Q", json!({ "retention": "workqueue" }));
    world.consume("Q", json!({}));
    for round in 0..100 {
        world.fill("S", 1000, 1000 - 9 * round);
        world.fill("Q", 10, 1);
        world.pull("Q", 10).iter().for_each(|sent| drop(world.ask(&sent.reply, "", "")));
    }
    let before = world.contents("S");
    world.crash();
    assert!(before.len() == 1000 && world.contents("S") == before && world.contents("Q").is_empty());
    assert!(world.disk.used() < 1 << 20, "of 6 MB: {}", world.disk.used());
}

#[test]
fn entries_after_the_start_of_a_checkpoint_are_replayed_on_either_state() {
    for words in ["STREAM.PURGE.S", "STREAM.DELETE.S"] {
        let begin = |world: &mut World| {
            world.create("S", json!({}));
            world.fill("S", 20, 2);
            world.jump(31 * SECOND);
            world.steps(4);
            world.send("S.1", "Nats-Expected-Last-Subject-Sequence: 20", "");
            world.call(words, json!({}));
            world.call("STREAM.CREATE.S", stream_config("S", json!({})))
        };
        at_every_step(begin, |world, is_answered| {
            let found = (world.sequences("S").len(), world.state("S")["last_seq"].as_u64());
            let last = (0, Some(if words.contains("PURGE") { 21 } else { 0 }));
            assert!(
                found == last || !is_answered && [(20, Some(20)), (21, Some(21)), (0, None)].contains(&found),
                "{found:?}"
            );
        });
    }
}

#[test]
fn a_segment_is_never_missing_while_it_is_rewritten() {
    let begin = |world: &mut World| {
        world.create("S", json!({}));
        world.fill("S", 60, 1);
        world.checkpoint();
        world.must("STREAM.PURGE.S", json!({ "keep": 5 }));
        world.checkpoint();
        world.jump(31 * SECOND);
        world.call("STREAM.INFO.S", json!({}))
    };
    at_every_step(begin, |world, _| assert_eq!(world.sequences("S"), [56, 57, 58, 59, 60]));
    let mut world = World::new(0);
    world.start(1);
    begin(&mut world);
    world.settle();
    assert_eq!(world.disk.of(FileKind::Segment), [FileKind::Segment.named(0, 3)]);
}

#[test]
fn capacity_freed_by_a_delivery_is_free_in_a_replay() {
    for mem_storage in [false, true] {
        let mut world = World::with(json!({ "retention": "interest", "max_msgs": 1, "discard": "new" }));
        world.consume("S", json!({ "ack_policy": "none", "mem_storage": mem_storage }));
        world.fill("S", 1, 1);
        assert_eq!(
            (world.pulled("S"), world.publish("S.0", "Nats-Expected-Last-Subject-Sequence: 0", "")),
            (vec![1], 2)
        );
        world.crash();
        assert_eq!(world.sequences("S"), [2]);
    }
}

#[test]
fn other_settings_and_another_clock_change_no_replay() {
    const YEARS: u64 = 14 * 365 * 86_400 * SECOND;
    let mut world = World::with(json!({}));
    world.is_stalled = true;
    for id in [1, 1, 2] {
        world.send("S.a", &format!("Nats-Msg-Id: {id}"), "");
        world.jump(SECOND);
    }
    world.is_stalled = false;
    let before = (world.pass(SECOND), world.state("S")).1;
    (world.settings.duplicate_window_max, world.bus.limits) =
        (Some(1), Some(AccountLimits { max_storage: 1, ..AccountLimits::NONE }));
    for step in [-3600 * SECOND as i64, 7200 * SECOND as i64, YEARS as i64] {
        world.clock.unix = world.clock.unix.strict_add_signed(step);
        world.crash();
        assert_eq!((&before["last_seq"], world.state("S")), (&json!(2), before.clone()));
    }
    let mut world = World::with(json!({ "max_age": 10 * SECOND, "allow_msg_ttl": true }));
    world.publish("S.a", "Nats-Msg-Id: 1", "of the future");
    world.clock.unix -= YEARS;
    world.publish("S.a", "Nats-TTL: 1", "");
    world.pass(2 * SECOND);
    assert_eq!((world.sequences("S"), &world.bus.incidents[..]), (vec![1], &[Incident::Clock][..]));
    world.pass(9 * SECOND);
    assert_eq!((world.sequences("S"), world.publish("S.a", "Nats-Msg-Id: 1", "")), (vec![], 3));
}

#[test]
fn streams_continue_with_any_number_of_shards() {
    let (mut world, names) = (World::new(0), ["A", "B", "C", "D"]);
    world.start(4);
    names.iter().for_each(|name| world.create(name, json!({})));
    for round in 1..40 {
        names.iter().for_each(|name| assert_eq!(world.publish(&format!("{name}.a"), "", ""), round as u64));
        world.kill();
        world.disk.fuse = Some(round);
        drop(world.recover(4 + round as u16 / 8, Mode::Serve));
        world.disk.fuse = None;
        world.lose_power();
        world.start([4, 1, 3][round % 3]);
    }
}

#[test]
fn changes_to_a_stream_of_another_shard_are_atomic() {
    let limited = stream_config("S", json!({ "max_msgs": 7 }));
    for (verb, body, before, after) in [
        ("CREATE", limited.clone(), Value::Null, json!(7)),
        ("UPDATE", limited, json!(-1), json!(7)),
        ("DELETE", json!({}), json!(-1), Value::Null),
    ] {
        let begin = |world: &mut World| {
            if verb != "CREATE" {
                world.create("S", json!({}));
                world.fill("S", 1, 1);
            }
            world.call(&format!("STREAM.{verb}.S"), body.clone())
        };
        at_every_step(begin, |world, is_answered| {
            let limit = world.api("STREAM.INFO.S", json!({}))["config"]["max_msgs"].take();
            assert!(limit == after || limit == before && !is_answered);
            assert_eq!(
                world.publish("S.a", "", ""),
                if limit.is_null() { 0 } else { 1 + u64::from(verb != "CREATE") }
            );
        });
    }
}

#[test]
fn a_failed_flush_is_not_acknowledged_and_no_flush_follows_it() {
    for fault in [Fault::Sync, Fault::Write, Fault::Short] {
        let mut world = World::with(json!({}));
        world.fill("S", 1, 1);
        world.disk.fault = Some((0, fault));
        assert_eq!([world.publish("S.a", "", ""), world.publish("S.a", "", "")], [0, 10077]);
        assert_eq!((world.sequences("S"), world.gauge(|gauges| gauges.volumes_failed)), (vec![1], 1));
        world.kill();
        world.start(1);
        let shown = world.sequences("S");
        world.crash();
        assert!(shown.len() <= 2 && world.sequences("S") == shown);
    }
}

#[test]
fn a_full_disk_has_room_again_after_a_purge() {
    for capacity in (300..900).step_by(37) {
        let mut world = World::with(json!({}));
        world.disk.capacity = Some(capacity << 10);
        let payload = "x".repeat(3000);
        assert!((1..300).any(|sequence| world.publish("S.a", "", &payload) != sequence), "it fills up");
        world.crash();
        world.pass(5 * SECOND);
        world.must("STREAM.PURGE.S", json!({ "keep": 1 }));
        world.pass(2 * SECOND);
        assert!(world.publish("S.a", "", &payload) < 300 && world.sequences("S").len() == 2, "{capacity}");
    }
}

#[test]
fn a_confirmed_acknowledgement_holds_and_no_message_is_skipped() {
    for (policy, left) in [("explicit", &[1, 3][..]), ("all", &[3])] {
        let begin = |world: &mut World| {
            world.create("S", json!({}));
            world.consume("S", json!({ "ack_policy": policy }));
            world.fill("S", 3, 1);
            let second = world.pull("S", 3).remove(1);
            world.send(&second.reply, "", "")
        };
        at_every_step(begin, |world, is_answered| {
            // An old reply subject means its own message, whatever its consumer sequence stands for now.
            world.ask("$JS.ACK.S.C.1.2.3.0.0", "", if is_answered { "+WPI" } else { "" });
            world.pass(31 * SECOND);
            let again = world.pulled("S");
            assert!(again == left || !is_answered && again == [1, 2, 3], "{again:?}");
        });
    }
}

#[test]
fn an_acknowledgement_takes_effect_before_it_is_written() {
    let mut world = World::with(json!({ "retention": "workqueue" }));
    world.consume("S", json!({ "max_ack_pending": 1, "ack_wait": MILLISECOND }));
    world.fill("S", 20, 1);
    world.is_stalled = true;
    for sequence in 1..=20 {
        let sent = world.pull("S", 1).remove(0);
        assert_eq!(sent.sequence(), sequence);
        world.send_from("", &sent.reply, "", b"");
        world.pass(2 * MILLISECOND);
    }
}

#[test]
fn an_expired_message_leaves_one_marker() {
    let begin = |world: &mut World| {
        world.create("S", json!({ "subject_delete_marker_ttl": 5 * SECOND }));
        let inbox = world.send("S.a", "Nats-TTL: 5", "");
        world.settle();
        world.jump(6 * SECOND);
        inbox
    };
    at_every_step(begin, |world, _| {
        world.pass(SECOND);
        assert_eq!(world.sequences("S"), [2]);
    });
}

#[test]
fn a_mirror_that_is_ahead_of_its_unsynced_origin_reports_it() {
    let mut world = World::new(0);
    world.start(2);
    world.create("S", json!({ "persist_mode": "async" }));
    world.create("M", json!({ "mirror": { "name": "S" } }));
    world.fill("S", 3, 1);
    assert_eq!(world.contents("M"), world.contents("S"));
    world.disk.keep_sectors(|_, _| false);
    world.crash();
    world.jump(SECOND);
    world.fill("S", 5, 1);
    world.pass(SECOND);
    assert_eq!(world.must("STREAM.INFO.M", json!({}))["mirror"]["error"]["err_code"], 10029);
    assert_eq!(world.sequences("M"), [1, 2, 3]);
}

//! Bugs reported against nats-server.

use crate::client::{consumer_config, stream_config};
use crate::crashes::at_every_step;
use crate::world::{MILLISECOND, SECOND, World};
use ringbolt_streams::sim::Fault;
use ringbolt_streams::{FileKind, FileName, Mode, Reach, Sizes};
use serde_json::json;

/// Reported against nats-server as #7564.
#[test]
fn acknowledged_messages_survive_a_power_loss() {
    let begin = |world: &mut World| world.send("FIRST.a", "", [1; 40_000]);
    at_every_step(begin, |world, is_answered| assert!(!is_answered || world.sequences("FIRST") == [1]));
}

/// Reported against nats-server as #7549.
#[test]
fn a_flipped_byte_in_a_segment_loses_only_its_own_message() {
    let mut world = World::with(json!({}));
    world.fill("S", 5, 2);
    world.stop();
    let (disk, segment) = (world.disk.clone(), world.disk.of(FileKind::Segment)[0]);
    for offset in 0..400 {
        world.disk = disk.clone();
        world.disk.flip((segment, offset));
        world.start(1);
        let (lost, left): (Vec<u64>, Vec<u64>) =
            (1..=5).partition(|&sequence| sequence == offset as u64 / 48 + 1);
        world.consume("S", json!({}));
        assert_eq!((world.pulled("S"), world.sequences("S")), (left.clone(), left));
        assert_eq!(world.state("S")["lost"]["msgs"][0].as_u64(), lost.first().copied());
        world.kill();
    }
}

/// Reported against nats-server as #6888.
#[test]
fn an_unreadable_file_is_not_treated_as_missing() {
    for kinds in [&[FileKind::Root][..], &[FileKind::State, FileKind::StateCopy]] {
        let mut world = World::with(json!({}));
        world.stop();
        for name in kinds.iter().flat_map(|&kind| world.disk.of(kind)).collect::<Vec<_>>() {
            world.disk.flip((name, 20));
        }
        world.disk.fuse = Some(1);
        assert!(world.recover(1, Mode::Serve).is_err_and(|words| words.contains("neither")));
        assert_eq!(world.disk.fuse, Some(1), "nothing is written");
    }
}

/// Reported against nats-server as #5382.
#[test]
fn a_full_disk_at_any_write_recovers_and_loses_nothing() {
    for write in 0..60 {
        let mut world = World::with(json!({}));
        world.disk.fault = Some((write, Fault::Full));
        let answers: Vec<u64> = (0..30).map(|number| world.publish("S.a", "", &number.to_string())).collect();
        world.pass(2 * SECOND);
        assert!(
            (1..=31).contains(&world.publish("S.a", "", ""))
                || world.disk.fault.is_none() && !answers.contains(&10077)
        );
        world.crash();
        let contents = world.contents("S");
        for (number, answer) in answers.into_iter().enumerate().filter(|&(_, answer)| answer > 0) {
            assert_eq!(
                contents
                    .iter()
                    .find(|(_, message)| message.1 == number.to_string())
                    .map_or(10077, |(&sequence, _)| sequence),
                answer
            );
        }
    }
}

/// Reported against nats-server as #3641.
#[test]
fn recovery_needs_no_free_space() {
    let mut world = World::with(json!({ "max_bytes": 1 << 20 }));
    world.fill("S", 100, 1);
    world.disk.capacity = Some(0);
    world.crash();
    assert_eq!(world.sequences("S").len(), 100);
}

/// Reported against nats-server as #2068.
#[test]
fn an_empty_stream_keeps_its_last_sequence() {
    let mut world = World::with(json!({ "retention": "workqueue" }));
    world.consume("S", json!({}));
    for sequence in 1..4 {
        assert_eq!(world.publish("S.a", "", ""), sequence);
        let sent = world.pull("S", 1).remove(0);
        world.ask(&sent.reply, "", "");
        world.pass(sequence * 20 * SECOND);
        world.crash();
    }
}

/// Reported against nats-server as #6600.
#[test]
fn a_consumer_is_never_ahead_of_its_stream() {
    let mut world = World::with(json!({ "persist_mode": "async" }));
    world.consume("S", json!({ "ack_policy": "none" }));
    for _ in 0..40 {
        let last = world.publish("S.a", "", "");
        assert_eq!(world.pulled("S").pop(), Some(last));
        world.pass(60 * MILLISECOND);
        world.crash();
        world.check();
    }
}

/// Reported against nats-server as #7123.
#[test]
fn a_stale_or_duplicated_file_is_rejected() {
    assert_eq!(["0-1.wal.tmp", "0-01.wal", "0-1.blk", "+0-1.wal"].map(FileName::parse), [None; 4]);
    let mut world = World::with(json!({}));
    for _ in 0..2 {
        world.fill("S", 20, 2);
        world.checkpoint();
    }
    let (before, disk) = (world.contents("S"), world.disk.clone());
    for (&name, file) in &disk.files {
        for number in [name.number + 1, 99] {
            world.kill();
            world.disk = disk.clone();
            world.disk.spoil(FileName { number, ..name }, |bytes| bytes.clone_from(&file.seen));
            world.start(1);
            let after = world.contents("S");
            assert!(after.iter().all(|(sequence, message)| before[sequence] == *message));
            assert_eq!(after.len() as u64 + world.gauge(|gauges| gauges.lost), 40);
            // The store itself can leave a log file with any number, so recovery removes those.
            assert!(
                number != 99
                    || name.kind == FileKind::Wal
                    || world.disk.files.contains_key(&FileName { number, ..name })
                        && !world.findings.is_empty()
            );
        }
    }
}

/// Reported against nats-server as #4771.
#[test]
fn acknowledged_messages_are_stored_under_discard_new() {
    for (bytes, count, each) in (100..400)
        .step_by(23)
        .flat_map(|bytes| [(bytes, -1, -1), (bytes, 3, -1), (bytes, 3, 1), (bytes, -1, 2)])
    {
        let mut world = World::with(
            json!({ "discard": "new", "max_bytes": bytes, "max_msgs": count, "max_msgs_per_subject": each }),
        );
        for number in 0..12 {
            let answer = world.publish(&format!("S.{}", number % 4), "", &"x".repeat(number * 37 % 90));
            assert!(answer == 10077 || world.sequences("S").contains(&answer));
            assert!(world.state("S")["bytes"].as_u64() <= Some(bytes));
        }
    }
}

/// Reported against nats-server as #2589.
#[test]
fn a_lower_limit_under_discard_new_removes_nothing() {
    let mut world = World::with(json!({}));
    world.fill("S", 6, 2);
    world.must("STREAM.UPDATE.S", stream_config("S", json!({ "discard": "new", "max_msgs": 2 })));
    assert_eq!((world.sequences("S").len(), world.publish("S.a", "", "")), (6, 10077));
    world.must("STREAM.UPDATE.S", stream_config("S", json!({ "discard": "new", "max_msgs_per_subject": 1 })));
    assert_eq!(world.sequences("S"), [5, 6]);
}

/// Reported against nats-server as #2607 and #3148.
#[test]
fn a_consumer_counts_and_delivers_exactly_what_purges_leave() {
    for seed in 0..60 {
        let mut world = World::new(seed).having(json!({}));
        world.turn_steps = 1 + seed as i64;
        world.fill("S", 60, 5);
        let (policy, filters) = (
            world.dice.pick(&["all", "last_per_subject"]),
            world.dice.pick(&[&["S.1", "S.3"][..], &["*.1", "S.3"]]),
        );
        world.consume("S", json!({ "deliver_policy": policy, "filter_subjects": filters }));
        for _ in 0..4 {
            let [subject, keep, sequence] = [5, 4, 60].map(|bound| world.dice.below(bound));
            world.must("STREAM.PURGE.S", json!({ "filter": format!("S.{subject}"), "keep": keep }));
            world.api("STREAM.MSG.DELETE.S", json!({ "seq": 60 - sequence / 8 }));
            world.check();
        }
        let all = world.contents("S");
        let is_last =
            |&sequence: &u64| all.range(sequence + 1..).all(|(_, later)| later.0 != all[&sequence].0);
        let wanted: Vec<u64> = all
            .keys()
            .copied()
            .filter(|sequence| [2, 4].contains(&(sequence % 5)) && (policy == "all" || is_last(sequence)))
            .collect();
        assert_eq!((&world.consumer("S")["num_pending"], world.pulled("S")), (&json!(wanted.len()), wanted));
    }
}

/// Reported against nats-server as #3528.
#[test]
fn a_filtered_purge_removes_every_match_across_segments() {
    let mut world = World::with(json!({}));
    (0..10).for_each(|_| world.fill("S", 900, 3));
    assert!(world.disk.of(FileKind::Segment).len() > 5);
    assert_eq!(world.must("STREAM.PURGE.S", json!({ "filter": "*.1" }))["purged"], 3000);
    assert!(world.sequences("S").into_iter().eq((1..=9000).filter(|sequence| sequence % 3 != 2)));
}

/// Reported against nats-server as #5148.
#[test]
fn a_work_queue_ends_empty() {
    let mut world = World::with(json!({ "retention": "workqueue" }));
    world.consume("S", json!({ "ack_wait": SECOND }));
    world.fill("S", 200, 3);
    for round in 0..100 {
        for sent in world.pull("S", 20) {
            let words = world.dice.pick(&["", "+TERM", "-NAK", "+WPI"]);
            world.send_from("", &sent.reply, "", words.as_bytes());
        }
        world.jump(11 * SECOND);
        world.steps(round % 23);
        if round % 3 == 0 {
            world.crash();
        }
    }
    assert_eq!(
        (&world.state("S")["messages"], &world.consumer("S")["num_ack_pending"]),
        (&json!(0), &json!(0))
    );
}

/// Reported against nats-server as #5612.
#[test]
fn interest_follows_the_current_consumers() {
    let mut world = World::new(0);
    world.settings.sizes = Sizes::default();
    let mut world = world.having(json!({ "retention": "interest" }));
    world.consume("S", json!({ "filter_subject": "S.0" }));
    for count in [1000, 120_000] {
        world.consume("S", json!({ "durable_name": "OTHER" }));
        world.fill("S", count, 1000);
        let inbox = world.call("CONSUMER.DELETE.S.OTHER", json!({}));
        while world.take(&inbox).is_empty() {
            assert!(world.step());
        }
        world.crash();
        world.settle();
    }
    assert_eq!((world.sequences("S").len(), world.pulled("S").len()), (121, 121));
}

/// Reported against nats-server as #7817 and #1716.
#[test]
fn an_exhausted_message_stays_and_is_advised_without_a_pull() {
    let mut world = World::with(json!({ "retention": "workqueue" }));
    world.consume("S", json!({ "max_deliver": 2, "ack_wait": SECOND }));
    world.fill("S", 1, 1);
    for _ in 0..2 {
        assert_eq!(world.pulled("S"), [1]);
        world.pass(SECOND + MILLISECOND);
    }
    assert_eq!(world.take("$JS.EVENT.ADVISORY.CONSUMER.MAX_DELIVERIES.S.C").len(), 1);
    assert_eq!(world.consumer("S")["num_ack_pending"], 0);
    world.pass(2 * SECOND);
    world.crash();
    world.pass(2 * SECOND);
    assert_eq!((world.pulled("S"), world.sequences("S")), (vec![], vec![1]));
}

/// Reported against nats-server as #3099.
#[test]
fn expired_pulls_do_not_block_new_ones() {
    for (waiting, words) in [(1, r#"{"expires":1000}"#), (1, "1"), (512, "1")] {
        let mut world = World::with(json!({}));
        world.consume("S", json!({ "max_waiting": waiting }));
        (0..waiting)
            .for_each(|_| world.send_from("old", "$JS.API.CONSUMER.MSG.NEXT.S.C", "", words.as_bytes()));
        world.pass(MILLISECOND);
        world.bus.reaches.extend((words == "1").then(|| ("old".to_owned(), Reach::Nobody)));
        let inbox = world.call("CONSUMER.MSG.NEXT.S.C", json!({}));
        world.fill("S", 1, 1);
        assert_eq!(world.take(&inbox)[0].sequence(), 1);
    }
}

/// Reported against nats-server as #8594.
#[test]
fn a_ttl_is_removed_with_its_message_and_survives_a_restart() {
    let mut world = World::with(json!({ "allow_msg_ttl": true }));
    (0..5000).for_each(|number| world.send_from("", "S.a", &format!("Nats-TTL: {}", 100 + number), b""));
    world.must("STREAM.PURGE.S", json!({ "keep": 1 }));
    world.checkpoint();
    world.crash();
    assert_eq!(world.sequences("S"), [5000]);
    world.pass(5200 * SECOND);
    assert_eq!((world.sequences("S"), world.shards[0].due()), (vec![], None));
}

/// Reported against nats-server as #8368.
#[test]
fn timestamps_increase_although_the_clock_goes_back() {
    let mut world = World::with(json!({}));
    for _ in 0..5 {
        world.fill("S", 2, 1);
        world.clock.unix -= 10 * SECOND;
    }
    for sequence in 1..=10 {
        let time = world.must("STREAM.MSG.GET.S", json!({ "seq": sequence }))["message"]["time"].take();
        assert_eq!(world.must("STREAM.MSG.GET.S", json!({ "start_time": time }))["message"]["seq"], sequence);
    }
}

/// Reported against nats-server as #6206.
#[test]
fn a_source_continues_when_its_origin_is_recreated() {
    let mut world = World::with(json!({ "sources": [{ "name": "O" }] }));
    for (count, all) in [(5, 5), (2, 7)] {
        world.create("O", json!({}));
        world.fill("O", count, 1);
        world.pass(SECOND);
        world.crash();
        world.pass(SECOND);
        assert_eq!(world.sequences("S").len(), all);
        world.must("STREAM.DELETE.O", json!({}));
    }
}

/// Reported against nats-server as #2443.
#[test]
fn recovery_reads_no_message() {
    let mut world = World::with(json!({}));
    world.fill("S", 2000, 10);
    for number in 0..10 {
        let config = json!({ "durable_name": format!("C{number}"), "filter_subject": format!("*.{number}") });
        world.must(&format!("CONSUMER.CREATE.S.C{number}"), consumer_config("S", config));
    }
    world.stop();
    world.disk.segment_reads = 0;
    world.start(1);
    assert_eq!(
        (&world.must("CONSUMER.INFO.S.C7", json!({}))["num_pending"], world.disk.segment_reads),
        (&json!(200), 0)
    );
}

/// Reported against nats-server as #7680.
#[test]
fn a_higher_limit_on_pending_messages_applies_at_once() {
    let mut world = World::with(json!({}));
    world.fill("S", 9, 1);
    for (most, more) in [(2, 2), (5, 3)] {
        world.consume("S", json!({ "deliver_subject": "out", "max_ack_pending": most }));
        assert_eq!(world.take("out").len(), more);
    }
}

//! Pauses, resets, rate limits, dead letters and the lanes of durable groups, across crashes.

use crate::world::{MILLISECOND, SECOND, Sent, World};
use ringbolt_streams::{Reach, Time};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const GROUP: &str = "$GROUP.w";
const PRIORITIES: [&str; 5] = ["critical", "high", "normal", "low", "background"];

fn sequences(deliveries: &[Sent]) -> Vec<u64> {
    deliveries.iter().map(Sent::sequence).collect()
}

fn confirm(world: &mut World, letter: &Sent) {
    world.confirm_dead_letter(letter);
    world.settle();
}

#[test]
fn a_pause_survives_crashes_and_ends_on_time() {
    let mut world = World::with(json!({}));
    world.consume("S", json!({}));
    world.fill("S", 2, 1);
    let until = world.clock.unix + 600 * SECOND;
    world.must("CONSUMER.PAUSE.S.C", json!({ "pause_until": Time(until) }));
    for _ in 0..2 {
        world.crash();
        assert!(world.pulled("S").is_empty() && world.consumer("S")["paused"] == true);
        world.checkpoint();
    }
    let inbox = world.call("CONSUMER.MSG.NEXT.S.C", json!({ "batch": 2 }));
    world.pass(until - world.clock.unix - 10 * MILLISECOND);
    assert!(world.take(&inbox).is_empty());
    world.pass(20 * MILLISECOND);
    assert_eq!(sequences(&world.take(&inbox)), [1, 2]);
    let advisories = world.take("$JS.EVENT.ADVISORY.CONSUMER.PAUSE.S.C");
    assert_eq!(advisories.last().expect("an advisory").json()["paused"], false);
}

#[test]
fn a_reset_that_races_with_acks_survives_a_crash() {
    for seed in ringbolt_testkit::seeds::range(20) {
        let mut world = World::new(seed).having(json!({}));
        world.consume("S", json!({}));
        world.fill("S", 8, 1);
        let deliveries = world.pull("S", 6);
        let inbox = world.call("CONSUMER.RESET.S.C", json!({ "seq": 3 }));
        for delivery in &deliveries {
            world.steps(seed as usize % 5);
            world.send(&delivery.reply, "", "");
        }
        world.pass(seed % 2 * 40 * SECOND + SECOND);
        assert_eq!(world.take(&inbox)[0].json()["reset_seq"], 3);
        world.crash();
        assert_eq!(world.pulled("S"), [3, 4, 5, 6, 7, 8], "seed {seed}");
        assert_eq!(world.consumer("S")["delivered"]["consumer_seq"], 6);
    }
}

#[test]
fn a_blocked_no_wait_pull_ends_at_its_first_heartbeat() {
    let mut world = World::with(json!({}));
    world.consume("S", json!({ "max_ack_pending": 1 }));
    world.fill("S", 3, 1);
    let pull = json!({ "batch": 3, "no_wait": true, "expires": 20 * SECOND, "idle_heartbeat": 3 * SECOND });
    let inbox = world.call("CONSUMER.MSG.NEXT.S.C", pull);
    world.pass(2 * SECOND);
    assert_eq!(sequences(&world.take(&inbox)), [1]);
    world.pass(2 * SECOND);
    assert!(matches!(&world.take(&inbox)[..], [only] if only.headers.contains("404 No Messages")));
}

#[test]
fn a_rate_limit_allows_one_burst_and_then_its_rate() {
    let mut world = World::with(json!({ "max_msg_size": 1000 }));
    world.fill("S", 200, 1);
    world.consume("S", json!({ "deliver_subject": "d", "rate_limit_bps": 8000 }));
    let mut bytes = 0;
    for allowed in [1000, 2000, 3000, 4000] {
        let size = |sent: &Sent| sent.subject.len() + sent.reply.len() + sent.payload.len();
        bytes += world.take("d").iter().map(size).sum::<usize>();
        assert!((allowed - 100..=allowed + 10).contains(&bytes), "{bytes} of {allowed}");
        world.pass(SECOND);
    }
}

#[test]
fn sampling_reports_its_share_of_acks_with_their_delay() {
    let mut world = World::with(json!({}));
    world.consume("S", json!({ "sample_freq": "30%" }));
    world.fill("S", 500, 1);
    let deliveries = world.pull("S", 500);
    world.pass(2 * SECOND);
    deliveries.iter().for_each(|delivery| world.send_from("", &delivery.reply, "", b""));
    world.settle();
    let samples = world.take("$JS.EVENT.METRIC.CONSUMER.ACK.S.C");
    assert!((110..190).contains(&samples.len()), "{}", samples.len());
    assert_eq!(samples[0].json()["ack_time"].as_u64().map(|nanos| nanos / SECOND), Some(2));
}

#[test]
fn no_dead_letter_is_lost_in_a_crash() {
    for seed in ringbolt_testkit::seeds::range(10) {
        let mut world = World::new(seed).having(json!({ "retention": "workqueue" }));
        let metadata = json!({ "ringbolt.dead_letters": "true" });
        world.consume("S", json!({ "max_deliver": 2, "ack_wait": SECOND, "metadata": metadata }));
        world.fill("S", 12, 1);
        let mut stored = BTreeSet::new();
        for round in 0..60 {
            world.pull("S", 2).iter().take(1).for_each(|job| _ = world.send(&job.reply, "", "-NAK"));
            world.pass(SECOND);
            for letter in world.take("$DLQ.exhausted.S.0") {
                if round > 30 || world.dice.below(2) == 0 {
                    stored.insert(letter.header("Nats-Msg-Id").expect("an id").to_owned());
                    world.confirm_dead_letter(&letter);
                }
            }
            if round < 30 && world.dice.below(3) == 0 {
                world.steps(round % 7);
                world.crash();
            }
        }
        assert_eq!((stored.len(), world.sequences("S")), (12, vec![]), "seed {seed}");
    }
}

/// A durable group that has one message in flight at a time, and no member yet.
fn group(seed: u64) -> World {
    let mut world = World::new(seed).having(json!({ "retention": "workqueue" }));
    world.bus.reaches.insert(GROUP.to_owned(), Reach::Nobody);
    world.consume("S", json!({ "deliver_subject": GROUP, "max_ack_pending": 1, "ack_wait": 9 * SECOND }));
    world
}

fn next_job(world: &mut World) -> Sent {
    world.bus.reaches.clear();
    let mut polls = (0..20).map(|round| {
        world.pass(round.min(1) * SECOND);
        world.take(GROUP).pop()
    });
    polls.find_map(|job| job).expect("a job")
}

#[test]
fn a_group_delivers_by_priority_then_deadline_across_crashes() {
    for seed in ringbolt_testkit::seeds::range(12) {
        let (mut world, mut expected) = (group(seed), BTreeMap::new());
        world.turn_steps = [7, 4096][seed as usize % 2];
        for _ in 0..40 {
            let (lane, hours) = (world.dice.below(5), world.dice.below(8) as u64);
            let deadline = (hours < 3).then(|| world.clock.unix + (hours + 1) * 3600 * SECOND);
            let mut lines =
                deadline.map(|end| format!("Ringbolt-Deadline: {}\r\n", Time(end))).unwrap_or_default();
            lines.extend((lane != 2).then(|| format!("Ringbolt-Priority: {}\r\n", PRIORITIES[lane])));
            let sequence = world.publish("S.a", lines.trim_end(), "job");
            expected.insert((lane, deadline.unwrap_or(u64::MAX), sequence), sequence);
        }
        world.checkpoint();
        let info = world.must("CONSUMER.RESET.S.C", json!({}));
        assert_eq!((&info["num_pending"], &info["reset_seq"]), (&json!(40), &json!(1)));
        for sequence in expected.into_values() {
            if world.dice.below(6) == 0 {
                world.crash();
            }
            let job = next_job(&mut world);
            assert_eq!(job.sequence(), sequence, "seed {seed}");
            world.ask(&job.reply, "", "");
            world.check();
        }
        assert!(world.sequences("S").is_empty() && world.consumer("S")["num_pending"] == 0);
    }
}

#[test]
fn waiting_and_unacknowledged_jobs_expire_into_dead_letters() {
    let mut world = group(0);
    let lines = format!("Ringbolt-Deadline: {}", Time(world.clock.unix + 5 * SECOND));
    world.publish("S.a", "", "patient");
    (0..1500).for_each(|_| world.send_from("", "S.a", &lines, b"urgent"));
    assert_eq!(next_job(&mut world).sequence(), 2);
    world.pass(2 * SECOND);
    world.crash();
    assert_eq!(next_job(&mut world).payload, "patient");
    let mut deliveries = BTreeMap::<String, usize>::new();
    for _ in 0..20 {
        world.pass(100 * MILLISECOND);
        for letter in &world.take("$DLQ.expired.S.a") {
            *deliveries.entry(letter.header("Ringbolt-Deliveries").expect("a count").into()).or_default() +=
                1;
            confirm(&mut world, letter);
        }
    }
    assert_eq!((json!(deliveries), world.sequences("S")), (json!({ "0": 1499, "1": 1 }), vec![1]));
}

#[test]
fn odd_consumer_requests_leave_a_working_stream() {
    let numbers = [0, 1, 3, -1, 1 << 40, i64::MAX].map(Value::from);
    let words = ["", "g", "30%", "pinned_client", "overflow", "prioritized", "9999-01-01T00:00:00Z", "\r\n"];
    let fields = "seq group id priority min_pending min_ack_pending pause_until priority_policy \
                  priority_timeout sample_freq rate_limit_bps batch max_bytes";
    let fields: Vec<&str> = fields.split(' ').collect();
    let values = [&numbers[..], &words.map(Value::from)].concat();
    for seed in ringbolt_testkit::seeds::range(6) {
        let mut world = World::new(seed).having(json!({}));
        let config = match seed as usize % 4 {
            3 => json!({ "deliver_subject": GROUP }),
            policy => json!({ "priority_policy": words[3 + policy], "priority_groups": ["g"] }),
        };
        world.consume("S", config.clone());
        for _ in 0..300 {
            let mut pick = |count: usize| world.dice.below(count);
            let (field, value) = (fields[pick(fields.len())], &values[pick(values.len())]);
            let verb = ["PAUSE", "UNPIN", "RESET", "MSG.NEXT", "CREATE"][pick(5)];
            let mut body = match verb {
                "CREATE" => config.clone(),
                "MSG.NEXT" => json!({ "group": "g" }),
                _ => json!({}),
            };
            body[field] = value.clone();
            let body = if verb == "CREATE" { crate::client::consumer_config("S", body) } else { body };
            world.call(&format!("CONSUMER.{verb}.S.C"), body);
            let deadline = value.as_str().unwrap_or("1970-01-01T00:00:01").trim();
            world.publish("S.a", &format!("Ringbolt-Deadline: {deadline}"), "");
        }
        world.check();
        world.crash();
        assert_eq!(world.must("CONSUMER.RESET.S.C", json!({ "seq": 1 }))["num_pending"], 300, "seed {seed}");
    }
}

#[test]
fn a_flood_of_calls_and_a_full_disk_are_announced() {
    let mut world = World::new(0);
    // A host that pauses clients reaches the limit only with tens of megabytes of calls.
    world.bus.has_defaults = true;
    world.settings.memory_bytes_max = 1 << 20;
    let mut world = world.having(json!({}));
    (0..500).for_each(|_| drop(world.call("STREAM.INFO.S", json!({}))));
    assert_eq!(world.take("$JS.EVENT.ADVISORY.API.LIMIT_REACHED")[0].json()["dropped"], 1);
    world.disk.capacity = Some(300 << 10);
    while world.publish("S.a", "", &"x".repeat(3000)) < 10_000 {}
    assert!(!world.take("$JS.EVENT.ADVISORY.SERVER.OUT_OF_STORAGE").is_empty());
}

#[test]
fn finished_jobs_leave_a_work_queue_with_their_sourcing_consumer() {
    let mut world = World::with(json!({ "retention": "workqueue" }));
    world.consume("S", json!({}));
    let config = json!({ "name": "M", "deliver_subject": "copy", "direct": true, "sourcing": true });
    world.must("CONSUMER.CREATE.S.M", json!({ "stream_name": "S", "config": config }));
    world.fill("S", 2, 1);
    let job = world.pull("S", 1).remove(0);
    world.ask(&job.reply, "", "");
    world.crash();
    assert_eq!(world.sequences("S"), [1, 2]);
    world.must("CONSUMER.DELETE.S.M", json!({}));
    assert_eq!(world.sequences("S"), [2]);
}

#[test]
fn a_dead_letter_whose_message_is_gone_is_given_up() {
    let mut world = World::with(json!({}));
    let config =
        |filter| json!({ "filter_subject": filter, "metadata": { "ringbolt.dead_letters": "true" } });
    world.consume("S", config("S.a"));
    world.publish("S.a", "", "");
    let job = world.pull("S", 1).remove(0);
    world.consume("S", config("S.b"));
    world.must("STREAM.MSG.DELETE.S", json!({ "seq": 1 }));
    world.ask(&job.reply, "", "+TERM");
    assert_eq!(world.consumer("S")["num_ack_pending"], 0);
}

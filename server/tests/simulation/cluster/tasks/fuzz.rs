//! Random requests, records, jobs and acks, most of them invalid. The servers must go on serving tasks.

use super::fleet::Fleet;
use super::fleet::Version::Current;
use crate::simulation::cluster::world::{MILLISECOND, SECOND, World, publish};
use ringbolt_testkit::seeds;
use std::time::{Duration, Instant};

const VERBS: &str = "submit submit submit call wait get cancel retry retry list configure signal";
const IDS: &str = "a b c d e f g h %C3%A9";
const RECORDS: &str =
    "claimed submitted input final working.1 working.0 working.x error.1 error.4294967295 x";
const NAMES: &str = "Task-Id Task-Key Task-Deadline Task-Timeout Task-Wait Task-Generation Task-State \
    Task-Limit Task-Cursor Task-Attempts Task-Ack-Wait Task-Backoff Task-Ticket Task-Capability Task-Attempt \
    Task-Canceled Task-Error-Detail Task-Input-Headers task-id Ringbolt-Priority Ringbolt-Deadline \
    Ringbolt-Result Ringbolt-Ack Ringbolt-Reason Nats-Msg-Id Nats-TTL Other";
const VALUES: &str = " 0 1 2 -1 4294967295 18446744073709551615 99999999999999999999 0s 1ns 50ms 2s 2562047h \
    1ms..1s 1h..2562047h .. f a.b * > % %FF é true failed result critical 1970-01-01T00:00:00Z \
    9999-12-30T00:00:00Z $TASK.state.a.final";
const BODIES: &str = r#" +ACK -NAK +WPI +TERM -NAK_{"delay":9223372036854775807} -NAK_{"delay":-1} -NAK_{ é"#;

fn word(world: &mut World, words: &'static str) -> &'static str {
    world.pick(&Vec::from_iter(words.split(' ')))
}

/// One publish about the capability `f`. `acks` are the reply subjects of its jobs so far.
fn operation(world: &mut World, inbox: &str, acks: &[String]) -> String {
    let id = word(world, IDS);
    let mut headers = Vec::new();
    for _ in 0..world.pick(&[0, 0, 1, 1, 1, 2, 5]) {
        let value = word(world, VALUES).repeat(world.pick(&[1, 1, 1, 1, 1, 1, 1, 150]));
        headers.push(format!("{}: {value}", word(world, NAMES)));
    }
    let (subject, usual) = match world.below(12) {
        0 => (format!("$TASK.state.{id}.{}", word(world, RECORDS)), "Task-Capability: f".to_owned()),
        1 => ("$TASK.job.f".to_owned(), format!("Task-Id: {id}\r\nRingbolt-Result: $TASK.state.{id}.final")),
        2..5 if !acks.is_empty() => {
            let latest = acks.len() - 1 - world.below(acks.len().min(4));
            (acks[latest].clone(), "Other: x".to_owned())
        }
        _ => {
            let verb = word(world, VERBS);
            let name = if matches!(verb, "list" | "configure") { "Other" } else { "Task-Id" };
            (format!("$TASKAPI.{verb}{}", word(world, ".f .f .f .f .f .f .f.g .é ")), format!("{name}: {id}"))
        }
    };
    if world.below(8) > 0 {
        headers.push(usual);
    }
    let reply = if world.below(8) > 0 { inbox } else { "" };
    let body = word(world, BODIES).replace('_', " ").repeat(world.pick(&[1, 1, 1, 300]));
    publish(format!("{subject} {reply}").trim_end(), &headers.join("\r\n"), &body)
}

fn fuzz(mut fleet: Fleet) {
    fleet.configure(&[]);
    fleet.add_worker(Current, 1);
    for round in 0..3 {
        let mut socket = None;
        fleet.eventually("a node", |fleet| {
            socket = fleet.connect();
            socket.is_some()
        });
        let socket = socket.expect("a connection");
        fleet.write(socket, "SUB $TASK.job.f task-f;ack;durable;task;slots=4 jobs\r\n");
        let mut acks = Vec::new();
        for _ in 0..200 {
            let text = operation(&mut fleet.site, &format!("inbox.{socket}.x"), &acks);
            fleet.write(socket, &text);
            let millis = fleet.site.pick(&[0, 0, 1, 30]);
            fleet.pass(millis * MILLISECOND);
            acks.extend(fleet.read(socket).into_iter().map(|job| job.reply).filter(|ack| !ack.is_empty()));
        }
        fleet.site.close(socket);
        // The next leader reads whatever has been stored.
        let leader = fleet.leader("TASKS");
        fleet.crash(leader, SECOND);
        let id = format!("healthy{round}");
        fleet.submit(&id, &[], "echo");
        fleet.ends(&id, "completed");
        assert!(fleet.request("$TASKAPI.list", &[], "").task_json()["tasks"].is_array());
    }
}

#[test]
fn random_requests_do_not_disturb_another_capability() {
    let Some(seconds) = seeds::number("RINGBOLT_FUZZ_SECONDS") else { return Fleet::each(2).for_each(fuzz) };
    let end = Instant::now() + Duration::from_secs(seconds);
    for seed in (seeds::first()..).take_while(|_| Instant::now() < end) {
        fuzz(Fleet::by_seed(World::new(seed)));
    }
}

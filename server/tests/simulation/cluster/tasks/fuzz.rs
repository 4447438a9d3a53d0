//! Random requests, records, jobs and acks, most of them invalid. The servers must go on serving tasks.

use super::fleet::Fleet;
use crate::simulation::cluster::world::{MILLISECOND, Message, World, publish};
use ringbolt_testkit::seeds;
use std::time::{Duration, Instant};

const VERBS: &str = "submit submit submit call wait get cancel retry retry list configure signal signal \
    resume checkpoint children write write output schedule unschedule schedules inspect delete delete";
const IDS: &str = "a b c d e f g h %C3%A9";
const RECORDS: &str = "claimed submitted input final working.1 working.0 working.x error.1 error.4294967295 \
    x step checkpoint signal.1 signal.0 child output";
const NAMES: &str = "Task-Id Task-Key Task-Deadline Task-Timeout Task-Wait Task-Generation Task-State \
    Task-Limit Task-Cursor Task-Attempts Task-Ack-Wait Task-Backoff Task-Ticket Task-Capability Task-Attempt \
    Task-Canceled Task-Error-Detail Task-Input-Headers task-id Ringbolt-Priority Ringbolt-Deadline \
    Ringbolt-Result Ringbolt-Ack Ringbolt-Reason Nats-Msg-Id Nats-TTL Other Task-Tenant Task-Delay \
    Task-Start Task-Parent Task-Parent-Capability Task-Signal Task-Signal-Id Task-Until Task-Run Task-Step \
    Task-Resume Task-Suspend Task-Children Task-Child Task-Note Task-Holds-Key Task-Key-Hash Task-Origin \
    Task-Pause Task-Chunk Task-Lengths Task-Rate Task-Concurrency Task-Tenant-Concurrency Task-Tenant-Rate \
    Task-Tenant-Tasks Task-Schedule Task-Cron Task-Time-Zone Ringbolt-Compression Nats-Task-Denied \
    Nats-Task-Author Task-Question Task-Cancel Task-Only-Awaited Task-Keep Task-Overlap Task-Hand-Back \
    Task-Pause-Scope Task-Series Task-Deleted Nats-Task-Kept Nats-Task-Parent-Run Nats-Task-Claim \
    Nats-Task-Deletion Task-Erase";
const VALUES: &str = " 0 1 2 -1 4294967295 18446744073709551615 99999999999999999999 0s 1ns 50ms 2s 2562047h \
    1ms..1s 1h..2562047h .. f a.b * > % %FF é true failed result critical 1970-01-01T00:00:00Z \
    9999-12-30T00:00:00Z $TASK.state.a.final a signal suspended 1.1.1 0.0.9999999999999999999 1,0,3 , +1 \
    1+18446744073709551615 4294967295,1 5/1s 1/0s 4294967295/1ns @daily @every_1ns 0_0_30_2_* Europe/Berlin \
    tenant skip asking @every_1e308d 0_2_*_*_?";
/// Payloads for a forged record `step`.
const STEPS: &str = r#"{} {"number":4294967295,"waiting":{"children":true,"until":1,"note":"%"}}
    {"number":2,"key":1,"has_checkpoint":true,"children":{"start":0,"end":18446744073709551615}}
    {"deadline":18446744073709551615,"received":{"name":"","number":0,"slot":18446744073709551615}}"#;
const BODIES: &str = r#" +ACK -NAK +WPI +TERM -NAK_{"delay":9223372036854775807} -NAK_{"delay":-1} -NAK_{ é"#;

fn word(world: &mut World, words: &'static str) -> &'static str {
    world.pick(&Vec::from_iter(words.split(' ')))
}

/// Headers with which a verb or an ack is valid.
fn usual_headers(world: &mut World, verb: &str, id: &str, job: Option<&Message>) -> String {
    let of_job = |name| job.and_then(|job| job.header(name)).unwrap_or(id);
    let choices = match verb {
        "list" => "Other:x Task-Parent:ID Nats-Task-Denied:*.a_f Task-Tenant:a Task-State:suspended",
        "schedules" => "Other:x Task-Cursor:1 Nats-Task-Denied:>",
        "configure" => {
            "Task-Rate:50/1s Task-Concurrency:2 Task-Pause:0s Task-Tenant-Rate:9/1s Task-Tenant-Tasks:2 \
             Task-Tenant:a;Task-Tenant-Concurrency:1"
        }
        "schedule" => {
            "Task-Schedule:ID;Task-Cron:@every_1s Task-Schedule:ID;Task-Cron:@daily;Task-Time-Zone:UTC"
        }
        "delete" => {
            "Task-Id:ID Task-Id:JOB;Task-Cancel:true Task-Tenant:a;Task-Cancel:true \
             Task-Cancel:true Task-Cancel:false;Nats-Task-Deletion:ID"
        }
        "unschedule" => "Task-Schedule:ID",
        "submit" => {
            "Task-Id:ID Task-Id:ID;Task-Delay:40ms Task-Tenant:a;Task-Key:ID \
             Task-Id:ID;Task-Parent:JOB;Task-Parent-Capability:f"
        }
        "output" => "Task-Id:JOB Task-Id:JOB;Task-Cursor:+1;Task-Wait:50ms",
        "write" => {
            "Task-Id:JOB;Task-Run:RUN;Task-Chunk:0 Task-Id:JOB;Task-Run:RUN;Task-Chunk:1;Task-Lengths:1,3"
        }
        "resume" | "checkpoint" | "children" => "Task-Id:JOB;Task-Run:RUN",
        "ack" => {
            "Other:x Other:x Task-Pause:9ms END;Task-Signal:* END;Task-Children:true END;Task-Delay:9ms \
             Task-Pause:9ms;Task-Pause-Scope:tenant Task-Hand-Back:true Nats-Task-Claim:RUN"
        }
        _ => "Task-Id:ID",
    };
    let chosen = word(world, choices).replace("END", "Ringbolt-Ack:result;Task-Suspend:true");
    let lines = chosen.split(';').map(|line| {
        let (name, value) = line.split_once(':').expect("a header");
        let value = match value {
            _ if world.below(8) == 0 => word(world, VALUES),
            "ID" => id,
            "JOB" => of_job("Task-Id"),
            "RUN" => of_job("Task-Run"),
            _ => value,
        };
        format!("{name}: {}", value.replace('_', " "))
    });
    Vec::from_iter(lines).join("\r\n")
}

/// The payload of a deletion, with a byte missing in some.
fn list(world: &mut World) -> String {
    let entries = (0..world.below(6)).map(|_| {
        let id = word(world, "a b c d e f g h é % \\u0000 \\ud800 ");
        let generation = word(world, "null null null null 1 1 2 0 -1 18446744073709551615");
        format!(r#"{{"id":"{id}","generation":{generation}}}"#)
    });
    let text = format!("[{}]", Vec::from_iter(entries).join(","));
    let missing = world.below(8 * text.len());
    text.char_indices().filter(|&(place, _)| place != missing).map(|(_, letter)| letter).collect()
}

/// One publish about the capability `f`, which has delivered these jobs so far.
fn operation(world: &mut World, inbox: &str, jobs: &[Message]) -> String {
    let id = word(world, IDS);
    let job = jobs.iter().nth_back(world.pick(&[0, 0, 0, 1, 2, 3]));
    let mut headers = Vec::new();
    for _ in 0..world.pick(&[0, 0, 0, 0, 0, 1, 1, 2, 5]) {
        let value = word(world, VALUES).repeat(world.pick(&[1, 1, 1, 1, 1, 1, 1, 150]));
        headers.push(format!("{}: {value}", word(world, NAMES)));
    }
    let (subject, usual) = match (world.below(12), job) {
        (0, _) => {
            let owner = word(world, "  ~1");
            (format!("$TASK.state.{id}{owner}.{}", word(world, RECORDS)), "Task-Capability: f".to_owned())
        }
        (1, _) => {
            ("$TASK.job.f".to_owned(), format!("Task-Id: {id}\r\nRingbolt-Result: $TASK.state.{id}.final"))
        }
        (2..4, Some(job)) => (job.reply.clone(), usual_headers(world, "ack", id, Some(job))),
        _ => {
            let verb = word(world, VERBS);
            let subject = format!("$TASKAPI.{verb}{}", word(world, ".f .f .f .f .f .f .f .f .f.g .é "));
            (subject, usual_headers(world, verb, id, job))
        }
    };
    if world.below(8) > 0 {
        headers.push(usual);
    }
    let reply = if world.below(8) > 0 { inbox } else { "" };
    let body = match subject.ends_with(".step") {
        true => word(world, STEPS).to_owned(),
        false if subject.contains("delete") && world.below(2) == 0 => list(world),
        false => word(world, BODIES).replace('_', " ").repeat(world.pick(&[0, 0, 0, 1, 1, 1, 300])),
    };
    publish(format!("{subject} {reply}").trim_end(), &headers.join("\r\n"), &body)
}

fn fuzz(mut fleet: Fleet) {
    fleet.configure(&[]);
    fleet.add_worker(1);
    for round in 0..3 {
        let mut socket = None;
        fleet.eventually("a node", |fleet| {
            socket = fleet.connect();
            socket.is_some()
        });
        let socket = socket.expect("a connection");
        fleet.write(socket, "SUB $TASK.job.f task-f;ack;durable;task;slots=4 jobs\r\n");
        let mut jobs = Vec::new();
        for _ in 0..400 {
            let text = operation(&mut fleet.site, &format!("inbox.{socket}.x"), &jobs);
            fleet.write(socket, &text);
            let millis = fleet.site.pick(&[0, 0, 1, 30]);
            fleet.pass(millis * MILLISECOND);
            jobs.extend(fleet.read(socket).into_iter().filter(|job| !job.reply.is_empty()));
        }
        fleet.site.close(socket);
        // The next leader reads whatever has been stored.
        fleet.crash_ledger();
        let id = format!("healthy{round}");
        fleet.submit(&id, &[], "agent 0 fork");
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

//! Accepted tasks exceed a quota by a bounded amount, which no other account pays for.

use super::support::{ask, json_of, request, status, submit};
use crate::simulation::cluster::guards::site::{A, B, FAR, Hop, Site};
use crate::simulation::cluster::world::{Message, SECOND, World, publish};
use ringbolt_server::sim::cluster::{Host, Socket};
use ringbolt_streams::AccountLimits;
use serde_json::json;

const ADMIN: (Host, &str) = (FAR, "A");
const QUOTA_BYTES: u64 = 128 << 10;
const LARGE_BYTES: usize = 14_000;
const TASKS: usize = 24;

/// The quotas of `A` and `B` add up to the server's limit.
fn share_the_server(world: &mut World) {
    world.payload_bytes_max = 16 << 10;
    world.stored_bytes_max = Some(2 * QUOTA_BYTES);
    for account in [A, B] {
        let limits = AccountLimits { max_storage: QUOTA_BYTES as i64, ..AccountLimits::NONE };
        world.access.allow_streams(account, Some(limits));
    }
    world.access.allow_streams(3, Some(AccountLimits { max_storage: 1 << 30, ..AccountLimits::NONE }));
}

fn start_tasks(site: &mut Site, at: (Host, &str)) -> (Socket, Vec<Message>) {
    (0..TASKS).for_each(|number| submit(site, at, &number.to_string()));
    let join = format!("SUB $TASK.job.echo task-echo;ack;durable;task;slots={TASKS} 1\r\n");
    let member = site.client(at.0, at.1, &join);
    (member, site.exactly(TASKS, member))
}

fn run_of(job: &Message) -> String {
    ["Task-Id", "Task-Run"]
        .map(|name| format!("{name}: {}", job.header(name).expect("a header")))
        .join("\r\n")
}

/// What a worker or a caller sends to store much for a running task.
fn growth(way: &str, job: &Message) -> String {
    const SUSPEND: &str = "Ringbolt-Ack: result\r\nTask-Suspend: true\r\nTask-Signal: signal";
    let large = &"x".repeat(LARGE_BYTES);
    match way {
        "checkpoint" => publish("$TASKAPI.checkpoint.echo", &run_of(job), large),
        "result" => publish(&job.reply, "Ringbolt-Ack: result", large),
        "suspension" => publish(&job.reply, SUSPEND, large),
        "error" => publish(&job.reply, &format!("Task-Error-Detail: {large}"), "+TERM why"),
        _ => publish(&job.reply, SUSPEND, ""),
    }
}

#[test]
fn no_record_takes_an_account_far_beyond_its_quota_or_takes_from_another() {
    for way in ["checkpoint", "result", "suspension", "error", "signal"] {
        for mut site in Site::each(&[Hop::Shard, Hop::Route], share_the_server) {
            let (member, jobs) = start_tasks(&mut site, ADMIN);
            site.say(member, &String::from_iter(jobs.iter().map(|job| growth(way, job))));
            site.run(2 * SECOND);
            for number in (0..TASKS).filter(|_| way == "signal") {
                let id = &format!("Task-Id: {number}");
                let answer = request(&mut site, ADMIN, "$TASKAPI.signal.echo", id, &"x".repeat(LARGE_BYTES));
                assert!(matches!(status(&answer), 200 | 507), "{answer:?}");
            }
            let replicas = if site.hop == Hop::Shard { 1 } else { 3 };
            let bound = QUOTA_BYTES / 4 * 5 / replicas + 512 * TASKS as u64;
            let bytes = site.state("A", "TASKS", "bytes");
            assert!((bound / 2..=bound).contains(&bytes), "{way}: {bytes} bytes, against {bound}");
            site.create_stream("B", "OWN", json!({}));
            for _ in 0..QUOTA_BYTES as usize / LARGE_BYTES {
                let answer = request(&mut site, (FAR, "B"), "OWN", "", &"x".repeat(LARGE_BYTES));
                assert!(!answer.body.contains("error"), "{way}: {answer:?}");
            }
        }
    }
}

#[test]
fn a_task_beyond_the_bound_fails_with_the_cause_and_can_be_retried() {
    // The account `C` has a quota far above the server's limit.
    for at in [ADMIN, (FAR, "C")] {
        for mut site in Site::each(&[Hop::Shard], share_the_server) {
            let (member, jobs) = start_tasks(&mut site, at);
            let large = &"x".repeat(LARGE_BYTES);
            let save = |site: &mut Site, job| {
                status(&request(site, at, "$TASKAPI.checkpoint.echo", &run_of(job), large))
            };
            let failed = jobs.iter().position(|job| save(&mut site, job) == 410).expect("a task fails");
            let id = &format!("Task-Id: {failed}");
            let task = json_of(&ask(&mut site, at, "get", id));
            assert_eq!(task["state"], "failed");
            assert!(task["error"].as_str().is_some_and(|text| text.contains("storage limit")), "{task}");
            // What only replaces a task's records still fits.
            assert_eq!(save(&mut site, &jobs[0]), 200);
            site.say(member, &growth("result", &jobs[0]));
            assert_eq!(&ask(&mut site, at, "wait", "Task-Id: 0").body, large);
            for job in &jobs[1..failed] {
                site.say(member, &publish(&job.reply, "", "+ACK"));
            }
            site.run(2 * SECOND);
            assert_eq!(json_of(&ask(&mut site, at, "retry.echo", id))["generation"], 2);
        }
    }
}

#[test]
fn a_task_beyond_the_bound_does_not_record_runs_without_end() {
    for mut site in Site::each(&[Hop::Shard], share_the_server) {
        ask(&mut site, ADMIN, "configure.echo", "Task-Attempts: 100");
        let (member, mut jobs) = start_tasks(&mut site, ADMIN);
        site.say(member, &String::from_iter(jobs[..8].iter().map(|job| growth("checkpoint", job))));
        while !jobs.is_empty() {
            for job in jobs.iter().filter(|job| !job.reply.is_empty()) {
                site.write(member, publish(&job.reply, "", r#"-NAK {"delay": 1000000}"#).as_bytes());
            }
            site.run(SECOND / 4);
            jobs = site.messages(member);
        }
        let bytes = site.state("A", "TASKS", "bytes");
        assert!(bytes <= QUOTA_BYTES / 4 * 5 + 2048 * TASKS as u64, "{bytes}");
    }
}

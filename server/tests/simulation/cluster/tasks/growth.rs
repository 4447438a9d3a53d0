//! Many tasks or schedules cost no other request its time, and no other stream its memory.

use super::callers::is_success;
use super::fleet::{Fleet, MINUTE, QUEUE};
use crate::simulation::cluster::world::{MILLISECOND, Message, SECOND, World};
use ringbolt_server::sim::some_steps;
use ringbolt_shard::metrics::Counter;
use serde_json::json;
use std::ops::Range;

const DELAYED: &str = "Task-Delay: 24h";

impl Fleet {
    /// Sends a request for each number, which replaces `#` in the headers. Returns the first refusal.
    fn try_each(&mut self, verb: &str, numbers: Range<usize>, headers: &[&str]) -> Option<Message> {
        // A recount takes as long as the state is large.
        self.site.events_per_check = 1 << 14;
        let subject = format!("$TASKAPI.{verb}.c");
        for batch in Vec::from_iter(numbers).chunks(50) {
            let lines = |number: &usize| headers.join("\r\n").replace('#', &number.to_string());
            let body = if verb == "submit" { "echo" } else { "" };
            let tickets = Vec::from_iter(batch.iter().map(|it| self.send(&subject, &[&lines(it)], body)));
            let answers = Vec::from_iter(tickets.into_iter().map(|ticket| self.answer(ticket)));
            if let Some(refusal) = answers.into_iter().find(|answer| !is_success(answer)) {
                return Some(refusal);
            }
        }
        None
    }

    /// Like [`Fleet::try_each`], for requests that must succeed. Returns the steps of all servers for each.
    #[track_caller]
    pub fn ask_each(&mut self, verb: &str, numbers: Range<usize>, headers: &[&str]) -> usize {
        let before = self.site.steps;
        let refusal = self.try_each(verb, numbers.clone(), headers);
        assert!(refusal.is_none(), "{refusal:?}");
        (self.site.steps - before) / numbers.len()
    }

    /// The sum over all nodes.
    fn total(&mut self, counter: Counter) -> u64 {
        (0..self.site.nodes).map(|host| self.site.count(host, counter)).sum()
    }

    fn cancel_all(&mut self) {
        self.api(&format!("STREAM.PURGE.{QUEUE}"), &json!({}));
    }
}

/// Has many tasks expire together, and returns the part of them in percent that outlasts a submission.
fn submit_during_expiry(fleet: &mut Fleet, lowers_max_age: bool) -> u64 {
    fleet.ask_each("submit", 0..8000, &["Task-Id: t#", DELAYED]);
    fleet.cancel_all();
    let mut config = fleet.api("STREAM.INFO.TASKS", &json!({}))["config"].take();
    config["max_age"] = (20 * SECOND).into();
    config["duplicate_window"] = SECOND.into();
    let leader = fleet.leader("TASKS");
    let stored = fleet.site.count(leader, Counter::StreamMessages);
    if lowers_max_age {
        fleet.pass(21 * SECOND);
        fleet.send("$JS.API.STREAM.UPDATE.TASKS", &[], &config.to_string());
    } else {
        fleet.api("STREAM.UPDATE.TASKS", &config);
        fleet.site.suspend(21 * SECOND);
    }
    fleet.site.event_steps_max = 0;
    let end = fleet.now() + MINUTE;
    while fleet.site.count(leader, Counter::StreamMessages) == stored {
        assert!(fleet.now() < end, "nothing expires");
        fleet.site.run(MILLISECOND / 10);
    }
    fleet.submit("new", &[DELAYED], "");
    let left = fleet.site.count(leader, Counter::StreamMessages);
    let records = 3 * u64::from(fleet.site.nodes);
    assert!(fleet.within(MINUTE, |fleet| fleet.total(Counter::StreamMessages) == records));
    let (turn_steps, _) = some_steps(fleet.site.seed);
    let most = fleet.site.event_steps_max;
    assert!((1..turn_steps as usize + 8192).contains(&most), "a turn has taken {most} steps");
    assert_eq!(fleet.verb("get", "t7999", &[], "").task_status(), 404);
    fleet.verb("cancel", "new", &[], "");
    100 * left / stored
}

#[test]
fn tasks_expire_in_portions_between_which_submissions_pass() {
    for mut fleet in Fleet::each(2) {
        assert!(submit_during_expiry(&mut fleet, true) > 25);
    }
    for world in World::each(1) {
        assert!(submit_during_expiry(&mut Fleet::new(world, 1), false) > 25);
    }
}

#[test]
fn jobs_that_wait_for_their_expiry_hold_up_no_other_and_run_if_the_clock_returns() {
    for mut fleet in Fleet::each(2) {
        fleet.configure(&[]);
        fleet.pass(SECOND);
        // Only so many failures can be under way, and these now take their time.
        fleet.update("DEAD_LETTERS", &[("max_msg_size", 1)]);
        let due = ["Task-Id: a#", "Task-Tenant: a", "Task-Deadline: 1h"];
        fleet.ask_each("submit", 0..600, &due);
        fleet.ask_each("submit", 600..900, &[&due[..], &["Task-Key: k#"]].concat());
        fleet.put_clocks_ahead(120 * MINUTE);
        fleet.add_worker(4);
        fleet.pass(3 * SECOND);
        for (id, headers) in [("b", &["Task-Tenant: b"][..]), ("n", &[]), ("later", &["Task-Tenant: a"])] {
            fleet.submit(id, headers, "echo");
            fleet.await_starts(id, 1, SECOND);
        }
        assert_eq!((fleet.starts.len(), &fleet.get("a899")["state"]), (3, &json!("submitted")));
        fleet.put_clocks_ahead(0);
        fleet.ends("a899", "completed");
    }
}

#[test]
fn removing_a_schedule_costs_the_same_among_many() {
    for mut fleet in Fleet::each(2) {
        let plan = ["Task-Schedule: s#", "Task-Cron: @every 1000h"];
        let [few, many] = [0..100, 100..2000].map(|numbers| {
            fleet.ask_each("schedule", numbers.clone(), &plan);
            fleet.ask_each("unschedule", numbers.end - 50..numbers.end, &plan[..1])
        });
        assert!(many < few + few / 4, "{few} and {many} steps");
        assert_eq!(fleet.api("STREAM.INFO.TASK_SCHEDULES", &json!({}))["state"]["messages"], 1900);
    }
}

#[test]
fn delayed_tasks_leave_memory_for_other_streams_and_for_running_tasks() {
    for mut world in World::each(2) {
        world.stream_memory_bytes_max = 1 << 20;
        let mut fleet = Fleet::by_seed(world);
        let other =
            json!({ "name": "OTHER", "subjects": ["other.*"], "num_replicas": fleet.site.replicas() });
        fleet.api("STREAM.CREATE.OTHER", &other);
        fleet.add_worker(2);
        fleet.submit("parent", &[], "hold");
        fleet.running_job("parent");
        assert_eq!(fleet.total(Counter::StreamTaskMemoryFull), 0);
        let headers = ["Task-Id: t#", DELAYED];
        fleet.try_each("submit", 0..20_000, &headers).expect("the memory fills");
        // Requests take memory too, so the last tasks come one by one.
        let refusal = (20_000..22_000).find_map(|it| fleet.try_each("submit", it..it + 1, &headers));
        let refusal = refusal.expect("the memory fills");
        assert!(refusal.task_status() == 507 && refusal.body.contains("memory_bytes_max"), "{refusal:?}");
        assert_eq!(fleet.total(Counter::StreamTaskMemoryFull), 1);

        for number in 0..100 {
            let ticket = fleet.send(&format!("other.{number}"), &[&format!("Nats-Msg-Id: {number}")], "");
            fleet.succeed(ticket);
        }
        fleet.add_child("parent", "child", "echo");
        fleet.ends("child", "completed");
        assert!(fleet.end_run("parent", &["Ringbolt-Ack: result"], "done"));
        fleet.ends("parent", "completed");

        fleet.cancel_all();
        fleet.submit("next", &[], "echo");
        assert_eq!(fleet.total(Counter::StreamTaskMemoryFull), 0);
    }
}

fn submit_to_queues(fleet: &mut Fleet, queues: usize, round: usize) {
    let tickets = Vec::from_iter((0..queues).map(|queue| {
        let id = format!("Task-Id: t{queues}-{round}-{queue}");
        fleet.send(&format!("$TASKAPI.submit.q{queue}"), &[&id], "")
    }));
    for ticket in tickets {
        fleet.succeed(ticket);
    }
}

/// The steps of all servers in a tenth of a second, soon after each of so many queues has got a job.
fn steps_after_jobs(fleet: &mut Fleet, queues: usize) -> usize {
    let measure = |round| {
        submit_to_queues(fleet, queues, round);
        fleet.pass(130 * MILLISECOND);
        let before = fleet.site.steps;
        fleet.pass(100 * MILLISECOND);
        let steps = fleet.site.steps - before;
        fleet.pass(SECOND);
        steps
    };
    // Some rounds meet the creation of the queues, or the work of each second.
    (0..4).map(measure).min().expect("there are rounds")
}

#[test]
fn replicated_queues_rest_soon_after_a_job() {
    for world in World::each(1) {
        let fleet = &mut Fleet::new(world, 3);
        let [one, many] = [1, 16].map(|queues| steps_after_jobs(fleet, queues));
        assert!(many < 2 * one, "{one} steps for one queue, and {many} for 16");
    }
}

#[test]
fn a_leader_whose_queue_rests_between_jobs_does_not_count_as_stuck() {
    for world in World::each(1) {
        let fleet = &mut Fleet::new(world, 3);
        for round in 0..40 {
            submit_to_queues(fleet, 16, round);
            fleet.pass(300 * MILLISECOND);
        }
        assert_eq!(fleet.site.logged("stops leading"), 0);
    }
}

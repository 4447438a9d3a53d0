//! The queue's part in steps: the headers of a run and the keys of suspended tasks.

use super::fleet::{DAY, Fleet, QUEUE};
use super::steps::restart_all;
use crate::simulation::cluster::world::{Message, SECOND, World, publish};
use ringbolt_server::sim::cluster::Socket;

const SUSPENSION: &str = "Ringbolt-Ack: result\r\nTask-Suspend: true\r\nTask-Signal: *";
const KEY: &str = "Task-Key: k";

/// A member of the queue that does only what its test says.
#[derive(Clone, Copy)]
pub struct Puppet(pub Socket);

impl Puppet {
    pub fn join(fleet: &mut Fleet) -> Puppet {
        let mut socket = None;
        fleet.eventually("a node", |fleet| {
            socket = fleet.connect();
            socket.is_some()
        });
        let socket = socket.expect("it has connected");
        fleet.write(socket, "SUB $TASK.job.c task-c;ack;durable;task;slots=4 jobs\r\n");
        Puppet(socket)
    }

    /// Waits, and returns the jobs that have arrived, which must be those of these tasks.
    #[track_caller]
    pub fn gets<const N: usize>(self, fleet: &mut Fleet, seconds: u64, ids: [&str; N]) -> [Message; N] {
        fleet.pass(seconds * SECOND);
        let mut jobs = fleet.read(self.0);
        jobs.retain(|job| !job.reply.is_empty());
        assert_eq!(Vec::from_iter(jobs.iter().filter_map(|job| job.header("Task-Id"))), ids);
        jobs.try_into().expect("each job has an id")
    }

    pub fn answers(self, fleet: &mut Fleet, job: &Message, headers: &str, body: &str) {
        fleet.write(self.0, &publish(&job.reply, headers, body));
    }
}

/// Submits the task `holder`, and suspends it.
fn suspend_holder(fleet: &mut Fleet) -> Puppet {
    fleet.submit("holder", &[KEY], "");
    let worker = Puppet::join(fleet);
    let [job] = worker.gets(fleet, 2, ["holder"]);
    worker.answers(fleet, &job, SUSPENSION, "state");
    fleet.verb("wait", "holder", &["Task-Until: signal"], "");
    worker
}

#[test]
fn only_a_job_that_may_have_run_before_asks_its_worker_to_resume() {
    for mut fleet in Fleet::each(2) {
        fleet.submit("t", &[KEY], "");
        let worker = Puppet::join(&mut fleet);
        let [first] = worker.gets(&mut fleet, 2, ["t"]);
        assert_eq!(first.header("Task-Resume"), None);
        let mut last = first;
        for (headers, attempt) in [("Task-Pause: 1s", "1"), ("", "2")] {
            worker.answers(&mut fleet, &last, headers, "-NAK");
            let [job] = worker.gets(&mut fleet, 2, ["t"]);
            let run = Vec::from_iter(job.header("Task-Run").expect("a run").split('.'));
            assert_eq!((Some(run[0]), run[1]), (job.header("Task-Ticket"), attempt));
            assert_ne!(job.header("Task-Run"), last.header("Task-Run"));
            assert_eq!(job.header("Task-Resume"), Some("true"));
            last = job;
        }
    }
}

#[test]
fn headers_that_a_client_has_copied_into_its_job_have_no_effect() {
    for mut fleet in Fleet::each(1) {
        let worker = suspend_holder(&mut fleet);
        let copied = [KEY, "task-run: 1.2.3", "Task-Step: 2", "Task-Holds-Key: true", "Task-Resume: true"];
        fleet.send_old_task("copy", &copied, "");
        worker.gets(&mut fleet, 2, []);
        fleet.verb("cancel", "holder", &[], "");
        let [job] = worker.gets(&mut fleet, 1, ["copy"]);
        assert!(job.header("Task-Run").is_some_and(|run| run.starts_with("0.1.")), "{job:?}");
        assert!(copied[1..].iter().all(|line| !job.headers.contains(line)), "{job:?}");
    }
}

#[test]
fn a_suspended_task_keeps_its_key_when_either_leader_crashes() {
    for mut fleet in Fleet::each(2) {
        let mut worker = suspend_holder(&mut fleet);
        fleet.submit("next", &[KEY], "");
        fleet.submit("brief", &[KEY, "Task-Deadline: 2s"], "");
        assert_eq!(fleet.ends("brief", "failed")["reason"], "expired");
        for stream in [QUEUE, "TASKS"] {
            let leader = fleet.leader(stream);
            fleet.crash(leader, 5 * SECOND);
            worker.gets(&mut fleet, 5, []);
            fleet.site.close(worker.0);
            worker = Puppet::join(&mut fleet);
            worker.gets(&mut fleet, 3, []);
        }
        fleet.submit("other", &["Task-Key: other"], "");
        fleet.verb("signal", "holder", &[], "");
        let [_, step] = worker.gets(&mut fleet, 2, ["other", "holder"]);
        worker.answers(&mut fleet, &step, "", "+ACK");
        worker.gets(&mut fleet, 1, ["next"]);
    }
}

#[test]
fn a_canceled_step_keeps_its_key_until_its_handler_has_stopped() {
    for mut fleet in Fleet::each(2) {
        let worker = suspend_holder(&mut fleet);
        fleet.submit("next", &[KEY], "");
        fleet.verb("signal", "holder", &[], "");
        let [step] = worker.gets(&mut fleet, 1, ["holder"]);
        fleet.verb("cancel", "holder", &[], "");
        fleet.order(&format!("STREAM.LEADER.STEPDOWN.{QUEUE}"));
        worker.gets(&mut fleet, 8, []);
        worker.answers(&mut fleet, &step, "", "-NAK");
        worker.gets(&mut fleet, 1, ["next"]);
    }
}

#[test]
fn purging_the_records_frees_their_keys() {
    for mut fleet in Fleet::each(2) {
        let worker = suspend_holder(&mut fleet);
        fleet.send_verb("submit", "next", &[KEY], "");
        worker.gets(&mut fleet, 1, []);
        fleet.order("STREAM.PURGE.TASKS");
        worker.gets(&mut fleet, 5, ["next"]);
    }
}

#[test]
fn tasks_that_join_a_held_key_outlast_the_default_deadline() {
    for mut fleet in Fleet::each(1) {
        let worker = suspend_holder(&mut fleet);
        fleet.update("TASKS", &[("max_age", 10 * SECOND), ("duplicate_window", SECOND)]);
        fleet.submit("next", &[KEY], "");
        fleet.submit("delayed", &[KEY, "Task-Delay: 1s"], "");
        worker.gets(&mut fleet, 12, []);
        fleet.verb("signal", "holder", &[], "");
        for id in ["holder", "next", "delayed"] {
            let [job] = worker.gets(&mut fleet, 1, [id]);
            worker.answers(&mut fleet, &job, "", "+ACK");
            fleet.ends(id, "completed");
        }
        fleet.submit("unanswered", &[KEY], "");
        assert_eq!(fleet.ends("unanswered", "failed")["reason"], "expired");
    }
}

#[test]
fn tasks_that_were_queued_before_a_suspension_outlast_the_default_deadline() {
    for mut fleet in Fleet::each(4) {
        let fleet = &mut fleet;
        fleet.submit("holder", &[KEY], "");
        fleet.update("TASKS", &[("max_age", 20 * SECOND), ("duplicate_window", SECOND)]);
        fleet.submit("second", &[KEY], "");
        fleet.submit("hurried", &[KEY, "Task-Deadline: 10s"], "");
        fleet.submit("third", &[KEY], "");
        fleet.update("TASKS", &[("max_age", 1000 * SECOND)]);
        let worker = Puppet::join(fleet);
        let [job] = worker.gets(fleet, 2, ["holder"]);
        worker.answers(fleet, &job, SUSPENSION, "state");
        worker.gets(fleet, 12, []);
        assert_eq!(fleet.ends("hurried", "failed")["reason"], "expired");
        fleet.site.close(worker.0);
        fleet.verb("cancel", "holder", &[], "");
        // The queue must learn of the later deadlines again, although no task holds the key by now.
        let leader = fleet.leader(QUEUE);
        fleet.crash(leader, SECOND);
        fleet.pass(10 * SECOND);
        let worker = Puppet::join(fleet);
        for id in ["second", "third"] {
            let [job] = worker.gets(fleet, 2, [id]);
            let status = fleet.get(id);
            for deadline in [job.header("Ringbolt-Deadline"), status["deadline"].as_str()] {
                assert!(deadline > Some("2060"), "{job:?} {status}");
            }
            worker.answers(fleet, &job, "", "+ACK");
            fleet.ends(id, "completed");
        }
    }
}

#[test]
fn the_deadline_of_a_caller_ends_a_keyed_job_while_the_records_have_no_leader() {
    for world in World::each(1) {
        let fleet = &mut Fleet::new(world, 3);
        fleet.submit("t", &[KEY, "Task-Deadline: 25s"], "");
        fleet.update("TASKS", &[("num_replicas", 1)]);
        let [job] = Puppet::join(fleet).gets(fleet, 5, ["t"]);
        let [records, _] = fleet.separate_leaders();
        fleet.site.kill(records);
        fleet.pass(3 * SECOND);
        fleet.order(&format!("STREAM.LEADER.STEPDOWN.{QUEUE}"));
        fleet.pass(18 * SECOND);
        Puppet::join(fleet).answers(fleet, &job, "Ringbolt-Ack: result", "late");
        fleet.pass(SECOND);
        fleet.site.start_node(records);
        assert_eq!(fleet.ends("t", "failed")["reason"], "expired");
    }
}

#[test]
fn tasks_behind_a_key_run_if_its_holder_ends_and_the_leader_changes_before_their_deadlines_are_stored() {
    for mut fleet in Fleet::each(2) {
        let fleet = &mut fleet;
        fleet.submit("holder", &[KEY], "");
        // The leader needs many turns for so many records.
        let ids = Vec::from_iter((0..1000).map(|number| format!("t{number}")));
        for ticket in Vec::from_iter(ids.iter().map(|id| fleet.send_verb("submit", id, &[KEY], "echo"))) {
            fleet.succeed(ticket);
        }
        let worker = Puppet::join(fleet);
        let [job] = worker.gets(fleet, 2, ["holder"]);
        worker.answers(fleet, &job, SUSPENSION, "state");
        fleet.verb("wait", "holder", &["Task-Until: signal"], "");
        fleet.send_verb("cancel", "holder", &[], "");
        assert!(fleet.within(SECOND, |fleet| fleet.callers.endings.contains_key("holder")));
        restart_all(fleet);
        fleet.put_clocks_ahead(8 * DAY);
        fleet.pass(10 * SECOND);
        assert_eq!(fleet.request("$TASKAPI.list.c", &["Task-State: failed"], "").body, r#"{"tasks":[]}"#);
        assert!(fleet.get("t999")["deadline"].as_str() > Some("2060"));
        Puppet::join(fleet).gets(fleet, 2, ["t0"]);
        fleet.submit("later", &[KEY], "");
        fleet.crash_ledger();
        fleet.pass(5 * SECOND);
        assert!(fleet.get("later")["deadline"].as_str() < Some("2060"));
    }
}

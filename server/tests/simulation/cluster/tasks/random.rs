//! Tasks of both kinds of client under random faults and an administrator's interventions.

use super::backups::replacing;
use super::callers::{Ticket, is_success};
use super::fleet::{Fleet, QUEUE};
use crate::simulation::cluster::machine_faults::MachineFaults;
use crate::simulation::cluster::world::{MILLISECOND, SECOND, World};
use ringbolt_server::sim::cluster::Host;
use serde_json::json;

const AGENTS: [&str; 5] = ["signal signal", "sleep signal", "fork", "fork signal fork", "nest"];

struct Task {
    id: String,
    input: String,
    submission: Ticket,
    wait: Option<Ticket>,
    /// Each request for a signal, after the number of that signal.
    signals: Vec<(usize, Ticket)>,
    has_key: bool,
    has_time_limit: bool,
    may_be_canceled: bool,
}

struct Run {
    fleet: Fleet,
    tasks: Vec<Task>,
    /// The tasks before this one may have lost their records to a purge or a restore.
    first_kept: usize,
    /// Cancellations and retries.
    changes: Vec<Ticket>,
    backups: Vec<Vec<u8>>,
    /// The node that is cut off or stopped.
    victim: Option<Host>,
}

impl Task {
    /// Sends the signals that are not confirmed. Without its records, a task has lost these and its children.
    fn release(&self, has_records: bool, fleet: &mut Fleet) {
        // An agent whose steps were renumbered repeats a step until the number fits its state.
        let repetitions = if has_records { 1 } else { 4 };
        let mut missing = Vec::from_iter(0..repetitions * self.input.matches("signal").count());
        for &(number, ticket) in &self.signals {
            if is_success(&fleet.answer(ticket)) && has_records {
                missing.retain(|&other| other != number);
            }
        }
        for number in missing {
            fleet.give_signal(&self.id, "go", &format!("s{number}"));
        }
        if !has_records && self.input.ends_with("nest") {
            for child in 0..2 {
                fleet.verb("cancel", &format!("{}-1-{child}", self.id), &[], "");
            }
        }
    }
}

impl Run {
    fn new(world: World) -> Run {
        let nodes = [1, 3, 3, 5][world.seed as usize % 4];
        let mut fleet = Fleet::new(world, nodes);
        fleet.configure(&["Task-Ack-Wait: 5s", "Task-Backoff: 10ms..100ms"]);
        let limit = fleet.site.pick(&[
            "Task-Concurrency: 0",
            "Task-Concurrency: 0",
            "Task-Concurrency: 4",
            "Task-Rate: 30/1s",
            "Task-Tenant-Concurrency: 1",
        ]);
        fleet.configure(&[limit]);
        fleet.rushes_starts = fleet.site.pick(&[false, true]);
        for _ in 0..3 {
            fleet.add_worker(2);
        }
        Run {
            fleet,
            tasks: Vec::new(),
            first_kept: 0,
            changes: Vec::new(),
            backups: Vec::new(),
            victim: None,
        }
    }

    fn submit(&mut self) {
        let site = &mut self.fleet.site;
        let id = format!("t{}", self.tasks.len());
        let action = site.pick(&["echo", "echo", "echo", "echo", "hang", "flaky", "fail", "reject"]);
        let millis = site.pick(&[0, 0, 30, 300, 1500]);
        let input = match site.below(3) {
            0 => format!("agent {} {}", millis / 10, site.pick(&AGENTS)),
            _ => format!("{action} {millis} {}", "x".repeat(site.pick(&[1, 1, 2000]))),
        };
        let key = site.pick(&[None, None, None, Some("Task-Key: a"), Some("Task-Key: b")]);
        let limit = site.pick(&[None, None, None, Some("Task-Deadline: 1s"), Some("Task-Timeout: 200ms")]);
        // A handler that is told to stop may overlap with the next job of its key.
        let limit = limit.filter(|_| key.is_none() || !self.fleet.checks_keys);
        let priority =
            site.pick(&[None, Some("Ringbolt-Priority: low"), Some("Ringbolt-Priority: critical")]);
        let option =
            site.pick(&[None, Some("Task-Delay: 400ms"), Some("Task-Tenant: x"), Some("Task-Tenant: y")]);
        let headers = Vec::from_iter([key, limit, priority, option].into_iter().flatten());
        let submission = self.fleet.send_verb("submit", &id, &headers, &input);
        self.tasks.push(Task {
            id,
            input,
            submission,
            wait: None,
            signals: Vec::new(),
            has_key: key.is_some(),
            has_time_limit: limit.is_some(),
            may_be_canceled: false,
        });
    }

    /// Cancels, retries or signals one of the latest tasks, or waits for it.
    fn touch(&mut self) {
        let fleet = &mut self.fleet;
        let Some(task) = self.tasks.iter_mut().nth_back(fleet.site.below(6)) else { return };
        if !fleet.callers.answers.get(&task.submission).is_some_and(is_success) {
            return;
        }
        let signals = task.input.matches("signal").count();
        match fleet.site.below(3 + 3 * signals) {
            3.. => {
                let number = fleet.site.below(signals);
                task.signals.push((number, fleet.send_signal(&task.id, "go", &format!("s{number}"))));
            }
            0 if !(task.has_key && fleet.checks_keys) => {
                task.may_be_canceled = true;
                self.changes.push(fleet.send_verb("cancel", &task.id, &[], ""));
            }
            1 => self.changes.push(fleet.send_verb("retry", &task.id, &[], "")),
            _ => task.wait = task.wait.or_else(|| Some(fleet.send_verb("wait", &task.id, &[], ""))),
        }
    }

    fn mend(&mut self) {
        let Some(victim) = self.victim.take() else { return };
        self.fleet.note(&format!("{victim} returns"));
        self.fleet.site.heal();
        if !self.fleet.site.is_running(victim) {
            self.fleet.site.start_node(victim);
        }
    }

    fn strike(&mut self) {
        let site = &mut self.fleet.site;
        let nodes = site.nodes;
        let victim = site.below(nodes.into()) as Host;
        let fault = if nodes == 1 { "stops" } else { site.pick(&["stops", "loses frames", "is cut off"]) };
        match fault {
            "stops" => site.kill(victim),
            "loses frames" => site.reset_links(victim),
            _ => {
                for host in 0..nodes {
                    site.cut(host, victim);
                    site.cut(victim, host);
                }
            }
        }
        self.victim = Some(victim);
        self.fleet.note(&format!("{victim} {fault}"));
    }

    fn steps(&mut self, count: usize) {
        for _ in 0..count {
            match self.fleet.site.below(32) {
                0..4 if self.victim.is_some() => self.mend(),
                0..2 => self.strike(),
                4 => self.fleet.order("STREAM.LEADER.STEPDOWN.TASKS"),
                5 => self.fleet.order(&format!("STREAM.LEADER.STEPDOWN.{QUEUE}")),
                6 => {
                    let place = self.fleet.site.below(self.fleet.workers.len());
                    self.fleet.restart_worker(place);
                }
                7 => self.fleet.reconnect_callers(),
                8 => {
                    let seconds = self.fleet.site.pick(&[1, 1, 6]);
                    self.fleet.pass(seconds * SECOND);
                }
                9..20 => self.touch(),
                _ => self.submit(),
            }
            let millis = self.fleet.site.pick(&[0, 1, 3, 20, 100]);
            self.fleet.pass(millis * MILLISECOND);
        }
    }

    /// Purges, deletes, saves or restores a stream, while new tasks are on their way.
    fn intervene(&mut self) {
        self.mend();
        self.fleet.eventually("a backup", |fleet| {
            fleet.configure(&[]);
            fleet.save(&mut |_| ()).map(|file| self.backups.push(file)).is_ok()
        });
        for _ in 0..3 {
            self.submit();
        }
        let fleet = &mut self.fleet;
        let micros = fleet.site.below(5000) as u64;
        fleet.pass(micros * 1000);
        let stream = fleet.site.pick(&["TASKS", QUEUE, QUEUE]);
        let verb = fleet.site.pick(&["PURGE", "DELETE", "RESTORE"]);
        fleet.has_lost_records |= stream == "TASKS";
        if verb == "RESTORE" {
            let file = &self.backups[fleet.site.below(self.backups.len())];
            fleet.eventually("a restore", |fleet| fleet.restore(file, &[stream], &replacing()).is_ok());
        } else {
            fleet.note(&format!("{verb} {stream}"));
            fleet.request(&format!("$JS.API.STREAM.{verb}.{stream}"), &[], &json!({}).to_string());
        }
        if stream == "TASKS" {
            self.first_kept = self.tasks.len();
        } else {
            for task in &mut self.tasks {
                task.may_be_canceled |= verb == "PURGE";
            }
        }
    }

    fn finish_and_check(mut self) {
        self.mend();
        self.fleet.stop_workers();
        // A new submission creates the streams again, if they were deleted.
        self.fleet.eventually("space", |fleet| is_success(&fleet.verb("submit", "last", &[], "echo")));
        self.fleet.configure(&["Task-Ack-Wait: 5s", "Task-Backoff: 10ms..100ms"]);
        let Run { mut fleet, tasks, .. } = self;
        let accepted = Vec::from_iter(tasks.iter().map(|task| is_success(&fleet.answer(task.submission))));
        for ticket in self.changes {
            fleet.answer(ticket);
        }
        fleet.check_jobs_match();
        for (number, task) in tasks.iter().enumerate() {
            task.release(number >= self.first_kept, &mut fleet);
        }
        fleet.add_worker(8);
        fleet.check_all_end();
        for (number, task) in tasks.iter().enumerate() {
            let seen = task.wait.map(|ticket| fleet.answer(ticket));
            for start in fleet.starts_of(&task.id) {
                assert_eq!(start.job.body, task.input);
            }
            if !accepted[number] || number < self.first_kept {
                continue;
            }
            let status = fleet.check_ended_once(&task.id, seen.as_ref());
            fleet.check_wakes(&status);
            // A worker gives no reason after a timeout or a refusal, such as that of a child by a full store.
            let was_stopped = fleet.starts_of(&task.id).last().is_some_and(|start| start.stop.is_some());
            let is_justified = match status["reason"].as_str().or(status["state"].as_str()) {
                Some("canceled") => task.may_be_canceled,
                Some("expired") => task.has_time_limit,
                Some("rejected") => task.input.starts_with("reject") || task.input.ends_with("nest"),
                Some("exhausted" | "poison") => status["error"].is_string() || was_stopped,
                state => state == Some("completed"),
            };
            assert!(is_justified, "{status}");
        }
    }
}

#[test]
fn accepted_tasks_end_once_through_crashes_cuts_and_leader_changes() {
    for world in World::each(4) {
        let mut run = Run::new(world);
        run.steps(120);
        run.finish_and_check();
    }
}

#[test]
fn accepted_tasks_outlast_machine_faults() {
    for mut world in World::each(3) {
        MachineFaults::prepare(&mut world);
        let mut run = Run::new(world);
        let nodes = run.fleet.site.nodes;
        let mut faults = MachineFaults::new(&mut run.fleet.site, nodes);
        run.fleet.checks_keys = false;
        for _ in 0..4 {
            run.steps(12);
            faults.strike(&mut run.fleet.site);
            run.steps(12);
            for host in faults.mend(&mut run.fleet.site) {
                run.fleet.site.start_node(host);
            }
            run.fleet.pass(SECOND);
        }
        run.finish_and_check();
    }
}

#[test]
fn tasks_and_jobs_match_after_purges_deletions_and_restores() {
    for world in World::each(3) {
        let mut run = Run::new(world);
        run.fleet.checks_keys = false;
        for _ in 0..4 {
            run.steps(20);
            run.intervene();
        }
        run.steps(10);
        run.finish_and_check();
    }
}

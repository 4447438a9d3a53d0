//! Places each kind of fault after each transfer of a task's life: a send on a connection, a batch between
//! shards or a disk operation. Every case repeats the same run up to its fault.

use super::callers::{Ticket, is_success};
use super::fleet::{Fleet, MINUTE, QUEUE};
use crate::simulation::cluster::world::{SECOND, World};
use ringbolt_server::sim::cluster::Host;
use ringbolt_testkit::seeds;

/// The number of cases of each life that the quick tier runs.
const SAMPLE: usize = 12;

/// The number in a fault is 0 for the leader of `TASKS`, and 1 for that of the queue.
#[derive(Clone, Copy, Debug)]
enum Fault {
    LostFrames(usize),
    Crash(usize),
    StepDown(usize),
}

#[derive(Clone, Copy)]
struct Life {
    nodes: Host,
    headers: &'static [&'static str],
    input: &'static str,
    /// Each request follows the answer to the one before. `pause` waits for a suspension, and `s0` and `s1`
    /// are signals. `old` stores a job of version 0.3.0.
    verbs: &'static [&'static str],
}

const PLAIN: Life = Life { nodes: 3, headers: &[], input: "echo", verbs: &["submit", "wait"] };

struct Case {
    fleet: Fleet,
    life: Life,
    leaders: [Host; 2],
    tickets: Vec<Ticket>,
}

impl Case {
    fn new(seed: u64, life: Life) -> Case {
        let mut world = World::new(seed);
        world.takes_task_writes = life.verbs.contains(&"old");
        let mut fleet = Fleet::new(world, life.nodes);
        fleet.configure(&["Task-Ack-Wait: 5s"]);
        fleet.add_worker(1);
        let leaders = fleet.separate_leaders();
        fleet.verb("call", "earlier", &[], "echo");
        fleet.pass(SECOND / 10);
        Case { fleet, life, leaders, tickets: Vec::new() }
    }

    /// Continues until the last request is answered and the job is gone, or until the fault is due.
    fn live(&mut self) -> bool {
        let Case { fleet, life, tickets, .. } = self;
        let has_ended = fleet.within(2 * MINUTE, |fleet| {
            if tickets.last().is_some_and(|ticket| !fleet.callers.answers.contains_key(ticket)) {
                return false;
            }
            tickets.push(match life.verbs.get(tickets.len()) {
                None => return true,
                Some(&"submit") => fleet.send_verb("submit", "t", life.headers, life.input),
                Some(&"old") => fleet.send_old_task("t", life.headers, life.input),
                Some(&"retry") => fleet.send_verb("retry", "t", &["Task-Generation: 1"], ""),
                Some(&data @ ("s0" | "s1")) => fleet.send_signal("t", "go", data),
                Some(&"pause") => fleet.send_verb("wait", "t", &["Task-Until: signal"], ""),
                Some(verb) => fleet.send_verb(verb, "t", &[], ""),
            });
            false
        });
        fleet.pass(SECOND / 16);
        has_ended
    }

    fn run(mut self, transfers: u64, fault: Fault) {
        self.fleet.transfers_max = self.fleet.site.transfers + transfers;
        self.live();
        self.fleet.transfers_max = u64::MAX;
        println!("{fault:?} after {transfers} transfers");
        match fault {
            Fault::LostFrames(which) => self.fleet.site.reset_links(self.leaders[which]),
            Fault::Crash(which) => self.fleet.crash(self.leaders[which], SECOND),
            Fault::StepDown(which) => {
                let subject = format!("$JS.API.STREAM.LEADER.STEPDOWN.{}", ["TASKS", QUEUE][which]);
                self.fleet.site.administer(self.leaders[which], "A", &subject, b"");
            }
        }
        assert!(self.live(), "request {} gets no answer", self.tickets.len());
        let Case { mut fleet, life, tickets, .. } = self;
        let answers = Vec::from_iter(tickets.into_iter().map(|ticket| fleet.answer(ticket)));
        for answer in &answers {
            // A task that has completed before its cancellation cannot be retried.
            assert!(is_success(answer) || answer.body.contains("it has completed"), "{answer:?}");
        }
        let status = fleet.check_ended_once("t", answers.last());
        fleet.check_wakes(&status);
        let fails = life.input == "reject" || life.input.ends_with("nest");
        assert_eq!(status["state"], if fails { "failed" } else { "completed" }, "{status}");
        // The worker's only slot and the key are free again.
        fleet.submit("later", life.headers, "echo");
        fleet.ends("later", "completed");
        fleet.check_all_end();
        assert_eq!(fleet.starts_of("earlier").len(), 1, "a finished task has run again");
    }
}

fn sweep(life: Life) {
    let faults = match life.nodes {
        1 => vec![Fault::Crash(0)],
        _ => {
            [Fault::LostFrames, Fault::Crash, Fault::StepDown].iter().flat_map(|of| [of(0), of(1)]).collect()
        }
    };
    let is_complete = seeds::number("RINGBOLT_SWEEP").is_some();
    for seed in seeds::range(1) {
        let mut faultless = Case::new(seed, life);
        let before = faultless.fleet.site.transfers;
        assert!(faultless.live());
        let transfers = (faultless.fleet.site.transfers - before) as usize;
        drop(faultless);
        // A stride that is one more than a multiple of the number of faults meets them all in turn.
        let stride = if is_complete { 1 } else { transfers / SAMPLE * faults.len() + 1 };
        for case in (seed as usize % stride..transfers * faults.len()).step_by(stride) {
            Case::new(seed, life).run((case / faults.len()) as u64, faults[case % faults.len()]);
        }
    }
}

#[test]
fn a_task_ends_once() {
    sweep(PLAIN);
}

#[test]
fn a_task_of_a_standalone_server_ends_once() {
    sweep(Life { nodes: 1, input: "flaky", ..PLAIN });
}

#[test]
fn a_keyed_task_with_a_failed_attempt_ends_once() {
    sweep(Life { headers: &["Task-Key: k"], input: "flaky", ..PLAIN });
}

#[test]
fn an_old_task_ends_once() {
    sweep(Life { verbs: &["old", "wait"], ..PLAIN });
}

#[test]
fn a_rejected_task_ends_once() {
    sweep(Life { input: "reject", ..PLAIN });
}

#[test]
fn a_canceled_task_that_is_retried_ends_once_more() {
    sweep(Life { input: "echo 40", verbs: &["submit", "cancel", "retry", "wait"], ..PLAIN });
}

#[test]
fn a_keyed_task_takes_an_early_and_a_late_signal_once() {
    let verbs = &["submit", "s0", "pause", "s1", "wait"];
    sweep(Life { headers: &["Task-Key: k"], input: "agent 0 signal signal", verbs, ..PLAIN });
}

#[test]
fn a_delayed_parent_wakes_after_its_children_on_one_slot() {
    sweep(Life { headers: &["Task-Delay: 20ms"], input: "agent 0 fork", ..PLAIN });
}

#[test]
fn an_old_parent_wakes_on_a_standalone_server() {
    sweep(Life { nodes: 1, verbs: &["old", "wait"], input: "agent 0 fork", ..PLAIN });
}

#[test]
fn the_children_of_a_failed_parent_end() {
    sweep(Life { input: "agent 0 nest", ..PLAIN });
}

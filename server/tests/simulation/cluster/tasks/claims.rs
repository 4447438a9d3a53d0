//! A worker whose node has ended its connection claims its jobs through another.

use super::fleet::{Fleet, MINUTE, QUEUE};
use crate::simulation::cluster::world::{Message, SECOND, World, publish};
use ringbolt_server::sim::cluster::{Host, Socket};
use serde_json::json;

/// A worker that outlives its connections, and whose handlers run until the test ends them.
struct Claimant {
    host: Host,
    socket: Socket,
    jobs: Vec<Message>,
}

impl Claimant {
    /// Starts a job without a key and one with a key. Another worker is idle.
    fn start(fleet: &mut Fleet) -> Claimant {
        fleet.configure(&["Task-Attempts: 1"]);
        let mut worker = Claimant { host: 0, socket: join(fleet, 0), jobs: Vec::new() };
        fleet.submit("plain", &[], "hold");
        fleet.submit("keyed", &["Task-Key: k"], "hold");
        fleet.pass(2 * SECOND);
        worker.jobs = fleet.read(worker.socket);
        assert_eq!(worker.jobs.len(), 2);
        fleet.add_worker(2);
        worker
    }

    /// Moves to the next node, or waits for a standalone server.
    fn rejoin(&mut self, fleet: &mut Fleet) {
        self.host = (self.host + 1) % fleet.site.nodes;
        self.socket = join(fleet, self.host);
    }

    /// Returns the statuses of the answers within a second. No job may come meanwhile.
    fn claim(&self, fleet: &mut Fleet) -> Vec<u16> {
        for job in &self.jobs {
            let claim = format!("Nats-Task-Claim: {}", job.header("Task-Run").expect("a run"));
            let subject = format!("{} inbox.{}.claim", job.reply, self.socket);
            fleet.write(self.socket, &publish(&subject, &claim, "+WPI"));
        }
        fleet.pass(SECOND);
        let answers = fleet.read(self.socket).into_iter().filter(|message| message.sid == "inbox");
        answers.map(|answer| answer.task_status()).collect()
    }

    fn claim_for(&self, fleet: &mut Fleet, seconds: usize) {
        let answers = Vec::from_iter((0..seconds).map(|_| self.claim(fleet)));
        assert_eq!(answers[seconds - 1], [202, 202], "{answers:?}");
    }
}

fn join(fleet: &mut Fleet, host: Host) -> Socket {
    let socket = fleet.connect_to(host);
    fleet.write(socket, "SUB $TASK.job.c task-c;ack;durable;task=claimant;slots=2 jobs\r\n");
    socket
}

#[test]
fn jobs_run_once_through_a_restart_of_each_node() {
    for world in World::each(6) {
        let way = world.seed / 2 % 3;
        let fleet = &mut Fleet::by_seed(world);
        let mut worker = Claimant::start(fleet);
        for host in 0..fleet.site.nodes {
            match way {
                0 => fleet.site.lame_duck(host),
                1 => fleet.site.drain(host),
                _ => fleet.site.kill(host),
            }
            assert!(fleet.within(MINUTE, |fleet| fleet.site.is_closed(worker.socket)));
            if fleet.site.nodes == 1 {
                assert!(fleet.within(MINUTE, |fleet| !fleet.site.is_running(host)));
                fleet.site.start_node(host);
                fleet.pass(SECOND / 2);
            }
            worker.rejoin(fleet);
            worker.claim_for(fleet, 15);
            if !fleet.site.is_running(host) {
                fleet.site.start_node(host);
            }
            worker.claim_for(fleet, 10);
        }
        // A claimed job takes a slot, and its failure counts.
        fleet.submit("third", &[], "echo");
        fleet.ends("third", "completed");
        for job in &worker.jobs {
            fleet.write(worker.socket, &publish(&job.reply, "", "-NAK no luck"));
        }
        assert_eq!(["plain", "keyed"].map(|id| fleet.ends(id, "failed")["error"].take()), ["no luck"; 2]);
        assert_eq!(fleet.starts.len(), 1, "{:?}", fleet.starts);
    }
}

#[test]
fn a_claim_does_not_wait_for_the_leader_of_the_records() {
    for world in World::each(2) {
        let fleet = &mut Fleet::new(world, 3);
        let mut worker = Claimant::start(fleet);
        let [ledger, queue] = fleet.separate_leaders();
        fleet.pass(2 * SECOND);
        fleet.site.stall(ledger, 3 * SECOND);
        (worker.host, worker.socket) = (queue, join(fleet, queue));
        worker.claim_for(fleet, 2);
    }
}

#[test]
fn a_worker_learns_that_an_existing_queue_cannot_be_used() {
    for world in World::each(2) {
        let fleet = &mut Fleet::new(world, 3);
        fleet.configure(&["Task-Attempts: 1"]);
        fleet.api(&format!("CONSUMER.DELETE.{QUEUE}.members"), &json!({}));
        let config = json!({ "durable_name": "members", "ack_policy": "explicit" });
        fleet.api(
            &format!("CONSUMER.CREATE.{QUEUE}.members"),
            &json!({ "stream_name": QUEUE, "config": config }),
        );
        let socket = join(fleet, 0);
        fleet.site.run(SECOND);
        let heard = fleet.site.text(socket);
        assert!(heard.contains("belongs to a group with another pattern"), "{heard}");
    }
}

#[test]
fn a_late_claim_takes_no_job_from_its_next_run() {
    for world in World::each(2) {
        let fleet = &mut Fleet::new(world, 3);
        let mut worker = Claimant::start(fleet);
        fleet.avoid(0);
        fleet.site.lame_duck(0);
        fleet.await_starts("plain", 1, 20 * SECOND);
        // A job with a key may return only after its ack wait.
        fleet.await_starts("keyed", 1, MINUTE);
        worker.rejoin(fleet);
        for _ in 0..3 {
            let answers = worker.claim(fleet);
            assert!(!answers.contains(&202), "{answers:?}");
        }
        assert!(worker.claim(fleet).contains(&410), "the job with the key is not stopped");
        fleet.order(&format!("STREAM.LEADER.STEPDOWN.{QUEUE}"));
        fleet.pass(2 * SECOND);
        assert!(!worker.claim(fleet).contains(&202));
    }
}

#[test]
fn a_worker_that_closes_its_connection_loses_claimed_jobs_at_once() {
    for world in World::each(1) {
        let fleet = &mut Fleet::new(world, 3);
        let mut worker = Claimant::start(fleet);
        fleet.configure(&["Task-Attempts: 2"]);
        fleet.avoid(0);
        fleet.site.drain(0);
        assert!(fleet.within(MINUTE, |fleet| fleet.site.is_closed(worker.socket)));
        worker.rejoin(fleet);
        worker.claim_for(fleet, 8);
        assert!(fleet.starts.is_empty());
        fleet.site.close(worker.socket);
        assert!(fleet.within(SECOND, |fleet| fleet.starts.len() == 2));
    }
}

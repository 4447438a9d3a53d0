//! A durable group under random joins, leaves, disconnects, cuts, restarts and leader changes.

use super::durable_groups::Site;
use super::world::{MILLISECOND, Message, SECOND, World, publish};
use ringbolt_server::sim::cluster::{Host, Socket};
use ringbolt_shard::metrics::Counter;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

const PREFETCH: usize = 2;
const KEYS: usize = 5;

struct Worker {
    host: Host,
    socket: Socket,
    held: Vec<Message>,
    is_subscribed: bool,
}

struct Run {
    site: Site,
    options: String,
    is_ordered: bool,
    workers: Vec<Worker>,
    /// The clients that wait for the acknowledgement of a job, with its number.
    submitters: Vec<(Socket, usize)>,
    accepted: BTreeSet<usize>,
    /// The bodies of the jobs that some worker has completed or rejected.
    ended: BTreeSet<String>,
    /// The key of each job, by number.
    keys: Vec<usize>,
    /// The stream sequence of each delivered job by number, and the highest of each key.
    sequences: BTreeMap<usize, u64>,
    latest: BTreeMap<usize, u64>,
    /// The node that is cut off or stopped.
    victim: Option<Host>,
}

impl Run {
    fn new(world: World) -> Run {
        let is_ordered = world.seed % 2 == 1;
        let (nodes, shards_max) = [(1, 16), (3, 4), (5, 2)][world.seed as usize % 3];
        let mut site = Site::new(world, nodes, shards_max);
        let order = if is_ordered { ";ordered=header:Key" } else { "" };
        let options = format!("prefetch={PREFETCH};wait=1h;max=999;breaker=off;backoff=10ms..50ms{order}");
        site.create_results(json!({ "duplicate_window": 3600 * SECOND }));
        let creator = site.join(&options);
        site.close(creator);
        Run {
            site,
            options,
            is_ordered,
            workers: Vec::new(),
            submitters: Vec::new(),
            accepted: BTreeSet::new(),
            ended: BTreeSet::new(),
            keys: Vec::new(),
            sequences: BTreeMap::new(),
            latest: BTreeMap::new(),
            victim: None,
        }
    }

    fn serving_host(&mut self) -> Option<Host> {
        let nodes = self.site.nodes as usize;
        let host = self.site.below(nodes) as Host;
        let is_serving =
            self.site.is_running(host) && (nodes == 1 || self.site.count(host, Counter::ClusterStarted) > 0);
        is_serving.then_some(host)
    }

    fn add_worker(&mut self) {
        let Some(host) = self.serving_host() else { return };
        let text = self.site.subscription(&self.options);
        let socket = self.site.client(host, "A", &text);
        self.workers.push(Worker { host, socket, held: Vec::new(), is_subscribed: true });
    }

    fn submit(&mut self, key: usize) {
        let Some(host) = self.serving_host() else { return };
        let number = self.keys.len();
        self.keys.push(key);
        let priority = self.site.pick(&["low", "normal", "critical"]);
        let headers =
            format!("Key: {key}\r\nRingbolt-Priority: {priority}\r\nRingbolt-Result: results.{number}");
        let job = publish(&format!("jobs.a stored.{number}"), &headers, &number.to_string());
        let submitter = self.site.client(host, "A", &format!("SUB stored.{number} 1\r\n{job}"));
        self.submitters.push((submitter, number));
    }

    /// Lets time pass, and checks each delivery.
    fn pass(&mut self, nanos: u64) {
        self.site.run(nanos);
        self.submitters.retain(|&(socket, number)| {
            let answer = self.site.messages(socket).pop();
            if answer.as_ref().is_some_and(|ack| ack.body.contains("seq") && !ack.body.contains("error")) {
                self.accepted.insert(number);
            }
            answer.inspect(|_| self.site.close(socket)).is_none()
        });
        for place in 0..self.workers.len() {
            for job in self.site.messages(self.workers[place].socket) {
                let number: usize = job.body.parse().expect("a number");
                let sequence = job.reply.split('.').nth(5).and_then(|text| text.parse().ok()).expect("a job");
                self.sequences.insert(number, sequence);
                if self.is_ordered {
                    let mut held = self.workers.iter().flat_map(|worker| &worker.held);
                    assert!(held.all(|other| other.header("Key") != job.header("Key")), "two live: {job:?}");
                    let before = self.latest.insert(self.keys[number], sequence);
                    assert!(before <= Some(sequence), "{job:?} follows {before:?}");
                }
                let held = &mut self.workers[place].held;
                held.push(job);
                // Without keys, a job can be with two workers after a cut, and the first answer ends both.
                let open = held.iter().filter(|job| self.is_ordered || !self.ended.contains(&job.body));
                assert!(open.count() <= PREFETCH, "{held:?}");
            }
        }
    }

    fn answer(&mut self, place: usize, words: &str) {
        if let Some(job) = self.workers[place].held.pop() {
            self.site.say(self.workers[place].socket, &publish(&job.reply, "", words));
            self.ended.extend((words != "-NAK").then_some(job.body));
        }
    }

    fn break_or_mend(&mut self) {
        let nodes = self.site.nodes;
        if let Some(victim) = self.victim.take() {
            self.site.heal();
            if !self.site.is_running(victim) {
                self.site.start_node(victim);
            }
            return;
        }
        let victim = self.site.below(nodes as usize) as Host;
        self.victim = Some(victim);
        if nodes == 1 || self.site.below(2) == 0 {
            self.site.kill(victim);
            return self.workers.retain(|worker| worker.host != victim);
        }
        for host in 0..nodes {
            self.site.cut(host, victim);
            self.site.cut(victim, host);
        }
    }

    fn step(&mut self) {
        let count = self.workers.len();
        let place = self.site.below(count.max(1));
        match self.site.below(32) {
            _ if count < 2 && self.victim.is_none() => self.add_worker(),
            0..2 if count < 6 => self.add_worker(),
            2 if count > 0 => self.site.close(self.workers.remove(place).socket),
            3 if count > 0 => {
                self.workers[place].is_subscribed = false;
                self.site.say(self.workers[place].socket, "UNSUB 1\r\n");
            }
            4..6 => self.break_or_mend(),
            6 if self.site.nodes > 1 => {
                let stream = self.site.pick(&["GROUP_w", "R"]);
                if let Some(host) = self.serving_host() {
                    self.site.client(
                        host,
                        "A",
                        &publish(&format!("$JS.API.STREAM.LEADER.STEPDOWN.{stream} x"), "", ""),
                    );
                }
            }
            7 => {
                let seconds = self.site.pick(&[1, 1, 7]);
                self.pass(seconds * SECOND);
            }
            8..18 => {
                let key = self.site.below(KEYS);
                self.submit(key);
            }
            _ if count > 0 => {
                let words = self.site.pick(&["result", "result", "+ACK", "-NAK", "+TERM"]);
                self.answer(place, words);
            }
            _ => {}
        }
        let millis = self.site.pick(&[0, 2, 20, 100]);
        self.pass(millis * MILLISECOND);
    }

    /// With more jobs and keys than slots, every slot must be taken once the system is quiet.
    fn fill_all_slots(&mut self) {
        if self.victim.is_some() {
            self.break_or_mend();
        }
        self.site.await_cluster();
        self.pass(10 * SECOND);
        let held = Vec::from_iter(self.workers.iter().flat_map(|worker| &worker.held));
        if self.workers.iter().any(|worker| worker.is_subscribed && worker.held.len() < PREFETCH) {
            for number in self.accepted.iter().filter(|number| !self.sequences.contains_key(number)) {
                let key = self.keys[*number].to_string();
                let is_blocked = self.is_ordered && held.iter().any(|job| job.header("Key") == Some(&key));
                assert!(is_blocked, "job {number} waits beside a free slot");
            }
        }
        self.add_worker();
        self.pass(3 * SECOND);
        (0..PREFETCH * self.workers.len().max(3)).for_each(|key| self.submit(KEYS + key));
        self.pass(8 * SECOND);
        for worker in self.workers.iter().filter(|worker| worker.is_subscribed) {
            assert!(worker.held.len() >= PREFETCH, "a slot is free on node {}", worker.host);
        }
    }

    fn finish_and_check_outcomes(&mut self) {
        for round in 0.. {
            assert!(round < 200, "jobs are stuck");
            let has_jobs = self.workers.iter().any(|worker| !worker.held.is_empty());
            if !has_jobs && self.site.stored("GROUP_w") == 0 {
                break;
            }
            (0..self.workers.len()).for_each(|place| self.answer(place, "result"));
            self.pass(if has_jobs { 50 } else { 500 } * MILLISECOND);
        }
        let count = self.site.stored("R") as usize;
        let reader = self.site.client(0, "A", "SUB outcomes 1\r\n");
        self.site.api(
            "CONSUMER.CREATE.R",
            &json!({ "stream_name": "R", "config": { "deliver_subject": "outcomes" } }),
        );
        let (mut finished, mut latest) = (BTreeSet::new(), BTreeMap::new());
        for outcome in self.site.exactly(count, reader) {
            let number: usize = outcome.subject["results.".len()..].parse().expect("a number");
            assert!(finished.insert(number), "job {number} has two outcomes");
            let before = latest.insert(self.keys[number], self.sequences[&number]);
            assert!(
                !self.is_ordered || before < Some(self.sequences[&number]),
                "job {number} is out of order"
            );
        }
        assert!(self.accepted.len() > 5 && self.accepted.is_subset(&finished), "{:?}", self.accepted);
    }
}

#[test]
fn jobs_keep_their_guarantees_through_faults() {
    for world in World::each(3) {
        let mut run = Run::new(world);
        (0..120).for_each(|_| run.step());
        run.fill_all_slots();
        run.finish_and_check_outcomes();
    }
}

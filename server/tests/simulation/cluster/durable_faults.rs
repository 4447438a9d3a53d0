//! A durable group under random joins, leaves, disconnects, cuts, restarts and leader changes, and with
//! broken disks and a wrong clock.

use super::durable_groups::Site;
use super::machine_faults::{MachineFaults, note};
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
    /// The clients that wait for the acknowledgements of jobs, and how many are missing.
    submitters: Vec<(Socket, usize)>,
    /// The jobs that name no result subject. Only those can be part of a block.
    plain: BTreeSet<usize>,
    /// The number of answers so far. Each result consists of the number of its answer.
    answers: usize,
    /// For each job whose result the server has confirmed: the number of answers until then.
    confirmed: BTreeMap<usize, usize>,
    accepted: BTreeSet<usize>,
    /// The bodies of the jobs that some worker has completed or rejected.
    ended: BTreeSet<String>,
    /// The deliveries that were answered with a NAK, and by which worker.
    failed: Vec<(Socket, Message)>,
    /// The key of each job, by number.
    keys: Vec<usize>,
    /// The stream sequence of each delivered job by number, and the highest of each key.
    sequences: BTreeMap<usize, u64>,
    latest: BTreeMap<usize, u64>,
    /// The node that is cut off or stopped.
    victim: Option<Host>,
}

/// The number of the job that an acknowledgement, a confirmation or an outcome belongs to.
fn last_token(message: &Message) -> usize {
    message.subject.rsplit('.').next().and_then(|text| text.parse().ok()).expect("a number")
}

fn deliveries(job: &Message) -> u64 {
    job.reply.split('.').nth(4).and_then(|text| text.parse().ok()).expect("a job")
}

impl Run {
    fn new(world: World, layouts: [(Host, usize); 3]) -> Run {
        let is_ordered = world.seed % 2 == 1;
        let (nodes, shards_max) = layouts[world.seed as usize % 3];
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
            plain: BTreeSet::new(),
            answers: 0,
            confirmed: BTreeMap::new(),
            accepted: BTreeSet::new(),
            ended: BTreeSet::new(),
            failed: Vec::new(),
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
        self.site.say(socket, &format!("SUB confirmed.{socket}.* 2\r\n"));
        self.workers.push(Worker { host, socket, held: Vec::new(), is_subscribed: true });
    }

    /// Sends a job for each key, in one write.
    fn submit(&mut self, keys: &[usize]) {
        let Some(host) = self.serving_host() else { return };
        let first = self.keys.len();
        let is_plain = keys.len() > 1 && self.site.below(2) == 0;
        let mut text = format!("SUB stored.{first}.* 1\r\n");
        for (number, key) in (first..).zip(keys) {
            let priority = self.site.pick(&["low", "normal", "critical"]);
            let headers = if is_plain {
                self.plain.insert(number);
                format!("Key: {key}")
            } else {
                format!("Key: {key}\r\nRingbolt-Priority: {priority}\r\nRingbolt-Result: results.{number}")
            };
            text += &publish(&format!("jobs.a stored.{first}.{number}"), &headers, &number.to_string());
        }
        self.keys.extend(keys);
        let submitter = self.site.client(host, "A", &text);
        self.submitters.push((submitter, keys.len()));
    }

    /// Lets time pass, and checks each delivery.
    fn pass(&mut self, nanos: u64) {
        self.site.run(nanos);
        self.submitters.retain_mut(|(socket, missing)| {
            for ack in self.site.messages(*socket) {
                *missing -= 1;
                if ack.body.contains("seq") && !ack.body.contains("error") {
                    self.accepted.insert(last_token(&ack));
                }
            }
            if *missing == 0 {
                self.site.close(*socket);
            }
            *missing > 0 && !self.site.is_closed(*socket)
        });
        for place in 0..self.workers.len() {
            for job in self.site.messages(self.workers[place].socket) {
                if job.sid == "2" {
                    // A refusal has a status in its headers.
                    if job.headers.is_empty() {
                        self.confirmed.entry(last_token(&job)).or_insert(self.answers);
                    }
                    continue;
                }
                let number: usize = job.body.parse().expect("a number");
                let sequence = job.reply.split('.').nth(5).and_then(|text| text.parse().ok()).expect("a job");
                self.sequences.insert(number, sequence);
                if self.is_ordered {
                    let mut held = self.workers.iter().flat_map(|worker| &worker.held);
                    assert!(held.all(|other| other.header("Key") != job.header("Key")), "two live: {job:?}");
                    let before = self.latest.insert(self.keys[number], sequence);
                    assert!(before <= Some(sequence), "{job:?} follows {before:?}");
                }
                self.workers[place].held.push(job);
                // Without keys, a job can run twice after a cut or a leader change. The first answer ends
                // both runs, and two runs at one worker share a slot.
                let worker @ Worker { held, .. } = &self.workers[place];
                let open = held.iter().filter(|job| self.is_ordered || !self.is_answered(worker, job));
                assert!(BTreeSet::from_iter(open.map(|job| &job.body)).len() <= PREFETCH, "{held:?}");
            }
        }
    }

    /// Whether the answer to another run of this job has freed this worker's slot.
    fn is_answered(&self, worker: &Worker, job: &Message) -> bool {
        let mut failures = self.failed.iter().filter(|(_, failed)| failed.body == job.body);
        self.ended.contains(&job.body)
            || failures.any(|(socket, failed)| {
                *socket == worker.socket && deliveries(failed) > deliveries(job)
                    || deliveries(failed) == deliveries(job)
            })
    }

    fn answer(&mut self, place: usize, words: &str) {
        if let Some(job) = self.workers[place].held.pop() {
            let socket = self.workers[place].socket;
            self.answers += 1;
            let text = match words {
                "result" => publish(
                    &format!("{} confirmed.{socket}.{}", job.reply, job.body),
                    "",
                    &self.answers.to_string(),
                ),
                _ => publish(&job.reply, "", words),
            };
            self.site.say(socket, &text);
            if words == "-NAK" {
                self.failed.push((socket, job));
            } else {
                self.ended.insert(job.body);
            }
        }
    }

    fn break_or_mend(&mut self) {
        let nodes = self.site.nodes;
        if let Some(victim) = self.victim.take() {
            note(&mut self.site, &format!("{victim} returns"));
            self.site.heal();
            if !self.site.is_running(victim) {
                self.site.start_node(victim);
            }
            return;
        }
        let victim = self.site.below(nodes as usize) as Host;
        self.victim = Some(victim);
        note(&mut self.site, &format!("{victim} is stopped or cut off"));
        if nodes == 1 || self.site.below(2) == 0 {
            self.site.kill(victim);
            return self.workers.retain(|worker| worker.host != victim);
        }
        for host in 0..nodes {
            self.site.cut(host, victim);
            self.site.cut(victim, host);
        }
    }

    fn mend_disks(&mut self, faults: &mut MachineFaults) {
        for host in faults.mend(&mut self.site) {
            self.site.start_node(host);
            self.workers.retain(|worker| worker.host != host);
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
                let count = self.site.pick(&[1, 1, 1, 4]);
                let keys = Vec::from_iter((0..count).map(|_| self.site.below(KEYS)));
                self.submit(&keys);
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

    fn end_faults(&mut self) {
        if self.victim.is_some() {
            self.break_or_mend();
        }
        self.site.await_cluster();
    }

    /// With more jobs and keys than slots, every slot must be taken once the system is quiet.
    fn fill_all_slots(&mut self) {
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
        (0..PREFETCH * self.workers.len().max(3)).for_each(|key| self.submit(&[KEYS + key]));
        self.pass(8 * SECOND);
        for worker in self.workers.iter().filter(|worker| worker.is_subscribed) {
            assert!(worker.held.len() >= PREFETCH, "a slot is free on node {}", worker.host);
        }
    }

    fn finish_and_check_outcomes(&mut self) {
        for round in 0.. {
            // After a restart, a backoff lasts as much longer as the clock has stepped back: up to 180 s.
            assert!(round < 600, "jobs are stuck");
            let has_jobs = self.workers.iter().any(|worker| !worker.held.is_empty());
            if !has_jobs && self.site.stored("GROUP_w") == 0 {
                break;
            }
            (0..self.workers.len()).for_each(|place| self.answer(place, "result"));
            self.pass(if has_jobs { 50 } else { 500 } * MILLISECOND);
        }
        let (mut finished, mut latest) = (BTreeSet::new(), BTreeMap::new());
        for outcome in self.site.contents("R") {
            let number = last_token(&outcome);
            if let (Ok(answer), Some(&last)) = (outcome.body.parse::<usize>(), self.confirmed.get(&number)) {
                assert!(answer <= last, "the confirmed result of job {number} is lost");
            }
            assert!(finished.insert(number), "job {number} has two outcomes");
            let before = latest.insert(self.keys[number], self.sequences[&number]);
            assert!(
                !self.is_ordered || before < Some(self.sequences[&number]),
                "job {number} is out of order"
            );
        }
        finished.extend(self.plain.iter().filter(|number| self.ended.contains(&number.to_string())));
        let lost = Vec::from_iter(self.accepted.difference(&finished));
        assert!(lost.is_empty(), "{lost:?} of {:?} are lost", self.accepted);
    }
}

#[test]
fn jobs_keep_their_guarantees_through_faults() {
    for world in World::each(3) {
        let mut run = Run::new(world, [(1, 16), (3, 4), (5, 2)]);
        (0..120).for_each(|_| run.step());
        run.end_faults();
        run.fill_all_slots();
        run.finish_and_check_outcomes();
        assert!(run.accepted.len() > 5);
    }
}

#[test]
fn acknowledged_jobs_and_results_outlast_machine_faults() {
    let mut hits = 0;
    let mut jobs = 0;
    let mut results = 0;
    for mut world in World::each(6) {
        MachineFaults::prepare(&mut world);
        let mut run = Run::new(world, [(1, 2), (3, 1), (3, 2)]);
        let nodes = run.site.nodes;
        let mut faults = MachineFaults::new(&mut run.site, nodes);
        for _ in 0..4 {
            (0..8).for_each(|_| run.step());
            faults.strike(&mut run.site);
            (0..8).for_each(|_| run.step());
            run.mend_disks(&mut faults);
            run.pass(SECOND);
        }
        run.end_faults();
        run.add_worker();
        run.finish_and_check_outcomes();
        hits += run.site.disk_faults_hit;
        jobs += run.accepted.len();
        results += run.confirmed.len();
    }
    println!("{jobs} acknowledged jobs, {results} confirmed results, {hits} disk faults");
    assert!(hits > 0 && results > 0);
}

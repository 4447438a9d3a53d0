//! In-memory ack groups are work-conserving: no job waits while a member anywhere has a free slot for it.

use super::layouts::Layout;
use super::world::{MILLISECOND, Message, SECOND, World, hub, leaf, member, publish};
use ringbolt_server::sim::cluster::{Host, ROUTE_PORT, Socket};
use ringbolt_shard::cluster::LinkSettings;
use ringbolt_shard::metrics::Counter;
use std::collections::{BTreeMap, BTreeSet};

const ONE_AT_A_TIME: &str = "SUB jobs w;ack;prefetch=1;wait=10m 1\r\n";

fn jobs(numbers: std::ops::Range<usize>, header: &str) -> String {
    numbers.map(|number| publish("jobs", header, &number.to_string())).collect()
}

/// Acknowledges jobs one by one until none arrives. Returns their bodies.
pub fn work_off(world: &mut World, worker: Socket) -> Vec<String> {
    let mut done = Vec::new();
    while let [job] = &world.messages(worker)[..] {
        world.say(worker, &publish(&job.reply, "", "+ACK"));
        done.push(job.body.clone());
    }
    done
}

#[test]
fn an_idle_worker_gets_the_jobs_that_wait_for_a_busy_one() {
    for (mut world, layout) in Layout::each(8) {
        layout.start(&mut world);
        let busy = layout.client(&mut world, "", ONE_AT_A_TIME);
        layout.client(&mut world, "", &jobs(0..41, "Ringbolt-Priority: critical"));
        assert_eq!(world.bodies(busy), ["0"]);
        let idle = layout.client(&mut world, "", ONE_AT_A_TIME);
        assert_eq!(work_off(&mut world, idle), Vec::from_iter((1..41).map(|number| number.to_string())));
    }
}

#[test]
fn an_idle_worker_finds_its_jobs_behind_a_long_backlog_for_another_pattern() {
    for (mut world, layout) in Layout::each(4) {
        world.events_per_check = 64;
        layout.start(&mut world);
        layout.client(&mut world, "", "SUB jobs.* w;ack;prefetch=1;wait=10m 1\r\n");
        let others = publish("jobs.a", "", "").repeat(600);
        let text = ["1", "2", "3"].map(|body| others.clone() + &publish("jobs.b", "", body)).concat();
        layout.client(&mut world, "", &text);
        let idle = layout.client(&mut world, "", "SUB jobs.b w;ack;prefetch=1;wait=10m 1\r\n");
        let first = world.exactly(1, idle).remove(0);
        world.say(idle, &publish(&first.reply, "", "-NAK 1s"));
        assert_eq!(work_off(&mut world, idle), ["2", "3"], "{layout:?}");
        world.run(2 * SECOND);
        assert_eq!(work_off(&mut world, idle), ["1"], "{layout:?}");
    }
}

#[test]
fn jobs_on_their_way_to_a_member_that_leaves_reach_another() {
    for mut world in World::each(3) {
        world.cluster(3);
        let [leaving, staying] = [0, 1].map(|host| world.client(host, "", ONE_AT_A_TIME));
        let publisher = world.client(2, "", "");
        world.cut(2, 0);
        world.say(publisher, &jobs(0..20, ""));
        world.close(leaving);
        world.settle();
        world.heal();
        world.run(SECOND);
        assert_eq!(work_off(&mut world, staying).len(), 20);
    }
}

#[test]
fn the_backlog_of_the_last_member_reaches_a_leaf_node_of_another_server() {
    for mut world in World::each(3) {
        world.cluster(2);
        world.start(2, &leaf(hub(2), 0));
        world.run(2 * SECOND);
        let leaving = world.client(1, "", ONE_AT_A_TIME);
        world.client(1, "", &jobs(0..20, ""));
        let remote = world.client(2, "", ONE_AT_A_TIME);
        world.close(leaving);
        world.run(SECOND);
        assert_eq!(work_off(&mut world, remote).len(), 20);
    }
}

#[test]
fn the_most_urgent_job_goes_first_wherever_it_was_published() {
    for (mut world, layout) in Layout::each(8).filter(|&(_, layout)| layout != Layout::HubAndLeaf) {
        layout.start(&mut world);
        let workers = [(); 4].map(|()| layout.client(&mut world, "", ONE_AT_A_TIME));
        (0..4).for_each(|number| _ = layout.client(&mut world, "", &jobs(number..number + 1, "")));
        let running = workers.map(|worker| world.messages(worker).pop().expect("each worker has a job"));
        world.run(SECOND);
        for (number, lane) in ["low", "normal", "high", "critical"].into_iter().enumerate() {
            let header = format!("Ringbolt-Priority: {lane}");
            layout.client(&mut world, "", &jobs(13 - number..14 - number, &header));
        }
        for (number, (worker, job)) in workers.into_iter().zip(running).enumerate().rev() {
            world.say(worker, &publish(&job.reply, "", ""));
            assert_eq!(world.bodies(worker), [(13 - number).to_string()], "{layout:?}");
        }
    }
}

/// Publishes a job every 5 ms to workers that take these times. Returns how many each completed, and the
/// longest time from publishing a job to starting it.
fn unequal_workers(world: &mut World, workers: &[(Socket, u64)], publisher: Socket) -> (Vec<usize>, u64) {
    let (mut counts, mut longest) = (vec![0; workers.len()], 0);
    let (mut published, mut running) = (Vec::new(), BTreeMap::new());
    let mut free_at = vec![0; workers.len()];
    for step in 0..700 {
        if step % 2 == 0 && published.len() < 200 {
            world.write(publisher, jobs(published.len()..published.len() + 1, "").as_bytes());
            published.push(step);
        }
        for (index, &(worker, steps)) in workers.iter().enumerate() {
            for job in world.messages(worker) {
                let start = free_at[index].max(step);
                longest = longest.max(start - published[job.body.parse::<usize>().expect("a number")]);
                free_at[index] = start + steps;
                running.insert((free_at[index], index), job.reply);
            }
            if let Some(reply) = running.remove(&(step, index)) {
                world.write(worker, publish(&reply, "", "").as_bytes());
                counts[index] += 1;
            }
        }
        world.run(MILLISECOND);
    }
    (counts, longest)
}

#[test]
fn every_strategy_keeps_jobs_from_piling_up_at_slow_workers() {
    for (mut world, layout) in Layout::each(4).filter(|&(_, layout)| layout != Layout::HubAndLeaf) {
        world.events_per_check = 64;
        layout.start(&mut world);
        let publisher = layout.client(&mut world, "", "");
        for options in ["balance=least", "balance=adaptive", "prefetch=1;balance=latency"] {
            let subscribe = format!("SUB jobs w;ack;{options} 1\r\n");
            let workers = [1, 40, 40, 40].map(|steps| (layout.client(&mut world, "", &subscribe), steps));
            let (counts, longest) = unequal_workers(&mut world, &workers, publisher);
            assert_eq!(counts.iter().sum::<usize>(), 200, "{layout:?} {options}");
            assert!(counts[0] > 150 && longest <= 90, "{layout:?} {options}: {counts:?}, waited {longest}");
            workers.into_iter().for_each(|(worker, _)| world.close(worker));
            world.settle();
        }
    }
}

#[test]
fn an_idle_worker_in_the_same_zone_is_preferred_and_others_take_the_rest() {
    for mut world in World::each(3) {
        for (host, zone) in [(0, "a"), (1, "a"), (2, "b")] {
            world.start(host, &LinkSettings { zone: zone.into(), ..member(host, "c", &[0]) });
        }
        world.run(2 * SECOND);
        let [near, far] = [1, 2].map(|host| world.client(host, "", ONE_AT_A_TIME));
        let publisher = world.client(0, "", "");
        for number in 0..10 {
            world.say(publisher, &jobs(number..number + 1, ""));
            assert_eq!(work_off(&mut world, near), [number.to_string()]);
        }
        world.say(publisher, &jobs(0..2, ""));
        assert_eq!([near, far].map(|worker| world.messages(worker).len()), [1, 1]);
    }
}

#[test]
fn a_server_that_has_stopped_answering_gets_no_more_than_its_share() {
    let mut world = World::new(1);
    world.cluster(2);
    let [_, worker] = [0, 1].map(|host| world.client(host, "", "SUB jobs w;ack;prefetch=1000 1\r\n"));
    let publisher = world.client(1, "", "");
    world.cut(1, 0);
    for number in 0..100 {
        world.say(publisher, &jobs(number..number + 1, ""));
        world.run(50 * MILLISECOND);
    }
    assert!(world.messages(worker).len() > 30);
}

#[test]
fn a_job_is_not_echoed_to_its_publisher_when_it_returns_from_another_server() {
    for (mut world, layout) in Layout::each(8).filter(|&(_, layout)| layout != Layout::HubAndLeaf) {
        layout.start(&mut world);
        let worker = layout.client(&mut world, "", ONE_AT_A_TIME);
        let text = format!("CONNECT {{\"echo\":false,\"verbose\":false}}\r\n{ONE_AT_A_TIME}");
        let coordinator = layout.client(&mut world, "", &text);
        world.say(coordinator, &jobs(0..5, ""));
        world.run(SECOND);
        assert_eq!(world.bodies(coordinator), [""; 0]);
        layout.client(&mut world, "", &jobs(5..6, ""));
        assert_eq!(world.bodies(coordinator), ["5"], "another client's job passes those that wait");
        assert_eq!(work_off(&mut world, worker).len(), 5);
    }
}

#[test]
fn nats_server_gets_no_announcements_and_keeps_its_share() {
    for (version, weight) in [("", 1), ("0.6.0", 1), (env!("CARGO_PKG_VERSION"), (1 << 29) + 1)] {
        let mut world = World::new(1);
        world.cluster(1);
        let worker = world.client(0, "", "SUB jobs w;ack;prefetch=1000 1\r\n");
        let peer = world.connect(0, ROUTE_PORT);
        let fields =
            format!(r#""server_id":"P","name":"P","ringbolt":"{version}","headers":true,"cluster":"c""#);
        world.say(peer, &format!("CONNECT {{{fields}}}\r\nINFO {{{fields}}}\r\nRS+ $G jobs w 1\r\n"));
        world.client(0, "", &jobs(0..200, ""));
        let text = world.text(peer);
        assert!(text.contains(&format!("RS+ $G jobs w {weight}\r\n")), "{text}");
        assert_eq!(text.contains("$RB.capacity."), !version.is_empty(), "{text}");
        let counts = [text.matches("RMSG $G jobs").count(), world.messages(worker).len()];
        assert!(counts[0] + counts[1] == 200 && counts[0].abs_diff(100) < 30, "{counts:?}");
    }
}

struct Worker {
    socket: Socket,
    pattern: &'static str,
    held: Vec<Message>,
}

/// Workers with different patterns that join, leave, acknowledge and fail at random.
struct Run {
    world: World,
    layout: Layout,
    prefetch: usize,
    workers: Vec<Worker>,
    /// The subjects of the jobs that no worker has acknowledged, by body.
    open: BTreeMap<String, &'static str>,
    published: usize,
}

impl Run {
    fn join(&mut self, pattern: &'static str) {
        let options = format!("prefetch={};wait=10h;max=1000;poison=255;breaker=off", self.prefetch);
        let socket = self.layout.client(&mut self.world, "", &format!("SUB {pattern} w;ack;{options} 1\r\n"));
        self.workers.push(Worker { socket, pattern, held: Vec::new() });
    }

    fn receive(&mut self) {
        for worker in &mut self.workers {
            worker.held.extend(self.world.messages(worker.socket));
            assert!(worker.held.len() <= self.prefetch, "a worker has more jobs than its prefetch");
        }
    }

    fn act(&mut self, publishers: &[Socket]) {
        let index = self.world.below(self.workers.len());
        match self.world.below(20) {
            0..6 => {
                let subject = self.world.pick(&["jobs.a", "jobs.b"]);
                for _ in 0..self.world.pick(&[1, 1, 2, 6, 20]).min(60 - self.open.len()) {
                    let header = self.world.pick(&["", "", "Ringbolt-Priority: high"]);
                    let (body, publisher) = (self.published.to_string(), self.world.pick(publishers));
                    self.world.write(publisher, publish(subject, header, &body).as_bytes());
                    self.open.insert(body, subject);
                    self.published += 1;
                }
            }
            6 if self.workers.len() < 8 => {
                let pattern = self.world.pick(&["jobs.a", "jobs.b", "jobs.*"]);
                self.join(pattern);
            }
            // The first worker stays, because a job without any member is dropped.
            7 if index > 0 => self.world.close(self.workers.swap_remove(index).socket),
            8 if self.layout.hosts() > 1 => {
                let [from, to] = [(); 2].map(|()| self.world.below(self.layout.hosts()) as Host);
                if from != to {
                    self.world.cut(from, to);
                }
            }
            action => {
                let Some(job) = self.workers[index].held.pop() else { return };
                let verb = if action == 9 { "-NAK 1ms" } else { "+ACK" };
                self.world.write(self.workers[index].socket, publish(&job.reply, "", verb).as_bytes());
                if verb == "+ACK" {
                    assert!(self.open.remove(&job.body).is_some(), "job {} ran twice", job.body);
                }
            }
        }
    }

    /// Lets the system become quiet, and checks that no job waits beside a free slot.
    fn quiesce(&mut self) {
        self.world.heal();
        self.world.run(400 * MILLISECOND);
        self.receive();
        let held: BTreeSet<&String> =
            self.workers.iter().flat_map(|own| &own.held).map(|job| &job.body).collect();
        for (body, subject) in self.open.iter().filter(|(body, _)| !held.contains(body)) {
            let is_eligible = |worker: &&Worker| worker.pattern == *subject || worker.pattern == "jobs.*";
            let free =
                self.workers.iter().filter(is_eligible).find(|worker| worker.held.len() < self.prefetch);
            assert!(free.is_none(), "{:?}: job {body} on {subject} waits beside a free slot", self.layout);
        }
    }
}

#[test]
fn no_job_waits_beside_a_free_slot_and_none_is_lost_through_joins_leaves_and_cuts() {
    let mut hand_overs = 0;
    for (mut world, layout) in Layout::each(8) {
        world.events_per_check = 8;
        layout.start(&mut world);
        let publishers = [(); 3].map(|()| layout.client(&mut world, "", ""));
        let prefetch = world.pick(&[1, 1, 2, 4]);
        let mut run =
            Run { world, layout, prefetch, workers: Vec::new(), open: BTreeMap::new(), published: 0 };
        ["jobs.*", "jobs.a", "jobs.b"].into_iter().for_each(|pattern| run.join(pattern));
        for _ in 0..40 {
            for _ in 0..run.world.pick(&[1, 3, 10]) {
                run.act(&publishers);
                match run.world.below(4) {
                    0 => run.receive(),
                    1 => run.world.run(MILLISECOND / 10),
                    _ => {}
                }
            }
            run.quiesce();
        }
        while let Some(worker) = run.workers.iter_mut().find(|worker| !worker.held.is_empty()) {
            let job = worker.held.remove(0);
            run.world.say(worker.socket, &publish(&job.reply, "", ""));
            assert!(run.open.remove(&job.body).is_some(), "job {} ran twice", job.body);
            run.quiesce();
        }
        assert!(run.open.is_empty() && run.published > 20, "{layout:?}: lost {:?}", run.open);
        let hosts = 0..layout.hosts() as Host;
        hand_overs += hosts.map(|host| run.world.count(host, Counter::WorkHandOvers)).sum::<u64>();
    }
    assert!(hand_overs > 0 || World::each(8).count() == 1, "no job was handed over");
}

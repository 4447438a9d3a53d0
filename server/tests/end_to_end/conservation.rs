//! What was confirmed is worked off, whichever members leave, on whichever shards.
//!
//! `RINGBOLT_DEPARTURES=n` does each n times, the second with 24 000 messages.

use crate::harness::native::{Client, Got, publish_frame, publish_frame_with};
use crate::harness::server::{PATIENCE, Server, await_some};
use ringbolt_shard::internal::random::Random;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

/// Its publisher is told that it is kept.
const CONFIRMED: &str = "Nats-Expected-Stream: ringbolt\r\n";
/// Messages that are published before the first of them is confirmed.
const WINDOW: u64 = 200;
const MEMBERS: u64 = 6;
/// Who has heard nothing for so long looks whether all is done.
const A_WHILE: Duration = Duration::from_millis(100);

fn departures() -> Option<u64> {
    std::env::var("RINGBOLT_DEPARTURES").ok()?.parse().ok()
}

/// What a job or its dead letter ends in.
fn number_in(payload: &[u8]) -> u64 {
    let digits = payload.last_chunk::<8>().expect("eight digits");
    std::str::from_utf8(digits).expect("digits").parse().expect("a number")
}

/// Publishes jobs from a number on until so many were confirmed, and returns those. While members come and
/// go, one may be refused, or find nobody.
fn publish(publisher: &mut Client, subject: &str, count: usize) -> BTreeSet<u64> {
    let mut confirmed = BTreeSet::new();
    let mut next = 0;
    while confirmed.len() < count {
        let some = next..next + WINDOW.min((count - confirmed.len()) as u64);
        next = some.end;
        for number in some {
            let (reply, payload) = (format!("confirmed.{number}"), format!("{number:08}"));
            publisher.write(&publish_frame_with(CONFIRMED, subject, Some(&reply), payload.as_bytes()));
        }
        let before = confirmed.len();
        while confirmed.len() < count
            && (confirmed.len() - before) < WINDOW as usize
            && let Some(got) = publisher.next_within(A_WHILE)
        {
            if let Got::Delivery(answer) = got {
                let number = answer.subject.strip_prefix("confirmed.").expect("one of ours");
                assert!(answer.payload.windows(5).any(|word| word == b"\"seq\""), "{answer:?}");
                confirmed.insert(number.parse().expect("a number"));
            }
        }
    }
    confirmed
}

fn publisher(server: &Server) -> Client {
    let mut publisher = server.connect();
    publisher.subscribe("confirmed.*", None);
    publisher
}

fn acknowledge(member: &mut Client, reply: Option<String>) {
    member.write(&publish_frame(&reply.expect("where to acknowledge"), None, 0, b"+ACK"));
}

#[test]
fn members_of_two_shards_that_leave_together_take_nothing_with_them() {
    const JOBS: usize = 200;
    let server = Server::start(&["--cores", "0,1"]);
    for trial in 0..departures().unwrap_or(4) {
        let (subject, group) = (format!("jobs.{trial}"), "workers;ack");
        let mut members = [0, 1].map(|shard| server.connect_to_shard(shard));
        members.iter_mut().for_each(|member| _ = member.subscribe(&subject, Some(group)));
        let mut next = server.connect_to_shard(trial as u16 % 2);
        let confirmed = publish(&mut publisher(&server), &subject, JOBS);
        if trial % 4 < 2 {
            members.into_iter().for_each(Client::reset);
        } else {
            drop(members);
        }
        next.subscribe(&subject, Some(group));
        let mut given = Vec::new();
        while given.len() < JOBS
            && let Some(Got::Delivery(job)) = next.next_within(PATIENCE)
        {
            given.push(number_in(&job.payload));
            acknowledge(&mut next, job.reply);
        }
        next.barrier();
        given.sort_unstable();
        assert!(given.iter().eq(&confirmed), "trial {trial}: {} of {JOBS}, {given:?}", given.len());
        // Nothing is there twice.
        server.await_metric("ringbolt_work_messages", |kept| kept == 0.0);
    }
}

/// What becomes of jobs: numbers of those that were acknowledged, or whose letters came.
struct Done {
    numbers: Mutex<BTreeSet<u64>>,
    /// When there was one more.
    last: Mutex<Instant>,
}

impl Done {
    fn add(&self, numbers: &mut Vec<u64>) {
        if !numbers.is_empty() {
            self.numbers.lock().expect("nobody panics with it").extend(numbers.drain(..));
            *self.last.lock().expect("nobody panics with it") = Instant::now();
        }
    }

    fn is_over(&self) -> bool {
        self.last.lock().expect("nobody panics with it").elapsed() > Duration::from_secs(3)
    }
}

/// Works until nothing more comes, and dies now and then with what it has not acknowledged; another one takes
/// its place.
fn work(server: &Server, done: &Done, random: &mut Random) {
    while !done.is_over() {
        let mut member = server.connect();
        member.subscribe("jobs", Some("workers;ack;inflight=32;max=100;poison=255"));
        let mut jobs = Vec::new();
        for _ in 0..random.below(400) {
            let Some(Got::Delivery(job)) = member.next_within(A_WHILE) else { break };
            jobs.push(job);
            if random.below(10) == 0 {
                let mut numbers: Vec<u64> = jobs.iter().map(|job| number_in(&job.payload)).collect();
                jobs.drain(..).for_each(|job| acknowledge(&mut member, job.reply));
                // Once it is answered, they were heard.
                member.barrier();
                done.add(&mut numbers);
            }
        }
        member.reset();
    }
}

#[test]
fn whatever_members_are_killed_each_job_is_acknowledged_or_a_dead_letter() {
    let (runs, jobs) = departures().map_or((1, 3000), |runs| (runs, 24_000));
    for run in 0..runs {
        let server = Server::start(&["--cores", "0,1"]);
        let done = Done { numbers: Mutex::default(), last: Mutex::new(Instant::now()) };
        let mut letters = server.connect();
        letters.subscribe("$DLQ.>", None);
        let confirmed = thread::scope(|scope| {
            for member in 0..MEMBERS {
                let (server, done) = (&server, &done);
                scope.spawn(move || work(server, done, &mut Random::new(run * MEMBERS + member)));
            }
            publish(&mut publisher(&server), "jobs", jobs)
        });
        // Whoever comes last has what is left.
        let mut last = server.connect();
        last.subscribe("jobs", Some("workers;ack"));
        let mut rest = Vec::new();
        await_some("the last jobs", || {
            while let Some(Got::Delivery(job)) = last.next_within(A_WHILE) {
                rest.push(number_in(&job.payload));
                acknowledge(&mut last, job.reply);
            }
            (server.metric("ringbolt_work_messages") == 0.0).then_some(())
        });
        done.add(&mut rest);
        while let Some(Got::Delivery(letter)) = letters.next_within(A_WHILE) {
            rest.push(number_in(&letter.payload));
        }
        let buried = rest.len();
        done.add(&mut rest);
        let done = done.numbers.into_inner().expect("nobody panicked with it");
        let lost: Vec<&u64> = confirmed.difference(&done).collect();
        let redelivered = server.metric("ringbolt_redeliveries_total");
        println!(
            "run {run}: {jobs} confirmed, {redelivered} given again, {buried} letters, {} lost",
            lost.len()
        );
        assert!(lost.is_empty(), "run {run}: {lost:?}");
        assert!(redelivered > 0.0, "run {run}: some members had something when they died");
    }
}

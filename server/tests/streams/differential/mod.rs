//! ringbolt beside nats-server: the same answers and deliveries, but for what [`known`] lists.
//!
//! Nothing tells when nats-server has done all that follows from a step. So what differs is played again
//! with longer rests, and counts if it differs at every pace.

mod clusters;
mod known;
mod make;
mod play;
mod replicated;
mod view;
mod words;

use super::wire::{Store, ours, theirs};
use crate::harness::server::Server;
use crate::replication::support::{Cluster, RINGBOLT};
use make::Maker;
use play::Play;
use ringbolt_needs::needs;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;
use view::Difference;

const ACCOUNTS: usize = 100;
/// Milliseconds of rest after a step, and how many play at a time.
const PACES: [(u64, usize); 4] = [(3, 24), (8, 50), (20, ACCOUNTS), (50, ACCOUNTS)];

struct Failure {
    name: String,
    steps: Vec<String>,
    difference: Difference,
}

#[derive(Clone, Copy, PartialEq)]
enum Setup {
    Plain,
    Encrypted,
    Replicated,
}

enum Ringbolt {
    Standalone(Server),
    Replicated(Cluster),
}

/// Both servers, with an account for each player.
struct Stage {
    ours: Ringbolt,
    theirs: Server,
    _stores: [Store; 2],
    /// How many sequences have ended early, by the known difference that ended them.
    excused: Mutex<BTreeMap<&'static str, usize>>,
}

impl Stage {
    fn new(setup: Setup) -> Stage {
        let account =
            |n| format!("a{n} {{ jetstream: enabled, users: [{{ user: u{n}, password: u{n} }}] }}\n");
        let key = if setup == Setup::Encrypted { "jetstream { key: secret }" } else { "" };
        let conf = format!("{key}\naccounts {{\n{}}}", (0..ACCOUNTS).map(account).collect::<String>());
        let (theirs, stores) = (theirs(), [Store::in_memory(), Store::in_memory()]);
        let ours = if setup == Setup::Replicated {
            let cluster = Cluster::start_in(Store::in_memory().0, RINGBOLT, 3, &conf);
            cluster.await_nodes(3);
            Ringbolt::Replicated(cluster)
        } else {
            Ringbolt::Standalone(stores[0].start(ours(2), &conf))
        };
        Stage { ours, theirs: stores[1].start(theirs, &conf), _stores: stores, excused: Mutex::default() }
    }

    fn play(&self, user: &str, rest: Duration) -> Play {
        match &self.ours {
            Ringbolt::Standalone(server) => Play::new([server, &self.theirs], false, user, rest),
            Ringbolt::Replicated(cluster) => Play::new([cluster.node(0), &self.theirs], true, user, rest),
        }
    }

    fn seed(&self, user: &str, rest: Duration, seed: u64) -> Option<Failure> {
        let (mut play, mut maker) = (self.play(user, rest), Maker::new(seed, rest * 120));
        let mut steps = Vec::new();
        loop {
            let step = maker.step()?;
            steps.push(step.clone());
            match play.step(&step) {
                Ok(heard) => maker.learn(&step, &heard),
                Err(difference) => {
                    if let Some(reason) = play.known.excuse(&step, &difference) {
                        *self.excused.lock().expect("a lock").entry(reason).or_default() += 1;
                        return None;
                    }
                    return Some(Failure { name: format!("RINGBOLT_SEED={seed}"), steps, difference });
                }
            }
        }
    }

    fn script(&self, user: &str, rest: Duration, name: &str, steps: &[String]) -> Option<Failure> {
        let mut play = self.play(user, rest);
        steps.iter().enumerate().find_map(|(place, step)| {
            let difference = play.step(step).err()?;
            Some(Failure { name: name.to_owned(), steps: steps[..=place].to_vec(), difference })
        })
    }

    /// Without the steps that the difference does not need, as far as that is found soon.
    fn shrink(&self, user: &str, mut failure: Failure) -> Failure {
        let (began, rest) = (std::time::Instant::now(), Duration::from_millis(PACES[1].0));
        for place in (0..failure.steps.len() - 1).rev().take_while(|_| began.elapsed().as_secs() < 20) {
            let mut steps = failure.steps.clone();
            steps.remove(place);
            let shorter = self.script(user, rest, &failure.name, &steps).filter(|shorter| {
                shorter.steps == steps && shorter.difference.kind == failure.difference.kind
            });
            failure = shorter.unwrap_or(failure);
        }
        failure
    }
}

/// What comes of the jobs, done by so many users at a time.
fn share<J: Send, R: Send>(jobs: Vec<J>, users: usize, work: impl Fn(&str, J) -> Option<R> + Sync) -> Vec<R> {
    let (users, jobs) = (users.min(jobs.len()), Mutex::new(jobs.into_iter()));
    let player = &|user: usize| {
        let jobs = std::iter::from_fn(|| jobs.lock().expect("a lock").next());
        jobs.filter_map(|job| work(&format!("u{user}"), job)).collect::<Vec<_>>()
    };
    std::thread::scope(|scope| {
        let players: Vec<_> = (0..users).map(|user| scope.spawn(move || player(user))).collect();
        players.into_iter().flat_map(|player| player.join().expect("it plays to the end")).collect()
    })
}

/// The failures of those jobs that fail at every pace.
fn lasting<J: Send>(
    mut jobs: Vec<J>,
    play: impl Fn(&str, Duration, &J) -> Option<Failure> + Sync,
) -> Vec<Failure> {
    let mut failures = Vec::new();
    for (millis, users) in PACES {
        let (played, rest) = (jobs.len(), Duration::from_millis(millis));
        (failures, jobs) =
            share(jobs, users, |user, job| Some((play(user, rest, &job)?, job))).into_iter().unzip();
        println!("with rests of {millis} ms, {} of {played} differ", jobs.len());
        failures.iter().for_each(|own: &Failure| println!("{}\n{}", own.name, own.difference.detail));
    }
    failures
}

fn transcript(failure: &Failure) -> String {
    let steps: String = failure.steps.iter().map(|step| format!("  {step:.400}\n")).collect();
    format!("{}\n{steps}{}\n", failure.name, failure.difference.detail)
}

#[needs(nats_server)]
#[test]
fn random_sequences_get_the_answers_and_deliveries_of_nats_server() {
    play_random_sequences(Setup::Plain);
}

#[test]
#[ignore = "long tier"]
fn random_sequences_behave_the_same_with_three_replicas() {
    play_random_sequences(Setup::Replicated);
}

fn play_random_sequences(setup: Setup) {
    let stage = Stage::new(setup);
    let mut kinds = BTreeMap::<String, Vec<Failure>>::new();
    for failure in lasting(ringbolt_testkit::seeds::range(30).collect(), |user, rest, seed| {
        stage.seed(user, rest, *seed)
    }) {
        kinds.entry(failure.difference.kind.clone()).or_default().push(failure);
    }
    println!("ended at a known difference: {:?}", stage.excused.lock().expect("a lock"));
    let reports = share(kinds.into_values().collect(), ACCOUNTS, |user, failures| {
        let count = failures.len();
        let shortest = failures.into_iter().min_by_key(|failure| failure.steps.len())?;
        Some(format!("{count} like {}", transcript(&stage.shrink(user, shortest))))
    });
    assert!(reports.is_empty(), "{}", reports.concat());
}

#[needs(nats_server)]
#[test]
fn scripts_get_the_answers_and_deliveries_of_nats_server() {
    play_scripts("scripts.txt", Setup::Plain);
}

#[needs(nats_server)]
#[test]
fn consumer_options_behave_as_in_nats_server() {
    play_scripts("consumers.txt", Setup::Plain);
}

#[needs(nats_server)]
#[test]
fn batches_counters_schedules_and_sources_behave_as_in_nats_server() {
    play_scripts("publishing.txt", Setup::Plain);
}

#[needs(nats_server)]
#[test]
fn consumer_options_behave_the_same_with_three_replicas() {
    play_scripts("consumers.txt", Setup::Replicated);
}

#[needs(nats_server)]
#[test]
fn batches_counters_schedules_and_sources_behave_the_same_with_three_replicas() {
    play_scripts("publishing.txt", Setup::Replicated);
}

#[needs(nats_server)]
#[test]
fn encrypted_streams_behave_as_in_nats_server() {
    play_scripts("publishing.txt", Setup::Encrypted);
}

fn play_scripts(file: &str, setup: Setup) {
    let stage = Stage::new(setup);
    let text = std::fs::read_to_string(format!("{}/streams/differential/{file}", env!("CARGO_MANIFEST_DIR")));
    let text = text.expect("the scripts").replace("\n    ", "").replace("LARGE", &"x".repeat(400_000));
    let scripts = text.split("\n\n").map(|script| script.lines().map(str::to_owned).collect::<Vec<_>>());
    let failures =
        lasting(scripts.collect(), |user, rest, lines| stage.script(user, rest, &lines[0], &lines[1..]));
    assert!(failures.is_empty(), "{}", failures.iter().map(transcript).collect::<String>());
}

//! Tasks with keys in a cluster of three nodes, while workers, submitters and nodes are killed.
//!
//! The workers and submitters are copies of this program. Each appends what it has done to a file.

use crate::cluster::cluster;
use crate::support::*;
use crate::tasks::quick_retries;
use ringbolt_client::streams::DeliverPolicy;
use ringbolt_client::tasks::{Job, Submission, WorkerOptions};
use ringbolt_client::{Client, ConnectOptions, Wait};
use rustix::time::{ClockId, clock_gettime};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

/// Makes this program a worker or a submitter: `ROLE INDEX TASKS ADDRESSES`.
const ROLE: &str = "TASK_FAULTS_ROLE";
const WORKERS: usize = 3;
const SUBMITTERS: usize = 2;
/// Task `n` has the key `n % KEYS`. One thread submits the tasks of a key, each after the one before.
const KEYS: usize = 24;

#[test]
fn tasks_with_keys_end_once_and_in_order_through_kills() {
    run("tasks_with_keys_end_once_and_in_order_through_kills", 240, 3);
}

#[test]
#[ignore = "takes minutes"]
fn ten_thousand_tasks_end_once_and_in_order() {
    run("ten_thousand_tasks_end_once_and_in_order", 10_000, 45);
}

/// Kills a worker, a submitter and a node in turn, at equal steps of progress.
fn run(test: &str, count: usize, kills: usize) {
    if let Ok(role) = std::env::var(ROLE) {
        return play(&role);
    }
    // The two tests may run at once, and need different addresses for their routes.
    let mut nodes = cluster(3, 10 + kills, &["--shards", "2", "--cluster-election-timeout", "1s"]);
    let addresses = Vec::from_iter(nodes.iter().map(|node| &*node.native)).join(",");
    let (client, folder) = (client_of(&addresses), tempfile::tempdir().unwrap());
    eventually(|| client.tasks().setup(&Default::default()).wait().is_ok_and(|own| own.replicas == Some(3)));
    let spawn = |role: &str, index| {
        Process::start(test, &format!("{role} {index} {count} {addresses}"), folder.path())
    };
    let mut workers = Vec::from_iter((0..WORKERS).map(|index| spawn("worker", index)));
    let mut submitters = Vec::from_iter((0..SUBMITTERS).map(|index| spawn("submitter", index)));
    let mut random = fastrand::Rng::with_seed(ringbolt_testkit::seeds::first());
    for kill in 0..kills {
        await_progress(folder.path(), count * (kill + 1) / (kills + 1));
        match kill % 3 {
            0 => {
                let index = random.usize(..WORKERS);
                workers[index].kill();
                workers[index] = spawn("worker", index);
            }
            1 => {
                let index = random.usize(..SUBMITTERS);
                submitters[index].kill();
                submitters[index] = spawn("submitter", index);
            }
            _ => {
                let stream = ["GROUP_task-work", "TASKS"][kill / 3 % 2];
                let victim = &mut nodes[await_leader(&client, stream)];
                victim.kill();
                sleep(Duration::from_millis(random.u64(..3000)));
                victim.restart();
            }
        }
    }
    await_progress(folder.path(), count);
    eventually(|| numbers(folder.path(), "accepted").len() == count);
    let queue = || client.streams().stream_info("GROUP_task-work").wait();
    eventually(|| queue().is_ok_and(|info| info.state.messages == 0 && info.config.num_replicas == 3));
    drop((workers, submitters));
    check_final_states(&client, count, folder.path());
    check_runs(folder.path());
}

/// Waits until this many tasks have run. Only a pause without any progress is a failure.
fn await_progress(folder: &Path, wanted: usize) {
    let (mut seen, mut since) = (0, Instant::now());
    while seen < wanted {
        let done = numbers(folder, "runs");
        if done.len() > seen {
            (seen, since) = (done.len(), Instant::now());
        }
        let waiting = || Vec::from_iter(numbers(folder, "accepted").difference(&done).copied());
        assert!(since.elapsed() < 2 * PATIENCE, "no progress after {seen} tasks; waiting: {:?}", waiting());
        sleep(Duration::from_millis(20 + seen as u64 / 50));
    }
}

/// The leader of a stream, once all replicas of both streams are current.
fn await_leader(client: &Client, stream: &str) -> usize {
    let leader = |stream: &str| {
        let cluster = client.streams().stream_info(stream).wait().ok()?.extra.remove("cluster")?;
        let current = cluster["replicas"].as_array()?.iter().filter(|replica| replica["current"] == true);
        cluster["leader"].as_str()?.parse().ok().filter(|_| current.count() == 2)
    };
    let mut found = None;
    eventually(|| {
        found = leader("TASKS").and(leader("GROUP_task-work")).and(leader(stream));
        found.is_some()
    });
    found.unwrap()
}

fn check_final_states(client: &Client, count: usize, folder: &Path) {
    let mut reader = client.streams().read("TASKS", Some("$TASK.state.*.final"), DeliverPolicy::All).done();
    let runs =
        BTreeSet::from_iter(lines(folder, "runs").into_iter().map(|run| format!("{} {}", run[0], run[1])));
    // The task that each key must complete next. A second final state of a task would also break this order.
    let mut expected = Vec::from_iter(0..KEYS);
    while let Some(record) = reader.next_stored().done() {
        let number: usize = record.subject.split('.').nth(2).unwrap().parse().unwrap();
        assert_eq!(number, expected[number % KEYS], "key {} completed out of order", number % KEYS);
        assert!(runs.contains(&*String::from_utf8_lossy(&record.payload)), "no live run made {record:?}");
        assert!(record.payload.starts_with(format!("{number} ").as_bytes()), "{record:?}");
        expected[number % KEYS] += KEYS;
    }
    assert!(expected.iter().all(|&next| next >= count), "tasks without a final state: {expected:?}");
}

/// A run is logged only if its job was live from its start to its end.
fn check_runs(folder: &Path) {
    let mut runs_by_key: BTreeMap<u64, BTreeSet<_>> = BTreeMap::new();
    for run in lines(folder, "runs") {
        runs_by_key.entry(run[0] % KEYS as u64).or_default().insert((run[1], run[2], run[0]));
    }
    assert_eq!(runs_by_key.len(), KEYS);
    for (key, runs) in runs_by_key {
        for (earlier @ (_, end, first), later @ (start, _, second)) in runs.iter().zip(runs.iter().skip(1)) {
            assert!(end <= start, "key {key} had two live deliveries: {earlier:?} and {later:?}");
            assert!(first <= second, "key {key} ran out of order: {earlier:?} and {later:?}");
        }
    }
}

fn lines(folder: &Path, name: &str) -> Vec<Vec<u64>> {
    let text = fs::read_to_string(folder.join(name)).unwrap_or_default();
    let whole = text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
    whole.map(|line| line.split(' ').map(|word| word.parse().unwrap()).collect()).collect()
}

fn numbers(folder: &Path, name: &str) -> BTreeSet<u64> {
    lines(folder, name).iter().map(|line| line[0]).collect()
}

fn append(name: &str, line: &str) {
    File::options()
        .create(true)
        .append(true)
        .open(name)
        .unwrap()
        .write_all(format!("{line}\n").as_bytes())
        .unwrap();
}

/// Dropping it kills the process.
struct Process(Child);

impl Process {
    fn start(test: &str, role: &str, folder: &Path) -> Process {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", &format!("task_faults::{test}"), "--include-ignored", "--nocapture"]);
        command.env(ROLE, role).current_dir(folder).stdin(Stdio::piped()).stdout(Stdio::null());
        Process(command.spawn().unwrap())
    }

    fn kill(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).unwrap();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

fn play(role: &str) {
    // The test holds the other end of the pipe, so this process cannot outlive it.
    std::thread::spawn(|| std::process::exit(std::io::stdin().lines().count() as i32));
    let [role, index, count, addresses] = Vec::from_iter(role.split(' '))[..] else { panic!("{role}") };
    let (index, count): (usize, usize) = (index.parse().unwrap(), count.parse().unwrap());
    let client = ConnectOptions::new().retry_on_initial_connect().connect_blocking(addresses).unwrap();
    let (tasks, accepted) = (&client.tasks(), &numbers(Path::new("."), "accepted"));
    scope(|scope| match role {
        "worker" => {
            let wait = Some(Duration::from_secs(6));
            let options = WorkerOptions { name: None, concurrency: 4, attempts: Some(100), wait };
            let worker = retry(|| tasks.worker_with("work", &options, &quick_retries()).wait());
            while let Some(job) = worker.next().wait().unwrap() {
                scope.spawn(move || handle(&job));
            }
        }
        _ => (index..KEYS).step_by(SUBMITTERS).for_each(|key| {
            scope.spawn(move || {
                for number in
                    (key..count).step_by(KEYS).filter(|&number| !accepted.contains(&(number as u64)))
                {
                    let (id, key) = (Some(number.to_string()), Some(key.to_string()));
                    let options = Submission { id, key, ..Submission::default() };
                    retry(|| tasks.submit("work", "", &options).wait());
                    append("accepted", &number.to_string());
                    // Submitters must still be at work when they are killed.
                    if let Some(earlier) = number.checked_sub(2 * KEYS) {
                        retry(|| tasks.get(&earlier.to_string()).wait()?.result().wait());
                    }
                }
            });
        }),
    });
}

fn retry<T>(mut operation: impl FnMut() -> ringbolt_client::Result<T>) -> T {
    loop {
        match operation() {
            Ok(value) => return value,
            Err(error) if error.is_transient() => {}
            Err(error) => eprintln!("trying again after: {error}"),
        }
        sleep(Duration::from_millis(100));
    }
}

fn handle(job: &Job) {
    let now = || {
        let time = clock_gettime(ClockId::Monotonic);
        time.tv_sec * 1_000_000_000 + time.tv_nsec
    };
    // Some jobs last through an election.
    let (start, is_long) = (now(), fastrand::u32(..500) == 0);
    sleep(Duration::from_millis(if is_long { 3000 } else { fastrand::u64(..40) }));
    let (end, result) = (now(), format!("{} {start}", job.id()));
    if !job.is_canceled() {
        append("runs", &format!("{result} {end}"));
        job.complete(result).wait().unwrap();
    }
}

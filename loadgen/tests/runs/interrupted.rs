//! Signals: the first ends a run with what it measured, the second at once; neither leaves a server behind.

use crate::support::{Finished, command, short_run};
use ringbolt_loadgen::find_max::cut_short;
use ringbolt_loadgen::interrupts;
use ringbolt_loadgen::result::{RunResult, decode};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command};
use std::thread::sleep;
use std::time::{Duration, Instant};
use tempfile::TempDir;

const INTERRUPTED: Option<i32> = Some(130);
const LOOK: Duration = Duration::from_millis(20);

/// The generator at work, in a process group of its own as under a shell.
pub struct Running {
    child: Child,
    said: TempDir,
}

impl Running {
    pub fn start(arguments: &[&str]) -> Running {
        let said = tempfile::tempdir().expect("a temporary directory");
        let file = |name: &str| File::create(said.path().join(name)).expect("it is made");
        let mut command = command();
        command.args(arguments).process_group(0).stdout(file("stdout")).stderr(file("stderr"));
        let child = command.spawn().expect("it starts");
        Running { child, said }
    }

    pub fn said(&self, name: &str) -> String {
        std::fs::read_to_string(self.said.path().join(name)).expect("UTF-8")
    }

    /// Waits for something that it does while it runs.
    pub fn wait_until(&mut self, done: impl Fn(&Running) -> bool) {
        while !done(self) {
            let ended = self.child.try_wait().expect("its state");
            assert!(ended.is_none(), "it ended before: {}", self.said("stderr"));
            sleep(LOOK);
        }
    }

    /// Servers it started, by pid.
    fn servers(&self) -> Vec<String> {
        let parent = format!("\nPPid:\t{}\n", self.child.id());
        let is_child = |pid: &String| {
            std::fs::read_to_string(format!("/proc/{pid}/status")).is_ok_and(|text| text.contains(&parent))
        };
        let entries = std::fs::read_dir("/proc").expect("/proc is mounted").flatten();
        let children: Vec<String> =
            entries.filter_map(|entry| entry.file_name().into_string().ok()).filter(is_child).collect();
        assert!(!children.is_empty(), "it started a server");
        children
    }

    /// To it and then to its process group, as timeout(1) does. A terminal's Ctrl-C is the latter.
    pub fn signal(&self, signal: Signal) {
        let pid = Pid::from_child(&self.child);
        // It may have ended.
        let _ = kill_process(pid, signal);
        let _ = kill_process_group(pid, signal);
    }

    pub fn end(mut self) -> Finished {
        let code = self.child.wait().expect("it ends").code();
        Finished { code, stdout: self.said("stdout"), stderr: self.said("stderr") }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn is_gone(pid: &String) -> bool {
    !Path::new(&format!("/proc/{pid}")).exists()
}

fn folder() -> (TempDir, String) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let out = folder.path().to_str().expect("UTF-8").to_owned();
    (folder, out)
}

/// Whether a line about an interval was printed.
fn has_measured(running: &Running) -> bool {
    running.said("stderr").contains(" s  ")
}

#[test]
fn an_interrupted_run_reports_and_writes_what_it_measured() {
    for signal in [Signal::INT, Signal::TERM, Signal::HUP] {
        let (folder, out) = folder();
        let mut running = Running::start(&["-d", "2m", "--warm-up", "100ms", "-r", "1k", "--out", &out]);
        running.wait_until(has_measured);
        let servers = running.servers();
        running.signal(signal);
        let finished = running.end();
        assert_eq!(finished.code, INTERRUPTED, "{}\n{}", finished.stdout, finished.stderr);
        assert!(finished.stdout.contains("failed: interrupted after"), "{}", finished.stdout);
        assert!(servers.iter().all(is_gone), "the server is stopped with it");

        let run = RunResult::load(&folder.path().join("run.json")).expect("the run");
        assert!(run.interrupted && !run.verdict.pass);
        assert_eq!(run.counts.lost + run.counts.disconnects, 0, "the server served until the end");
        let samples = decode(&run.latency.response).expect("a histogram").len();
        let parts =
            run.intervals.iter().map(|part| decode(&part.latency.response).expect("a histogram").len());
        assert!(samples > 0 && parts.sum::<u64>() == samples, "{samples} samples");
        let measured: f64 = run.intervals.iter().map(|interval| interval.seconds).sum();
        assert!((measured - run.rates.seconds).abs() < 1e-6, "{measured} s of {}", run.rates.seconds);
        for file in ["run.hlog", "run.hgrm", "report.html"] {
            let text = std::fs::read_to_string(folder.path().join(file)).expect(file);
            assert!(text.to_lowercase().contains("interrupted"), "{file}");
        }
    }
}

#[test]
fn a_second_signal_ends_it_at_once_and_leaves_no_server_behind() {
    let (folder, out) = folder();
    // Nobody reads what it writes there: in order it would never end.
    let made = Command::new("mkfifo").arg(folder.path().join("run.json")).status().expect("mkfifo runs");
    assert!(made.success());
    let mut running = Running::start(&["-d", "2m", "--warm-up", "100ms", "-r", "1k", "--out", &out]);
    running.wait_until(has_measured);
    let servers = running.servers();
    while running.child.try_wait().expect("its state").is_none() {
        running.signal(Signal::INT);
        sleep(LOOK);
    }
    assert_eq!(running.end().code, INTERRUPTED);
    assert!(servers.iter().all(is_gone), "the server is stopped with it");
}

#[test]
fn what_had_finished_before_a_signal_is_kept_by_every_command() {
    let ab = ["ab", "--a=--wait balanced", "--b=--wait efficient", "-r", "1k", "--warm-up", "100ms"];
    // What runs, what it has said when the signal comes, and what is kept.
    let cases: [(&[&str], &str, &[&str]); 3] = [
        (&ab, "round 2 of", &["a1/run.json", "b1/run.json", "index.html"]),
        (&["validate", "--rows", "keys,retries"], "  keys: ", &["keys/run.json"]),
        (&["peers", "--rows", "request,pubsub-1k", "--rounds", "1"], "\nrequest: ", &["peers.json"]),
    ];
    for (arguments, words, kept) in cases {
        let (folder, out) = folder();
        let mut running = Running::start(&[arguments, &["-d", "1s", "--out", &out]].concat());
        running.wait_until(|running| (running.said("stdout") + &running.said("stderr")).contains(words));
        running.signal(Signal::INT);
        let finished = running.end();
        assert_eq!(finished.code, INTERRUPTED, "{arguments:?}\n{}", finished.stderr);
        for file in kept {
            assert!(folder.path().join(file).exists(), "{arguments:?}: {file}\n{}", finished.stderr);
        }
    }
}

#[test]
fn a_signal_counts_as_soon_as_it_is_delivered() {
    // The test runs itself as a child, because a signal would interrupt the other tests of this process.
    const CHILD: &str = "RINGBOLT_SIGNAL_CHILD";
    if std::env::var_os(CHILD).is_some() {
        interrupts::catch().expect("signal handlers");
        signal_hook::low_level::raise(signal_hook::consts::SIGINT).expect("a signal");
        return assert!(interrupts::caught());
    }
    let mut child = Command::new(std::env::current_exe().expect("the test executable"));
    let output = child.arg("a_signal_counts_as_soon").env(CHILD, "1").output().expect("it runs");
    assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
}

#[test]
fn an_interrupted_search_names_the_best_rate_so_far() {
    // With a count, a step does not fail for a rate that a busy host has missed.
    let search = ["--find-max", "--slo=1m", "-r=4k", "-d=1s", "--warm-up=100ms", "--count=100000000"];
    let mut running = Running::start(&search);
    running.wait_until(|running| running.said("stderr").contains("holds"));
    running.signal(Signal::INT);
    let finished = running.end();
    assert_eq!(finished.code, INTERRUPTED, "{}", finished.stderr);
    assert!(finished.stdout.contains("interrupted before a higher rate"), "{}", finished.stdout);
}

#[test]
fn a_trial_that_ended_just_before_the_signal_counts_and_the_search_is_still_interrupted() {
    let (run, _) = short_run(&["-r", "1k"]);
    let trial = |rate: f64, pass: bool| {
        let mut run = run.clone();
        (run.workload.rate_asked, run.verdict.pass) = (Some(rate), pass);
        run
    };
    // What held before, whether the last trial did, and the rate that is named.
    let cases = [(None, true, 2.0), (None, false, 2.0), (Some(1.0), true, 2.0), (Some(1.0), false, 1.0)];
    for (before, holds, named) in cases {
        let best = cut_short(before.map(|rate| trial(rate, true)), Ok(trial(2.0, holds))).expect("a run");
        assert_eq!((best.workload.rate_asked, best.interrupted), (Some(named), true), "{before:?} {holds}");
    }
}

#[test]
fn a_server_ends_with_a_generator_that_is_killed() {
    let mut running = Running::start(&["-d", "2m", "--warm-up", "0s", "-r", "100"]);
    running.wait_until(has_measured);
    let servers = running.servers();
    running.signal(Signal::KILL);
    // Nobody may collect an orphan, as in a container without an init process.
    let has_ended = |pid: &String| {
        !std::fs::read_to_string(format!("/proc/{pid}/status")).is_ok_and(|text| !text.contains("\tZ ("))
    };
    let deadline = Instant::now() + Duration::from_secs(20);
    while !servers.iter().all(has_ended) && Instant::now() < deadline {
        sleep(LOOK);
    }
    let survivors: Vec<&String> = servers.iter().filter(|pid| !has_ended(pid)).collect();
    for pid in survivors.iter().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)) {
        let _ = kill_process(pid, Signal::KILL);
    }
    assert!(survivors.is_empty(), "{survivors:?} outlived the generator");
}

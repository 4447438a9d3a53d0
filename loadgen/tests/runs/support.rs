//! The generator as a process, and what it wrote.

use ringbolt_loadgen::result::RunResult;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

pub use ringbolt_testkit::server_program;

/// A finished run of the program.
pub struct Finished {
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

pub fn command() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringbolt-loadgen"));
    command.env("RINGBOLT_SERVER", server_program());
    command
}

/// More than any run here sends. A run with a count is not judged by the rate it kept, which is the
/// machine's: these tests ask what arrived.
pub const WHATEVER_RATE: [&str; 2] = ["--count", "100000000"];

pub fn loadgen(arguments: &[&str]) -> Finished {
    let Output { status, stdout, stderr } = command().args(arguments).output().expect("it runs");
    let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
    Finished { code: status.code(), stdout: text(stdout), stderr: text(stderr) }
}

/// Runs for about a second, against a server of its own unless an address is among the arguments.
/// Returns the run as the program wrote it, and what it said.
pub fn short_run(arguments: &[&str]) -> (RunResult, Finished) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let out = folder.path().to_str().expect("UTF-8");
    let mut all = vec!["--quiet", "--out", out];
    for default in [["--warm-up", "200ms"], ["--duration", "1s"]] {
        if !arguments.contains(&default[0]) {
            all.extend(default);
        }
    }
    all.extend(arguments);
    let finished = loadgen(&all);
    let run = RunResult::load(&folder.path().join("run.json"))
        .unwrap_or_else(|error| panic!("{error}\n{}\n{}", finished.stdout, finished.stderr));
    (run, finished)
}

/// Runs until `count` messages are sent, however long the host needs for them.
pub fn counted_run(count: u64, arguments: &[&str]) -> (RunResult, Finished) {
    short_run(&[arguments, &["--count", &count.to_string(), "--warm-up", "0s", "--duration", "2m"]].concat())
}

/// Like `short_run`, for tests of what arrives that need no particular number of messages.
pub fn brief_run(arguments: &[&str]) -> (RunResult, Finished) {
    short_run(&[arguments, &["--warm-up", "50ms", "--duration", "200ms"], &WHATEVER_RATE].concat())
}

/// Waits for an event. The limit only ends a test that would hang.
pub fn await_true(what: &str, check: impl Fn() -> bool) {
    let started = Instant::now();
    while !check() {
        assert!(started.elapsed() < Duration::from_secs(60), "no {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

//! Runs over shared memory, against the server and the baseline relay.

use crate::support::{await_true, brief_run, command, loadgen, start_on_unix_socket};
use rustix::process::{Pid, Signal, kill_process};
use std::process::{Child, Stdio};

struct Background(Child);

impl Background {
    fn start(flags: &str) -> Background {
        Background(command().args(flags.split(' ')).stdout(Stdio::null()).spawn().expect("it starts"))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

fn assert_passes(flags: &str) {
    let flags: Vec<&str> = flags.split(' ').chain(["--shm", "--closed"]).collect();
    let (run, finished) = brief_run(&flags);
    assert!(run.verdict.pass && run.counts.delivered > 0, "{flags:?}: {}", finished.stdout);
    assert!(run.workload.address.starts_with("shm+unix:"), "{}", run.workload.address);
}

#[test]
fn a_stopped_or_killed_generator_disturbs_no_other_and_leaves_no_mapping() {
    let server = start_on_unix_socket("0");
    let mappings = || {
        std::fs::read_to_string(format!("/proc/{}/maps", server.pid()))
            .unwrap()
            .matches("memfd:ringbolt-shm")
            .count()
    };
    let bulk = format!("--address {} -p 2 -s 2 --payload 16..70000 --window 32", server.address());
    let victim = Background::start(&format!("{bulk} --shm --closed --quiet --prefix victim --duration 2m"));
    await_true("connections", || mappings() == 8);
    assert_passes(&bulk);
    kill_process(Pid::from_child(&victim.0), Signal::STOP).unwrap();
    assert_passes(&format!("--address {} --workload request", server.address()));
    drop(victim);
    await_true("release", || mappings() == 0);
}

#[test]
fn the_baseline_relay_delivers_every_message() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("socket");
    let _relay = Background::start(&format!("limit --shm {}", path.display()));
    await_true("listener", || std::os::unix::net::UnixStream::connect(&path).is_ok());
    assert_passes(&format!(
        "--dialect raw --address unix:{} -p 2 -s 4 --payload 16..70000 --window 32",
        path.display()
    ));
}

#[test]
fn a_run_never_falls_back_to_a_socket() {
    for (flag, error) in [
        ("--server-flags=--shm-bytes-max=0", "declined shared memory"),
        ("--dialect=nats", "--shm requires --dialect"),
        ("--workload=churn", "--shm does not support"),
        ("--tls", "--shm cannot be combined"),
    ] {
        let finished = loadgen(&["--shm", flag]);
        assert!(finished.code != Some(0) && finished.stderr.contains(error), "{}", finished.stderr);
    }
}

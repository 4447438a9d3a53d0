//! All attacks by memory, one after the other and again, against one server: it lives, answers others, and
//! takes no more memory than after the first times.
//!
//! `RINGBOLT_SIEGE_SECONDS=n` goes on for at least so long. With `RINGBOLT_CGROUP=FOLDER` the server lives in
//! that cgroup, and is told of no other limit.

use super::hoarding::{ATTACKS, BYTES_MAX};
use super::memory::FLAGS;
use super::victim::Victims;
use crate::harness::server::{Server, await_some};
use ringbolt_testkit::server_program;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

const CORES: &[&str] = &["--cores", "0,1"];
/// With fewer it cannot be told whether memory grows.
const ROUNDS_MIN: usize = 5;

fn start(cgroup: Option<&Path>) -> Server {
    let Some(cgroup) = cgroup else {
        return Server::start(&[CORES, FLAGS, &["--memory-bytes-max", &BYTES_MAX.to_string()]].concat());
    };
    let mut command = Command::new("sh");
    command.args(["-c", "echo $$ > \"$0/cgroup.procs\" && exec \"$@\""]);
    command.arg(cgroup).arg(server_program());
    let folder = tempfile::tempdir().expect("a temporary directory");
    Server::start_in(folder, command, &[CORES, FLAGS].concat())
}

/// Processes that the kernel killed in a cgroup for want of memory.
fn killed(cgroup: &Path) -> u64 {
    let files = ["memory.events", "memory.oom_control"].map(|name| cgroup.join(name));
    let text = files.iter().find_map(|file| std::fs::read_to_string(file).ok()).expect("it has a limit");
    let count = text.lines().find_map(|line| line.strip_prefix("oom_kill "));
    count.and_then(|count| count.parse().ok()).expect("a number")
}

#[test]
#[ignore = "long tier"]
fn memory_does_not_grow_however_often_it_is_attacked() {
    let seconds = ringbolt_testkit::seeds::number("RINGBOLT_SIEGE_SECONDS").unwrap_or(900);
    let _alone = crate::lock_machine();
    let cgroup = std::env::var_os("RINGBOLT_CGROUP").map(PathBuf::from);
    let killed = || cgroup.as_deref().map_or(0, killed);
    let (server, killed_before) = (start(cgroup.as_deref()), killed());
    let mut victims = Victims::of(&server);
    let (began, mut taken) = (Instant::now(), Vec::new());
    while taken.len() < ROUNDS_MIN || began.elapsed() < Duration::from_secs(seconds) {
        let mut longest = Duration::ZERO;
        for (name, attack) in ATTACKS {
            let (times, ended) = victims.attacked(|| drop(attack(&server)));
            assert_eq!(killed(), killed_before, "by {name}");
            ended.unwrap_or_else(|_| panic!("the attack by {name} goes as written"));
            let are_gone = || (server.metric("ringbolt_connections") == 2.0).then_some(());
            await_some(&format!("the connections of the attack by {name} to end"), are_gone);
            longest = longest.max(times.longest());
        }
        // What is given back goes to the system a little later.
        thread::sleep(Duration::from_secs(2));
        taken.push(server.anonymous_bytes() >> 20);
        let most = server.status_bytes("VmHWM") >> 20;
        let (round, now) = (taken.len(), taken[taken.len() - 1]);
        let counted = server.metric("ringbolt_memory_bytes") as u64 >> 20;
        println!(
            "round {round}: {now} MiB, {counted} of them counted, {most} at most; longest request {longest:?}"
        );
    }
    victims.end();
    // The first round fills what is kept for the next.
    let (early, late) = taken[1..].split_at(taken.len() / 2);
    let (early, late) = (early.iter().max(), late.iter().max());
    assert!(late <= early.map(|most| most + most / 10 + 2).as_ref(), "{taken:?} MiB");
}

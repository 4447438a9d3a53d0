//! Finds out which needs of tests this host meets, and hands the answers to the attributes.

#[path = "../src/installed.rs"]
mod installed;

use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

/// The programs in `PATH` that tests use.
const PROGRAMS: &str = "chromium curl ip mosquitto mosquitto_pub mosquitto_sub node prometheus promtool \
    redis-server script shellcheck strace systemd-analyze tmux";

/// A property of the host, its description, and a script that succeeds if the host has it. `$0` is this
/// program, which with an argument sets up a ring.
const PROPERTIES: [(&str, &str, &str); 6] = [
    ("two_cores", "two cores", "test $(nproc) -ge 2"),
    ("open_files", "a hard limit of 15,000 open files", "ulimit -n 15000"),
    ("io_uring", "io_uring", "\"$0\" ring"),
    (
        "namespaces",
        "user namespaces",
        "unshare -rmnpf --mount-proc sh -c 'mount -t tmpfs none /sys/fs/cgroup'",
    ),
    ("default_memlock", "a hard limit of 8 MiB of locked memory", "unshare -r sh -c 'ulimit -l 8192'"),
    (
        "uncharged_rings",
        "io_uring on a kernel before 6.14, which does not charge rings to RLIMIT_MEMLOCK",
        "ulimit -l 0 && unshare -r \"$0\" ring",
    ),
];

fn main() -> ExitCode {
    if std::env::args().len() > 1 {
        return ExitCode::from(u8::from(io_uring::IoUring::new(2).is_err()));
    }
    // `.ci/tools` touches this file when it has installed something.
    println!("cargo::rerun-if-changed=build.rs");
    // The example `without-io-uring` sets this variable.
    println!("cargo::rerun-if-env-changed=WITHOUT_IO_URING");

    let names = installed::PINNED.iter().map(|pinned| pinned.0).chain(PROGRAMS.split_whitespace());
    let mut answers: Vec<String> = names.map(|name| format!("{name}={}", lack_of_program(name))).collect();
    for (name, description, script) in PROPERTIES {
        answers.push(format!("{name}={}", if succeeds(script) { "" } else { description }));
    }
    println!("cargo::rustc-env=RINGBOLT_NEEDS={}", answers.join(";"));
    ExitCode::SUCCESS
}

/// Describes the program if it is missing. Each new run of this script recompiles the tests, so cargo is told
/// to watch only what could change this answer.
fn lack_of_program(name: &str) -> String {
    let found = installed::find(name);
    match installed::PINNED.iter().find(|pinned| pinned.0 == name) {
        Some((_, variable, place)) if installed::among_tools(place).is_none() => {
            println!("cargo::rerun-if-env-changed={variable}");
        }
        None if found.is_none() => {
            ["/usr/bin", "/usr/sbin", "/usr/local/bin"].map(Path::new).into_iter().for_each(watch);
        }
        _ => {}
    }
    match found {
        Some(path) => {
            watch(&path);
            String::new()
        }
        None if name == "flatc" => "flatc 25.12.19 in RINGBOLT_FLATC".to_owned(),
        None => {
            // CI must run these tests, so there they fail instead.
            println!("cargo::rerun-if-env-changed=CI");
            let is_ci = std::env::var("CI").is_ok_and(|value| !matches!(&*value, "" | "0" | "false"));
            if is_ci { String::new() } else { format!("{name}, which .ci/tools installs") }
        }
    }
}

/// Cargo takes a missing file for one that has always changed.
fn watch(path: &Path) {
    if path.exists() {
        println!("cargo::rerun-if-changed={}", path.display());
    }
}

fn succeeds(script: &str) -> bool {
    let mut shell = Command::new("sh");
    shell.args(["-c", script]).arg(std::env::current_exe().expect("the build script"));
    shell.stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok_and(|status| status.success())
}

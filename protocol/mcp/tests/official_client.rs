//! Runs `ringbolt-mcp` under the official Python client, and the example, against real servers.

mod released_interface;

use ringbolt_needs::needs;
use ringbolt_testkit::{Server, python};
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringbolt-mcp");

fn in_package(command: &mut Command) -> &mut Command {
    command.current_dir(env!("CARGO_MANIFEST_DIR"))
}

/// Three nodes of two shards. Their routes have a loopback address that no other process uses.
fn cluster() -> [Server; 3] {
    let [low, high, ..] = std::process::id().to_le_bytes();
    let routes = [0, 1, 2].map(|node| format!("127.{}.{low}.1:{}", high % 60 + 192, 23_322 + node));
    let common = ["--shards=2", "--cluster-name=c", "--cluster-routes", &routes.join(",")];
    [0, 1, 2].map(|node| {
        Server::start(&[&["--name", &node.to_string(), "--cluster", &routes[node]], &common[..]].concat())
    })
}

/// Returns standard output and standard error.
fn run(command: &mut Command) -> [String; 2] {
    let output = in_package(command).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap())
}

#[needs(python)]
#[test]
fn client_finds_a_slow_consumer_and_a_dead_letter_and_calls_an_agent() {
    let mut python = python();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "\u{feff}0123456789abcdef0123456789abcdef\r\n").unwrap();
    let token = file.path().to_str().unwrap();
    let server = Server::start(&["--admin-token-file", token, "--send-stall-time-max=10m"]);
    let [_, log] =
        run(python.args(["tests/scenarios.py", PROGRAM, &server.nats, &server.native, &server.admin, token]));
    assert!(log.contains("refused publish notes.rollup"), "{log}");
}

#[needs(python)]
#[test]
fn client_submits_reads_and_cancels_tasks() {
    let mut python = python();
    let server = Server::start(&["--shards=2"]);
    let [_, log] = run(python.args(["tests/tasks.py", PROGRAM, &server.nats, &server.native]));
    assert!(log.contains("refused task_cancel deploy"), "{log}");
}

#[test]
#[ignore = "waits for 45 s; run by `.ci/long bindings`"]
fn submission_answers_before_a_host_gives_up() {
    let server = Server::start(&["--shards=1"]);
    run(python().args(["tests/patience.py", PROGRAM, &server.native]));
}

#[needs(python)]
#[test]
fn client_reads_long_payloads_in_pages() {
    let mut python = python();
    let server = Server::start(&["--shards=2"]);
    run(python.args(["tests/pages.py", PROGRAM, &server.nats, &server.native]));
}

#[needs(python)]
#[test]
fn client_finds_services_and_prompts_agents_across_a_cluster() {
    let mut python = python();
    let mut nodes = cluster();
    python.args(["tests/services.py", PROGRAM, &nodes[0].native]).args(nodes.iter().map(|node| &node.nats));
    let mut script = in_package(&mut python).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    for line in BufReader::new(script.stdout.take().unwrap()).lines() {
        assert_eq!(line.unwrap(), "restart");
        nodes[0].restart();
        writeln!(script.stdin.as_mut().unwrap()).unwrap();
    }
    assert!(script.wait().unwrap().success());
}

#[needs(python)]
#[test]
fn example_repeats_the_job_of_a_killed_worker() {
    let mut python = python();
    let server = Server::start(&["--shards=2"]);
    let [printed, _] = run(python.args(["examples/agents.py", &server.nats]));
    let expected = [
        "worker-1 is up",
        "worker-1: summary of outage timeline (attempt 1)",
        "worker-1: summary of customer complaint (attempt 1)",
        "worker-1: summary of meeting notes (attempt 1)",
        "worker-1 is down",
        "worker-2 is up",
        "worker-2: summary of weekly report (attempt 2)",
        "worker-2: summary of old archive (attempt 1)",
        "call: summary of this example",
    ];
    assert_eq!(Vec::from_iter(printed.lines()), expected);
}

#[test]
fn bad_flags_fail_at_the_start() {
    for (flags, reason) in [
        ("--allow-publish a..b", "--allow-publish"),
        ("--allow-replay jobs", "--admin-token-file"),
        ("--admin-token-file /dev/null", "one line"),
        ("--admin ftp://localhost", "HOST:PORT"),
        ("--user alone", "--password"),
    ] {
        let output = Command::new(PROGRAM).args(flags.split(' ')).env_clear().output().unwrap();
        let has_reason = String::from_utf8_lossy(&output.stderr).contains(reason);
        assert!(output.status.code() == Some(2) && has_reason, "{output:?}");
    }
}

#[test]
fn man_page_and_completions_are_generated() {
    for words in [&["man"][..], &["completions", "bash"]] {
        assert!(run(Command::new(PROGRAM).args(words))[0].contains("replay"));
    }
}

//! The live page in headless Chromium.

use ringbolt_needs::needs;
use ringbolt_testkit::server_program;
use std::process::Command;

/// Only a listener that is not on loopback asks readers for a token, so the test has a network of its own.
fn isolated() -> Command {
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--net", "sh", "-c", r#"ip link set lo up && exec "$@""#, "-"]);
    command
}

#[needs(chromium, ip, namespaces, node)]
#[test]
fn live_page_signs_in_shows_problems_as_text_and_survives_a_restart() {
    run("live_page.cjs");
}

#[needs(chromium, ip, namespaces, node)]
#[test]
fn live_page_shows_why_tasks_have_failed_and_retries_only_those() {
    run("live_tasks.cjs");
}

#[needs(chromium, ip, namespaces, node)]
#[test]
fn live_page_changes_only_what_it_shows_and_says_what_came_of_it() {
    run("live_approvals.cjs");
}

fn run(script: &str) {
    let (node, chromium) = (ringbolt_testkit::node(), ringbolt_testkit::tool("chromium"));
    let (mut command, directory) = (isolated(), tempfile::tempdir().unwrap());
    command.envs(node.get_envs().filter_map(|(name, value)| Some((name, value?))));
    command.arg(node.get_program()).arg(format!("{}/end_to_end/{script}", env!("CARGO_MANIFEST_DIR")));
    command.arg(server_program()).arg(chromium).current_dir(&directory);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

//! The live page in headless Chromium.

use ringbolt_testkit::server_program;
use std::process::Command;

/// Only a listener that is not on loopback asks readers for a token, so the test has a network of its own.
fn isolated() -> Command {
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--net", "sh", "-c", r#"ip link set lo up && exec "$@""#, "-"]);
    command
}

#[test]
fn live_page_signs_in_shows_problems_as_text_and_survives_a_restart() {
    run("live_page.cjs");
}

#[test]
fn live_page_shows_why_tasks_have_failed_and_retries_only_those() {
    run("live_tasks.cjs");
}

fn run(script: &str) {
    let Some(node) = ringbolt_testkit::node() else { return };
    let Some(chromium) = ringbolt_testkit::tool("chromium") else { return };
    let probe = isolated().arg("true").status().ok().filter(|status| status.success());
    let Some(_) = ringbolt_testkit::require(probe, "network namespaces") else { return };
    let (mut command, directory) = (isolated(), tempfile::tempdir().unwrap());
    command.env("NODE_PATH", std::env::var_os("RINGBOLT_NODE_MODULES").expect("checked above"));
    command.arg(node.get_program()).arg(format!("{}/end_to_end/{script}", env!("CARGO_MANIFEST_DIR")));
    command.arg(server_program()).arg(chromium).current_dir(&directory);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

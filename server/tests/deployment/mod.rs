//! The examples in `deploy/`: their schemas, and their configuration run as local processes.

use crate::harness::server::scratch;
use ringbolt_needs::needs;
use ringbolt_testkit::server_program;
use ringbolt_testkit::{command_program, python, tool};
use std::process::Command;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

#[track_caller]
fn assert_succeeds(command: &mut Command) {
    let output = command.output().expect("the command runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

fn run(scenario: &str) {
    ringbolt_testkit::require_root();
    let (directory, mut command) = (scratch(), Command::new("unshare"));
    command.args(["--net", "--pid", "--mount-proc", "--kill-child"]);
    command.arg(tool("python")).arg("-B").arg(format!("{ROOT}/server/tests/deployment/scenarios.py"));
    command.arg(scenario).arg(server_program()).arg(command_program());
    assert_succeeds(command.current_dir(&directory));
}

#[needs(python)]
#[test]
fn the_manifests_match_the_kubernetes_and_compose_schemas() {
    for arguments in [
        "-m kubernetes_validate --strict deploy/kubernetes/ringbolt.yaml",
        "-m check_jsonschema --builtin-schema compose-spec deploy/compose/compose.yaml",
    ] {
        let mut python = python();
        assert_succeeds(python.args(arguments.split(' ')).current_dir(ROOT));
    }
}

#[test]
#[ignore = "long tier: needs root"]
fn the_stateful_set_keeps_a_stream_while_each_pod_moves_to_a_new_address() {
    run("kubernetes");
}

#[test]
#[ignore = "long tier: needs root"]
fn haproxy_and_nginx_front_the_compose_cluster_and_avoid_a_dead_node() {
    run("compose");
}

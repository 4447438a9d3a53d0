//! The examples in `deploy/`: their schemas, and their configuration run as local processes.

use crate::harness::server::scratch;
use ringbolt_needs::needs;
use ringbolt_server::config::{Config, Listener, Sources};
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

/// Runs a scenario of `service.py`. `command` starts Python.
fn run_service(mut command: Command, scenario: &str) {
    let directory = scratch();
    let programs = [server_program(), command_program()];
    let mut path =
        programs.map(|program| program.parent().expect("a directory").display().to_string()).join(":");
    path += &format!(":{}:/usr/sbin", std::env::var("PATH").expect("PATH is set"));
    ringbolt_testkit::launch::remove_inherited_settings(&mut command);
    command.arg(format!("{ROOT}/server/tests/deployment/service.py")).arg(scenario);
    assert_succeeds(
        command.env("PATH", path).env("XDG_CONFIG_HOME", directory.path()).current_dir(&directory),
    );
}

#[needs(python, strace, systemd_analyze)]
#[test]
fn the_unit_refuses_no_system_call_of_the_main_job() {
    run_service(python(), "unit-filter");
}

#[needs(python, strace)]
#[test]
fn the_seccomp_profile_refuses_no_system_call_of_the_main_job() {
    run_service(python(), "profile");
}

#[needs(python, namespaces, ip)]
#[test]
fn the_unit_keeps_starting_until_a_late_address_is_there() {
    let mut command = Command::new("unshare");
    command.arg("-rn").arg(tool("python"));
    run_service(command, "late-address");
}

/// Stands in for systemd, and logs what would change the service.
const UPGRADE: &str = r#"
    mount -t tmpfs none /run; mkdir -p /run/systemd/system bin
    mount -t tmpfs none /etc; mkdir /etc/ringbolt; cp "$SETTINGS" /etc/ringbolt/ringbolt.toml
    printf '#!/bin/sh\necho "$*" >>"%s/calls"\n[ "$3" != MainPID ] || echo $PID\n' "$PWD" >bin/systemctl
    chmod +x bin/systemctl; cp bin/systemctl bin/deb-systemd-invoke; cp bin/systemctl bin/systemd-sysusers
    printf '#!/bin/sh\n[ "$2" = ringbolt ] && shift 3 && exec "$@"\n' >bin/runuser; chmod +x bin/runuser
    PATH=$PWD/bin:${SERVER%/*}:$PATH exec sh "$0" configure 0.6.0"#;

#[needs(namespaces)]
#[test]
fn the_debian_package_restarts_the_service_only_with_settings_that_the_new_version_accepts() {
    let directory = scratch();
    let file = |name: &str| directory.path().join(name);
    std::fs::write(file("users"), "authorization { user: a, password: a }").expect("a file");
    let invalid = "cluster = '127.0.0.1:6222'";
    // Between the attempts of a unit that cannot start, the main process is 0.
    for (line, pid, is_accepted) in [("", 7, true), (invalid, 7, false), (invalid, 0, true)] {
        std::fs::write(file("settings"), format!("access_file = {:?}\n{line}", file("users")))
            .expect("a file");
        std::fs::write(file("calls"), "").expect("a file");
        let mut command = Command::new("unshare");
        ringbolt_testkit::launch::remove_inherited_settings(&mut command);
        command.args(["-rm", "sh", "-ec", UPGRADE, &format!("{ROOT}/deploy/debian/postinst")]);
        command.current_dir(&directory).env("SETTINGS", file("settings")).env("SERVER", server_program());
        let output = command.env("PID", pid.to_string()).output().expect("unshare runs");
        let has_restarted = std::fs::read_to_string(file("calls")).expect("a file").contains("restart");
        let advises = String::from_utf8_lossy(&output.stderr).contains("cluster_user = ");
        assert_eq!([output.status.success(), !advises], [is_accepted; 2], "{output:?}");
        assert_eq!(has_restarted, is_accepted && pid != 0, "{output:?}");
    }
}

#[test]
fn the_cluster_examples_send_no_password_in_clear() {
    let manifest = crate::manual::page::read("deploy/kubernetes/ringbolt.yaml");
    let (_, of_pods) = manifest.split_once("ringbolt.toml: |\n").expect("the settings");
    let of_pods = of_pods.split_once("\n---").expect("their end").0.to_owned();
    for text in [of_pods, crate::manual::page::read("deploy/compose/ringbolt.toml")] {
        let mut sources = Sources::defaults();
        let pod = "name = 'a'\ncluster_password = 'p'";
        let dns = if text.contains("cluster_routes") { "" } else { "cluster_dns = 'nodes.invalid.'" };
        let settings =
            text.lines().filter(|line| !line.contains("_token_file")).collect::<Vec<_>>().join("\n");
        sources.add_toml(&format!("{pod}\n{dns}\n{settings}"), "example".as_ref()).expect("TOML");
        let config = Config::from_sources(&sources).expect("valid settings");
        let clear = Listener::ALL
            .into_iter()
            .filter(|&one| config.exposed(one).is_some() && !config.tls.contains_key(&one));
        assert_eq!((Vec::from_iter(clear), config.security.auth_plaintext), (vec![], false), "{text}");
    }
}

#[needs(python)]
#[test]
fn a_release_is_published_in_order_and_goes_on_after_a_failure() {
    let (directory, python) = (scratch(), tool("python"));
    let path = std::env::var("PATH").expect("PATH is set");
    let mut command = Command::new(format!("{ROOT}/server/tests/deployment/check-publish"));
    command.env("PATH", format!("{}:{path}", python.parent().expect("a directory").display()));
    assert_succeeds(command.env("CARGO", env!("CARGO")).current_dir(&directory));
}

#[test]
fn every_job_of_the_workflows_has_a_time_limit() {
    for file in std::fs::read_dir(format!("{ROOT}/.github/workflows")).expect("a directory").flatten() {
        let text = std::fs::read_to_string(file.path()).expect("a workflow");
        let count = |key: &str| text.matches(&format!("\n    {key}: ")).count();
        assert_eq!(count("timeout-minutes"), count("runs-on"), "{file:?}");
    }
}

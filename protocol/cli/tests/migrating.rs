//! `ringbolt migrate` from real nats-servers. The files `migrating*.py` have the scenarios.

use crate::support::{PROGRAM, isolated};
use ringbolt_needs::needs;
use ringbolt_testkit::{Server, nats_server, nats_server_2_10, python, server_program};
use std::process::Command;

fn migrate_from(source: Command, script: &str) {
    let mut python = python();
    let target = Server::start(&["--shards", "2"]);
    python.arg(format!("{}/tests/{script}", env!("CARGO_MANIFEST_DIR"))).arg(source.get_program());
    let output = python.args([PROGRAM, &target.nats]).current_dir(&target.directory).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Runs a scenario that starts its own servers.
fn run_scenario(source: Command, name: &str) {
    let directory = tempfile::tempdir().unwrap();
    let mut python = python();
    python.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/migrating_in_steps.py")).arg(source.get_program());
    python.arg(server_program()).args([PROGRAM, name]).current_dir(&directory);
    let output = python.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[needs(nats_server, python)]
#[test]
fn each_run_moves_only_what_has_changed() {
    run_scenario(nats_server(), "changes");
}

#[needs(nats_server_2_10, python)]
#[test]
fn nats_server_2_10_is_followed_too() {
    run_scenario(nats_server_2_10(), "changes");
}

#[needs(nats_server, python)]
#[test]
fn histories_are_never_mixed() {
    run_scenario(nats_server(), "refusals");
}

#[needs(nats_server, python)]
#[test]
fn open_copy_is_changed_only_if_nobody_has_used_it() {
    for scenario in ["switched", "drained", "only_read", "verification"] {
        run_scenario(nats_server(), scenario);
    }
}

#[needs(nats_server, python)]
#[test]
fn closed_copies_open_after_the_source_is_lost() {
    run_scenario(nats_server(), "lost_source");
}

#[needs(nats_server, python)]
#[test]
fn closed_copy_follows_a_full_store_expiry_and_new_limits() {
    for scenario in ["full_store", "expiry", "new_limit", "stale_chunk"] {
        run_scenario(nats_server(), scenario);
    }
}

#[needs(nats_server, python)]
#[test]
fn message_that_expires_after_the_source_is_lost_gets_its_marker() {
    run_scenario(nats_server(), "markers_without_source");
}

#[needs(nats_server, python)]
#[test]
fn message_that_expires_during_the_last_run_gets_its_marker() {
    run_scenario(nats_server(), "markers");
}

#[needs(nats_server, python)]
#[test]
fn permissions_error_fails_its_request_at_once() {
    run_scenario(nats_server(), "permissions");
}

#[needs(nats_server, python)]
#[test]
fn table_has_the_stream_whose_redeliveries_are_not_accepted() {
    run_scenario(nats_server(), "redeliveries");
}

#[needs(nats_server, python)]
#[test]
fn each_side_has_its_own_tls() {
    run_scenario(nats_server(), "tls");
}

#[needs(nats_server, python)]
#[test]
fn cluster_moves_under_load_and_after_a_killed_run() {
    run_scenario(nats_server(), "load");
}

#[needs(nats_server, python)]
#[test]
fn streams_consumers_buckets_and_objects_arrive_unchanged() {
    migrate_from(nats_server(), "migrating.py");
}

#[needs(nats_server_2_10, python)]
#[test]
fn the_same_holds_for_nats_server_2_10() {
    migrate_from(nats_server_2_10(), "migrating.py");
}

#[needs(nats_server, python)]
#[test]
fn redeliveries_after_leaving_a_cluster_are_counted_and_can_be_accepted() {
    migrate_from(nats_server(), "migrating_cluster.py");
}

#[needs(nats_server_2_10, python)]
#[test]
fn consumers_that_a_snapshot_of_a_2_10_cluster_lacks_are_copied_too() {
    migrate_from(nats_server_2_10(), "migrating_cluster.py");
}

#[needs(ip, namespaces)]
#[test]
fn native_port_is_named_as_such() {
    isolated(
        r#"serve
        migrate() { [[ $("$PROGRAM" migrate --timeout 500ms "$1" "$2" 2>&1) = *$3*'native dialect'* ]]; }
        await migrate 127.0.0.1:7700 127.0.0.1:4222 source
        await migrate 127.0.0.1:4222 127.0.0.1:7700 target
        stop; "$SERVER" dev-certs .; serve --tls-cert-file server.pem --tls-key-file server-key.pem
        await migrate 127.0.0.1:7700 127.0.0.1:4222 source"#,
    );
}

#[needs(python)]
#[test]
fn address_in_the_unencrypted_greeting_gets_no_login() {
    let mut python = python();
    let target = Server::start(&[]);
    python.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/migrating_tls.py")).arg(server_program());
    let output = python.args([PROGRAM, &target.nats]).current_dir(&target.directory).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

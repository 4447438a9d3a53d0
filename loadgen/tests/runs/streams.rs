//! Streams of the real server: each workload, crashes, and the commands that give figures.

use crate::support::{Finished, await_true, command, loadgen, server_program};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

const CRASHES: &str = "streams stream-publish --window 16 --streams 2 --crash-after 100ms --rounds 3";

fn run(line: &str) -> Finished {
    loadgen(&line.split_whitespace().collect::<Vec<_>>())
}

fn passes(line: &str) -> String {
    let Finished { code, stdout, stderr } = run(line);
    assert_eq!(code, Some(0), "{line}\n{stdout}{stderr}");
    assert!(stdout.contains("the disk syncs in"), "{stdout}");
    stdout
}

#[test]
fn every_write_is_acknowledged_and_every_value_is_the_last() {
    for workload in [
        "stream-publish --streams 3 --window 20 --batch 10",
        "stream-publish --window 20 --subjects 7 --message-ids",
        "batch-atomic --window 20 --batch 10",
        "batch-fast --window 20 --batch 10",
        "kv-watch --keys 20 --window 8",
        "kv-get --keys 20 --window 8",
        "kv-get --keys 20 --get batch --batch 7",
        "kv-get --keys 20 --get multi-last",
    ] {
        let said = passes(&format!("streams {workload} --warm-up 0s -d 30ms"));
        assert!(!said.contains(" 0 of 0 "), "{said}");
    }
}

#[test]
fn every_kind_of_consumer_delivers_each_message_once_and_in_order() {
    for workload in [
        "stream-consume",
        "stream-consume --consumer pull-no-ack",
        "stream-consume --consumer push",
        "replay",
    ] {
        // More than the first window of flow control.
        let said = passes(&format!("streams {workload} --messages 750 --payload 4096 --batch 100 -d 1us"));
        assert!(said.contains(" 750 of 750 expected"), "{said}");
    }
}

#[test]
fn a_consumer_on_the_chosen_shard_reads_for_the_whole_duration() {
    let line = "streams stream-consume --messages 10 -d 1s --shard 1/2 --server-flags";
    let arguments: Vec<&str> = line.split(' ').chain(["--shards 2 --oversubscribe yes"]).collect();
    let began = Instant::now();
    let Finished { code, stdout, stderr } = loadgen(&arguments);
    assert_eq!(code, Some(0), "{stdout}{stderr}");
    assert!(began.elapsed() >= Duration::from_secs(1), "{stdout}");
    for shard in ["2/2", "1", "0/0"] {
        assert!(run(&format!("streams kv-get --shard {shard}")).stderr.contains("such as 0/2"), "{shard}");
    }
}

#[test]
fn the_stream_floor_passes_the_checks_of_a_publish() {
    let folder = tempfile::tempdir().unwrap();
    let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let mut floor =
        command().args(["limit", "--listen", &address, "--streams"]).arg(folder.path()).spawn().unwrap();
    await_true("listener", || TcpStream::connect(&address).is_ok());
    let publish = run(&format!(
        "streams stream-publish --streams 2 --window 50 -d 50ms --warm-up 0s --address {address}"
    ));
    let _ = (floor.kill(), floor.wait());
    assert_eq!(publish.code, Some(0), "{}{}", publish.stdout, publish.stderr);
    assert!(!publish.stdout.contains(" 0 of 0 "), "{}", publish.stdout);
}

#[test]
fn what_was_acknowledged_survives_kill_9() {
    assert!(passes(CRASHES).contains("3 crashes"));
}

#[test]
fn a_server_that_forgets_what_it_acknowledged_is_found_out() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let (forgetful, server) = (folder.path().join("forgetful"), server_program());
    // Its third life begins with the files that the second began with.
    let script = format!(
        "#!/bin/sh\ncd {:?}/ringbolt-streams-* || exit\n\
         if [ -d old ]; then rm -r store; mv old store; elif [ -d store ]; then cp -a store old; fi\n\
         exec {server:?} \"$@\"\n",
        folder.path()
    );
    std::fs::write(&forgetful, script).expect("it is writable");
    std::fs::set_permissions(&forgetful, PermissionsExt::from_mode(0o755)).expect("it is ours");
    let mut command = command();
    command.env("RINGBOLT_SERVER", forgetful).args(CRASHES.split(' ')).arg("--directory").arg(folder.path());
    let output = command.output().expect("it runs");
    let said = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(said.contains("after 2 crashes") && said.contains("are lost"), "{said}");
}

#[test]
fn a_row_without_its_peer_claims_no_ratio() {
    let said = passes("peers --streams --rows kv-put --rounds 1 --warm-up 0s -d 50ms");
    assert!(said.contains("nats-server with sync always: not measured"), "{said}");
}

#[test]
fn every_figure_of_scale_is_given() {
    let Finished { stdout, stderr, .. } = run("streams-scale --keys 2k --streams 2 --deletes 1k -d 20ms");
    assert_eq!(stdout.matches(", target ").count(), 6, "{stdout}{stderr}");
    assert!(!stdout.contains("FAIL"), "{stdout}");
}

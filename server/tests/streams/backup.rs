//! `streams backup` and `streams restore` with the buckets, mirrors and groups of a released store.

use super::released_data::{assert_recorded_answers, assert_work_resumes, command_in, start, unpack};
use super::wire::Nats;
use crate::harness::http;
use crate::harness::server::Server;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

const FLAGS: &str = "--access-file access.conf --shards 2 --streams-directory";

#[track_caller]
fn assert_run(server: &Server, directory: &Path, arguments: &str, code: i32, words: &str) {
    let mut command = command_in(directory);
    command.arg("streams").args(arguments.split(' ')).args(["--admin", &server.admin]);
    let output = command.output().expect("the command runs");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
    assert!(output.status.code() == Some(code) && text.contains(words), "{}: {text}", output.status);
}

#[test]
fn a_running_server_is_backed_up_and_restored_on_another() {
    let directory = unpack("0.1.0/store-stopped");
    let directory = directory.path();
    let [old, new] = ["store", "new"].map(|store| start(directory, &format!("{FLAGS} {store}")));
    assert_run(&old, directory, "backup all --stream TYPO", 1, "no matching stream");
    assert_run(&old, directory, "backup all", 0, "saving ");
    assert_run(&old, directory, "backup all", 1, "--force");
    assert_eq!(fs::metadata(directory.join("all")).expect("the backup").permissions().mode() & 0o777, 0o600);

    let mut client = Nats::connect(&old, "shop");
    assert!(client.request("$BACKUP.CALL.ORDERS_A", "\x02\x01").payload.is_empty(), "clients cannot export");
    assert_eq!(http::request(&old.admin, "POST /streams/backup", &["Ringbolt-Admin: 1"]).status, 403);

    let bytes = fs::read(directory.join("all")).expect("the backup");
    fs::write(directory.join("cut"), &bytes[..bytes.len() - 16]).expect("a writable directory");
    assert_run(&new, directory, "restore cut", 1, "truncated");
    assert_run(&new, directory, "restore all --stream ORDERS_A", 0, "/ORDERS_A: messages");
    assert_run(&new, directory, "restore all", 1, "ORDERS_A already exists");
    assert_run(&new, directory, "restore all --skip-existing", 0, "restoring ");
    assert_recorded_answers(&new, directory);
    assert_work_resumes(&mut Nats::connect(&new, "shop"), "A");
}

/// The fixture is the output of `streams backup` for `store-stopped`.
#[test]
fn a_backup_in_format_1_is_restored_whole_and_survives_a_kill() {
    let directory = unpack("0.1.0/store-stopped");
    let (directory, flags) = (directory.path(), format!("{FLAGS} new"));
    fs::write(directory.join("all"), include_bytes!("../fixtures/format-1.backup")).expect("it is written");
    let mut server = start(directory, &flags);
    assert_run(&server, directory, "restore all", 0, "restored all");
    server.signal("KILL");
    server.await_exit();
    let server = start(directory, &flags);
    assert_recorded_answers(&server, directory);
    assert_work_resumes(&mut Nats::connect(&server, "shop"), "A");
}

//! Commands that read a file take `-` for standard input.

use crate::harness::server::{Server, program};
use std::fs::{self, File};
use std::path::Path;

#[track_caller]
fn assert_run(directory: &Path, arguments: &str, input: &str, code: i32, words: &str) {
    let input = File::open(directory.join(input)).expect("the input exists");
    let output = program().current_dir(directory).args(arguments.split(' ')).stdin(input).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
    assert!(output.status.code() == Some(code) && text.contains(words), "{}: {text}", output.status);
}

#[test]
fn a_key_is_read_from_standard_input_and_never_written_to_a_file_named_dash() {
    let directory = tempfile::tempdir().unwrap();
    let (directory, key) = (directory.path(), nkeys::KeyPair::new_user());
    fs::write(directory.join("seed"), format!("\u{feff}{}\r\n", key.seed().unwrap())).unwrap();
    assert_run(directory, "keys show -", "seed", 0, &key.public_key());
    assert_run(directory, "keys new token -", "/dev/null", 1, "give a file name");
    assert!(!directory.join("-").exists());
}

#[test]
fn audit_logs_and_captures_are_read_from_standard_input() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    assert_run(directory, "keys new audit key", "/dev/null", 0, "");
    fs::copy(directory.join("key"), directory.join("first")).unwrap();
    let [log, key, captures] = [("audit-file", "log"), ("audit-key-file", "key"), ("capture-directory", "")]
        .map(|(flag, name)| format!("--{flag}={}", directory.join(name).display()));
    let mut server = Server::start(&["--shards", "1", &log, &key, &captures]);
    server.signal("TERM");
    assert!(server.await_exit().success());

    assert_run(directory, "audit verify --key first -", "log", 0, "lines verified");
    assert_run(directory, "audit verify --key - log", "first", 0, "lines verified");
    assert_run(directory, "audit verify --key - --checkpoints - log", "first", 1, "only one");
    assert_run(directory, "replay -", "shard-0.ringbolt-capture", 0, "identical output");
}

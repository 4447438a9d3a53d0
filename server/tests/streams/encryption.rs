//! Encryption at rest and secure erase, as seen in the files of a real server.

use super::released_data::{assert_recorded_answers, assert_work_resumes, command_in, start, unpack};
use super::snapshots::{describe, populate};
use super::wire::{INBOX, Nats, Store, ours};
use crate::harness::server::await_some;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

pub fn await_absence(directory: &Path, text: &str) {
    let grep = || Command::new("grep").args(["-rqsaF", text]).env("LC_ALL", "C").arg(directory).status();
    await_some(text, || (grep().expect("grep runs").code() == Some(1)).then_some(()));
}

#[track_caller]
fn assert_run(directory: &Path, arguments: &str, succeeds: bool, words: &str) {
    let output = command_in(directory).args(arguments.split(' ')).output().expect("the command runs");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
    assert!(output.status.success() == succeeds && text.contains(words), "{}: {text}", output.status);
}

#[test]
fn a_released_store_is_encrypted_and_its_key_rotated() {
    let directory = unpack("0.1.0/store-killed");
    let (directory, flags) =
        (directory.path(), "--access-file access.conf --streams-directory store --shards 2");
    fs::write(directory.join("old"), "\u{feff}first\r\n")
        .and(fs::write(directory.join("new"), "second"))
        .expect("writes");
    let server = start(directory, &format!("{flags} --streams-key first"));
    ["message 7", "ORDERS_A"].into_iter().for_each(|text| await_absence(&directory.join("store"), text));
    drop(server);
    drop(start(directory, &format!("{flags} --streams-key-file new --streams-previous-key-file old")));
    assert_run(directory, "streams repair store", false, "no key was given");
    assert_run(directory, "streams repair store --key-file old", false, "wrong encryption key");
    assert_run(directory, "streams check store --key-file new", true, "is usable");
    let server = start(directory, &format!("{flags} --streams-key second --streams-cipher chacha"));
    assert_recorded_answers(&server, directory);
    assert_work_resumes(&mut Nats::connect(&server, "shop"), "B");
}

/// With `RINGBOLT_BLESS_STORE=FILE`, this records the fixture of the next test.
#[test]
fn the_keys_of_a_nats_configuration_encrypt_and_rotate() {
    let store = Store::on_disk();
    let mut server = store.start(ours(1), "jetstream { key: first, cipher: chachapoly }");
    populate(&mut Nats::connect(&server, ""));
    server.signal("TERM");
    assert!(server.await_exit().success());
    let server = store.start(ours(1), "jetstream { key: second, prev_key: first, cipher: aes }");
    let mut client = Nats::connect(&server, "");
    assert_eq!(client.request("t.new", "green").json()["seq"], 41);
    assert_eq!(client.api("STREAM.MSG.DELETE.T", r#"{"seq":33}"#)["success"], true);
    fs::write(store.0.path().join("expected.json"), describe(&mut client).to_string()).expect("writes");
    drop(server);
    if let Ok(file) = std::env::var("RINGBOLT_BLESS_STORE") {
        Command::new("tar")
            .args(["-czf", &file, "store", "expected.json"])
            .current_dir(&store.0)
            .status()
            .expect("tar runs");
    }
    await_absence(&store.0.path().join("store"), "green");
    assert_opens(&store);
}

fn assert_opens(store: &Store) {
    let server = store.start(ours(2), "jetstream { key: second }");
    let expected = fs::read_to_string(store.0.path().join("expected.json")).expect("it was recorded");
    assert_eq!(describe(&mut Nats::connect(&server, "")).to_string(), expected);
}

#[test]
fn released_encrypted_and_compressed_store_opens_whole() {
    assert_opens(&Store(unpack("format-2/store-encrypted")));
}

#[test]
fn an_erased_message_leaves_the_files_of_a_running_server() {
    let store = Store::on_disk();
    let mut server = store.start(ours(1), "");
    let mut client = Nats::connect(&server, "");
    client.api("STREAM.CREATE.S", r#"{"name":"S"}"#);
    ["before", "confidential", "after"].into_iter().for_each(|text| drop(client.request("S", text)));
    server.signal("TERM");
    assert!(server.await_exit().success());
    let server = store.start(ours(1), "");
    assert_eq!(Nats::connect(&server, "").api("STREAM.MSG.DELETE.S", r#"{"seq":2}"#)["success"], true);
    await_absence(&store.0.path().join("store"), "confidential");
    drop(server);
    assert_run(store.0.path(), "streams check store", true, "streams: 1");
}

#[test]
fn an_erased_id_leaves_the_files_and_can_still_be_expected() {
    let store = Store::on_disk();
    let server = store.start(ours(1), "");
    let mut client = Nats::connect(&server, "");
    client.api("STREAM.CREATE.S", r#"{"name":"S"}"#);
    client.publish("S", INBOX, &["Nats-Msg-Id: confidential"], "");
    client.message(INBOX);
    client.publish("S", INBOX, &["Nats-Expected-Last-Msg-Id: other"], "");
    assert_eq!(client.message(INBOX).json()["error"]["description"], "wrong last msg ID: confidential");
    assert_eq!(client.api("STREAM.MSG.DELETE.S", r#"{"seq":1}"#)["success"], true);
    await_absence(&store.0.path().join("store"), "confidential");
    for (id, sequence) in [("other", 0), ("confidential", 2)] {
        client.publish("S", INBOX, &[&format!("Nats-Expected-Last-Msg-Id: {id}")], "");
        assert_eq!(client.message(INBOX).json()["seq"], sequence);
    }
}

#[test]
fn encryption_overwrites_the_files_of_an_interrupted_checkpoint() {
    let store = Store::on_disk();
    let server = store.start(ours(1), "");
    Nats::connect(&server, "").api("STREAM.CREATE.S", r#"{"name":"S"}"#);
    drop(server);
    let file = store.0.path().join("store/jetstream/0-1.state");
    fs::write(&file, "confidential").expect("no checkpoint exists");
    let witness = fs::File::open(file).expect("it opens");
    let _server = store.start(ours(1), "jetstream { key: first }");
    await_some("zeros", || {
        let mut bytes = [1; 12];
        witness.read_exact_at(&mut bytes, 0).expect("the file keeps its length");
        (bytes == [0; 12]).then_some(())
    });
}

//! Encryption at rest and secure erase, as seen in the files of a real server.

use super::released_data::command_in;
use super::wire::{Nats, Store, ours};
use crate::harness::server::await_some;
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

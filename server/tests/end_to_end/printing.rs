//! Every command that prints: into a full disk, and to a reader that has seen enough.

use crate::harness::native::publish_frame_with;
use crate::harness::server::{Server, program};
use std::process::Stdio;

/// Runs it both ways. Returns its name.
fn print<'a>(arguments: &[&'a str]) -> &'a str {
    let told = |stdout: Stdio| {
        let mut command = program();
        let folder = tempfile::tempdir().expect("a temporary directory");
        command.env_clear().current_dir(folder.path());
        let output = command.args(arguments).stdout(stdout).output().expect("it runs");
        (output.status.code(), String::from_utf8(output.stderr).expect("UTF-8"))
    };
    let full = std::fs::File::options().write(true).open("/dev/full").expect("Linux has it");
    let (code, stderr) = told(full.into());
    assert_eq!(code, Some(1), "{arguments:?}: {stderr}");
    assert!(stderr.contains("standard output: No space left on device"), "{arguments:?}: {stderr}");
    let closed = std::io::pipe().expect("a pipe").1;
    let (code, stderr) = told(closed.into());
    let keeps_letters = arguments.ends_with(&["replay", "--all"]);
    if keeps_letters {
        assert!(stderr.contains("dead letters remain") && !stderr.contains("standard output"), "{stderr}");
    } else if arguments == ["check-config"] {
        assert!(stderr.starts_with("ringbolt-server: checking ") && stderr.lines().count() == 1, "{stderr}");
    } else {
        assert_eq!(stderr, "", "{arguments:?}");
    }
    assert_eq!(code, Some(keeps_letters.into()), "{arguments:?}");
    arguments[0]
}

#[test]
fn what_cannot_be_printed_is_an_error_unless_nobody_reads_it() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let captures = folder.path().to_str().expect("UTF-8");
    let mut server = Server::start(&["--shards", "1", "--capture-directory", captures]);
    let mut client = server.connect();
    for _ in 0..2 {
        client.write(&publish_frame_with("Ringbolt-Unroutable: dead-letter\r\n", "lost", None, b"x"));
    }
    client.barrier();
    drop(client);
    let admin = server.admin.clone();
    let mut tried = Vec::from(
        [
            &["--help"][..],
            &["--version"],
            &["help", "dlq"],
            &["man"],
            &["completions", "bash"],
            &["check-config"],
            &["print-config"],
            &["dev-certs", "."],
            &["keys", "new", "user", "seed"],
            &["audit", "verify", "--help"],
            &["streams", "--help"],
            &["cluster", "--help"],
            &["nodes", "--help"],
            &["check-host", "--native", "127.0.0.1:0", "--nats", "off", "--admin", "off"],
            &["nats", "-h"],
            &["nats", "-v"],
            &["nats", "-t"],
            &["dlq", "list", "--help"],
            &["dlq", "--admin", &admin, "list"],
            &["dlq", "--admin", &admin, "show", "0-1"],
            &["dlq", "--admin", &admin, "replay", "--all"],
            &["dlq", "--admin", &admin, "purge", "--all"],
        ]
        .map(print),
    );
    server.signal("TERM");
    assert!(server.await_exit().success());
    let capture = format!("{captures}/shard-0.ringbolt-capture");
    tried.extend([print(&["replay", &capture]), print(&["replay", "--verbose", &capture])]);
    for command in ringbolt_server::cli::command().get_subcommands() {
        assert!(tried.contains(&command.get_name()), "{command} was not tried");
    }
}

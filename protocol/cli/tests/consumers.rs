//! `consumer`, and when printed messages are acknowledged.

use crate::support::Shell;
use serde_json::json;
use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::process::Stdio;

fn with_messages() -> Shell {
    let shell = Shell::start(&["--shards", "2"]);
    shell.run("ringbolt stream add S 's.*'; seq 4 | ringbolt stream pub s.a --lines");
    shell
}

#[test]
fn consumers_are_created_changed_paused_and_deleted() {
    let mut shell = with_messages();
    shell.fails("ringbolt consumer next S c", 5, "not found");
    shell.run("ringbolt consumer add S c --deliver 2 --filter s.a --max-deliver 7");
    shell.fails("ringbolt consumer add S c --deliver 2", 1, "exists");
    assert_eq!(shell.run("ringbolt consumer next S c"), "2 s.a 2\n");
    shell.run("ringbolt consumer edit S c --filter s.a --filter s.b --ack-wait 1m");
    shell.run("ringbolt consumer pause S c 1h");
    shell.0.restart();
    let info = &shell.json("ringbolt consumer list S")[0];
    let values = ["filter_subjects", "max_deliver", "ack_wait"].map(|key| &info["config"][key]);
    assert_eq!(json!(values), json!([["s.a", "s.b"], 7, 60_000_000_000_u64]));
    shell.run("prints 0 'Paused for*Not yet delivered     2' ringbolt consumer info S c --pretty");
    shell.fails("ringbolt consumer next S c", 5, "paused");
    shell.run("ringbolt consumer resume S c; ringbolt consumer edit S c --filter s.a");
    assert_eq!(shell.run("ringbolt consumer next S c -n 9 --raw"), "3\n4\n");
    shell.fails("ringbolt consumer next S c", 5, "no message");
    for (start, expected) in [("1h", "1\n"), ("last", "4\n"), ("subject", "4\n")] {
        shell.run(&format!("ringbolt consumer rm S c --force; ringbolt consumer add S c --deliver {start}"));
        assert_eq!(shell.run("ringbolt consumer next S c --raw"), expected);
    }
}

#[test]
fn consume_reports_that_it_creates_a_consumer() {
    let (shell, line) = (with_messages(), "ringbolt stream consume S typo -n 1 2>&1 >/dev/null");
    assert_eq!(shell.run(line), "Created the durable consumer typo on stream S\n");
    assert_eq!(shell.run(line), "");
}

#[test]
fn closed_output_acknowledges_nothing() {
    let shell = with_messages();
    for words in ["stream consume S c", "consumer next S c", "sub jobs -q 'w;ack' --ack --idle 1s"] {
        for output in [">&-", "1</dev/null"] {
            shell.fails(&format!("ringbolt {words} {output}"), 1, "output is closed");
        }
    }
    // Python's subprocess.DEVNULL is open in both directions, like Rust's substitute for a closed output.
    shell.run("ringbolt stream consume S c -n 1 1<>/dev/null");
    assert_eq!(shell.run("ringbolt stream consume S c --raw"), "2\n3\n4\n");
}

#[test]
fn messages_left_in_a_pipe_are_not_acknowledged() {
    let shell = with_messages();
    shell.fails("ringbolt stream consume S c | { read; sleep 0.5; }", 141, "");
    assert_eq!(shell.run("ringbolt stream consume S c --raw"), "2\n3\n4\n");
    let member = "ringbolt sub jobs -q 'w;ack;durable' --ack --raw";
    let first = shell.listen(&format!("{member} -n 3 | {{ read; sleep 0.5; }}"));
    shell.run("seq 3 | ringbolt pub jobs --lines");
    first.exits(141);
    assert_eq!(shell.run(&format!("{member} -n 2 | sort")), "2\n3\n");
}

#[test]
fn jobs_that_a_slow_reader_has_not_taken_remain() {
    let shell = Shell::start(&[]);
    shell.run("ringbolt stream add Q q --retention workqueue; seq 20 | ringbolt stream pub q --lines");
    let member = "ringbolt sub jobs -q 'w;ack;durable' --ack --raw";
    let reader = "while read; do sleep 8; break; done";
    let first = shell.listen(&format!("{member} -n 3 | {reader}"));
    shell.run("seq 3 | ringbolt pub jobs --lines");
    shell.fails(&format!("ringbolt stream consume Q c | {reader}"), 141, "Waiting for the reader");
    assert_eq!(shell.run("ringbolt stream consume Q c --raw"), shell.run("seq 2 20"));
    first.exits(141);
    assert_eq!(shell.run(&format!("{member} -n 2 | sort")), "2\n3\n");
}

#[test]
fn endless_run_never_acknowledges_an_unread_message() {
    let shell = with_messages();
    shell.fails("ringbolt stream consume S c --follow | sleep 7", 141, "");
    assert_eq!(shell.run("ringbolt stream consume S c --raw"), "1\n2\n3\n4\n");
}

/// Runs a command whose output is a Unix socket. The reader takes `lines`, and ends once more has come.
fn read_from_socket(shell: &Shell, line: &str, lines: &str) -> Option<i32> {
    let (mut reader, output) = UnixStream::pair().unwrap();
    let mut child = shell.command(line).stdout(OwnedFd::from(output)).spawn().unwrap();
    let mut text = vec![0; lines.len()];
    reader.read_exact(&mut text).unwrap();
    assert_eq!(text, lines.as_bytes());
    rustix::net::recv(&reader, &mut [0], rustix::net::RecvFlags::PEEK).unwrap();
    drop(reader);
    child.wait().unwrap().code()
}

#[test]
fn messages_left_in_a_socket_are_not_acknowledged() {
    let shell = with_messages();
    assert_eq!(read_from_socket(&shell, "ringbolt stream consume S c --raw", "1\n"), Some(141));
    // The reader takes only a part of the second message.
    assert_eq!(read_from_socket(&shell, "ringbolt consumer next S c --raw", "2"), Some(141));
    assert_eq!(read_from_socket(&shell, "ringbolt stream consume S c --raw", "2\n3\n4\n"), Some(0));
    shell.fails("ringbolt consumer next S c", 5, "no message");

    let member = "ringbolt sub jobs -q 'w;ack;durable' --ack --raw";
    shell.run(&format!("{member} --idle 1s || true; seq 3 | ringbolt pub jobs --lines"));
    assert_eq!(read_from_socket(&shell, &format!("{member} -n 3"), "1\n"), Some(141));
    assert_eq!(shell.run(&format!("{member} -n 2 | sort")), "2\n3\n");
}

#[test]
fn a_socket_that_does_not_tell_what_was_read_is_refused() {
    let (shell, listener) = (with_messages(), TcpListener::bind("127.0.0.1:0").unwrap());
    for words in ["stream consume S c", "consumer next S c", "sub jobs -q 'w;ack' --ack --idle 1s"] {
        let (datagrams, _reader) = UnixDatagram::pair().unwrap();
        let connection = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        for socket in [OwnedFd::from(connection), datagrams.into()] {
            let mut command = shell.command(&format!("ringbolt {words}"));
            let output = command.stdout(socket).stderr(Stdio::piped()).output().unwrap();
            let has_reason = String::from_utf8_lossy(&output.stderr).contains("use a pipe or a file");
            assert!(output.status.code() == Some(1) && has_reason, "{words}: {output:?}");
        }
    }
    assert_eq!(shell.run("ringbolt stream consume S c --raw"), "1\n2\n3\n4\n");
}

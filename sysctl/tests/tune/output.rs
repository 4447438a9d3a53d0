//! Whatever becomes of its output: a command whose reader has gone ends quietly, one that cannot write says
//! so, and the way there and back comes to its end.

use std::fs::File;
use std::process::{Command, Stdio};

use crate::fake::{Answer, FakeHost};
use crate::interrupts::multi_queue_host;

const PRINTING: [&[&str]; 12] = [
    &["--help"],
    &["apply", "--help"],
    &["show"],
    &["plan", "latency"],
    &["plan", "latency", "--json"],
    &["verify", "latency"],
    &["explain", "vm.swappiness"],
    &["apply", "latency"],
    &["revert"],
    &["irq", "plan", "--nic", "eth2", "--cores", "0-1"],
    &["irq", "apply", "--nic", "eth2", "--cores", "0-1"],
    &["irq", "revert", "--nic", "eth2"],
];

/// Runs it with a reader that goes away at once.
pub fn unread(host: &FakeHost, arguments: &[&str]) -> Answer {
    let mut child =
        host.command(arguments).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
    drop(child.stdout.take());
    Answer::of(&child.wait_with_output().expect("it ends"))
}

/// Runs it on a full disk.
pub fn unwritten(host: &FakeHost, arguments: &[&str]) -> Answer {
    let full = File::options().write(true).open("/dev/full").expect("it is there");
    Answer::of(&host.command(arguments).stdout(full).output().expect("it runs"))
}

/// Runs it where there is no standard output.
fn without_output(host: &FakeHost, arguments: &[&str]) -> Answer {
    let itself = host.command(arguments);
    let mut shell = Command::new("sh");
    shell.args(["-c", "exec \"$0\" \"$@\" >&-"]).arg(itself.get_program()).args(itself.get_args());
    for (name, value) in itself.get_envs() {
        shell.env(name, value.unwrap_or_default());
    }
    Answer::of(&shell.output().expect("it runs"))
}

#[test]
fn a_reader_that_goes_away_ends_a_command_quietly_and_a_full_disk_is_told() {
    let host = || multi_queue_host(4, 2);
    for arguments in PRINTING {
        let read = host().run(arguments);
        let quiet = unread(&host(), arguments);
        assert_eq!((quiet.code, quiet.errors), (read.code, read.errors), "{arguments:?}");
        let told = unwritten(&host(), arguments);
        assert!(told.code != Some(0), "{arguments:?}");
        assert!(told.errors.contains("could not be written"), "{arguments:?}: {}", told.errors);
        let closed = without_output(&host(), arguments);
        assert_eq!((closed.code, closed.errors), (told.code, told.errors), "{arguments:?}");
    }
}

#[test]
fn every_value_goes_back_though_nobody_reads_of_it() {
    for revert in [unread, unwritten] {
        let host = FakeHost::plain().with_processor(4);
        let before = host.snapshot();
        unread(&host, &["apply", "latency"]).expect(0);
        assert!(host.run(&["verify", "latency"]).expect(0).text.contains("0 differ"));
        revert(&host, &["revert"]);
        host.is_as(&before);
    }
}

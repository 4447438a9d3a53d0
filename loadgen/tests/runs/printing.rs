//! Every command that prints: into a full disk, and to a reader that has seen enough. `limit` prints nothing.

use crate::support::{WHATEVER_RATE, command, loadgen};
use std::io::{Read, Write};
use std::process::{Command, Stdio};

const SHORT: [&str; 4] = ["-d", "50ms", "--warm-up", "0s"];

fn full() -> Stdio {
    std::fs::File::options().write(true).open("/dev/full").expect("Linux has it").into()
}

fn closed() -> Stdio {
    std::io::pipe().expect("a pipe").1.into()
}

/// Runs it with each output gone in each way. `codes`: how it may end when nothing is wrong with printing.
fn print(arguments: &[&str], codes: &[i32], with_pipes: bool) {
    // An empty RINGBOLT_TUNE keeps the demo from tuning the host.
    let folder = tempfile::tempdir().expect("a temporary directory");
    let run = |redirect: &dyn Fn(&mut Command) -> &mut Command| {
        let mut command = command();
        command.args(arguments).current_dir(folder.path()).env("RINGBOLT_TUNE", "");
        let output = redirect(&mut command).output().expect("it runs");
        let stderr = String::from_utf8(output.stderr).expect("UTF-8");
        (output.status.code().expect("no signal ends it"), output.stdout, stderr)
    };
    let (code, _, stderr) = run(&|command| command.stdout(full()));
    assert_eq!(code, 2, "{arguments:?}");
    assert!(stderr.contains("standard output: No space left on device"), "{arguments:?}: {stderr}");
    let (code, stdout, _) = run(&|command| command.stderr(full()));
    assert!(codes.contains(&code) && !stdout.is_empty(), "{arguments:?}, and nobody hears it: {code}");
    if with_pipes {
        let (code, _, stderr) = run(&|command| command.stdout(closed()));
        assert!(codes.contains(&code) && !stderr.contains("standard output"), "{arguments:?}: {stderr}");
        let (code, stdout, _) = run(&|command| command.stderr(closed()));
        assert!(codes.contains(&code) && !stdout.is_empty(), "{arguments:?}, and nobody hears it: {code}");
    }
}

#[test]
fn what_cannot_be_printed_is_an_error_unless_nobody_reads_it() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let out = folder.path().to_str().expect("UTF-8");
    let run = [&SHORT[..], &["-r", "1k"], &WHATEVER_RATE].concat();
    let kept = [&run[..], &["-o", out]].concat();
    assert_eq!(loadgen(&kept).code, Some(0));
    let ab = [&["ab", "--b=--wait efficient", "--rounds", "1"], &run[..]].concat();
    let crowd = ["crowd", "-n", "2", "--hold", "1ms"];
    for arguments in
        [&["--help"][..], &["--version"], &["peers", "--list"], &["compare", out, out], &kept, &ab, &crowd]
    {
        print(arguments, &[0], true);
    }
}

/// Whether they pass depends on the rate that the machine keeps.
#[test]
fn commands_that_judge_a_rate_print_likewise() {
    for arguments in [
        &[
            &["peers", "--rows", "request", "--system", "ringbolt, native, balanced", "--rounds", "1"],
            &SHORT[..],
        ]
        .concat()[..],
        &["validate", "--rows", "keys", "-d", "200ms"],
        &["demo", "--rounds", "1", "-d", "200ms"],
    ] {
        // The full disk shows that these slow commands print the same way as the others.
        print(arguments, &[0, 1], ringbolt_testkit::is_long());
    }
}

/// ssh makes its standard error non-blocking, and after `2>&1` that is the generator's output too.
#[test]
fn a_full_pipe_that_does_not_block_loses_nothing() {
    let (mut reader, mut writer) = std::io::pipe().expect("a pipe");
    rustix::io::ioctl_fionbio(&writer, true).expect("a pipe has that mode");
    let filling: usize = std::iter::from_fn(|| writer.write(&[0; 512]).ok()).sum();
    let mut child = command().args(["peers", "--list"]).stdout(writer).spawn().expect("it runs");
    // A generator that does not wait for the reader has failed by then.
    std::thread::sleep(std::time::Duration::from_secs(1));
    let mut printed = String::new();
    reader.read_to_string(&mut printed).expect("text");
    assert!(child.wait().expect("it ends").success());
    assert_eq!(printed[filling..], loadgen(&["peers", "--list"]).stdout);
}

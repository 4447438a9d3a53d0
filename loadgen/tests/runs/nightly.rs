//! `benches/nightly`, with a stand-in for the instruction benchmark that prints planted counts.

use ringbolt_needs::needs;
use std::fs;
use std::os::unix::fs::PermissionsExt;

#[needs(python)]
#[test]
fn a_planted_regression_of_five_percent_is_flagged_until_it_is_accepted() {
    let directory = tempfile::tempdir().expect("a directory");
    let counter = directory.path().join("counter");
    let script = "#!/bin/sh\necho \"nats request, 64 B  $COUNT  1750.0  +0.1 % Same\"\n\
        echo 'nats 1 to 16, one subject, 128 B  33.8  -  - NoBaseline'";
    fs::write(&counter, script).expect("it is written");
    fs::set_permissions(&counter, fs::Permissions::from_mode(0o755)).expect("it is executable");
    for (count, flags, code, words) in [
        ("1000.0", None, 0, "| new | instructions: nats request"),
        ("1025.0", None, 0, "0 of 2 series"),
        ("1050.0", None, 1, "| REGRESSION | instructions: nats request, 64 B | 1050 | 1000 | +5.0% |"),
        ("1050.0", Some("--accept"), 0, "1 of 2 series"),
        ("1050.0", None, 0, "0 of 2 series"),
    ] {
        let mut python = ringbolt_testkit::python();
        python.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../benches/nightly")).arg(directory.path());
        python.args(["--only", "instructions", "--counter"]).arg(&counter).args(flags).env("COUNT", count);
        let output = python.output().expect("the script runs");
        let report = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.code() == Some(code) && report.contains(words), "{output:?}");
    }
}

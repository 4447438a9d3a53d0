//! Comparisons with the fixtures that a released version recorded.

use std::process::Command;

/// Asserts that a program accepts each recorded command line. Hidden aliases count.
///
/// A trailing `--help` makes the program stop once it has parsed the arguments.
pub fn assert_flags_accepted(program: impl Fn() -> Command, recorded: &str) {
    let is_accepted = |line: &str| {
        let output = program().args(line.split_whitespace()).arg("--help").output();
        output.expect("the program runs").status.success()
    };
    assert!(recorded.contains("--"), "the fixture lists no flags");
    for command in recorded.lines().filter(|line| !line.starts_with('-') && !line.contains(" -")).chain([""])
    {
        assert!(!is_accepted(&format!("{command} --no-such-flag")), "{command} --help hides unknown flags");
    }
    let rejected: Vec<&str> = recorded.lines().filter(|line| !is_accepted(line)).collect();
    assert!(rejected.is_empty(), "released command lines are rejected: {rejected:#?}");
}

//! The third-party programs that a running test uses.
//!
//! A lookup never lets a test pass without its program: it panics. A test says beforehand what it uses, with
//! `#[needs(...)]` of the crate `ringbolt-needs`, and is then reported as ignored where that is missing. CI
//! has every program, so it would not notice a forgotten attribute. The lookup therefore checks for it.

use crate::installed;
use std::cell::Cell;
use std::path::PathBuf;
use std::process::Command;

thread_local! {
    static DECLARED: Cell<&'static [&'static str]> = const { Cell::new(&[]) };
}

/// `#[needs]` makes this the first statement of a test.
pub fn declare(needs: &'static [&'static str]) {
    DECLARED.set(needs);
}

#[track_caller]
fn assert_declared(need: &str) {
    // The runner names the thread of a test after it, unless it runs one test at a time.
    let is_test_thread = std::thread::current().name().is_some_and(|name| name != "main");
    // The tests of the long tier are ignored anyway.
    let is_long_tier = std::env::args().any(|argument| argument.ends_with("-ignored"));
    let is_declared = DECLARED.get().contains(&need);
    assert!(is_declared || is_long_tier || !is_test_thread, "add #[needs({need})] to this test");
}

#[track_caller]
fn require(name: &str) -> PathBuf {
    installed::find(name).unwrap_or_else(|| panic!("this test needs {name}; see CONTRIBUTING.md"))
}

/// A program by its name in `#[needs]`.
#[track_caller]
pub fn tool(name: &str) -> PathBuf {
    assert_declared(name);
    require(name)
}

/// The nats-server to compare with.
#[track_caller]
pub fn nats_server() -> Command {
    Command::new(tool("nats_server"))
}

/// The oldest nats-server that clusters are tested with.
#[track_caller]
pub fn nats_server_2_10() -> Command {
    Command::new(tool("nats_server_2_10"))
}

/// A Python interpreter with the test packages, such as nats-py and hdrhistogram.
#[track_caller]
pub fn python() -> Command {
    Command::new(tool("python"))
}

/// Node.js, which finds the test packages through the environment.
#[track_caller]
pub fn node() -> Command {
    let (mut node, modules) = (Command::new(tool("node")), require("node_modules"));
    node.env("RINGBOLT_NODE_MODULES", &modules).env("NODE_PATH", &modules);
    node
}

/// A new command with the program, the arguments and the environment of another.
pub fn copy_of(command: &Command) -> Command {
    let mut copy = Command::new(command.get_program());
    copy.args(command.get_args());
    copy.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    copy
}

/// The argument of a test with `#[on_both_servers]`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Program {
    Ringbolt,
    NatsServer,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "this test needs no-such-tool")]
    fn missing_program_fails_the_test() {
        declare(&["no-such-tool"]);
        tool("no-such-tool");
    }

    #[test]
    fn program_that_a_test_has_not_declared_fails_it() {
        let run = |needs: &'static [&'static str]| {
            let test = std::thread::Builder::new().name("a test".to_owned()).spawn(move || {
                declare(needs);
                tool("sh")
            });
            test.expect("a thread").join().is_ok()
        };
        assert_eq!([run(&[]), run(&["sh"])], [false, true]);
    }
}

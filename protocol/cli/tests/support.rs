//! Runs shell lines in which `ringbolt` talks to a test server.

use ringbolt_testkit::{Server, server_program};
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::process::{Child, ChildStderr, Command, Stdio};

pub const PROGRAM: &str = env!("CARGO_BIN_EXE_ringbolt");
/// A slow machine must not cause a timeout, and a hanging command must not hang the test.
const PRELUDE: &str = r#"set -eo pipefail; ringbolt() { timeout 100 "$PROGRAM" --timeout 60s "$@"; }"#;

pub struct Shell(pub Server);

pub struct Background(Child, BufReader<ChildStderr>);

impl Shell {
    pub fn start(flags: &[&str]) -> Self {
        Self(Server::start(flags))
    }

    fn command(&self, line: &str) -> Command {
        let mut bash = Command::new("bash");
        bash.args(["-c", &format!("{PRELUDE}\n{line}")]).current_dir(&self.0.directory).stdin(Stdio::null());
        bash.env("PROGRAM", PROGRAM).env("SERVER", server_program()).env("RINGBOLT_URL", &self.0.native);
        bash.env("RINGBOLT_ADMIN", &self.0.admin);
        bash
    }

    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        let output = self.command(line).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    #[track_caller]
    pub fn json(&self, line: &str) -> Vec<Value> {
        objects(&self.run(&format!("{line} --json")))
    }

    #[track_caller]
    pub fn fails(&self, line: &str, status: i32, reason: &str) {
        let output = self.command(line).output().unwrap();
        let has_reason = String::from_utf8_lossy(&output.stderr).contains(reason);
        assert!(output.status.code() == Some(status) && has_reason, "{line}: {output:?}");
    }

    /// Starts a command and waits until it listens.
    pub fn listen(&self, line: &str) -> Background {
        let mut child = self.command(line).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let notes = BufReader::new(child.stderr.take().unwrap());
        let mut background = Background(child, notes);
        background.await_note("Listening on");
        background
    }
}

impl Background {
    pub fn await_note(&mut self, note: &str) {
        let mut notes = String::new();
        while !notes.contains(note) {
            assert!(self.1.read_line(&mut notes).unwrap() > 0, "no {note:?} in {notes:?}");
        }
    }

    #[track_caller]
    pub fn exits(self, status: i32) -> String {
        let output = self.0.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(status), "{:?}", std::io::read_to_string(self.1));
        String::from_utf8(output.stdout).unwrap()
    }
}

pub fn objects(lines: &str) -> Vec<Value> {
    lines.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

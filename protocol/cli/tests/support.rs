//! Runs shell lines in which `ringbolt` talks to a test server.

use ringbolt_testkit::{Server, server_program};
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, ChildStderr, Command, Stdio};

pub const PROGRAM: &str = env!("CARGO_BIN_EXE_ringbolt");
/// A slow machine must not cause a timeout, and a hanging command must not hang the test.
const PRELUDE: &str = r#"
    set -Eeo pipefail
    trap 'echo "failed: $BASH_COMMAND" >&2' ERR
    ringbolt() { timeout 100 "$PROGRAM" --timeout 60s "$@"; }
    context() { "$PROGRAM" context "$@"; }
    await() { until "$@"; do ((SECONDS < 100)); sleep 0.05; done; }
    # Usage: prints STATUS PATTERN COMMAND...
    prints() {
        local status=0 text
        text=$("${@:3}" 2>&1) || status=$?
        [[ $status = "$1" && $text = *$2* ]] || { echo "${*:3}: status $status: $text" >&2; return 1; }
    }"#;
const ISOLATION: [&str; 6] = ["--map-root-user", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"];

pub struct Shell(pub Server);

pub struct Background(Child, BufReader<ChildStderr>);

impl Shell {
    pub fn start(flags: &[&str]) -> Self {
        Self(Server::start(flags))
    }

    pub fn command(&self, line: &str) -> Command {
        let mut bash = script(Command::new("bash"), line, self.0.directory.path());
        bash.env("RINGBOLT_URL", &self.0.native).env("RINGBOLT_ADMIN", &self.0.admin);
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

/// Runs a script with its own network and processes, so that it can use the default ports and need not stop
/// its servers. `serve FLAGS...` starts one.
#[track_caller]
pub fn isolated(lines: &str) {
    let start = r#"ip link set lo up
        export RINGBOLT_SHARDS=2 RINGBOLT_WAIT=efficient RINGBOLT_LOG=error
        serve() { rm -f ports; RINGBOLT_PORTS_FILE=ports "$SERVER" "$@" & await test -s ports; }
        stop() { kill -INT $!; wait $!; }"#;
    let (directory, mut unshare) = (tempfile::tempdir().unwrap(), Command::new("unshare"));
    unshare.args(ISOLATION).arg("bash");
    let output = script(unshare, &format!("{start}\n{lines}"), directory.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// `home` is the working and the home directory, which keeps the user's contexts out of the tests.
fn script(mut bash: Command, lines: &str, home: &Path) -> Command {
    bash.args(["-c", &format!("{PRELUDE}\n{lines}")]).current_dir(home).stdin(Stdio::null());
    bash.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    bash.env("HOME", home).env("PROGRAM", PROGRAM).env("SERVER", server_program());
    bash
}

pub fn objects(lines: &str) -> Vec<Value> {
    lines.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

//! The generator as a process, and what it wrote.

use ringbolt_loadgen::dialect::Dialect;
use ringbolt_loadgen::launcher::{Launch, Program, ServerProcess};
use ringbolt_loadgen::result::RunResult;
use ringbolt_loadgen::transport::Transport;
use std::io::{BufRead, BufReader, Lines};
use std::process::{Child, ChildStderr, Command, Output, Stdio};
use std::time::{Duration, Instant};

pub use ringbolt_testkit::server_program;

/// A finished run of the program.
pub struct Finished {
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

pub fn command() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringbolt-loadgen"));
    command.env("RINGBOLT_SERVER", server_program());
    command
}

/// More than any run here sends. A run with a count is not judged by the rate it kept, which is the
/// machine's: these tests ask what arrived.
pub const WHATEVER_RATE: [&str; 2] = ["--count", "100000000"];

pub fn loadgen(arguments: &[&str]) -> Finished {
    let Output { status, stdout, stderr } = command().args(arguments).output().expect("it runs");
    let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
    Finished { code: status.code(), stdout: text(stdout), stderr: text(stderr) }
}

/// Runs for about a second, against a server of its own unless an address is among the arguments.
/// Returns the run as the program wrote it, and what it said.
pub fn short_run(arguments: &[&str]) -> (RunResult, Finished) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let out = folder.path().to_str().expect("UTF-8");
    let mut all = vec!["--quiet", "--out", out];
    for default in [["--warm-up", "200ms"], ["--duration", "1s"]] {
        if !arguments.contains(&default[0]) {
            all.extend(default);
        }
    }
    all.extend(arguments);
    let finished = loadgen(&all);
    let run = RunResult::load(&folder.path().join("run.json"))
        .unwrap_or_else(|error| panic!("{error}\n{}\n{}", finished.stdout, finished.stderr));
    (run, finished)
}

/// Runs until `count` messages are sent, however long the host needs for them.
pub fn counted_run(count: u64, arguments: &[&str]) -> (RunResult, Finished) {
    short_run(&[arguments, &["--count", &count.to_string(), "--warm-up", "0s", "--duration", "2m"]].concat())
}

/// Like `short_run`, for tests of what arrives that need no particular number of messages.
pub fn brief_run(arguments: &[&str]) -> (RunResult, Finished) {
    short_run(&[arguments, &["--warm-up", "50ms", "--duration", "200ms"], &WHATEVER_RATE].concat())
}

/// Waits for an event. The limit only ends a test that would hang.
pub fn await_true(what: &str, check: impl Fn() -> bool) {
    let started = Instant::now();
    while !check() {
        assert!(started.elapsed() < Duration::from_secs(60), "no {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// A run in the background, whose live lines can be read. Dropping it kills the process.
pub struct Running {
    child: Child,
    lines: Lines<BufReader<ChildStderr>>,
    stderr: String,
    folder: tempfile::TempDir,
}

impl Running {
    pub fn start(flags: &str) -> Running {
        let (folder, mut command) = (tempfile::tempdir().expect("a temporary directory"), command());
        command.args(flags.split_whitespace()).args(["--warm-up", "0s", "--out"]).arg(folder.path());
        let stdout = std::fs::File::create(folder.path().join("stdout")).expect("a file");
        let mut child = command.stdout(stdout).stderr(Stdio::piped()).spawn().expect("it runs");
        let lines = BufReader::new(child.stderr.take().expect("it is piped")).lines();
        Running { child, lines, stderr: String::new(), folder }
    }

    pub fn await_line(&mut self, is_wanted: impl Fn(&str) -> bool) {
        for line in self.lines.by_ref().map_while(Result::ok) {
            self.stderr += &format!("{line}\n");
            if is_wanted(&line) {
                return;
            }
        }
        panic!("the run ended first: {}", self.stderr);
    }

    pub fn await_load(&mut self) {
        self.await_line(|line| line.contains(" p50 "));
    }

    pub fn interrupt(self) -> (RunResult, Finished) {
        let sent = Command::new("sh").args(["-c", &format!("kill -INT {}", self.child.id())]).status();
        assert!(sent.expect("it runs").success());
        self.finish()
    }

    pub fn finish(mut self) -> (RunResult, Finished) {
        let rest: String = self.lines.by_ref().map_while(Result::ok).map(|line| line + "\n").collect();
        let (code, stderr) = (self.child.wait().expect("it ends").code(), self.stderr.clone() + &rest);
        let stdout = std::fs::read_to_string(self.folder.path().join("stdout")).expect("it was created");
        let run = RunResult::load(&self.folder.path().join("run.json"))
            .unwrap_or_else(|error| panic!("{error}\n{stdout}\n{stderr}"));
        (run, Finished { code, stdout, stderr })
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// A certificate that has signed itself, and the users of `docs/benchmarks/loadgen.md`.
pub struct Secrets(tempfile::TempDir);

impl Secrets {
    pub fn for_hosts(hosts: &[String]) -> Secrets {
        let page = include_str!("../../../docs/benchmarks/loadgen.md");
        let users = page.split("```conf").nth(1).and_then(|rest| rest.split("```").next());
        let key = rcgen::KeyPair::generate().expect("a key");
        let certificate = rcgen::CertificateParams::new(hosts).and_then(|params| params.self_signed(&key));
        let secrets = Secrets(tempfile::tempdir().expect("a temporary directory"));
        let pem = certificate.expect("a certificate").pem() + &key.serialize_pem();
        std::fs::write(secrets.path("pem"), pem).expect("writes");
        std::fs::write(secrets.path("users"), users.expect("the page has users")).expect("writes");
        secrets
    }

    pub fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    pub fn server_flags(&self) -> String {
        let (pem, users) = (self.path("pem"), self.path("users"));
        format!("--tls-cert-file {pem} --tls-key-file {pem} --tls-ca-file {pem} --access-file {users}")
    }

    pub fn login(&self, user: &str) -> String {
        format!("--ca {} --user {user} --password change-me", self.path("pem"))
    }
}

pub fn words(text: &str) -> Vec<&str> {
    text.split_whitespace().collect()
}

/// How the generator itself would start the server under test.
pub fn launch(cores: &str, flags: &str, dialect: Dialect, transport: &Transport) -> Launch {
    let flags = flags.split_whitespace().map(str::to_owned).collect();
    let program = Program::Ringbolt { path: Some(server_program().into()), flags };
    Launch::new(program, cores, dialect, transport).expect("ringbolt has the dialect")
}

pub fn start_on_unix_socket(cores: &str) -> ServerProcess {
    let launch = launch(cores, "", Dialect::Native, &Transport::default());
    launch.on_unix_socket().and_then(|launch| ServerProcess::start(&launch)).expect("the server starts")
}

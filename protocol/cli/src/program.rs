//! Runs a shell command for one task or request.

use ringbolt_client::{Bytes, Client};
use rustix::process::{Pid, Signal, kill_process_group};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

/// How often a running job is checked for a cancellation.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// The time between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_secs(5);
/// A longer line of standard error becomes several reports.
const REPORT_BYTES_MAX: u64 = 4096;
/// With the exit status, this fits the 200 characters that the server keeps of a reason.
const ERROR_CHARS_MAX: usize = 160;
/// `EX_DATAERR` of sysexits.h: the input is wrong.
const REJECTED: i32 = 65;

pub struct Failed {
    pub reason: String,
    /// The program has rejected its input, so another attempt would fail too.
    pub is_final: bool,
}

/// What a program left behind.
struct Ending {
    /// `None` if the output was too long.
    output: Option<Vec<u8>>,
    error_tail: String,
    status: ExitStatus,
}

/// The leader of the program's process group, in which the program misses Ctrl-C and can be ended with all
/// its children. If this process dies, the watchdog's input ends and it kills the group.
struct Watchdog(Child);

impl Watchdog {
    fn start() -> io::Result<Watchdog> {
        let mut shell = shell("trap '' TERM HUP; read line; kill -s KILL 0");
        shell.stdout(Stdio::null()).stderr(Stdio::null()).process_group(0).spawn().map(Watchdog)
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        // It may have been killed with its group already.
        _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

pub fn shell(command: &str) -> Command {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", command]);
    shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    shell
}

/// Returns the output of a [`shell`] command, or why it failed. `report` gets each line of standard error.
pub fn run(
    shell: Command,
    input: Bytes,
    client: &Client,
    report: impl Fn(&[u8]) + Send + 'static,
    is_canceled: impl FnMut() -> bool,
) -> Result<Vec<u8>, Failed> {
    let bytes_max = client.server_info().map_or(0, |server| server.payload_bytes_max);
    let ending = supervise(shell, input, bytes_max, report, is_canceled);
    let is_final = ending.as_ref().is_ok_and(|ending| ending.status.code() == Some(REJECTED));
    let outcome = match ending {
        Ok(Ending { output: None, .. }) => Err(format!("the output exceeds the server's {bytes_max} bytes")),
        Ok(Ending { output: Some(output), status, .. }) if status.success() => Ok(output),
        Ok(Ending { status, error_tail, .. }) if error_tail.is_empty() => Err(status.to_string()),
        Ok(Ending { status, error_tail, .. }) => Err(format!("{error_tail} ({status})")),
        Err(error) => Err(format!("cannot run the command: {error}")),
    };
    outcome.map_err(|reason| Failed { reason, is_final })
}

/// Feeds the program and collects its output, and ends it if the job is canceled.
fn supervise(
    mut shell: Command,
    data: Bytes,
    bytes_max: usize,
    report: impl Fn(&[u8]) + Send + 'static,
    mut is_canceled: impl FnMut() -> bool,
) -> io::Result<Ending> {
    let watchdog = Watchdog::start()?;
    let group = Pid::from_child(&watchdog.0);
    let mut child = shell.process_group(group.as_raw_nonzero().get()).spawn()?;
    let pipes = child.stdin.take().zip(child.stdout.take()).zip(child.stderr.take());
    let ((mut input, output), errors) = pipes.expect("all are pipes");
    let (sender, endings) = mpsc::channel();
    // These threads are not joined, because a process that has left the group can keep a pipe open.
    // A program need not read its input.
    thread::Builder::new().spawn(move || drop(input.write_all(&data)))?;
    let tail = thread::Builder::new().spawn(move || forward_reports(errors, report))?;
    thread::Builder::new().spawn(move || {
        let mut result = Vec::new();
        let read = output.take(bytes_max as u64 + 1).read_to_end(&mut result);
        let output = (result.len() <= bytes_max).then_some(result);
        if output.is_none() {
            signal_group(group, Signal::KILL);
        }
        let error_tail = tail.join().unwrap_or_default();
        _ = sender.send(read.and(child.wait()).map(|status| Ending { output, error_tail, status }));
    })?;
    let mut canceled: Option<Instant> = None;
    loop {
        match (endings.recv_timeout(CHECK_INTERVAL), canceled) {
            (Ok(ending), _) => return ending,
            (Err(RecvTimeoutError::Disconnected), _) => return Err(io::ErrorKind::BrokenPipe.into()),
            (_, None) if is_canceled() => {
                signal_group(group, Signal::TERM);
                canceled = Some(Instant::now());
            }
            (_, Some(time)) if time.elapsed() > GRACE => {
                signal_group(group, Signal::KILL);
                return Err(io::ErrorKind::TimedOut.into());
            }
            _ => {}
        }
    }
}

/// Sends each line as a report, and returns the end of the text on one line.
fn forward_reports(errors: impl Read, send: impl Fn(&[u8])) -> String {
    let (mut errors, mut line, mut tail) = (BufReader::new(errors), Vec::new(), String::new());
    while errors.by_ref().take(REPORT_BYTES_MAX).read_until(b'\n', &mut line).is_ok_and(|bytes| bytes > 0) {
        let report = line.trim_ascii_end();
        if !report.is_empty() {
            send(report);
            tail = format!("{tail} {}", String::from_utf8_lossy(report.trim_ascii_start()));
            let start = tail.char_indices().nth_back(ERROR_CHARS_MAX - 1).map_or(0, |(start, _)| start);
            tail.drain(..start);
        }
        line.clear();
    }
    tail.trim_start().to_owned()
}

fn signal_group(group: Pid, signal: Signal) {
    // It fails if the group has just ended.
    _ = kill_process_group(group, signal);
}

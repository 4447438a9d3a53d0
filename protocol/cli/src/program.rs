//! Runs a shell command for one task or request.

use crate::input::duration;
use ringbolt_client::{Bytes, Client};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::ioctl_fionread;
use rustix::process::{Pid, Signal, kill_process_group};
use std::io::{self, BufRead, BufReader, PipeReader, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

/// How often a running job is checked for a cancellation.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// The time between SIGTERM and SIGKILL.
pub const GRACE: Duration = Duration::from_secs(5);
/// A longer line of standard error becomes several reports.
const REPORT_BYTES_MAX: u64 = 4096;
/// With the exit status, this fits the 200 characters that the server keeps of a reason.
const ERROR_CHARS_MAX: usize = 160;
/// The server keeps this much of a failed attempt's detail.
const ERROR_BYTES_MAX: usize = 8192;
/// `EX_DATAERR` of sysexits.h: the input is wrong.
const REJECTED: i32 = 65;
/// `EX_TEMPFAIL`. The output may name a delay.
const POSTPONED: i32 = 75;

pub struct Failed {
    pub reason: String,
    /// The program has rejected its input or written too much, so another attempt would fail too.
    pub is_final: bool,
    /// The end of standard error.
    pub errors: String,
    /// The time until the next attempt, if the program has named one.
    pub delay: Option<Duration>,
}

enum Event {
    Exited(io::Result<ExitStatus>),
    /// The output and the end of standard error.
    Read(io::Result<(Option<Vec<u8>>, String)>),
}

/// A pipe that ends with the program, even if a child in the background keeps it open.
struct Pipe<R> {
    source: R,
    /// Becomes readable when the program has ended.
    ended: PipeReader,
    /// What remains of the bytes that the pipe had by then.
    bytes_left: Option<u64>,
}

impl<R: Read + AsFd> Read for Pipe<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.bytes_left.is_none() {
            let mut both =
                [PollFd::new(&self.ended, PollFlags::IN), PollFd::new(&self.source, PollFlags::IN)];
            poll(&mut both, None)?;
            if !both[0].revents().is_empty() {
                self.bytes_left = Some(ioctl_fionread(&self.source)?);
            }
        }
        let bytes = self.source.by_ref().take(self.bytes_left.unwrap_or(u64::MAX)).read(buffer)?;
        self.bytes_left = self.bytes_left.map(|left| left - bytes as u64);
        Ok(bytes)
    }
}

/// Collects the output and copies it. An error of the copy waits for `flush`, because a canceled program
/// must still be able to write.
struct Tee<W> {
    all: Vec<u8>,
    copy: W,
    copied: io::Result<()>,
}

impl<W: Write> Write for Tee<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.all.extend(bytes);
        if self.copied.is_ok() {
            self.copied = self.copy.write_all(bytes);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        std::mem::replace(&mut self.copied, Ok(())).and_then(|()| self.copy.flush())
    }
}

/// What a program left behind.
struct Ending {
    /// `None` if the output was too long.
    output: Option<Vec<u8>>,
    errors: String,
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

/// Returns the output of a [`shell`] command, or why it failed. `report` gets each line of standard error,
/// and `copy` gets the output as it arrives.
pub fn run(
    shell: Command,
    input: Bytes,
    client: &Client,
    report: impl Fn(&[u8]) + Send + 'static,
    copy: impl Write + Send + 'static,
    is_canceled: impl FnMut() -> bool,
) -> Result<Vec<u8>, Failed> {
    let bytes_max = client.server_info().map_or(0, |server| server.payload_bytes_max);
    let ending = supervise(shell, input, bytes_max, report, copy, is_canceled);
    let Ending { output, errors, status } = ending.map_err(|error| Failed {
        reason: format!("cannot run the command: {error}"),
        is_final: false,
        errors: String::new(),
        delay: None,
    })?;
    let Some(output) = output else {
        let reason = format!("the output exceeds the server's {bytes_max} bytes");
        return Err(Failed { reason, is_final: true, errors, delay: None });
    };
    if status.success() {
        return Ok(output);
    }
    let reason =
        if errors.is_empty() { status.to_string() } else { format!("{} ({status})", last_words(&errors)) };
    let delay = if status.code() == Some(POSTPONED) { parse_delay(&output) } else { None };
    Err(Failed { reason, is_final: status.code() == Some(REJECTED), errors, delay })
}

/// The end of a text, on one line.
fn last_words(text: &str) -> String {
    let line = Vec::from_iter(text.lines().map(str::trim_ascii)).join(" ");
    let start = line.char_indices().nth_back(ERROR_CHARS_MAX - 1).map_or(0, |(start, _)| start);
    line[start..].trim_start().to_owned()
}

fn parse_delay(output: &[u8]) -> Option<Duration> {
    duration(str::from_utf8(output).ok()?.trim()).ok()
}

/// Feeds the program and collects its output, and ends it if the job is canceled.
fn supervise(
    mut shell: Command,
    data: Bytes,
    bytes_max: usize,
    report: impl Fn(&[u8]) + Send + 'static,
    copy: impl Write + Send + 'static,
    mut is_canceled: impl FnMut() -> bool,
) -> io::Result<Ending> {
    let (ended, running) = io::pipe()?;
    let also_ended = ended.try_clone()?;
    let watchdog = Watchdog::start()?;
    let group = Pid::from_child(&watchdog.0);
    let mut child = shell.process_group(group.as_raw_nonzero().get()).spawn()?;
    let pipes = child.stdin.take().zip(child.stdout.take()).zip(child.stderr.take());
    let ((mut input, output), errors) = pipes.expect("all are pipes");
    let output = Pipe { source: output, ended, bytes_left: None };
    let errors = Pipe { source: errors, ended: also_ended, bytes_left: None };
    let (sender, events) = mpsc::channel();
    let exits = sender.clone();
    thread::Builder::new().spawn(move || drop(exits.send(Event::Exited(child.wait()))))?;
    // These threads are not joined, because a process that has left the group can keep a pipe open.
    // A program need not read its input.
    thread::Builder::new().spawn(move || drop(input.write_all(&data)))?;
    let tail = thread::Builder::new().spawn(move || forward_reports(errors, report))?;
    thread::Builder::new().spawn(move || {
        let mut tee = Tee { all: Vec::new(), copy, copied: Ok(()) };
        let read = io::copy(&mut output.take(bytes_max as u64 + 1), &mut tee).and_then(|_| tee.flush());
        let output = (tee.all.len() <= bytes_max).then_some(tee.all);
        if output.is_none() {
            signal_group(group, Signal::KILL);
        }
        let errors = tail.join().unwrap_or_default();
        _ = sender.send(Event::Read(read.map(|()| (output, errors))));
    })?;
    let mut running = Some(running);
    let mut canceled: Option<Instant> = None;
    let mut status = None;
    let mut texts: Option<io::Result<_>> = None;
    loop {
        if let Some(status) = status
            && let Some(read) = texts
        {
            let (output, errors) = read?;
            return Ok(Ending { output, errors, status });
        }
        match (events.recv_timeout(CHECK_INTERVAL), canceled) {
            (Ok(Event::Exited(exit)), _) => {
                status = Some(exit?);
                // The children of a canceled program are awaited, and killed after the grace period.
                running.take_if(|_| canceled.is_none());
            }
            (Ok(Event::Read(read)), _) => texts = Some(read),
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

/// Sends each line as a report, and returns the end of the text.
fn forward_reports(errors: impl Read, send: impl Fn(&[u8])) -> String {
    let (mut errors, mut line, mut tail) = (BufReader::new(errors), Vec::new(), String::new());
    while errors.by_ref().take(REPORT_BYTES_MAX).read_until(b'\n', &mut line).is_ok_and(|bytes| bytes > 0) {
        let report = line.trim_ascii_end();
        if !report.is_empty() {
            send(report);
            tail += &String::from_utf8_lossy(report);
            tail.push('\n');
            tail.drain(..tail.ceil_char_boundary(tail.len().saturating_sub(ERROR_BYTES_MAX)));
        }
        line.clear();
    }
    tail.trim_end().to_owned()
}

fn signal_group(group: Pid, signal: Signal) {
    // It fails if the group has just ended.
    _ = kill_process_group(group, signal);
}

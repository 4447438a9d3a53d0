//! Runs a shell command for one task or request.
//!
//! The calling thread polls the program's pipes and its exit, because threads for them would cost more than
//! a short program does.

use crate::input::duration;
use ringbolt_client::{Bytes, Client};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{ioctl_fionbio, ioctl_fionread, retry_on_intr};
use rustix::process::{Pid, PidfdFlags, Signal, WaitOptions, kill_process_group, pidfd_open, waitpid};
use std::io::{self, PipeReader, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

/// What a pipe holds.
const READ_BYTES: usize = 64 << 10;
/// How often a running job is checked for a cancellation.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// The time between SIGTERM and SIGKILL.
pub const GRACE: Duration = Duration::from_secs(5);
/// A longer line of standard error becomes several reports.
const REPORT_BYTES_MAX: usize = 4096;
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

/// Standard output or standard error. It ends with the program, even if a child in the background keeps it
/// open.
struct Pipe {
    /// `None` after the end.
    source: Option<PipeReader>,
    /// What remains of the bytes that the pipe had when the program ended.
    bytes_left: Option<u64>,
}

impl Pipe {
    fn new(source: impl Into<OwnedFd>) -> Pipe {
        Pipe { source: Some(source.into().into()), bytes_left: None }
    }

    /// Reads once. Call it only when that cannot block.
    fn read<'a>(&mut self, buffer: &'a mut [u8]) -> io::Result<&'a [u8]> {
        let Some(source) = &self.source else { return Ok(&[]) };
        let bytes = source.take(self.bytes_left.unwrap_or(u64::MAX)).read(buffer)?;
        self.bytes_left = self.bytes_left.map(|left| left - bytes as u64);
        self.source.take_if(|_| bytes == 0 || self.bytes_left == Some(0));
        Ok(&buffer[..bytes])
    }

    fn end_with_program(&mut self) -> io::Result<()> {
        self.bytes_left = self.source.as_ref().map(ioctl_fionread).transpose()?;
        self.source.take_if(|_| self.bytes_left == Some(0));
        Ok(())
    }
}

/// Turns standard error into reports, and keeps its end.
struct Reports<F> {
    send: F,
    line: Vec<u8>,
    tail: String,
}

impl<F: Fn(&[u8])> Reports<F> {
    fn push(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.line.push(byte);
            if byte == b'\n' || self.line.len() == REPORT_BYTES_MAX {
                self.end_line();
            }
        }
    }

    fn end_line(&mut self) {
        let report = self.line.trim_ascii_end();
        if !report.is_empty() {
            (self.send)(report);
            self.tail += &String::from_utf8_lossy(report);
            self.tail.push('\n');
            self.tail.drain(..self.tail.ceil_char_boundary(self.tail.len().saturating_sub(ERROR_BYTES_MAX)));
        }
        self.line.clear();
    }
}

/// A running program, and this process's ends of its pipes.
struct Program {
    child: Child,
    /// Readable once the program has exited. On a kernel without these, an exit is noticed at the next check.
    exit: Option<OwnedFd>,
    input: Option<ChildStdin>,
    unwritten: Bytes,
    output: Pipe,
    errors: Pipe,
}

impl Program {
    fn start(shell: &mut Command, data: Bytes) -> io::Result<Program> {
        let mut child = shell.spawn()?;
        let pipes = child.stdin.take().zip(child.stdout.take()).zip(child.stderr.take());
        let ((input, output), errors) = pipes.expect("all are pipes");
        ioctl_fionbio(&input, true)?;
        let exit = pidfd_open(Pid::from_child(&child), PidfdFlags::empty()).ok();
        let (output, errors) = (Pipe::new(output), Pipe::new(errors));
        Ok(Program { child, exit, input: Some(input), unwritten: data, output, errors })
    }

    /// Writes what the pipe takes. A program need not read its input.
    fn feed(&mut self) {
        match self.input.as_mut().map(|input| input.write(&self.unwritten)) {
            Some(Ok(bytes)) if bytes < self.unwritten.len() => self.unwritten = self.unwritten.slice(bytes..),
            Some(Err(error)) if error.kind() == io::ErrorKind::WouldBlock => {}
            _ => self.input = None,
        }
    }

    /// Waits for any event until the next check. Returns whether the output and the errors can be read.
    fn wait(&self) -> io::Result<[bool; 2]> {
        let watched = [
            self.output.source.as_ref().map(|output| PollFd::new(output, PollFlags::IN)),
            self.errors.source.as_ref().map(|errors| PollFd::new(errors, PollFlags::IN)),
            self.exit.as_ref().map(|exit| PollFd::new(exit, PollFlags::IN)),
            self.input.as_ref().map(|input| PollFd::new(input, PollFlags::OUT)),
        ];
        let mut events = Vec::from_iter(watched.into_iter().flatten());
        let time = Timespec::try_from(CHECK_INTERVAL).expect("it is short");
        retry_on_intr(|| poll(&mut events, Some(&time)))?;
        let mut readable = events.iter().map(|event| !event.revents().is_empty());
        Ok([&self.output, &self.errors].map(|pipe| pipe.source.is_some() && readable.next() == Some(true)))
    }
}

impl Drop for Program {
    /// Leaves no zombie after a failure. A killed program may take long to end, so a thread waits for it.
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            let pid = Pid::from_child(&self.child);
            _ = thread::Builder::new().spawn(move || waitpid(Some(pid), WaitOptions::empty()));
        }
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
    report: impl Fn(&[u8]),
    copy: impl Write,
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
    report: impl Fn(&[u8]),
    mut copy: impl Write,
    mut is_canceled: impl FnMut() -> bool,
) -> io::Result<Ending> {
    let watchdog = Watchdog::start()?;
    let group = Pid::from_child(&watchdog.0);
    let mut program = Program::start(shell.process_group(group.as_raw_nonzero().get()), data)?;
    let mut reports = Reports { send: report, line: Vec::new(), tail: String::new() };
    let (mut output, mut buffer) = (Vec::new(), vec![0; READ_BYTES]);
    // An error of the copy waits until the end, because a canceled program must still be able to write.
    let mut copied = Ok(());
    let (mut status, mut canceled) = (None, None::<Instant>);
    let mut checked = Instant::now();
    let status = loop {
        match (status, &program.output.source, &program.errors.source) {
            (Some(status), None, None) => break status,
            _ => program.feed(),
        }
        let [has_output, has_errors] = program.wait()?;
        if has_output {
            let room = (bytes_max + 1 - output.len()).min(READ_BYTES);
            let bytes = program.output.read(&mut buffer[..room])?;
            output.extend_from_slice(bytes);
            copied = copied.and_then(|()| copy.write_all(bytes));
            if output.len() > bytes_max {
                signal_group(group, Signal::KILL);
                program.output.source = None;
            }
        }
        if has_errors {
            reports.push(program.errors.read(&mut buffer)?);
        }
        if status.is_none()
            && let Some(exit) = program.child.try_wait()?
        {
            (status, program.exit) = (Some(exit), None);
            // The children of a canceled program are awaited, and killed after the grace period.
            if canceled.is_none() {
                program.output.end_with_program()?;
                program.errors.end_with_program()?;
            }
        }
        if canceled.is_some_and(|time| time.elapsed() > GRACE) {
            signal_group(group, Signal::KILL);
            return Err(io::ErrorKind::TimedOut.into());
        }
        if checked.elapsed() >= CHECK_INTERVAL && canceled.is_none() {
            checked = Instant::now();
            canceled = is_canceled().then_some(checked).inspect(|_| signal_group(group, Signal::TERM));
        }
    };
    reports.end_line();
    copied.and_then(|()| copy.flush())?;
    let output = (output.len() <= bytes_max).then_some(output);
    Ok(Ending { output, errors: reports.tail.trim_end().to_owned(), status })
}

/// Waits until the next check for room in this process's standard error. Returns false if there is none.
pub fn await_standard_error() -> bool {
    let (errors, time) = (io::stderr(), Timespec::try_from(CHECK_INTERVAL).expect("it is short"));
    retry_on_intr(|| poll(&mut [PollFd::new(&errors, PollFlags::OUT)], Some(&time))) != Ok(0)
}

fn signal_group(group: Pid, signal: Signal) {
    // It fails if the group has just ended.
    _ = kill_process_group(group, signal);
}

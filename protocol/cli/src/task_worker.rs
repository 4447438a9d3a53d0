//! `ringbolt task work`, which runs a program for each job.

use crate::failure::{Result, Status};
use crate::input::duration;
use crate::output::Output;
use clap::Args;
use ringbolt_client::tasks::{Failure, Job, Worker, WorkerOptions};
use ringbolt_client::{Client, Wait};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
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

#[derive(Args)]
pub struct Work {
    /// The capability, such as summarize
    capability: String,
    /// A shell command. It reads the task from standard input and writes the result to standard output.
    /// Each line on standard error is a progress report. An exit status other than 0 fails the attempt
    #[arg(long, value_name = "PROGRAM")]
    command: String,
    /// How many jobs run at once
    #[arg(long, value_name = "N", default_value = "1")]
    concurrency: usize,
    /// The worker's name in the registry and in the state of its tasks [default: the capability]
    #[arg(long)]
    name: Option<String>,
    /// Set the attempts per task, for all workers of the capability [at first: 5]
    #[arg(long, value_name = "N")]
    attempts: Option<u32>,
    /// Set how long a silent worker keeps a job, for all workers of the capability [at first: 30s]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    ack_wait: Option<Duration>,
}

/// What a program left behind.
struct Ending {
    /// `None` if the output was too long.
    output: Option<Vec<u8>>,
    error_tail: String,
    status: ExitStatus,
}

impl Work {
    pub async fn run(self, client: &Client, out: Output) -> Result {
        let signals = Signals::new([SIGINT, SIGTERM, SIGHUP]);
        let mut signals = signals.map_err(|error| Status::Failed.because(error))?;
        let (name, concurrency) = (self.name.clone(), self.concurrency);
        let options = WorkerOptions { name, concurrency, attempts: self.attempts, wait: self.ack_wait };
        let worker = client.tasks().worker(&self.capability, &options).await?;
        out.note(format!("Listening on the queue of {}", self.capability));
        let (work, worker, handle) = (&self, &worker, signals.handle());
        thread::scope(|scope| {
            let interrupts = scope.spawn(move || obey(signals.forever(), worker, client, out));
            let ended = loop {
                match worker.next().wait() {
                    Ok(Some(job)) => drop(scope.spawn(move || work.handle(&job, client, out))),
                    Ok(None) => break Ok(()),
                    Err(error) => break Err(error.into()),
                }
            };
            handle.close();
            match interrupts.join() {
                Ok(false) => ended,
                _ => Err(Status::Failed.because("the running jobs were aborted")),
            }
        })
    }

    fn handle(&self, job: &Job, client: &Client, out: Output) {
        let bytes_max = client.server_info().map_or(0, |server| server.payload_bytes_max);
        let outcome = match self.start(job).and_then(|child| supervise(child, job, bytes_max)) {
            Ok(Ending { output: None, .. }) => {
                Err(format!("the output exceeds the server's {bytes_max} bytes"))
            }
            Ok(Ending { output: Some(output), status, .. }) if status.success() => Ok(output),
            Ok(Ending { status, error_tail, .. }) if error_tail.is_empty() => Err(status.to_string()),
            Ok(Ending { status, error_tail, .. }) => Err(format!("{error_tail} ({status})")),
            Err(error) => Err(format!("cannot run the command: {error}")),
        };
        let (note, sent) = match outcome {
            _ if job.is_canceled() => {
                // This only frees the job's slot. If it fails, the server does so later.
                _ = job.fail(Failure::retry("stopped")).wait();
                ("stopped".to_owned(), Ok(()))
            }
            Ok(output) => ("completed".to_owned(), job.complete(output).wait()),
            Err(reason) => (format!("failed: {reason}"), job.fail(Failure::retry(reason)).wait()),
        };
        let problem = sent
            .err()
            .map(|error| format!(", but the server has not confirmed that: {error}"))
            .unwrap_or_default();
        out.note(format!("Task {}, attempt {}: {note}{problem}", job.id(), job.attempt()));
    }

    /// In a process group of its own, the program misses Ctrl-C and can be ended with all its children.
    fn start(&self, job: &Job) -> io::Result<Child> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", &self.command]).process_group(0);
        shell.env("TASK_ID", job.id()).env("TASK_ATTEMPT", job.attempt().to_string());
        shell.env("TASK_CAPABILITY", &self.capability).env("TASK_KEY", job.key().unwrap_or_default());
        shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()
    }
}

/// The first signal lets the running jobs finish. The second closes the client, which cancels them.
/// Returns whether there was a second.
fn obey(mut signals: impl Iterator, worker: &Worker, client: &Client, out: Output) -> bool {
    if signals.next().is_some() {
        worker.stop();
        out.note("Finishing the running jobs; interrupt again to abort them");
    }
    let aborts = signals.next().is_some();
    if aborts {
        // Whatever is lost here, the server delivers again.
        _ = client.close().wait();
    }
    aborts
}

/// Feeds the program and collects its output, and ends it if the job is canceled.
fn supervise(mut child: Child, job: &Job, bytes_max: usize) -> io::Result<Ending> {
    let pipes = child.stdin.take().zip(child.stdout.take()).zip(child.stderr.take());
    let (((mut input, output), errors), group) = (pipes.expect("all are pipes"), child.id());
    let (sender, endings) = mpsc::channel();
    // These threads are not joined, because a process that has left the group can keep a pipe open.
    let (data, reporter) = (job.data().clone(), job.clone());
    // A program need not read its input.
    thread::Builder::new().spawn(move || drop(input.write_all(&data)))?;
    let tail = thread::Builder::new().spawn(move || forward_reports(errors, &reporter))?;
    thread::Builder::new().spawn(move || {
        let mut result = Vec::new();
        let read = output.take(bytes_max as u64 + 1).read_to_end(&mut result);
        let output = (result.len() <= bytes_max).then_some(result);
        if output.is_none() {
            signal_group(group, "KILL");
        }
        let error_tail = tail.join().unwrap_or_default();
        _ = sender.send(read.and(child.wait()).map(|status| Ending { output, error_tail, status }));
    })?;
    let mut canceled: Option<Instant> = None;
    loop {
        match (endings.recv_timeout(CHECK_INTERVAL), canceled) {
            (Ok(ending), _) => return ending,
            (Err(RecvTimeoutError::Disconnected), _) => return Err(io::ErrorKind::BrokenPipe.into()),
            (_, None) if job.is_canceled() => {
                signal_group(group, "TERM");
                canceled = Some(Instant::now());
            }
            (_, Some(time)) if time.elapsed() > GRACE => {
                signal_group(group, "KILL");
                return Err(io::ErrorKind::TimedOut.into());
            }
            _ => {}
        }
    }
}

/// Sends each line as a progress report, and returns the end of the text on one line.
fn forward_reports(errors: impl Read, job: &Job) -> String {
    let (mut errors, mut line, mut tail) = (BufReader::new(errors), Vec::new(), String::new());
    while errors.by_ref().take(REPORT_BYTES_MAX).read_until(b'\n', &mut line).is_ok_and(|bytes| bytes > 0) {
        let report = line.trim_ascii_end();
        if !report.is_empty() {
            // Progress is best effort.
            _ = job.progress(report);
            tail = format!("{tail} {}", String::from_utf8_lossy(report.trim_ascii_start()));
            let start = tail.char_indices().nth_back(ERROR_CHARS_MAX - 1).map_or(0, |(start, _)| start);
            tail.drain(..start);
        }
        line.clear();
    }
    tail.trim_start().to_owned()
}

/// The standard library cannot signal a process group, but every shell can.
fn signal_group(group: u32, signal: &str) {
    let mut shell = Command::new("/bin/sh");
    // It fails if the group has just ended.
    _ = shell.args(["-c", &format!("kill -s {signal} -- -{group}")]).stderr(Stdio::null()).status();
}

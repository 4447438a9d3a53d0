//! `ringbolt task work`, which runs a program for each job.

use crate::failure::{Result, Status};
use crate::input::duration;
use crate::job_socket::{Ending, JobSocket};
use crate::output::Output;
use crate::program::{self, Failed};
use crate::task_options::Keep;
use crate::task_output::Chunker;
use clap::Args;
use ringbolt_client::tasks::{Failure, Job, QueueOptions, RateLimited, Worker, WorkerOptions};
use ringbolt_client::{Client, Error, Wait};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use std::io::{self, Write};
use std::process::Command;
use std::thread;
use std::time::Duration;

const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How long an aborting worker waits for the server, once its programs have ended.
const HAND_BACK_TIME: Duration = Duration::from_secs(2);
/// Linux starts no program with a variable of over 128 KiB.
const HEADERS_BYTES_MAX: usize = 64 << 10;

#[derive(Args)]
pub struct Work {
    /// The capability, such as summarize
    capability: String,
    /// A shell command. It reads the task from standard input and writes the result to standard output.
    /// Each line on standard error is a progress report. An exit status other than 0 fails the attempt,
    /// and 65 fails the task without a retry. With 75, the output may be the time until the next attempt.
    /// For checkpoints, signals, children and declining, see 'ringbolt job'
    #[arg(long, value_name = "PROGRAM")]
    command: String,
    /// Also store the program's standard output as it arrives, for 'task output'
    #[arg(long)]
    stream: bool,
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
    /// Set the time between attempts, for all workers of the capability: fixed, or a range such as 1s..5m in
    /// which it doubles [at first: 1s, 5s, 25s, 125s]
    #[arg(long, value_name = "TIME[..TIME]", value_parser = backoff)]
    backoff: Option<(Duration, Duration)>,
    /// Set how long an attempt may run, for all workers of the capability; 0 is unlimited [at first: 0]
    #[arg(long, value_name = "TIME", value_parser = duration_or_zero)]
    attempt_timeout: Option<Duration>,
    #[command(flatten)]
    keep: Keep,
    /// After SIGTERM or Ctrl-C, let the programs run for this long. Then end them, and hand their tasks
    /// back without using an attempt [default: until they end]
    #[arg(long, value_name = "TIME", value_parser = duration_or_zero)]
    stop_timeout: Option<Duration>,
}

fn backoff(text: &str) -> std::result::Result<(Duration, Duration), &'static str> {
    let (first, longest) = text.split_once("..").unwrap_or((text, text));
    Ok((duration(first)?, duration(longest)?))
}

fn duration_or_zero(text: &str) -> std::result::Result<Duration, &'static str> {
    if matches!(text, "0" | "0s") { Ok(Duration::ZERO) } else { duration(text) }
}

impl Work {
    pub async fn run(self, client: &Client, out: Output) -> Result {
        let signals = Signals::new([SIGINT, SIGTERM, SIGHUP]);
        let mut signals = signals.map_err(|error| Status::Failed.because(error))?;
        let (name, concurrency) = (self.name.clone(), self.concurrency);
        let options = WorkerOptions { name, concurrency, attempts: self.attempts, wait: self.ack_wait };
        let mut queue = QueueOptions::new();
        queue.backoff = self.backoff;
        queue.timeout = self.attempt_timeout;
        queue.keep = self.keep.keep;
        let worker = loop {
            let has_streams = client.server_info().is_some_and(|server| server.streams);
            match client.tasks().worker_with(&self.capability, &options, &queue).await {
                Err(error) if error.is_transient() && (has_streams || error != Error::NoResponders) => {
                    out.note(format!("Retrying to join the queue of {}: {error}", self.capability));
                    client.sleep(RETRY_DELAY).await;
                }
                started => break started?,
            }
            if signals.pending().next().is_some() {
                return Ok(());
            }
        };
        let socket = &JobSocket::new();
        if let Err(error) = socket.clone().listen() {
            out.note(format!("Programs cannot use 'ringbolt job', which needs a Unix socket: {error}"));
        }
        out.note(format!("Listening on the queue of {}", self.capability));
        let (work, worker, handle) = (&self, &worker, signals.handle());
        thread::scope(|scope| {
            let interrupts = scope.spawn(move || work.obey(signals.forever(), worker, client, out));
            let ended = loop {
                match worker.next().wait() {
                    Ok(Some(job)) => drop(scope.spawn(move || work.handle(&job, socket, client, out))),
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

    /// The first signal lets the running jobs finish. The second ends their programs and hands them back.
    /// Returns whether there was a second.
    fn obey(&self, mut signals: impl Iterator, worker: &Worker, client: &Client, out: Output) -> bool {
        if signals.next().is_some() {
            match self.stop_timeout {
                Some(timeout) => worker.stop_within(timeout),
                None => worker.stop(),
            }
            out.note("Finishing the running jobs; interrupt again to abort them and hand them back");
        }
        let aborts = signals.next().is_some();
        if aborts {
            _ = client.timeout(program::GRACE + HAND_BACK_TIME, worker.close(Duration::ZERO)).wait();
            // Whatever is lost here, the server delivers again.
            _ = client.close().wait();
        }
        aborts
    }

    fn handle(&self, job: &Job, socket: &JobSocket, client: &Client, out: Output) {
        let mut shell = program::shell(&self.command);
        shell.env("TASK_ID", job.id()).env("TASK_ATTEMPT", job.attempt().to_string());
        shell.env("TASK_CAPABILITY", &self.capability).env("TASK_KEY", job.key().unwrap_or_default());
        shell.env("TASK_TENANT", job.tenant().unwrap_or_default());
        shell.env("TASK_PARENT", job.parent().unwrap_or_default());
        shell.env("TASK_STEP", job.step().to_string());
        shell.env("TASK_WOKEN", job.woken().map(|woken| woken.to_string()).unwrap_or_default());
        shell.env("TASK_SIGNAL", job.received().map_or("", |signal| &signal.name));
        export_headers(job, &mut shell);
        // Progress is best effort.
        let report = |line: &[u8]| drop(job.progress(line));
        let copy: Box<dyn Write> =
            if self.stream { Box::new(Chunker::new(job)) } else { Box::new(io::sink()) };
        let run = socket.add(job, &mut shell);
        let should_end = || job.is_canceled() || run.ending().is_some();
        let outcome = program::run(shell, job.data().clone(), client, report, copy, should_end);
        socket.remove(&run);
        let (note, sent) = match (run.ending(), outcome) {
            _ if job.is_canceled() => {
                // This frees the job's slot, or hands the job back. If it fails, the server does so later.
                _ = job.fail(Failure::retry("stopped")).wait();
                ("stopped".to_owned(), Ok(()))
            }
            (Some(Ending::Suspend(state, wake)), _) => match job.end_step(state.clone(), wake).wait() {
                Err(error @ Error::Invalid(_)) => {
                    (format!("rejected: {error}"), job.fail(Failure::reject(error)).wait())
                }
                sent => ("suspended".to_owned(), sent),
            },
            (Some(Ending::Pause { time, tenant_only: true }), _) => {
                ("paused its tenant".to_owned(), job.fail(RateLimited(*time).tenant_only()).wait())
            }
            (Some(Ending::Pause { time, .. }), _) => {
                ("paused".to_owned(), job.fail(RateLimited(*time).into()).wait())
            }
            (Some(Ending::Reject { reason, children }), _) => {
                (format!("rejected: {reason}"), job.fail(Failure::reject(reason).caused_by(children)).wait())
            }
            (Some(Ending::Decline), _) => ("declined".to_owned(), job.fail(Failure::decline()).wait()),
            (None, Ok(output)) => ("completed".to_owned(), job.complete(output).wait()),
            (None, Err(Failed { reason, is_final: true, errors, .. })) => {
                (format!("rejected: {reason}"), job.fail(Failure::reject(reason).with_detail(errors)).wait())
            }
            (None, Err(Failed { reason, errors, delay, .. })) => {
                let mut failure = Failure::retry(&reason).with_detail(errors);
                if let Some(delay) = delay {
                    failure = failure.after(delay);
                }
                (format!("failed: {reason}"), job.fail(failure).wait())
            }
        };
        let problem = sent
            .err()
            .map(|error| format!(", but the server has not confirmed that: {error}"))
            .unwrap_or_default();
        out.note(format!("Task {}, attempt {}: {note}{problem}", job.id(), job.attempt()));
    }
}

/// A caller must not choose the names of variables, so only the trace context gets its own.
fn export_headers(job: &Job, shell: &mut Command) {
    let mut lines = String::new();
    for (name, value) in job.headers().iter() {
        let line = format!("{name}: {value}\n");
        if line.contains('\0') || lines.len() + line.len() > HEADERS_BYTES_MAX {
            continue;
        }
        lines += &line;
        let variable = name.to_ascii_uppercase();
        if ["TRACEPARENT", "TRACESTATE", "BAGGAGE"].contains(&&*variable) {
            shell.env(variable, value);
        }
    }
    shell.env("TASK_HEADERS", lines.trim_end());
}

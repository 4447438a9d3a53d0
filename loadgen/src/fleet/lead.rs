//! Starts the workers of a fleet, releases them together and collects their results.

use super::worker::{GO, Job, READY};
use crate::interrupts;
use crate::launcher::Reached;
use crate::parse::io_choice;
use crate::progress::Reporter;
use crate::result::RunResult;
use crate::trial::Trial;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

const POLL: Duration = Duration::from_millis(20);
/// How long a worker may take to connect, and to report after its run.
const PATIENCE: Duration = Duration::from_secs(300);
const PATIENCE_AFTER_SIGNAL: Duration = Duration::from_secs(20);

/// The work of one process.
#[derive(Clone, Debug)]
pub struct Member {
    /// The options that `trial` was read from.
    pub arguments: Vec<String>,
    pub trial: Trial,
    /// A shell command that runs the generator, if not this program on this host.
    pub launcher: Option<String>,
}

impl Member {
    /// Those of its drivers, if it runs on this host.
    fn local_cores(&self) -> Option<Vec<usize>> {
        self.launcher.is_none().then(|| self.trial.workload.driver_cores.clone())
    }
}

struct Worker {
    name: String,
    child: Child,
    lines: Receiver<String>,
}

impl Worker {
    fn start(number: usize, member: &Member) -> Result<Worker, String> {
        let name = format!("generator {number} ({})", member.launcher.as_deref().unwrap_or("local"));
        let failed = |error| format!("cannot start {name}: {error}");
        let mut command = Command::new(std::env::current_exe().map_err(failed)?);
        if let Some(launcher) = &member.launcher {
            command = Command::new("sh");
            command.args(["-c", &format!("exec {launcher} \"$@\""), "sh"]);
        }
        command.args(["fleet", "--worker", "--io", io_choice()]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().map_err(failed)?;
        let output = BufReader::new(child.stdout.take().expect("it is piped"));
        let (sender, lines) = sync_channel(1);
        // A remote login may print a banner.
        let ours = output.lines().map_while(Result::ok).skip_while(|line| line != READY);
        std::thread::spawn(move || ours.take(2).try_for_each(|line| sender.send(line)));
        Ok(Worker { name, child, lines })
    }

    /// A worker that has exited is noticed when its answer is missing.
    fn send(&mut self, line: &str) {
        let _ = self.child.stdin.as_mut().map(|input| writeln!(input, "{line}"));
    }
}

impl Drop for Worker {
    /// A worker whose input closes ends its run and removes its streams.
    fn drop(&mut self) {
        self.child.stdin = None;
        interrupts::await_exit(&mut self.child, PATIENCE_AFTER_SIGNAL);
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Runs all members at the same time. Returns their results without checking any target.
pub fn measure(members: &[Member], servers: &Reached, reporter: &Reporter) -> Result<Vec<RunResult>, String> {
    let mut workers = Vec::new();
    for (number, member) in (1..).zip(members) {
        let job = Job {
            arguments: member.arguments.clone(),
            prefix: member.trial.workload.prefix.clone(),
            server: (!servers.started.is_empty()).then(|| (servers.address.to_string(), servers.pid)),
            token: member.trial.server.token.clone(),
            cores: member.local_cores(),
        };
        let mut worker = Worker::start(number, member)?;
        worker.send(&serde_json::to_string(&job).map_err(|error| error.to_string())?);
        workers.push(worker);
    }
    collect(&mut workers, Duration::ZERO)?;
    workers.iter_mut().for_each(|worker| worker.send(GO));
    let lengths = members.iter().map(|member| member.trial.workload.warm_up + member.trial.workload.duration);
    let length = lengths.max().unwrap_or_default();
    reporter.say(&format!("{} generators are connected and run for {length:?}", workers.len()));
    let mut runs = Vec::new();
    for (place, line) in collect(&mut workers, length)?.iter().enumerate() {
        let mut run: RunResult = serde_json::from_str(line)
            .map_err(|error| format!("{} sent an invalid result: {error}", workers[place].name))?;
        run.command_line = crate::judge::command_line();
        if shares_a_core(members, place) {
            run.verdict
                .warnings
                .push("it shared a core with another generator, which adds latency".to_owned());
        }
        runs.push(run);
    }
    Ok(runs)
}

fn shares_a_core(members: &[Member], place: usize) -> bool {
    let own = members[place].local_cores().unwrap_or_default();
    members
        .iter()
        .filter_map(Member::local_cores)
        .filter(|other| other.iter().any(|core| own.contains(core)))
        .count()
        > 1
}

/// The next line of every worker.
fn collect(workers: &mut [Worker], expected: Duration) -> Result<Vec<String>, String> {
    let (mut lines, mut deadline) = (vec![None; workers.len()], Instant::now() + expected + PATIENCE);
    while lines.contains(&None) {
        for (worker, line) in workers.iter_mut().zip(&mut lines).filter(|(_, line)| line.is_none()) {
            if interrupts::caught() {
                worker.child.stdin = None;
                deadline = deadline.min(Instant::now() + PATIENCE_AFTER_SIGNAL);
            }
            match worker.lines.recv_timeout(POLL) {
                Ok(text) => *line = Some(text),
                Err(RecvTimeoutError::Timeout) if Instant::now() < deadline => {}
                Err(RecvTimeoutError::Timeout) => return Err(format!("{} does not answer", worker.name)),
                Err(_) => return Err(format!("{} exited without a result", worker.name)),
            }
        }
    }
    Ok(lines.into_iter().flatten().collect())
}

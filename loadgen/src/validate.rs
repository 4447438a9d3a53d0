//! Runs the built-in workloads and checks their performance targets.

use crate::dialect::Dialect;
use crate::launcher::Program;
use crate::progress::Reporter;
use crate::result::RunResult;
use crate::targets::Target;
use crate::transport::Transport;
use crate::trial::{Read, Trial};
use crate::words::say;
use crate::{interrupts, output};
use ringbolt_ring::Address;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

pub struct Plan {
    /// Names; empty: all.
    pub rows: Vec<String>,
    /// The measured part of each row that does not end with a count.
    pub duration: Duration,
    pub dialect: Dialect,
    pub transport: Transport,
    pub prefix: String,
    /// As in [`crate::launcher::ServerPlan`].
    pub address: Option<Address>,
    pub program: Program,
    pub server_pid: Option<u32>,
    /// Where each row's files are written.
    pub out: Option<PathBuf>,
    /// Only what was reached and what was not.
    pub quiet: bool,
}

pub struct Row {
    pub name: &'static str,
    pub flags: &'static str,
    /// Beside that nothing is lost, duplicated, out of order or damaged.
    pub targets: &'static [&'static str],
}

#[rustfmt::skip]
pub const ROWS: &[Row] = &[
    Row { name: "messages",
          flags: "-p 8 -s 8 --payload 128 --closed --window 1024 --count 1000000 --duration 1m --warm-up 0s",
          targets: &["rate>1M", "growth<10MiB"] },
    Row { name: "latency", flags: "-p 8 -s 8 --payload 128 --rate 50k",
          targets: &["p95<1ms", "p99<250us"] },
    Row { name: "ordinary", flags: "-p 8 -s 8 --payload 128 --rate 20k",
          targets: &["p95<1ms", "cores<0.6"] },
    Row { name: "request", flags: "--workload request -p 8 -s 8 --payload 64 --rate 10k",
          targets: &["p95<1ms", "p99<250us"] },
    Row { name: "lanes",
          flags: "--workload queue -p 5 -s 4 -k 5 --lanes critical,high,normal,low,background \
                  --group workers;ack --rate 5k",
          targets: &["p95<1ms"] },
    Row { name: "retries",
          flags: "--workload queue -p 4 -s 8 --rate 5k --nak 0.1 --silent 0.001 \
                  --group workers;ack;wait=500ms;backoff=1ms..10ms;breaker=off;poison=100;max=100",
          targets: &["growth<10MiB"] },
    Row { name: "keys",
          flags: "--workload queue -p 4 -s 8 --group workers;ack;key=Key --keys 1000 --rate 5k",
          targets: &["moved<0.01"] },
    Row { name: "connections-1000", flags: "--preset connections-1000", targets: &["p95<1ms"] },
    Row { name: "connections-5000", flags: "--preset connections-5000", targets: &["p95<1ms"] },
    Row { name: "connections-10000", flags: "--preset connections-10000", targets: &["p95<1ms"] },
];

pub fn run(plan: &Plan, read: Read) -> Result<ExitCode, String> {
    let mut all = true;
    for row in chosen(&plan.rows)? {
        let run = row.trial(plan, read)?.measure(&mut Reporter::new(plan.quiet))?;
        all &= run.verdict.pass;
        if plan.quiet {
            say(summary(&run) + &run.builds.line("      "));
        } else {
            say(output::table(&run));
        }
        if let Some(directory) = &plan.out {
            let directory = directory.join(row.name);
            output::write_all(&directory, &run)
                .map_err(|error| format!("cannot write to {}: {error}", directory.display()))?;
        }
        // Rows that did not run were not reached.
        interrupts::check()?;
    }
    say(format_args!(
        "\n{}\n",
        if all { "PASS  all targets were met" } else { "FAIL  at least one workload failed" }
    ));
    Ok(if all { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn chosen(names: &[String]) -> Result<Vec<&'static Row>, String> {
    if names.is_empty() {
        return Ok(ROWS.iter().collect());
    }
    let find = |name: &String| {
        let known = || ROWS.iter().map(|row| row.name).collect::<Vec<_>>().join(", ");
        let row = ROWS.iter().find(|row| row.name == name);
        row.ok_or_else(|| format!("unknown row '{name}': choose from {}", known()))
    };
    names.iter().map(find).collect()
}

impl Row {
    pub fn targets(&self) -> Result<Vec<Target>, String> {
        self.targets.iter().map(|text| text.parse()).collect()
    }

    fn trial(&self, plan: &Plan, read: Read) -> Result<Trial, String> {
        let mut trial = read(self.flags).map_err(|error| format!("row {}: {error}", self.name))?;
        trial.targets = self.targets()?;
        trial.workload.name = self.name.to_owned();
        trial.workload.dialect = plan.dialect;
        trial.workload.transport = plan.transport.clone();
        trial.workload.prefix = plan.prefix.clone();
        if trial.workload.count.is_none() {
            trial.workload.duration = plan.duration;
        }
        trial.server.address = plan.address.clone();
        trial.server.program = plan.program.clone();
        trial.server.pid = plan.server_pid;
        Ok(trial)
    }
}

/// The verdict and what it rests on, a line each.
fn summary(run: &RunResult) -> String {
    let word = |pass: bool| if pass { "PASS" } else { "FAIL" };
    let mut text = format!("{}  {}\n", word(run.verdict.pass), run.name);
    for target in &run.verdict.targets {
        text += &format!("      {}  {}: {}\n", word(target.pass), target.asked, target.seen);
    }
    let told = |reason: &&String| !run.verdict.targets.iter().any(|target| reason.starts_with(&target.asked));
    for reason in run.verdict.reasons.iter().filter(told) {
        text += &format!("      FAIL  {reason}\n");
    }
    for warning in &run.verdict.warnings {
        text += &format!("      warning: {warning}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_chosen_by_name() {
        assert_eq!(chosen(&[]).map(|rows| rows.len()).ok(), Some(ROWS.len()));
        assert!(chosen(&["latency".to_owned(), "none".to_owned()]).is_err());
        assert_eq!(chosen(&["connections-5000".to_owned()]).expect("a row")[0].name, "connections-5000");
    }
}

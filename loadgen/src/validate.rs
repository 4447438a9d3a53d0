//! Runs the built-in workloads and checks their performance targets.

use crate::output::{self, Destination};
use crate::result::RunResult;
use crate::series::{Series, Turn};
use crate::targets::Target;
use crate::trial::Trial;
use crate::words::{say, verdict};
use std::process::ExitCode;

pub struct Plan {
    /// Each has the name of its row, which is also that of its directory.
    pub trials: Vec<Trial>,
    /// If it is quiet, only what was reached and what was not is printed.
    pub(crate) destination: Destination,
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

pub fn run(Plan { trials, destination }: &Plan) -> Result<ExitCode, String> {
    let mut series = Series::new(trials.iter().map(|trial| trial.workload.name.clone())).keeping_cut_runs();
    series.run(&mut destination.reporter(), |place, reporter| {
        let run = trials[place].measure(reporter)?;
        if destination.is_quiet() {
            say(summary(&run) + &run.builds.line("      "));
        } else {
            say(output::table(&run));
        }
        destination.write(|directory| output::write_all(&directory.join(&run.name), &run))?;
        Ok(Turn::Ran(run.verdict.pass))
    })?;
    let all = series.into_runs().into_iter().all(|has_passed| has_passed);
    say(if all { "\nPASS  all targets were met\n" } else { "\nFAIL  at least one workload failed\n" });
    Ok(verdict(all))
}

impl Row {
    pub fn targets(&self) -> Result<Vec<Target>, String> {
        self.targets.iter().map(|text| text.parse()).collect()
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

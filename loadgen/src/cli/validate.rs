//! `ringbolt-loadgen validate`: built-in workloads, each with its performance targets.

use super::run::read;
use super::shared::resolve;
use super::transport::TransportArgs;
use crate::launcher::Program;
use crate::output::{self, Destination};
use crate::parse::{parse_prefix, parse_time};
use crate::series::{Series, Turn, chosen};
use crate::trial::Trial;
use crate::words::{say, verdict};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// The name of each workload, which is also that of its directory, and the flags of its run.
#[rustfmt::skip]
const ROWS: &[(&str, &str)] = &[
    ("messages", "-p 8 -s 8 --payload 128 --closed --window 1024 --count 1000000 --duration 1m --warm-up 0s \
                  --target rate>1M,growth<10MiB"),
    ("latency", "-p 8 -s 8 --payload 128 --rate 50k --target p95<1ms,p99<250us"),
    ("ordinary", "-p 8 -s 8 --payload 128 --rate 20k --target p95<1ms,cores<0.6"),
    ("request", "--workload request -p 8 -s 8 --payload 64 --rate 10k --target p95<1ms,p99<250us"),
    ("lanes", "--workload queue -p 5 -s 4 -k 5 --lanes critical,high,normal,low,background \
               --group workers;ack --rate 5k --target p95<1ms"),
    ("retries", "--workload queue -p 4 -s 8 --rate 5k --nak 0.1 --silent 0.001 --target growth<10MiB \
                 --group workers;ack;wait=500ms;backoff=1ms..10ms;breaker=off;poison=100;max=100"),
    ("keys", "--workload queue -p 4 -s 8 --group workers;ack;key=Key --keys 1000 --rate 5k \
              --target moved<0.01"),
    ("connections-1000", "--preset connections-1000 --target p95<1ms"),
    ("connections-5000", "--preset connections-5000 --target p95<1ms"),
    ("connections-10000", "--preset connections-10000 --target p95<1ms"),
];

#[derive(clap::Args, Debug)]
pub struct ValidateArgs {
    /// Workloads to run: messages, latency, ordinary, request, lanes, retries, keys, connections-1000,
    /// connections-5000, connections-10000 [default: all]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    rows: Vec<String>,
    /// Measurement time of each workload except `messages`, which sends one million messages
    #[arg(short, long, value_name = "TIME", value_parser = parse_time, default_value = "10s")]
    duration: Duration,
    /// Server to test [default: start a new ringbolt-server for each workload]
    #[arg(long, value_name = "HOST:PORT|unix:PATH")]
    address: Option<String>,
    /// First tokens of all subjects
    #[arg(long, value_name = "SUBJECT", value_parser = parse_prefix, default_value = "rb")]
    prefix: String,
    /// Flags for the started server, as one string
    #[arg(long, value_name = "FLAGS", default_value = "", allow_hyphen_values = true)]
    server_flags: String,
    /// Process ID of the server at --address, for CPU and memory targets
    #[arg(long, value_name = "PID")]
    server_pid: Option<u32>,
    /// Write each workload's results and report to a subdirectory of DIR
    #[arg(short, long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Print only which targets passed and failed
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    transport: TransportArgs,
}

impl ValidateArgs {
    pub fn run(&self) -> Result<ExitCode, String> {
        let rows = chosen(&self.rows, ROWS, |row| row.0)?;
        let trials: Vec<Trial> = rows.into_iter().map(|row| self.trial(row)).collect::<Result<_, _>>()?;
        let destination = Destination { out: self.out.clone(), quiet: self.quiet };
        destination.create()?;
        let mut series = Series::of(&trials).keeping_cut_runs();
        series.run(&mut destination.reporter(), |place, reporter| {
            let run = trials[place].measure(reporter)?;
            let brief = format!("{}  {}\n{}", run.verdict.word(), run.name, output::remarks(&run).text());
            say(if self.quiet { brief } else { output::table(&run) });
            destination.write(|directory| output::write_all(&directory.join(&run.name), &run))?;
            Ok(Turn::Ran(run.verdict.pass))
        })?;
        let all = !series.into_runs().contains(&false);
        say(if all { "\nPASS  all targets were met\n" } else { "\nFAIL  at least one workload failed\n" });
        Ok(verdict(all))
    }

    fn trial(&self, &(name, flags): &(&str, &str)) -> Result<Trial, String> {
        let (address, dialect) = (self.address.as_deref(), self.transport.dialect.dialect);
        let mut trial = read(flags)?;
        (trial.workload.name, trial.workload.prefix) = (name.to_owned(), self.prefix.clone());
        trial.workload.dialect = dialect;
        trial.workload.transport = self.transport.security.transport(self.transport.dialect, address)?;
        if trial.workload.count.is_none() {
            trial.workload.duration = self.duration;
        }
        trial.server.address = address.map(|text| resolve(text, dialect)).transpose()?;
        (trial.server.program, trial.server.pid) = (Program::ringbolt(&self.server_flags), self.server_pid);
        Ok(trial)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_row_of_validate_is_a_workload_and_its_targets_are_read() {
        for (name, flags) in super::ROWS {
            let trial = super::read(flags).expect(name);
            crate::check::check(&trial.workload).expect(name);
            assert!(!trial.targets.is_empty(), "{name}");
        }
    }
}

//! The commands. Each turns its flags into trials, and a series of them into a report. Flags that need no
//! translation are the fields of the type that uses them.

mod ab;
mod compare;
mod crowd;
mod demo;
mod fleet;
mod given;
mod io;
mod limit;
mod pairs;
mod peers;
mod phases;
mod remote;
mod run;
mod scaling;
mod shared;
mod streams;
mod sweep;
mod tasks;
mod transport;
mod validate;
mod workload_file;

use crate::builds::Builds;
use crate::interrupts;
use crate::streams::{capacity, scale};
use crate::words::{heed, say, status, tell};
use clap::{Command, CommandFactory, FromArgMatches, Parser, Subcommand};
use crowd::CrowdArgs;
use ringbolt_commands::manual;
use run::RunArgs;
use std::process::ExitCode;
use streams::{SiteArgs, StreamsArgs};

const EXIT_NOT_RUN: u8 = 2;

/// The options that `-h` lists in place of the full set.
const COMMON_OPTIONS: &str = "\
Common options (--help lists all):
      --address <HOST:PORT>  Server to test [default: start ringbolt-server]
      --dialect <DIALECT>    Protocol, such as native or nats
      --workload <WORKLOAD>  pubsub, request, fanout, queue, stream-publish, task-calls and more
  -r, --rate <RATE>          Messages per second, such as 50k
  -d, --duration <TIME>      Measurement time, such as 10s
  -o, --out <DIR>            Write results and an HTML report to this directory";

/// The commands that the help lists below the others, by their purpose.
const SPECIALISTS: [(&str, &[&str]); 4] = [
    ("series of runs", &["sweep", "scaling", "phases", "fleet"]),
    ("fixed benchmarks", &["demo", "validate", "peers"]),
    ("limits", &["crowd", "streams-scale", "streams-capacity", "limit"]),
    ("shells", &["completions", "man"]),
];

const EXIT_STATUS: &str = "\
Exit status: 0 passed, 1 failed, 2 could not run, 130 interrupted. SIGINT, SIGTERM or SIGHUP ends the run \
and reports the results so far. A second signal exits immediately.";

/// Load generator for ringbolt, NATS, Redis and MQTT servers
///
/// Without a command, runs one workload. Unless --address is given, it starts ringbolt-server on the first
/// core and generates load from the last. Latency is measured from each message's scheduled send time, which
/// avoids coordinated omission. Every delivery is checked for loss, duplication, reordering and corruption.
#[derive(Parser, Debug)]
#[command(version, name = "ringbolt-loadgen", args_conflicts_with_subcommands = true)]
#[command(override_usage = "ringbolt-loadgen [OPTIONS | COMMAND]")]
struct Cli {
    #[command(subcommand)]
    command: Option<Sub>,
    #[command(flatten)]
    io: io::IoArgs,
    #[command(flatten)]
    run: RunArgs,
}

#[derive(Subcommand, Debug)]
#[allow(clippy::large_enum_variant, reason = "only one value exists, and clap cannot box arguments")]
enum Sub {
    /// Compare saved runs or HdrHistogram files
    ///
    /// Compares each later run with the first: a verdict, the figures, and how the hosts differ. Reads
    /// run.json, histogram logs (.hlog) and percentile tables (.hgrm) in any mix. Single runs show only large
    /// changes: use `ab`, or give several rounds of each variant as LABEL=run1.json,run2.json.
    Compare(compare::CompareArgs),
    /// Compare two server variants in alternating (ABBA) rounds
    ///
    /// Without --address, each run starts a new server. A variant is either ringbolt-server flags with an
    /// optional dialect in front ("nats --wait latency"), or DIALECT@ADDRESS and the command of any server
    /// ("nats@127.0.0.1:4333 nats-server -a 127.0.0.1 -p 4333"). With --profile, the second variant runs on a
    /// tuned host, and the tuning is reverted after every round.
    Ab(ab::AbArgs),
    /// Run the phases of a workload file
    Phases(phases::PhasesArgs),
    /// Measure a range of rates and plot the knee of the latency curve
    Sweep(sweep::SweepArgs),
    /// Measure rate and latency from one core up to those that this host can spare
    ///
    /// Starts ringbolt-server on 1, 2, 4 and more cores, and keeps the others for the generator. Each step
    /// has one run at the highest rate, and one at --rate for the latency. With --out, a page plots both.
    /// The options for a running server and for other pacing do not apply.
    Scaling(scaling::ScalingArgs),
    /// Generate load from several processes or hosts, and merge the histograms
    Fleet(fleet::FleetArgs),
    /// Show histograms of messages and tasks, then compare host tuning
    Demo(demo::DemoArgs),
    /// Benchmark ringbolt against other servers
    ///
    /// Runs named workloads (rows) against ringbolt, the baseline relay and each server whose path is given.
    /// Every round runs all systems, in reverse order every second round. The report shows the median over
    /// the rounds and half the range.
    Peers(peers::PeersArgs),
    /// Check a server against built-in performance targets
    Validate(validate::ValidateArgs),
    /// Test connection storms, idle clients and slow handshakes
    Crowd(CrowdArgs),
    /// Benchmark or crash-test streams and key-value buckets
    Streams(StreamsArgs),
    /// Measure large buckets, idle consumers and restart time
    StreamsScale(SiteArgs<scale::Plan>),
    /// Store, restart and replay far more data than a memory cgroup holds; needs root
    StreamsCapacity(SiteArgs<capacity::Plan>),
    /// Measure how long jobs wait for a worker, and what they cost the server
    ///
    /// Connects workers to chosen shards and nodes, and a publisher to each of them. Waiting time runs from
    /// a job's scheduled publish time to the start of work. The run fails if a job is lost or repeated.
    Tasks(tasks::TasksArgs),
    /// Run the baseline relay, which only copies bytes
    Limit(limit::Plan),
    /// Print a shell completion script
    Completions {
        /// Shell to generate the script for
        shell: manual::Shell,
    },
    /// Print the man page in roff format
    Man,
}

/// The definition of the command line.
pub fn command() -> Command {
    // The options of a run are those with a heading.
    let shorten = |command: Command, summary: &'static str| {
        command.after_help(summary).after_long_help(EXIT_STATUS).mut_args(|flag| {
            if flag.get_help_heading().is_some() { flag.hide_short_help(true) } else { flag }
        })
    };
    shorten(Cli::command(), COMMON_OPTIONS).mut_subcommands(|sub| match sub.get_name() {
        "ab" => shorten(sub, "Also accepts the options of a run, such as --rate; --help lists them."),
        "sweep" | "scaling" => {
            shorten(sub, "Also accepts the options of a run, such as --out; --help lists them.")
        }
        _ => sub,
    })
}

/// The same for the terminal's help. Completions and the man page would leave out hidden commands.
fn with_grouped_commands(root: Command) -> Command {
    let line = |(purpose, names): (&str, &[&str])| format!("\n  {purpose:<18}{}", names.join(", "));
    let list = format!("Specialist commands (COMMAND -h describes each):{}", SPECIALISTS.map(line).concat());
    let is_specialist = |name: &str| SPECIALISTS.iter().any(|(_, names)| names.contains(&name));
    root.about(
        "Load generator for ringbolt, NATS, Redis and MQTT servers. Without a command, runs one workload",
    )
    .after_help(format!("{COMMON_OPTIONS}\n\n{list}"))
    .after_long_help(format!("{list}\n\n{EXIT_STATUS}"))
    .mut_subcommands(|sub| if is_specialist(sub.get_name()) { sub.hide(true) } else { sub })
}

pub fn main() -> ExitCode {
    let cli = match with_grouped_commands(command())
        .try_get_matches()
        .and_then(|matches| Cli::from_arg_matches(&matches))
    {
        Ok(cli) => cli,
        // clap also returns --help and --version as errors.
        Err(told) => {
            heed(told.print());
            return status(ExitCode::from(told.exit_code() as u8));
        }
    };
    // Thousands of sockets are opened before they become direct descriptors; a refusal shows later.
    let _ = ringbolt_ring::raise_descriptor_limit();
    let does_io = !matches!(cli.command, Some(Sub::Compare(_) | Sub::Completions { .. } | Sub::Man));
    let prepared = interrupts::catch().and_then(|()| if does_io { cli.io.apply() } else { Ok(()) });
    let result = prepared.and_then(|()| match &cli.command {
        Some(Sub::Compare(args)) => args.run(),
        Some(Sub::Ab(args)) => args.run(),
        Some(Sub::Phases(args)) => args.run(),
        Some(Sub::Sweep(args)) => args.run(),
        Some(Sub::Scaling(args)) => args.run(),
        Some(Sub::Fleet(args)) => args.run(),
        Some(Sub::Demo(args)) => args.run(),
        Some(Sub::Crowd(args)) => crate::crowd::run(&args.plan, &args.trial()?),
        Some(Sub::Limit(plan)) => limit::run(plan),
        Some(Sub::Peers(args)) => args.run(),
        Some(Sub::Streams(args)) => args.run(),
        Some(Sub::StreamsCapacity(args)) => capacity::run(&args.plan, &args.common.site()?),
        Some(Sub::StreamsScale(args)) => scale::run(&args.plan, &args.common.site()?),
        Some(Sub::Tasks(args)) => args.run(),
        Some(Sub::Validate(args)) => args.run(),
        Some(Sub::Completions { shell }) => Ok(print(&manual::completions(command(), *shell))),
        Some(Sub::Man) => Ok(print(&manual::man_page(command()))),
        None => cli.run.shared.output.conclude(&cli.run.trial()?),
    });
    // The other commands print runs, and a run carries its own builds.
    let has_plain_figures = match &cli.command {
        Some(Sub::Streams(args)) => args.crash_after.is_some(),
        command => matches!(command, Some(Sub::Crowd(_) | Sub::StreamsCapacity(_) | Sub::StreamsScale(_))),
    };
    if has_plain_figures && (result.is_ok() || interrupts::caught()) {
        say(Builds::of_command().line(""));
    }
    let ended = result.unwrap_or_else(|error| {
        tell(format_args!("ringbolt-loadgen: {error}"));
        ExitCode::from(EXIT_NOT_RUN)
    });
    // A signal is the normal way to stop the relay.
    let interrupted = interrupts::caught() && !matches!(cli.command, Some(Sub::Limit(_)));
    status(if interrupted { ExitCode::from(interrupts::EXIT_INTERRUPTED) } else { ended })
}

fn print(text: &str) -> ExitCode {
    say(text);
    ExitCode::SUCCESS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        command().debug_assert();
    }
}

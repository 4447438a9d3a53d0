//! `cargo demo`: histograms of messages and tasks, then a comparison before and after tuning the host.

mod histograms;

use super::pairs::{self, Pairs};
use super::run::read;
use super::tasks::TasksArgs;
use crate::builds::Builds;
use crate::compare::{self, Side, median};
use crate::dialect::Dialect;
use crate::host::{Fingerprint, SyncTime};
use crate::launcher::{Program, Storage, on_path};
use crate::output::chart::Chart;
use crate::output::{Destination, Report, about, bar, grouped, hgrm};
use crate::parse::parse_time;
use crate::progress::Reporter;
use crate::result::{RunResult, decode};
use crate::series::{Series, Turn};
use crate::trial::Trial;
use crate::tuning::Tuning;
use crate::words::{say, verdict};
use crate::{interrupts, judge, tasks};
use clap::Parser;
use histograms::Histograms;
use std::fs;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

const PROFILE: &str = "latency";
/// Two rounds in opposite order cancel a steady drift of the machine.
const HISTOGRAM_ROUNDS_MAX: u32 = 2;
const HISTOGRAM_DURATION_MAX: Duration = Duration::from_secs(5);
const WARM_UP_MAX: Duration = Duration::from_millis(500);
const DETAILS: &str = "Percentiles, time series and host";

#[derive(clap::Args, Debug)]
pub struct DemoArgs {
    /// Pairs of runs in the tuning comparison
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Measured time per run (at most 5s for the histograms)
    #[arg(short, long, value_name = "TIME", value_parser = parse_time, default_value = "2s")]
    duration: Duration,
    /// Directory for the report
    #[arg(short, long, value_name = "DIR", default_value = "report")]
    out: PathBuf,
}

/// Owns the parts of the page, which is rewritten after each, so an interrupted demo keeps its results.
struct Demo<'a> {
    args: &'a DemoArgs,
    destination: Destination,
    /// ringbolt comes first.
    servers: Vec<(&'static str, Program)>,
    about: Report,
    /// It opens the page, although it is measured last.
    comparison: Report,
    cards: Vec<Report>,
    charts: Vec<Chart>,
    /// A failure of nats-server is shown, but does not fail the demo.
    has_passed: bool,
}

impl DemoArgs {
    pub fn run(&self) -> Result<ExitCode, String> {
        let mut demo = Demo {
            args: self,
            destination: Destination { out: Some(self.out.clone()), quiet: !io::stderr().is_terminal() },
            servers: vec![("ringbolt", Program::ringbolt(""))],
            about: Report::default(),
            comparison: Report::default(),
            cards: Vec::new(),
            charts: Vec::new(),
            has_passed: true,
        };
        demo.destination.create()?;
        demo.about.facts(about::of_command(
            about::now_unix_millis(),
            &judge::command_line(),
            &Fingerprint::gather(),
        ));
        demo.comparison.paragraph("No verdict: the demo has not run its comparison.");
        if let Some(path) = on_path("nats-server") {
            say("Measuring ringbolt and nats-server over the NATS protocol, each on one core.\n");
            demo.servers.push(("nats-server", Program::Nats { path, syncs_always: false }));
        } else {
            say("Measuring ringbolt on one core. Put nats-server on the PATH to compare the two.\n");
        }
        for part in [Demo::latency, Demo::throughput, Demo::tasks, Demo::tuning] {
            interrupts::check()?;
            part(&mut demo)?;
            demo.write()?;
        }
        say(format_args!("\nOpen {} in a browser.\n", self.out.join("index.html").display()));
        Ok(verdict(demo.has_passed))
    }

    fn timed(&self, mut trial: Trial, duration_max: Duration) -> Trial {
        trial.workload.duration = self.duration.min(duration_max);
        trial.workload.warm_up = self.duration.min(WARM_UP_MAX);
        trial
    }
}

impl Demo<'_> {
    fn latency(&mut self) -> Result<(), String> {
        let (sides, mut card) =
            (self.measure("--workload request -p 1 -s 1 --payload 64 --closed")?, Report::default());
        let title = "Latency: request and reply, 64 B, one at a time";
        self.charts.push(Histograms::of("requests", &sides).add_to(&mut card, title));
        self.add_card(card, "latency", &sides)
    }

    fn throughput(&mut self) -> Result<(), String> {
        type Figure = fn(&RunResult) -> Option<f64>;
        const FIGURES: [(&str, &str, Figure); 2] = [
            ("delivered", "msg/s", |run| Some(run.rates.delivered_per_second)),
            ("CPU per message", "ns", |run| Some(run.usage.server?.cpu_nanos_per_message)),
        ];
        let (sides, mut card) =
            (self.measure("-p 4 -s 4 --payload 128 --closed --window 2048")?, Report::default());
        card.heading("Throughput: 4 publishers, 4 subscribers, 128 B");
        for ((name, unit, figure), better) in FIGURES.into_iter().zip(["higher is better", "lower is better"])
        {
            let value = |side: &Side| median(&Vec::from_iter(side.all_runs().filter_map(figure)));
            let largest = sides.iter().filter_map(value).fold(1.0, f64::max);
            let mut rows = vec![[name, better, ""].map(str::to_owned).to_vec()];
            for (label, value) in sides.iter().filter_map(|side| Some((&side.label, value(side)?))) {
                rows.push(vec![label.clone(), format!("{} {unit}", grouped(value)), bar(value / largest)]);
            }
            card.table("", &rows, &[]);
        }
        self.add_card(card, "throughput", &sides)
    }

    /// The same workload on each server. nats-server leaves the demo if it cannot be run.
    fn measure(&mut self, flags: &str) -> Result<Vec<Side>, String> {
        let trial = self.args.timed(read(flags)?, HISTOGRAM_DURATION_MAX);
        let on_server = |(name, program): &(&str, Program)| trial.on(name, program.clone(), Dialect::Nats);
        let trials = Vec::from_iter(self.servers.iter().map(on_server));
        let rounds = self.args.rounds.min(HISTOGRAM_ROUNDS_MAX);
        let mut series = Series::of(&trials).in_rounds(rounds).keeping_cut_runs();
        let ended = series.run(&mut self.destination.reporter(), |place, reporter| {
            match trials[place].measure(reporter) {
                Err(error) if place > 0 && !interrupts::caught() => {
                    say(format_args!("Skipping {}: {error}\n", self.servers.remove(place).0));
                    Ok(Turn::Withdrawn)
                }
                run => run.map(Turn::Ran),
            }
        });
        series.into_sides(ended)
    }

    /// Prints the card, and writes its runs to the directory `name`.
    fn add_card(&mut self, mut card: Report, name: &str, sides: &[Side]) -> Result<(), String> {
        let page = format!("{name}/index.html");
        self.has_passed &= sides[0].all_runs().all(|run| run.verdict.pass);
        card.remarks("warning", sides.iter().flat_map(Side::problems));
        card.link(&page, DETAILS);
        say(card.text() + &Builds::of_command().line("  "));
        self.cards.push(card);
        self.destination.write(|out| pairs::write(&out.join(page), sides, &compare::compare(sides)))
    }

    /// The time from a submission to its stored result. The server waits in its default mode.
    fn tasks(&mut self) -> Result<(), String> {
        const TITLE: &str = "Tasks: submission to synced result, one at a time";
        let flags = ["tasks", "calls", "--window=1", "--workers=0s", "--server-flags=--wait=balanced"];
        let mut trial = self.args.timed(TasksArgs::parse_from(flags).trial()?, HISTOGRAM_DURATION_MAX);
        // The temporary directory may be in memory, where a sync takes no time.
        trial.server.storage = Storage::Below(self.args.out.clone());
        let (run, mut card) = (trial.measure(&mut Reporter::new(true))?, Report::default());
        interrupts::check()?;
        self.has_passed &= run.verdict.pass;
        let failure = run.verdict.reasons.first().map(|fault| format!("FAIL: {fault}"));
        if Builds::of_command().note().is_some() {
            card.heading(TITLE);
            card.paragraph(
                "Tasks are several times slower in the demo build. For their figures, run \
                 `cargo demo --release`.",
            );
        } else {
            self.destination.write(|out| {
                tasks::write(&out.join("tasks"), &run)?;
                let table = hgrm::render(&decode(&run.latency.response)?) + &run.builds.comment();
                fs::write(out.join("tasks/result.hgrm"), table)
            })?;
            let side = Side::of("ringbolt", vec![run]);
            self.charts.push(Histograms::of("tasks", &[side]).add_to(&mut card, TITLE));
            card.link("tasks/result.hgrm", "Percentiles");
            card.paragraph(&format!("On this host {}.", SyncTime::measure(&self.args.out)?));
        }
        card.paragraph(failure.as_deref().unwrap_or("PASS: every task ran once, and its result was stored."));
        say(card.text());
        self.cards.push(card);
        Ok(())
    }

    fn tuning(&mut self) -> Result<(), String> {
        let trial = self.args.timed(read("")?, Duration::MAX);
        let mut pairs = Pairs::new(trial.clone(), ["", ""])?;
        let method = match pairs.tune(Tuning { profile: Some(PROFILE.to_owned()), ..Tuning::default() }) {
            Ok(changes) => format!(
                "The host runs in turns with its current settings and with the profile `{PROFILE}`, which \
                 changes {changes} of them. They are put back after each run."
            ),
            Err(reason) => {
                pairs = Pairs::new(trial, ["--wait balanced", "--wait latency"])?;
                format!(
                    "The host was not tuned: {reason}. Instead, the demo compares the server's default wait \
                     mode with `--wait latency`, which spends CPU time to respond sooner."
                )
            }
        };
        say(format_args!("\nTuning: {method}\n"));
        let (sides, comparisons) = pairs.compare(self.args.rounds, &mut self.destination.reporter())?;
        self.has_passed &= sides.iter().flat_map(Side::all_runs).all(|run| run.verdict.pass);
        let mut lead = Report::default();
        lead.paragraph(&method);
        self.comparison = compare::summary(&sides, &comparisons, &lead);
        self.comparison.link("tuning.html", DETAILS);
        self.destination.write(|out| pairs::write(&out.join("tuning.html"), &sides, &comparisons))
    }

    fn write(&self) -> Result<(), String> {
        let (mut page, builds) = (self.about.clone(), Builds::of_command());
        page.append(&self.comparison);
        page.heading("Messages and tasks on this host");
        page.caption(
            "Each server runs on one core with default settings, and is driven over loopback TCP with the \
             NATS protocol. Every delivery is checked.",
        );
        page.cards(&self.cards);
        self.destination.write(|out| {
            let histograms = Chart::standalone(&self.charts, &builds.note().unwrap_or_default());
            fs::write(out.join("histograms.svg"), histograms)?;
            fs::write(out.join("index.html"), page.page("Demo report", &builds))
        })
    }
}

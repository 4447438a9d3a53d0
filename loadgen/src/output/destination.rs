//! Where a command's results go.

use super::about;
use super::phrases::{PERCENTILES, grouped, time};
use super::report::Report;
use super::run::{table, write_all};
use crate::builds::Builds;
use crate::progress::Reporter;
use crate::result::RunResult;
use crate::trial::Trial;
use crate::words::{say, verdict};
use std::fmt::Display;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// `--out` and `--quiet`. Every command writes through it, so all word a failure and a success alike, and
/// none has to ask whether it has a directory.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Destination {
    /// Write run.json, run.hlog, run.hgrm and report.html to this directory
    #[arg(short, long, value_name = "DIR", help_heading = "Output")]
    pub out: Option<PathBuf>,
    /// Print only the final table
    #[arg(short, long, help_heading = "Output")]
    pub quiet: bool,
}

impl Destination {
    pub fn reporter(&self) -> Reporter {
        Reporter::new(self.quiet)
    }

    /// Finds a directory that cannot be made before a run and not after it.
    pub fn create(&self) -> Result<(), String> {
        self.write(|directory| fs::create_dir_all(directory))
    }

    /// Calls `write` if there is a directory.
    pub fn write<E: Display>(&self, write: impl FnOnce(&Path) -> Result<(), E>) -> Result<(), String> {
        let Some(directory) = &self.out else { return Ok(()) };
        write(directory).map_err(|error| format!("cannot write to {}: {error}", directory.display()))
    }

    /// Names what the reader should open: a page, or with an empty name the directory.
    pub fn announce(&self, name: &str) {
        if let Some(directory) = &self.out {
            say(format_args!("written to {}\n", directory.join(name).components().as_path().display()));
        }
    }

    /// Measures a run of any kind, prints its result, and writes its files.
    pub fn conclude(&self, trial: &Trial) -> Result<ExitCode, String> {
        self.create()?;
        let run = &trial.measure(&mut self.reporter())?;
        if let Some(own) = run.particulars.as_ref().filter(|own| !own.text.is_empty()) {
            say(format_args!("{}\n", own.text));
        }
        say(table(run));
        self.write(|directory| write_all(directory, run).and_then(|()| crate::tasks::write(directory, run)))?;
        self.announce("");
        Ok(verdict(run.verdict.pass))
    }

    /// The one report of runs side by side, such as phases or the steps of a sweep. It prints their table and
    /// the command's `findings`, and writes `index.html` and a numbered directory for each run.
    pub fn publish(&self, title: &str, findings: &Report, runs: &[RunResult]) -> Result<(), String> {
        let headings = ["", "sent/s", "delivered/s", "p50", "p99", "p99.9", "verdict"];
        let mut rows = vec![headings.map(str::to_owned).to_vec()];
        for run in runs {
            let [sent, delivered] = [run.rates.sent_per_second, run.rates.delivered_per_second].map(grouped);
            let [p50, p99, p999] =
                PERCENTILES.map(|(_, share)| run.response(share).map_or("-".to_owned(), time));
            rows.push(vec![run.name.clone(), sent, delivered, p50, p99, p999, run.verdict.word().to_owned()]);
        }
        let (mut table, builds) = (Report::default(), Builds::of_all(runs.iter().map(|run| &run.builds)));
        table.table(
            "series",
            &rows,
            &Vec::from_iter((1..=runs.len()).map(|run| format!("{run}/report.html"))),
        );
        for run in runs {
            table.remarks("failed", run.verdict.reasons.iter().map(|text| format!("{}: {text}", run.name)));
            table.remarks("warning", run.verdict.warnings.iter().map(|text| format!("{}: {text}", run.name)));
        }
        say(table.text() + &builds.line("  ") + &findings.text());
        self.write(|directory| {
            (1..)
                .zip(runs)
                .try_for_each(|(number, run)| write_all(&directory.join(format!("{number}")), run))?;
            let mut page = Report::default();
            page.facts(about::of_runs(runs.iter().map(|run| (run.name.as_str(), run))));
            page.append(findings);
            page.append(&table);
            fs::write(directory.join("index.html"), page.page(title, &builds))
        })?;
        self.announce("index.html");
        Ok(())
    }
}

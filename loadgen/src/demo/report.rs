//! The demo's report. It is rewritten after each part, so an interrupted demo keeps its results.

use super::chart::{self, Chart};
use crate::compare::{Comparison, Group, compare};
use crate::output::{hgrm, html};
use crate::{ab, tasks};
use std::path::Path;
use std::{fs, io};

const DETAILS: &str = "Percentiles, time series and host";

pub(super) struct Report<'r> {
    directory: &'r Path,
    charts: Vec<Chart>,
    sections: String,
}

impl Report<'_> {
    pub fn create(directory: &Path) -> io::Result<Report<'_>> {
        fs::create_dir_all(directory)?;
        Ok(Report { directory, charts: Vec::new(), sections: String::new() })
    }

    pub fn add_chart(&mut self, name: &str, chart: Chart, groups: &[Group]) -> io::Result<()> {
        ab::write(groups, &compare(groups), &self.directory.join(name))?;
        let lines = chart.series.iter().map(|series| format!("{:<12} {}\n", series.label, series.summary));
        let text = lines.collect::<String>() + &problems(groups);
        self.add_section(chart.title, &text, DETAILS, &format!("{name}/index.html"));
        self.charts.push(chart);
        self.write()
    }

    pub fn add_tasks(&mut self, chart: Chart, run: &tasks::Report<'_>, text: &str) -> io::Result<()> {
        let percentiles = "tasks/result.hgrm";
        run.write(&self.directory.join("tasks"))?;
        fs::write(self.directory.join(percentiles), hgrm::render(&run.figures.result))?;
        self.add_section(chart.title, text, "Percentiles", percentiles);
        self.charts.push(chart);
        self.write()
    }

    pub fn add_tuning(
        &mut self,
        method: &str,
        groups: &[Group],
        comparisons: &[Comparison],
    ) -> io::Result<()> {
        ab::write(groups, comparisons, self.directory)?;
        fs::rename(self.directory.join("index.html"), self.directory.join("tuning.html"))?;
        let tables: String = comparisons.iter().map(Comparison::table).collect();
        let text = format!("{method}\n{tables}{}", problems(groups));
        self.add_section("Tuning", &text, DETAILS, "tuning.html");
        self.write()
    }

    fn add_section(&mut self, title: &str, text: &str, link: &str, path: &str) {
        self.sections += &format!(
            "<section><h2>{title}</h2><div class=\"wide\"><pre>{}</pre></div>\
             <a href=\"{path}\">{link}</a></section>\n",
            html::escaped(text)
        );
    }

    fn write(&self) -> io::Result<()> {
        let svg = chart::svg(&self.charts).map_err(|error| io::Error::other(error.to_string()))?;
        fs::write(self.directory.join("histograms.svg"), &svg)?;
        let body = format!(
            "{svg}<p class=\"note\">Each server runs on one core with default settings, and is driven over \
             loopback TCP with the NATS protocol. Every delivery is checked.</p>\n{}",
            self.sections
        );
        fs::write(self.directory.join("index.html"), html::page("Demo", &body))
    }
}

/// The reasons of every failed run, and each server's warnings from the last run that had any.
pub(super) fn problems(groups: &[Group]) -> String {
    let mut text = String::new();
    for Group { label, runs } in groups {
        for reason in runs.iter().flat_map(|run| &run.verdict.reasons) {
            text += &format!("  FAIL {label}: {reason}\n");
        }
        let warnings = runs.iter().map(|run| &run.verdict.warnings).rfind(|warnings| !warnings.is_empty());
        for warning in warnings.into_iter().flatten() {
            text += &format!("  warning, {label}: {warning}\n");
        }
    }
    text
}

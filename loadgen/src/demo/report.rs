//! The demo's report. It is rewritten after each part, so an interrupted demo keeps its results.

use super::bars;
use super::chart::{self, Chart};
use super::overview::{LATENCY, THROUGHPUT, Topic};
use crate::builds::Builds;
use crate::compare::{self, Comparison, Group};
use crate::host::Fingerprint;
use crate::output::{about, hgrm, html};
use crate::{ab, judge, tasks};
use std::path::Path;
use std::time::UNIX_EPOCH;
use std::{fs, io};

const DETAILS: &str = "Percentiles, time series and host";
const NOT_COMPARED: &str = "<p class=\"notice\">No verdict: the demo has not run its comparison.</p>\n";

pub(super) struct Report<'r> {
    directory: &'r Path,
    about: String,
    charts: Vec<Chart>,
    /// It opens the page, although it is measured last.
    comparison: String,
    cards: String,
}

impl Report<'_> {
    pub fn create(directory: &Path) -> io::Result<Report<'_>> {
        fs::create_dir_all(directory)?;
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let command = ("command", about::command(&judge::command_line()));
        let facts = [about::dates([now].into_iter()), command, about::both_hosts(&Fingerprint::gather())];
        Ok(Report {
            directory,
            about: about::html(&facts),
            charts: Vec::new(),
            comparison: NOT_COMPARED.to_owned(),
            cards: String::new(),
        })
    }

    pub fn add_latency(&mut self, chart: Chart, groups: &[Group]) -> io::Result<()> {
        let picture = self.add_chart(chart)?;
        self.add_topic(&LATENCY, &picture, groups)
    }

    pub fn add_throughput(&mut self, groups: &[Group]) -> io::Result<()> {
        self.add_topic(&THROUGHPUT, &bars::html(groups), groups)
    }

    pub fn add_tasks(
        &mut self,
        chart: Chart,
        run: &crate::result::RunResult,
        texts: &[&str],
    ) -> io::Result<()> {
        let (title, percentiles) = (chart.title, "tasks/result.hgrm");
        tasks::write(&self.directory.join("tasks"), run)?;
        let table =
            hgrm::render(&crate::result::decode(&run.latency.response)?) + &Builds::of_command().comment();
        fs::write(self.directory.join(percentiles), table)?;
        let content = self.add_chart(chart)? + &paragraphs(texts) + &link(percentiles, "Percentiles");
        self.add_card(title, &content)
    }

    pub fn add_text(&mut self, title: &str, texts: &[&str]) -> io::Result<()> {
        self.add_card(title, &paragraphs(texts))
    }

    pub fn add_tuning(
        &mut self,
        method: &str,
        groups: &[Group],
        comparisons: &[Comparison],
    ) -> io::Result<()> {
        ab::write(groups, comparisons, self.directory)?;
        fs::rename(self.directory.join("index.html"), self.directory.join("tuning.html"))?;
        let method = format!("<p class=\"notice\">{}</p>\n", html::prose(method));
        self.comparison = compare::summary(groups, comparisons, &method)? + &link("tuning.html", DETAILS);
        self.write()
    }

    /// Adds the chart to `histograms.svg`, and returns it as HTML.
    fn add_chart(&mut self, chart: Chart) -> io::Result<String> {
        let picture = chart.html().map_err(html::plot_error)?;
        self.charts.push(chart);
        let svg = chart::svg(&self.charts, &Builds::of_command()).map_err(html::plot_error)?;
        fs::write(self.directory.join("histograms.svg"), svg)?;
        Ok(picture)
    }

    fn add_topic(&mut self, topic: &Topic, picture: &str, groups: &[Group]) -> io::Result<()> {
        ab::write(groups, &compare::compare(groups), &self.directory.join(topic.name))?;
        let problems = html::remarks("warning", &Vec::from_iter(groups.iter().flat_map(Group::problems)));
        let details = link(&format!("{}/index.html", topic.name), DETAILS);
        self.add_card(topic.title, &format!("{picture}{problems}{details}"))
    }

    fn add_card(&mut self, title: &str, content: &str) -> io::Result<()> {
        let (name, workload) = title.split_once(": ").unwrap_or((title, ""));
        self.cards +=
            &format!("<section><h2>{name}</h2><p class=\"sub\">{workload}</p>{content}</section>\n");
        self.write()
    }

    fn write(&self) -> io::Result<()> {
        let body = format!(
            "{}{}<h2>Messages and tasks on this host</h2><p class=\"note\">Each server runs on one core \
             with default settings, and is driven over loopback TCP with the NATS protocol. Every delivery \
             is checked.</p>\n<div class=\"cards\">{}</div>\n",
            self.about, self.comparison, self.cards
        );
        fs::write(self.directory.join("index.html"), html::page("Demo report", &Builds::of_command(), &body))
    }
}

fn paragraphs(texts: &[&str]) -> String {
    texts.iter().map(|text| format!("<p>{}</p>", html::prose(text))).collect()
}

fn link(path: &str, text: &str) -> String {
    format!("<p class=\"note\"><a href=\"{path}\">{text}</a></p>\n")
}

//! The figures that only a run of jobs has, as text and as files.

use super::plan::Plan;
use crate::histogram::{new_histogram, quantile};
use crate::output::{grouped, hgrm, summary};
use crate::result::{Particulars, RunResult, decode, encode};
use hdrhistogram::Histogram;
use ringbolt_driver::add;
use ringbolt_driver::tasks::jobs::Figures;
use serde_json::{Value, json};
use std::io;
use std::path::Path;
use std::time::Duration;

pub struct Report<'p> {
    pub plan: &'p Plan,
    /// The generator has started the servers.
    pub knows_shards: bool,
    pub group: Option<String>,
    pub figures: Figures,
    /// Published after the warm-up, and the time until the last was finished.
    pub jobs: u64,
    pub seconds: f64,
    /// These include the warm-up.
    pub repeated: u64,
    pub repeated_results: u64,
    pub stored_results: Option<u64>,
    /// Of the load and of its clean-up.
    pub faults: Vec<String>,
}

/// A quantile, if the samples support it. The share 1 is the longest.
pub fn micros(histogram: &Histogram<u64>, share: f64) -> Option<f64> {
    let nanos = if share < 1.0 { quantile(histogram, share)? } else { histogram.max() };
    (!histogram.is_empty()).then_some(nanos as f64 / 1e3)
}

/// Writes `tasks.json` for a run of tasks, and `waiting.hgrm` if it has measured that.
pub fn write(directory: &Path, run: &RunResult) -> io::Result<()> {
    let Some(Particulars { figures, waiting, .. }) = &run.particulars else { return Ok(()) };
    if !run.workload.kind.starts_with("task-") {
        return Ok(());
    }
    let mut figures = figures.clone();
    figures["fault"] = json!(run.verdict.reasons.first());
    std::fs::create_dir_all(directory)?;
    std::fs::write(directory.join("tasks.json"), format!("{figures:#}\n"))?;
    let Some(waiting) = waiting else { return Ok(()) };
    std::fs::write(directory.join("waiting.hgrm"), hgrm::render(&decode(waiting)?) + &run.builds.comment())
}

impl Report<'_> {
    /// With the report of the next driver.
    pub fn merge(mut self, other: Self) -> Self {
        add!(self.figures, other.figures, waiting trip);
        add!(self, other, jobs repeated repeated_results);
        self.figures.workers.extend(other.figures.workers);
        self.faults.extend(other.faults);
        let stored_results = self.stored_results.zip(other.stored_results).map(|(one, other)| one + other);
        Report { seconds: self.seconds.max(other.seconds), stored_results, ..self }
    }

    /// The workers of all drivers, each with its time for a job.
    fn places(&self) -> impl Iterator<Item = (usize, (usize, Duration))> {
        let of_driver = self.plan.worker_places().into_iter().zip(self.plan.workers.iter().copied());
        of_driver.cycle().take(self.figures.workers.len()).enumerate()
    }

    pub fn particulars(&self, run: &RunResult) -> Particulars {
        let waiting = Some(encode(&self.figures.waiting));
        Particulars { text: self.text(run), figures: self.json(run), waiting }
    }

    fn json(&self, run: &RunResult) -> Value {
        let latency = run.latency.decode().unwrap_or_default();
        let result = if self.plan.has_results() { latency.response } else { new_histogram() };
        let times = |histogram: &Histogram<u64>| {
            let [p50, p99, max] = [0.5, 0.99, 1.0].map(|share| micros(histogram, share));
            json!({ "samples": histogram.len(), "p50_micros": p50, "p99_micros": p99, "max_micros": max })
        };
        let worker = |(index, (place, work)): (usize, (usize, Duration))| {
            json!({
                "work_micros": work.as_secs_f64() * 1e6,
                "node": place / self.plan.shards, "shard": self.shard(place),
                "jobs": self.figures.workers[index].jobs, "utilisation": self.utilisation(index),
            })
        };
        let workers: Vec<Value> = self.places().map(worker).collect();
        json!({
            "group": self.group,
            "jobs": self.jobs, "seconds": self.seconds, "repeated": self.repeated,
            "rate_per_second": run.rates.delivered_per_second, "lost": run.counts.lost,
            "stored_results": self.stored_results, "repeated_results": self.repeated_results,
            "cpu_nanos_per_job": run.usage.server.map(|usage| usage.cpu_nanos_per_message),
            "driver_cores": run.usage.generator_busy_share,
            "waiting": times(&self.figures.waiting), "result": times(&result),
            "trip": times(&self.figures.trip),
            "lateness": times(&latency.lateness), "workers": workers,
        })
    }

    fn utilisation(&self, worker: usize) -> f64 {
        self.figures.workers[worker].busy_nanos as f64 / 1e9 / self.seconds
    }

    /// It is known only of a server that the generator started.
    fn shard(&self, place: usize) -> Option<usize> {
        self.knows_shards.then_some(place % self.plan.shards)
    }

    fn text(&self, run: &RunResult) -> String {
        let mut text =
            format!("  queue    {}\n", self.group.as_deref().unwrap_or("a pull consumer, batch 1"));
        text += "\n  worker        work  node  shard        jobs  utilisation\n";
        for (index, (place, work)) in self.places() {
            let node = place / self.plan.shards;
            let shard = self.shard(place).map_or("?".to_owned(), |shard| shard.to_string());
            let jobs = grouped(self.figures.workers[index].jobs as f64);
            let share = format!("{:.1} %", 100.0 * self.utilisation(index));
            let share = if work.is_zero() { "-" } else { &share };
            text += &format!("  {index:>6}  {work:>10?}  {node:>4}  {shard:>5}  {jobs:>10}  {share:>11}\n");
        }
        let [jobs, rate] = [self.jobs as f64, run.rates.delivered_per_second].map(grouped);
        let (seconds, lost, repeated) = (run.rates.seconds, run.counts.lost, self.repeated);
        text += &format!("\n  jobs     {jobs} in {seconds:.2} s, {rate} per second; ");
        text += &format!("{lost} lost, {repeated} repeated\n  waiting  {}\n", summary(&self.figures.waiting));
        if !self.figures.trip.is_empty() {
            text += &format!("  trip     {}\n", summary(&self.figures.trip));
        }
        if let Some(stored) = self.stored_results {
            let (stored, again) = (grouped(stored as f64), self.repeated_results);
            text +=
                &format!("  stored   all {stored} results, warm-up included; {again} were published again\n");
        }
        text
    }
}

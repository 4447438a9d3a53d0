//! The figures of a run, as text and as files.

use super::load::Figures;
use super::plan::{Arrivals, Place, Plan};
use crate::builds::Builds;
use crate::histogram::quantile;
use crate::host::ProcessUsage;
use crate::output::{grouped, hgrm, summary};
use hdrhistogram::Histogram;
use serde_json::{Value, json};
use std::path::Path;
use std::{fmt, io};

/// A generator that uses more of its core may be what limits the rate.
const DRIVER_CORES_MAX: f64 = 0.9;

pub struct Report<'p> {
    pub plan: &'p Plan,
    pub servers: String,
    pub group: Option<String>,
    pub figures: Figures,
    /// Published after the warm-up, and the time until the last was finished.
    pub jobs: u64,
    pub seconds: f64,
    /// These include the warm-up.
    pub lost: u64,
    pub repeated: u64,
    pub repeated_results: u64,
    pub stored_results: Option<u64>,
    pub server: Option<ProcessUsage>,
    pub driver: Option<ProcessUsage>,
    /// Why the run failed.
    pub fault: Option<String>,
}

impl Report<'_> {
    /// Writes `tasks.json` and `waiting.hgrm`.
    pub fn write(&self, directory: &Path) -> io::Result<()> {
        std::fs::create_dir_all(directory)?;
        std::fs::write(directory.join("tasks.json"), format!("{:#}\n", self.json()))?;
        let waiting = hgrm::render(&self.figures.waiting) + &Builds::of_command().comment();
        std::fs::write(directory.join("waiting.hgrm"), waiting)
    }

    fn json(&self) -> Value {
        let times = |histogram: &Histogram<u64>| {
            let max = Some(histogram.max()).filter(|_| !histogram.is_empty());
            let [p50, p99, max] = [quantile(histogram, 0.5), quantile(histogram, 0.99), max]
                .map(|nanos| nanos.map(|nanos| nanos as f64 / 1e3));
            json!({ "samples": histogram.len(), "p50_micros": p50, "p99_micros": p99, "max_micros": max })
        };
        let worker = |(index, place): (usize, Place)| {
            json!({
                "work_micros": self.plan.workers[index].as_secs_f64() * 1e6,
                "node": place.node, "shard": self.shard(place),
                "jobs": self.figures.workers[index].jobs, "utilisation": self.utilisation(index),
            })
        };
        let workers: Vec<Value> = self.plan.worker_places().into_iter().enumerate().map(worker).collect();
        json!({
            "fault": self.fault, "servers": self.servers, "group": self.group,
            "jobs": self.jobs, "seconds": self.seconds, "rate_per_second": self.rate(),
            "lost": self.lost, "repeated": self.repeated,
            "stored_results": self.stored_results, "repeated_results": self.repeated_results,
            "cpu_nanos_per_job": self.server.map(|usage| self.nanos_per_job(usage)),
            "driver_cores": self.driver.map(|usage| usage.cpu_seconds / self.seconds),
            "waiting": times(&self.figures.waiting), "result": times(&self.figures.result),
            "trip": times(&self.figures.trip),
            "lateness": times(&self.figures.lateness), "workers": workers, "builds": Builds::of_command(),
        })
    }

    fn rate(&self) -> f64 {
        self.jobs as f64 / self.seconds
    }

    fn nanos_per_job(&self, usage: ProcessUsage) -> f64 {
        1e9 * usage.cpu_seconds / self.jobs.max(1) as f64
    }

    fn utilisation(&self, worker: usize) -> f64 {
        self.figures.workers[worker].busy_nanos as f64 / 1e9 / self.seconds
    }

    /// It is known only of a server that the generator started.
    fn shard(&self, place: Place) -> Option<usize> {
        self.plan.addresses.is_empty().then_some(place.shard)
    }

    fn workers(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "\n  worker        work  node  shard        jobs  utilisation")?;
        for (index, place) in self.plan.worker_places().into_iter().enumerate() {
            let (work, node) = (self.plan.workers[index], place.node);
            let shard = self.shard(place).map_or("?".to_owned(), |shard| shard.to_string());
            let jobs = grouped(self.figures.workers[index].jobs as f64);
            let share = format!("{:.1} %", 100.0 * self.utilisation(index));
            let share = if work.is_zero() { "-" } else { &share };
            writeln!(out, "  {index:>6}  {work:>10?}  {node:>4}  {shard:>5}  {jobs:>10}  {share:>11}")?;
        }
        writeln!(out)
    }
}

impl fmt::Display for Report<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "  servers  {}; the generator on core {}", self.servers, self.plan.site.driver_core)?;
        writeln!(out, "  queue    {}", self.group.as_deref().unwrap_or("a pull consumer, batch 1"))?;
        match self.plan.arrivals {
            Arrivals::Poisson { load, .. } => {
                let (percent, capacity) = (100.0 * load, grouped(self.plan.capacity()));
                writeln!(out, "  load     Poisson arrivals at {percent:.1} % of {capacity} jobs per second")?;
            }
            Arrivals::Window(window) => writeln!(out, "  load     {window} unfinished jobs at a time")?,
        }
        self.workers(out)?;
        let [jobs, rate] = [self.jobs as f64, self.rate()].map(grouped);
        let Report { seconds, lost, repeated, .. } = self;
        write!(out, "  jobs     {jobs} in {seconds:.2} s, {rate} per second; ")?;
        writeln!(out, "{lost} lost, {repeated} repeated")?;
        writeln!(out, "  waiting  {}", summary(&self.figures.waiting))?;
        if !self.figures.trip.is_empty() {
            writeln!(out, "  trip     {}", summary(&self.figures.trip))?;
        }
        if self.plan.has_results {
            writeln!(out, "  result   {}", summary(&self.figures.result))?;
        }
        if let Some(stored) = self.stored_results {
            let (stored, again) = (grouped(stored as f64), self.repeated_results);
            writeln!(out, "  stored   all {stored} results, warm-up included; {again} were published again")?;
        }
        if let Some(usage) = self.server {
            let nanos = self.nanos_per_job(usage);
            let (per_core, cores) = (grouped(1e9 / nanos.max(1.0)), usage.cpu_seconds / seconds);
            write!(out, "  server   {} ns of CPU per job, ", grouped(nanos))?;
            writeln!(out, "or {per_core} jobs per second and core; {cores:.2} cores")?;
        }
        if let Some(cores) = self.driver.map(|usage| usage.cpu_seconds / seconds) {
            let warning = if cores > DRIVER_CORES_MAX { ": the generator may be the bottleneck" } else { "" };
            writeln!(out, "  driver   {cores:.2} cores{warning}")?;
        }
        if let Arrivals::Poisson { .. } = self.plan.arrivals {
            writeln!(out, "           send delay {}", summary(&self.figures.lateness))?;
        }
        Ok(())
    }
}

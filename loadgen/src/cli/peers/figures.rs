//! What a comparison of peers found, as it is written to peers.json.

use super::rows::Figure;
use crate::encoding::sum;
use crate::result::{RunResult, encode};
use serde::{Deserialize, Serialize};

/// A figure over rounds.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Spread {
    pub median: f64,
    pub least: f64,
    pub most: f64,
}

/// One system in one row.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Entry {
    pub system: String,
    pub rate_per_second: Option<Spread>,
    pub cpu_nanos_per_message: Option<Spread>,
    /// Of the server: cores it kept busy.
    pub cores: Option<Spread>,
    pub p50_micros: Option<Spread>,
    pub p99_micros: Option<Spread>,
    pub p999_micros: Option<Spread>,
    /// Of the server, at the end.
    pub resident_bytes: Option<Spread>,
    /// Growth of the server's resident memory from its start, by connection.
    pub bytes_per_connection: Option<Spread>,
    /// Of the busiest thread of the generator: near 1, the server could do more than shown.
    pub generator_busy: Option<Spread>,
    /// Rounds that lost, damaged or reordered something, and the reasons.
    pub failed: Vec<String>,
    /// Response times of all rounds together, as in run.json.
    pub response: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct RowResult {
    pub name: String,
    pub about: String,
    /// The same run without this command: flags for `ringbolt-loadgen`.
    pub flags: String,
    /// A signal ended it: only the runs that had finished count.
    #[serde(default)]
    pub interrupted: bool,
    pub entries: Vec<Entry>,
    /// Of rows of streams: the disk's sync time, and each target with what was found.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Peers {
    pub command_line: Vec<String>,
    /// Absent in files of 0.5.0 and earlier.
    #[serde(default)]
    pub started_unix_millis: Option<u64>,
    pub rounds: u32,
    pub seconds: f64,
    pub host: crate::host::Fingerprint,
    #[serde(default)]
    pub builds: crate::builds::Builds,
    pub rows: Vec<RowResult>,
}

impl Entry {
    /// Each run comes with the server's resident bytes at its start. `failures` gave no run.
    pub fn of(system: &str, runs: &[(RunResult, Option<u64>)], failures: &[String]) -> Entry {
        let over = |measure: &dyn Fn(&RunResult) -> Option<f64>| Spread::over(runs, |(run, _)| measure(run));
        let response = |share: f64| over(&|run| Some(run.response(share)? as f64 / 1e3));
        let latencies = sum(runs.iter().map(|(run, _)| &run.latency.response));
        let failed =
            runs.iter().filter(|(run, _)| !run.verdict.pass).map(|(run, _)| run.verdict.reasons.join("; "));
        Entry {
            system: system.to_owned(),
            rate_per_second: over(&|run| Some(run.rates.delivered_per_second)),
            cpu_nanos_per_message: over(&|run| Some(run.usage.server?.cpu_nanos_per_message)),
            cores: over(&|run| Some(run.usage.server?.cpu_seconds / run.rates.seconds)),
            p50_micros: response(0.5),
            p99_micros: response(0.99),
            p999_micros: response(0.999),
            resident_bytes: over(&|run| Some(run.usage.server?.resident_bytes as f64)),
            bytes_per_connection: Spread::over(runs, |(run, at_start)| {
                let grown = run.usage.server?.resident_bytes as f64 - (*at_start)? as f64;
                Some(grown / f64::from(run.workload.connections))
            }),
            generator_busy: over(&|run| Some(run.usage.generator_busy_share)),
            failed: failed.chain(failures.iter().cloned()).collect(),
            response: latencies.as_ref().map(encode).unwrap_or_default(),
        }
    }

    /// How many times as good as `other` it is, by the figure that counts.
    pub fn ratio(&self, figure: Figure, other: &Entry) -> Option<f64> {
        let cost = |entry: &Entry| match figure {
            Figure::Cpu => Some(entry.cpu_nanos_per_message?.median),
            Figure::P50 => Some(entry.p50_micros?.median),
            Figure::Rate => Some(1.0 / entry.rate_per_second?.median),
            Figure::Memory => Some(entry.bytes_per_connection?.median),
        };
        Some(cost(other)? / cost(self)?).filter(|ratio| ratio.is_finite())
    }
}

impl Spread {
    /// None unless every run has the figure.
    pub fn over<R>(runs: &[R], figure: impl Fn(&R) -> Option<f64>) -> Option<Spread> {
        let mut values = runs.iter().map(figure).collect::<Option<Vec<f64>>>()?;
        values.sort_by(f64::total_cmp);
        let (&least, &most) = (values.first()?, values.last()?);
        let median = crate::compare::median(&values)?;
        Some(Spread { median, least, most })
    }
}

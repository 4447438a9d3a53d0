//! What a comparison of peers found, as it is written to peers.json.

use crate::histogram::{new_histogram, quantile};
use crate::result::{RunResult, decode, encode};
use serde::{Deserialize, Serialize};
use std::borrow::Borrow;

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
    pub fn of(system: &str, runs: &[impl Borrow<RunResult>], failed: Vec<String>) -> Entry {
        let over =
            |measure: &dyn Fn(&RunResult) -> Option<f64>| Spread::over(runs, |run| measure(run.borrow()));
        let latency = |run: &RunResult| decode(&run.latency.response).ok();
        let response = |share: f64| over(&|run| Some(quantile(&latency(run)?, share)? as f64 / 1e3));
        let all =
            runs.iter().filter_map(|run| latency(run.borrow())).fold(new_histogram(), |all, one| all + &one);
        Entry {
            system: system.to_owned(),
            rate_per_second: over(&|run| Some(run.rates.delivered_per_second)),
            cpu_nanos_per_message: over(&|run| Some(run.usage.server?.cpu_nanos_per_message)),
            cores: over(&|run| Some(run.usage.server?.cpu_seconds / run.rates.seconds)),
            p50_micros: response(0.5),
            p99_micros: response(0.99),
            p999_micros: response(0.999),
            resident_bytes: over(&|run| Some(run.usage.server?.resident_bytes as f64)),
            bytes_per_connection: None,
            generator_busy: over(&|run| Some(run.usage.generator_busy_share)),
            failed,
            response: encode(&all),
        }
    }
}

impl Spread {
    pub fn scaled(self, factor: f64) -> Spread {
        Spread { median: self.median * factor, least: self.least * factor, most: self.most * factor }
    }

    /// None unless every run has the figure.
    pub fn over<R>(runs: &[R], figure: impl Fn(&R) -> Option<f64>) -> Option<Spread> {
        let mut values = runs.iter().map(figure).collect::<Option<Vec<f64>>>()?;
        values.sort_by(f64::total_cmp);
        let (&least, &most) = (values.first()?, values.last()?);
        let median = crate::compare::median(&values)?;
        Some(Spread { median, least, most })
    }
}

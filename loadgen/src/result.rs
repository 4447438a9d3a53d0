//! What a run found, whole enough to be merged and compared later: counts, verdict, histograms, host.

use crate::balance::Balance;
use crate::builds::Builds;
use crate::dialect::Dialect;
use crate::files::{read_file, write_json};
use crate::histogram::{LatencySet, quantile};
use crate::observer::ServerFacts;
use crate::outage::Outage;
use ringbolt_protocol::text_file::{self, Invalid};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;

pub use crate::encoding::{decode, encode};
pub use crate::meter::{Counts, MemberCounts};

/// Version of the JSON layout; readers refuse later ones.
pub const SCHEMA_VERSION: u32 = 1;
/// The target that `--find-max` adds to its result.
pub(crate) const HIGHEST_RATE: &str = "the highest rate";
/// The names of [`Histograms`] in a log and for `--tag`.
pub(crate) const TAGS: [&str; 3] = ["response", "service", "lateness"];

/// One run, as written to `run.json`. Times are nanoseconds unless the name says otherwise.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RunResult {
    pub schema_version: u32,
    pub name: String,
    /// Start of the measured part, Unix time.
    pub started_unix_millis: u64,
    pub command_line: Vec<String>,
    /// A signal ended it: the measured part is shorter than what was asked for.
    #[serde(default)]
    pub interrupted: bool,
    pub workload: WorkloadSummary,
    pub counts: Counts,
    pub rates: Rates,
    pub verdict: Verdict,
    pub latency: Histograms,
    /// By importance; empty unless lanes were asked for.
    #[serde(default)]
    pub lanes: Vec<Lane>,
    /// Of a group that acknowledges.
    #[serde(default)]
    pub members: Option<MemberCounts>,
    pub intervals: Vec<Interval>,
    pub usage: Usage,
    /// The servers after the first, in the order of `--address`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_nodes: Vec<ServerUsage>,
    /// Of the first server, if it is ringbolt-server with several shards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shards: Option<Balance>,
    /// Of a run of streams or tasks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub particulars: Option<Particulars>,
    /// The times in which connections moved to another node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outages: Vec<Outage>,
    /// Absent in files of 0.5.0 and earlier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server: Option<ServerFacts>,
    /// Of the generator.
    pub host: crate::host::Fingerprint,
    #[serde(default)]
    pub builds: Builds,
}

/// What only one kind of run has.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Particulars {
    /// Lines for the report.
    pub text: String,
    pub figures: serde_json::Value,
    /// Of jobs: the histogram of the time from being due to the start of work.
    pub waiting: Option<String>,
}

/// What was asked for.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WorkloadSummary {
    pub kind: String,
    pub dialect: Dialect,
    pub address: String,
    pub connections: u32,
    pub publishers: u32,
    pub subscribers: u32,
    pub subjects: u32,
    pub wildcard_share: f64,
    pub payload: String,
    /// Those that only streams or tasks have.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub options: String,
    /// The other options that shape the load. Empty in a run of 0.5.0 or older.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub settings: String,
    /// `open` or `closed`.
    pub pacing: String,
    /// Messages a second, of an open loop.
    pub rate_asked: Option<f64>,
    /// Messages outstanding a publisher, of a closed loop.
    pub window: Option<u32>,
    pub warm_up_seconds: f64,
    pub seconds: f64,
    pub driver_cores: Vec<usize>,
}

/// Over the measured part.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Rates {
    pub sent_per_second: f64,
    pub delivered_per_second: f64,
    /// Payload bytes.
    pub delivered_bytes_per_second: f64,
    pub seconds: f64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Verdict {
    pub pass: bool,
    /// Why it failed.
    pub reasons: Vec<String>,
    /// What makes the figures doubtful without failing the run.
    pub warnings: Vec<String>,
    #[serde(default)]
    pub targets: Vec<TargetSeen>,
}

/// A figure that was asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetSeen {
    pub asked: String,
    pub seen: String,
    pub pass: bool,
}

/// Histograms in HdrHistogram's V2 encoding, deflated, base64.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Histograms {
    pub response: String,
    /// Empty in intervals of earlier versions, like the next.
    #[serde(default)]
    pub service: String,
    #[serde(default)]
    pub lateness: String,
}

/// Messages of one lane: counts of the whole run, response times of its measured part.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Lane {
    pub name: String,
    pub expected: u64,
    pub delivered: u64,
    pub response: String,
    /// Until a member was done with it; absent unless members take time.
    #[serde(default)]
    pub done: Option<String>,
}

/// A slice of the measured part.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Interval {
    /// From the start of the measured part.
    pub start_seconds: f64,
    pub seconds: f64,
    /// Of messages received in it.
    #[serde(flatten)]
    pub latency: Histograms,
    /// Pauses of the drivers' own loops above the threshold: the machine's noise, not the server's.
    pub gaps: u64,
    pub gap_nanos_max: u64,
    /// Of the whole machine, in this interval.
    pub interrupts: u64,
    pub context_switches: u64,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Usage {
    pub generator_cpu_seconds: f64,
    /// How much of its time the busiest driver had something to do, from 0 to 1.
    #[serde(default)]
    pub generator_busy_share: f64,
    pub server: Option<ServerUsage>,
}

/// Of the server's process, if it runs on this host, over the measured part.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ServerUsage {
    pub cpu_seconds: f64,
    /// CPU time divided by messages delivered.
    pub cpu_nanos_per_message: f64,
    pub resident_bytes: u64,
    pub resident_bytes_growth: i64,
}

impl Histograms {
    pub fn of(set: &LatencySet) -> Histograms {
        Histograms {
            response: encode(&set.response),
            service: encode(&set.service),
            lateness: encode(&set.lateness),
        }
    }

    /// In the order of [`TAGS`].
    pub(crate) fn by_tag(&self) -> [&String; 3] {
        [&self.response, &self.service, &self.lateness]
    }

    pub fn decode(&self) -> io::Result<LatencySet> {
        Ok(LatencySet {
            response: decode(&self.response)?,
            service: decode(&self.service)?,
            lateness: decode(&self.lateness)?,
            overflow: 0,
            negative: 0,
        })
    }
}

impl Verdict {
    pub fn word(&self) -> &'static str {
        if self.pass { "PASS" } else { "FAIL" }
    }
}

impl RunResult {
    /// A response time in nanoseconds, if the run has enough samples for it.
    pub fn response(&self, share: f64) -> Option<u64> {
        quantile(&decode(&self.latency.response).ok()?, share)
    }

    /// What `--find-max` has found, if this is its result.
    pub fn highest_rate(&self) -> Option<&str> {
        Some(&self.verdict.targets.iter().find(|target| target.asked == HIGHEST_RATE)?.seen)
    }

    /// Marks what was measured until a signal came.
    pub fn interrupt(&mut self, reason: String) {
        self.interrupted = true;
        self.verdict.pass = false;
        self.verdict.reasons.insert(0, reason);
    }

    pub fn save(&self, path: &Path) -> io::Result<()> {
        write_json(path, self)
    }

    pub fn load(path: &Path) -> io::Result<RunResult> {
        read_file(path, RunResult::parse).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }

    pub(crate) fn parse(bytes: &[u8]) -> Result<RunResult, String> {
        let result: RunResult = serde_json::from_str(&text_file::decode(bytes, Invalid::Refuse)?)
            .map_err(|error| format!("is not a valid run.json ({error})"))?;
        if result.schema_version > SCHEMA_VERSION {
            let version = result.schema_version;
            return Err(format!(
                "schema version {version} is newer than this program supports ({SCHEMA_VERSION})"
            ));
        }
        Ok(result)
    }
}

//! What a comparison must know of a run beside its latencies: its start, its workload and its faults.
//!
//! Both kinds of histogram files carry these facts as comments, which other tools skip. The rules for drift
//! and for the gate therefore give the same answer for `run.json`, `run.hlog` and `run.hgrm`.

use crate::builds::Builds;
use crate::result::RunResult;
use serde_json::{Map, Value};

const START_PREFIX: &str = "#[StartTime:";
const WORKLOAD_PREFIX: &str = "#[Workload:";
const INTERRUPTED_PREFIX: &str = "#[Interrupted:";
const FAILED_PREFIX: &str = "#[Failed:";
const MISSED_RATE: &str = "it only missed its rate";
const MISHANDLED_PREFIX: &str = "#[Mishandled:";
/// Runs of one workload may differ in these members of its summary.
const CIRCUMSTANCES: [&str; 5] = ["address", "dialect", "driver_cores", "seconds", "warm_up_seconds"];
const SEARCH_PACING: &str = "search";

/// Files of other tools and of earlier versions lack some or all of it.
#[derive(Clone, Debug, Default)]
pub struct Header {
    pub builds: Builds,
    pub started_unix_millis: Option<u64>,
    pub workload: Map<String, Value>,
    pub interrupted: bool,
    /// An interrupted run has also failed.
    pub failed: bool,
    /// It has failed only because the generator sent less than was asked.
    pub missed_rate: bool,
    /// Deliveries that were lost, reordered, corrupted or duplicated.
    pub mishandled: u64,
}

impl Header {
    pub fn of(run: &RunResult) -> Header {
        let mut workload = match serde_json::to_value(&run.workload) {
            Ok(Value::Object(members)) => members,
            _ => Map::new(),
        };
        workload.retain(|name, _| !CIRCUMSTANCES.contains(&name.as_str()));
        // The rate of a search is its result.
        if run.highest_rate().is_some() {
            workload.remove("rate_asked");
            workload.insert("pacing".to_owned(), SEARCH_PACING.into());
        }
        // A message that a member refuses or ignores is meant to come again.
        let has_retries = run.members.is_some_and(|members| members.refused > 0 || members.unanswered > 0);
        let duplicated = if has_retries { 0 } else { run.counts.duplicated };
        let faults = [run.counts.lost, run.counts.reordered, run.counts.corrupted, duplicated];
        let is_missed_rate = |reason: &String| reason.contains("instead of the requested");
        Header {
            builds: run.builds.clone(),
            started_unix_millis: Some(run.started_unix_millis),
            workload,
            interrupted: run.interrupted,
            failed: !run.verdict.pass,
            missed_rate: matches!(&run.verdict.reasons[..], [only] if is_missed_rate(only)),
            mishandled: faults.into_iter().fold(0, u64::saturating_add),
        }
    }

    /// Whether the run is the result of `--find-max`.
    pub fn is_search(&self) -> bool {
        self.workload.get("pacing").is_some_and(|pacing| pacing == SEARCH_PACING)
    }

    /// How the workloads differ, as far as both are recorded.
    pub fn workload_differences(&self, other: &Header) -> Vec<String> {
        let shown = |value: &Value| value.to_string().replace('"', "").replace("null", "none");
        let difference = |(name, one): (&String, &Value)| {
            let other = other.workload.get(name).filter(|&other| other != one)?;
            Some(format!("{name} {} → {}", shown(one), shown(other)))
        };
        self.workload.iter().filter_map(difference).collect()
    }

    pub fn comments(&self) -> String {
        let mut text = String::new();
        if let Some(millis) = self.started_unix_millis {
            text += &format!("{START_PREFIX} {:.3} (seconds since epoch)]\n", millis as f64 / 1e3);
        }
        text += &format!("{WORKLOAD_PREFIX} {}]\n", Value::Object(self.workload.clone()));
        text += &self.builds.comment();
        if self.interrupted {
            text += &format!("{INTERRUPTED_PREFIX} shorter than requested]\n");
        }
        if self.failed {
            let reason = if self.missed_rate { MISSED_RATE } else { "run.json has the reasons" };
            text += &format!("{FAILED_PREFIX} {reason}]\n");
        }
        if self.mishandled > 0 {
            text += &format!("{MISHANDLED_PREFIX} {} deliveries]\n", self.mishandled);
        }
        text
    }

    /// Takes a fact from a line that [`Header::comments`] wrote, and ignores any other line.
    pub fn read_comment(&mut self, line: &str) {
        let number = |rest: &str| rest.split([' ', ']']).find(|word| !word.is_empty())?.parse::<f64>().ok();
        self.builds.read_comment(line);
        self.interrupted |= line.starts_with(INTERRUPTED_PREFIX);
        self.failed |= self.interrupted || line.starts_with(FAILED_PREFIX);
        self.missed_rate |= line.starts_with(FAILED_PREFIX) && line.contains(MISSED_RATE);
        if let Some(rest) = line.strip_prefix(MISHANDLED_PREFIX) {
            self.mishandled = self.mishandled.saturating_add(number(rest).map_or(1, |count| count as u64));
        }
        if let Some(seconds) = line.strip_prefix(START_PREFIX).and_then(number) {
            self.started_unix_millis.get_or_insert((seconds * 1e3).round() as u64);
        }
        if let Some(json) = line.strip_prefix(WORKLOAD_PREFIX).and_then(|rest| rest.strip_suffix(']')) {
            self.workload = serde_json::from_str(json).unwrap_or_default();
        }
    }
}

//! Compares two sides: the verdict, a row for each metric, and what makes them doubtful.

use super::metric::{METRICS, Metric};
use super::row::Row;
use super::side::{Side, alternate};
use super::statistics::TRIMMED_ONE_IN;
use super::verdict::Verdict;
use crate::builds::Builds;
use crate::output::{about, grouped, workload};
use crate::result::RunResult;
use serde::Serialize;

/// The name of a fact, and its values before and after.
type Differences = Vec<(String, String, String)>;

/// A later side against the first.
#[derive(Clone, Debug, Serialize)]
pub struct Comparison {
    pub before: String,
    pub after: String,
    pub verdict: Verdict,
    /// Of both sides together.
    pub builds: Builds,
    pub rows: Vec<Row>,
    pub warnings: Vec<String>,
    /// The workload, the method, and how histogram files were read.
    pub notes: Vec<String>,
    /// Of the generators' hosts.
    pub host_differences: Differences,
    /// Of the servers and their hosts, as far as both sides have recorded them.
    pub server_differences: Differences,
    /// Why no gate can pass these runs, whatever their figures are.
    pub disqualifications: Vec<String>,
    /// The disqualifications are a few missed rates, so repeated runs may pass.
    #[serde(skip)]
    pub(super) was_only_late: bool,
    /// Each server ran on the host of its generator.
    #[serde(skip)]
    is_local: bool,
}

impl Comparison {
    pub fn row(&self, metric: &str) -> Option<&Row> {
        self.rows.iter().find(|row| row.metric == metric)
    }

    /// The lists that are not empty, with their headings.
    pub(super) fn differences(&self) -> Vec<(&'static str, &Differences)> {
        let mut lists = vec![("the servers and their hosts differ in", &self.server_differences)];
        if !self.is_local {
            lists.push(("the generators' hosts differ in", &self.host_differences));
        }
        lists.retain(|(_, list)| !list.is_empty());
        lists
    }
}

/// Compares every later side with the first.
pub fn compare(sides: &[Side]) -> Vec<Comparison> {
    let Some((first, later)) = sides.split_first() else { return Vec::new() };
    let has_histogram_files = sides.iter().flat_map(|side| &side.rounds).any(|round| round.run.is_none());
    let is_shown = |metric: &Metric| match metric.name {
        // Programs read the rows of run files by position, so those rows stay fixed.
        "p99.99" | "max" => has_histogram_files,
        // A log counts messages by their due time, so under overload it would show the offered rate.
        "rate" | "cpu" => !has_histogram_files,
        _ => true,
    };
    let metrics: Vec<Metric> = METRICS.iter().copied().filter(is_shown).collect();
    later.iter().map(|side| pair(&metrics, first, side)).collect()
}

fn pair(metrics: &[Metric], before: &Side, after: &Side) -> Comparison {
    let rows = Row::all(metrics, [before, after]);
    let runs = before.first_run().zip(after.first_run());
    let mismatches = mismatches(before, after);
    let mut warnings = Vec::from_iter(mismatches.iter().map(|(what, how)| format!("{what}: {how}")));
    let mut disqualifications =
        Vec::from_iter(other_workload(before, after).map(|how| format!("the workloads differ: {how}")));
    if before.rounds.len().min(after.rounds.len()) < 2 {
        disqualifications.push("each side needs at least two runs".to_owned());
    }
    let was_only_late = disqualifications.is_empty() && before.was_only_late() && after.was_only_late();
    disqualifications.splice(..0, [after, before].into_iter().filter_map(Side::faults));
    warnings.extend(doubts(before, after));
    Comparison {
        verdict: Verdict::of(&rows, [before, after], mismatches.into_iter().map(|(what, _)| what)),
        builds: Builds::of_all(before.builds().chain(after.builds())),
        before: before.label.clone(),
        after: after.label.clone(),
        warnings,
        notes: notes(&rows, before, after),
        rows,
        host_differences: runs.map(|(one, other)| one.host.differences(&other.host)).unwrap_or_default(),
        server_differences: runs.map(|(one, other)| server_differences(one, other)).unwrap_or_default(),
        disqualifications,
        was_only_late,
        is_local: runs.is_some_and(|(one, other)| about::is_local(one) && about::is_local(other)),
    }
}

fn server_differences(one: &RunResult, other: &RunResult) -> Differences {
    let mut differences = Vec::new();
    if let Some((one, other)) = one.server.as_ref().zip(other.server.as_ref()) {
        let place = |is_local| Some(if is_local { "the generator's" } else { "another" }.to_owned());
        for (name, one, other) in [
            ("version", one.version.clone(), other.version.clone()),
            ("host", place(one.is_local), place(other.is_local)),
        ] {
            let values = one.zip(other).filter(|(one, other)| one != other);
            differences.extend(values.map(|(one, other)| (name.to_owned(), one, other)));
        }
    }
    if let Some((one, other)) = about::server_host(one).zip(about::server_host(other)) {
        differences.extend(one.differences(other));
    }
    differences
}

fn doubts(before: &Side, after: &Side) -> Vec<String> {
    let mut warnings = Vec::new();
    let rounds = before.compared().len().min(after.compared().len());
    if rounds == 2 {
        warnings.push(format!("{rounds} rounds per variant: with fewer than 3, a difference may be noise"));
    }
    for side in [before, after] {
        let (runs, compared, label) = (side.rounds.len(), side.compared(), &side.label);
        if compared.len() < runs {
            let left_out = runs - compared.len();
            warnings.push(format!("{left_out} of {runs} runs of {label} were interrupted and are excluded"));
        }
        warnings.extend(side.problems());
    }
    warnings
}

/// What differs although it should not, and how.
fn mismatches(before: &Side, after: &Side) -> Vec<(String, String)> {
    const ALONE: &str = "that alone can change the figures";
    let mut mismatches = Vec::new();
    let builds = || before.builds().chain(after.builds());
    let differing = builds().find_map(|one| Some((one, builds().find(|other| one.differ(other))?)));
    if let Some((one, other)) = differing {
        mismatches.push(("the builds differ".to_owned(), format!("{one} → {other}; {ALONE}")));
    }
    if let [Some(one), Some(other)] = [before, after].map(|side| side.first_run().map(transport))
        && one != other
    {
        mismatches.push((format!("the transports differ: {one} → {other}"), ALONE.to_owned()));
    }
    mismatches.extend(other_workload(before, after).map(|how| ("the workloads differ".to_owned(), how)));
    mismatches
}

fn transport(run: &RunResult) -> &'static str {
    let schemes =
        [("tls:", "TLS"), ("ws:", "WebSocket"), ("wss:", "WebSocket in TLS"), ("shm+", "shared memory")];
    let known = schemes.into_iter().find(|(scheme, _)| run.workload.address.starts_with(scheme));
    known.map_or("plain", |(_, name)| name)
}

/// How the first run of another workload differs, on either side.
fn other_workload(before: &Side, after: &Side) -> Option<String> {
    let mut headers = before.rounds.iter().chain(&after.rounds).map(|round| &round.header);
    let first = headers.find(|header| !header.workload.is_empty())?;
    headers.map(|other| first.workload_differences(other).join(", ")).find(|how| !how.is_empty())
}

fn method(sides: [&Side; 2]) -> String {
    let [one, other] = sides.map(|side| side.compared().len());
    let mut text = if one.min(other) == 1 {
        "one run gives no confidence interval of its own, so the usual noise and drift are assumed".to_owned()
    } else if alternate(sides) {
        format!("{} alternating pairs of runs", one.min(other))
    } else {
        format!("{one} and {other} runs that are not known to alternate, so some drift is assumed")
    };
    if one.max(other) >= TRIMMED_ONE_IN {
        text += "; each figure leaves out the highest and the lowest fifth of its runs";
    }
    text
}

fn notes(rows: &[Row], before: &Side, after: &Side) -> Vec<String> {
    let rounds = || before.rounds.iter().chain(&after.rounds);
    let mut notes: Vec<String> = rounds().flat_map(|round| round.notes.clone()).collect();
    notes.dedup();
    notes.extend(before.first_run().map(|run| format!("{}, {}", run.workload.kind, workload(run))));
    let dialect = |side: &Side| Some(format!("{:?}", side.first_run()?.workload.dialect).to_lowercase());
    if let Some((one, other)) = dialect(before).zip(dialect(after)).filter(|(one, other)| one != other) {
        notes.push(format!("the dialects differ: {one} → {other}"));
    }
    if rounds().all(|round| round.header.is_search()) {
        notes.push("each run's latencies were measured at the highest rate that it found".to_owned());
    }
    for side in [before, after] {
        if side.first_run().is_some_and(|run| about::server_host(run).is_none()) {
            notes.push(format!("the runs of {} did not record the server's host", side.label));
        }
    }
    notes.push(method([before, after]));
    if rounds().all(|round| round.run.is_some() && !round.header.failed) {
        notes.push("every run passed its checks".to_owned());
    }
    if rows.iter().any(|row| row.interpolated.contains(&true)) {
        notes.push("~ marks a value that is interpolated between two rows of a percentile table".to_owned());
    }
    if rounds().any(|round| round.run.is_none()) {
        let [one, other] = [before, after]
            .map(|side| grouped(side.compared().iter().map(|round| round.latency.samples() as f64).sum()));
        notes.push(format!("{one} → {other} samples; a percentile is shown if at least ten lie above it"));
        notes.push("histogram files record no rate, CPU time or host".to_owned());
    }
    if rounds().any(|round| round.header.workload.is_empty()) {
        notes.push("some files record neither their workload nor lost messages".to_owned());
    }
    notes
}

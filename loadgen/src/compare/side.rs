//! The sides of a comparison: rounds that were just measured, or that were read from files of any format.

use super::distribution::Distribution;
use crate::builds::Builds;
use crate::result::{RunResult, decode};

/// Rounds of one variant.
#[derive(Clone, Debug)]
pub struct Group {
    pub label: String,
    pub runs: Vec<RunResult>,
}

impl Group {
    /// Why its runs failed, and what they warned of.
    pub fn problems(&self) -> Vec<String> {
        Side::of(self).problems()
    }
}

/// One run, as far as its source records it.
#[derive(Clone, Debug, Default)]
pub struct Round {
    pub latency: Distribution,
    pub interrupted: bool,
    pub(super) builds: Builds,
    /// `None` for a histogram file, which records only latencies.
    pub(super) run: Option<RunResult>,
    /// The p50 and the p99 of each interval of a histogram log, as seconds and microseconds.
    pub(super) timeline: [Vec<(f64, f64)>; 2],
    /// What the reader assumed or left out.
    pub(super) notes: Vec<String>,
}

impl Round {
    pub(super) fn of(run: RunResult) -> Round {
        let latency = decode(&run.latency.response).map(|histogram| Distribution::of(&histogram, 1.0));
        Round {
            notes: latency.as_ref().err().map(|error| format!("{}: {error}", run.name)).into_iter().collect(),
            latency: latency.unwrap_or_default(),
            interrupted: run.interrupted,
            builds: run.builds.clone(),
            run: Some(run),
            timeline: Default::default(),
        }
    }

    /// The latencies of each interval of a run file.
    pub(super) fn intervals(&self) -> impl Iterator<Item = Round> {
        let intervals = self.run.iter().flat_map(|run| &run.intervals);
        let histograms = intervals.filter_map(|interval| decode(&interval.latency.response).ok());
        histograms.map(|histogram| Round { latency: Distribution::of(&histogram, 1.0), ..Round::default() })
    }

    /// An interrupted run never passes. A histogram file records no other failure.
    pub(super) fn has_failed(&self) -> bool {
        self.run.as_ref().map_or(self.interrupted, |run| !run.verdict.pass)
    }

    /// Deliveries that were lost, reordered, corrupted or duplicated.
    pub(super) fn mishandled(&self) -> f64 {
        let Some(RunResult { counts, members, .. }) = &self.run else { return 0.0 };
        // A message that a member refuses or ignores is meant to come again.
        let retries = members.is_some_and(|members| members.refused > 0 || members.unanswered > 0);
        let duplicated = if retries { 0 } else { counts.duplicated };
        [counts.lost, counts.reordered, counts.corrupted, duplicated].iter().map(|&count| count as f64).sum()
    }
}

/// A [`Group`] whose rounds may come from histogram files.
pub(super) struct Side {
    pub label: String,
    pub rounds: Vec<Round>,
}

impl Side {
    pub fn of(group: &Group) -> Side {
        Side { label: group.label.clone(), rounds: group.runs.iter().cloned().map(Round::of).collect() }
    }

    /// The rounds that are compared. Interrupted rounds count only if there are no others.
    pub fn compared(&self) -> Vec<&Round> {
        let whole: Vec<&Round> = self.rounds.iter().filter(|round| !round.interrupted).collect();
        if whole.is_empty() { self.rounds.iter().collect() } else { whole }
    }

    pub fn first_run(&self) -> Option<&RunResult> {
        self.rounds.iter().find_map(|round| round.run.as_ref())
    }

    /// The compared rounds that come from run files.
    pub fn runs(&self) -> Vec<&RunResult> {
        self.compared().into_iter().filter_map(|round| round.run.as_ref()).collect()
    }

    pub fn builds(&self) -> impl Iterator<Item = &Builds> {
        self.compared().into_iter().map(|round| &round.builds)
    }

    /// The failures and warnings of its runs. Of those that differ only in their figures, the first is shown.
    pub fn problems(&self) -> Vec<String> {
        let rounds = self.compared();
        let mut problems = Vec::new();
        for round in &rounds {
            if let Some(RunResult { verdict, .. }) = &round.run {
                problems.extend(verdict.reasons.iter().map(|reason| format!(" failed: {reason}")));
                problems.extend(verdict.warnings.iter().map(|warning| format!(": {warning}")));
            } else if round.interrupted {
                problems.push(" failed: interrupted".to_owned());
            }
        }
        let kind = |problem: &str| problem.replace(|letter: char| !letter.is_alphabetic(), "");
        problems.sort_by_cached_key(|problem| kind(problem));
        let line = |alike: &[String]| {
            format!("{} of {} runs of {}{}", alike.len(), rounds.len(), self.label, alike[0])
        };
        problems.chunk_by(|one, other| kind(one) == kind(other)).map(line).collect()
    }
}

/// How the rounds of two sides lie in time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    /// In pairs, as `ab` runs them, so a drift of the host falls on both sides.
    Alternating,
    /// One side after the other, so a drift looks like a change.
    Consecutive,
    /// Mixed in another way, or not recorded.
    Other,
}

impl Order {
    pub fn of(sides: [&Side; 2]) -> Order {
        if sides.iter().any(|side| side.compared().len() == 1) {
            return Order::Consecutive;
        }
        let starts = sides.map(|side| {
            let starts =
                side.compared().into_iter().map(|round| Some(round.run.as_ref()?.started_unix_millis));
            starts.collect::<Option<Vec<u64>>>()
        });
        let [Some(one), Some(other)] = starts else { return Order::Other };
        let pairs = one.iter().zip(&other).flat_map(|(one, other)| [one.min(other), one.max(other)]);
        if one.iter().max() < other.iter().min() || other.iter().max() < one.iter().min() {
            Order::Consecutive
        } else if one.len() == other.len() && pairs.is_sorted() {
            Order::Alternating
        } else {
            Order::Other
        }
    }
}

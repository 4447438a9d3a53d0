//! The sides of a comparison: rounds that were just measured, or that were read from files of any format.

use super::distribution::Distribution;
use crate::result::{RunResult, decode};

/// Rounds of one variant.
#[derive(Clone, Debug)]
pub struct Group {
    pub label: String,
    pub runs: Vec<RunResult>,
}

/// One run, as far as its source records it.
#[derive(Clone, Debug, Default)]
pub struct Round {
    pub latency: Distribution,
    pub interrupted: bool,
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
            run: Some(run),
            timeline: Default::default(),
        }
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

    /// `None` if a round comes from a histogram file.
    pub fn group(&self) -> Option<Group> {
        let runs = self.rounds.iter().map(|round| round.run.clone()).collect::<Option<_>>()?;
        Some(Group { label: self.label.clone(), runs })
    }
}

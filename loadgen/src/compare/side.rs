//! The sides of a comparison: rounds that were just measured, or that were read from files of any format.

use super::distribution::Distribution;
use crate::builds::Builds;
use crate::output::chart::Points;
use crate::output::header::Header;
use crate::result::{RunResult, decode};
use std::collections::BTreeMap;

/// A run that delivers less than this share of the offered rate has measured a throughput.
const OFFERED_SHARE_MIN: f64 = 0.95;

/// One run, as far as its source records it.
#[derive(Clone, Debug, Default)]
pub struct Round {
    pub latency: Distribution,
    /// The generator's part of `latency`. Empty if the source does not record it.
    pub(super) send_delay: Distribution,
    pub(super) header: Header,
    /// `None` for a histogram file, which records only latencies.
    pub(crate) run: Option<RunResult>,
    /// Each latency metric in each interval of a histogram log, as seconds and microseconds.
    pub(super) timeline: BTreeMap<&'static str, Points>,
    /// What the reader assumed or left out.
    pub(super) notes: Vec<String>,
}

impl Round {
    pub(super) fn of(run: RunResult) -> Round {
        let [latency, send_delay] = [&run.latency.response, &run.latency.lateness]
            .map(|text| decode(text).map(|histogram| Distribution::of(&histogram, 1.0)));
        Round {
            notes: latency.as_ref().err().map(|error| format!("{}: {error}", run.name)).into_iter().collect(),
            latency: latency.unwrap_or_default(),
            send_delay: send_delay.unwrap_or_default(),
            header: Header::of(&run),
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

    /// Whether an open loop delivered what its user chose to offer.
    pub(super) fn kept_offered_rate(&self) -> bool {
        let Some(RunResult { workload, rates, counts, verdict, .. }) = &self.run else { return false };
        let Some(offered) = workload.rate_asked.filter(|_| !self.header.is_search()) else { return false };
        let fan_out = counts.expected as f64 / counts.sent.max(1) as f64;
        // A ramp sends less than its last rate, and passes.
        (verdict.pass || rates.sent_per_second >= OFFERED_SHARE_MIN * offered)
            && rates.delivered_per_second >= OFFERED_SHARE_MIN * rates.sent_per_second * fan_out
    }
}

/// The rounds of one variant.
pub struct Side {
    pub label: String,
    pub rounds: Vec<Round>,
}

impl Side {
    /// The rounds are ordered by their starts, because a shell lists `a10` before `a2`.
    pub fn new(label: String, mut rounds: Vec<Round>) -> Side {
        rounds.sort_by_key(|round| round.header.started_unix_millis);
        Side { label, rounds }
    }

    pub fn of(label: &str, runs: Vec<RunResult>) -> Side {
        Side::new(label.to_owned(), runs.into_iter().map(Round::of).collect())
    }

    /// The rounds that are compared. Interrupted rounds count only if there are no others.
    pub fn compared(&self) -> Vec<&Round> {
        let whole: Vec<&Round> = self.rounds.iter().filter(|round| !round.header.interrupted).collect();
        if whole.is_empty() { self.rounds.iter().collect() } else { whole }
    }

    /// All rounds that come from run files, also the interrupted ones.
    pub fn all_runs(&self) -> impl Iterator<Item = &RunResult> {
        self.rounds.iter().filter_map(|round| round.run.as_ref())
    }

    pub fn first_run(&self) -> Option<&RunResult> {
        self.all_runs().next()
    }

    /// The compared rounds that come from run files.
    pub fn runs(&self) -> Vec<&RunResult> {
        self.compared().into_iter().filter_map(|round| round.run.as_ref()).collect()
    }

    pub fn builds(&self) -> impl Iterator<Item = &Builds> {
        self.compared().into_iter().map(|round| &round.header.builds)
    }

    /// What keeps a gate from passing: runs that were interrupted, mishandled messages or failed.
    pub fn faults(&self) -> Option<String> {
        let fault = |words: &str, has: fn(&Header) -> bool| {
            let count = self.rounds.iter().filter(|round| has(&round.header)).count();
            let runs = match self.rounds.len() {
                1 => "the run".to_owned(),
                all => format!("{count} of {all} runs of"),
            };
            (count > 0).then(|| format!("{runs} '{}' {words}", self.label))
        };
        let interrupted = if self.rounds.len() == 1 { "was interrupted" } else { "were interrupted" };
        fault("lost or mishandled messages", |header| header.mishandled > 0)
            .or_else(|| {
                fault("missed the rate", |header| header.missed_rate).filter(|_| self.was_only_late())
            })
            .or_else(|| fault("failed", |header| header.failed && !header.interrupted))
            .or_else(|| fault(interrupted, |header| header.interrupted))
    }

    /// Whether its faults, if any, are missed rates in at most half of its runs. A pause of the generator's
    /// host causes those, and says nothing about the server.
    pub fn was_only_late(&self) -> bool {
        let headers = self.rounds.iter().map(|round| &round.header);
        let faulty = Vec::from_iter(headers.filter(|header| header.failed || header.mishandled > 0));
        let is_late = |header: &&Header| header.missed_rate && header.mishandled == 0;
        faulty.iter().all(is_late) && 2 * faulty.len() <= self.rounds.len()
    }

    /// The failures and warnings of its runs. Of those that differ only in their figures, the first is shown.
    pub fn problems(&self) -> Vec<String> {
        let rounds = self.compared();
        let mut problems = Vec::new();
        for round in &rounds {
            if let Some(RunResult { verdict, outages, .. }) = &round.run {
                problems.extend(verdict.reasons.iter().map(|reason| format!(" failed: {reason}")));
                problems.extend(verdict.warnings.iter().map(|warning| format!(": {warning}")));
                let longest = outages.iter().map(|outage| outage.seconds * 1e3).reduce(f64::max);
                problems.extend(longest.map(|millis| format!(" had outages, of up to {millis:.0} ms")));
            } else if round.header.failed {
                problems
                    .push(if round.header.interrupted { " failed: interrupted" } else { " failed" }.into());
            }
        }
        let kind =
            |problem: &str| problem.replace("µs", "ms").replace(|letter: char| !letter.is_alphabetic(), "");
        problems.sort_by_cached_key(|problem| kind(problem));
        let line = |alike: &[String]| {
            format!("{} of {} runs of {}{}", alike.len(), rounds.len(), self.label, alike[0])
        };
        problems.chunk_by(|one, other| kind(one) == kind(other)).map(line).collect()
    }
}

/// Whether the starts show that the rounds ran in pairs, as in `ab`, so that a drift of the host fell on both
/// sides. In any other or unknown order, a drift can look like a change.
pub(super) fn alternate(sides: [&Side; 2]) -> bool {
    let starts = sides.map(|side| {
        side.compared().into_iter().map(|round| round.header.started_unix_millis).collect::<Option<Vec<_>>>()
    });
    let [Some(one), Some(other)] = starts else { return false };
    let pairs = one.iter().zip(&other).flat_map(|(one, other)| [one.min(other), one.max(other)]);
    // An interrupted `ab` leaves half a pair.
    one.len().min(other.len()) > 1 && one.len().abs_diff(other.len()) <= 1 && pairs.is_sorted()
}

//! The answer of a comparison, in one sentence that starts with the measure it is about.
//!
//! The median leads, because each further metric would be a further chance of a false finding. Another metric
//! takes its place only with a clear change. Every other finding of the table follows, so none is hidden.
//!
//! The verdict names the first of these that applies: worse reliability, a worse measure, a better one, a
//! change that the generator has caused, or a bound on the median's change. Reliability is worse with over
//! twice as many faulty messages, or with mostly failed runs against none.

use super::metric::{CPU, Finding, MEDIAN, RATE};
use super::row::{Outcome, Row, Typical};
use super::side::{Round, Side};
use serde::Serialize;

/// The metrics that can overrule the median, in the order in which they are named.
const OTHERS: [&str; 4] = [RATE, "p99", "p99.9", "p90"];
/// A tail that changed by this factor is named even if noise can explain it.
const SUSPICIOUS_FACTOR: f64 = 2.0;

#[derive(Clone, Debug, Serialize)]
pub struct Verdict {
    /// Of the measure that the sentence starts with.
    pub finding: Finding,
    /// The answer, a colon, and the reasons.
    pub sentence: String,
}

#[derive(Clone, Copy)]
struct Figure<'r> {
    row: &'r Row,
    typical: Typical,
}

impl Verdict {
    /// `mismatches` names what makes the sides hard to compare.
    pub(super) fn of(rows: &[Row], sides: [&Side; 2], mismatches: impl Iterator<Item = String>) -> Verdict {
        let mut figures =
            Vec::from_iter(rows.iter().filter_map(|row| Some(Figure { row, typical: row.typical? })));
        let is_search = sides.iter().flat_map(|side| &side.rounds).all(|round| round.header.is_search());
        let is_delayed = rows.iter().any(|row| row.outcome == Outcome::Generator);
        let mut faults = Vec::from_iter(sides.into_iter().rev().filter_map(Side::faults));
        let lead = lead(&figures, is_search);
        let (finding, mut sentence) = match lead {
            _ if has_new_faults(sides, is_delayed) => {
                (Finding::Worse, format!("Reliability is worse: {}", faults.remove(0)))
            }
            Some(lead) => {
                figures.retain(|figure| figure.row.metric != lead.row.metric);
                lead.answer()
            }
            None => {
                (Finding::Unknown, "Median latency gives no verdict: a run has too few samples".to_owned())
            }
        };
        let mut clauses = further_findings(&figures, finding);
        clauses.extend(faults);
        clauses.extend(mismatches);
        let is_single = sides.iter().any(|side| side.compared().len() == 1);
        if let Some(lead) = lead.filter(|lead| is_single && lead.row.outcome == Outcome::NotSeen) {
            let rise = lead.typical.difference.threshold();
            let (rise, fall) = (size(rise), size(100.0 * rise / (100.0 + rise)));
            clauses.push(format!(
                "single runs cannot show a rise below {rise} or a fall below {fall}, \
                 so use `ringbolt-loadgen ab` for those"
            ));
        }
        sentence.extend(clauses.iter().map(|clause| format!("; {clause}")));
        Verdict { finding, sentence: sentence + "." }
    }
}

/// The figure that the sentence starts with. Throughput stands in for the median if the workload has no
/// latencies, and after a search, whose latencies belong to different rates.
fn lead<'r>(figures: &[Figure<'r>], is_search: bool) -> Option<Figure<'r>> {
    let figure = |metric: &str| figures.iter().find(|figure| figure.row.metric == metric).copied();
    if is_search {
        return figure(RATE).or_else(|| figure(MEDIAN));
    }
    let main = figure(MEDIAN).or_else(|| figure(RATE))?;
    // The generator's delay in one percentile must not distract from the server's in another.
    let is_any_worse = OTHERS.into_iter().filter_map(figure).any(|other| other.row.outcome == Outcome::Worse);
    let others = OTHERS.into_iter().filter_map(figure).filter(|other| match other.row.outcome {
        Outcome::Generator => !is_any_worse && (other.typical.is_clear || other.row.is_spoilt()),
        _ => other.typical.is_clear,
    });
    let candidates = Vec::from_iter([main].into_iter().chain(others));
    let with = |outcome| candidates.iter().find(|figure| figure.row.outcome == outcome).copied();
    [Outcome::Worse, Outcome::Better, Outcome::Generator].into_iter().find_map(with).or(Some(main))
}

fn further_findings(figures: &[Figure<'_>], finding: Finding) -> Vec<String> {
    let mut clauses = Vec::new();
    for outcome in [Outcome::Worse, Outcome::Better] {
        let alike = figures.iter().copied().filter(|figure| figure.row.outcome == outcome);
        let (latencies, others): (Vec<_>, Vec<_>) = alike.partition(|figure| figure.is_latency());
        let largest =
            latencies.iter().max_by(|one, other| one.typical.factor().total_cmp(&other.typical.factor()));
        let names = Vec::from_iter(latencies.iter().map(|figure| figure.short_name()));
        clauses.extend(largest.map(|largest| {
            let ((verb, size), most) = (largest.movement(), if names.len() > 1 { "up to " } else { "" });
            format!("{} latency {verb} by {most}{size}", list(&names))
        }));
        clauses.extend(others.into_iter().map(Figure::change));
    }
    let delayed = figures.iter().filter(|figure| figure.row.outcome == Outcome::Generator);
    let delayed = Vec::from_iter(delayed.map(|figure| figure.row.metric));
    if !delayed.is_empty() {
        clauses.push(format!("the generator's own delay has moved {}", list(&delayed)));
    }
    let unproven = || figures.iter().filter(|figure| figure.typical.finding == Finding::NotSeen);
    // Throughput is what a closed loop measures, and the median is what a reader looks for.
    let steady = unproven().filter(|figure| [MEDIAN, RATE].contains(&figure.row.metric));
    clauses.extend(steady.map(|figure| format!("{} went {}", figure.name(), figure.values())));
    if finding != Finding::Worse {
        let tails = unproven().filter(|figure| figure.is_latency() && OTHERS.contains(&figure.row.metric));
        let suspicious = tails.filter(|figure| figure.typical.factor() >= SUSPICIOUS_FACTOR);
        let named = suspicious.min_by_key(|figure| figure.typical.after < figure.typical.before);
        clauses.extend(named.map(|figure| format!("{}, which may be noise", figure.change())));
    }
    clauses
}

impl Figure<'_> {
    fn answer(self) -> (Finding, String) {
        let ((verb, change), values) = (self.movement(), self.values());
        let (finding, words) = match self.row.outcome {
            Outcome::Worse => (Finding::Worse, format!("is worse: it {verb} by {change}, {values}")),
            Outcome::Better => (Finding::Better, format!("is better: it {verb} by {change}, {values}")),
            Outcome::Generator => {
                let reason = format!("it went {values}, but the generator was paused or sent late");
                (Finding::Unknown, format!("gives no verdict on the server: {reason}"))
            }
            Outcome::Inconclusive => {
                let reason = format!("it went {values}, but the runs are too few for how much they vary");
                (Finding::Unknown, format!("gives no verdict: {reason}"))
            }
            _ => {
                let difference = self.typical.difference;
                let bound = difference.high.max(-difference.low).max(difference.threshold());
                let bound = size(bound.ceil().max(1.0));
                (Finding::NotSeen, format!("shows no change larger than {bound}: it went {values}"))
            }
        };
        let mut sentence = format!("{} {words}", self.name());
        // A percentile keeps the spelling that --gate takes.
        if [MEDIAN, RATE].contains(&self.row.metric) {
            sentence[..1].make_ascii_uppercase();
        }
        (finding, sentence)
    }

    fn is_latency(self) -> bool {
        ![RATE, CPU].contains(&self.row.metric)
    }

    fn short_name(self) -> &'static str {
        if self.row.metric == MEDIAN { "median" } else { self.row.metric }
    }

    fn name(self) -> String {
        match self.row.metric {
            RATE => "throughput".to_owned(),
            CPU if self.row.unit.ends_with("task") => "the server's CPU per task".to_owned(),
            CPU => "the server's CPU per message".to_owned(),
            _ => format!("{} latency", self.short_name()),
        }
    }

    /// The verb and the size of the change.
    fn movement(self) -> (&'static str, String) {
        match self.typical.difference.percent {
            percent if percent > 0.0 => ("rose", size(percent)),
            percent if percent > -90.0 => ("fell", size(-percent)),
            _ => ("fell", format!("a factor of {:.0}", self.typical.factor())),
        }
    }

    fn change(self) -> String {
        let (verb, size) = self.movement();
        format!("{} {verb} by {size}", self.name())
    }

    fn values(self) -> String {
        let (unit, divisor) = self.row.shown_unit();
        let [before, after] = [self.typical.before, self.typical.after].map(|value| match value / divisor {
            value @ ..10.0 => format!("{value:.2}"),
            value @ 10.0..100.0 => format!("{value:.1}"),
            value => crate::output::grouped(value),
        });
        format!("from {before} to {after} {unit}")
    }
}

fn list(names: &[&str]) -> String {
    match names {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        _ => names.concat(),
    }
}

fn size(percent: f64) -> String {
    match percent {
        ..99.5 => format!("{percent:.0} %"),
        99.5..900.0 => format!("a factor of {:.1}", percent / 100.0 + 1.0),
        _ => format!("a factor of {:.0}", percent / 100.0 + 1.0),
    }
}

/// Whether the second side mishandles more than twice as many messages as the first, or fails as a rule
/// where the first never does. A few failed runs do not decide, because one stall of the host can fail a run.
/// Nor do those of a delayed generator, which misses its rate.
fn has_new_faults(sides: [&Side; 2], is_delayed: bool) -> bool {
    let per_round = |count: fn(&Round) -> f64| {
        sides
            .map(Side::compared)
            .map(|rounds| rounds.iter().copied().map(count).sum::<f64>() / rounds.len() as f64)
    };
    let mishandled = per_round(|round| round.header.mishandled as f64);
    let failed = per_round(|round| f64::from(round.header.failed && !round.header.interrupted));
    mishandled[1] > 2.0 * mishandled[0] || (failed[1] > 0.5 && failed[0] == 0.0 && !is_delayed)
}

//! The answer of a comparison, in one sentence.
//!
//! The median decides, because each further metric would be a further chance of a false finding. Another
//! metric overrules it only with a clear change. Whatever else speaks against the answer is added to it.

use super::metric::{Finding, MEDIAN};
use super::row::{Row, Typical};
use super::side::{Round, Side};
use serde::Serialize;

/// The metrics that can overrule the median, in the order in which they are named.
const OTHERS: [&str; 4] = ["rate", "p99", "p99.9", "p90"];
/// A tail that rose by this many percent is named even if noise can explain it.
const SUSPICIOUS_PERCENT: f64 = 100.0;
/// Ruling out only a hundredfold change is no answer. Two unequal rounds can give a far wider interval.
const USELESS_PERCENT: f64 = 9900.0;

#[derive(Clone, Debug, Serialize)]
pub struct Verdict {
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
    pub(super) fn of(rows: &[Row], sides: [&Side; 2], mismatches: &[&str]) -> Verdict {
        let figure = |metric: &str| {
            let row = rows.iter().find(|row| row.metric == metric)?;
            Some(Figure { row, typical: row.typical? })
        };
        let (median, others) = (figure(MEDIAN), Vec::from_iter(OTHERS.into_iter().filter_map(figure)));
        let mut faults: Vec<String> = sides.into_iter().rev().filter_map(faults).collect();
        let (finding, mut sentence) = match median {
            _ if has_new_faults(sides) => (Finding::Worse, format!("Worse: {}", faults.remove(0))),
            Some(median) => answer(median, &others),
            None => (Finding::Unknown, "No verdict: a run has too few samples for a median".to_owned()),
        };
        let mut clauses = Vec::new();
        if finding != Finding::Worse {
            let suspicious = others.iter().find(|other| other.is_suspicious());
            clauses.extend(suspicious.map(|other| format!("{}, which may be noise", other.change())));
        }
        // Tuning often spends CPU time to gain latency, so the cost is stated but does not decide.
        clauses.extend(figure("cpu").filter(|cpu| cpu.typical.is_clear).map(Figure::change));
        clauses.extend(faults);
        clauses.extend(mismatches.iter().map(|what| format!("the {what} differ")));
        if let Some(median) = median.filter(|_| sides.iter().any(|side| side.compared().len() == 1)) {
            let rise = median.typical.difference.threshold();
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

fn answer(median: Figure<'_>, others: &[Figure<'_>]) -> (Finding, String) {
    let evidence = |finding: Finding| {
        let mut candidates =
            [&median].into_iter().chain(others.iter().filter(|other| other.typical.is_clear));
        candidates.find(|figure| figure.typical.finding == finding).copied()
    };
    match (evidence(Finding::Worse), evidence(Finding::Better)) {
        (Some(worse), Some(better)) => (
            Finding::Worse,
            format!("Worse: {}, {}, although {}", worse.change(), worse.values(), better.change()),
        ),
        (Some(worse), None) => (Finding::Worse, format!("Worse: {}, {}", worse.change(), worse.values())),
        (None, Some(better)) => {
            (Finding::Better, format!("Better: {}, {}", better.change(), better.values()))
        }
        (None, None) => {
            let difference = median.typical.difference;
            let bound = difference.high.max(-difference.low).max(difference.threshold());
            if bound >= USELESS_PERCENT {
                let reason = "the runs are too few for how much they vary";
                let sentence = format!("No verdict: {reason}; median latency went {}", median.values());
                return (Finding::Unknown, sentence);
            }
            let bound = size(bound.ceil().max(1.0));
            (
                Finding::NotSeen,
                format!("No change larger than {bound}: median latency went {}", median.values()),
            )
        }
    }
}

impl Figure<'_> {
    fn is_suspicious(self) -> bool {
        let has_risen = !self.row.more_is_better && self.typical.difference.percent >= SUSPICIOUS_PERCENT;
        has_risen || self.typical.finding == Finding::Worse
    }

    fn change(self) -> String {
        let name = match self.row.metric {
            MEDIAN => "median latency".to_owned(),
            "rate" => "throughput".to_owned(),
            "cpu" => "the server's CPU per message".to_owned(),
            percentile => format!("{percentile} latency"),
        };
        match self.typical.difference.percent {
            percent if percent > 0.0 => format!("{name} rose by {}", size(percent)),
            percent if percent > -90.0 => format!("{name} fell by {}", size(-percent)),
            _ => format!("{name} fell by a factor of {:.0}", self.typical.before / self.typical.after),
        }
    }

    fn values(self) -> String {
        let [before, after] = [self.typical.before, self.typical.after].map(|value| match value {
            ..10.0 => format!("{value:.2}"),
            10.0..100.0 => format!("{value:.1}"),
            _ => crate::output::grouped(value),
        });
        format!("from {before} to {after} {}", self.row.unit)
    }
}

fn size(percent: f64) -> String {
    if percent < 99.5 {
        format!("{percent:.0} %")
    } else {
        format!("a factor of {:.1}", percent / 100.0 + 1.0)
    }
}

/// Whether the second side mishandles more than twice as many messages as the first, or fails as a rule
/// where the first never does. A few failed runs do not decide: one stall of the host can fail a run.
fn has_new_faults(sides: [&Side; 2]) -> bool {
    let per_round = |count: fn(&Round) -> f64| {
        sides
            .map(Side::compared)
            .map(|rounds| rounds.iter().copied().map(count).sum::<f64>() / rounds.len() as f64)
    };
    let mishandled = per_round(Round::mishandled);
    let failed = per_round(|round| f64::from(round.has_failed() && !round.interrupted));
    mishandled[1] > 2.0 * mishandled[0] || (failed[1] > 0.5 && failed[0] == 0.0)
}

fn faults(side: &Side) -> Option<String> {
    let rounds = side.compared();
    let mishandled = rounds.iter().filter(|round| round.mishandled() > 0.0).count();
    let failed = rounds.iter().filter(|round| round.has_failed()).count();
    let (count, fault) =
        if mishandled > 0 { (mishandled, "lost or mishandled messages") } else { (failed, "failed") };
    let runs =
        if rounds.len() == 1 { "the run".to_owned() } else { format!("{count} of {} runs of", rounds.len()) };
    (count > 0).then(|| format!("{runs} '{}' {fault}", side.label))
}

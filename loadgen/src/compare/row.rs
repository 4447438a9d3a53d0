//! One metric of two sides: its values, its change, and how well the change is known.
//!
//! A row has one interval and one [`Outcome`]. The sentence, the table and the gate only put them into words,
//! so they cannot disagree.
//!
//! With six or more alternating pairs, a steady drift is subtracted. In any other order, the interval allows
//! for a drift of 5 %. For a single run, it also assumes that the median varies by 10 % or more. A change is
//! the generator's if its send delay or pauses explain at least half of it, or have changed the mean tenfold.

use super::metric::{FINDING_PERCENT_MIN, Finding, MEAN, MEDIAN, Metric, RATE};
use super::side::{Round, Side, alternate};
use super::statistics::{Change, Difference, Level, logarithms, median, remove_drift};
use crate::output::item;
use serde::Serialize;
use statrs::statistics::Statistics;

/// At 95 %, one in twenty verdicts on an unchanged host would be a finding.
pub(super) const CONFIDENCE: f64 = 0.98;
/// Four more metrics can overrule the median. This level keeps their false findings together below 1 %.
const CLEAR_CONFIDENCE: f64 = 0.998;
const CLEAR_PERCENT_MIN: f64 = 5.0;
/// The drift of the host that is assumed between sides that did not alternate, as a standard deviation.
const DRIFT: f64 = 0.05;
/// An interval that reaches from half of the estimate to twice the estimate says nothing about its size.
pub(super) const WIDE_PERCENT: f64 = 100.0;
/// The generator has caused a change if its own part accounts for this share of it.
const GENERATOR_SHARE_MIN: f64 = 0.5;
/// A generator that has changed a latency by this factor was paused or overloaded for long.
const SPOILT_FACTOR: f64 = 10.0;

#[derive(Clone, Debug, Serialize)]
pub struct Row {
    pub metric: &'static str,
    pub unit: &'static str,
    /// Whether more is better.
    pub more_is_better: bool,
    /// The typical rounds; the difference is their ratio.
    pub before: Option<f64>,
    pub after: Option<f64>,
    /// From `before` to `after`. Unlike `difference`, it needs only one round per side.
    pub change_percent: Option<f64>,
    /// Whether `before` and `after` were interpolated between the rows of a percentile table.
    pub interpolated: [bool; 2],
    /// That of `typical`, if each side has two rounds or more.
    pub difference: Option<Difference>,
    /// That of `outcome`, under the same condition.
    pub finding: Finding,
    /// `None` where rounds cannot state the metric, and for a rate as offered.
    pub typical: Option<Typical>,
    pub outcome: Outcome,
}

/// The change between typical rounds. It resists outliers, and allows for noise that the rounds cannot show.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Typical {
    pub before: f64,
    pub after: f64,
    pub difference: Difference,
    pub finding: Finding,
    /// The change is certain and large enough to overrule the median.
    #[serde(skip)]
    pub(super) is_clear: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Better,
    Worse,
    NotSeen,
    /// The interval includes no change, and is too wide to say more: it reaches from half of the estimate to
    /// twice the estimate.
    Inconclusive,
    /// The generator has caused the change.
    Generator,
    /// Every run delivered the rate that was offered, so the rate is no measurement.
    AsOffered,
    NotMeasured,
}

impl Outcome {
    pub(super) fn finding(self) -> Finding {
        match self {
            Outcome::Better => Finding::Better,
            Outcome::Worse => Finding::Worse,
            Outcome::NotSeen | Outcome::Inconclusive | Outcome::AsOffered => Finding::NotSeen,
            Outcome::Generator | Outcome::NotMeasured => Finding::Unknown,
        }
    }
}

impl Typical {
    /// The larger value divided by the smaller.
    pub(super) fn factor(&self) -> f64 {
        (self.after / self.before).max(self.before / self.after)
    }
}

impl Row {
    pub(super) fn all(metrics: &[Metric], sides: [&Side; 2]) -> Vec<Row> {
        let rows =
            |is_spoilt| Vec::from_iter(metrics.iter().map(|&metric| Row::of(metric, sides, is_spoilt)));
        let plain = rows(false);
        // After a long pause the generator sends a burst, which also moves the median and the server's costs.
        if plain.iter().any(|row| row.metric == MEAN && row.is_spoilt()) { rows(true) } else { plain }
    }

    /// The unit in which its values are shown, and what they are divided by for it.
    pub(super) fn shown_unit(&self) -> (&'static str, f64) {
        let is_long =
            self.unit == "µs" && [self.before, self.after].iter().any(|micros| *micros >= Some(1e4));
        if is_long { ("ms", 1e3) } else { (self.unit, 1.0) }
    }

    pub(super) fn is_spoilt(&self) -> bool {
        self.outcome == Outcome::Generator && self.typical.is_some_and(|one| one.factor() >= SPOILT_FACTOR)
    }

    /// With `is_spoilt`, any change counts as the generator's.
    fn of(metric: Metric, sides: [&Side; 2], is_spoilt: bool) -> Row {
        let rounds = sides.map(Side::compared);
        let readings = rounds
            .each_ref()
            .map(|rounds| rounds.iter().map(|round| metric.read(round)).collect::<Option<Vec<_>>>());
        let interpolated =
            readings.each_ref().map(|side| side.iter().flatten().any(|one| one.is_interpolated));
        let [one, other] = readings.map(|side| Some(side?.iter().map(|one| one.value).collect::<Vec<f64>>()));
        let is_offered =
            metric.name == RATE && rounds.iter().flatten().all(|round| round.kept_offered_rate());
        let both = one.as_deref().zip(other.as_deref()).filter(|_| !is_offered);
        let typical = both.and_then(|values| typical(metric, sides, values.into()));
        let outcome = match typical {
            Some(typical) => outcome(metric, &typical, &rounds, is_spoilt),
            None if is_offered => Outcome::AsOffered,
            None => Outcome::NotMeasured,
        };
        let typical = typical.map(|typical| Typical { finding: outcome.finding(), ..typical });
        let [before, after] = match typical {
            Some(typical) => [Some(typical.before), Some(typical.after)],
            None => {
                [one, other].map(|values| Some(values.filter(|values| !values.is_empty())?.geometric_mean()))
            }
        };
        let change = before.zip(after).map(|(before, after)| (after / before - 1.0) * 100.0);
        let has_rounds = rounds.iter().all(|rounds| rounds.len() > 1);
        Row {
            metric: metric.name,
            unit: metric.unit(sides[0].first_run().is_some_and(|run| item(run) == "task")),
            more_is_better: metric.name == RATE,
            before,
            after,
            change_percent: change.filter(|percent| percent.is_finite()),
            interpolated,
            difference: typical.map(|typical| typical.difference).filter(|_| has_rounds),
            finding: if has_rounds { outcome.finding() } else { Finding::Unknown },
            typical,
            outcome,
        }
    }
}

fn typical(metric: Metric, sides: [&Side; 2], values: [&[f64]; 2]) -> Option<Typical> {
    let mut values = [logarithms(values[0])?, logarithms(values[1])?];
    let is_alternating = alternate(sides);
    if is_alternating {
        remove_drift(&mut values);
    }
    let [before, after] = [0, 1].map(|side| match values[side][..] {
        [only] => Level::assumed(only, noise_of_one_run(metric, sides[side])),
        _ => Level::trimmed(&values[side]),
    });
    let change = Change::between(before, after, if is_alternating { 0.0 } else { DRIFT });
    let (difference, more_is_better) = (change.at(CONFIDENCE), metric.name == RATE);
    let finding = Finding::of(difference, more_is_better, FINDING_PERCENT_MIN);
    let is_clear = finding != Finding::NotSeen
        && finding == Finding::of(change.at(CLEAR_CONFIDENCE), more_is_better, CLEAR_PERCENT_MIN);
    Some(Typical { before: before.value(), after: after.value(), difference, finding, is_clear })
}

fn outcome(metric: Metric, typical: &Typical, rounds: &[Vec<&Round>; 2], is_spoilt: bool) -> Outcome {
    let parts = rounds.each_ref().map(|rounds| {
        median(&rounds.iter().map(|round| metric.generator_part(round)).collect::<Option<Vec<_>>>()?)
    });
    let is_generator = parts[0].zip(parts[1]).is_some_and(|(before, after)| {
        (after - before) / (typical.after - typical.before) >= GENERATOR_SHARE_MIN
    });
    let has_moved = typical.finding != Finding::NotSeen || typical.factor() >= 2.0;
    match typical.finding {
        _ if has_moved && (is_generator || is_spoilt) => Outcome::Generator,
        Finding::Better => Outcome::Better,
        Finding::Worse => Outcome::Worse,
        _ if typical.difference.threshold() >= WIDE_PERCENT => Outcome::Inconclusive,
        _ => Outcome::NotSeen,
    }
}

/// The seconds of a run share one server process and one state of the host. They can show that runs vary
/// more than is assumed, but never that they vary less.
fn noise_of_one_run(metric: Metric, side: &Side) -> f64 {
    let mut values = Vec::new();
    for round in side.compared() {
        values.extend(round.intervals().filter_map(|interval| Some(metric.read(&interval)?.value)));
        values.extend(round.timeline.get(metric.name).into_iter().flatten().map(|point| point.1));
    }
    let Some(values) = logarithms(&values).filter(|values| values.len() > 1) else { return metric.noise };
    // One stalled second can set the tail of a whole run, but hardly moves its median.
    let level = if metric.name == MEDIAN { Level::trimmed(&values) } else { Level::of_all(&values) };
    metric.noise.max(level.error() * (values.len() as f64).sqrt())
}

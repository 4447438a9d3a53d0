//! One metric of two sides: its values, its change, and how well the change is known.

use super::metric::{FINDING_PERCENT_MIN, Finding, MEDIAN, Metric};
use super::side::{Order, Side};
use super::statistics::{Change, Difference, Level, difference, logarithms, mean, remove_drift};
use serde::Serialize;

/// At 95 %, one in twenty verdicts on an unchanged host would be a finding.
pub(super) const CONFIDENCE: f64 = 0.98;
/// Four more metrics can overrule the median. This level keeps their false findings together below 1 %.
const CLEAR_CONFIDENCE: f64 = 0.998;
const CLEAR_PERCENT_MIN: f64 = 5.0;
/// The drift of the host that is assumed between sides that did not alternate, as a standard deviation.
const DRIFT: f64 = 0.05;

/// Gates and programs rely on the members that count every round. Tables and verdicts use `typical`.
#[derive(Clone, Debug, Serialize)]
pub struct Row {
    pub metric: &'static str,
    pub unit: &'static str,
    /// Whether more is better.
    pub more_is_better: bool,
    /// Geometric means over rounds; the difference is their ratio.
    pub before: Option<f64>,
    pub after: Option<f64>,
    /// From `before` to `after`. Unlike `difference`, it needs only one round per side.
    pub change_percent: Option<f64>,
    /// Whether `before` and `after` were interpolated between the rows of a percentile table.
    pub interpolated: [bool; 2],
    /// `None` with fewer than two rounds a group, or where rounds cannot state the metric.
    pub difference: Option<Difference>,
    pub finding: Finding,
    /// `None` where rounds cannot state the metric.
    pub typical: Option<Typical>,
}

/// The change between typical rounds. It resists outliers, and allows for noise that the rounds cannot show.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Typical {
    pub before: f64,
    pub after: f64,
    pub difference: Difference,
    pub finding: Finding,
    /// The finding is certain and large enough to overrule that of the median.
    #[serde(skip)]
    pub(super) is_clear: bool,
}

impl Row {
    pub(super) fn of(metric: Metric, sides: [&Side; 2]) -> Row {
        let Metric { name, unit, more_is_better, read, .. } = metric;
        let readings = sides.map(|side| side.compared().into_iter().map(read).collect::<Option<Vec<_>>>());
        let interpolated =
            readings.each_ref().map(|side| side.iter().flatten().any(|one| one.is_interpolated));
        let [one, other] = readings.map(|side| Some(side?.iter().map(|one| one.value).collect::<Vec<f64>>()));
        let both = one.as_deref().zip(other.as_deref());
        let difference = both.and_then(|(one, other)| difference(one, other));
        let typical = both.and_then(|values| typical(metric, sides, values.into()));
        let [before, after] = [one, other].map(|values| mean(&values?));
        let change = before.zip(after).map(|(before, after)| (after / before - 1.0) * 100.0);
        Row {
            metric: name,
            unit,
            more_is_better,
            before,
            after,
            change_percent: change.filter(|percent| percent.is_finite()),
            interpolated,
            difference,
            finding: Finding::of(difference, more_is_better, FINDING_PERCENT_MIN),
            typical,
        }
    }
}

fn typical(metric: Metric, sides: [&Side; 2], values: [&[f64]; 2]) -> Option<Typical> {
    let mut values = [logarithms(values[0])?, logarithms(values[1])?];
    let order = Order::of(sides);
    if order == Order::Alternating {
        remove_drift(&mut values);
    }
    let [before, after] = [0, 1].map(|side| match values[side][..] {
        [only] => Level::assumed(only, noise_of_one_run(metric, sides[side])),
        _ => Level::trimmed(&values[side]),
    });
    let change = Change::between(before, after, if order == Order::Consecutive { DRIFT } else { 0.0 });
    let difference = change.at(CONFIDENCE);
    let finding = Finding::of(Some(difference), metric.more_is_better, FINDING_PERCENT_MIN);
    let is_clear = finding != Finding::NotSeen
        && finding
            == Finding::of(Some(change.at(CLEAR_CONFIDENCE)), metric.more_is_better, CLEAR_PERCENT_MIN);
    Some(Typical { before: before.value(), after: after.value(), difference, finding, is_clear })
}

/// The seconds of a run share one server process and one state of the host. They can show that runs vary
/// more than is assumed, but never that they vary less.
fn noise_of_one_run(metric: Metric, side: &Side) -> f64 {
    let intervals = side.compared().into_iter().flat_map(|round| round.intervals());
    let values: Vec<f64> = intervals.filter_map(|interval| Some((metric.read)(&interval)?.value)).collect();
    let Some(values) = logarithms(&values).filter(|values| values.len() > 1) else { return metric.noise };
    // One stalled second can set the tail of a whole run, but hardly moves its median.
    let level = if metric.name == MEDIAN { Level::trimmed(&values) } else { Level::of_all(&values) };
    metric.noise.max(level.error() * (values.len() as f64).sqrt())
}

//! Decides whether an instruction count is a regression.

/// Unrelated changes move counts by up to 1 %, through inlining and code layout.
pub const LIMIT_PERCENT: f64 = 3.0;

#[derive(Clone, Copy, Debug)]
pub enum Verdict {
    Better,
    Same,
    Worse,
    NoBaseline,
}

impl Verdict {
    pub fn of(count: f64, baseline: Option<f64>) -> Verdict {
        match baseline.map(|baseline| 100.0 * (count - baseline) / baseline) {
            None => Verdict::NoBaseline,
            Some(change) if change >= LIMIT_PERCENT => Verdict::Worse,
            Some(change) if change <= -LIMIT_PERCENT => Verdict::Better,
            Some(_) => Verdict::Same,
        }
    }

    pub fn fails(self) -> bool {
        matches!(self, Verdict::Worse | Verdict::NoBaseline)
    }
}

#[test]
fn gate_fails_at_three_percent_or_without_a_baseline_and_never_on_a_gain() {
    for (count, fails) in [(10.0, false), (100.0, false), (102.9, false), (103.0, true)] {
        assert_eq!(Verdict::of(count, Some(100.0)).fails(), fails, "{count}");
    }
    assert!(Verdict::of(100.0, None).fails());
}

//! Finds the majority's time from the clocks that heartbeats report.
//!
//! If a majority of the nodes has right clocks, the right time is at least the latest that a majority has
//! reached, and at most the earliest that a majority has not passed. Once an agreement is known, a node keeps
//! it by its monotonic clock, so no single node's clock can change it.

use crate::base::wall_clock::{Agreement, CLOCK_TOLERANCE, EPOCH_NOISE};
use serde::{Deserialize, Serialize};

/// A node's clock, as epochs of its monotonic clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ClockReport {
    /// The epoch of the node's system clock.
    pub system: i64,
    /// The epoch on which a majority has agreed.
    pub agreed: Option<i64>,
}

impl ClockReport {
    /// Converts to the epochs of a monotonic clock that is `nanos` behind.
    pub fn shifted(self, nanos: i64) -> ClockReport {
        let shift = |epoch: i64| epoch.saturating_add(nanos);
        ClockReport { system: shift(self.system), agreed: self.agreed.map(shift) }
    }
}

/// Returns the majority's time, or `None` if it is not known yet. `local_epoch` is the epoch of this node's
/// system clock, `others` are the current reports of other nodes, and `nodes` counts all nodes whose clocks
/// take part.
pub fn agree(
    previous: Option<Agreement>,
    local_epoch: i64,
    others: &[ClockReport],
    nodes: usize,
) -> Option<Agreement> {
    let mut epochs: Vec<i64> = others.iter().map(|report| report.system).chain([local_epoch]).collect();
    epochs.sort_unstable();
    let settled = previous.filter(|previous| !previous.is_disputed);
    let adopted = others.iter().filter_map(|report| report.agreed);
    let mut known = settled.into_iter().chain(adopted.map(Agreement::on));

    let majority = nodes / 2 + 1;
    let Some(lowest) = epochs.len().checked_sub(majority) else { return known.next().or(previous) };
    let earliest = epochs[lowest];
    let latest = epochs[majority - 1];
    let is_within = |epoch: i64, margin: u64| {
        (earliest.saturating_sub_unsigned(margin)..=latest.saturating_add_unsigned(margin)).contains(&epoch)
    };
    let previous_spread = previous.map_or(0, |previous| previous.spread);
    let previous = previous.map(|previous| previous.epoch);
    if latest.abs_diff(earliest) <= CLOCK_TOLERANCE {
        let epoch = previous.filter(|&epoch| is_within(epoch, EPOCH_NOISE)).unwrap_or(earliest);
        return Some(Agreement { checked_epoch: Some(local_epoch), ..Agreement::on(epoch) });
    }
    known.find(|known| is_within(known.epoch, CLOCK_TOLERANCE)).or_else(|| {
        let epoch = previous.filter(|epoch| epoch.abs_diff(earliest) <= EPOCH_NOISE).unwrap_or(earliest);
        let measured = latest.abs_diff(epoch);
        let spread =
            if measured.abs_diff(previous_spread) <= EPOCH_NOISE { previous_spread } else { measured };
        Some(Agreement { is_disputed: true, spread, ..Agreement::on(epoch) })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time::SECOND;

    const HOUR: i64 = 3600 * SECOND as i64;

    /// The agreed hour and whether it is disputed. The first clock is this node's.
    fn agreed_hour(previous: Option<i64>, hours: &[i64], nodes: usize) -> Option<(i64, bool)> {
        let previous = previous.map(|hour| Agreement::on(hour * HOUR));
        let others: Vec<_> =
            hours[1..].iter().map(|hour| ClockReport { system: hour * HOUR, agreed: None }).collect();
        agree(previous, hours[0] * HOUR, &others, nodes)
            .map(|agreed| (agreed.epoch / HOUR, agreed.is_disputed))
    }

    #[test]
    fn a_majority_decides() {
        assert_eq!(agreed_hour(None, &[9, 5, 5], 3), Some((5, false)));
        assert_eq!(agreed_hour(Some(9), &[1, 1, 5, 5, 5], 5), Some((5, false)));
        assert_eq!(agreed_hour(None, &[5, 5, 5, 9], 4), Some((5, false)));
    }

    #[test]
    fn without_a_majority_an_earlier_agreement_stays() {
        assert_eq!(agreed_hour(None, &[9], 3), None);
        assert_eq!(agreed_hour(Some(5), &[9], 3), Some((5, false)));
        assert_eq!(agreed_hour(Some(5), &[5, 1], 3), Some((5, false)));
    }

    #[test]
    fn a_dispute_takes_the_time_that_cannot_be_ahead() {
        assert_eq!(agreed_hour(None, &[9, 5], 3), Some((5, true)));
        assert_eq!(agreed_hour(None, &[1, 1, 5, 5], 5), Some((1, true)));
    }
}

//! Charges for long subscription ids. Match sets do not contain ids, so targets are inspected only after the
//! shard has seen a long one.

use super::Delivery;
use super::run::Run;
use super::subscription::Subscription;
use crate::budget::step_check;
use crate::budget::steps::MEMBERS_PER_STEP;
use crate::event::turn::Turn;
use crate::router::{MatchSet, Size, Target};

impl Delivery {
    /// Whether a fan-out, including its subscription ids, exceeds one increment.
    #[cold]
    pub fn is_large_fan_out(&self, match_set: &MatchSet, size: Size, turn: &mut Turn<'_>) -> bool {
        let is_large_fan_out = match_set.is_large_fan_out(size, &self.limits);
        if is_large_fan_out || !self.has_long_ids || !match_set.has_many_plain() {
            return is_large_fan_out;
        }
        turn.charge(match_set.plain.len() / MEMBERS_PER_STEP);
        step_check::record(match_set.plain.len() / MEMBERS_PER_STEP);
        self.steps_of_ids(&match_set.plain) > self.limits.piece_steps as usize
    }

    /// Shortens a run to the budget, keeping at least one message unless it is a batch. Also returns the cost
    /// of the ids per message.
    #[cold]
    pub fn within_long_ids<'r>(&self, targets: &[Target], run: Run<'r>, left: i64) -> (Run<'r>, usize) {
        let each = self.steps_of_ids(targets);
        let messages = (left.max(0) as usize).checked_div(each).unwrap_or(usize::MAX);
        (run.at_most(messages.max(1)), each)
    }

    /// The prefix of `targets` up to the one whose id exceeds `steps_max`.
    pub fn as_far_as_ids_allow<'t>(&self, targets: &'t [Target], steps_max: usize) -> &'t [Target] {
        if !self.has_long_ids {
            return targets;
        }
        let mut steps = 0;
        let last = targets.iter().position(|target| {
            steps += self.steps_of_id(target);
            steps > steps_max
        });
        last.map_or(targets, |last| &targets[..=last])
    }

    fn steps_of_ids(&self, targets: &[Target]) -> usize {
        targets.iter().map(|target| self.steps_of_id(target)).sum()
    }

    /// A subscription may have ended during an incremental fan-out.
    fn steps_of_id(&self, target: &Target) -> usize {
        self.subscriptions.now_at(target.subscription).map_or(0, Subscription::id_steps)
    }
}

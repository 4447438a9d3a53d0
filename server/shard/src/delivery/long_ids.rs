//! What long ids of subscriptions add to the price of a message. Routes do not know ids: those of a route's
//! targets are looked at once a shard has had a long one.

use super::Delivery;
use super::run::Run;
use super::subscription::Subscription;
use crate::budget::step_check;
use crate::budget::steps::MEMBERS_A_STEP;
use crate::event::turn::Turn;
use crate::router::{MatchSet, Size, Target};

impl Delivery {
    /// Whether a message of that size to those of a route is more than one piece, their ids included.
    #[cold]
    pub fn is_wide(&self, route: &MatchSet, size: Size, turn: &mut Turn<'_>) -> bool {
        let is_wide = route.is_wide(size, &self.limits);
        if is_wide || !self.has_long_ids || !route.has_many_plain() {
            return is_wide;
        }
        turn.charge(route.plain.len() / MEMBERS_A_STEP);
        step_check::did(route.plain.len() / MEMBERS_A_STEP);
        self.steps_of_ids(&route.plain) > self.limits.piece_steps as usize
    }

    /// As much of a run as the turn has steps for; one message at least, unless it is a batch. Returns it,
    /// and the steps that the ids take in each of its messages.
    #[cold]
    pub fn within_long_ids<'r>(&self, targets: &[Target], run: Run<'r>, left: i64) -> (Run<'r>, usize) {
        let each = self.steps_of_ids(targets);
        let messages = (left.max(0) as usize).checked_div(each).unwrap_or(usize::MAX);
        (run.at_most(messages.max(1)), each)
    }

    /// The first targets, up to the one whose id makes it more than so many steps.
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

    /// The subscription of a list that is delivered in pieces may have ended.
    fn steps_of_id(&self, target: &Target) -> usize {
        self.subscriptions.now_at(target.subscription).map_or(0, Subscription::id_steps)
    }
}

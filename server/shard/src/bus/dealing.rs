//! Deals a run to the members of queue groups.
//!
//! Each message draws its member as it would alone. A member, or another shard, then gets its *share* in one
//! piece. That is equivalent only if no member refuses a message and no connection is reached twice.

use super::fan_out::FanOut;
use super::sinks::Sinks;
use crate::base::ids::AccountId;
use crate::budget::steps::{MEMBERS_PER_STEP, steps_of};
use crate::delivery::run::Run;
use crate::event::turn::Turn;
use crate::message::Message;
use crate::queue_groups::options::key_header;
use crate::router::{GroupMatch, MatchSet, Target};
use smallvec::SmallVec;
use std::rc::Rc;

/// With more local recipients per message, checking them all costs more than a run saves.
const TARGETS_PER_MESSAGE_MAX: usize = 4;

impl Sinks {
    /// Whether the subject has queue groups that all draw their members at random.
    pub(super) fn may_deal(&self, account: AccountId, match_set: &MatchSet) -> bool {
        let acknowledges =
            |target: &Target| self.delivery.subscriptions.at(target.subscription).ack_group().is_some();
        let is_steered = |group: &GroupMatch| {
            let directory = &self.ack_groups.sharing.directory;
            group.local.first().is_some_and(acknowledges)
                || !directory.is_empty() && directory.get(&(account, Rc::clone(&group.name))).is_some()
                || self.member_filters.has(account, &group.name)
                || group.name.contains(';') && key_header(&group.name).is_some()
        };
        match_set.may_be_dealt() && !match_set.groups.iter().any(is_steered)
    }

    /// Whether a client's run can be dealt to a match set that [allows it](Sinks::may_deal).
    #[inline(never)]
    pub(super) fn can_deal(
        &mut self,
        match_set: &MatchSet,
        run: &Run<'_>,
        common: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let mut shards = match_set.remote;
        for &(shard, _) in match_set.groups.iter().flat_map(|group| &group.remote) {
            if shards.contains(shard) || self.mesh.is_half_full(shard) {
                return false;
            }
            shards.insert(shard);
        }
        common.publication.source().link.is_none()
            && self.members_take((&match_set.plain, &match_set.groups), run, common, turn)
    }

    /// Whether each local member would take the whole run, and all recipients have different connections.
    pub(super) fn members_take(
        &mut self,
        (plain, groups): (&[Target], &[GroupMatch]),
        run: &Run<'_>,
        common: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let targets = plain.len() + groups.iter().map(|group| group.local.len()).sum::<usize>();
        if targets > TARGETS_PER_MESSAGE_MAX * (run.spans().len() - 1) {
            return false;
        }
        turn.charge(targets / MEMBERS_PER_STEP);
        let mut slots: SmallVec<[u32; 32]> = plain.iter().map(|target| target.slot).collect();
        for group in groups {
            if !self.delivery.take_all(&group.local, run, common) {
                return false;
            }
            slots.extend(group.local.iter().map(|target| target.slot));
        }
        slots.sort_unstable();
        slots.windows(2).all(|pair| pair[0] != pair[1])
    }
}

impl FanOut<'_> {
    /// Gives each message to one member of each group. If another shard `has_chosen` this one, only local
    /// members count.
    #[inline(never)]
    pub(super) fn deal(
        &mut self,
        (groups, has_chosen): (&[GroupMatch], bool),
        run: &Run<'_>,
        common: &Message<'_>,
        turn: &mut Turn<'_>,
    ) {
        let mut shares = std::mem::take(&mut self.sinks.delivery.shares);
        for (place, group) in groups.iter().enumerate() {
            let local = group.local.len();
            let members = if has_chosen { local as u32 } else { group.members() };
            // Single messages draw for one group after the other.
            let mut random = turn.random.clone();
            random.skip(place);
            shares.sort(run.spans(), local + group.remote.len(), || {
                let member = random.below(members);
                random.skip(groups.len() - 1);
                share_of(group, local, member)
            });
            turn.charge(run.spans().len());
            for (number, spans) in shares.iter() {
                self.hand_out((group, number), run.share(spans), common, turn);
            }
        }
        turn.random.skip(groups.len() * run.spans().len());
        self.sinks.delivery.shares = shares;
    }

    fn hand_out(
        &mut self,
        (group, number): (&GroupMatch, usize),
        share: Run<'_>,
        common: &Message<'_>,
        turn: &mut Turn<'_>,
    ) {
        turn.charge(steps_of(share.bytes_to(common.subject)));
        if let Some(&member) = group.local.get(number) {
            return self.sinks.delivery.deliver_share(member, &share, common, turn);
        }
        let (shard, _) = group.remote[number - group.local.len()];
        self.run_to_shard((shard, Some(&group.name)), &share, common, turn);
    }
}

/// Shares are numbered by local member, and then by other shard.
#[inline]
fn share_of(group: &GroupMatch, local: usize, member: u32) -> u32 {
    let Some(mut rest) = member.checked_sub(local as u32) else { return member };
    let mut number = local as u32;
    for &(_, members) in &group.remote {
        if rest < members {
            break;
        }
        rest -= members;
        number += 1;
    }
    number
}

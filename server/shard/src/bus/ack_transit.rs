//! Keeps an ack group's message on a server that has no member for it, until another server takes it.
//!
//! Such a message was on its way when the last member left, or is bound for a leaf node of this server. It
//! enters a group without members, whose search for stranded messages then offers it.
//!
//! A replayed dead letter also takes this way, to other shards too. It is deleted once the replay has
//! returned, so only the replaying shard may refuse it.

use super::sinks::{Replay, Sinks};
use crate::budget::steps::GROUP_STEPS;
use crate::event::turn::Turn;
use crate::message::Message;
use crate::message::retained::Task;
use crate::message::source::Source;
use crate::router::PeerInterest;

impl Sinks {
    /// `members` is the interest of other servers in one queue group. Returns false if that is not an ack
    /// group, or if there is no space.
    #[cold]
    pub(super) fn keep_in_transit(
        &mut self,
        members: &[PeerInterest],
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        turn.charge(members.len());
        let is_able =
            |peer: &&PeerInterest| peer.link.shares_work() && Source::LOCAL.reaches(peer, message.subject);
        let name = members.iter().find(is_able).and_then(|peer| peer.group.as_deref());
        name.is_some_and(|name| {
            self.has_ack_members(name, message, turn) && self.keep_for(name, message, turn)
        })
    }

    /// Whether the message is a replayed dead letter that must enter this group on this shard.
    #[inline]
    pub(super) fn holds_replay(&self, name: &str, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        self.replay != Replay::No && self.has_ack_members(name, message, turn)
    }

    #[cold]
    fn has_ack_members(&self, name: &str, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        let sites = self.ack_groups.sharing.directory.get(&(message.publication.account, name.into()));
        sites.is_some_and(|sites| !sites.matching(message.subject, turn).is_empty())
    }

    /// Keeps a message for the members elsewhere. Returns false if there is no space.
    #[cold]
    pub(super) fn keep_for(&mut self, name: &str, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        turn.charge(GROUP_STEPS);
        let key = self.ack_groups.find_or_create(message.publication.account, name, &Default::default(), "");
        // The other half of the memory stays free for local members.
        let has_room =
            self.ack_groups.has_room_for(&Task::of(message, key, turn.now), self.limits.work_bytes_max / 2);
        let is_kept = has_room && self.ack_groups.accepts_acks && self.add_to_ack_group(key, message, turn);
        self.ack_groups.pass_on(key);
        if !is_kept && self.replay == Replay::Running {
            self.replay = Replay::Refused;
        }
        is_kept
    }
}

//! Keeps an ack group's message on a server that has no member for it, until another server takes it.
//!
//! Such a message was on its way when the last member left, or is bound for a leaf node of this server. It
//! enters a group without members, whose search for stranded messages then offers it.

use super::sinks::Sinks;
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
        let Some(name) = members.iter().find(is_able).and_then(|peer| peer.group.clone()) else {
            return false;
        };
        let id = (message.publication.account, name);
        let sites = self.ack_groups.sharing.directory.get(&id);
        if !self.ack_groups.accepts_acks
            || sites.is_none_or(|sites| sites.matching(message.subject, turn).is_empty())
        {
            return false;
        }
        turn.charge(GROUP_STEPS);
        let key = self.ack_groups.find_or_create(id.0, &id.1, &Default::default(), "");
        // The other half of the memory stays free for local members.
        let has_room =
            self.ack_groups.has_room_for(&Task::of(message, key, turn.now), self.limits.work_bytes_max / 2);
        let is_kept = has_room && self.add_to_ack_group(key, message, turn);
        self.ack_groups.pass_on(key);
        is_kept
    }
}

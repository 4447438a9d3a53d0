//! Keeps an ack group's message on a server that has no member for it, until another server takes it.
//!
//! Such a message was on its way when the last member left, or is bound for a leaf node of this server. It
//! enters a group without members, whose search for stranded messages then offers it.
//!
//! A replayed dead letter also takes this way, to other shards too. It is deleted once the replay has
//! returned, so only the replaying shard may refuse it. Each server on its way keeps it in turn, and makes it
//! a dead letter again if the next one has no way to a member.

use super::Bus;
use super::ack_dispatch::SERVED_AT_ONCE;
use super::fan_out::FanOut;
use super::imports::requester_after;
use super::sinks::{Replay, Sinks};
use super::tracing::recording::Rewritten;
use crate::accounts::imports::Hop;
use crate::budget::steps::{GROUP_STEPS, RETAIN_STEPS, steps_of};
use crate::cluster::link::{LinkId, RESERVED_GROUPS};
use crate::cluster::notes::OfferAnswer;
use crate::event::turn::Turn;
use crate::message::mesh_batch::TEXT_BYTES_MAX;
use crate::message::retained::{Onward, Task};
use crate::message::source::Source;
use crate::message::{Message, Publication};
use crate::router::{MatchSet, PeerInterest};
use ringbolt_protocol::headers::PUBLISHER;
use ringbolt_protocol::subject::Subject;
use smallvec::SmallVec;
use std::collections::BTreeSet;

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
            !self.ack_sites(name, message, turn).is_empty() && self.keep_for(name, message, turn)
        })
    }

    /// Whether the message is a replayed dead letter that must enter this group on this shard.
    #[inline]
    pub(super) fn holds_replay(
        &self,
        group: (&MatchSet, &str),
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        self.replay != Replay::No && self.has_ack_members(group, message, turn)
    }

    /// Whether a queue group has members that acknowledge, at any distance.
    #[cold]
    fn has_ack_members(
        &self,
        (match_set, name): (&MatchSet, &str),
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let peers = match_set.peers.of(Some(name));
        turn.charge(peers.len());
        !name.starts_with(RESERVED_GROUPS)
            && (peers.iter().any(|peer| peer.acknowledges) || !self.ack_sites(name, message, turn).is_empty())
    }

    /// The peers that have such members themselves, and `None` for this server.
    #[cold]
    pub(super) fn ack_sites(
        &self,
        name: &str,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> SmallVec<[Option<LinkId>; 8]> {
        let sites = self.ack_groups.sharing.directory.get(&(message.publication.account, name.into()));
        let Some(sites) = sites else { return SmallVec::new() };
        let matching = sites.matching(message.subject, turn);
        let mut links: SmallVec<[_; 8]> =
            SmallVec::from_iter(matching.iter().map(|&index| sites.all()[index].id.link));
        links.dedup();
        links
    }

    /// Keeps a message for the members elsewhere. Returns false if there is no space.
    #[cold]
    pub(super) fn keep_for(&mut self, name: &str, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        let copy = self.with_origin(message.publication, turn);
        let publication = &copy.as_ref().map_or(*message.publication, |copy| copy.of(message.publication));
        let message = &Message { publication, ..*message };
        let task = self.task_for(name, message, turn);
        let is_kept = self.has_room_in_transit(&task)
            && self.ack_groups.accepts_acks
            && self.add_to_ack_group(task.group, message, turn);
        self.ack_groups.pass_on(task.group);
        if !is_kept && self.replay == Replay::Running {
            self.replay = Replay::Refused;
        }
        is_kept
    }

    /// Only a header keeps a request private while it waits, and it has none if its members were unknown.
    pub(super) fn with_origin(
        &self,
        publication: &Publication<'_>,
        turn: &mut Turn<'_>,
    ) -> Option<Rewritten> {
        let origin =
            publication.header_options.requester.is_private().then(|| self.origin_of(publication))?;
        Some(Rewritten::new(publication, &[(PUBLISHER, origin.as_bytes())], turn))
    }

    /// Creates the group if necessary, so `pass_on` must follow unless it has members.
    fn task_for(&mut self, name: &str, message: &Message<'_>, turn: &mut Turn<'_>) -> Task {
        turn.charge(GROUP_STEPS);
        let key = self.ack_groups.find_or_create(message.publication.account, name, &Default::default(), "");
        Task::of(message, key, turn.now)
    }

    /// The other half of the memory stays free for local members.
    fn has_room_in_transit(&self, task: &Task) -> bool {
        self.ack_groups.has_room_for(task, self.limits.work_bytes_max / 2)
    }

    /// Takes all copies of a replayed job or none, because its sender repeats the offer after a refusal.
    fn keep_all(&mut self, tasks: Vec<Task>, turn: &mut Turn<'_>) -> bool {
        let groups = &self.ack_groups.groups;
        let passes = |task: &&Task| !groups[task.group].is_wanted_for(task.envelope(), &self.delivery, turn);
        let passing = Vec::from_iter(tasks.iter().filter(passes));
        let (bytes_max, bytes) = (self.limits.work_bytes_max, tasks.iter().map(Task::weight).sum::<usize>());
        let fits_beside_others =
            |task: &Task| self.ack_groups.has_room_for(task, bytes_max.saturating_sub(bytes - task.weight()));
        let has_room = passing.iter().all(|task| self.has_room_in_transit(task))
            && tasks.iter().all(|task| self.has_room_for(task) && fits_beside_others(task));
        let passing = BTreeSet::from_iter(passing.iter().map(|task| task.group));
        if has_room {
            turn.charge(tasks.len() * RETAIN_STEPS);
            let groups = Vec::from_iter(tasks.iter().map(|task| task.group));
            // The copies for one group may exceed its `pending` together, or they might never fit.
            for task in tasks {
                self.ack_groups.insert(task, bytes_max);
            }
            groups.into_iter().for_each(|group| self.serve(group, &mut { SERVED_AT_ONCE }, turn));
        }
        passing.into_iter().for_each(|group| self.ack_groups.pass_on(group));
        has_room
    }
}

impl FanOut<'_> {
    /// Gives a replayed job to a group that other servers have too. Returns whether this account has kept it.
    #[cold]
    pub(super) fn start_replay(
        &mut self,
        (match_set, name): (&MatchSet, &str),
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let (source, bytes) = (message.publication.source(), message.publication.payload.bytes().len());
        if !source.serves(name) {
            return false;
        }
        if let Some(group) = match_set.group(name) {
            return self.member((match_set, group), message, turn);
        }
        let importing = source.importing(name).filter(|_| !source.is_imported);
        let peers = match_set.peers.of(Some(name)).iter();
        let bytes_max = peers
            .filter(|peer| source.reaches(peer, message.subject))
            .map(|peer| peer.link.payload_bytes_max);
        match bytes_max.max().filter(|_| importing.is_none_or(|group| group.members == 0)) {
            Some(most) if bytes > most => self.sinks.replay = Replay::Refused,
            Some(_) => {
                importing.inspect(|group| group.went_elsewhere.set(true));
                return self.sinks.keep_for(name, message, turn);
            }
            None => {}
        }
        false
    }
}

impl Bus {
    /// Keeps a replayed job that a peer offers, in the accounts in which a publish would reach its group.
    /// Only plain members may be left, because the mark of a weight can outlast the others.
    pub(super) fn take_replay(
        &mut self,
        name: &str,
        offer: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> OfferAnswer {
        if !self.sinks.ack_groups.accepts_acks {
            return OfferAnswer::Full;
        }
        let mut tasks = Vec::new();
        for (hop, onward) in self.ways_of_replay(name, offer, turn) {
            let subject =
                self.accounts.namespace(hop.account).subjects.resolve(Subject::trusted(&hop.subject));
            let there = &Publication { account: hop.account, subject, ..*offer.publication };
            let keep = |bus: &mut Bus, there: &Publication<'_>, turn: &mut Turn<'_>| {
                let copy = bus.sinks.with_origin(there, turn);
                let publication = &copy.as_ref().map_or(*there, |copy| copy.of(there));
                turn.charge(steps_of(publication.payload.bytes().len()));
                bus.sinks.task_for(name, &Message { subject: &hop.subject, publication }, turn)
            };
            let mut task = match hop.is_stream {
                true => {
                    self.with_imported(&hop, (there, requester_after(&hop, offer.publication)), turn, keep)
                }
                false => keep(self, there, turn),
            };
            task.onward = onward;
            tasks.push(task);
        }
        if tasks.is_empty() {
            OfferAnswer::Unwanted
        } else if self.sinks.keep_all(tasks, turn) {
            OfferAnswer::Taken
        } else {
            OfferAnswer::Full
        }
    }

    fn ways_of_replay(&mut self, name: &str, offer: &Message<'_>, turn: &mut Turn<'_>) -> Vec<(Hop, Onward)> {
        if name.starts_with(RESERVED_GROUPS) {
            return Vec::new();
        }
        let first = Hop::first(offer.publication.account, offer.subject, offer.publication.reply);
        let mut imports = self.next_hops(&first, turn);
        imports.retain(|hop| hop.is_stream && hop.subject.len() <= TEXT_BYTES_MAX);
        let mut ways = Vec::new();
        for hop in std::iter::once(first).chain(imports) {
            let Some(namespace) = self.accounts.known_namespace(hop.account) else { continue };
            let Some(subject) = namespace.subjects.resolve_relaxed(hop.subject.as_bytes()) else { continue };
            let (_, _, match_set) = namespace.match_set(subject);
            turn.charge(match_set.walk_steps());
            let source = Source { is_imported: hop.is_stream, ..*offer.publication.source() };
            let leads_on = |peer: &PeerInterest| {
                (peer.acknowledges || peer.link.shares_work())
                    && source.reaches(peer, &hop.subject)
                    && offer.publication.payload.bytes().len() <= peer.link.payload_bytes_max
            };
            let onward = match match_set.group(name) {
                Some(_) => Onward::No,
                None if match_set.peers.of(Some(name)).iter().any(leads_on) => {
                    Onward::of_replay(hop.is_stream)
                }
                None => continue,
            };
            ways.push((hop, onward));
        }
        // Members on this server come before the peers of the exporting account, and those before the others.
        if ways.iter().any(|(_, onward)| *onward == Onward::No) {
            ways.retain(|(_, onward)| *onward != Onward::ToAll);
        } else if ways.first().is_some_and(|(_, onward)| *onward == Onward::ToAll) {
            ways.truncate(1);
        }
        ways
    }
}

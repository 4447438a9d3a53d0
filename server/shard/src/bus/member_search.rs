//! Finds another member of a queue group for a message that the chosen ones may not receive.
//!
//! Only a member's own shard knows all that it refuses. The message therefore visits the group's other
//! shards, and then its other servers, until a member takes it. On a link it has the queue list
//! `$RB.search GROUP SERVER...`, with the servers that it has visited, and reaches no other subscriber.

use super::Bus;
use super::fan_out::{Deliverable, FanOut};
use super::links::choice::balancing_key;
use super::links::inbound::Audience;
use super::links::outbound::{Relay, Search};
use crate::base::ids::{ShardId, ShardSet};
use crate::base::random::stable_hash;
use crate::budget::steps::{MEMBER_STEPS, steps_of};
use crate::cluster::link::{Link, RESERVED_GROUPS};
use crate::event::turn::Turn;
use crate::message::source::Source;
use crate::message::{Message, Publication};
use crate::metrics::Counter;
use crate::router::{GroupMatch, MatchSet, PeerInterest, Target};
use ringbolt_protocol::nats::link::split_delivery_reply;
use ringbolt_streams::GROUPS;
use std::collections::BTreeSet;

const SEARCH: &str = "$RB.search ";
/// Limit on the links that one message crosses.
const VISITS_MAX: usize = 128;

fn tag_of(server_id: &str) -> String {
    format!("{:x}", stable_hash(0, server_id.as_bytes()))
}

impl FanOut<'_> {
    /// Starts a search if a local member may not receive the message, or on other servers if `group` is
    /// empty. Returns whether the message is on its way.
    #[cold]
    pub fn start_search(
        &mut self,
        (match_set, group): (&MatchSet, &GroupMatch),
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> Option<bool> {
        let has_others = !group.remote.is_empty() || !match_set.peers.of(Some(&group.name)).is_empty();
        let is_denied = |&target: &Target| {
            let delivery = &mut self.sinks.delivery;
            !delivery.target_may_have(target, message) || self.foreign && delivery.is_native(target)
        };
        // A durable group chooses its members itself.
        let may_move = !message.publication.header_options.is_trace && !message.subject.starts_with(GROUPS);
        if !has_others || !may_move || group.members() > 0 && !group.local.iter().any(is_denied) {
            return None;
        }
        let tried = if group.members() == 0 { ShardSet::ALL } else { ShardSet::default() };
        let mut search = Search { group: &group.name, tried, ..Search::default() };
        search.tried.insert(self.sinks.own);
        Some(self.search(search, match_set, (message, message), turn))
    }

    /// Forwards a private request as a search, which keeps its origin, if it may go on from that shard to ack
    /// groups that this server does not know as such.
    #[inline(never)]
    pub(super) fn forward_private_request(
        &mut self,
        shard: ShardId,
        (match_set, group): (&MatchSet, &GroupMatch),
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> Option<bool> {
        let stays_in_cluster = match_set.peers.of(Some(&group.name)).iter().all(|peer| peer.link.is_route());
        if stays_in_cluster || message.publication.header_options.is_trace {
            return None;
        }
        let search = Search { group: &group.name, next: Some(shard), ..Search::default() };
        Some(self.search(search, match_set, (message, message), turn))
    }

    /// Members on this shard get `local`, and other shards and servers get `message`.
    pub(super) fn search(
        &mut self,
        mut search: Search<'_>,
        match_set: &MatchSet,
        (local, message): (&impl Deliverable, &Message<'_>),
        turn: &mut Turn<'_>,
    ) -> bool {
        let bytes = message.publication.size(message.subject).copied_bytes(&self.sinks.limits);
        turn.charge(MEMBER_STEPS + match_set.search_steps() + steps_of(bytes));
        let key = balancing_key(search.group, message, turn);
        let own_tag = tag_of(&self.sinks.server_id);
        let mut visited: Vec<&str> = search.visited.split_ascii_whitespace().take(VISITS_MAX).collect();
        if let Some(group) = match_set.group(search.group).filter(|_| !visited.contains(&&*own_tag)) {
            // Messages with one key try the shards in one order.
            let seed = key.map_or_else(|| turn.random.number(), |key| stable_hash(0, key));
            while let Some(shard) =
                search.next.take().or_else(|| self.untried_shard(group, search.tried, seed))
            {
                if shard != self.sinks.own {
                    let origin = self.sinks.origin_of(message.publication);
                    let relay = Relay::Search(Search { next: Some(shard), ..search }, &origin);
                    return self.relay((shard, Some(search.group)), &relay, message, turn);
                }
                let choice = turn.random.below(group.local.len().max(1) as u32);
                if let Some(taken) = self.local_member(group, choice, local, turn) {
                    return taken;
                }
                search.tried.insert(shard);
            }
        }
        visited.push(&own_tag);
        let is_able = |peer: &&PeerInterest| {
            peer.link.is_ringbolt
                && !search.group.starts_with(RESERVED_GROUPS)
                && Source::LOCAL.reaches(peer, message.subject)
        };
        let able: Vec<&PeerInterest> =
            match_set.peers.of(Some(search.group)).iter().filter(is_able).collect();
        let Some(link) = self.next_server(&able, &visited, key, turn) else {
            turn.count_drops(Counter::DropsNoQueueMember, 1, message);
            return false;
        };
        let queues = format!("{SEARCH}{} {}", search.group, visited.join(" "));
        self.send_on(link, queues.as_bytes(), message, turn)
    }

    fn untried_shard(&self, group: &GroupMatch, tried: ShardSet, seed: u64) -> Option<ShardId> {
        let own = (!group.local.is_empty()).then_some(self.sinks.own);
        let shards = group.remote.iter().map(|&(shard, _)| shard).chain(own);
        shards
            .filter(|&shard| !tried.contains(shard))
            .max_by_key(|shard| stable_hash(seed, &shard.to_le_bytes()))
    }

    /// Prefers a server that the message has not visited. Otherwise the message goes back, since a hub may
    /// have further leaf nodes. It may do so once for each server that it has visited.
    fn next_server<'p>(
        &self,
        able: &[&'p PeerInterest],
        visited: &[&str],
        key: Option<&[u8]>,
        turn: &mut Turn<'_>,
    ) -> Option<&'p Link> {
        turn.charge(able.len() * (4 + visited.len() / 4) + visited.len());
        if visited.len() > VISITS_MAX {
            return None;
        }
        let last_visit = |peer: &PeerInterest| {
            let tag = tag_of(&peer.link.server_id);
            visited.iter().rposition(|other| *other == tag)
        };
        let unvisited: Vec<&PeerInterest> =
            able.iter().copied().filter(|peer| last_visit(peer).is_none()).collect();
        if !unvisited.is_empty() {
            return self.draw(0, &unvisited, key, turn);
        }
        let may_return = visited.len() < 2 * BTreeSet::from_iter(visited).len();
        able.iter().filter(|_| may_return).min_by_key(|peer| last_visit(peer)).map(|peer| &*peer.link)
    }
}

impl Bus {
    /// Handles a frame from a link if it is a search.
    #[cold]
    pub fn receive_search(&mut self, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        let queues = str::from_utf8(message.publication.source().queues).unwrap_or_default();
        let Some((group, visited)) = queues.strip_prefix(SEARCH).and_then(|rest| rest.split_once(' ')) else {
            return false;
        };
        // A tag and its space take 17 bytes at most.
        if visited.len() <= 17 * VISITS_MAX {
            self.continue_search(Search { group, visited, ..Search::default() }, message, turn);
        }
        true
    }

    pub(super) fn continue_search(&mut self, search: Search<'_>, message: &Message<'_>, turn: &mut Turn<'_>) {
        if message.publication.reply.and_then(split_delivery_reply).is_some() {
            return self.deliver_to(Audience::Member(search), message, turn);
        }
        let Some(namespace) = self.accounts.known_namespace(message.publication.account) else { return };
        let Some(subject) = namespace.subjects.resolve_relaxed(message.subject.as_bytes()) else { return };
        let (_, subject_hash, match_set) = namespace.match_set(subject);
        turn.charge(match_set.walk_steps());
        let publication = &Publication { subject, ..*message.publication };
        let foreign = match_set.foreign || self.sinks.delivery.is_foreign(publication.reply);
        let mut fan_out = FanOut { sinks: &mut self.sinks, subject_hash, hops: 0, foreign };
        let message = &Message { publication, ..*message };
        fan_out.search(search, match_set, (message, message), turn);
    }
}

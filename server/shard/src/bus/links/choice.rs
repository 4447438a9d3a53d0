//! Chooses the servers that receive a message. The publisher's shard decides for all links, because a peer
//! must get one frame that names all of its queue groups.

use crate::base::random::stable_hash;
use crate::base::reserved;
use crate::budget::steps::{MEMBER_STEPS, steps_of, steps_of_text};
use crate::bus::fan_out::{Deliverable, FanOut};
use crate::cluster::Role;
use crate::cluster::link::{
    LINE_BYTES_MAX, Link, OFFERED_GROUPS, REPLY_GROUP, RESERVED_GROUPS, SLOW_GROUP, STREAMS_GROUP,
    is_streams_group,
};
use crate::event::turn::Turn;
use crate::message::{Message, parsed_prefix, steps_of_header_parsing};
use crate::metrics::Counter;
use crate::queue_groups::options::key_header;
use crate::router::{GroupMatch, MatchSet, PeerInterest};
use ringbolt_protocol::headers;
use smallvec::SmallVec;

/// Limit on the queue names of one frame, which leaves room for its subjects.
const QUEUES_BYTES_MAX: usize = LINE_BYTES_MAX / 4 * 3;

/// The links that get a message, each with one queue group or with an empty name for plain interest.
pub(super) type Chosen<'m> = SmallVec<[(&'m Link, &'m str); 8]>;

impl FanOut<'_> {
    /// Sends to streams, queue groups and other servers, if the message came over a link or may go over one.
    #[inline(never)]
    pub fn across_servers(
        &mut self,
        match_set: &MatchSet,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let is_stored = !match_set.streams().is_empty()
            && if message.publication.source().is_stored(message.subject) {
                self.streams(match_set, message, turn)
            } else {
                self.inboxes(match_set, message, turn)
            };
        is_stored | self.groups_and_peers(match_set, message, message, turn)
    }

    /// Serves each queue group here or on one peer, and all peers with plain interest. Members on this server
    /// get `local`, and peers get `message`.
    #[inline]
    pub fn groups_and_peers(
        &mut self,
        match_set: &MatchSet,
        local: &impl Deliverable,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let (source, peers, mut taken) = (message.publication.source(), &match_set.peers, false);
        for group in &match_set.groups {
            turn.charge(steps_of_text(source.queues.len()));
            if peers.of(Some(&group.name)).is_empty() && source.serves(&group.name) {
                taken |= self.member((match_set, group), local, turn);
            }
        }
        match peers.all() {
            [] => return taken,
            // A server that answers task requests passes none on.
            _ if match_set.is_for_tasks => {
                return match_set.streams().is_empty() && self.send_to_home(match_set, local, message, turn);
            }
            [only @ PeerInterest { group: None, link, .. }] => {
                turn.charge(link.outgoing.steps());
                return taken
                    | (source.reaches(only, message.subject)
                        && local.send(self, (link, b""), message, turn));
            }
            all => turn.charge(all.iter().map(|peer| 1 + peer.link.outgoing.steps()).sum()),
        }
        let mut chosen = Chosen::new();
        let mut is_gateway_reply = false;
        for alike in peers.all().chunk_by(|one, other| one.group == other.group) {
            let reached = alike.iter().filter(|peer| source.reaches(peer, message.subject));
            let Some(name) = alike[0].group.as_deref() else {
                chosen.extend(reached.map(|peer| (&*peer.link, "")));
                continue;
            };
            turn.charge(MEMBER_STEPS + steps_of_text(source.queues.len()));
            if message.publication.publisher.is_internal() {
                // A client must not make the server send a request for it, by a reply subject or by
                // republishing.
                if message.publication.publisher.is_server()
                    && name.starts_with(RESERVED_GROUPS)
                    && reserved::is_stream_request(message.subject)
                {
                    continue;
                }
                if self.sinks.holds_replay((match_set, name), message, turn) {
                    taken |= self.start_replay((match_set, name), message, turn);
                    self.name_offered_group((match_set, name), &mut chosen, message, turn);
                    continue;
                }
            }
            if name.starts_with(REPLY_GROUP) {
                is_gateway_reply = true;
                continue;
            }
            if !source.serves(name) || name == SLOW_GROUP {
                continue;
            }
            // Local streams come before the cluster's, but a hub stores messages independently.
            let is_stored = name == STREAMS_GROUP
                && (!match_set.streams().is_empty() || message.publication.header_options.is_stored);
            let able: SmallVec<[_; 8]> =
                reached.filter(|peer| !is_stored || peer.link.role == Role::Spoke).collect();
            let (group, key) = (match_set.group(name), balancing_key(name, message, turn));
            let importing = source.importing(name).filter(|_| !source.is_imported);
            let members = group.map_or(0, GroupMatch::members) + importing.map_or(0, |group| group.members);
            let mut link = self.draw(members, &able, key, turn);
            if !self.sinks.ack_groups.sharing.directory.is_empty()
                && importing.is_none()
                && local.published().is_some()
                && key.is_none()
            {
                link = self.steer_to_server((group, &able), link, message, turn);
            }
            if let (None, Some(group)) = (link, group) {
                if self.member((match_set, group), local, turn) {
                    taken = true;
                } else {
                    link = self.draw(0, &able, key, turn);
                }
            }
            if link.is_none() && members == 0 && source.is_meant_for(name) && local.may_be_kept() {
                taken |= self.sinks.keep_in_transit(alike, message, turn);
            }
            importing.inspect(|group| group.went_elsewhere.set(link.is_some()));
            chosen.extend(link.zip(Some(name)));
        }
        if message.publication.header_options.is_stored {
            drop_stored_copies(match_set, &mut chosen);
        }
        if is_gateway_reply {
            taken |= self.send_gateway_replies(match_set, &mut chosen, local, message, turn);
        }
        taken | self.send_to_chosen(&mut chosen, local, message, turn)
    }

    /// Marks the plain copy of a replayed job for a leaf link on which a publish would name this group.
    #[cold]
    fn name_offered_group<'m>(
        &self,
        (match_set, name): (&'m MatchSet, &str),
        chosen: &mut Chosen<'m>,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) {
        let (source, peers) = (message.publication.source(), match_set.peers.of(Some(name)));
        let able = Vec::from_iter(peers.iter().filter(|peer| source.reaches(peer, message.subject)));
        let link = self.draw(match_set.group(name).map_or(0, GroupMatch::members), &able, None, turn);
        let is_needed =
            |link: &&Link| link.is_leaf() && link.takes_ack_weights && chosen.contains(&(*link, ""));
        let link = link.filter(is_needed);
        chosen.extend(link.zip(Some(OFFERED_GROUPS)));
    }

    /// Sends a durable group's delivery to one member on any node. Nobody else receives it.
    pub fn durable_member(
        &mut self,
        (match_set, name): (&MatchSet, &str),
        local: &impl Deliverable,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) {
        let (source, group, peers) =
            (message.publication.source(), match_set.group(name), match_set.peers.of(Some(name)));
        turn.charge(MEMBER_STEPS + peers.len());
        let is_able =
            |peer: &&PeerInterest| !peer.link.is_congested.get() && source.reaches(peer, message.subject);
        let able: SmallVec<[_; 8]> = peers.iter().filter(is_able).collect();
        let link = self.draw(group.map_or(0, GroupMatch::members), &able, None, turn);
        if link.is_none() && group.is_some_and(|group| self.member((match_set, group), local, turn)) {
            return;
        }
        match link.or_else(|| self.draw(0, &able, None, turn)) {
            Some(link) => _ = self.send_on(link, name.as_bytes(), message, turn),
            None => turn.counters.add(Counter::DropsNoQueueMember, group.is_none().into()),
        }
    }

    pub(super) fn send_to_chosen(
        &mut self,
        chosen: &mut [(&Link, &str)],
        local: &impl Deliverable,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        chosen.sort_unstable_by_key(|(link, _)| link.id);
        let mut taken = false;
        for of_link in chosen.chunk_by(|one, other| one.0 == other.0) {
            let mut queues: SmallVec<[u8; 128]> = SmallVec::new();
            for (_, name) in of_link.iter().filter(|(_, name)| !name.is_empty()) {
                if queues.len() + name.len() > QUEUES_BYTES_MAX {
                    turn.counters.add(Counter::DropsLink, 1);
                    continue;
                }
                queues.extend_from_slice(name.as_bytes());
                queues.push(b' ');
            }
            queues.pop();
            turn.charge(steps_of(message.publication.size(message.subject).copied_bytes(&self.sinks.limits)));
            taken |= local.send(self, (of_link[0].0, &queues), message, turn);
        }
        taken
    }

    /// Chooses a peer by weight, or `None` for this server with its `members`. Members in the cluster come
    /// first, then those behind this server's leaf links, then those behind the leaf links of others, and
    /// last those of the nearest other cluster.
    pub(in crate::bus) fn draw<'p>(
        &self,
        members: u32,
        able: &[&'p PeerInterest],
        key: Option<&[u8]>,
        turn: &mut Turn<'_>,
    ) -> Option<&'p Link> {
        let distance = |peer: &PeerInterest| match peer.link.role {
            Role::Route => (2 * u64::from(peer.origin.is_some()), None),
            Role::Hub | Role::Spoke => (1, None),
            Role::Outbound | Role::Inbound => {
                (3 + peer.link.gateway.round_trip_nanos.get(), Some(peer.link.id))
            }
        };
        let nearest = if members > 0 { (0, None) } else { able.iter().map(|peer| distance(peer)).min()? };
        let peers =
            able.iter().filter(|peer| distance(peer) == nearest).map(|peer| (Some(&*peer.link), peer.weight));
        let mut servers = peers.chain((members > 0).then_some((None, members)));
        if let Some(key) = key {
            let key = stable_hash(0, key);
            let scored = servers.map(|(link, weight)| {
                let name = link.map_or(&self.sinks.links.server_name, |link| &link.server_name);
                let chance = ((stable_hash(key, name.as_bytes()) >> 11) as f64 + 0.5) / (1u64 << 53) as f64;
                (link, -f64::from(weight) / chance.ln())
            });
            return scored.max_by(|one, other| one.1.total_cmp(&other.1))?.0;
        }
        let total: u64 = servers.clone().map(|(_, weight)| u64::from(weight)).sum();
        let mut number = ((u128::from(turn.random.number()) * u128::from(total)) >> 64) as i64;
        let found = servers.find(|&(_, weight)| {
            number -= i64::from(weight);
            number < 0
        });
        found?.0
    }
}

/// nats-server has passed the copy for its stream to its subscribers too.
fn drop_stored_copies(match_set: &MatchSet, chosen: &mut Chosen<'_>) {
    let storing = match_set.peers.of(Some(STREAMS_GROUP));
    let has_copy = |link: &Link| {
        link.is_gateway() && !link.is_ringbolt && storing.iter().any(|peer| *peer.link == *link)
    };
    chosen.retain(|(link, name)| !(name.is_empty() && match_set.streams().is_empty() && has_copy(link)));
}

/// The value by which all servers choose the same one. For streams it is constant, so that a client's
/// requests and acknowledgements stay together.
pub(in crate::bus) fn balancing_key<'a>(
    group: &str,
    message: &Message<'a>,
    turn: &mut Turn<'_>,
) -> Option<&'a [u8]> {
    let publication = message.publication;
    if is_streams_group(group) || publication.header_bytes == 0 {
        return is_streams_group(group).then_some(b"");
    }
    turn.charge(steps_of_header_parsing(publication.header_bytes));
    let key =
        key_header(group).and_then(|header| headers::find(parsed_prefix(publication.parts().0), header));
    key.or(publication.header_options.message_id)
}

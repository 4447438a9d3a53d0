//! Returns replies to requesters beyond a gateway.
//!
//! Such a request can overtake the interest in its reply, so its reply subject has a prefix that names the
//! requester's server. The link removes the prefix and stands in for the missing interest. Any shard, server
//! or stream can then answer as usual, and the reply regains the prefix when it enters that link. Within a
//! supercluster it takes this server's own gateway to the requester's cluster instead.

use super::choice::Chosen;
use super::peer_memory::ENTRY_BYTES;
use crate::base::ids::{AccountId, ConnectionId, Nanos};
use crate::base::reserved::LOOP_PREFIX;
use crate::budget::memory_accounting::may_have;
use crate::budget::steps::{MEMBER_STEPS, steps_of, steps_of_text};
use crate::bus::Bus;
use crate::bus::fan_out::{Deliverable, FanOut};
use crate::cluster::gateway::{REPLY_NANOS, ReplyPrefix};
use crate::cluster::link::{Link, REPLY_GROUP};
use crate::event::turn::Turn;
use crate::message::Message;
use crate::router::{MatchSet, PeerInterest, Router};
use ringbolt_protocol::subject::{Pattern, is_literal};
use std::rc::Rc;

/// Limit on the expected replies of a link. The oldest ends first, since it needs its prefix least.
const REPLIES_MAX: usize = 4096;

impl Bus {
    /// Routes a reply subject to a link for a while, if the peer could also have subscribed to it.
    pub fn expect_gateway_reply(
        &mut self,
        link: &Link,
        (account, origin): (AccountId, &[u8]),
        (prefix, reply): (ReplyPrefix, &[u8]),
        turn: &mut Turn<'_>,
    ) {
        turn.charge(MEMBER_STEPS + 2 * link.outgoing.steps() + steps_of_text(reply.len()));
        let (Ok(pattern), Ok(origin)) = (Pattern::relaxed(reply), str::from_utf8(origin)) else { return };
        let (subject, id, links) = (pattern.as_str(), link.id.connection, &self.sinks.links);
        let is_allowed = is_literal(subject)
            && !subject.starts_with(LOOP_PREFIX)
            && link.may_send(subject)
            && (link.is_trusted || link.outgoing.allows_strictly(subject, None));
        let name = if link.is_leaf() { "" } else { links.name_of(account) };
        let start = format!("{name} {subject} {REPLY_GROUP}");
        let is_expected =
            self.sinks.links.peer_interest_after(id, &start).is_some_and(|(key, _)| key.starts_with(&start));
        if !is_allowed || is_expected {
            return;
        }
        let (port, key) = (&links.ports[&id], format!("{start}{} {origin}", prefix.text()));
        let more = ENTRY_BYTES + 4 * key.len() + Router::bytes_of(pattern);
        if port.gateway_replies.len() >= REPLIES_MAX || !self.has_memory_for_reply(id, more) {
            self.end_oldest_gateway_reply(id, turn);
        }
        if !self.has_memory_for_reply(id, more) {
            return;
        }
        self.set_peer_interest(id, &key, (1, Some(account)), turn);
        let port = self.sinks.links.ports.get_mut(&id).expect("the link was established");
        port.gateway_replies.push_back((Nanos(turn.now.0 + REPLY_NANOS), key.into()));
        self.sinks.pause_on_interest_backlog(id, turn);
    }

    /// These entries stop at half of the memory that the link's announced interest may take.
    fn has_memory_for_reply(&self, id: ConnectionId, bytes: usize) -> bool {
        let used = self.sinks.links.ports[&id].bytes;
        may_have(8 * used, bytes, self.sinks.interest_taken(), self.limits().interest_bytes_max())
    }

    /// Withdraws one expired reply. Returns false if none was left.
    pub(super) fn expire_gateway_reply(&mut self, id: ConnectionId, turn: &mut Turn<'_>) -> bool {
        let Some(port) = self.sinks.links.ports.get_mut(&id) else { return false };
        port.is_expiring = port.gateway_replies.front().is_some_and(|&(expiry, _)| expiry <= turn.now);
        port.is_expiring && self.end_oldest_gateway_reply(id, turn)
    }

    fn end_oldest_gateway_reply(&mut self, id: ConnectionId, turn: &mut Turn<'_>) -> bool {
        let port = self.sinks.links.ports.get_mut(&id).expect("the link was established");
        let Some((_, key)) = port.gateway_replies.pop_front() else { return false };
        self.set_peer_interest(id, &key, (0, None), turn);
        true
    }
}

impl FanOut<'_> {
    /// Sends a reply with its prefix to the links that expect it, and removes those from `chosen`.
    #[cold]
    #[inline(never)]
    pub(super) fn send_gateway_replies(
        &mut self,
        match_set: &MatchSet,
        chosen: &mut Chosen<'_>,
        local: &impl Deliverable,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let (source, peers, mut taken) = (message.publication.source(), match_set.peers.all(), false);
        let has_local_recipients = !match_set.plain.is_empty()
            || !match_set.remote.is_empty()
            || !match_set.groups.is_empty()
            || !match_set.streams().is_empty();
        let mut served: Vec<Rc<Link>> = Vec::new();
        for peer in peers.iter().filter(|peer| source.reaches(peer, message.subject)) {
            // Two clusters that expect a reply on one subject would return it to each other for ever.
            let may_take = |(_, link): &(&str, Rc<Link>)| link.is_leaf() || !source.is_returned;
            let Some((prefix, link)) = self.way_back(peer).filter(may_take) else { continue };
            turn.charge(peers.len() + steps_of_text(message.subject.len()));
            // The requester's server republishes a prefixed reply, so other recipients would get it twice.
            let is_other =
                |other: &PeerInterest| prefix_of(other).is_none() && !other.link.has_same_end(&link);
            let is_shared = has_local_recipients || peers.iter().any(is_other);
            if served.contains(&link)
                || is_shared && chosen.iter().any(|(other, _)| other.has_same_end(&link))
            {
                continue;
            }
            chosen.retain(|(other, _)| !other.has_same_end(&link));
            let subject = &format!("{prefix}{}", message.subject);
            turn.charge(steps_of(message.publication.size(subject).copied_bytes(&self.sinks.limits)));
            taken |= local.send(self, (&link, b""), &Message { subject, ..*message }, turn);
            served.push(link);
        }
        taken
    }

    /// The prefix of an expected reply, and the link that leads to its requester.
    fn way_back<'p>(&self, peer: &'p PeerInterest) -> Option<(&'p str, Rc<Link>)> {
        let prefix = prefix_of(peer)?;
        let link = match peer.link.gateway.is_in_supercluster {
            true => self.sinks.links.outbound_with(ReplyPrefix::parse(prefix.as_bytes())?.cluster)?,
            false => &peer.link,
        };
        Some((prefix, Rc::clone(link)))
    }
}

pub fn prefix_of(peer: &PeerInterest) -> Option<&str> {
    peer.group.as_deref()?.strip_prefix(REPLY_GROUP)
}

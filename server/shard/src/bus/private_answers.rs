//! Marks private requests, and carries a server's answer to one back to its requester alone.
//! `message::origin` gives the reasons.

use super::Bus;
use super::ack_results::without_result_headers;
use super::fan_out::FanOut;
use super::links::inbound::Audience;
use super::links::outbound::Relay;
use super::sinks::Sinks;
use super::tracing::recording::Rewritten;
use crate::base::ids::{AccountId, ConnectionId, PublisherId};
use crate::base::reserved::{self, SERVICE_REPLIES};
use crate::base::task_requests::is_task_request;
use crate::budget::steps::{MEMBER_STEPS, steps_of, steps_of_text};
use crate::cluster::gateway::{NameHash, ReplyPrefix};
use crate::cluster::link::{Link, Place, REPLY_GROUP};
use crate::event::turn::Turn;
use crate::message::mesh_batch::TEXT_BYTES_MAX;
use crate::message::origin::{Origin, PRIVATE_ANSWER, Requester, private_reply};
use crate::message::{HeaderOptions, Message, Publication};
use crate::router::subjects::SubjectId;
use crate::router::{MatchSet, PeerInterest};
use ringbolt_protocol::headers::{self, PUBLISHER};
use ringbolt_protocol::nats::link::split_delivery_reply;
use ringbolt_protocol::subject::Subject;
use std::rc::Rc;

/// The parts of a message that name its origin.
pub struct Marked<'a> {
    options: HeaderOptions<'a>,
    copy: Option<Rewritten>,
}

impl<'a> Marked<'a> {
    pub fn of(&'a self, publication: &Publication<'a>) -> Publication<'a> {
        let publication = Publication { header_options: &self.options, ..*publication };
        self.copy.as_ref().map_or(publication, |copy| copy.of(&publication))
    }
}

impl Sinks {
    /// The text of a private request's origin. Empty for any other message.
    pub fn origin_of(&self, publication: &Publication<'_>) -> String {
        let Requester { is_publisher, behind } = publication.header_options.requester;
        if !is_publisher {
            return behind.to_owned();
        }
        let client = publication.publisher;
        let gateway = self.links.directory.get(&client).filter(|link| link.is_gateway());
        let cluster =
            gateway.map(|link| ReplyPrefix { cluster: link.gateway.hash, server: link.gateway.hash }.text());
        let server_id = cluster.as_deref().unwrap_or(&self.server_id);
        Origin { behind, server_id, client, is_private: true }.to_string()
    }

    /// The origin of a task request that is private only for that reason. The first server on its way that
    /// has logins decides this, so it also holds after a mapping or an import.
    #[inline]
    pub fn origin_of_task_request(&self, message: &Message<'_>) -> Option<String> {
        let publication = message.publication;
        let Publication { reply, publisher, header_options, .. } = *publication;
        let is_own = self.has_logins
            && reply.is_some()
            && is_task_request(message.subject)
            && !header_options.requester.is_private()
            && !publisher.is_server()
            && publication.source().link.is_none_or(Link::is_leaf);
        is_own.then(|| {
            let header_options = &HeaderOptions { requester: Requester::PUBLISHER, ..*header_options };
            self.origin_of(&Publication { header_options, ..*publication })
        })
    }

    /// The reply subject with the origin, if the publisher's connection does not tell who the requester is.
    /// It is empty if the mesh cannot carry both.
    #[cold]
    pub fn private_reply_of(&self, publication: &Publication<'_>) -> Option<Vec<u8>> {
        let reply = publication.reply.filter(|_| !publication.header_options.requester.behind.is_empty())?;
        let whole = private_reply(self.origin_of(publication), reply);
        Some(if whole.len() <= TEXT_BYTES_MAX { whole } else { Vec::new() })
    }

    /// Sends an answer over the link that its request came from.
    fn return_on_link(&mut self, link: &Link, behind: &str, answer: &Message<'_>, turn: &mut Turn<'_>) {
        let is_private = !behind.is_empty() && link.is_ringbolt;
        let queues = if is_private { format!("{PRIVATE_ANSWER}{behind}") } else { String::new() };
        self.reply_on_link(link.id, queues.as_bytes(), answer, turn);
    }
}

impl Bus {
    /// Gives a message its requester. If an ack group may receive it, a header names its origin too, which
    /// for a message that is not private is its publisher.
    pub fn mark<'a>(
        &mut self,
        publication: &Publication<'a>,
        requester: Requester<'a>,
        turn: &mut Turn<'_>,
    ) -> Marked<'a> {
        let options = HeaderOptions { requester, ..*publication.header_options };
        if !self.leads_to_ack_group(publication.account, publication.subject, turn) {
            return Marked { options, copy: None };
        }
        let origin = if requester.is_private() {
            self.sinks.origin_of(&Publication { header_options: &options, ..*publication })
        } else {
            let server_id = &self.sinks.server_id;
            Origin { behind: "", server_id, client: publication.publisher, is_private: false }.to_string()
        };
        let is_present = headers::find(publication.parts().0, PUBLISHER) == Some(origin.as_bytes());
        let copy =
            (!is_present).then(|| Rewritten::new(publication, &[(PUBLISHER, origin.as_bytes())], turn));
        Marked { options, copy }
    }

    /// Whether a request to this subject may be answered where its publisher's permissions are unknown.
    pub fn is_answered_elsewhere(
        &mut self,
        account: AccountId,
        subject: SubjectId,
        turn: &mut Turn<'_>,
    ) -> bool {
        self.accounts.exports(account, subject)
            || !self.accounts.namespace(account).match_set(subject).2.peers.is_empty()
            || self.leads_to_ack_group(account, subject, turn)
    }

    /// Whether a message to this subject may enter an ack group that keeps it in memory, on any server.
    fn leads_to_ack_group(&mut self, account: AccountId, subject: SubjectId, turn: &mut Turn<'_>) -> bool {
        let (_, _, match_set) = self.accounts.namespace(account).match_set(subject);
        let ack_groups = &self.sinks.ack_groups;
        // The capacity of a leaf node is known only to its own hub.
        let is_hidden = |peer: &PeerInterest| {
            peer.group.is_some() && peer.origin.is_some() && peer.link.is_route() && peer.link.is_ringbolt
        };
        if match_set.peers.all().iter().any(is_hidden) {
            return true;
        }
        let remote = match_set.peers.all().iter().filter_map(|peer| peer.group.as_ref());
        match_set.groups.iter().map(|group| &group.name).chain(remote).any(|name| {
            turn.charge(2);
            match self.sinks.is_alone() {
                true => ack_groups.names.contains_key(&(account, Box::from(&**name))),
                false => ack_groups.sharing.directory.get(&(account, Rc::clone(name))).is_some(),
            }
        })
    }

    /// Handles a frame from a link if it is the answer to a private request.
    #[cold]
    pub fn receive_private_answer(&mut self, answer: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        let queues = answer.publication.source().queues;
        let Some(origin) = queues.strip_prefix(PRIVATE_ANSWER.as_bytes()) else { return false };
        self.answer_privately(Origin::checked(origin), answer, turn);
        true
    }

    /// Sends an answer one step towards the origin with this text.
    #[inline(never)]
    pub fn answer_privately(&mut self, text: &str, answer: &Message<'_>, turn: &mut Turn<'_>) {
        let Message { subject, publication } = *answer;
        turn.charge(MEMBER_STEPS + steps_of(publication.size(subject).copied_bytes(self.limits())));
        let Some(origin) = Origin::parse(text.as_bytes()).filter(|_| text != Requester::NOBODY.behind) else {
            return;
        };
        if self.accounts.imports.is_own_reply(subject) {
            return self.return_through_import(text, answer, turn);
        }
        let links = &self.sinks.links;
        let cluster = ReplyPrefix::parse(origin.server_id.as_bytes());
        if let Some(gateway) = cluster.and_then(|prefix| links.outbound_with(prefix.cluster)) {
            return self.sinks.return_on_link(&Rc::clone(gateway), origin.behind, answer, turn);
        }
        let PublisherId { shard, connection } = origin.client;
        // Another server has applied a service import, and must restore the client's reply subject first.
        let is_sealed = subject.starts_with(SERVICE_REPLIES) && !links.directory.contains_key(&origin.client);
        if origin.server_id != &*self.sinks.server_id || is_sealed {
            self.forward_private_answer((text, origin.server_id), answer, turn);
        } else if shard == self.sinks.own {
            self.deliver_private_answer((connection, origin.behind), answer, turn);
        } else if usize::from(shard) < self.limits().shards {
            let mut fan_out = FanOut { sinks: &mut self.sinks, subject_hash: 0, hops: 0, foreign: false };
            fan_out.relay((shard, None), &Relay::PrivateAnswer(connection, origin.behind), answer, turn);
        }
    }

    /// Continues in the account that has imported the service.
    fn return_through_import(&mut self, origin: &str, answer: &Message<'_>, turn: &mut Turn<'_>) {
        turn.charge(steps_of_text(answer.subject.len()));
        let requested = self.accounts.imports.answered(answer.subject, answer.publication.account);
        let Some((account, subject)) = requested.filter(|(_, own)| !reserved::is_special(own.as_bytes()))
        else {
            return;
        };
        let header_options = &HeaderOptions { source: None, ..*answer.publication.header_options };
        let publication = Publication { account, header_options, ..*answer.publication };
        let copy = without_result_headers(&publication, turn);
        let publication = &copy.as_ref().map_or(publication, |copy| copy.of(&publication));
        self.answer_privately(origin, &Message { subject: &subject, publication }, turn);
    }

    /// Sends an answer to its origin's server, or else to all routes and leaf links that may lead there.
    fn forward_private_answer(
        &mut self,
        (origin, server_id): (&str, &str),
        answer: &Message<'_>,
        turn: &mut Turn<'_>,
    ) {
        let Message { subject, publication } = *answer;
        let namespace = self.accounts.known_namespace(publication.account);
        let Some((namespace, valid)) = namespace.zip(Subject::relaxed(subject.as_bytes()).ok()) else {
            return;
        };
        // Reply subjects are used once, and would flush the subject cache.
        let mut match_set = MatchSet::default();
        namespace.router.match_into(valid, &mut match_set);
        turn.charge(match_set.walk_steps() + match_set.peers.all().len());
        let source = publication.source();
        let leads_on = |peer: &&PeerInterest| {
            peer.group.as_ref().is_none_or(|name| name.starts_with(REPLY_GROUP))
                && peer.link.shares_work()
                && source.reaches(peer, subject)
        };
        let mut links: Vec<Rc<Link>> =
            match_set.peers.all().iter().filter(leads_on).map(|peer| Rc::clone(&peer.link)).collect();
        links.sort_unstable_by_key(|link| link.id);
        links.dedup();
        let mut direct = links.iter().find(|link| link.server_id == server_id);
        // The request took another gateway, so the interest in its reply may not have arrived here.
        if direct.is_none() && source.link.is_some_and(Link::is_gateway) {
            turn.charge(self.sinks.links.directory.len() / 4);
            direct = self.sinks.links.route_to(NameHash::of(server_id), publication.account);
        }
        if let Some(direct) = direct {
            links = vec![Rc::clone(direct)];
        }
        for link in links {
            turn.charge(steps_of(publication.size(subject).copied_bytes(self.limits())));
            self.sinks.return_on_link(&link, origin, answer, turn);
        }
    }

    /// Delivers an answer to one connection of this shard, unless that has closed.
    pub(super) fn deliver_private_answer(
        &mut self,
        (connection, behind): (ConnectionId, &str),
        answer: &Message<'_>,
        turn: &mut Turn<'_>,
    ) {
        let Message { subject, publication } = *answer;
        let account = publication.account;
        // Another server has named the connection, and a link would publish the answer in its own account.
        let link =
            self.sinks.links.directory.get(&PublisherId { shard: self.sinks.own, connection }).cloned();
        let is_foreign = link.as_ref().is_some_and(|link| link.place != Place::Leaf(account));
        if is_foreign || !self.sinks.delivery.is_open(connection) || !self.accounts.has(account) {
            return;
        }
        let is_late = self.requests.tracks(account, subject)
            && self.requests.late(account, subject, publication, turn).is_some();
        match link {
            _ if is_late => {}
            Some(link) => self.sinks.return_on_link(&link, behind, answer, turn),
            None if publication.reply.and_then(split_delivery_reply).is_some() => {
                self.deliver_to(Audience::Client(connection), answer, turn);
            }
            None => {
                self.send_to_client(connection, subject, &Publication { reply: None, ..*publication }, turn);
            }
        }
    }
}

//! Publishes a message in the accounts that import it, and publishes by subject text for the server.

use super::ack_results::without_result_headers;
use super::mappings::Mapped;
use super::task_guards::without_task_marks;
use super::tracing::recording::Recording;
use super::{Bus, system_requests};
use crate::accounts::imports::Hop;
use crate::base::ids::{AccountId, ConnectionId, PublisherId};
use crate::base::reserved;
use crate::base::task_requests::is_task_request;
use crate::budget::steps::{steps_of, steps_of_rules, steps_of_text};
use crate::event::turn::Turn;
use crate::message::mesh_batch::TEXT_BYTES_MAX;
use crate::message::opaque_headers::is_opaque;
use crate::message::origin::{Requester, split_reply};
use crate::message::source::{ImportingGroups, Source};
use crate::message::{HeaderOptions, Message, Payload, Publication, steps_of_header_parsing};
use crate::router::MatchSet;
use crate::router::subjects::SubjectId;
use bytes::Bytes;
use ringbolt_protocol::headers::{self, REQUEST_INFO};
use ringbolt_protocol::subject::Subject;
use serde_json::json;
use std::collections::BTreeMap;
use std::rc::Rc;

/// Limit on the services that forward one request, since each may import many others.
const FORWARDING_SERVICES_MAX: usize = 16;

impl Bus {
    /// Publishes on behalf of the server, or answers the origin that a reply subject includes. Returns
    /// whether a subscriber took the message.
    #[cold]
    pub fn publish_as_server(
        &mut self,
        subject: &str,
        publication: &Publication<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let publisher = PublisherId { shard: self.sinks.own, connection: ConnectionId::NOBODY };
        let (origin, subject) = split_reply(subject);
        if origin.is_empty() {
            return self.publish_as(publisher, subject, publication, turn);
        }
        let publication = &Publication { publisher, ..*publication };
        self.answer_privately(origin, &Message { subject, publication }, turn);
        true
    }

    /// Publishes on behalf of `publisher`. Returns whether a subscriber took the message.
    pub fn publish_as(
        &mut self,
        publisher: PublisherId,
        subject: &str,
        publication: &Publication<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let importers = self.importing_groups(publication.account, subject, turn);
        let source =
            (!importers.is_empty()).then_some(Source { importers: Some(&importers), ..Source::LOCAL });
        let header_options = &HeaderOptions { source: source.as_ref(), ..*publication.header_options };
        let said = Publication { publisher, header_options, ..*publication };
        let hop = Hop::first(said.account, subject, said.reply);
        self.publish_across_accounts(vec![hop], &said, None, turn)
    }

    /// Delivers to each account in `hops` and to its importers. Returns whether a subscriber took the
    /// message.
    #[cold]
    pub(super) fn publish_across_accounts(
        &mut self,
        mut hops: Vec<Hop>,
        publication: &Publication<'_>,
        trace: Option<&Recording>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let (mut taken, mut requests, mut passed_on) = (false, BTreeMap::new(), 0);
        // Depth first, in the order of the links.
        hops.reverse();
        while let Some(mut hop) = hops.pop() {
            let Some(subject) = self.resolve_hop(&mut hop, turn) else { continue };
            if !self.requests.is_idle() && !publication.header_options.is_trace {
                self.requests.answer_calls(hop.account, &hop.subject, publication, turn);
            }
            let reply = hop.reply.as_deref();
            let foreign = self.sinks.delivery.is_foreign(reply);
            // A request or a reply starts anew in its account, wherever it came from.
            let imported = Source { is_imported: true, ..*publication.source() };
            let source = match hop.is_stream {
                true => self.sinks.links.is_enabled.then_some(&imported),
                false => publication.header_options.source.filter(|_| hop.depth == 0),
            };
            // A stream import must not turn another account's message into a task request.
            let is_stored = publication.header_options.is_stored && hop.depth == 0
                || hop.is_stream && is_task_request(&hop.subject);
            let header_options = &HeaderOptions { source, is_stored, ..*publication.header_options };
            let mut there =
                Publication { account: hop.account, subject, reply, foreign, header_options, ..*publication };
            let header_options;
            if hop.is_request {
                let asker = (publication.publisher.connection, hop.account);
                let private_reply = self.sinks.private_reply_of(&there);
                // A responder must not be paused for a system request that another account's reply subject
                // causes.
                taken |= hop.asker == publication.account
                    && !publication.header_options.is_trace
                    && system_requests::submit(
                        self,
                        asker,
                        hop.subject.as_bytes(),
                        private_reply.as_deref().or(reply),
                        publication.parts().1,
                        turn,
                    );
                let is_api = self.accounts.imports.serves_api(hop.account);
                let (whole, header_bytes) = requests
                    .entry((hop.asker, is_api))
                    .or_insert_with(|| self.with_request_info((hop.asker, is_api), publication, turn));
                // Parse again, as other shards will: the added header may push others past the parse limit.
                turn.charge(steps_of_header_parsing(*header_bytes));
                header_options =
                    HeaderOptions::read(&whole[..*header_bytes as usize], self.identity.unix_epoch_nanos);
                there = Publication {
                    header_options: &header_options,
                    payload: Payload::Copied(whole),
                    backing: Some(whole),
                    header_bytes: *header_bytes,
                    ..there
                };
            }
            taken |= match hop.depth {
                0 => self.publish_in_account(&there, None, turn),
                _ => self.enter_account(&hop, (&there, requester_after(&hop, publication)), trace, turn),
            };
            if passed_on == FORWARDING_SERVICES_MAX
                || hop.is_stream
                || !self.accounts.is_exported(hop.account, &hop.subject)
            {
                continue;
            }
            let next = self.next_hops(&hop, turn);
            passed_on += usize::from(!next.is_empty());
            hops.extend(next.into_iter().rev());
        }
        taken
    }

    /// Delivers a message in an account that it has reached through an import.
    fn enter_account(
        &mut self,
        hop: &Hop,
        (publication, requester): (&Publication<'_>, Requester<'_>),
        trace: Option<&Recording>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let has_headers = publication.header_bytes > 0;
        self.with_imported(hop, (publication, requester), turn, |bus, publication, turn| {
            if has_headers {
                bus.publish_imported(hop, publication, trace, turn)
            } else {
                bus.publish_in_account(publication, None, turn)
            }
        })
    }

    /// Calls `deliver` with the message as the importing account may see it.
    #[inline]
    pub(super) fn with_imported<R>(
        &mut self,
        hop: &Hop,
        (publication, requester): (&Publication<'_>, Requester<'_>),
        turn: &mut Turn<'_>,
        deliver: impl FnOnce(&mut Bus, &Publication<'_>, &mut Turn<'_>) -> R,
    ) -> R {
        let may_have_marks = publication.header_bytes > 0 && !is_opaque(publication.parts().0);
        let copy = may_have_marks.then(|| without_result_headers(publication, turn)).flatten();
        let publication = &copy.as_ref().map_or(*publication, |copy| copy.of(publication));
        let is_ordinary = may_have_marks && !is_task_request(&hop.subject);
        let unmarked = is_ordinary.then(|| without_task_marks(publication, turn)).flatten();
        let publication = &unmarked.as_ref().map_or(*publication, |copy| copy.of(publication));
        let marked = requester.is_private().then(|| self.mark(publication, requester, turn));
        let publication = &marked.as_ref().map_or(*publication, |marked| marked.of(publication));
        deliver(self, publication, turn)
    }

    /// Looks up a hop's subject. The mappings of a service's account apply to its requests.
    fn resolve_hop(&mut self, hop: &mut Hop, turn: &mut Turn<'_>) -> Option<SubjectId> {
        if hop.is_request {
            match self.map_subject(hop.account, hop.subject.as_bytes(), turn) {
                Mapped::No => {}
                Mapped::To(subject) if !reserved::is_server_only(subject.as_bytes()) => hop.subject = subject,
                Mapped::To(_) | Mapped::Dropped => return None,
            }
        }
        // Mesh records have 16-bit lengths, which a mapping that repeats tokens can exceed.
        if hop.subject.len().max(hop.reply.as_ref().map_or(0, Vec::len)) > TEXT_BYTES_MAX {
            return None;
        }
        let subject = Subject::relaxed(hop.subject.as_bytes()).ok()?;
        Some(self.accounts.known_namespace(hop.account)?.subjects.resolve(subject))
    }

    /// Returns the message as a service receives it, and its header length. The request info header names the
    /// requesting account and replaces any that the client set.
    fn with_request_info(
        &self,
        (asker, is_api): (AccountId, bool),
        publication: &Publication<'_>,
        turn: &mut Turn<'_>,
    ) -> (Bytes, u32) {
        let (block, payload) = publication.parts();
        turn.charge(steps_of(payload.len()) + steps_of_text(block.len()));
        let name = self.accounts.access().account(asker.0).map(|account| &account.name);
        let mut asker = json!({ "acc": name });
        if is_api {
            // nats-server places a stream in the requester's cluster.
            asker["cluster"] = self.sinks.links.view.name.text.as_str().into();
            asker["server"] = self.identity.server_name.as_str().into();
        }
        let mut whole = headers::vouched(block, REQUEST_INFO, asker.to_string().as_bytes());
        let header_bytes = whole.len() as u32;
        whole.reserve_exact(payload.len());
        whole.extend_from_slice(payload);
        (whole.into_boxed_slice().into(), header_bytes)
    }

    /// The accounts that a message reaches next.
    pub fn next_hops(&self, from: &Hop, turn: &mut Turn<'_>) -> Vec<Hop> {
        turn.charge(steps_of_rules(self.accounts.imports.after(from).len(), from.subject.len()));
        // The service must fit the reply subject on a control line, with other arguments.
        let mut hops = self.accounts.imports.next(from, self.limits().control_line_bytes_max / 2);
        turn.charge(hops.len() * steps_of(from.subject.len()));
        // A stream import would show a task request to subscribers, under any subject that it chooses.
        if is_task_request(&from.subject) {
            hops.retain(|hop| !hop.is_stream);
        }
        hops
    }

    /// The queue groups that receive a subject through stream imports, if other servers compete for them.
    pub(super) fn importing_groups(
        &mut self,
        account: AccountId,
        subject: &str,
        turn: &mut Turn<'_>,
    ) -> ImportingGroups {
        let (mut groups, mut match_set) = (ImportingGroups::new(), MatchSet::default());
        if self.sinks.links.directory.is_empty() || !self.accounts.is_exported(account, subject) {
            return groups;
        }
        for hop in
            self.next_hops(&Hop::first(account, subject, None), turn).iter().filter(|hop| hop.is_stream)
        {
            let subject = Subject::relaxed(hop.subject.as_bytes()).ok();
            let Some((subject, namespace)) = subject.zip(self.accounts.known_namespace(hop.account)) else {
                continue;
            };
            // The cache is bypassed, so that the caller's subject id stays valid.
            namespace.router.match_into(subject, &mut match_set);
            turn.charge(match_set.walk_steps());
            let leaves = match_set.peers.all().iter().filter_map(|peer| Some((peer.group.as_ref()?, 0)));
            for (name, members) in
                match_set.groups.iter().map(|group| (&group.name, group.members())).chain(leaves)
            {
                groups.entry(Rc::clone(name)).or_default().members += members;
            }
        }
        groups
    }
}

/// Only a service import leads an answer back to the publisher's account. After any other, the publisher
/// would choose a subject of an account that is not its own.
pub(super) fn requester_after<'a>(hop: &Hop, publication: &Publication<'a>) -> Requester<'a> {
    let is_chosen = publication.reply.is_some_and(|reply| !reply.starts_with(reserved::ACKNOWLEDGEMENTS));
    let leads_back = hop.is_request && hop.asker == publication.account;
    if is_chosen && !leads_back { Requester::NOBODY } else { publication.header_options.requester }
}

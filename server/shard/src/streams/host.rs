//! The shard's side of [`Host`]: resolves the engine's addresses and reports whether their receivers keep up.

use super::api_audit::Audits;
use super::envelope::{ADMINISTRATOR, Envelope, EnvelopeWriter, INTERNAL_INBOX, Output, publisher_of};
use super::mqtt_output::StoreOutput;
use super::output::StreamMessage;
use crate::accounts::imports::Hop;
use crate::auth::Delegation;
use crate::base::ids::{AccountId, ConnectionId, Nanos, PublisherId, ShardId, StreamTarget};
use crate::base::reserved::{self, ACKNOWLEDGEMENTS};
use crate::base::task_requests::is_task_request;
use crate::budget::steps::{MEMBER_STEPS, steps_of_text};
use crate::bus::Bus;
use crate::bus::fan_out::{Deliverable, FanOut, HOPS_MAX};
use crate::bus::stream_blocks::asker_of;
use crate::clients::{Client, Clients};
use crate::cluster::link::{ChannelId, SLOW_GROUP};
use crate::cluster::remote_streams::{API_PATTERN, pattern_of_stream};
use crate::control::ControlEvent;
use crate::event::turn::Turn;
use crate::mesh::WindowKey;
use crate::message::origin::{Requester, split_reply};
use crate::message::result_address::is_result_subject;
use crate::message::source::Source;
use crate::message::{Message, Publication};
use crate::metrics::Counter;
use crate::monitoring::incidents::{self, Severity};
use crate::queue_groups::options::durable_name;
use crate::router::{Alike, MatchSet, Target};
use bytes::Bytes;
use ringbolt_protocol::nats::link::is_word;
use ringbolt_protocol::subject::Subject;
use ringbolt_protocol::{swar, text};
use ringbolt_streams::mqtt_protocol::QueueLimits;
use ringbolt_streams::{
    ADVISED, AccountLimits, Address, Asker, Content, GROUPS, Host, Incident, Incoming, Lane, NodeId,
    Operation, Outgoing, PubAcks, Reach, Response, StreamId,
};
use ringbolt_streams::{mqtt_protocol, task_protocol};
use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Minimum time between two log lines about incidents of one kind.
const LINE_NANOS: u64 = 1_000_000_000;
/// Consumers pause when an outbox holds this much.
const QUEUED_BYTES_MAX: usize = 4 << 20;
/// Limit on the subscriptions, and on the groups, that receive one delivery on a shard.
const RECEIVERS_MAX: usize = 256;

/// The state that the host keeps between events.
#[derive(Debug, Default)]
pub struct HostState {
    /// Streams refer to accounts by name, because account numbers change at a restart.
    pub accounts: BTreeMap<String, AccountId>,
    /// The last route looked up, and its key. Reply subjects are used once and would flush the subject cache.
    pub match_set: MatchSet,
    routed: (Option<AccountId>, String),
    /// The other last tokens with which the key has the same route, as in a client's inbox.
    pub alike: Alike,
    pub inbox: Inbox,
    /// The buffer in which publish acknowledgements are formatted.
    pub_ack: Vec<u8>,
    /// Subjects that other shards have reported as congested.
    pub congested: BTreeSet<(ShardId, AccountId, String)>,
    /// Subjects that this shard has reported as congested, with their queue group.
    pub watched: BTreeMap<(ShardId, AccountId, String), String>,
    /// Responses for the internal client, with their tickets.
    pub answers: VecDeque<(u64, Vec<u8>)>,
    /// Output for the requests of MQTT clients, with their tickets.
    pub mqtt_outputs: VecDeque<(u64, StoreOutput)>,
    pub probes: HeldProbes,
    pub audits: Audits,
    /// The shards that have sent [`Envelope::Finished`].
    pub finished_shards: usize,
    /// Accounts that need a dead-letter stream, with its least number of replicas.
    pub dead_letter_needs: BTreeMap<AccountId, u8>,
    /// The accounts and capabilities whose queues the engine misses.
    pub task_queue_needs: BTreeSet<(AccountId, String)>,
    /// Accounts whose stream `TASKS` has changed, which gateways may have to learn.
    pub changed_task_streams: BTreeSet<AccountId>,
    /// When each kind of incident may be logged again.
    lines_due: [Nanos; 3],
    pub envelopes: EnvelopeWriter,
    /// The messages of a block or an [`Envelope::Outputs`] that were handled before a turn ran out of time.
    pub messages_done: usize,
}

impl HostState {
    /// Call this when interest or permissions may have changed.
    pub fn forget_routes(&mut self) {
        self.routed.0 = None;
        self.inbox.receiver = None;
    }
}

/// The last address that had one receiver. It is valid until interest or permissions change.
#[derive(Debug, Default)]
pub struct Inbox {
    pub receiver: Option<(AccountId, InboxReceiver)>,
    pub requester: Option<PublisherId>,
    pub account: String,
    pub subject: String,
    pub alike: Alike,
}

#[derive(Clone, Copy, Debug)]
pub enum InboxReceiver {
    Subscription {
        target: Target,
        is_native: bool,
    },
    /// Another shard, which has plain subscriptions.
    Shard(ShardId),
}

/// Probes that wait for a backlogged stream.
#[derive(Debug, Default)]
pub struct HeldProbes {
    /// The bytes to confirm, by sender and window.
    pub bytes: BTreeMap<(ShardId, WindowKey), usize>,
    pub order: VecDeque<(ShardId, WindowKey)>,
    pub due: Option<Nanos>,
}

pub struct ShardHost<'a, 't> {
    pub state: &'a mut HostState,
    pub clients: &'a Clients,
    pub bus: &'a mut Bus,
    pub turn: &'a mut Turn<'t>,
    /// The steps of this event that were already reported to the engine.
    pub steps_reported: i64,
}

/// Which of a subject's subscribers receive a message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    AllShards,
    /// Another shard has routed the message and chosen this one.
    ThisShard,
}

/// A resolved address.
pub struct Destination<'a> {
    pub account: AccountId,
    pub subject: Cow<'a, str>,
    /// Restricts delivery to one client, as when a requester may not publish to its own reply subject.
    pub only: Option<ConnectionId>,
    /// The same for a requester on another server: the text of its origin, or empty.
    pub origin: &'a str,
    /// The subject is in an account that imports it.
    pub is_imported: bool,
    /// The subject is in an account that has asked through a service import.
    pub is_service_reply: bool,
}

impl<'a> Destination<'a> {
    fn source(&self) -> Source<'static> {
        Source { is_imported: self.is_imported, ..Source::LOCAL }
    }

    pub fn new(account: AccountId, subject: &'a str) -> Destination<'a> {
        Destination {
            account,
            subject: subject.into(),
            only: None,
            origin: "",
            is_imported: false,
            is_service_reply: false,
        }
    }
}

impl ShardHost<'_, '_> {
    pub fn send_envelope(&mut self, shard: ShardId, envelope: &Envelope<'_>) {
        self.state.envelopes.send(shard, envelope, &mut self.bus.sinks, self.turn);
    }

    /// Has the internal client provide a dead-letter stream with at least so many replicas.
    pub fn need_dead_letters(&mut self, account: AccountId, replicas: u8) {
        let least = self.state.dead_letter_needs.entry(account).or_default();
        *least = replicas.max(*least);
    }

    /// Looks up a subject into [`HostState::match_set`]. Returns false if the subject or account is invalid.
    pub fn match_subject(&mut self, account: AccountId, subject: &str) -> bool {
        let HostState { match_set, routed, alike, .. } = self.state;
        if routed.0 == Some(account) && swar::same(routed.1.as_bytes(), subject.as_bytes()) {
            return true;
        }
        let Some(namespace) = self.bus.accounts.known_namespace(account) else { return false };
        if routed.0 == Some(account) && namespace.router.is_alike(*alike, &routed.1, subject) {
            self.turn.charge(1 + steps_of_text(subject.len()));
            subject.clone_into(&mut routed.1);
            return true;
        }
        let Ok(valid) = Subject::relaxed(subject.as_bytes()) else { return false };
        *alike = namespace.router.match_last_token(valid, match_set);
        self.turn.charge(match_set.walk_steps() + steps_of_text(subject.len()));
        routed.0 = Some(account);
        subject.clone_into(&mut routed.1);
        true
    }

    /// Follows service reply subjects to their account. Returns `None` if the requester has disconnected.
    pub fn resolve<'a>(&mut self, to: Address<'a>) -> Option<Destination<'a>> {
        let (origin, subject) = split_reply(to.subject);
        let mut found =
            Destination { origin, ..Destination::new(*self.state.accounts.get(to.account)?, subject) };
        while self.bus.accounts.imports.is_own_reply(&found.subject) {
            self.turn.charge(MEMBER_STEPS + steps_of_text(found.subject.len()));
            let (account, subject) = self.bus.accounts.imports.answered(&found.subject, found.account)?;
            (found.account, found.subject) = (account, subject.into());
            found.is_service_reply = true;
        }
        if let Some(asker) =
            to.asker.map(publisher_of).filter(|asker| asker.shard == self.bus.sinks.own && !asker.is_server())
            && asker.connection != ConnectionId::COPIER
            && origin.is_empty()
        {
            let sender = self.clients.get(asker.connection)?.sender();
            if !sender.is_in(found.account) {
                return None;
            }
            found.only = (!sender.may_publish_to(found.subject.as_bytes(), self.turn)).then_some(sender.id);
        }
        Some(found)
    }

    /// The same subject in the accounts that import it as a stream.
    pub fn importers(&mut self, found: &Destination<'_>) -> Vec<Destination<'static>> {
        if found.only.is_some()
            || !self.bus.accounts.is_exported(found.account, &*found.subject)
            || found.subject.starts_with(GROUPS)
        {
            return Vec::new();
        }
        let hops =
            self.bus.next_hops(&Hop::first(found.account, &found.subject, None), self.turn).into_iter();
        hops.filter(|hop| !hop.is_request)
            .map(|hop| Destination {
                subject: hop.subject.into(),
                is_imported: true,
                ..Destination::new(hop.account, "")
            })
            .collect()
    }

    /// The output that a subscriber may have queued and still receive deliveries.
    #[inline]
    pub fn queued_bytes_max(&self) -> usize {
        let sinks = &self.bus.sinks;
        if sinks.delivery.pressure.is_throttling() {
            0
        } else {
            QUEUED_BYTES_MAX.min(sinks.limits.outbox_bytes_max / 4)
        }
    }

    /// The state of the readiest subscriber on this shard, and on other shards.
    pub fn reach_of(&mut self, found: &Destination<'_>, group: &str) -> (Reach, Reach) {
        if !self.match_subject(found.account, &found.subject) {
            return (Reach::Nobody, Reach::Nobody);
        }
        let most = self.queued_bytes_max();
        let (match_set, sinks) = (&self.state.match_set, &mut self.bus.sinks);
        // Streams store advisories, but only the inboxes of mirrors and sources take deliveries.
        let streams = match_set.streams().iter().find_map(|target| match target {
            StreamTarget::Inbox(_) if sinks.mesh.is_half_full(sinks.own) && group.is_empty() => {
                Some(sinks.own)
            }
            StreamTarget::Inbox(id) if group.is_empty() => Some(id.shard(sinks.limits.shards as u16)),
            _ => (group == ADVISED).then_some(sinks.own),
        });
        let group = if group == ADVISED { "" } else { group };
        let groups = match_set.groups.iter().filter(|own| group.is_empty() || *own.name == *group);
        let plain = if group.is_empty() { &match_set.plain[..] } else { &[] };
        let (mut here, mut elsewhere) = (Reach::Nobody, Reach::Nobody);
        for target in plain.iter().chain(groups.clone().flat_map(|group| &group.local)) {
            self.turn.charge(1);
            let subscription = sinks.delivery.subscriptions.at(target.subscription);
            let listens = subscription.left > 0 && found.only.is_none_or(|only| only.slot == target.slot);
            match sinks.delivery.receivers.at(target.slot).filter(|receiver| listens && receiver.open) {
                Some(receiver) if receiver.outbox.queued_bytes() <= most => return (Reach::Ready, elsewhere),
                Some(_) => here = Reach::Full,
                None => {}
            }
        }
        let members = groups.flat_map(|group| &group.remote).map(|&(shard, _)| shard).chain(streams);
        for shard in match_set
            .remote
            .iter()
            .filter(|_| group.is_empty())
            .chain(members)
            .filter(|_| found.only.is_none())
        {
            let congested = &self.state.congested;
            let is_full = sinks.mesh.is_half_full(shard)
                || !congested.is_empty()
                    && congested.contains(&(shard, found.account, found.subject.to_string()));
            elsewhere = elsewhere.max(if is_full { Reach::Full } else { Reach::Ready });
        }
        for peer in match_set
            .peers
            .all()
            .iter()
            .filter(|peer| group.is_empty() || peer.group.as_deref() == Some(group))
        {
            self.turn.charge(1);
            let link = &peer.link;
            if found.source().reaches(peer, &found.subject)
                && found.only.is_none_or(|only| only == link.id.connection)
            {
                let is_full = link.is_congested.get()
                    || match_set.peers.of(Some(SLOW_GROUP)).iter().any(|slow| slow.link == *link)
                    || link.id.shard != sinks.own && sinks.mesh.is_half_full(link.id.shard);
                elsewhere = elsewhere.max(if is_full { Reach::Full } else { Reach::Ready });
            }
        }
        (here, elsewhere)
    }

    pub fn route_output(&mut self, mut found: Destination<'_>, output: &Output<'_>) {
        let Output { to, content, .. } = *output;
        let is_delivery = matches!(content, Content::Delivery(_));
        if matches!(content, Content::NoResponders) && self.may_be_answered_elsewhere(output) {
            return;
        }
        // Clients choose reply and deliver subjects, and must not reach reserved subjects that way.
        let may_be_reserved = matches!(content, Content::DeadLetter)
            || is_delivery && to.subject.starts_with(GROUPS) && durable_name(to.group).is_some();
        if reserved::is_special(found.subject.as_bytes()) && !may_be_reserved
            || !self.match_subject(found.account, &found.subject)
        {
            return;
        }
        let mut buffer = Vec::new();
        let output = &if found.is_service_reply { output.for_another_account(&mut buffer) } else { *output };
        if !found.origin.is_empty() {
            return self.answer_privately(&found, output);
        }
        match (content, to.asker) {
            (Content::NoResponders, Some(asker)) => {
                let id = publisher_of(asker).connection;
                if matches!(self.clients.get(id), Some(Client::Nats(client)) if !client.options.no_responders)
                {
                    return;
                }
                found.only = Some(id);
            }
            // Only a dead letter has such a reply subject: clients may not use one.
            (Content::PubAck { .. }, _) if found.subject.as_bytes().starts_with(ACKNOWLEDGEMENTS) => {
                let stored = Envelope::DeadLetterStored { account: found.account, reply: &found.subject };
                self.send_envelope(self.bus.sinks.own, &stored);
            }
            _ => {}
        }
        if !is_delivery && found.only.is_none() && self.needs_publish(to.asker) {
            self.bus.publish_as_server(
                &found.subject,
                &output.publication(found.account, &output.header_options(true)),
                self.turn,
            );
            return;
        }
        let shared = OnceCell::new();
        self.fan_out(&found, output, &shared, Scope::AllShards);
        let importers = self.importers(&found);
        if importers.is_empty() {
            return;
        }
        let mut buffer = Vec::new();
        let imported = &output.for_another_account(&mut buffer);
        let shared =
            if std::ptr::eq(imported.message.whole, output.message.whole) { shared } else { OnceCell::new() };
        for there in importers {
            self.fan_out(&there, imported, &shared, Scope::AllShards);
        }
    }

    #[inline(never)]
    fn answer_privately(&mut self, found: &Destination<'_>, output: &Output<'_>) {
        let options = output.header_options(false);
        let reply = output.reply_on_links();
        let publication =
            &Publication { reply: reply.as_deref(), ..output.publication(found.account, &options) };
        self.bus.answer_privately(found.origin, &Message { subject: &found.subject, publication }, self.turn);
    }

    /// Returns a queued request's own reply subject, and who may receive the answer of another server.
    pub fn requester_of<'a>(&mut self, publication: &Publication<'a>) -> (Option<&'a [u8]>, Requester<'a>) {
        let Some(whole) = publication.reply.and_then(|reply| str::from_utf8(reply).ok()) else {
            return (None, Requester::ANYONE);
        };
        let (behind, reply) = split_reply(whole);
        let account = self.bus.accounts.name(publication.account).to_owned();
        let to = Address { asker: Some(asker_of(publication.publisher)), ..Address::new(&account, whole) };
        let is_publisher = self.resolve(to).is_none_or(|found| found.only.is_some());
        (Some(reply.as_bytes()), Requester { is_publisher, behind })
    }

    /// Whether the current route needs what only a regular publish does: storing in streams, ack groups,
    /// service imports or a large fan-out. A regular publish cannot serve a native inbox.
    fn needs_publish(&self, asker: Option<Asker>) -> bool {
        let match_set = &self.state.match_set;
        let is_inbox = |target: &Target| {
            asker.is_some_and(|asker| asker.slot == target.slot)
                && self
                    .bus
                    .stream_hooks
                    .as_ref()
                    .is_some_and(|all| all.inboxes.contains_key(&target.subscription))
        };
        let is_simple =
            match_set.groups.is_empty() && match_set.streams().is_empty() && !match_set.has_many_alike();
        (!is_simple || match_set.is_exported) && !match_set.plain.iter().any(is_inbox)
    }

    pub fn fan_out(
        &mut self,
        found: &Destination<'_>,
        output: &Output<'_>,
        shared: &OnceCell<Bytes>,
        scope: Scope,
    ) {
        if !self.match_subject(found.account, &found.subject) {
            return;
        }
        let (HostState { match_set, envelopes, .. }, turn) = (&*self.state, &mut *self.turn);
        let Some(account) = self.bus.accounts.access().account(found.account.0) else { return };
        let to = Address { account: &account.name, subject: &found.subject, ..output.to };
        let inboxes = &self.bus.stream_hooks.as_ref().expect("streams are enabled").inboxes;
        let output = &Output { to, ..*output };
        let message = &StreamMessage { account: found.account, output, shared, inboxes, envelopes };
        // No further hops: if no member takes a message, its consumer redelivers it.
        let fan_out =
            &mut FanOut { sinks: &mut self.bus.sinks, subject_hash: 0, hops: HOPS_MAX, foreign: false };
        if to.subject.starts_with(GROUPS) || scope == Scope::ThisShard && !to.group.is_empty() {
            match (match_set.group(to.group), scope) {
                (_, Scope::AllShards) if !match_set.peers.is_empty() => {
                    message.across_servers(fan_out, match_set, (&Source::LOCAL, None), turn);
                }
                (Some(group), Scope::AllShards) => _ = fan_out.member((match_set, group), message, turn),
                (Some(group), Scope::ThisShard) => fan_out.chosen((match_set, group), message, turn),
                (None, _) => turn.counters.add(Counter::DropsNoQueueMember, 1),
            }
            return;
        }
        // The requester's subscriptions are counted apart, so that other subscribers cannot crowd it out.
        let requester = to.asker.filter(|asker| asker.shard == fan_out.sinks.own).map(|asker| asker.slot);
        let mut served = [0, 0];
        turn.charge(match_set.plain.len() / 16);
        for &target in &match_set.plain {
            let is_requester = requester == Some(target.slot);
            served[usize::from(is_requester)] += 1;
            if served[usize::from(is_requester)] > RECEIVERS_MAX {
                turn.counters.add(Counter::DropsStreamReceivers, 1);
            } else if is_requester || found.only.is_none() {
                message.deliver(fan_out, target, turn);
            }
        }
        if !match_set.streams().is_empty() && scope == Scope::AllShards && found.only.is_none() {
            message.copy(fan_out, match_set, turn);
        }
        if scope == Scope::AllShards && !match_set.peers.is_empty() {
            message.across_servers(fan_out, match_set, (&found.source(), found.only), turn);
        } else if scope == Scope::AllShards && found.only.is_none() {
            fan_out.other_shards(match_set, message, turn);
            for group in match_set.groups.iter().take(RECEIVERS_MAX) {
                fan_out.member((match_set, group), message, turn);
            }
        }
    }
}

impl Host for ShardHost<'_, '_> {
    fn send(&mut self, to: Address<'_>, message: Outgoing<'_>) {
        self.send_typed(to, message, Content::Response(Response::default()));
    }

    fn send_typed(&mut self, to: Address<'_>, message: Outgoing<'_>, content: Content<'_>) {
        let (from, output) = (self.bus.sinks.own, Output { to, message, content });
        match to.asker {
            Some(asker) if asker.shard != from => {
                self.state.envelopes.send_output(asker.shard, &output, &mut self.bus.sinks, self.turn);
            }
            Some(asker) if asker == Asker::relay(from) => {
                self.send_typed(Address { asker: None, ..to }, message, content);
            }
            Some(asker) if publisher_of(asker).connection == ADMINISTRATOR => {
                if to.subject.starts_with(GROUPS) {
                    return self.on_group_output(&output, asker.correlation_id);
                }
                if to.subject.starts_with(mqtt_protocol::INBOX) {
                    return self
                        .state
                        .mqtt_outputs
                        .push_back((asker.correlation_id, StoreOutput::of(message, content)));
                }
                let answer = (asker.correlation_id, message.whole.to_vec());
                if to.subject.starts_with(INTERNAL_INBOX) {
                    self.state.answers.push_back(answer);
                } else {
                    self.turn.effects.stream_answers.push(answer);
                }
            }
            asker => {
                if let Some(receiver) = self.direct_receiver(&output) {
                    return self.send_to_inbox(receiver, &output);
                }
                if !self.state.audits.is_empty() {
                    self.audit_response(&output);
                }
                let Some(found) = self.resolve(to) else { return self.note_lost_output(&output) };
                self.route_output(found, &output);
                if let (Some(asker), Content::Delivery(_), Some(_)) =
                    (asker, content, self.bus.sinks.links.channels.node)
                {
                    self.bus.sinks.check_reader(
                        asker.slot,
                        self.state.accounts[to.account],
                        split_reply(to.subject).1,
                    );
                }
            }
        }
    }

    fn send_pub_acks(&mut self, acks: PubAcks<'_>) {
        if acks.asker.shard != self.bus.sinks.own {
            return self.send_envelope(acks.asker.shard, &Envelope::PubAcks(acks));
        }
        let mut buffer = std::mem::take(&mut self.state.pub_ack);
        acks.for_each(&mut buffer, |to, message, content| {
            let output = &Output { to, message, content };
            match self.direct_receiver(output) {
                Some(receiver) => self.send_to_inbox(receiver, output),
                None => self.send_typed(to, message, content),
            }
        });
        self.state.pub_ack = buffer;
    }

    fn confirms_dead_letters(&self) -> bool {
        true
    }

    fn prepare_dead_letters(&mut self, account: &str, replicas: u8) {
        if let Some(&account) = self.state.accounts.get(account) {
            self.need_dead_letters(account, replicas);
        }
    }

    fn prepare_task_queue(&mut self, account: &str, capability: &str) {
        if let Some(&account) = self.state.accounts.get(account)
            && task_protocol::is_capability(capability)
        {
            self.state.task_queue_needs.insert((account, capability.to_owned()));
        }
    }

    fn reports_members(&self) -> bool {
        true
    }

    fn takes_outcomes(&self, subject: &str) -> bool {
        is_result_subject(subject.as_bytes())
    }

    fn store_outcome(&mut self, outcome: Incoming<'_>) -> bool {
        self.send_outcome_to_stream(outcome)
    }

    fn publish_outcome(&mut self, to: Address<'_>, outcome: Outgoing<'_>) {
        self.send_outcome_to_subscribers(to, outcome);
    }

    fn may_be_received(&mut self, account: &str, subject: &str, with_streams: bool) -> bool {
        let Some(&account) = self.state.accounts.get(account) else { return false };
        if self.bus.accounts.is_exported(account, subject) || !self.match_subject(account, subject) {
            return true;
        }
        let found = &self.state.match_set;
        !(found.plain.is_empty()
            && found.groups.is_empty()
            && found.remote.is_empty()
            && found.peers.is_empty())
            || with_streams && !found.streams().is_empty()
    }

    fn may_receive_task_events(&mut self, account: &str) -> bool {
        let Some(&account) = self.state.accounts.get(account) else { return false };
        self.bus.accounts.known_namespace(account).is_none_or(|known| known.router.may_route_task_events())
    }

    fn lane_shares(&self) -> [u16; 5] {
        self.bus.limits().lane_shares.0
    }

    fn payload_bytes_max(&self) -> usize {
        self.bus.limits().payload_bytes_max
    }

    fn system_account(&self) -> Option<String> {
        let access = self.bus.accounts.access();
        Some(access.account(access.system_account?)?.name.clone())
    }

    fn reach(&mut self, to: Address<'_>) -> Reach {
        match to.asker {
            Some(asker) if publisher_of(asker).connection == ADMINISTRATOR => {
                let sinks = &self.bus.sinks;
                if to.subject.starts_with(mqtt_protocol::INBOX)
                    && asker.shard != sinks.own
                    && sinks.mesh.is_half_full(asker.shard)
                {
                    return Reach::Full;
                }
                return self.reach_member(asker.shard, to.subject);
            }
            Some(asker)
                if asker.shard != self.bus.sinks.own && self.bus.sinks.mesh.is_half_full(asker.shard) =>
            {
                return Reach::Full;
            }
            _ if self.is_inbox_ready(&to) => return Reach::Ready,
            _ => {}
        }
        let Some(found) = self.resolve(to) else { return Reach::Nobody };
        self.importers(&found).iter().chain([&found]).fold(Reach::Nobody, |best, there| {
            let (here, elsewhere) = self.reach_of(there, to.group);
            best.max(here).max(elsewhere)
        })
    }

    fn has_named_receiver(&mut self, account: &str, subject: &str) -> bool {
        let Some(found) = self.resolve(Address::new(account, subject)) else { return false };
        let importers = self.importers(&found);
        importers.iter().chain([&found]).any(|to| {
            let subject = Subject::relaxed(to.subject.as_bytes()).ok();
            let Some((subject, namespace)) = subject.zip(self.bus.accounts.known_namespace(to.account))
            else {
                return false;
            };
            let (is_found, nodes) = namespace.router.has_named_receiver(subject, !importers.is_empty());
            self.turn.charge(nodes + steps_of_text(to.subject.len()));
            is_found
        })
    }

    fn has_interest_on(&mut self, node: NodeId, account: &str, subject: &str) -> bool {
        let Some(&account) = self.state.accounts.get(account) else { return false };
        self.match_subject(account, subject)
            && self.state.match_set.peers.of(None).iter().any(|peer| peer.link.node == Some(node))
    }

    fn has_interest_behind_gateway(&mut self, account: &str, subject: &str) -> bool {
        let Some(&account) = self.state.accounts.get(account) else { return false };
        self.match_subject(account, subject)
            && self.state.match_set.peers.all().iter().any(|peer| peer.link.is_gateway())
    }

    fn steps(&mut self) -> usize {
        debug_assert!(self.turn.is_unbounded(), "streams have their own budget");
        (self.turn.taken() - std::mem::replace(&mut self.steps_reported, self.turn.taken())) as usize
    }

    fn listen(&mut self, account: &str, pattern: &str, stream: StreamId, listens: bool) {
        self.state.forget_routes();
        if let Some(&account) = self.state.accounts.get(account) {
            self.bus.route_to_stream(account, pattern, (StreamTarget::Stream(stream), listens), self.turn);
        }
    }

    fn listen_inbox(&mut self, account: &str, subject: &str, stream: StreamId, listens: bool) {
        self.state.forget_routes();
        if let Some(&account) = self.state.accounts.get(account) {
            self.bus.route_to_stream(account, subject, (StreamTarget::Inbox(stream), listens), self.turn);
        }
    }

    fn request(&mut self, to: Address<'_>, message: Outgoing<'_>) {
        let is_allowed = !reserved::is_special(to.subject.as_bytes())
            && is_word(to.subject.as_bytes())
            && !is_task_request(to.subject);
        let Some(&account) = self.state.accounts.get(to.account).filter(|_| is_allowed) else { return };
        let output = Output { to, message, content: Content::Response(Response::default()) };
        let copier = PublisherId { shard: self.bus.sinks.own, connection: ConnectionId::COPIER };
        let options = output.header_options(false);
        self.bus.publish_as(copier, to.subject, &output.publication(account, &options), self.turn);
    }

    fn listed(&mut self, account: &str, stream: &str, exists: bool) {
        if let Some(&account) = self.state.accounts.get(account) {
            self.bus.announce_stream(account, stream, exists, self.turn);
            if stream == task_protocol::STREAM {
                self.state.changed_task_streams.insert(account);
            }
        } else if exists && self.bus.sinks.own == 0 {
            self.load_account(account);
        }
    }

    fn load_account(&mut self, account: &str) {
        self.turn.effects.notices.push(ControlEvent::StreamAccount(account.into()));
    }

    fn has_remote_stream(&self, account: &str, stream: &str) -> bool {
        let links = &self.bus.sinks.links;
        links.locate(links.remote_streams.of_pattern(account, &pattern_of_stream(stream))).is_some()
    }

    fn other_regions(&self, account: &str) -> Vec<String> {
        let links = &self.bus.sinks.links;
        let regions = links.remote_streams.of_pattern(account, API_PATTERN).map(|(key, _)| &*key.cluster);
        let leaves = self.state.accounts.get(account).into_iter();
        let leaves = leaves.flat_map(|&id| links.leaves_with_tasks(id, &self.bus.sinks.server_id));
        regions.chain(leaves).map(str::to_owned).collect()
    }

    fn tell(&mut self, shard: u16, note: &[u8]) {
        self.send_envelope(shard, &Envelope::Note(note.into()));
    }

    fn send_to_node(&mut self, node: NodeId, lane: Lane, frame: Vec<u8>) {
        self.bus.sinks.queue_frame(ChannelId::new(node, lane), frame, self.turn);
    }

    fn is_congested(&mut self, node: NodeId) -> bool {
        self.bus.sinks.is_channel_congested(ChannelId::new(node, Lane::Data))
    }

    fn log(&mut self, is_warning: bool, words: std::fmt::Arguments<'_>) {
        let severity = if is_warning { Severity::Warning } else { Severity::Notice };
        let words = format!("Streams: {}", text::line(words.to_string()));
        self.turn.effects.incidents.push(incidents::Incident { connection: None, severity, words });
    }

    fn disk(&mut self, operation: Operation) {
        self.turn.effects.disk.push(operation);
    }

    fn mqtt_queue_limits(&self) -> QueueLimits {
        let limits = &self.bus.limits().mqtt;
        let percent = limits.queued_percent.unwrap_or(QueueLimits::default().percent);
        QueueLimits { percent, drops: limits.drops_queued, messages_max: limits.queued_max }
    }

    fn count_mqtt_drops(&mut self, count: u64) {
        self.turn.counters.add(Counter::DropsMqttQueue, count);
    }

    fn time_publishes(&mut self, is_replicated: bool, nanos: u64, count: u64) {
        self.bus.sinks.delivery.latency.publishes[usize::from(is_replicated)].observe(nanos, count);
    }

    fn pauses_publishers(&self) -> bool {
        true
    }

    fn set_republisher(&mut self, republisher: Option<(StreamId, u8)>) {
        self.bus.sinks.mesh.windows.republisher = republisher;
    }

    fn slow_down(&mut self, asker: Asker, bytes: usize) {
        if asker.slot != ADMINISTRATOR.slot {
            self.turn.charge(1);
            self.bus.sinks.delivery.throttle(publisher_of(asker), bytes, self.turn);
        }
    }

    fn allowance(&mut self, account: &str) -> Option<AccountLimits> {
        self.bus.accounts.access().account(self.state.accounts.get(account)?.0)?.streams
    }

    fn tiers(&self, account: &str) -> Option<&BTreeMap<u8, AccountLimits>> {
        let access = Some(self.bus.accounts.access()).filter(|own| own.delegation == Delegation::Operator)?;
        access.account(self.state.accounts.get(account)?.0)?.policy.stream_tiers.as_ref()
    }

    fn author_fault(&mut self, account: &str, author: &task_protocol::Author) -> Option<String> {
        self.bus.author_fault(*self.state.accounts.get(account)?, author, self.turn)
    }

    fn is_internal(&self, asker: Asker) -> bool {
        publisher_of(asker).connection == ADMINISTRATOR
    }

    fn report(&mut self, incident: Incident, message: std::fmt::Arguments<'_>) {
        let counters = [Counter::StreamRefusals, Counter::StreamDiskFaults, Counter::StreamClockSteps];
        self.turn.counters.add(counters[incident as usize], 1);
        let due = &mut self.state.lines_due[incident as usize];
        if *due <= self.turn.now {
            *due = Nanos(self.turn.now.0 + LINE_NANOS);
            self.turn.effects.stream_lines.push((incident, message.to_string()));
        }
    }
}

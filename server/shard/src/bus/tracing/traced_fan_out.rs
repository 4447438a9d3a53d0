//! Sends a traced message through the regular choice of recipients, and records each of them.

use super::recording::{DISABLED, EVENTS_MAX, HOP, ONLY, ORIGIN_ACCOUNT, Recording, Rewritten};
use crate::accounts::imports::Hop;
use crate::base::ids::{AccountId, ConnectionId, ShardId, StreamTarget};
use crate::budget::steps::steps_of_text;
use crate::bus::Bus;
use crate::bus::fan_out::{Deliverable, FanOut};
use crate::bus::links::outbound::Relay;
use crate::cluster::Role;
use crate::cluster::link::Link;
use crate::event::turn::Turn;
use crate::message::mesh_batch::{MeshPublish, Routing};
use crate::message::{HeaderOptions, Message, Publication, TRACE_DESTINATION, TRACE_DISABLED, parsed_prefix};
use crate::metrics::Counter;
use crate::monitoring::traces::{Named, Ticket, shortened};
use crate::router::{MatchSet, Target};
use ringbolt_protocol::headers;
use serde_json::json;

const UNSUPPORTED: &str = "Not delivered because remote does not support message tracing";
const LINK_REFUSED: &str = "Not delivered because the link is full or the message is too large for it";
const NO_ECHO: &str = "Not delivered because of no echo";
const DENIED: &str = "Not delivered because subscription denies this subject";
const CLOSED: &str = "Not delivered because client is closed";
const EXHAUSTED: &str = "Not delivered because auto-unsubscribe exceeded";
const EXPIRED: &str = "Not delivered because the deadline has passed";
const NOT_NATIVE: &str = "Not delivered because the subject is not valid for a native client";
const FULL: &str = "Not delivered because the client is too slow or the server lacks memory";

/// An event that has cost this many turns traces no further recipients.
const TURNS_MAX: i64 = 8;

/// The number by which nats-server names the kind of a connection. Clients are 0.
pub fn link_kind(link: &Link) -> u8 {
    match link.role {
        Role::Route => 1,
        Role::Outbound | Role::Inbound => 2,
        Role::Hub | Role::Spoke => 4,
    }
}

struct Traced<'a> {
    message: Message<'a>,
    recording: &'a Recording,
    /// The account's name, if the message entered the server in another.
    account: Option<String>,
    /// Recipients are listed but get nothing.
    is_dry: bool,
}

impl Traced<'_> {
    fn obstacle(&self, fan_out: &mut FanOut<'_>, target: Target, turn: &Turn<'_>) -> Option<&'static str> {
        let (delivery, publication) = (&mut fan_out.sinks.delivery, self.message.publication);
        let obstacles = [
            (delivery.receivers.at(target.slot).is_none_or(|receiver| !receiver.open), CLOSED),
            (delivery.takes_nothing_of(target.slot, publication.publisher), NO_ECHO),
            (!delivery.target_may_have(target, &self.message), DENIED),
            (delivery.subscriptions.at(target.subscription).left == 0, EXHAUSTED),
            (publication.header_options.is_expired(turn.now), EXPIRED),
            (fan_out.foreign && delivery.is_native(target), NOT_NATIVE),
        ];
        obstacles.into_iter().find_map(|(applies, text)| applies.then_some(text))
    }

    fn record(&self, fan_out: &mut FanOut<'_>, target: Target, error: Option<&str>, turn: &mut Turn<'_>) {
        let delivery = &mut fan_out.sinks.delivery;
        let client = delivery.receivers.at(target.slot).map(|receiver| Named::Client(receiver.id));
        let subscription = delivery.subscriptions.at(target.subscription);
        // An ack group chooses its member later.
        self.recording.add(client.filter(|_| subscription.ack_group().is_none()), turn, || {
            let (pattern, queue) = (&subscription.details.pattern, subscription.details.group.as_deref());
            json!({
                "type": "eg", "kind": 0, "cid": 0, "acc": self.account, "sub": shortened(pattern),
                "queue": queue.map(shortened), "error": error,
            })
        });
    }

    /// A stored message must not start another trace when it is read.
    fn store(&self, fan_out: &mut FanOut<'_>, match_set: &MatchSet, turn: &mut Turn<'_>) -> bool {
        let Message { subject, publication } = self.message;
        if match_set.streams().is_empty() || !publication.source().is_stored(subject) {
            return false;
        }
        for target in match_set.streams() {
            let &StreamTarget::Stream(id) = target else { continue };
            let stream = Named::Stream(publication.account, id);
            self.recording.add(Some(stream), turn, || json!({ "type": "js", "subject": subject }));
        }
        let stored = Rewritten::new(publication, &[DISABLED], turn);
        self.is_dry
            || fan_out.streams(match_set, &Message { subject, publication: &stored.of(publication) }, turn)
    }
}

impl Deliverable for Traced<'_> {
    fn published(&self) -> Option<&Message<'_>> {
        Some(&self.message)
    }

    fn address(&self) -> (AccountId, &str) {
        self.message.address()
    }

    fn deliver(&self, fan_out: &mut FanOut<'_>, target: Target, turn: &mut Turn<'_>) -> bool {
        let mut error = self.obstacle(fan_out, target, turn);
        if !self.is_dry && error != Some(EXPIRED) && !self.message.deliver(fan_out, target, turn) {
            error = error.or(Some(FULL));
        }
        self.record(fan_out, target, error, turn);
        error.is_none_or(|error| error == EXPIRED)
    }

    fn enters_ack_group(&self, fan_out: &mut FanOut<'_>, member: Target, turn: &mut Turn<'_>) -> bool {
        self.record(fan_out, member, None, turn);
        !self.is_dry
    }

    fn forward(
        &self,
        fan_out: &mut FanOut<'_>,
        shard: ShardId,
        group: Option<&str>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let ticket = Ticket { depth: self.recording.ticket.depth + 1, ..self.recording.ticket };
        let taken = fan_out.relay((shard, group), &Relay::Traced(ticket), &self.message, turn);
        let mut part = self.recording.part.borrow_mut();
        part.forwarded += u32::from(taken);
        part.is_incomplete |= !taken;
        taken
    }

    fn send(
        &self,
        fan_out: &mut FanOut<'_>,
        (link, queues): (&Link, &[u8]),
        &Message { subject, publication }: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let Recording { hop, part, .. } = self.recording;
        // A stream import has no way back for the reports of other servers.
        let continues = link.takes_traces && link.takes_headers && !publication.source().is_imported;
        let hop = format!("{hop}{}{}", if hop.is_empty() { "" } else { "." }, part.borrow().hops + 1);
        let lines = [(HOP, hop.as_bytes()), (ORIGIN_ACCOUNT, b""), (TRACE_DESTINATION, b"")];
        // A sampled message may have a destination that this server has not read, and so has not checked.
        let checked = headers::find(parsed_prefix(publication.parts().0), TRACE_DESTINATION);
        let lines = &lines[..if checked.is_none_or(<[u8]>::is_empty) { 3 } else { 2 }];
        let copy = Rewritten::new(publication, if continues { lines } else { &[DISABLED] }, turn);
        let message = Message { subject, publication: &copy.of(publication) };
        // Headers that are added in front could push the mark of a trace-only message out of the parsed part.
        let stays_dry = || continues && HeaderOptions::read(message.publication.parts().0, 0).is_trace;
        let error = match self.is_dry && !stays_dry() {
            true => Some(UNSUPPORTED),
            false => (!fan_out.send_as_is(link, queues, &message, turn)).then_some(LINK_REFUSED),
        };
        let hop = (continues && error.is_none()).then_some(hop);
        part.borrow_mut().hops += u32::from(hop.is_some());
        self.recording.add(None, turn, || {
            json!({
                "type": "eg", "kind": link_kind(link), "cid": link.number, "hop": hop,
                "name": shortened(&link.server_name),
                "acc": self.account.as_ref().filter(|_| link.is_leaf()), "error": error,
            })
        });
        error.is_none()
    }
}

impl Bus {
    /// Like [`Bus::publish_in_account`], for a traced message.
    #[cold]
    #[inline(never)]
    pub fn publish_traced(
        &mut self,
        publication: &Publication<'_>,
        except: Option<ConnectionId>,
        recording: &Recording,
        turn: &mut Turn<'_>,
    ) -> bool {
        self.traced_fan_out(publication, (except, None), recording, turn).unwrap_or_else(|| {
            recording.ticket.is_only
                || self.publish_in_account(
                    &Rewritten::new(publication, &[DISABLED], turn).of(publication),
                    except,
                    turn,
                )
        })
    }

    /// Publishes a message with headers in an account that imports it. Unless the import allows tracing, the
    /// trace ends here: it would reveal that account's clients, or make other servers publish into it.
    pub fn publish_imported(
        &mut self,
        hop: &Hop,
        publication: &Publication<'_>,
        recording: Option<&Recording>,
        turn: &mut Turn<'_>,
    ) -> bool {
        turn.charge(steps_of_text(publication.header_bytes as usize));
        let has_destination =
            headers::find(publication.parts().0, TRACE_DESTINATION).is_some_and(|to| to != TRACE_DISABLED);
        if recording.is_none() && !has_destination {
            return self.publish_in_account(publication, None, turn);
        }
        let (_, _, match_set) = self.accounts.namespace(hop.account).match_set(publication.subject);
        let has_interest = !match_set.is_empty();
        let stays_local =
            match_set.peers.is_empty() && match_set.groups.is_empty() && match_set.streams().is_empty();
        let copy = match &hop.trace_destination {
            Some(destination) if hop.is_request => {
                let lines = [(TRACE_DESTINATION, destination.as_bytes()), (ONLY, b"")];
                // A new destination must not activate a header that had no effect.
                Some(Rewritten::new(publication, &lines[..if has_destination { 1 } else { 2 }], turn))
            }
            _ if hop.is_stream && stays_local => None,
            _ => Some(Rewritten::new(publication, &[DISABLED], turn)),
        };
        let publication = &copy.as_ref().map_or(*publication, |copy| copy.of(publication));
        let Some(recording) = recording else { return self.publish_in_account(publication, None, turn) };
        let (account, to) = (self.accounts.name(hop.account), &hop.subject);
        match &hop.traced_from {
            Some(from) if hop.is_request => {
                recording.add(None, turn, || json!({ "type": "si", "acc": account, "from": from, "to": to }));
            }
            Some(_) if has_interest => {
                recording.add(None, turn, || json!({ "type": "se", "acc": account, "to": to }));
            }
            _ => {}
        }
        if hop.trace_destination.is_some() {
            return self.publish_traced(publication, None, recording, turn);
        }
        recording.ticket.is_only || self.publish_in_account(publication, None, turn)
    }

    /// Handles a traced message from another shard.
    pub fn receive_traced(&mut self, ticket: Ticket, publish: MeshPublish<'_>, turn: &mut Turn<'_>) {
        let MeshPublish { subject: text, publication, way } = publish;
        let recording = Recording::new(ticket, turn);
        let namespace = self.accounts.known_namespace(publication.account);
        if let Some(subject) = namespace.and_then(|namespace| namespace.subjects.resolve_relaxed(text)) {
            let header_options = &HeaderOptions::read(publication.parts().0, self.identity.unix_epoch_nanos);
            let foreign = self.sinks.delivery.is_foreign(publication.reply);
            let publication = Publication { subject, header_options, foreign, ..publication };
            self.record_arrival(text, publication, turn);
            let taken = self.traced_fan_out(&publication, (None, Some(way)), &recording, turn);
            if taken.is_none() && !ticket.is_only {
                self.defer(publish, turn);
            }
        }
        recording.finish(turn);
    }

    /// `way` is set if another shard has chosen the recipients. A message that must be delivered
    /// incrementally only has its local subscribers listed, and the result is `None`.
    fn traced_fan_out(
        &mut self,
        publication: &Publication<'_>,
        (mut except, way): (Option<ConnectionId>, Option<Routing<'_>>),
        recording: &Recording,
        turn: &mut Turn<'_>,
    ) -> Option<bool> {
        if turn.taken() > TURNS_MAX * i64::from(self.limits().turn_steps) {
            recording.part.borrow_mut().is_incomplete = true;
            return None;
        }
        let (own, is_only) = (publication.account, recording.ticket.is_only);
        let account = (own != recording.ticket.account).then(|| self.accounts.name(own).to_owned());
        let (subject, subject_hash, match_set) = self.accounts.namespace(own).match_set(publication.subject);
        let size = publication.size(subject);
        turn.charge(match_set.walk_steps() + size.header_steps);
        let is_deferred = self.sinks.delivery.is_large_fan_out(match_set, size, turn)
            || !is_only && self.fan_outs.has_queued(publication.publisher);
        let message = Message { subject, publication };
        let traced = &Traced { message, recording, account, is_dry: is_only || is_deferred };
        let (hops, foreign) = (way.map_or(0, |way| way.hops), match_set.foreign || publication.foreign);
        let fan_out = &mut FanOut { sinks: &mut self.sinks, subject_hash, hops, foreign };
        let plain = if way.is_none_or(|way| way.plain) { &match_set.plain[..] } else { &[] };
        if is_deferred {
            plain.iter().take(EVENTS_MAX).for_each(|&target| _ = traced.deliver(fan_out, target, turn));
            recording.part.borrow_mut().is_incomplete = true;
            return None;
        }
        turn.charge(match_set.steps(size.sent_bytes()));
        if !is_only && !plain.is_empty() {
            turn.counters.add(Counter::DropsExpired, publication.header_options.is_expired(turn.now).into());
            if way.is_some() && self.requests.tracks(own, subject) {
                except = self.requests.late(own, subject, publication, turn);
            }
        }
        let mut taken = except.is_some();
        for &target in plain.iter().filter(|target| except.is_none_or(|id| id.slot != target.slot)) {
            taken |= traced.deliver(fan_out, target, turn);
        }
        match way.map(|way| way.group().map(|name| match_set.group(name))) {
            None => {
                taken |= fan_out.other_shards(match_set, traced, turn);
                taken |= traced.store(fan_out, match_set, turn);
                taken |= fan_out.groups_and_peers(match_set, traced, &message, turn);
            }
            Some(Some(Some(group))) => fan_out.chosen((match_set, group), traced, turn),
            Some(Some(None)) => turn.counters.add(Counter::DropsNoQueueMember, 1),
            Some(None) => {}
        }
        Some(taken)
    }
}

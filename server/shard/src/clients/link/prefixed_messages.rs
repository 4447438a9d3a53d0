//! Messages with the prefix of a gateway: requests, and replies on their way back to the requester's server.

use super::LinkClient;
use super::messages::{Arrival, Sender};
use crate::base::ids::AccountId;
use crate::bus::Bus;
use crate::cluster::Role;
use crate::cluster::gateway::ReplyPrefix;
use crate::event::turn::Turn;
use crate::message::source::Source;
use crate::message::{HeaderOptions, Message, Payload, Publication, SanitizedMessage};
use ringbolt_protocol::nats::link::{Head, split_delivery_reply};

impl LinkClient {
    /// Handles a message whose subject or reply subject starts like a prefix. Returns false if neither has
    /// one.
    #[cold]
    #[inline(never)]
    pub(super) fn publish_prefixed(
        &mut self,
        arrival: Arrival<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> bool {
        let Arrival { link, head, .. } = arrival;
        let (prefix, reply) = ReplyPrefix::split(head.reply).unzip();
        if prefix.is_none() && ReplyPrefix::split(head.subject).is_none() {
            return false;
        }
        let head = &Head { reply: reply.unwrap_or(head.reply), ..*head };
        let reply_prefix = prefix.as_ref().filter(|_| link.role == Role::Inbound);
        let arrival = Arrival { head, reply_prefix, ..arrival };
        let Some((account, _)) = self.admit(arrival, bus, turn) else { return true };
        // A server with gateways drops a prefixed reply that comes over a route.
        let has_way_back = link.gateway.is_in_supercluster || self.gateway_urls.is_empty();
        if let Some(prefix) = prefix.filter(|_| has_way_back) {
            let reply = split_delivery_reply(head.reply).map_or(head.reply, |(ack, _)| ack);
            let origin = if link.is_route() { head.origin } else { link.origin.as_bytes() };
            bus.expect_gateway_reply(link, (account, origin), (prefix, reply), turn);
        }
        if !self.return_reply(arrival, account, bus, turn)
            && !self.publish_mapped(arrival, account, bus, turn)
        {
            self.publish_rewritten(arrival, account, bus, turn);
        }
        true
    }

    /// Passes a prefixed reply towards its server, or publishes it there. Returns false if the message is not
    /// for this server's gateways.
    fn return_reply(
        &mut self,
        arrival: Arrival<'_>,
        account: AccountId,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> bool {
        let (Arrival { link, head, payload, reply_prefix, .. }, links) = (arrival, &bus.sinks.links);
        let Some(((prefix, subject), own)) = ReplyPrefix::split(head.subject).zip(links.reply_prefix) else {
            return false;
        };
        let next = match link.role {
            Role::Spoke | Role::Outbound => return false,
            _ if prefix == own => None,
            Role::Route if prefix.cluster == own.cluster => None,
            _ if prefix.cluster == own.cluster => {
                turn.charge(links.directory.len() / 4);
                links.route_to(prefix.server, account).map(|route| route.id)
            }
            Role::Hub => match links.outbound_with(prefix.cluster) {
                Some(gateway) => Some(gateway.id),
                None => return false,
            },
            Role::Route | Role::Inbound => return false,
        };
        let Some(next) = next else {
            // The responder's server has chosen no queue groups, and has sent the reply nowhere else.
            let sender = if link.is_leaf() { Sender::WithoutChoice } else { Sender::ThisServer };
            let head = &Head { subject, queues: b"", ..*head };
            self.publish_rewritten(Arrival { head, sender, ..arrival }, account, bus, turn);
            return true;
        };
        let whole = SanitizedMessage::unless_trusted(link.is_trusted, payload, head.header_bytes as u32);
        let source = Source { reply_prefix, ..Source::LOCAL };
        let options =
            HeaderOptions { source: Some(&source), ..whole.header_options(bus.identity.unix_epoch_nanos) };
        let publication = &Publication {
            publisher: link.id,
            account,
            reply: Some(head.reply).filter(|reply| !reply.is_empty()),
            header_bytes: head.header_bytes as u32,
            payload: Payload::Copied(payload),
            ..Publication::EMPTY
        };
        let subject = str::from_utf8(head.subject).expect("the subject was admitted");
        let message = &Message { subject, publication: &whole.of(publication, &options) };
        bus.sinks.reply_on_link(next, b"", message, turn);
        true
    }
}

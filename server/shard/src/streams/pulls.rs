//! Ends the pulls of closed connections.
//!
//! A pull is answered through its connection, whose permissions apply. The consumer sees only the interest in
//! the reply subject, which a client takes along when it reconnects. The connection's shard therefore sends a
//! *notice*: a pull without a reply subject, which takes the path of the connection's own pulls.

use super::envelope::{ADMINISTRATOR, Output, publisher_of};
use super::host::ShardHost;
use crate::base::ids::PublisherId;
use crate::bus::stream_blocks::asker_of;
use ringbolt_streams::{Asker, Content, Incoming};
use std::hash::BuildHasher;

const PULLS: &str = "$JS.API.CONSUMER.MSG.NEXT.";

pub struct CloseNotice {
    pub account: Box<str>,
    pub subject: String,
    /// The node and the requester of the closed connection. A queued request without a reply subject does
    /// not keep its node. Nodes exchange this, so its encoding must not change.
    pub payload: Vec<u8>,
}

/// `STREAM.CONSUMER`, if the request is a pull or an ack that pulls.
fn pulled_names<'a>(request: &Incoming<'a>) -> Option<&'a str> {
    request.subject.strip_prefix(PULLS).or_else(|| {
        let rest =
            request.subject.strip_prefix("$JS.ACK.").filter(|_| request.payload.starts_with(b"+NXT"))?;
        Some(&rest[..rest.match_indices('.').nth(1)?.0])
    })
}

impl ShardHost<'_, '_> {
    #[inline]
    pub fn note_pull(&mut self, request: &Incoming<'_>) {
        if !request.reply.is_empty()
            && let Some(names) = pulled_names(request)
        {
            self.note_puller(request.asker, request.account, names);
        }
    }

    /// A delivery for a closed connection causes another notice. The first may have been lost between two
    /// nodes, or the table may have forgotten the pull.
    #[cold]
    pub fn note_lost_output(&mut self, output: &Output<'_>) {
        if let (Some(asker), Content::Delivery(info)) = (output.to.asker, output.content) {
            self.note_puller(asker, output.to.account, &format!("{}.{}", info.stream, info.consumer));
        }
    }

    fn note_puller(&mut self, asker: Asker, account: &str, names: &str) {
        let PublisherId { shard, connection } = publisher_of(asker);
        let sinks = &self.bus.sinks;
        // All of the server's own requesters have that slot.
        if shard != sinks.own || connection.slot == ADMINISTRATOR.slot {
            return;
        }
        let pullers = &mut self.bus.stream_hooks.as_mut().expect("streams are enabled").pullers;
        pullers.insert((connection, sinks.seed.digest().hash_one((account, names))), account, names);
        if !sinks.delivery.is_open(connection) {
            self.turn.charge(pullers.close(connection));
        }
    }

    pub fn next_close_notice(&mut self) -> Option<CloseNotice> {
        let ((connection, _), consumer) = self.bus.stream_hooks.as_mut()?.pullers.closed.pop_first()?;
        let sinks = &self.bus.sinks;
        let closed = (sinks.links.channels.node, asker_of(PublisherId { shard: sinks.own, connection }));
        Some(CloseNotice {
            account: consumer.account,
            subject: format!("{PULLS}{}", consumer.names),
            payload: postcard::to_extend(&closed, Vec::new()).expect("writing to a vector cannot fail"),
        })
    }
}

//! Carries the outcome of a durable job to a stream in another cluster, and that stream's answer back.

use super::choice::balancing_key;
use crate::base::ids::StreamTarget;
use crate::bus::Bus;
use crate::bus::fan_out::FanOut;
use crate::cluster::link::{LinkId, STREAMS_GROUP};
use crate::event::turn::Turn;
use crate::message::Message;
use crate::message::mesh_batch::{Forward, Recipient, Routing};
use crate::router::PeerInterest;
use ringbolt_streams::group_protocol::REMOTE_OUTCOME_REPLIES;

/// The queue list of a message that only its stream receives. Subscribers get an outcome once it is stored.
const STREAM_ONLY: &[u8] = b"$RB.streams $RB.only";

impl Bus {
    pub fn send_outcome(&mut self, gateway: LinkId, outcome: &Message<'_>, turn: &mut Turn<'_>) {
        self.sinks.reply_on_link(gateway, STREAM_ONLY, outcome, turn);
    }

    /// Handles a frame from a link if it is an outcome. A server without streams passes it to a node.
    #[cold]
    pub fn receive_outcome(&mut self, outcome: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        let Message { subject, publication } = *outcome;
        let source = publication.source();
        if source.queues != STREAM_ONLY {
            return false;
        }
        let (_, subject_hash, match_set) =
            self.accounts.namespace(publication.account).match_set(publication.subject);
        let mut fan_out = FanOut { sinks: &mut self.sinks, subject_hash, hops: 0, foreign: false };
        if !match_set.streams().is_empty() {
            fan_out.streams(match_set, outcome, turn);
            return true;
        }
        let is_node = |peer: &&PeerInterest| peer.link.is_route() && source.reaches(peer, subject);
        let nodes: Vec<&PeerInterest> =
            match_set.peers.of(Some(STREAMS_GROUP)).iter().filter(is_node).collect();
        if let Some(route) = fan_out.draw(0, &nodes, balancing_key(STREAMS_GROUP, outcome, turn), turn) {
            fan_out.send_on(route, STREAM_ONLY, outcome, turn);
        }
        true
    }

    /// Passes a frame from a link to this server's streams if it answers an outcome. If the mesh drops it,
    /// the group sends the outcome again.
    #[inline]
    pub fn receive_outcome_answer(&mut self, answer: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        if !answer.subject.starts_with(REMOTE_OUTCOME_REPLIES) || self.stream_hooks.is_none() {
            return false;
        }
        let recipient = Some(Recipient::Streams(StreamTarget::Api));
        let way = Routing { subject_hash: 0, plain: false, recipient, hops: 0 };
        let forwarded = self.sinks.mesh.forward_to_streams(&Forward { message: answer, way }, turn);
        let mut fan_out = FanOut { sinks: &mut self.sinks, subject_hash: 0, hops: 0, foreign: false };
        fan_out.apply_mesh_backpressure(forwarded, answer.publication, turn);
        true
    }
}

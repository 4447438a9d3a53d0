//! Passes a consumer's deliveries to the mirrors and sources that listen for them.

use super::fan_out::FanOut;
use crate::base::ids::StreamTarget;
use crate::budget::steps::steps_of;
use crate::event::turn::Turn;
use crate::message::Message;
use crate::message::mesh_batch::{Forward, Recipient, Routing, TEXT_BYTES_MAX};
use crate::router::MatchSet;

impl FanOut<'_> {
    /// A delivery's reply subject carries the stored subject, as it does on a link.
    pub fn inboxes(&mut self, match_set: &MatchSet, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        let (publication, mut taken) = (message.publication, false);
        let fits = publication.reply.is_none_or(|reply| reply.len() <= TEXT_BYTES_MAX);
        for &target in match_set.streams().iter().filter(|own| fits && matches!(own, StreamTarget::Inbox(_)))
        {
            turn.charge(steps_of(publication.payload.bytes().len()));
            let recipient = Some(Recipient::Streams(target));
            let way = Routing { subject_hash: self.subject_hash, plain: false, recipient, hops: 0 };
            let forwarded = self.sinks.mesh.forward_to_streams(&Forward { message, way }, turn);
            taken |= self.apply_mesh_backpressure(forwarded, publication, turn);
        }
        taken
    }
}

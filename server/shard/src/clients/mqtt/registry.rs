//! Requests to the agent registry.

use super::client::{MqttClient, Phase};
use super::state::Accepted;
use crate::bus::Bus;
use crate::event::turn::Turn;
use crate::message::{HeaderOptions, Payload, Publication};
use crate::registry::api::{Operation, PREFIX};
use crate::router::subjects::SubjectId;

impl MqttClient {
    /// Returns whether the registry has taken the message.
    pub(super) fn offer_to_registry(
        &self,
        subject: SubjectId,
        message: &Accepted,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> bool {
        let text = &message.bytes[..message.subject_bytes];
        let is_served = text.starts_with(PREFIX.as_bytes())
            && bus.registry_serves(self.sender.account, text, turn)
            && self.sender.may_publish_to(text, turn);
        // No later close would end the agent of a closed connection.
        if !is_served || self.phase == Phase::Closed && Operation::of(text) == Some(Operation::Register) {
            return false;
        }
        let options =
            HeaderOptions::read(&message.whole()[..message.header_bytes], bus.identity.unix_epoch_nanos);
        let reply = message.reply.as_deref().map(str::as_bytes);
        let publication = Publication {
            flags: options.flags,
            correlation_id: options.correlation_id,
            header_options: &options,
            reply,
            foreign: bus.sinks.delivery.is_foreign(reply),
            header_bytes: message.header_bytes as u32,
            payload: Payload::Copied(message.whole()),
            ..self.publication(subject, bus)
        };
        self.sender.ask_registry(&publication, bus, turn);
        true
    }
}

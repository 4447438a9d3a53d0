//! Handles a client's acknowledgements of its deliveries.
//!
//! A persistent session stores a PUBREC before it sends the PUBREL, and a PUBCOMP before it uses the packet
//! id again.

use super::client::MqttClient;
use crate::bus::Bus;
use crate::delivery::mqtt_output::{Awaits, Flight, Origin};
use crate::event::turn::Turn;
use ringbolt_protocol::mqtt::{AckKind, Reason, Violation};

impl MqttClient {
    pub(super) fn on_ack(
        &mut self,
        kind: AckKind,
        id: u16,
        reason: Reason,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        let Some(Flight { origin, awaits }) = self.flight(id, bus, turn) else {
            // A resumed session may be about to send the message again, which must precede the PUBREL.
            if kind == AckKind::PubRec && self.session.is_none() && !reason.is_failure() {
                self.send_ack(AckKind::PubRel, id, Reason::ID_NOT_FOUND, bus, turn);
            }
            return Ok(());
        };
        let session =
            self.session.as_mut().filter(|_| matches!(origin, Origin::Queued(_) | Origin::Retained(..)));
        let next = match (kind, awaits, session) {
            (AckKind::PubAck, Awaits::PubAck, _) => None,
            (AckKind::PubRec, Awaits::PubRec, _) if reason.is_failure() => None,
            (AckKind::PubRec, Awaits::PubRec, Some(session))
            | (AckKind::PubComp, Awaits::PubComp, Some(session)) => {
                let is_complete = kind == AckKind::PubComp;
                session.record.released.insert(origin, if is_complete { 0 } else { id });
                session.unsaved.push(id);
                session.is_dirty = true;
                Some(if is_complete { Awaits::SavedCompletion } else { Awaits::SavedRelease })
            }
            (AckKind::PubRec, Awaits::PubRec | Awaits::PubComp, _) => {
                self.send_ack(AckKind::PubRel, id, Reason::SUCCESS, bus, turn);
                Some(Awaits::PubComp)
            }
            (AckKind::PubComp, Awaits::PubComp, None) => None,
            (AckKind::PubAck, Awaits::PubRec, _) | (AckKind::PubRec, Awaits::PubAck, _) => {
                return Err(Violation::protocol("an acknowledgement does not fit the QoS of its message"));
            }
            _ => return Ok(()),
        };
        // After a gap, only a new connection can publish again, so the client's progress does not delay that.
        if let Some(refusal) = self.pipeline.refusal.as_mut().filter(|refusal| !refusal.has_gap)
            && origin != Origin::Live
        {
            refusal.active_at = turn.now;
        }
        self.set_flight(id, origin, next, bus, turn);
        if next.is_none() {
            self.finish(origin, bus);
        }
        Ok(())
    }

    fn flight(&self, id: u16, bus: &mut Bus, turn: &Turn<'_>) -> Option<Flight> {
        bus.sinks.delivery.change_mqtt(self.sender.id, |output| {
            output.in_flight.get(&id).copied().inspect(|_| output.acked_at = turn.now)
        })?
    }

    fn set_flight(
        &self,
        id: u16,
        origin: Origin,
        awaits: Option<Awaits>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        bus.sinks.delivery.change_mqtt(self.sender.id, |output| {
            if let Some(resends) = &mut output.resends {
                resends.on_progress(id, awaits == Some(Awaits::PubComp), turn);
            }
            match awaits {
                Some(awaits) => output.in_flight.insert(id, Flight { origin, awaits }),
                None => output.in_flight.remove(&id),
            }
        });
    }

    fn finish(&mut self, origin: Origin, bus: &mut Bus) {
        match (origin, &mut self.session) {
            (Origin::Queued(sequence), Some(session)) => session.finish(sequence),
            (Origin::Retained(number, sequence), _) => self.finish_retained(number, sequence),
            (Origin::Shared(number, sequence), _) => self.finish_shared(number, sequence, bus),
            (Origin::Live | Origin::Queued(_), _) => {}
        }
    }

    /// Continues the exchange of a packet id whose last step is stored.
    pub(super) fn on_saved(&mut self, id: u16, bus: &mut Bus, turn: &mut Turn<'_>) {
        match self.flight(id, bus, turn) {
            Some(Flight { origin, awaits: Awaits::SavedRelease }) => {
                self.set_flight(id, origin, Some(Awaits::PubComp), bus, turn);
                self.send_ack(AckKind::PubRel, id, Reason::SUCCESS, bus, turn);
                self.finish(origin, bus);
            }
            Some(Flight { origin, awaits: Awaits::SavedCompletion }) => {
                self.set_flight(id, origin, None, bus, turn);
            }
            _ => {}
        }
    }

    /// Sends the PUBRELs that an earlier connection has left unanswered.
    pub(super) fn repeat_releases(&self, bus: &mut Bus, turn: &mut Turn<'_>) {
        let released = self.session.iter().flat_map(|session| &session.record.released);
        for (&origin, &id) in released.filter(|&(_, &id)| id > 0) {
            turn.charge(4);
            self.set_flight(id, origin, Some(Awaits::PubComp), bus, turn);
            self.send_ack(AckKind::PubRel, id, Reason::SUCCESS, bus, turn);
        }
    }
}

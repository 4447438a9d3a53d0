//! Ends a connection, and publishes its will.

use super::client::{MqttClient, Phase, after_seconds};
use crate::auth::Grant;
use crate::base::close_reason::CloseReason;
use crate::base::ids::Nanos;
use crate::budget::steps::steps_of_text;
use crate::bus::Bus;
use crate::control::ControlEvent;
use crate::event::turn::Turn;
use ringbolt_protocol::mqtt::decode::Publish;
use ringbolt_protocol::mqtt::properties::{self, Properties, Value};
use ringbolt_protocol::mqtt::{Reason, Version, Violation, encode};
use std::rc::Rc;

/// What a CONNACK or DISCONNECT takes beyond its reason string.
const ENDING_BYTES: usize = 10;

impl MqttClient {
    /// Closes gracefully: sends the queued output, then the reason if the version has a way to.
    pub fn close(&mut self, reason: CloseReason, bus: &mut Bus, turn: &mut Turn<'_>) {
        let text = match reason {
            CloseReason::Stale => "no packet came within 1.5 times the keep-alive",
            CloseReason::AdmissionTimeout => "the login did not complete in time",
            _ => reason.native().1,
        };
        self.end(reason, Violation::new(reason_code(reason), text), bus, turn);
    }

    /// Logs why a packet is refused, and closes the connection.
    pub(super) fn refuse(&mut self, violation: Violation, bus: &mut Bus, turn: &mut Turn<'_>) {
        let reason = match violation.reason {
            Reason::TOO_LARGE => CloseReason::PayloadTooLarge,
            Reason::UNSUPPORTED_VERSION => CloseReason::ProtocolVersion,
            Reason::SHUTTING_DOWN => CloseReason::Shutdown,
            Reason::NOT_AUTHORIZED => CloseReason::Disowned,
            Reason::UNAVAILABLE | Reason::BUSY | Reason::QUOTA_EXCEEDED => CloseReason::Throttled,
            _ => CloseReason::ProtocolError,
        };
        if bus.sinks.delivery.is_open(self.sender.id) {
            self.report(|| format!("MQTT error {:#04x}: {}", violation.reason.0, violation.text), bus, turn);
        }
        self.end(reason, violation, bus, turn);
    }

    /// Closes the connection of a client that has lost the permission for a subscription, because MQTT has no
    /// other way to tell it.
    pub fn revoke_subscription(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        self.refuse(
            Violation::new(Reason::NOT_AUTHORIZED, "a subscription is no longer permitted"),
            bus,
            turn,
        );
    }

    pub(super) fn end(&mut self, reason: CloseReason, why: Violation, bus: &mut Bus, turn: &mut Turn<'_>) {
        let id = self.sender.id;
        let Some(receiver) = bus.sinks.delivery.receivers.get(id).filter(|receiver| receiver.open) else {
            return;
        };
        let bytes_max = receiver.mqtt.as_ref().map(|output| output.packet_bytes_max);
        let bytes_max =
            bytes_max.or(self.login.as_ref().map(|login| login.packet_bytes_max)).unwrap_or(usize::MAX);
        let (mut details, mut packet) = (Vec::new(), Vec::new());
        if why.text.len() + ENDING_BYTES <= bytes_max {
            properties::put(properties::REASON_STRING, Value::Text(why.text), &mut details);
        }
        match (self.phase, why.reason) {
            (_, Reason::SUCCESS) => {}
            (Phase::Online, code) if self.version == Version::V5 => {
                encode::disconnect(disconnect_code(code), &details, &mut packet);
            }
            (Phase::Online, _) => {}
            // The version of a client that has sent nothing is unknown.
            (_, code)
                if self.login.is_some()
                    || self.version == Version::V5
                    || code == Reason::UNSUPPORTED_VERSION
                    || code == Reason::INVALID_CLIENT_ID =>
            {
                encode::connack(self.version, false, connack_code(code), &details, &mut packet);
            }
            _ => {}
        }
        bus.sinks.release_replies_of(id, turn);
        let partial = self.sender.take_partial(bus);
        bus.sinks.delivery.pool.give_partial(partial);
        self.sender.discard_deferred(&mut bus.sinks.memory);
        if (1..=bytes_max).contains(&packet.len()) {
            bus.sinks.delivery.send_reply(id, &packet, turn);
        }
        bus.end(id, reason, turn);
    }

    pub(super) fn disconnect(
        &mut self,
        reason: Reason,
        expiry_seconds: Option<u32>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        if let Some(seconds) = expiry_seconds {
            let session = self.session.as_mut().filter(|session| session.record.expiry_seconds > 0);
            Violation::protocol("a session without an expiry cannot get one at DISCONNECT")
                .when(seconds > 0 && session.is_none())?;
            if let Some(session) = session {
                session.record.expiry_seconds = seconds.min(bus.limits().mqtt.session_expiry_seconds_max);
            }
        }
        self.will.take_if(|_| reason == Reason::SUCCESS);
        self.close(CloseReason::Client, bus, turn);
        Ok(())
    }

    /// Starts what follows any close. The client continues until [`MqttClient::is_finished`].
    pub fn closed(&mut self, reason: CloseReason, bus: &mut Bus, turn: &mut Turn<'_>) {
        let was_online = match std::mem::replace(&mut self.phase, Phase::Closed) {
            Phase::Closed => return,
            phase => phase == Phase::Online,
        };
        // The I/O layer closes the connection of a revoked certificate without a dismissal.
        let has_lost_access =
            reason == CloseReason::Authorization || self.sender.principal.is_dismissed && ends_access(reason);
        self.will.take_if(|_| !was_online || has_lost_access);
        // The will is published while the client's credentials are valid.
        let expiry = self.sender.principal.expires().unwrap_or(u64::MAX);
        let due = after_seconds(self.will_delay_seconds(), turn)
            .min(Nanos(expiry.saturating_sub(bus.identity.unix_epoch_nanos)));
        if let Some(will) = &mut self.will
            && *will.due.get_or_insert(due) > turn.now
            && self.sender.principal.grant.is_some()
        {
            self.is_will_reviewed = true;
            turn.effects.notices.push(ControlEvent::DelayedWill { id: self.sender.id, is_waiting: true });
        }
        self.change = None;
        self.review_refusal(bus, turn);
        self.leave_all_groups(bus);
        self.close_session(was_online, bus, turn);
        if !self.is_finished() {
            self.wake(bus);
        }
    }

    /// The will is published when the session ends, if that comes before its delay.
    pub(super) fn will_delay_seconds(&self) -> u32 {
        let expiry_seconds = self.session.as_ref().map_or(0, |session| session.record.expiry_seconds);
        self.will.as_ref().map_or(0, |will| will.delay_seconds.min(expiry_seconds))
    }

    /// Publishes the will without its delay, once the connection has closed.
    pub fn hurry_will(&mut self, bus: &mut Bus) {
        if let Some(will) = &mut self.will {
            will.due = Some(Nanos(0));
        }
        self.wake(bus);
    }

    /// Gives a stored or delayed will the permissions and the expiry of a changed grant.
    pub fn amend_will(&mut self, grant: &Grant, bus: &mut Bus, turn: &mut Turn<'_>) {
        if let Some(slot) = &mut self.will_slot {
            slot.is_outdated = true;
            self.wake(bus);
        }
        let Some(will) = self.will.as_mut().filter(|_| self.is_will_reviewed) else { return };
        if let Some((expiry, _)) = grant.expiry {
            will.due = will.due.min(Some(Nanos(expiry.saturating_sub(bus.identity.unix_epoch_nanos))));
        }
        turn.charge(steps_of_text(grant.own_bytes()));
        self.sender.set_rights(grant.permissions.clone().map(Rc::new), bus);
        self.wake(bus);
    }

    /// Drops a delayed will whose user has lost access. If the grant ends for another reason, no later
    /// revocation would reach the will, so it is published now.
    pub fn dismiss_will(&mut self, reason: CloseReason, bus: &mut Bus) {
        if self.is_will_reviewed {
            self.will.take_if(|_| ends_access(reason));
            self.hurry_will(bus);
        }
    }

    /// Releases the grant once the delayed will is published or dropped.
    pub fn end_will_review(&mut self, turn: &mut Turn<'_>) {
        if self.will.is_none() && std::mem::take(&mut self.is_will_reviewed) {
            turn.effects.notices.push(ControlEvent::DelayedWill { id: self.sender.id, is_waiting: false });
        }
    }

    /// A stored will is only marked as due. Its slot publishes it.
    pub(super) fn publish_due_will(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        let Some(will) = self.will.as_mut().filter(|_| self.phase == Phase::Closed) else { return };
        will.due.take_if(|due| *due <= turn.now);
        if will.due.is_none() && self.will_slot.is_none() {
            self.publish_will(bus, turn);
        }
    }

    pub(super) fn publish_will(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        let Some(will) = self.will.take() else { return };
        // A login with such a will is refused, but version 0.4.0 has stored some.
        if will.is_task_request() {
            return self.report(|| "the will is not published: it is a task request".to_owned(), bus, turn);
        }
        // A reload does not reach a client whose connection is gone.
        self.sender.renew_rights(bus);
        let (properties, topic, payload) = (Properties(&will.properties), &will.topic, &will.payload);
        let publish = Publish { qos: will.qos, retain: will.retain, id: 0, topic, properties, payload };
        if let Err(violation) = self.publish(&publish, bus, turn) {
            self.report(|| format!("the will is not published: {}", violation.text), bus, turn);
        }
    }

    /// Whether a closed client has nothing left to do.
    pub fn is_finished(&self) -> bool {
        self.has_published_all() && self.successor.is_none()
    }

    pub(super) fn has_published_all(&self) -> bool {
        self.will.is_none() && self.will_slot.is_none() && self.pipeline.steps.is_empty() && self.is_stored()
    }

    /// Removes a finished client from the bus.
    pub fn release(&mut self, bus: &mut Bus) {
        bus.mqtt.release_client_id(self.sender.id, self.sender.account, &self.client_id);
        self.set_timer(None, bus);
    }
}

fn ends_access(dismissal: CloseReason) -> bool {
    matches!(dismissal, CloseReason::Authorization | CloseReason::Revoked | CloseReason::Disowned)
}

fn reason_code(reason: CloseReason) -> Reason {
    match reason {
        CloseReason::Client => Reason::SUCCESS,
        CloseReason::SocketError | CloseReason::Tls => Reason::UNSPECIFIED,
        CloseReason::ProtocolError | CloseReason::ClientError | CloseReason::NoHeaders => {
            Reason::PROTOCOL_ERROR
        }
        CloseReason::ProtocolVersion => Reason::UNSUPPORTED_VERSION,
        CloseReason::LineTooLong | CloseReason::PayloadTooLarge => Reason::TOO_LARGE,
        CloseReason::Stale => Reason::KEEP_ALIVE_TIMEOUT,
        CloseReason::Authorization | CloseReason::Revoked | CloseReason::Disowned => Reason::NOT_AUTHORIZED,
        CloseReason::Expired | CloseReason::AccountExpired => Reason::MAXIMUM_CONNECT_TIME,
        CloseReason::AdmissionTimeout
        | CloseReason::UnadmittedBytes
        | CloseReason::Memory
        | CloseReason::Throttled => Reason::BUSY,
        CloseReason::SlowConsumer
        | CloseReason::ConnectionsMax
        | CloseReason::AccountConnectionsMax
        | CloseReason::SubscriptionsMax => Reason::QUOTA_EXCEEDED,
        CloseReason::Shutdown => Reason::SHUTTING_DOWN,
        CloseReason::Kicked => Reason::ADMINISTRATIVE_ACTION,
        CloseReason::Rate => Reason::RATE_TOO_HIGH,
    }
}

/// The nearest reason that a CONNACK may have.
fn connack_code(reason: Reason) -> Reason {
    match reason {
        Reason::MAXIMUM_CONNECT_TIME | Reason::ADMINISTRATIVE_ACTION => Reason::NOT_AUTHORIZED,
        Reason::SHUTTING_DOWN | Reason::KEEP_ALIVE_TIMEOUT => Reason::UNAVAILABLE,
        Reason::TAKEN_OVER | Reason::RATE_TOO_HIGH => Reason::BUSY,
        _ => reason,
    }
}

fn disconnect_code(reason: Reason) -> Reason {
    if reason == Reason::UNAVAILABLE { Reason::BUSY } else { reason }
}

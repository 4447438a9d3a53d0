//! Clients of the native dialect.

mod commands;
mod handshake;
mod hello;
mod joined_batches;
mod publish;
mod receive;
mod stream_requests;
pub mod streams;

use super::sender::{Sender, Stage};
use crate::base::close_reason::CloseReason;
use crate::base::ids::{ConnectionId, Nanos};
use crate::budget::memory_accounting::MemoryKind;
use crate::bus::Bus;
use crate::delivery::receiver::Receiver;
use crate::event::Opening;
use crate::event::turn::Turn;
use crate::limits::Limits;
use crate::monitoring::incidents::Severity;
use crate::router::subjects::SubjectId;
use handshake::Handshake;
use ringbolt_protocol::limits::{CONTROL_BODY_BYTES_MAX, FRAME_BODY_BYTES_CEILING, SUBJECT_BYTES_MAX};
use ringbolt_protocol::native::control::{Close, Control, Ping, Refusal, RefusalCode};
use ringbolt_protocol::native::decode::DecodeLimits;
use ringbolt_protocol::native::header::FrameType;

/// Limits announced to a client. Only a grant can lower them while it is connected.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct AdvertisedLimits {
    pub payload_bytes_max: u32,
    pub subscriptions_max: u32,
}

#[derive(Debug)]
pub struct NativeClient {
    pub sender: Sender,
    pub handshake: Handshake,
    /// The limits in the WELCOME, or higher ones since.
    advertised: AdvertisedLimits,
    /// The frame limit, which is never lowered below the advertised one.
    limits: DecodeLimits,
    /// Messages already published from an interrupted batch.
    batch_done: u16,
    /// Messages that a rate limit dropped, modulo `u32::MAX`. The sender does not count them.
    rate_dropped: u32,
    /// Interned subjects, by the client's number.
    subjects: Vec<Option<SubjectId>>,
}

/// Fixed memory per connection, for input and output.
const CONNECTION_BYTES: usize = size_of::<Receiver>() + size_of::<NativeClient>() + 64;
/// Memory per interned subject, for both lookup directions.
const NUMBER_BYTES: usize = size_of::<Option<SubjectId>>() + 2 * size_of::<(SubjectId, u32)>();

impl NativeClient {
    pub fn new(id: ConnectionId, number: u64, opening: &Opening, now: Nanos) -> NativeClient {
        NativeClient {
            sender: Sender::new(id, number, Stage::AwaitingHello, opening, now),
            handshake: Handshake { nonce: opening.nonce, ..Handshake::default() },
            advertised: AdvertisedLimits::default(),
            // Nothing but a HELLO may come first.
            limits: DecodeLimits { body_bytes_max: CONTROL_BODY_BYTES_MAX },
            batch_done: 0,
            rate_dropped: 0,
            subjects: Vec::new(),
        }
    }

    /// Approximate memory use of an idle connection.
    pub fn own_bytes(&self) -> usize {
        CONNECTION_BYTES
            + self.subjects.capacity() * NUMBER_BYTES
            + self.sender.own_bytes()
            + self.handshake.name.len()
            + self.handshake.library.len()
    }

    #[inline]
    fn subject(&self, number: u32) -> Option<SubjectId> {
        self.subjects.get(number as usize).copied().flatten()
    }

    pub fn subjects(&self) -> impl Iterator<Item = SubjectId> {
        self.subjects.iter().copied().flatten()
    }

    /// Applies raised limits. Lowered limits do not affect a connected client.
    pub fn change_limits(&mut self, limits: &Limits) {
        if self.sender.is_deferred() {
            // Deferred input is checked against the old limits. This is called again afterwards.
            return;
        }
        self.take_limits(limits);
    }

    /// Applies raised limits and the grant's limits immediately.
    pub fn take_limits(&mut self, limits: &Limits) {
        let (advertised, principal) = (&mut self.advertised, &self.sender.principal);
        let payload_bytes_max = limits.payload_bytes_max.max(advertised.payload_bytes_max as usize);
        let subscriptions_max = limits.subscriptions_max.max(advertised.subscriptions_max as usize);
        advertised.payload_bytes_max = principal.payload_bytes_max(payload_bytes_max) as u32;
        advertised.subscriptions_max = principal.subscriptions_max(subscriptions_max) as u32;
        if self.sender.stage == Stage::Ready {
            let limits = decode_limits(limits, payload_bytes_max);
            self.limits.body_bytes_max = self.limits.body_bytes_max.max(limits.body_bytes_max);
        }
    }

    /// Closes gracefully, ending with a CLOSE frame.
    pub fn close(&mut self, reason: CloseReason, message: &str, bus: &mut Bus, turn: &mut Turn<'_>) {
        let id = self.sender.id;
        if !bus.sinks.delivery.is_open(id) {
            return;
        }
        let partial = self.sender.take_partial(bus);
        bus.sinks.delivery.pool.give_partial(partial);
        self.sender.discard_deferred(&mut bus.sinks.memory);
        self.unpin_subjects(bus);
        if reason == CloseReason::Client {
            bus.sinks.release_replies_of(id, turn);
        }
        let frame = Control::Close(Close { correlation_id: 0, code: reason.native().0, message });
        bus.sinks.delivery.send_control(id, &frame, turn);
        bus.end(id, reason, turn);
    }

    /// Releases all interned subjects.
    pub fn unpin_subjects(&mut self, bus: &mut Bus) {
        let namespace = bus.accounts.namespace(self.sender.account);
        bus.sinks.memory.subtract(MemoryKind::Connections, self.subjects.capacity() * NUMBER_BYTES);
        for subject in std::mem::take(&mut self.subjects).into_iter().flatten() {
            namespace.subjects.unpin(subject);
            assert!(bus.interned_subjects > 0, "accounting underflow");
            bus.interned_subjects -= 1;
        }
    }

    pub fn ping(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        let ping = Control::Ping(Ping { correlation_id: 0 });
        bus.sinks.delivery.send_control(self.sender.id, &ping, turn);
    }

    fn violation(&mut self, message: &str, bus: &mut Bus, turn: &mut Turn<'_>) {
        let log_line = || format!("Client parser ERROR: {message}");
        bus.incidents.report(self.sender.id, Severity::Error, true, log_line, turn);
        self.close(CloseReason::ProtocolError, message, bus, turn);
    }

    /// Sends a refusal. `about` is the frame's correlation id and the id that it concerns.
    pub(super) fn refuse(
        &mut self,
        frame_type: FrameType,
        about: (u64, u32),
        (code, message): (RefusalCode, &str),
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        let (correlation_id, id) = about;
        let refusal = Refusal { correlation_id, code, frame_type, id, message };
        bus.sinks.delivery.send_control(self.sender.id, &Control::Refusal(refusal), turn);
    }
}

/// The frame size limit. A NATS client's subject may be as long as a control line.
fn decode_limits(limits: &Limits, payload_bytes_max: usize) -> DecodeLimits {
    let subject_bytes_max = limits.control_line_bytes_max.max(SUBJECT_BYTES_MAX);
    let overhead = 2 * (subject_bytes_max + 8);
    debug_assert!(payload_bytes_max + overhead <= FRAME_BODY_BYTES_CEILING as usize, "frame too large");
    DecodeLimits { body_bytes_max: (payload_bytes_max + overhead) as u32 }
}

//! Clients of the NATS protocol.
//!
//! Behaviour follows nats-server. `docs/reference/nats-compatibility.md` lists the differences.

mod blocks;
mod commands;
mod publish;
mod receive;
mod replies;
mod violations;

use super::sender::{Sender, Stage};
use crate::base::ids::{ConnectionId, Nanos};
use crate::bus::Bus;
use crate::delivery::receiver::Receiver;
use crate::event::turn::Turn;
use crate::event::{Opening, Transport};
use crate::router::subjects::SubjectId;
use ringbolt_protocol::nats::{Connect, ParseLimits};

#[derive(Debug)]
pub struct NatsClient {
    pub sender: Sender,
    pub options: Connect,
    limits: ParseLimits,
    /// The previous limits, if they changed during an incomplete operation.
    previous_limits: Option<Box<ParseLimits>>,
    /// The subject last published to: most clients stay with one.
    last_subject: SubjectId,
    /// The next subject is probably the same. Otherwise comparing them is a waste.
    repeats_subject: bool,
    /// Announce changed limits or URLs after the next `PONG`. Clients expect no `INFO` before the first.
    needs_info: bool,
    has_pinged: bool,
    /// For the client to sign, in hexadecimal.
    nonce: u128,
    round_trip: RoundTrip,
}

/// Round-trip time, measured from `INFO` to `CONNECT` and later from `PING` to `PONG`.
#[derive(Debug)]
struct RoundTrip {
    /// The start of the current measurement.
    began: Option<Nanos>,
    /// The last round-trip time, or 0 before the first measurement.
    nanos: u64,
}

/// Fixed memory per connection, for input and output.
const CONNECTION_BYTES: usize = size_of::<Receiver>() + size_of::<NatsClient>() + 64;

impl NatsClient {
    /// Approximate memory use of an idle connection.
    pub fn own_bytes(&self) -> usize {
        CONNECTION_BYTES + self.options.own_bytes() + self.sender.own_bytes()
    }

    pub fn new(id: ConnectionId, number: u64, opening: &Opening, bus: &Bus, now: Nanos) -> NatsClient {
        let limits = bus.limits();
        // Without authentication, `CONNECT` is optional.
        let stage = if bus.accounts.access().required(opening.transport) {
            Stage::AwaitingHello
        } else {
            Stage::Ready
        };
        NatsClient {
            sender: Sender::new(id, number, stage, opening, now),
            options: Connect::default(),
            limits: ParseLimits {
                line_bytes_max: limits.control_line_bytes_max,
                payload_bytes_max: limits.payload_bytes_max,
                headers: false,
            },
            previous_limits: None,
            last_subject: SubjectId::NONE,
            repeats_subject: true,
            needs_info: false,
            has_pinged: false,
            nonce: opening.nonce,
            round_trip: RoundTrip { began: Some(now), nanos: 0 },
        }
    }

    /// Applies new limits from the next operation on.
    pub fn change_limits(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        if self.sender.is_deferred() {
            // Deferred input is checked against the old limits. This is called again afterwards.
            return;
        }

        if !self.sender.partial().is_empty() {
            self.previous_limits.get_or_insert_with(|| Box::new(self.limits));
        }
        self.limits.line_bytes_max = bus.limits().control_line_bytes_max;
        if self.take_payload_limit(bus) {
            self.send_info_again(false, bus, turn);
        }
    }

    /// Returns whether the limit changed.
    fn take_payload_limit(&mut self, bus: &Bus) -> bool {
        let most = self.sender.principal.payload_bytes_max(bus.limits().payload_bytes_max);
        std::mem::replace(&mut self.limits.payload_bytes_max, most) != most
    }

    /// The last round-trip time, or 0 before the first measurement.
    pub fn round_trip_nanos(&self) -> u64 {
        self.round_trip.nanos
    }

    /// Restarts the measurement, to exclude a TLS handshake.
    pub fn begin_round_trip(&mut self, now: Nanos) {
        self.round_trip.began = Some(now);
    }

    #[inline]
    fn end_round_trip(&mut self, now: Nanos) {
        if let Some(began) = self.round_trip.began.take() {
            self.round_trip.nanos = now.since(began).max(1);
        }
    }

    fn is_websocket(&self) -> bool {
        self.sender.transport == Transport::WebSocket
    }

    fn nonce(&self) -> String {
        format!("{:032x}", self.nonce)
    }
}

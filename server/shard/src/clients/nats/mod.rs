//! Clients that speak the NATS protocol: what their operations do, and what they are answered.
//!
//! The rules are those of nats-server; `docs/reference/nats-compatibility.md` names the differences.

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
    /// Those an operation was begun under that is still unfinished, if they have changed since.
    begun_under: Option<Box<ParseLimits>>,
    /// The subject last published to: most clients stay with one.
    last_subject: SubjectId,
    /// It is told its own limit of payloads with the next `PONG`: before the first, clients expect no `INFO`.
    owes_info: bool,
    /// For the client to sign, in hexadecimal.
    nonce: u128,
    round_trip: RoundTrip,
}

/// How long a client takes to answer: at first `INFO`, with `CONNECT`, then `PING`.
#[derive(Debug)]
struct RoundTrip {
    /// When it was sent what it has not answered.
    began: Option<Nanos>,
    /// Of its last answer; 0 before the first.
    nanos: u64,
}

/// What a client takes in the tables that it stands in, both halves of it.
const CONNECTION_BYTES: usize = size_of::<Receiver>() + size_of::<NatsClient>() + 64;

impl NatsClient {
    /// Memory it takes, roughly, that says nothing and is sent nothing.
    pub fn own_bytes(&self) -> usize {
        CONNECTION_BYTES + self.options.own_bytes() + self.sender.own_bytes()
    }

    pub fn new(id: ConnectionId, number: u64, opening: &Opening, bus: &Bus, now: Nanos) -> NatsClient {
        let limits = bus.limits();
        // Who need not say who it is may speak at once.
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
            begun_under: None,
            last_subject: SubjectId::NONE,
            owes_info: false,
            nonce: opening.nonce,
            round_trip: RoundTrip { began: Some(now), nanos: 0 },
        }
    }

    /// What it is told holds from its next operation on.
    pub fn change_limits(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        if self.sender.waits() {
            // What it said is judged by what it was told then; it is asked again when that is done.
            return;
        }

        if !self.sender.partial().is_empty() {
            self.begun_under.get_or_insert_with(|| Box::new(self.limits));
        }
        self.limits.line_bytes_max = bus.limits().control_line_bytes_max;
        if self.take_payload_limit(bus) {
            self.send_info_again(false, bus, turn);
        }
    }

    /// Returns whether that has changed.
    fn take_payload_limit(&mut self, bus: &Bus) -> bool {
        let most = self.sender.principal.payload_bytes_max(bus.limits().payload_bytes_max);
        std::mem::replace(&mut self.limits.payload_bytes_max, most) != most
    }

    /// How long it took to answer last; 0 before it has.
    pub fn round_trip_nanos(&self) -> u64 {
        self.round_trip.nanos
    }

    /// What it is asked from here on is not answered later for a handshake.
    pub fn begin_round_trip(&mut self, now: Nanos) {
        self.round_trip.began = Some(now);
    }

    /// It has answered.
    #[inline]
    fn end_round_trip(&mut self, now: Nanos) {
        if let Some(began) = self.round_trip.began.take() {
            self.round_trip.nanos = now.since(began).max(1);
        }
    }

    fn comes_by_websocket(&self) -> bool {
        self.sender.transport == Transport::WebSocket
    }

    fn nonce(&self) -> String {
        format!("{:032x}", self.nonce)
    }
}

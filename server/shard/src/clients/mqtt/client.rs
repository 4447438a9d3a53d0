//! The state of an MQTT client.

use super::id_set::IdSet;
use super::record::Subscriber;
use super::state::{Change, Defining, Member, Pipeline, Replays, Session, Step};
use super::will_state::WillSlot;
use crate::auth::Protocol;
use crate::base::ids::{ConnectionId, Nanos};
use crate::base::task_requests::is_task_request;
use crate::bus::Bus;
use crate::bus::mqtt::store_requests::StoreRequest;
use crate::clients::sender::{Sender, Stage};
use crate::cluster::notes::MqttClaim;
use crate::delivery::mqtt_output::MqttOutput;
use crate::delivery::receiver::Receiver;
use crate::event::Opening;
use crate::event::turn::Turn;
use crate::monitoring::incidents::Severity;
use crate::router::subjects::SubjectId;
use ringbolt_protocol::mqtt::topic::subject_of;
use ringbolt_protocol::mqtt::{AckKind, Qos, Reason, Version, encode};
use std::rc::Rc;

pub(super) const ALIASES_MAX: u16 = 64;
/// A write to the store may hold a message twice, and has a limit of 32 MiB.
pub(super) const STORED_BYTES_MAX: usize = 15 << 20;
/// Fixed memory per connection, for input and output.
const CONNECTION_BYTES: usize =
    size_of::<Receiver>() + size_of::<MqttClient>() + size_of::<MqttOutput>() + 160;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// The client has yet to send its CONNECT, or that is being verified.
    Connecting,
    /// The stored session is being read.
    Reading,
    /// The session is being taken over in the store and on the other shards.
    Claiming,
    Online,
    Closed,
}

/// What a CONNECT has asked for, until it is answered.
#[derive(Debug)]
pub(super) struct Login {
    pub receive_max: u16,
    pub packet_bytes_max: usize,
    /// The requested lifetime of the session after the connection.
    pub expiry_seconds: u32,
    pub is_id_assigned: bool,
    pub has_claimed: bool,
    pub has_session: bool,
    /// How often another connection has written the session first.
    pub conflicts: u8,
    /// What is missing of the answers to the claim of the client id.
    pub awaited_shares: u64,
}

#[derive(Debug)]
pub(super) struct Will {
    pub qos: Qos,
    pub retain: bool,
    pub topic: Vec<u8>,
    pub properties: Vec<u8>,
    pub payload: Vec<u8>,
    pub delay_seconds: u32,
    /// Set from the close of the connection until the delay has passed.
    pub due: Option<Nanos>,
}

#[derive(Debug)]
pub struct MqttClient {
    pub sender: Sender,
    /// Empty before the CONNECT.
    pub client_id: Rc<str>,
    pub version: Version,
    pub keep_alive_seconds: u16,
    pub(super) is_bridge: bool,
    /// The user name of a login that has not succeeded.
    pub claimed_user: Box<str>,
    pub(super) phase: Phase,
    pub(super) login: Option<Box<Login>>,
    pub(super) starts_clean: bool,
    /// Orders the connections with one client id.
    pub(super) claim_token: u64,
    pub(super) claimed_at: Nanos,
    /// The claim of a later connection, which is answered when this one has published everything.
    pub(super) successor: Option<Box<MqttClaim>>,
    pub(super) nonce: u64,
    pub(super) store_id: u64,
    pub(super) will: Option<Box<Will>>,
    pub(super) will_slot: Option<Box<WillSlot>>,
    /// The auth service keeps the grant of this closed connection under review, for its delayed will.
    pub(super) is_will_reviewed: bool,
    /// The topics by alias, from 1.
    pub(super) aliases: Vec<Box<[u8]>>,
    /// The subject last published to: most clients stay with one.
    pub(super) last_subject: SubjectId,
    /// The ids of the client's QoS 2 messages that await their PUBREL.
    pub(super) received: IdSet,
    pub(super) pipeline: Pipeline,
    pub(super) change: Option<Box<Change>>,
    pub(super) session: Option<Box<Session>>,
    /// The user of a client that may have a stored session, as of its login.
    pub(super) subscriber: Option<Subscriber>,
    pub(super) replays: Replays,
    pub(super) members: Vec<Member>,
    pub(super) defining: Option<Defining>,
    /// Numbers the client's pulls, memberships and writes.
    pub(super) serial: u32,
    /// This client has paused its own input.
    pub(super) is_paused: bool,
    /// The client's entry in the bus's timers.
    pub(super) timer: Option<Nanos>,
    /// When to try again what an outbox or backpressure has held up.
    pub(super) retry_at: Option<Nanos>,
    /// The memory beyond the fixed part, as last accounted for.
    pub(super) counted_bytes: usize,
}

impl Will {
    pub(super) fn is_task_request(&self) -> bool {
        let mut subject = String::new();
        subject_of(&self.topic, &mut subject).is_ok() && is_task_request(&subject)
    }
}

impl MqttClient {
    pub fn new(id: ConnectionId, number: u64, opening: &Opening, now: Nanos) -> MqttClient {
        let mut sender = Sender::new(id, number, Stage::AwaitingHello, opening, now);
        sender.protocol = Protocol::Mqtt;
        MqttClient {
            sender,
            client_id: Rc::default(),
            version: Version::V3_1_1,
            keep_alive_seconds: 0,
            is_bridge: false,
            claimed_user: Box::default(),
            phase: Phase::Connecting,
            login: None,
            starts_clean: false,
            claim_token: 0,
            claimed_at: now,
            successor: None,
            nonce: opening.nonce as u64,
            store_id: 0,
            will: None,
            will_slot: None,
            is_will_reviewed: false,
            aliases: Vec::new(),
            last_subject: SubjectId::NONE,
            received: IdSet::default(),
            pipeline: Pipeline::default(),
            change: None,
            session: None,
            subscriber: None,
            replays: Replays::default(),
            members: Vec::new(),
            defining: None,
            serial: 0,
            is_paused: false,
            timer: None,
            retry_at: None,
            counted_bytes: 0,
        }
    }

    /// Approximate memory use.
    pub fn own_bytes(&self) -> usize {
        CONNECTION_BYTES + self.sender.own_bytes() + self.counted_bytes
    }

    /// Recounts the memory of the pipeline, and returns it.
    pub fn check(&self, bus: &Bus) -> usize {
        let Pipeline { steps, done, writing, refusal, bytes } = &self.pipeline;
        let all = steps.iter().chain(refusal.iter().flat_map(|refusal| &refusal.steps));
        assert_eq!(*bytes, all.map(Step::bytes).sum::<usize>(), "bytes of an MQTT pipeline");
        assert!(
            done + writing.map_or(0, |writing| writing.steps) <= steps.len(),
            "steps of an MQTT pipeline"
        );
        assert!(self.timer.is_none_or(|at| bus.mqtt.timers.contains(&(at, self.sender.id))), "an MQTT timer");
        self.replays.page.check();
        self.members.iter().for_each(|member| member.inbox.check());
        self.session.iter().for_each(|session| session.queue.inbox.check());
        *bytes
    }

    pub(super) fn next_serial(&mut self) -> u32 {
        self.serial = self.serial.wrapping_add(1);
        self.serial
    }

    pub(super) fn ask(&self, request: StoreRequest, bus: &mut Bus) {
        bus.ask_mqtt_store(self.sender.id, self.sender.account, request);
    }

    /// Has the client continue in the next turn.
    pub(super) fn wake(&self, bus: &mut Bus) {
        bus.mqtt.ready.push_back((self.sender.id, None));
    }

    pub(super) fn send(&self, write: impl FnOnce(&mut Vec<u8>), bus: &mut Bus, turn: &mut Turn<'_>) {
        bus.sinks.delivery.write_reply(self.sender.id, write, turn);
    }

    pub(super) fn send_ack(
        &self,
        kind: AckKind,
        id: u16,
        reason: Reason,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        self.send(|out| encode::ack(self.version, kind, id, reason, out), bus, turn);
    }

    /// Logs a repeatable client error, within the connection's log limit.
    pub(super) fn report(&mut self, log_line: impl FnOnce() -> String, bus: &mut Bus, turn: &mut Turn<'_>) {
        let may = self.sender.lines.take_one(turn.now);
        bus.incidents.report(self.sender.id, Severity::Error, may, log_line, turn);
    }

    /// The limit on a message's header block and payload.
    pub(super) fn payload_bytes_max(&self, bus: &Bus) -> usize {
        self.sender.principal.payload_bytes_max(bus.limits().payload_bytes_max).min(STORED_BYTES_MAX)
    }
}

/// Whether a message fits in one write with its copies for other regions. It is stored twice if it is both
/// queued and retained.
pub(super) fn fits_in_write(bytes: usize, is_stored_twice: bool, regions: usize) -> bool {
    bytes * regions <= if is_stored_twice { STORED_BYTES_MAX } else { 2 * STORED_BYTES_MAX }
}

pub(super) fn unix_millis(bus: &Bus, turn: &Turn<'_>) -> u64 {
    (bus.identity.unix_epoch_nanos + turn.now.0) / 1_000_000
}

/// The latest that the time can be. What is stored ages from it, so that no correction of the clock ends it
/// early. The store's own TTL still applies.
pub(super) fn latest_unix_millis(bus: &Bus, turn: &Turn<'_>) -> u64 {
    unix_millis(bus, turn) + bus.sinks.delivery.clock.lag_max / 1_000_000
}

pub(super) fn after_seconds(seconds: u32, turn: &Turn<'_>) -> Nanos {
    Nanos(turn.now.0 + u64::from(seconds) * 1_000_000_000)
}

//! Carries frames over links, in pieces that fit any payload limit. Only a link's own shard writes them, so
//! the pieces of two frames never mix.

use crate::base::ids::{AccountId, ConnectionId, Nanos, PublisherId};
use crate::base::reserved::MQTT_FRAMES;
use crate::budget::steps::steps_of;
use crate::bus::Bus;
use crate::clients::link::ADDED_HEADER_BYTES;
use crate::cluster::link::{Link, LinkId, MQTT_STORE_GROUP};
use crate::cluster::notes::{FrameStage, MqttFrame, Note};
use crate::event::turn::Turn;
use crate::message::{Message, Payload, Publication};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A piece starts with its offset and the length of its frame, as two postcard numbers.
const HEAD_BYTES_MAX: usize = 10;
const PIECE_BYTES_MAX: usize = 32 << 10;
/// The limit of a write to a store.
const FRAME_BYTES_MAX: usize = 32 << 20;
/// The interval at which a congested link is tried again.
const RETRY_NANOS: u64 = 2_000_000;

pub(super) fn send(link: &Link, account: AccountId, bytes: Vec<u8>, bus: &mut Bus, turn: &mut Turn<'_>) {
    // Nothing may follow a shard's fence.
    if bus.draining && link.id.shard != bus.sinks.own {
        return;
    }
    turn.charge(steps_of(bytes.len()));
    let frame = MqttFrame { stage: FrameStage::Outgoing, link: link.id, account, bytes };
    bus.tell_shard(link.id.shard, Note::MqttFrame(frame), turn);
}

/// Whether a link that holds `own` of `all` bytes may have more. Half of the memory is left for links that
/// hold little.
pub(super) fn has_capacity(own: usize, all: usize, bus: &Bus) -> bool {
    let bytes_max = bus.limits().memory_bytes_max / 8;
    all < bytes_max / 2 || all < bytes_max && own < bytes_max / 64
}

#[derive(Debug, Default)]
struct Port {
    outgoing: VecDeque<MqttFrame>,
    /// The part of the first outgoing frame that is sent.
    sent_bytes: usize,
    outgoing_bytes: usize,
    incoming: Vec<u8>,
}

impl Port {
    fn bytes(&self) -> usize {
        self.outgoing_bytes + self.incoming.len()
    }
}

#[derive(Debug, Default)]
pub(super) struct Transport {
    ports: BTreeMap<LinkId, Port>,
    /// The links with outgoing frames.
    timers: BTreeSet<(Nanos, LinkId)>,
    bytes: usize,
}

impl Transport {
    pub fn queue(&mut self, frame: MqttFrame, bus: &Bus, turn: &Turn<'_>) {
        let port = self.ports.entry(frame.link).or_default();
        if !has_capacity(port.bytes(), self.bytes, bus) {
            return;
        }
        if port.outgoing.is_empty() {
            self.timers.insert((turn.now, frame.link));
        }
        self.bytes += frame.bytes.len();
        port.outgoing_bytes += frame.bytes.len();
        port.outgoing.push_back(frame);
    }

    /// Adds a piece, and returns its frame if that is complete. A frame with a gap is dropped.
    pub fn join(&mut self, piece: &MqttFrame, bus: &Bus) -> Option<Vec<u8>> {
        let ((offset, length), bytes) = postcard::take_from_bytes::<(usize, usize)>(&piece.bytes).ok()?;
        let port = self.ports.entry(piece.link).or_default();
        let mut frame = std::mem::take(&mut port.incoming);
        self.bytes -= frame.len();
        if offset == 0 {
            frame = Vec::new();
        }
        if offset != frame.len() || length > FRAME_BYTES_MAX {
            return None;
        }
        frame.extend_from_slice(bytes);
        if frame.len() >= length {
            return Some(frame);
        }
        if has_capacity(frame.len(), self.bytes, bus) {
            self.bytes += frame.len();
            port.incoming = frame;
        }
        None
    }

    pub fn forget(&mut self, link: LinkId) {
        self.bytes -= self.ports.remove(&link).map_or(0, |port| port.bytes());
    }

    /// Sends one piece. Returns false if none is due.
    pub fn step(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        let Some(&(_, id)) = self.timers.first().filter(|&&(at, _)| at <= turn.now || bus.draining) else {
            return false;
        };
        self.timers.pop_first();
        let Some((port, link)) = self.ports.get_mut(&id).zip(bus.sinks.links.directory.get(&id)) else {
            return true;
        };
        if link.is_congested.get() && !bus.draining {
            self.timers.insert((Nanos(turn.now.0 + RETRY_NANOS), id));
            return true;
        }
        let MqttFrame { account, bytes, .. } = &port.outgoing[0];
        let fitting = link.payload_bytes_max.saturating_sub(ADDED_HEADER_BYTES + HEAD_BYTES_MAX);
        let end = bytes.len().min(port.sent_bytes + fitting.clamp(1, PIECE_BYTES_MAX));
        let mut piece =
            postcard::to_io(&(port.sent_bytes, bytes.len()), Vec::new()).expect("a vector takes everything");
        piece.extend_from_slice(&bytes[port.sent_bytes..end]);
        turn.charge(2 * steps_of(piece.len()));
        let publication = &Publication {
            publisher: PublisherId { shard: bus.sinks.own, connection: ConnectionId::NOBODY },
            account: *account,
            payload: Payload::Copied(&piece),
            ..Publication::EMPTY
        };
        let message = &Message { subject: MQTT_FRAMES, publication };
        bus.sinks.reply_on_link(id, MQTT_STORE_GROUP.as_bytes(), message, turn);
        port.sent_bytes = end;
        if end == bytes.len() {
            self.bytes -= end;
            port.outgoing_bytes -= end;
            port.sent_bytes = 0;
            port.outgoing.pop_front();
        }
        if !port.outgoing.is_empty() {
            self.timers.insert((turn.now, id));
        }
        true
    }

    pub fn due(&self) -> Option<Nanos> {
        self.timers.first().map(|&(at, _)| at)
    }

    pub fn check(&self) {
        assert_eq!(self.bytes, self.ports.values().map(Port::bytes).sum::<usize>(), "bytes of MQTT frames");
    }
}

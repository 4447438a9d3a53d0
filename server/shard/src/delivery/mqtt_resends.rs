//! Sends a PUBLISH or a PUBREL again if its acknowledgement is missing after `mqtt_ack_wait`.

use crate::base::ids::Nanos;
use crate::budget::steps::steps_of;
use crate::event::turn::Turn;
use crate::limits::Limits;
use ringbolt_protocol::mqtt::encode::{self, PublishHead};
use ringbolt_protocol::mqtt::{AckKind, Reason, Version};
use std::collections::VecDeque;

/// A client gets no further QoS 1 or 2 message while its copies take more memory.
const COPIES_BYTES_MAX: usize = 1 << 20;
/// The interval at which a full outbox is tried again.
const OUTBOX_RETRY_NANOS: u64 = 100_000_000;

#[derive(Debug)]
struct Unacknowledged {
    id: u16,
    due: Nanos,
    packet: Vec<u8>,
}

impl Unacknowledged {
    fn bytes(&self) -> usize {
        2 * size_of::<Unacknowledged>() + self.packet.len()
    }
}

/// Copies of a client's unacknowledged packets, in the order in which they are due.
#[derive(Debug)]
pub struct Resends {
    wait_nanos: u64,
    /// No copy is due before this time, including those that are added meanwhile.
    check_at: Nanos,
    copies: VecDeque<Unacknowledged>,
    bytes: usize,
    bytes_max: usize,
}

impl Resends {
    /// Returns `None` without the setting, and for version 5, which forbids it (4.4.0-1).
    pub fn new(version: Version, limits: &Limits, now: Nanos) -> Option<Box<Resends>> {
        let wait_nanos = limits.mqtt.ack_wait_nanos.filter(|_| version != Version::V5)?;
        Some(Box::new(Resends {
            wait_nanos,
            check_at: Nanos(now.0 + wait_nanos),
            copies: VecDeque::new(),
            bytes: 0,
            bytes_max: COPIES_BYTES_MAX.min(limits.outbox_bytes_max / 4),
        }))
    }

    #[cold]
    pub(super) fn keep_publish(&mut self, head: PublishHead<'_>, payload: &[u8], turn: &mut Turn<'_>) {
        turn.charge(steps_of(payload.len()));
        let mut packet = Vec::with_capacity(head.packet_bytes(payload.len()));
        PublishHead { is_duplicate: true, ..head }.put(payload.len(), &mut packet);
        packet.extend_from_slice(payload);
        self.keep(head.id, packet, turn.now);
    }

    /// Call this when the exchange of a packet id has moved on or ended.
    pub fn on_progress(&mut self, id: u16, is_released: bool, turn: &mut Turn<'_>) {
        self.forget(id, turn);
        if is_released {
            let mut packet = Vec::new();
            encode::ack(Version::V3_1_1, AckKind::PubRel, id, Reason::SUCCESS, &mut packet);
            self.keep(id, packet, turn.now);
        }
    }

    fn keep(&mut self, id: u16, packet: Vec<u8>, now: Nanos) {
        let copy = Unacknowledged { id, due: Nanos(now.0 + self.wait_nanos), packet };
        self.bytes += copy.bytes();
        self.copies.push_back(copy);
    }

    fn forget(&mut self, id: u16, turn: &mut Turn<'_>) {
        let index = self.copies.iter().position(|copy| copy.id == id);
        turn.charge(index.unwrap_or(self.copies.len()) / 16);
        self.bytes -= index.and_then(|index| self.copies.remove(index)).map_or(0, |copy| copy.bytes());
        if self.copies.is_empty() {
            self.copies = VecDeque::new();
        }
    }

    /// Returns the next packet to send again, or else sets the time of the next check.
    pub(super) fn take_due(&mut self, queued_bytes: usize, now: Nanos) -> Option<Vec<u8>> {
        self.check_at = self.copies.front().map_or(Nanos(now.0 + self.wait_nanos), |copy| copy.due);
        if self.check_at > now {
            return None;
        }
        if queued_bytes > self.bytes_max {
            self.check_at = Nanos(now.0 + OUTBOX_RETRY_NANOS);
            return None;
        }
        self.copies.rotate_left(1);
        let copy = self.copies.back_mut()?;
        copy.due = Nanos(now.0 + self.wait_nanos);
        Some(copy.packet.clone())
    }

    pub(super) fn check_at(&self) -> Nanos {
        self.check_at
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes > self.bytes_max
    }
}

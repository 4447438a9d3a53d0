//! Memory accounting by category, and the queue of clients that wait for memory to reassemble a large
//! message. Outboxes and ack groups keep their own totals.

use crate::base::ids::ConnectionId;
use std::collections::BTreeMap;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemoryKind {
    /// Partly received small messages.
    Partial,
    /// Client input that waits for a later turn or for memory.
    Deferred,
    /// Partly received large messages, at their full size.
    Reassembly,
    /// Local subscriptions and the interest of other shards.
    Interest,
    /// Per-connection state.
    Connections,
    /// Queued large fan-outs and their subscriber lists.
    FanOuts,
    /// Dead letters, message ids and tracked requests, as of the last tick. These grow slowly and have their
    /// own limits.
    Others,
    /// Messages by which paused publishers have exceeded the stream windows. They count against the memory
    /// for reassembly, or else every publisher could add one large message.
    Streams,
}

impl MemoryKind {
    pub const ALL: [MemoryKind; 8] = [
        MemoryKind::Partial,
        MemoryKind::Deferred,
        MemoryKind::Reassembly,
        MemoryKind::Interest,
        MemoryKind::Connections,
        MemoryKind::FanOuts,
        MemoryKind::Others,
        MemoryKind::Streams,
    ];
}

/// The amount that a client may always use.
pub const OWN_BYTES_MIN: usize = 4 << 10;

/// Whether a client that uses `own` may add `more`, when all clients use `taken` of `most`. Beyond a small
/// minimum, it may use no more than remains free, so that no client takes everything.
pub fn may_have(own: usize, more: usize, taken: usize, most: usize) -> bool {
    own + more <= most.saturating_sub(taken).max(OWN_BYTES_MIN)
}

/// A position in the queue for memory. Tickets increase.
pub type Ticket = u64;

#[derive(Debug, Default)]
pub struct MemoryAccounting {
    bytes: [usize; MemoryKind::ALL.len()],
    total: usize,
    /// Waiting connections and their message sizes, in arrival order.
    queue: BTreeMap<Ticket, (ConnectionId, usize)>,
    tickets: Ticket,
    /// Reservations for connections that have left the queue but not resumed yet.
    reserved: BTreeMap<Ticket, usize>,
    reserved_bytes: usize,
    /// Memory to be granted to the newest waiters first.
    overtaking_bytes: usize,
}

impl MemoryAccounting {
    pub fn add(&mut self, kind: MemoryKind, bytes: usize) {
        self.bytes[kind as usize] += bytes;
        self.total += bytes;
    }

    pub fn subtract(&mut self, kind: MemoryKind, bytes: usize) {
        let of_kind = &mut self.bytes[kind as usize];
        assert!(*of_kind >= bytes, "accounting underflow");
        *of_kind -= bytes;
        self.total -= bytes;
    }

    pub fn set(&mut self, kind: MemoryKind, bytes: usize) {
        self.subtract(kind, self.of(kind));
        self.add(kind, bytes);
    }

    pub fn of(&self, kind: MemoryKind) -> usize {
        self.bytes[kind as usize]
    }

    #[inline]
    pub fn total(&self) -> usize {
        self.total
    }

    /// Whether a message of this size may be reassembled now. One message is always allowed. Otherwise the
    /// client gets a ticket, which it holds until it is admitted or leaves the queue.
    pub fn may_reassemble(
        &mut self,
        ticket: &mut Option<Ticket>,
        id: ConnectionId,
        bytes: usize,
        bytes_max: usize,
    ) -> bool {
        if let Some(number) = *ticket {
            let reserved = self.reserved.contains_key(&number);
            if reserved {
                self.cancel_ticket(ticket);
            }
            return reserved;
        }
        if self.queue.is_empty() {
            // A new queue starts without credit for overtaking.
            self.overtaking_bytes = 0;
            if self.has_room_for(bytes, bytes_max) {
                return true;
            }
        }
        self.queue.insert(self.tickets, (id, bytes));
        *ticket = Some(self.tickets);
        self.tickets += 1;
        false
    }

    #[inline]
    pub fn has_waiters(&self) -> bool {
        !self.queue.is_empty()
    }

    pub fn waiter_count(&self) -> usize {
        self.queue.len()
    }

    /// Reserves memory for the next waiter, if it fits. The caller must schedule that connection.
    pub fn admit_next(&mut self, bytes_max: usize) -> Option<ConnectionId> {
        let last = self.queue.last_key_value().filter(|&(_, &(_, bytes))| bytes <= self.overtaking_bytes);
        let (&number, &(id, bytes)) = last.or(self.queue.first_key_value())?;
        if !self.has_room_for(bytes, bytes_max) {
            return None;
        }
        self.overtaking_bytes -= if last.is_some() { bytes } else { 0 };
        self.queue.remove(&number);
        self.reserved.insert(number, bytes);
        self.reserved_bytes += bytes;
        Some(id)
    }

    /// Records that a client stalled while holding `bytes`. The queue may be full of such clients, so half of
    /// that memory goes to the newest waiters.
    pub fn note_stalled(&mut self, bytes: usize) {
        self.overtaking_bytes += bytes.div_ceil(2);
    }

    /// Cancels a ticket and its reservation.
    pub fn cancel_ticket(&mut self, ticket: &mut Option<Ticket>) {
        let Some(number) = ticket.take() else { return };
        self.queue.remove(&number);
        self.reserved_bytes -= self.reserved.remove(&number).unwrap_or(0);
    }

    pub fn waiting(&self) -> impl Iterator<Item = ConnectionId> {
        self.queue.values().map(|&(id, _)| id)
    }

    fn has_room_for(&self, bytes: usize, bytes_max: usize) -> bool {
        let taken = self.of(MemoryKind::Reassembly) + self.of(MemoryKind::Streams) + self.reserved_bytes;
        taken == 0 || taken + bytes <= bytes_max
    }

    /// Compares the totals with a recount.
    pub fn check(&self, counted: [usize; MemoryKind::ALL.len()]) {
        assert_eq!(self.bytes, counted, "memory by kind: {:?}", MemoryKind::ALL);
        assert_eq!(self.total, counted.iter().sum::<usize>(), "memory of all kinds");
        let reserved = self.reserved.values().sum::<usize>();
        assert_eq!(self.reserved_bytes, reserved, "reserved bytes");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(slot: u32) -> ConnectionId {
        ConnectionId { slot, generation: 1 }
    }

    /// Some clients with their tickets.
    #[derive(Default)]
    struct Crowd(MemoryAccounting, [Option<Ticket>; 10]);

    impl Crowd {
        fn gather(&mut self, slot: u32, bytes: usize) -> bool {
            let may = self.0.may_reassemble(&mut self.1[slot as usize], id(slot), bytes, 100);
            if may {
                self.0.add(MemoryKind::Reassembly, bytes);
            }
            may
        }

        fn admit_next(&mut self) -> Option<ConnectionId> {
            self.0.admit_next(100)
        }
    }

    #[test]
    fn large_messages_are_gathered_in_the_order_they_came() {
        let mut crowd = Crowd::default();
        assert!(crowd.gather(1, 60) && crowd.gather(2, 30));
        assert!(!crowd.gather(3, 70) && !crowd.gather(4, 1), "a small message must not overtake");
        assert!(!crowd.gather(3, 70), "queued only once");
        assert_eq!(crowd.admit_next(), None);
        crowd.0.subtract(MemoryKind::Reassembly, 30);
        assert_eq!(crowd.admit_next(), None, "60 and 70 are more than 100");
        crowd.0.subtract(MemoryKind::Reassembly, 60);
        assert_eq!(
            (crowd.admit_next(), crowd.admit_next(), crowd.admit_next()),
            (Some(id(3)), Some(id(4)), None)
        );
        assert!(crowd.gather(5, 29) && !crowd.gather(6, 1), "reservations stay free");
        assert!(crowd.gather(3, 70));
        crowd.0.cancel_ticket(&mut crowd.1[4]);
        assert_eq!((crowd.admit_next(), crowd.admit_next()), (Some(id(6)), None));
        crowd.0.check([0, 0, 99, 0, 0, 0, 0, 0]);
    }

    #[test]
    fn a_cancelled_ticket_blocks_no_other() {
        let mut crowd = Crowd::default();
        assert!(crowd.gather(1, 100) && !crowd.gather(2, 100) && !crowd.gather(3, 50));
        crowd.0.cancel_ticket(&mut crowd.1[2]);
        crowd.0.subtract(MemoryKind::Reassembly, 100);
        assert_eq!((crowd.admit_next(), crowd.admit_next()), (Some(id(3)), None));
        crowd.0.cancel_ticket(&mut crowd.1[3]);
        assert!(!crowd.0.has_waiters() && crowd.0.queue.is_empty());
        crowd.0.check([0; MemoryKind::ALL.len()]);
    }

    #[test]
    fn one_message_is_gathered_whatever_its_length() {
        let mut crowd = Crowd::default();
        assert!(crowd.gather(1, 1000) && !crowd.gather(2, 1000));
        crowd.0.subtract(MemoryKind::Reassembly, 1000);
        assert_eq!(crowd.admit_next(), Some(id(2)));
    }

    #[test]
    fn a_client_uses_no_more_than_remains_free() {
        let (mut own, most) = (0, 1 << 20);
        while may_have(own, 1 << 10, own, most) {
            own += 1 << 10;
        }
        assert_eq!(own, most / 2);
        assert!(may_have(0, most / 2, own, most) && !may_have(1, most / 2, own, most), "others get a share");
        assert!(may_have(0, 4096, most, most) && !may_have(1, 4096, most, most), "the minimum is guaranteed");
    }
}

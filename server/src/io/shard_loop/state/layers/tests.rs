//! Memory accounting, eviction and time budgets of layers.

use super::*;

/// A layer that reports this many buffered bytes.
#[derive(Debug)]
struct Holder(usize);

impl Layer for Holder {
    fn unpack(&mut self, _now: Nanos, _received: &mut [u8], _into: &mut Unpacked) -> Next {
        Next::Peer
    }

    fn is_open(&self) -> bool {
        true
    }

    fn pack(&mut self, _parts: &[&[u8]], _into: &mut Vec<u8>) {}

    fn close(&mut self, _reason: CloseReason, _into: &mut Vec<u8>) {}

    fn deadline(&self) -> Option<Nanos> {
        None
    }

    fn held_bytes(&self) -> usize {
        self.0
    }
}

#[test]
fn least_active_connections_are_evicted_over_the_memory_limit() {
    let mut layers = Layers { bytes_max: 100_000, ..Layers::default() };
    let id = |slot: u32| ConnectionId { slot, generation: 1 };
    for (slot, bytes) in (0..).zip([20_000, 4_000, 20_000, 15_000]) {
        assert_eq!(layers.evict(Nanos(0)), None);
        layers.insert(id(slot), Box::new(Holder(bytes)), None);
        layers.account_memory(Nanos(slot.into()), id(slot), 0);
    }
    layers.account_memory(Nanos(9), id(0), PROGRESS_BYTES_MIN);
    layers.account_memory(Nanos(9), id(1), 1);
    assert_eq!([(); 3].map(|()| layers.evict(Nanos(9))), [Some(id(1)), Some(id(2)), None]);
    (0..4).for_each(|slot| layers.remove(Slot(slot)));
    assert_eq!((layers.bytes(), layers.usage[0].idlest.len()), (0, 0));
}

#[test]
fn unadmitted_and_admitted_clients_do_not_evict_each_other() {
    for first_is_admitted in [true, false] {
        let mut layers = Layers { bytes_max: 100_000, ..Layers::default() };
        for slot in 0..100 {
            let id = ConnectionId { slot, generation: 1 };
            layers.insert(id, Box::new(Holder(5_000)), None);
            layers.account_memory(Nanos(slot.into()), id, 0);
            if (slot == 0) == first_is_admitted {
                layers.admit(id);
            }
            assert_eq!(layers.evict(Nanos(0)).map(|id| id.slot), (slot >= 10).then(|| slot - 9));
        }
    }
}

#[test]
fn bulk_input_is_queued_over_budget_and_small_reads_are_not() {
    let mut layers = Layers { spent_nanos: TURN_NANOS as u64, bytes_max: 1 << 20, ..Layers::default() };
    let [stream, requester] = [0, 1].map(|slot| ConnectionId { slot, generation: 1 });
    [stream, requester].into_iter().for_each(|id| layers.insert(id, Box::new(Holder(0)), None));
    [stream, requester].into_iter().for_each(|id| layers.admit(id));
    assert_eq!(layers.receive(Nanos(0), stream, &mut [0; 5000]), None);
    assert_eq!(layers.receive(Nanos(0), stream, &mut [0; 10]), None);
    assert_eq!(layers.receive(Nanos(0), requester, &mut [0; 10]), Some(Next::Peer));
    assert_eq!(layers.admitted_queue, [stream]);
    layers.poll_layer(Nanos(0), stream);
    layers.account_memory(Nanos(0), stream, 0);
    assert_eq!(layers.bytes(), 10);
}

#[test]
fn a_backlog_is_counted_from_admission_until_it_is_unpacked_or_gone() {
    let mut layers = Layers { spent_nanos: TURN_NANOS as u64, bytes_max: 1 << 20, ..Layers::default() };
    let ids = [0, 1, 2].map(|slot| ConnectionId { slot, generation: 1 });
    for id in ids {
        layers.insert(id, Box::new(Holder(7)), None);
        assert_eq!(layers.receive(Nanos(0), id, &mut [0; 5000]), None);
        layers.account_memory(Nanos(0), id, 0);
    }
    assert_eq!(layers.backlog_bytes(), 0);
    ids.into_iter().for_each(|id| layers.admit(id));
    assert_eq!(layers.backlog_bytes(), 15_000);
    layers.poll_layer(Nanos(0), ids[2]);
    layers.account_memory(Nanos(0), ids[2], 0);
    layers.remove(Slot(1));
    layers.bytes_max = 100;
    assert_eq!((layers.evict(Nanos(0)), layers.backlog_bytes()), (Some(ids[0]), 0));
}

#[test]
fn unadmitted_clients_are_served_in_order_within_a_time_budget() {
    for (nanos, per_turn) in [(30_000, 2), (0, 48)] {
        let mut layers = Layers::default();
        for slot in 0..200 {
            let id = ConnectionId { slot, generation: 1 };
            layers.insert(id, Box::new(Holder(0)), None);
            assert_eq!(layers.receive(Nanos(0), id, &mut [0]).is_some(), slot < per_turn);
            layers.spend_on(id, 1, nanos);
        }
        layers.remove(Slot(per_turn));
        layers.begin_turn();
        let served = std::iter::from_fn(|| {
            layers.next_unadmitted().inspect(|&id| layers.spend_on(id, 1, nanos)).map(|id| id.slot)
        });
        assert!(served.eq(per_turn + 1..=2 * per_turn));
        assert!(layers.have_backlog());
    }
}

#[test]
fn long_handshake_queue_is_served_newest_first_and_skips_closed_connections() {
    let mut layers = Layers::default();
    let id = |slot: u32| ConnectionId { slot, generation: 1 };
    for slot in 0..100 {
        layers.insert(id(slot), Box::new(Holder(0)), None);
        layers.get(id(slot)).expect("it is there").needs_handshake = true;
        layers.enqueue(id(slot));
    }
    layers.remove(Slot(99));
    assert_eq!(layers.next_handshake(), Some(id(98)));
    (64..98).rev().for_each(|slot| assert_eq!(layers.next_handshake(), Some(id(slot))));
    assert_eq!([layers.next_handshake(), layers.next_handshake()], [Some(id(0)), Some(id(1))]);
    (2..50).for_each(|slot| layers.remove(Slot(slot)));
    assert_eq!(
        (layers.next_handshake(), layers.handshakes_waiting()),
        (Some(id(50)), 13),
        "closed connections are dropped"
    );
}

#[test]
fn pack_size_shrinks_with_bytes_in_flight() {
    let mut layers = Layers { bytes_max: 64 << 20, ..Layers::default() };
    assert_eq!(layers.pack_bytes(), PACKED_AT_ONCE_MAX);
    layers.packed_bytes = (32 << 20) - (512 << 10);
    assert_eq!(layers.pack_bytes(), 64 << 10);
    layers.packed_bytes = 40 << 20;
    assert_eq!(layers.pack_bytes(), PACKED_AT_ONCE_MIN);
    let mut chunks = vec![Chunk::Owned(Vec::with_capacity(40 << 20))];
    layers.take_back(&mut chunks);
    assert_eq!(layers.packed_bytes, 0);
}

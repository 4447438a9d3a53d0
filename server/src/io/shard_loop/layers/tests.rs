//! Who holds, who is cut, and who has time in a turn.

use super::*;

/// Holds so many bytes.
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
fn the_idlest_holders_go_once_there_is_no_room_and_never_who_came_last() {
    let mut layers = Layers { bytes_max: 100_000, ..Layers::default() };
    let id = |slot: u32| ConnectionId { slot, generation: 1 };
    for (slot, bytes) in (0..).zip([20_000, 4_000, 20_000, 15_000]) {
        assert_eq!(layers.shed(Nanos(0)), None);
        layers.insert(id(slot), Box::new(Holder(bytes)), None);
        layers.weigh(Nanos(slot.into()), id(slot), 0);
    }
    layers.weigh(Nanos(9), id(0), PROGRESS_BYTES_MIN);
    layers.weigh(Nanos(9), id(1), 1);
    assert_eq!([(); 3].map(|()| layers.shed(Nanos(9))), [Some(id(1)), Some(id(2)), None]);
    (0..4).for_each(|slot| layers.remove(Slot(slot)));
    assert_eq!((layers.bytes(), layers.holders[0].idlest.len()), (0, 0));
}

#[test]
fn strangers_and_admitted_clients_do_not_crowd_each_other_out() {
    for first_is_admitted in [true, false] {
        let mut layers = Layers { bytes_max: 100_000, ..Layers::default() };
        for slot in 0..100 {
            let id = ConnectionId { slot, generation: 1 };
            layers.insert(id, Box::new(Holder(5_000)), None);
            layers.weigh(Nanos(slot.into()), id, 0);
            if (slot == 0) == first_is_admitted {
                layers.admit(id);
            }
            assert_eq!(layers.shed(Nanos(0)).map(|id| id.slot), (slot >= 10).then(|| slot - 9));
        }
    }
}

#[test]
fn when_time_is_up_streams_wait_in_order_and_requests_do_not() {
    let mut layers = Layers { spent_nanos: TURN_NANOS as u64, bytes_max: 1 << 20, ..Layers::default() };
    let [stream, asker] = [0, 1].map(|slot| ConnectionId { slot, generation: 1 });
    [stream, asker].into_iter().for_each(|id| layers.insert(id, Box::new(Holder(0)), None));
    [stream, asker].into_iter().for_each(|id| layers.admit(id));
    assert_eq!(layers.receive(Nanos(0), stream, &mut [0; 5000]), None);
    assert_eq!(layers.receive(Nanos(0), stream, &mut [0; 10]), None);
    assert_eq!(layers.receive(Nanos(0), asker, &mut [0; 10]), Some(Next::Peer));
    assert_eq!(layers.further, [stream]);
    layers.go_on(Nanos(0), stream);
    layers.weigh(Nanos(0), stream, 0);
    assert_eq!(layers.bytes(), 10);
}

#[test]
fn a_backlog_is_counted_from_admission_until_it_is_unpacked_or_gone() {
    let mut layers = Layers { spent_nanos: TURN_NANOS as u64, bytes_max: 1 << 20, ..Layers::default() };
    let ids = [0, 1, 2].map(|slot| ConnectionId { slot, generation: 1 });
    for id in ids {
        layers.insert(id, Box::new(Holder(7)), None);
        assert_eq!(layers.receive(Nanos(0), id, &mut [0; 5000]), None);
        layers.weigh(Nanos(0), id, 0);
    }
    assert_eq!(layers.backlog_bytes(), 0);
    ids.into_iter().for_each(|id| layers.admit(id));
    assert_eq!(layers.backlog_bytes(), 15_000);
    layers.go_on(Nanos(0), ids[2]);
    layers.weigh(Nanos(0), ids[2], 0);
    layers.remove(Slot(1));
    layers.bytes_max = 100;
    assert_eq!((layers.shed(Nanos(0)), layers.backlog_bytes()), (Some(ids[0]), 0));
}

#[test]
fn a_turn_hears_strangers_in_order_and_the_more_the_less_each_takes() {
    for (nanos, a_turn) in [(30_000, 2), (0, 48)] {
        let mut layers = Layers::default();
        for slot in 0..200 {
            let id = ConnectionId { slot, generation: 1 };
            layers.insert(id, Box::new(Holder(0)), None);
            assert_eq!(layers.receive(Nanos(0), id, &mut [0]).is_some(), slot < a_turn);
            layers.spend_on(id, 1, nanos);
        }
        layers.remove(Slot(a_turn));
        layers.begin_turn();
        let heard = std::iter::from_fn(|| {
            layers.next_stranger().inspect(|&id| layers.spend_on(id, 1, nanos)).map(|id| id.slot)
        });
        assert!(heard.eq(a_turn + 1..=2 * a_turn));
        assert!(layers.are_behind());
    }
}

#[test]
fn in_a_long_line_the_last_one_comes_first_and_who_has_gone_is_passed_over() {
    let mut layers = Layers::default();
    let id = |slot: u32| ConnectionId { slot, generation: 1 };
    for slot in 0..100 {
        layers.insert(id(slot), Box::new(Holder(0)), None);
        layers.get(id(slot)).expect("it is there").is_heavy = true;
        layers.line_up(id(slot));
    }
    layers.remove(Slot(99));
    assert_eq!(layers.next_heavy(), Some(id(98)));
    (64..98).rev().for_each(|slot| assert_eq!(layers.next_heavy(), Some(id(slot))));
    assert_eq!([layers.next_heavy(), layers.next_heavy()], [Some(id(0)), Some(id(1))]);
    (2..50).for_each(|slot| layers.remove(Slot(slot)));
    assert_eq!((layers.next_heavy(), layers.heavy()), (Some(id(50)), 13), "who has gone is in no line");
}

#[test]
fn less_is_packed_at_once_the_more_waits_and_what_has_left_makes_room() {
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

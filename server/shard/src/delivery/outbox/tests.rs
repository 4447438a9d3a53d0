//! Tests of queueing, sending and dropping in an outbox.

use super::*;
use crate::delivery::frame_scan::count_deliveries;
use crate::delivery::shared_frames::Overcount;
use ringbolt_protocol::command::{Deliver, Flags, SubjectRef};
use ringbolt_protocol::native::control::{Control, Pong};
use ringbolt_protocol::native::{control::encode_control, encode};

const SEGMENT: usize = 256;

fn deliver(payload: &[u8]) -> Deliver<'_> {
    Deliver {
        flags: Flags::default(),
        timestamp_nanos: 1,
        correlation_id: 0,
        subscription_id: 1,
        subject: SubjectRef::Interned(0),
        reply: None,
        header_bytes: 0,
        payload,
    }
}

fn push(outbox: &mut Outbox, pool: &mut BufferPool, write: impl Fn(&mut Vec<u8>)) -> bool {
    let mut frame = Vec::new();
    write(&mut frame);
    outbox.tail(frame.len(), SEGMENT, pool).extend_from_slice(&frame);
    outbox.wrote(frame.len())
}

#[test]
fn a_subscriber_keeps_up_only_while_its_sends_are_fast() {
    let (mut outbox, mut pool) = (Outbox::new(Protocol::Native), BufferPool::new(8, SEGMENT));
    let mut now = 0;
    for (nanos, keeps_up) in [(1, true), (1, true), (KEEPS_UP_NANOS, false), (1, true)] {
        let was_slow = outbox.was_slow;
        for _ in 0..2 {
            push(&mut outbox, &mut pool, |out| encode::deliver(out, &deliver(b"more")));
            outbox.take(Nanos(now), &Shares::default(), &mut Vec::new());
        }
        assert_eq!(outbox.keeps_up(Nanos(now + nanos)), keeps_up && !was_slow);
        now += nanos;
        // The size of the backlog does not matter.
        assert!(outbox.sent(Nanos(now), &mut pool).1);
        assert_eq!(outbox.keeps_up(Nanos(now)), keeps_up);
    }
}

#[test]
fn one_send_is_in_flight_and_the_next_gathers_behind_it() {
    let (mut outbox, mut pool) = (Outbox::new(Protocol::Native), BufferPool::new(8, SEGMENT));
    assert!(push(&mut outbox, &mut pool, |out| encode::deliver(out, &deliver(b"one"))));
    assert!(!push(&mut outbox, &mut pool, |out| encode::deliver(out, &deliver(b"two"))));
    let mut segments = Vec::new();
    let first = outbox.take(Nanos(5), &Shares::default(), &mut segments);
    assert!(first > 0 && segments.len() == 1);
    assert!(!push(&mut outbox, &mut pool, |out| encode::deliver(out, &deliver(b"three"))));
    assert_eq!(outbox.take(Nanos(6), &Shares::default(), &mut Vec::new()), 0, "one send at a time");
    assert_eq!(outbox.stuck_nanos(Nanos(9)), 4);
    outbox.sent_part(Nanos(8));
    assert_eq!(outbox.stuck_nanos(Nanos(9)), 1);
    assert!(outbox.sent(Nanos(8), &mut pool).1, "more is queued");
    assert!(outbox.take(Nanos(7), &Shares::default(), &mut segments) > 0);
    assert!(!outbox.sent(Nanos(8), &mut pool).1);
    assert!(outbox.is_empty());
}

#[test]
fn dropping_the_oldest_keeps_control_frames_and_whole_frames() {
    let (mut outbox, mut pool) = (Outbox::new(Protocol::Native), BufferPool::new(8, SEGMENT));
    let mut notify = push(&mut outbox, &mut pool, |out| encode::deliver(out, &deliver(&[1; 60])));
    let pong = Control::Pong(Pong { correlation_id: 7 });
    notify |= push(&mut outbox, &mut pool, |out| encode_control(&pong, out));
    let payload = Bytes::from(vec![9; 5000]);
    let mut head = Vec::new();
    encode::deliver_head(&mut head, &deliver(b""), payload.len());
    notify |= {
        outbox.tail(head.len(), SEGMENT, &mut pool).extend_from_slice(&head);
        let bytes = head.len() + payload.len();
        outbox.share(Lane::Normal, payload, &mut pool);
        outbox.wrote(bytes)
    };
    notify |= push(&mut outbox, &mut pool, |out| encode::deliver(out, &deliver(&[2; 60])));
    assert!(notify);
    assert_eq!(outbox.drop_oldest(Lane::Normal, true, &mut pool).0, 2, "the first and the shared one");
    let mut segments = Vec::new();
    let bytes = outbox.take(Nanos(0), &Shares::default(), &mut segments);
    let sent: Vec<u8> = segments.iter().flat_map(|segment| segment.bytes().to_vec()).collect();
    assert_eq!(sent.len(), bytes);
    let mut expected = Vec::new();
    encode_control(&pong, &mut expected);
    encode::deliver(&mut expected, &deliver(&[2; 60]));
    assert_eq!(sent, expected);
    assert_eq!(outbox.queued_bytes(), 0);
}

#[test]
fn frames_that_others_get_too_are_dropped_and_counted_like_its_own() {
    let (mut outbox, mut pool) = (Outbox::new(Protocol::Nats), BufferPool::new(8, SEGMENT));
    let overcount = Overcount::default();
    let common = Bytes::from_static(b"MSG a 1 1\r\nx\r\nMSG a 1 1\r\ny\r\n");
    for _ in 0..2 {
        outbox.push(Segment::Common(SharedFrames::new(&common, &overcount)), &mut pool);
        assert!(outbox.wrote(common.len()) || outbox.queued_bytes() > common.len());
    }
    assert_eq!(outbox.drop_oldest(Lane::Normal, true, &mut pool).0, 2);
    assert_eq!(outbox.queued_bytes(), common.len());
    let deliveries =
        outbox.discard(&mut pool).map(|segment| count_deliveries(Protocol::Nats, segment.frames()).0);
    assert_eq!(deliveries.sum::<u64>(), 2);
    assert_eq!((outbox.queued_bytes(), &common[..3]), (0, &b"MSG"[..]), "other outboxes are unaffected");
}

#[test]
fn dropping_the_oldest_keeps_the_answers_of_a_nats_client() {
    let (mut outbox, mut pool) = (Outbox::new(Protocol::Nats), BufferPool::new(8, SEGMENT));
    let put = |outbox: &mut Outbox, pool: &mut BufferPool, text: &[u8]| {
        push(outbox, pool, |out| out.extend_from_slice(text));
    };
    put(&mut outbox, &mut pool, b"+OK\r\nMSG a 1 2\r\nhi\r\nPONG\r\nMSG a 1 5000\r\n");
    outbox.share(Lane::Normal, Bytes::from(vec![b'x'; 5000]), &mut pool);
    outbox.share(Lane::Normal, Bytes::from_static(b"\r\n"), &mut pool);
    assert!(!outbox.wrote(5002));
    put(&mut outbox, &mut pool, b"MSG a 1 1\r\nx\r\n");
    assert_eq!(outbox.drop_oldest(Lane::Normal, true, &mut pool).0, 2);
    let mut segments = Vec::new();
    outbox.take(Nanos(0), &Shares::default(), &mut segments);
    let sent: Vec<u8> = segments.iter().flat_map(|segment| segment.bytes().to_vec()).collect();
    assert_eq!(sent, b"+OK\r\nPONG\r\nMSG a 1 1\r\nx\r\n");
    assert_eq!(outbox.queued_bytes(), 0);
}

#[test]
fn long_queues_that_fill_alike_do_not_grow_with_the_same_message() {
    for parts in [0, 2] {
        let mut pool = BufferPool::new(2, SEGMENT);
        let mut outboxes: Vec<Outbox> = (0..200).map(|_| Outbox::new(Protocol::Nats)).collect();
        for message in 0..1100 {
            let mut moved = 0;
            for outbox in &mut outboxes {
                let before = outbox.queue.capacity();
                match parts {
                    0 => outbox.push(Segment::Copied(vec![0]), &mut pool),
                    _ => outbox.tail(1, SEGMENT, &mut pool).push(0),
                }
                (0..parts).for_each(|_| outbox.share(Lane::Normal, Bytes::from_static(b"x"), &mut pool));
                let (segments, capacity) = (outbox.queue.len(), outbox.queue.capacity());
                assert!(capacity.is_power_of_two() && capacity <= 3 * segments + 4, "few sizes");
                moved += if capacity > before { segments } else { 0 };
            }
            assert!(moved <= 64 * outboxes.len(), "{moved} segments with message {message}");
        }
    }
}

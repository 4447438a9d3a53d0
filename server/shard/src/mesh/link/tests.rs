//! Tests of one link.

use super::*;
use crate::message::mesh_batch::{Read, Routing};
use crate::message::{Message, Payload, Publication};
use ringbolt_protocol::command::Flags;

#[test]
fn batches_leave_in_order_with_one_notification() {
    let mut link = Link::default();
    let record = |sequence| Record::InterestInForce { sequence };
    assert!(link.push(&record(1), 16));
    assert!((2..=5).all(|sequence| !link.push(&record(sequence), 16)));
    let mut seen = Vec::new();
    while let Some(batch) = link.take(Shares::default()) {
        seen.extend(batch.records().map(|record| match record {
            Read::Control(Record::InterestInForce { sequence }) => sequence,
            other => panic!("{other:?}"),
        }));
    }
    assert_eq!(seen, [1, 2, 3, 4, 5]);
    assert_eq!(link.pending_bytes(), 0);
    assert!(!link.room());
    assert!(link.push(&record(6), 16), "announced again once there is space");
}

#[test]
fn interest_overtakes_every_message_and_no_other_interest() {
    let mut link = Link::default();
    let publication = Publication { flags: Flags(1), ..Publication::EMPTY };
    let message = Message { subject: "a", publication: &publication };
    let way = Routing { subject_hash: 0, plain: true, recipient: None, hops: 0 };
    let _told = link.push_message(&Forward { message: &message, way }, 64, Nanos(0));
    for sequence in 1..=9 {
        let account = publication.account;
        let record = Record::Interest { sequence, account, count: 1, pattern: "inbox", group: None };
        let _told = link.push(&record, 64);
    }
    link.check();
    let mut seen = Vec::new();
    while let Some(batch) = link.take(Shares::default()) {
        seen.extend(batch.records().map(|record| match record {
            Read::Control(Record::Interest { sequence, .. }) => sequence,
            Read::Publish(_) => u64::MAX,
            other => panic!("{other:?}"),
        }));
    }
    assert_eq!(seen, [1, 2, 3, 4, 5, 6, 7, 8, 9, u64::MAX]);
}

#[test]
fn lanes_overtake_each_other_and_a_fence_is_last() {
    let mut link = Link::default();
    let payload = [0; 64];
    let push = |link: &mut Link, lane: u8, number: u64| {
        let payload = Payload::Copied(&payload);
        let publication =
            Publication { flags: Flags(lane), correlation_id: number, payload, ..Publication::EMPTY };
        let message = Message { subject: "a", publication: &publication };
        let way = Routing { subject_hash: 0, plain: true, recipient: None, hops: 0 };
        link.push_message(&Forward { message: &message, way }, 1, Nanos(0))
    };
    // Lane 4 of the wire is background, 0 normal, 1 critical.
    for number in 0..3 {
        for lane in [4, 0, 1] {
            let _told = push(&mut link, lane, number);
        }
    }
    let shed = link.shed_below(Lane::Normal);
    assert_eq!((shed, link.shed_below(Lane::Background)), (1, 0), "only lower lanes are shed");
    assert_eq!(link.take(Shares::default()).map(|batch| batch.messages()), Some(1));
    let _told = link.push(&Record::Fence, 1);
    let mut seen = Vec::new();
    while let Some(batch) = link.take(Shares::default()) {
        seen.extend(batch.records().map(|record| match record {
            Read::Publish(publish) => (publish.publication.flags.0, publish.publication.correlation_id),
            Read::Run(..) => unreachable!("no run was queued"),
            Read::Control(_) => (u8::MAX, 0),
        }));
    }
    assert_eq!(seen, [(1, 1), (1, 2), (0, 0), (0, 1), (0, 2), (4, 1), (4, 2), (u8::MAX, 0)]);
    assert_eq!((link.pending_bytes(), link.pending_batches()), (0, 0));
}

#[test]
fn a_single_small_message_is_not_paused_for_other_publishers() {
    let mut link = Link::default();
    let says = |link: &mut Link, nth: u32, bytes| {
        let publisher = PublisherId { shard: 0, connection: ConnectionId { slot: 64 * nth, generation: 1 } };
        let payload = vec![0; bytes];
        let publication = Publication { publisher, payload: Payload::Copied(&payload), ..Publication::EMPTY };
        let message = Message { subject: "a", publication: &publication };
        let way = Routing { subject_hash: 0, plain: true, recipient: None, hops: 0 };
        let forward = Forward { message: &message, way };
        let is_paused = link.exceeds_quota(64 * nth, record_bytes(&forward), (4096, 1024), Nanos(0));
        let _told = link.push_message(&forward, 4096, Nanos(0));
        is_paused
    };
    assert!(says(&mut link, 0, 5000), "a flood");
    assert_eq!([says(&mut link, 1, 10), says(&mut link, 1, 10)], [false, true], "two at once");
    for _ in 0..100 {
        assert!(!says(&mut link, 2, 100), "requests, one after the other");
        while link.take(Shares::default()).is_some() {}
        assert!(says(&mut link, 0, 5000));
    }
}

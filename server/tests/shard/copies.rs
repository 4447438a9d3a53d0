//! What is copied for each of many receivers is paid for, and no more of it than a turn has steps for.

use super::turns::{Lone, client};
use ringbolt_protocol::command::{Flags, SubjectRef};
use ringbolt_protocol::native::batch::BatchWriter;
use ringbolt_server::sim::{SimClient, small_limits};
use ringbolt_shard::Segment;
use ringbolt_shard::auth::Access;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{Event, Nanos, Opening, TurnLength};
use std::collections::BTreeSet;

/// The slot of a native client.
const NATIVE: u32 = 299;
const MEMORY: usize = 1 << 30;
/// Steps of a client's share, as bytes.
const SHARE: u64 = 2 << 20;
/// Likewise, of new memory.
const FILLED_SHARE: u64 = SHARE / 16;

/// So many NATS clients, each of which says that after `CONNECT` with headers or without.
fn crowd(count: u32, headers: fn(u32) -> bool, words: impl Fn(u32) -> String) -> Lone {
    let large = Limits {
        nats_connections_max: 300,
        connections_max: 300,
        control_line_bytes_max: 4096,
        payload_bytes_max: 1 << 16,
        outbox_bytes_max: 1 << 26,
        mesh_pending_bytes_max: 1 << 22,
        outbox_segment_bytes: 64 << 10,
        memory_bytes_max: MEMORY,
        ..small_limits(1)
    };
    let limits = Limits { piece_steps: 8192, turn_steps: 4096, client_steps: 4096, ..large };
    let mut lone = Lone::new(&limits, &Access::default());
    for slot in 0..count {
        lone.connect(slot);
        let options = format!("\"verbose\":false,\"pedantic\":false,\"headers\":{}", headers(slot));
        lone.say(slot, &format!("CONNECT {{{options}}}\r\n{}", words(slot)));
        lone.catch_up();
    }
    lone.handle(1, Event::Opened(client(NATIVE), Opening::NATIVE));
    lone.handle(1, Event::Bytes(client(NATIVE), &native(SimClient::hello)));
    lone.catch_up();
    lone
}

fn native(speak: impl FnOnce(&mut SimClient)) -> Vec<u8> {
    let mut words = SimClient::default();
    speak(&mut words);
    words.take_written()
}

/// Bytes in all outboxes after the one turn in which a client says that.
fn queued(lone: &mut Lone, slot: u32, words: impl AsRef<[u8]>) -> u64 {
    lone.handle(1000, Event::Bytes(client(slot), words.as_ref()));
    lone.count(Counter::OutboxBytes)
}

/// Likewise, beyond what they held before.
fn added(lone: &mut Lone, slot: u32, words: impl AsRef<[u8]>) -> u64 {
    let before = lone.count(Counter::OutboxBytes);
    queued(lone, slot, words) - before
}

fn with_long_ids(count: u32) -> Lone {
    crowd(count, |_| true, |slot| format!("SUB a {slot:03900}\r\n"))
}

fn wanting_all(count: u32, headers: fn(u32) -> bool) -> Lone {
    crowd(count, headers, |slot| format!("SUB * {slot}\r\n"))
}

#[test]
fn long_ids_and_replies_are_paid_for_with_each_line_that_has_them() {
    let bytes = [
        added(&mut with_long_ids(2), 0, "PUB a 0\r\n\r\n".repeat(2900)),
        added(&mut with_long_ids(40), 0, "PUB a 0\r\n\r\n".repeat(500)),
        added(&mut with_long_ids(40), 0, "PUB a r 0\r\n\r\n".repeat(500)),
    ];
    assert!(bytes.iter().all(|bytes| (FILLED_SHARE / 2..FILLED_SHARE * 3 / 2).contains(bytes)), "{bytes:?}");
    let bytes = queued(&mut wanting_all(200, |_| true), 0, format!("PUB a {:03900} 0\r\n\r\n", 0).repeat(16));
    assert!((SHARE / 2..SHARE * 3 / 2).contains(&bytes), "{bytes}");
}

#[test]
fn a_message_to_many_long_ids_goes_in_pieces() {
    for words in ["PUB a 0\r\n\r\n", "PUB a r 0\r\n\r\n"] {
        let mut lone = with_long_ids(250);
        assert_eq!(added(&mut lone, 0, words.repeat(3)), 0);
        let mut bytes = vec![lone.count(Counter::OutboxBytes)];
        while lone.handle(1000, Event::Continue).2 {
            bytes.push(lone.count(Counter::OutboxBytes));
        }
        bytes.push(lone.count(Counter::OutboxBytes));
        assert!(bytes.windows(2).all(|pair| pair[1] - pair[0] < 3 * FILLED_SHARE), "{bytes:?}");
        assert_eq!(lone.count(Counter::MessagesOut), 3 * 250);
    }
}

/// Fills outboxes with requests, and asserts that a turn takes fewer of them in the end.
fn filled(reply: &str) -> Lone {
    let mut lone = wanting_all(100, |_| true);
    let words = format!("PUB a {reply} 250\r\n{:250}\r\n", "").repeat(50);
    let mut taken = Vec::new();
    while lone.count(Counter::OutboxBytes) < MEMORY as u64 / 32 {
        taken.push(added(&mut lone, 0, &words));
        lone.catch_up();
    }
    let (first, last) = (taken[0], taken[taken.len() - 1]);
    assert!(first > 4 * FILLED_SHARE && (1..FILLED_SHARE * 3 / 2).contains(&last), "{taken:?}");
    lone
}

#[test]
fn mixed_runs_end_when_outboxes_hold_much() {
    filled("r");
}

#[test]
fn what_is_copied_to_outboxes_that_hold_much_is_paid_for_as_new_memory_and_moves_little() {
    // A reply subject that starts with a digit forms no run.
    let mut lone = filled("1");
    let mut segments = Vec::new();
    lone.shard.take_segments(Nanos(1000), client(1), &mut segments);
    let room = |segment: &Segment| match segment {
        Segment::Copied(buffer) => (buffer.len(), buffer.capacity()),
        other => panic!("{other:?}"),
    };
    let rooms: Vec<(usize, usize)> = segments.iter().map(room).collect();
    let (large, small) = rooms.split_at(rooms.partition_point(|&(_, room)| room > 8 << 10));
    assert!(
        large.iter().all(|(bytes, room)| bytes < room && room - bytes < 400),
        "filled, not moved: {rooms:?}"
    );
    assert!(!large.is_empty() && small.len() > 10, "{rooms:?}");
}

/// A shard whose turn is spent, with 200 subscriptions to `many` and one to `one.200`.
fn spent(length: TurnLength) -> Lone {
    let mut lone = crowd(
        202,
        |_| true,
        |slot| match slot {
            ..200 => "SUB many 1\r\n".to_owned(),
            _ => format!("SUB one.{slot} 1\r\n"),
        },
    );
    lone.handle(1, Event::Turns(length));
    lone.handle(1000, Event::Bytes(client(201), "PUB none r 0\r\n\r\n".repeat(2000).as_bytes()));
    assert!(lone.shard.is_spent(Nanos(1000)));
    lone
}

#[test]
fn a_crowd_that_says_little_to_many_leaves_the_reserve_of_a_short_turn_to_others() {
    for (length, at_once) in [(TurnLength::Short, 1..=1), (TurnLength::Long, 3000..=4200)] {
        let mut lone = spent(length);
        for (slot, subject) in (0..30).map(|slot| (slot, "many")).chain([(30, "one.200")]) {
            lone.handle(1000, Event::Brief(client(slot)));
            queued(&mut lone, slot, format!("PUB {subject} 0\r\n\r\n"));
        }
        assert!(at_once.contains(&lone.count(Counter::MessagesOut)), "{length:?}");
        lone.catch_up();
        assert_eq!(lone.count(Counter::MessagesOut), 30 * 200 + 1);
    }
}

#[test]
fn a_long_subject_is_paid_for_in_a_run() {
    let bytes = queued(&mut wanting_all(50, |_| true), 0, format!("PUB {:03900} 0\r\n\r\n", 0).repeat(100));
    assert!((SHARE / 2..SHARE * 2).contains(&bytes), "{bytes}");
}

#[test]
fn a_batch_that_is_more_than_a_run_may_be_is_delivered_over_several_turns() {
    let many = (wanting_all(200, |_| true), 200, "s".repeat(250), 8 * SHARE);
    let few = (with_long_ids(4), 4, "a".to_owned(), 4 * SHARE);
    for (mut lone, receivers, subject, most) in [many, few] {
        let (subject, mut batch) = (SubjectRef::Literal(subject.as_bytes()), Vec::new());
        let writer = BatchWriter::publish(&mut batch, Flags(0), 0, 0, subject);
        (0..1024).for_each(|_| writer.message_head(0, &mut batch));
        writer.finish(&mut batch);
        let bytes = queued(&mut lone, NATIVE, batch);
        assert!(bytes < most, "{bytes} for {receivers}");
        assert_eq!(lone.catch_up().0, receivers * 1024);
    }
}

#[test]
fn a_batch_that_takes_several_turns_is_published_once_and_in_order_however_it_came() {
    for (bytes, cut) in [(2, 0), (2, 100), (50, 0), (50, 100), (600, 30_000)] {
        let (mut lone, mut batch) = (with_long_ids(20), Vec::new());
        let payloads: Vec<String> = (0..100).map(|number| format!("{number:0bytes$}")).collect();
        let writer = BatchWriter::publish(&mut batch, Flags(0), 0, 0, SubjectRef::Literal(b"a"));
        for payload in &payloads {
            writer.message_head(payload.len(), &mut batch);
            batch.extend_from_slice(payload.as_bytes());
        }
        writer.finish(&mut batch);
        batch.extend(native(|words| words.publish("a", b"next")));
        for part in [&batch[..cut], &batch[cut..]].into_iter().filter(|part| !part.is_empty()) {
            queued(&mut lone, NATIVE, part);
        }
        assert!((1..100).contains(&lone.count(Counter::MessagesIn)), "{bytes} bytes, cut at {cut}");
        while lone.handle(1000, Event::Continue).2 {
            lone.check();
        }
        assert_eq!((lone.count(Counter::MessagesIn), lone.count(Counter::MessagesInPieces)), (101, 0));
        let (mut segments, mut heard) = (Vec::new(), Vec::new());
        while lone.shard.take_segments(Nanos(1000), client(0), &mut segments) > 0 {
            segments.drain(..).for_each(|segment| heard.extend_from_slice(segment.bytes()));
            lone.handle(1000, Event::Sent(client(0)));
        }
        let heard = String::from_utf8(heard).expect("text");
        let heard = heard.lines().skip_while(|line| !line.starts_with("MSG")).skip(1).step_by(2);
        assert!(heard.eq(payloads.iter().map(String::as_str).chain(["next"])), "{bytes} bytes, cut at {cut}");
    }
}

#[test]
fn what_a_message_with_a_deadline_may_move_is_paid_for_whatever_buffer_it_is_in() {
    let block = "NATS/1.0\r\nRingbolt-Deadline: 2500-01-01T00:00:00Z\r\n\r\n";
    let timed = format!("HPUB a {0} {1}\r\n{block}{2:2000}\r\n", block.len(), block.len() + 2000, "");
    let heard_behind = |messages: usize| {
        let mut lone = wanting_all(1, |_| true);
        lone.connect(1);
        lone.say(1, "CONNECT {\"verbose\":false,\"headers\":true}\r\n");
        (0..messages).for_each(|_| _ = lone.say(0, &format!("PUB a 400\r\n{:400}\r\n", "")));
        lone.catch_up();
        queued(&mut lone, 1, timed.repeat(100));
        lone.count(Counter::MessagesIn) - messages as u64
    };
    let (behind_little, behind_much) = (heard_behind(2), heard_behind(150));
    assert!(3 * behind_much < behind_little, "{behind_much} and {behind_little}");
}

#[test]
fn a_large_payload_whose_headers_are_written_anew_or_left_out_is_copied_once_for_all() {
    let mut lone = wanting_all(20, |slot| slot % 2 == 0);
    let (block, rest) = (format!("NATS/1.0\r\nA: {:9000}\r\n\r\n", "a"), [b'x'; 20_000]);
    let publish =
        |words: &mut SimClient| words.publish_block(SubjectRef::Literal(b"a"), None, 7, (&block, &rest));
    queued(&mut lone, NATIVE, native(publish));
    let mut segments = Vec::new();
    for slot in 0..20 {
        let mut own = Vec::new();
        lone.shard.take_segments(Nanos(1000), client(slot), &mut own);
        segments.extend(own.into_iter().filter(|segment| segment.bytes().ends_with(&rest)));
    }
    let places: BTreeSet<_> = segments.iter().map(|segment| segment.bytes().as_ptr()).collect();
    assert_eq!((segments.len(), places.len()), (20, 2));
}

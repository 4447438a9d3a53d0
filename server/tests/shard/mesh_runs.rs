//! Runs that cross the mesh, and batches that are joined, reach subscribers as single operations do on one
//! shard.

use super::server::Server;
use ringbolt_protocol::command::{Deliver, Flags, Publish, SubjectRef};
use ringbolt_protocol::native::batch::BatchWriter;
use ringbolt_protocol::native::control::{Control, Hello, SlowConsumer};
use ringbolt_protocol::native::decode::{DecodeLimits, Decoded, Frame, decode_frame};
use ringbolt_protocol::native::encode;
use ringbolt_server::sim::{SimClient, some_steps};
use ringbolt_shard::Dialect;
use ringbolt_shard::auth::Access;
use ringbolt_streams::sim::Dice;
use ringbolt_testkit::seeds;

/// A native publisher numbers these from 1.
const SUBJECTS: [&str; 5] = ["a.b", "a.c", "twice", "group", "few"];
const SUBSCRIPTIONS: [&str; 7] = [
    "SUB a.b 1\r\n",
    "SUB a.b 1\r\n",
    "SUB a.* 22\r\n",
    "SUB > 333\r\n",
    "SUB few 1\r\nUNSUB 1 5\r\n",
    "SUB twice 1\r\nSUB twice 2\r\n",
    "SUB group q 1\r\n",
];

fn native(batches: bool) -> SimClient {
    let mut client = SimClient::default();
    client.say(&Control::Hello(Hello { version_min: 1, version_max: 1, batches, ..Hello::PLAIN }));
    client
}

/// What each subscriber receives when a client on shard 0 sends `pieces`, and the runs that crossed the mesh.
fn play<'p>(
    seed: u64,
    shards: usize,
    dialect: Dialect,
    pieces: impl Iterator<Item = &'p [u8]>,
) -> (Vec<String>, usize) {
    let (mut server, dice) = (Server::new(shards, &Access::default(), some_steps(seed)), &mut Dice(seed));
    let mut subscribers: Vec<usize> =
        SUBSCRIPTIONS.map(|says| server.open_nats(dice.below(shards), says)).into();
    for batches in [false, true] {
        let mut client = native(batches);
        client.subscribe(5, "a.b", None, SlowConsumer::Default);
        client.subscribe(6, "*.c", None, SlowConsumer::Default);
        subscribers.push(server.open(dice.below(shards), Dialect::Native, &client.take_written()));
    }
    let mut greeting = native(false);
    SUBJECTS.iter().zip(1..).for_each(|(subject, number)| greeting.intern(number, subject));
    let publisher = match dialect {
        Dialect::Nats => server.open_nats(0, ""),
        Dialect::Native => server.open(0, dialect, &greeting.take_written()),
    };
    pieces.for_each(|piece| server.say(publisher, piece));
    let mut received: Vec<Vec<u8>> = subscribers.into_iter().map(|client| server.read(client)).collect();
    let batched = received.last_mut().expect("the last subscriber accepts batches");
    *batched = without_batches(batched);
    (received.iter().map(|bytes| bytes.escape_ascii().to_string()).collect(), server.runs)
}

/// The server may deliver a batch as single messages, as when it does not fit in the turn.
fn without_batches(mut frames: &[u8]) -> Vec<u8> {
    let mut single = Vec::new();
    while !frames.is_empty() {
        let decoded = decode_frame(frames, &DecodeLimits { body_bytes_max: 1 << 20 });
        let Ok(Decoded::Frame { frame, consumed }) = decoded else { panic!("{decoded:?}") };
        if let Frame::DeliverBatch(batch) = frame {
            for payload in batch.messages.payloads() {
                let deliver = Deliver {
                    flags: batch.flags,
                    timestamp_nanos: batch.timestamp_nanos,
                    correlation_id: batch.correlation_id,
                    subscription_id: batch.subscription_id,
                    subject: batch.subject,
                    reply: None,
                    header_bytes: 0,
                    payload,
                };
                encode::deliver(&mut single, &deliver);
            }
        } else {
            single.extend_from_slice(&frames[..consumed]);
        }
        frames = &frames[consumed..];
    }
    single
}

fn random_payload(dice: &mut Dice) -> String {
    let bytes = dice.pick(&[0, 1, 16, 16, 40, 127, 128, 200]);
    char::from(b'a' + dice.below(26) as u8).to_string().repeat(bytes)
}

fn random_operation(dialect: Dialect, subject: usize, is_batch: bool, dice: &mut Dice) -> Vec<u8> {
    let payload = random_payload(dice);
    if dialect == Dialect::Nats {
        return format!("PUB {} {}\r\n{payload}\r\n", SUBJECTS[subject], payload.len()).into();
    }
    let (flags, subject) = (Flags::default(), SubjectRef::Interned(subject as u32 + 1));
    let (timestamp_nanos, correlation_id) = (dice.below(1000) as u64, u64::from(dice.one_in(10)));
    let mut frame = Vec::new();
    if is_batch {
        let writer = BatchWriter::publish(&mut frame, flags, timestamp_nanos, correlation_id, subject);
        for _ in 0..=dice.below(4) {
            let payload = random_payload(dice);
            writer.message_head(payload.len(), &mut frame);
            frame.extend_from_slice(payload.as_bytes());
        }
        writer.finish(&mut frame);
    } else {
        let (reply, payload) = (None, payload.as_bytes());
        let publish =
            Publish { flags, timestamp_nanos, correlation_id, subject, reply, header_bytes: 0, payload };
        encode::publish(&mut frame, &publish);
    }
    frame
}

#[test]
fn operations_that_arrive_together_reach_every_shard_like_those_that_arrive_alone() {
    let mut runs = 0;
    for seed in seeds::range(300) {
        let dice = &mut Dice(seed);
        let dialect = dice.pick(&[Dialect::Nats, Dialect::Native, Dialect::Native]);
        let (mut subject, mut is_batch) = (0, false);
        let operation = |_| {
            if dice.one_in(6) {
                (subject, is_batch) = (dice.pick(&[0, 0, 0, 1, 2, 3, 4]), dice.one_in(2));
            }
            random_operation(dialect, subject, is_batch, dice)
        };
        let operations: Vec<Vec<u8>> = (0..60).map(operation).collect();
        let (expected, _) = play(seed, 1, dialect, operations.iter().map(Vec::as_slice));
        assert!(!expected[3].is_empty(), "the subscriber to everything receives messages");
        let input = operations.concat();
        for shards in 1..=3 {
            let (found, crossed) = play(seed, shards, dialect, input.chunks(500 + dice.below(8000)));
            for (subscriber, (found, expected)) in found.iter().zip(&expected).enumerate() {
                assert_eq!(found, expected, "seed {seed}, {shards} shards, subscriber {subscriber}");
            }
            runs += crossed;
        }
    }
    assert!(runs >= seeds::range(300).count(), "only {runs} runs crossed the mesh");
}

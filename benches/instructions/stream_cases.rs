//! File streams on a simulated disk, with the client on the stream's shard or on another one.

use crate::core::Core;
use ringbolt_shard::auth::Access;
use ringbolt_shard::{ConnectionId, Event, Nanos, ShardId, StreamsEvent};
use ringbolt_streams::{AccountLimits, Done, Files, Operation, Settings, Sizes, sim};

pub const MESSAGES: u64 = 64;
const PAYLOAD_BYTES: usize = 128;

/// The stream's shard, which is the first one that gets a stream.
const OWNER: usize = 0;

/// A server of two shards, apart from the client's shard, which its methods borrow.
struct Rest {
    other: Core,
    disk: sim::Disk,
    client: (usize, ConnectionId),
    heard: Vec<u8>,
    /// The mesh batches of the last exchange.
    batches: usize,
}

impl Rest {
    /// `config` holds further fields of the stream's configuration. Also returns the client's shard.
    fn new(is_remote: bool, config: &str) -> (Rest, Core) {
        let mut access = Access::default();
        access.allow_streams(0, Some(AccountLimits::NONE));
        let (mut cores, mut disk) = (Core::pair_with(&access), sim::Disk::default());
        let sizes = Sizes { wal_bytes: 1 << 20, ..Sizes::default() };
        let settings = Settings { memory_bytes_max: 1 << 28, sizes, ..Settings::default() };
        for (core, engine) in cores.iter_mut().zip(sim::start(&mut disk, &settings, 2, 1).expect("a store")) {
            core.shard.start_streams(engine);
        }
        let shard = OWNER ^ usize::from(is_remote);
        cores.rotate_left(shard);
        let [mut core, other] = cores;
        let client = (shard, core.connect_nats(0, "SUB _INBOX.a.* 1\r\n"));
        let mut rest = Rest { other, disk, client, heard: Vec::new(), batches: 0 };
        rest.exchange(&mut core, b"PING\r\n");
        let config = format!(r#"{{"name":"S","subjects":["orders.*"]{config}}}"#);
        rest.request(&mut core, "STREAM.CREATE.S", &config);
        (0..2).for_each(|_| rest.exchange(&mut core, &publishes()));
        assert_eq!(rest.batches > 0, is_remote, "the stream is on the expected shard");
        (rest, core)
    }

    fn request(&mut self, core: &mut Core, subject: &str, body: &str) {
        self.exchange(
            core,
            format!("PUB $JS.API.{subject} _INBOX.a.0 {}\r\n{body}\r\n", body.len()).as_bytes(),
        );
        assert!(self.heard.starts_with(b"MSG") && !self.heard.windows(5).any(|word| word == b"error"));
    }

    /// Sends the client's input, and runs both shards and the disk until they are idle.
    fn exchange(&mut self, core: &mut Core, input: &[u8]) {
        let Rest { other, disk, client: (shard, client), heard, batches: count } = self;
        core.handle(Event::Bytes(*client, input));
        let mut cores = if *shard == 0 { [core, other] } else { [other, core] };
        let (mut batches, mut worked) = (Vec::new(), true);
        heard.clear();
        *count = 0;
        while std::mem::take(&mut worked) {
            for own in [0, 1] {
                let core = &mut cores[own];
                if core.shard.streams_due().is_some_and(|due| due <= Nanos(1)) {
                    core.handle(Event::Streams(StreamsEvent::Turn));
                    worked = true;
                }
                for Operation { tag, file, action } in std::mem::take(&mut core.effects.disk) {
                    core.handle(Event::Streams(StreamsEvent::Disk(&mut Done {
                        tag,
                        result: disk.run(file, action),
                    })));
                    worked = true;
                }
                core.send(|_, bytes| heard.extend_from_slice(bytes));
                core.take_batches(1 - own as ShardId, |batch| batches.push(batch));
                for batch in batches.drain(..) {
                    *count += 1;
                    cores[1 - own].handle(Event::Mesh(own as ShardId, &batch));
                    worked = true;
                }
            }
        }
    }
}

/// The client's shard, and one round of a case.
pub type StreamCase = (Core, Box<dyn FnMut(&mut Core)>);

fn publishes() -> Vec<u8> {
    let payload = "x".repeat(PAYLOAD_BYTES);
    let publish = |n| format!("PUB orders.{n} _INBOX.a.{n} {PAYLOAD_BYTES}\r\n{payload}\r\n");
    (0..MESSAGES).map(publish).collect::<String>().into()
}

/// Each message is routed, logged, stored and acknowledged. The simulated disk's copies are counted too.
pub fn publish(is_remote: bool) -> StreamCase {
    let ((mut rest, core), input) = (Rest::new(is_remote, ""), publishes());
    (core, Box::new(move |core| rest.exchange(core, &input)))
}

pub fn get(is_remote: bool) -> StreamCase {
    let (mut rest, core) = Rest::new(is_remote, r#","allow_direct":true,"max_msgs_per_subject":1"#);
    let get = |n| format!("PUB $JS.API.DIRECT.GET.S.orders.{n} _INBOX.a.{n} 0\r\n\r\n");
    let input: String = (0..MESSAGES).map(get).collect();
    (core, Box::new(move |core| rest.exchange(core, input.as_bytes())))
}

/// Each message is pulled and acknowledged. Reading the ack subjects is counted too.
pub fn pull(is_remote: bool) -> StreamCase {
    /// More rounds than are counted.
    const STORED_ROUNDS: usize = 200;
    let ((mut rest, mut core), input) = (Rest::new(is_remote, ""), publishes());
    (0..STORED_ROUNDS).for_each(|_| rest.exchange(&mut core, &input));
    let config = r#"{"stream_name":"S","config":{"durable_name":"C","ack_policy":"explicit"}}"#;
    rest.request(&mut core, "CONSUMER.CREATE.S.C", config);
    let pull = format!("PUB $JS.API.CONSUMER.MSG.NEXT.S.C _INBOX.a.0 2\r\n{MESSAGES}\r\n");
    let mut acks = Vec::new();
    let round = move |core: &mut Core| {
        rest.exchange(core, pull.as_bytes());
        acks.clear();
        acknowledge(&rest.heard, PAYLOAD_BYTES, &mut acks);
        rest.exchange(core, &acks);
    };
    (core, Box::new(round))
}

/// Writes an acknowledgement of each message in `heard`, all of which have a payload of `payload_bytes`.
pub fn acknowledge(mut heard: &[u8], payload_bytes: usize, answer: &mut Vec<u8>) {
    while let Some(start) = heard.iter().position(|&letter| letter == b'$') {
        heard = &heard[start..];
        let end = heard.iter().position(|&letter| letter == b' ').expect("a length follows");
        answer.extend_from_slice(b"PUB ");
        answer.extend_from_slice(&heard[..end]);
        answer.extend_from_slice(b" 4\r\n+ACK\r\n");
        heard = &heard[end + payload_bytes..];
    }
}

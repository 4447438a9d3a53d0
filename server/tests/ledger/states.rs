//! States of a shard that clients can bring about.

use Counted::{ByLength, ForEach, Once};
use ringbolt_server::sim::{SimClient, small_limits};
use ringbolt_shard::MeshBatch;
use ringbolt_shard::auth::Access;
use ringbolt_shard::internal::mesh::{Read, Record};
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{
    ConnectionId, Departure, Dialect, Effects, Event, Nanos, Opening, Receive, ServerIdentity, Shard, ShardId,
};

pub const CONNECT: &str =
    "CONNECT {\"verbose\":false,\"pedantic\":false,\"headers\":true,\"no_responders\":true}\r\n";
const NEVER: &str = "NATS/1.0\r\nRingbolt-Deadline: 2500-01-01T00:00:00Z\r\n\r\n";

pub const KINDS: &[(&str, Counter)] = &[
    ("outboxes", Counter::OutboxBytes),
    ("work", Counter::MemoryWork),
    ("begun", Counter::MemoryBegun),
    ("deferred", Counter::MemoryDeferred),
    ("gathered", Counter::MemoryGathered),
    ("interest", Counter::MemoryInterest),
    ("requests", Counter::MemoryRequests),
    ("connections", Counter::MemoryConnections),
    ("subjects", Counter::MemorySubjects),
    ("mesh", Counter::MeshPendingBytes),
];

fn limits() -> Limits {
    Limits {
        connections_max: 100_000,
        nats_connections_max: 100_000,
        subscriptions_max: 1 << 20,
        interned_subjects_max: 1 << 16,
        subjects_max: 1 << 16,
        payload_bytes_max: 1 << 20,
        control_line_bytes_max: 32 << 10,
        outbox_bytes_max: 256 << 20,
        outbox_segment_bytes: 64 << 10,
        shared_payload_bytes_min: 8 << 10,
        mesh_pending_bytes_max: 256 << 20,
        mesh_batch_bytes: 64 << 10,
        work_bytes_max: 256 << 20,
        memory_bytes_max: 4 << 30,
        dead_letters_bytes_max: 256 << 20,
        gathered_bytes_min: 64 << 10,
        buffer_pool_max: 0,
        ..small_limits(2)
    }
}

pub fn new_shard(own: ShardId, limits: &Limits) -> Shard {
    let identity = ServerIdentity {
        server_id: String::new(),
        server_name: String::new(),
        version: String::new(),
        reply_key: [1; 4],
        unix_epoch_nanos: 0,
        nats: Some(("127.0.0.1".to_owned(), 4222)),
        websocket: None,
    };
    Shard::new(own, limits, &Access::default(), identity, 1, 2)
}

/// Bytes, of each of [`KINDS`].
pub fn counted(shard: &mut Shard) -> [usize; KINDS.len()] {
    shard.refresh_gauges();
    std::array::from_fn(|kind| shard.counters().get(KINDS[kind].1) as usize)
}

/// One shard of two; the other one is not there.
pub struct Bed {
    shard: Shard,
    connections: u32,
    now: Nanos,
    /// The other shard takes nothing.
    is_unheard: bool,
}

impl Bed {
    pub fn new() -> Bed {
        Bed::of(0, &limits())
    }

    /// One of whose memory a state takes much, so that its pool is thrifty.
    fn small() -> Bed {
        Bed::of(0, &Limits { memory_bytes_max: 64 << 20, buffer_pool_max: 4, ..limits() })
    }

    fn of(own: ShardId, limits: &Limits) -> Bed {
        Bed { shard: new_shard(own, limits), connections: 0, now: Nanos(1), is_unheard: false }
    }

    fn handle(&mut self, event: Event<'_>) {
        let (mut next, mut pauses) = (Some(event), false);
        while let Some(event) = next {
            let mut effects = Effects::default();
            self.shard.handle(self.now, event, &mut effects);
            pauses |= effects.receive.iter().any(|(_, receive)| *receive == Receive::Pause);
            next = self.shard.is_behind().then_some(Event::Continue);
        }
        if pauses && !self.is_unheard {
            self.confirm_interest();
        }
    }

    /// The other shard takes what there is for it, and says that it knows of the interest.
    fn confirm_interest(&mut self) {
        let mut known = None;
        while let Some(batch) = self.shard.take_batch(1) {
            for record in batch.records() {
                if let Read::Control(Record::Interest { sequence, .. }) = record {
                    known = Some(sequence);
                }
            }
        }
        let Some(sequence) = known else { return };
        let mut answer = MeshBatch::default();
        answer.push(&Record::InterestInForce { sequence });
        self.handle(Event::Mesh(1, &answer));
        self.handle(Event::MeshRoom(1));
    }

    /// Takes what the shard of that number has for this one.
    fn hear_of(&mut self, from: ShardId, other: &mut Bed) {
        while let Some(batch) = other.shard.take_batch(1 - from) {
            self.handle(Event::Mesh(from, &batch));
        }
    }

    /// The other shard wants what is published to `a`, and takes nothing.
    fn be_wanted_in_vain(&mut self) {
        let mut other = Bed::of(1, &limits());
        let id = other.nats();
        other.say(id, "SUB a 1\r\n");
        self.hear_of(1, &mut other);
        self.is_unheard = true;
    }

    fn open(&mut self, dialect: Dialect) -> ConnectionId {
        let id = ConnectionId { slot: self.connections, generation: self.connections + 1 };
        self.connections += 1;
        self.handle(Event::Opened(id, Opening { dialect, ..Opening::NATIVE }));
        id
    }

    fn say(&mut self, id: ConnectionId, words: &str) {
        for part in words.as_bytes().chunks(32 << 10) {
            self.handle(Event::Bytes(id, part));
        }
    }

    /// Takes what a client is sent.
    fn read(&mut self, id: ConnectionId) {
        let mut segments = Vec::new();
        while self.shard.take_segments(self.now, id, &mut segments) > 0 {
            segments.drain(..).for_each(|segment| self.shard.recycle(segment));
            self.handle(Event::Sent(id));
        }
    }

    fn nats(&mut self) -> ConnectionId {
        let id = self.open(Dialect::Nats);
        self.say(id, CONNECT);
        self.read(id);
        id
    }

    fn native(&mut self, speak: impl FnOnce(&mut SimClient)) -> ConnectionId {
        let id = self.open(Dialect::Native);
        let mut words = SimClient::default();
        words.hello();
        speak(&mut words);
        for part in words.take_written().chunks(32 << 10) {
            self.handle(Event::Bytes(id, part));
        }
        self.read(id);
        id
    }

    fn many(&mut self, id: ConnectionId, count: usize, line: impl Fn(usize) -> String) {
        for number in 0..count {
            self.say(id, &line(number));
        }
    }

    /// With it what grows slowly is counted.
    pub fn tick(&mut self) {
        self.now = Nanos(self.now.0 + 100_000_000);
        self.handle(Event::Tick);
        self.shard.refresh_gauges();
    }

    pub fn counted(&mut self) -> [usize; KINDS.len()] {
        counted(&mut self.shard)
    }
}

/// How what is kept is counted.
#[derive(Clone, Copy)]
pub enum Counted {
    Once,
    /// For each client that waits for it.
    ForEach,
    /// By the length of what waits, without the room that its buffers and queues have to spare.
    ByLength,
}

pub type State = (&'static str, Counted, fn(&mut Bed));

pub const ALL: &[State] = &[
    ("short subscriptions of one client", Once, |bed| {
        let id = bed.nats();
        bed.many(id, 20_000, |number| format!("SUB s.{number} {number}\r\n"));
        bed.read(id);
    }),
    ("long subscriptions of one client", Once, |bed| {
        let id = bed.nats();
        bed.many(id, 2000, |number| format!("SUB {number}.{}* {number}\r\n", "abc.".repeat(200)));
    }),
    ("subscriptions of one subject", Once, |bed| {
        let id = bed.nats();
        bed.many(id, 20_000, |number| format!("SUB same.subject {number}\r\n"));
    }),
    ("subscriptions with long ids", Once, |bed| {
        let id = bed.nats();
        bed.many(id, 5000, |number| format!("SUB same.subject {number:0>300}\r\n"));
    }),
    ("one subscription of many clients", Once, |bed| {
        for number in 0..3000 {
            let id = bed.nats();
            bed.say(id, &format!("SUB inbox.{number}.* 1\r\n"));
            bed.read(id);
        }
    }),
    ("groups", Once, |bed| {
        let id = bed.nats();
        bed.many(id, 5000, |number| format!("SUB g g{number} {number}\r\n"));
    }),
    ("subjects with a group each", Once, |bed| {
        let id = bed.nats();
        bed.many(id, 5000, |number| format!("SUB g.{number} g {number}\r\n"));
    }),
    ("subjects whose groups have left", Once, |bed| {
        let id = bed.nats();
        bed.many(id, 10_000, |number| format!("SUB g.{} {number}\r\n", number / 2));
        bed.many(id, 5000, |number| format!("SUB g.{number} g g\r\nUNSUB g\r\n"));
    }),
    ("wildcards that had many sisters", Once, |bed| {
        once_many(bed, |round, number| format!("p{round}.{number}.a.>"));
    }),
    ("groups that had many members", Once, |bed| once_many(bed, |round, _| format!("s g{round};ack"))),
    ("subjects that had many subscriptions", Once, |bed| once_many(bed, |round, _| format!("s{round}"))),
    ("wildcards with long tokens", Once, |bed| {
        let id = bed.nats();
        bed.many(id, 500, |number| format!("SUB {number:03000}.* {number}\r\n"));
    }),
    ("members that have left and hold a message", Once, |bed| {
        let id = bed.nats();
        let subject = "s".repeat(200);
        let member = format!("SUB {subject} g;ack;wait=1h;inflight=65535 1\r\n");
        bed.many(id, 5000, |_| format!("{member}PUB {subject} 0\r\n\r\nUNSUB 1\r\n"));
    }),
    ("groups that have only a message", Once, |bed| {
        let id = bed.nats();
        bed.many(id, 2000, |number| format!("SUB g g{number};ack 1\r\nPUB g 0\r\n\r\nUNSUB 1\r\n"));
        bed.handle(Event::Closed(id, Departure::Ordinary));
    }),
    ("groups that had a key and all lanes", Once, |bed| {
        let id = bed.nats();
        let of_lane = |lane| {
            let block = format!("NATS/1.0\r\nRingbolt-Priority: {lane}\r\n\r\n");
            format!("HPUB g {0} {0}\r\n{block}\r\n", block.len())
        };
        let each = ["critical", "high", "normal", "low", "background"].map(of_lane).concat();
        bed.many(id, 1000, |number| format!("SUB g g{number};ack;key=K;inflight=5 1\r\n{each}UNSUB 1\r\n"));
        bed.read(id);
    }),
    ("groups with long keys", Once, |bed| {
        let id = bed.nats();
        bed.many(id, 500, |number| format!("SUB g g;ack;key={number:03000} {number}\r\n"));
    }),
    ("messages that rest", Once, |bed| {
        let id = bed.nats();
        bed.say(id, "SUB a w;ack;inflight=20000;wait=1ms;backoff=1h..1h;breaker=off 1\r\n");
        bed.many(id, 20_000, |_| "PUB a 10\r\n0123456789\r\n".to_owned());
        bed.read(id);
    }),
    ("members with long subjects", Once, |bed| {
        let id = bed.nats();
        bed.many(id, 500, |number| format!("SUB {number:03000} g;ack {number}\r\n"));
    }),
    ("groups that acknowledge", Once, |bed| {
        let id = bed.nats();
        bed.many(id, 2000, |number| format!("SUB g g{number};ack {number}\r\n"));
    }),
    ("members of a group that acknowledges", Once, |bed| {
        for _ in 0..1000 {
            let id = bed.nats();
            bed.say(id, "SUB g w;ack 1\r\n");
        }
    }),
    ("subscriptions of a member of a group", Once, |bed| {
        let id = bed.nats();
        bed.many(id, 2000, |number| format!("SUB g w;ack {number}\r\n"));
    }),
    ("members of a group with a key", Once, |bed| {
        for _ in 0..500 {
            let id = bed.nats();
            bed.say(id, "SUB g w;ack;key=K 1\r\n");
        }
    }),
    ("clients of NATS", Once, |bed| {
        for _ in 0..5000 {
            bed.nats();
        }
    }),
    ("native clients", Once, |bed| {
        for _ in 0..5000 {
            bed.native(|_| {});
        }
    }),
    ("numbers of subjects", Once, |bed| {
        bed.native(|words| (1..4000).for_each(|id| words.intern(id, &format!("some.subject.{id}"))));
    }),
    ("small messages in an outbox", Once, |bed| {
        let id = bed.nats();
        bed.say(id, "SUB a 1\r\n");
        let publisher = bed.nats();
        bed.many(publisher, 50_000, |_| "PUB a 5\r\nhello\r\n".to_owned());
    }),
    ("a small message in each of many outboxes", Once, |bed| {
        for _ in 0..3000 {
            let id = bed.nats();
            bed.say(id, "SUB a 1\r\n");
        }
        let publisher = bed.nats();
        bed.say(publisher, "PUB a 5\r\nhello\r\n");
    }),
    ("messages with deadlines in an outbox", Once, |bed| {
        let id = bed.nats();
        bed.say(id, "SUB a 1\r\n");
        let publisher = bed.nats();
        bed.many(publisher, 20_000, |_| format!("HPUB a {0} {0}\r\n{NEVER}\r\n", NEVER.len()));
    }),
    ("lanes in an outbox", Once, |bed| {
        let id = bed.nats();
        bed.say(id, "SUB a 1\r\n");
        let publisher = bed.nats();
        let block = "NATS/1.0\r\nRingbolt-Priority: low\r\n\r\n";
        let line = format!("HPUB a {0} {0}\r\n{block}\r\nPUB a 1\r\nx\r\n", block.len());
        bed.many(publisher, 10_000, |_| line.clone());
    }),
    ("the rest of very many answers between lanes", Once, |bed| {
        let (id, block) = (bed.nats(), "NATS/1.0\r\nRingbolt-Priority: low\r\n\r\n");
        bed.say(id, &format!("SUB d 1\r\nHPUB d {0} {0}\r\n{block}\r\n", block.len()));
        bed.confirm_interest();
        bed.many(id, 100_000, |_| "PUB d 0\r\n\r\nPING\r\n".to_owned());
        bed.many(id, 2000, |_| message(4000));
        let mut taken = 0;
        // The small messages and their answers, and a little more.
        while taken < 2_000_000 {
            let bytes = bed.shard.take_segments(bed.now, id, &mut Vec::new());
            assert!(bytes > 0, "more waits");
            taken += bytes;
            bed.handle(Event::Sent(id));
        }
    }),
    ("large messages in one outbox", Once, |bed| {
        let id = bed.nats();
        bed.say(id, "SUB a 1\r\n");
        let publisher = bed.nats();
        let line = format!("PUB a 60000\r\n{}\r\n", "x".repeat(60_000));
        bed.many(publisher, 500, |_| line.clone());
    }),
    ("large messages shared by outboxes", Once, |bed| {
        for _ in 0..50 {
            let id = bed.nats();
            bed.say(id, "SUB a 1\r\n");
        }
        let publisher = bed.nats();
        let line = format!("PUB a 60000\r\n{}\r\n", "x".repeat(60_000));
        bed.many(publisher, 200, |_| line.clone());
    }),
    ("large messages with headers shared by outboxes", ForEach, |bed| {
        for _ in 0..50 {
            let id = bed.nats();
            bed.say(id, "SUB a 1\r\n");
        }
        let publisher = bed.nats();
        let line = format!("HPUB a 12 60012\r\nNATS/1.0\r\n\r\n{}\r\n", "x".repeat(60_000));
        bed.many(publisher, 200, |_| line.clone());
    }),
    ("kept messages", Once, |bed| {
        let id = bed.nats();
        bed.say(id, "SUB a w;ack;inflight=1;wait=1h 1\r\n");
        let publisher = bed.nats();
        bed.many(publisher, 20_000, |_| "PUB a 10\r\n0123456789\r\n".to_owned());
    }),
    ("kept messages with reply subjects", Once, |bed| {
        let id = bed.nats();
        bed.say(id, "SUB a w;ack;inflight=1;wait=1h 1\r\n");
        let publisher = bed.nats();
        let reply = "r".repeat(2000);
        bed.many(publisher, 5000, |_| format!("PUB a {reply} 1\r\nx\r\n"));
    }),
    ("messages in flight", Once, |bed| {
        let id = bed.nats();
        bed.say(id, "SUB a w;ack;inflight=20000;wait=1h 1\r\n");
        let publisher = bed.nats();
        bed.many(publisher, 20_000, |_| "PUB a 10\r\n0123456789\r\n".to_owned());
        bed.read(id);
    }),
    ("dead letters", Once, |bed| {
        let id = bed.nats();
        bed.say(id, "SUB a w;ack;wait=1h 1\r\n");
        let publisher = bed.nats();
        let block = "NATS/1.0\r\nRingbolt-Deadline: 2001-01-01T00:00:00Z\r\n\r\n";
        bed.many(publisher, 20_000, |_| format!("HPUB a {0} {0}\r\n{block}\r\n", block.len()));
    }),
    ("ids of messages", Once, |bed| {
        let id = bed.nats();
        bed.say(id, "SUB a w;ack;inflight=100 1\r\n");
        let publisher = bed.nats();
        bed.many(publisher, 30_000, |number| {
            let block = format!(
                "NATS/1.0\r\nNats-Msg-Id: {number:0>40}\r\nRingbolt-Deadline: 2001-01-01T00:00:00Z\r\n\r\n"
            );
            format!("HPUB a {0} {0}\r\n{block}\r\n", block.len())
        });
    }),
    ("requests that are looked after", Once, |bed| {
        let responder = bed.nats();
        bed.say(responder, "SUB ask 1\r\n");
        let id = bed.nats();
        bed.say(id, "SUB inbox.* 1\r\n");
        bed.many(id, 20_000, |number| format!("HPUB ask inbox.{number} {0} {0}\r\n{NEVER}\r\n", NEVER.len()));
        bed.read(responder);
    }),
    ("beginnings of small messages", Once, |bed| {
        for _ in 0..2000 {
            let id = bed.nats();
            bed.say(id, &format!("PUB a 10000\r\n{}", "x".repeat(9000)));
        }
    }),
    ("beginnings of large messages", Once, |bed| {
        for _ in 0..50 {
            let id = bed.nats();
            bed.say(id, &format!("PUB a 500000\r\n{}", "x".repeat(1000)));
        }
    }),
    ("what waits for room to be gathered", Once, |bed| {
        *bed = Bed::of(0, &Limits { gathered_bytes_max: 1, ..limits() });
        for _ in 0..200 {
            let id = bed.nats();
            bed.say(id, &format!("PUB a 500000\r\n{}", "x".repeat(60_000)));
        }
    }),
    ("messages that wait for another shard", ByLength, |bed| {
        bed.be_wanted_in_vain();
        for _ in 0..1000 {
            let publisher = bed.nats();
            bed.say(publisher, &format!("PUB a 5000\r\n{:05000}\r\n", 0));
        }
    }),
    ("small pieces of who is held back", ByLength, |bed| {
        bed.be_wanted_in_vain();
        let publisher = bed.nats();
        bed.many(publisher, 50_000, |_| format!("PUB a 100\r\n{:0100}\r\n", 0));
    }),
    ("small parts of another shard's batches", Once, |bed| {
        let (deaf, reader, mut other) = (bed.nats(), bed.nats(), Bed::of(1, &limits()));
        bed.say(deaf, "SUB a 1\r\n");
        bed.say(reader, "SUB b 1\r\n");
        other.hear_of(0, bed);
        let publisher = other.nats();
        let message = |subject, bytes| format!("PUB {subject} {bytes}\r\n{}\r\n", "x".repeat(bytes));
        let words = message("a", 600) + &message("a", 9000) + &message("b", 5000).repeat(10);
        for _ in 0..500 {
            other.say(publisher, &words);
            bed.hear_of(1, &mut other);
            bed.read(reader);
        }
    }),
    ("short runs after large buffers came back", Once, |bed| {
        let words = ["PUB d 0\r\n\r\n", &message(1030), "PUB n 0\r\n\r\n"].concat();
        after_large_buffers(bed, ("d", 5000), |bed, id| bed.say(id, &words.repeat(4)));
    }),
    ("lines of large messages, likewise", Once, |bed| {
        after_large_buffers(bed, ("d", 700), |bed, id| bed.say(id, &message(8200).repeat(4)));
    }),
    ("kept messages that came in two, likewise", Once, |bed| {
        after_large_buffers(bed, ("d g;ack;inflight=1;wait=1h", 2000), |bed, id| {
            let words = message(8200);
            [&words[..100], &words[100..]].into_iter().for_each(|part| bed.say(id, part));
        });
    }),
    ("a line each for very many, likewise", Once, |bed| {
        after_large_buffers(bed, ("d", 5000), |bed, _| {
            let id = bed.nats();
            bed.say(id, &format!("SUB {0} 1\r\nPUB {0} 0\r\n\r\n", id.slot));
        });
    }),
    ("a message in each lane of many, likewise", Once, |bed| {
        after_large_buffers(bed, ("d", 200), |bed, _| {
            let id = bed.nats();
            bed.say(id, &format!("SUB {} 1\r\n", id.slot));
            for lane in ["critical", "high", "low", "background"] {
                let block = format!("NATS/1.0\r\nRingbolt-Priority: {lane}\r\n\r\n");
                let sizes = format!("{} {}", block.len(), block.len() + 5000);
                bed.say(id, &format!("HPUB {} {sizes}\r\n{block}{:5000}\r\n", id.slot, ""));
            }
        });
    }),
    ("messages whose headers are not wanted", Once, |bed| {
        *bed = Bed::small();
        let (deaf, publisher) = (bed.open(Dialect::Nats), bed.nats());
        bed.say(deaf, "CONNECT {\"verbose\":false,\"headers\":false}\r\nSUB d 1\r\n");
        let block = format!("NATS/1.0\r\nA: {:9000}\r\n\r\n", "a");
        let words = format!("HPUB d {} {}\r\n{block}{:10000}\r\n", block.len(), block.len() + 10_000, "");
        bed.many(publisher, 1000, |_| words.clone());
    }),
    ("routes of subjects", Once, |bed| {
        let id = bed.nats();
        bed.say(id, "SUB a.* 1\r\n");
        let publisher = bed.nats();
        bed.many(publisher, 20_000, |number| format!("PUB a.{number} 0\r\n\r\n"));
        bed.read(id);
    }),
];

fn message(bytes: usize) -> String {
    format!("PUB d {bytes}\r\n{:bytes$}\r\n", "")
}

/// One subscribes to that and reads nothing. Another one, in so many rounds, fills the pool with large
/// buffers, and then does something.
fn after_large_buffers(bed: &mut Bed, (wanted, rounds): (&str, usize), act: impl Fn(&mut Bed, ConnectionId)) {
    *bed = Bed::small();
    let (deaf, id) = (bed.nats(), bed.nats());
    bed.say(deaf, &format!("SUB {wanted} 1\r\n"));
    bed.many(id, 40, |number| format!("SUB a {number}\r\n"));
    for _ in 0..rounds {
        bed.say(id, &format!("PUB a 6000\r\n{:6000}\r\n", ""));
        bed.read(id);
        act(bed, id);
    }
}

/// In each of many rounds a hundred subscribe to what is said here, and all but the first two leave again.
fn once_many(bed: &mut Bed, wanted: fn(usize, usize) -> String) {
    let id = bed.nats();
    for round in 0..1000 {
        bed.many(id, 100, |number| format!("SUB {} {round}-{number}\r\n", wanted(round, number)));
        bed.many(id, 98, |number| format!("UNSUB {round}-{}\r\n", number + 2));
    }
}

//! One run of the server, from its start to its end, with a NATS client on each shard.

use super::oracle::Oracle;
use ringbolt_server::config::WaitMode;
use ringbolt_server::sim::edge::{NATS, Server, Shape, Whim};
use ringbolt_server::sim::nats_client::{Heard, NatsClient};
use ringbolt_server::sim::small_limits;
use ringbolt_shard::auth::Access;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::Counter;
use ringbolt_streams::sim::{Dice, Disk};
use ringbolt_streams::{AccountLimits, Settings, Sizes};
use serde_json::{Value, json};

/// The deliver subject and queue group of each stream's consumer. The first is a pull consumer.
const CONSUMERS: [(&str, &str); 3] = [("", ""), ("push.plain", ""), ("push.group", "workers")];
const MILLISECOND: u64 = 1_000_000;
const STEPS_MAX: usize = 30_000;
/// Small enough for checkpoints and reads from disk in every run.
const SIZES: Sizes =
    Sizes { wal_bytes: 16 << 10, checkpoint_bytes: 48 << 10, chunk_bytes: 512, cache_bytes_max: 4096 };

/// Starts two to four shards with random limits, `hours` after a fixed date.
pub fn start_server(disk: &mut Disk, dice: &mut Dice, hours: u64) -> Server {
    let turn_steps = dice.pick(&[2000, 100_000]);
    let limits = Limits {
        outbox_bytes_max: 256 << 10,
        mesh_pending_bytes_max: 256 << 10,
        mesh_batch_bytes: dice.pick(&[256, 4096]),
        turn_steps,
        client_steps: turn_steps / 4,
        piece_steps: turn_steps / 4,
        ..small_limits(2 + dice.below(3))
    };
    let settings =
        Settings { memory_bytes_max: limits.streams_bytes_max(), sizes: SIZES, ..Settings::default() };
    let (mut access, seed) = (Access::default(), dice.below(usize::MAX) as u64);
    access.allow_streams(0, Some(AccountLimits::NONE));
    let shape = Shape {
        limits,
        access,
        wait: WaitMode::Efficient,
        turns: None,
        slots: 4,
        proofs_waiting_max: 1,
        seed,
    };
    let unix_nanos = (1_800_000_000 + 3600 * hours) * 1000 * MILLISECOND;
    Server::with_streams(&shape, &settings, disk, unix_nanos).expect("the store opens")
}

pub struct Run<'a> {
    server: Server,
    /// The index is also the client's shard and wire.
    clients: Vec<NatsClient>,
    pub disk: &'a mut Disk,
    dice: &'a mut Dice,
    oracle: &'a mut Oracle,
    /// Requests that await their reply, not counting pulls and acks.
    outstanding: usize,
}

impl<'a> Run<'a> {
    pub fn start(disk: &'a mut Disk, dice: &'a mut Dice, oracle: &'a mut Oracle) -> Run<'a> {
        oracle.run += 1;
        let mut server = start_server(disk, dice, oracle.run as u64);
        let shards = server.shards();
        let connect = |shard| {
            assert_eq!(server.connect(shard as u16, NATS), shard);
            let mut client = NatsClient::default();
            client.line(r#"CONNECT {"verbose":false,"headers":true}"#);
            client.line(&format!("SUB inbox.{shard}.> 1\r\nSUB push.group workers 2"));
            client
        };
        let mut clients: Vec<NatsClient> = (0..shards).map(connect).collect();
        clients[dice.below(shards)].line("SUB push.plain 3");
        Run { server, clients, disk, dice, oracle, outstanding: 0 }
    }

    pub fn create_streams(&mut self) {
        for (number, (subject, group)) in CONSUMERS.into_iter().enumerate() {
            let name = format!("S{number}");
            let stream =
                json!({ "name": name, "subjects": [format!("data.{number}")], "allow_direct": true });
            let config = json!({
                "durable_name": "C", "ack_policy": "explicit", "ack_wait": 100 * MILLISECOND,
                "deliver_subject": subject, "deliver_group": group,
            });
            let consumer = json!({ "stream_name": name, "config": config });
            for (call, body) in
                [(format!("STREAM.CREATE.{name}"), stream), (format!("CONSUMER.CREATE.{name}.C"), consumer)]
            {
                let client = self.any_client();
                self.request(client, &format!("$JS.API.{call}"), "api", &body.to_string());
                self.await_replies();
            }
        }
    }

    pub fn publish_and_consume(&mut self) {
        for _ in 0..20 + self.dice.below(40) {
            let (client, stream) = (self.any_client(), self.dice.below(CONSUMERS.len()));
            let (id, payload) = self.oracle.publish(client, self.dice.pick(&[0, 30, 700]));
            self.request(client, &format!("data.{stream}"), &format!("stored.{stream}.{id}"), &payload);
            if self.dice.one_in(6) {
                self.pull();
            }
            if self.dice.one_in(25) {
                self.await_replies();
            }
            (0..self.dice.pick(&[0, 5, 40])).for_each(|_| self.step());
        }
    }

    /// Kills the server, usually in the middle of its work, sometimes during or after a shutdown.
    pub fn stop(mut self) {
        assert_eq!(self.server.count(Counter::StreamVolumesFailed), 0);
        if self.dice.one_in(3) {
            self.server.drain();
            if self.dice.one_in(2) {
                self.run_until("the shutdown", |run| run.server.over().0 == run.server.shards());
            }
            (0..self.dice.below(200)).for_each(|_| self.step());
        }
        self.server.kill(self.disk);
    }

    /// Lets the consumers catch up, then requests each known message by its sequence.
    pub fn read_everything(&mut self) {
        for round in 0..40 {
            self.pull();
            (0..200).for_each(|_| self.step());
            self.server.pass(100 * MILLISECOND);
            if round > 1 && self.oracle.is_consumed() {
                break;
            }
        }
        // Messages that were stored but never acknowledged may still turn up meanwhile.
        let known = self.oracle.stored.clone();
        for (stream, sequence) in known.keys() {
            let (client, body) = (self.any_client(), json!({ "seq": sequence }).to_string());
            self.request(
                client,
                &format!("$JS.API.DIRECT.GET.S{stream}"),
                &format!("read.{stream}.{sequence}"),
                &body,
            );
        }
        self.await_replies();
        self.oracle.stored = known;
    }

    fn any_client(&mut self) -> usize {
        self.dice.below(self.clients.len())
    }

    fn pull(&mut self) {
        let (client, body) = (self.any_client(), json!({ "batch": 8, "expires": 200 * MILLISECOND }));
        self.send(client, "$JS.API.CONSUMER.MSG.NEXT.S0.C", "pull", &body.to_string());
    }

    /// `label` becomes the end of the reply subject.
    fn send(&mut self, client: usize, subject: &str, label: &str, body: &str) {
        self.clients[client].publish(&format!("{subject} inbox.{client}.{label}"), body.as_bytes());
    }

    fn request(&mut self, client: usize, subject: &str, label: &str, body: &str) {
        self.outstanding += 1;
        self.send(client, subject, label, body);
    }

    fn await_replies(&mut self) {
        self.run_until("replies", |run| run.outstanding == 0);
    }

    fn run_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) {
        for _ in 0..STEPS_MAX {
            if is_done(self) {
                return;
            }
            self.step();
        }
        panic!("still waiting for {what}; {} requests are outstanding", self.outstanding);
    }

    /// Advances the kernel, disk, event loop and client of one shard, each by a random amount.
    fn step(&mut self) {
        let shard = self.any_client();
        for _ in 0..self.dice.below(4) {
            let (moves, whim) = (self.server.moves(shard), self.dice.pick(&[Whim::Plain, Whim::Short(100)]));
            if !moves.is_empty() {
                self.server.take(shard, self.dice.pick(&moves), whim);
            }
        }
        let in_flight = self.server.disk_operations(shard);
        if in_flight > 0 && self.dice.one_in(2) {
            self.server.complete_disk_operation(shard, self.dice.below(in_flight), self.disk);
        }
        if self.dice.one_in(2) {
            self.server.hear_bell(shard);
        }
        self.server.run(shard);
        assert_eq!(self.server.sleeps_on_work(), None);
        self.server.pass(MILLISECOND / 5);
        let (mut network, client) = (self.server.network.borrow_mut(), &mut self.clients[shard]);
        client.read(&network.read(shard, usize::MAX));
        if network.wires[shard].server_ended {
            network.finish(shard);
        } else {
            network.write(shard, &client.take_written());
        }
        drop(network);
        for heard in std::mem::take(&mut client.heard) {
            match heard {
                Heard::Message { subject, reply, payload, .. } => {
                    self.on_message(shard, &subject, reply, str::from_utf8(&payload).expect("text"));
                }
                Heard::Ping => self.clients[shard].line("PONG"),
                Heard::Error(error) => panic!("client {shard} received -ERR {error}"),
                Heard::Info | Heard::Pong | Heard::Ok => {}
            }
        }
    }

    fn on_message(&mut self, client: usize, subject: &str, reply: Option<String>, payload: &str) {
        let number = |text: &str| text.parse::<usize>().expect("a number");
        let position = |stream, sequence: &str| (number(stream), number(sequence) as u64);
        match subject.split('.').collect::<Vec<_>>()[..] {
            ["data", stream] => {
                let reply = reply.expect("an ack subject");
                let at = position(stream, reply.split('.').nth(5).expect("a sequence"));
                self.oracle.on_delivery(at, payload);
                match self.dice.below(10) {
                    0 => {}
                    1 => self.clients[client].publish(&reply, b"-NAK"),
                    _ => {
                        self.oracle.acked.entry(at).or_default();
                        self.send(client, &reply, &format!("acked.{stream}.{}", at.1), "+ACK");
                    }
                }
                return;
            }
            [_, _, "pull"] => return,
            [_, _, "acked", stream, sequence] => {
                return self.oracle.on_ack_confirmed(position(stream, sequence));
            }
            [_, _, "api"] => assert!(!payload.contains("err_code"), "{payload}"),
            [_, _, "stored", stream, id] => {
                let ack: Value = serde_json::from_str(payload).expect("JSON");
                assert!(ack["error"].is_null() && ack["stream"] == format!("S{stream}"), "{ack}");
                self.oracle.on_stored(position(stream, &ack["seq"].to_string()), number(id));
            }
            [_, _, "read", stream, sequence] => {
                let (_, body) = payload.split_once("\r\n\r\n").expect("headers");
                if !body.is_empty() {
                    self.oracle.on_payload(position(stream, sequence), body);
                    self.oracle.read_back.insert(position(stream, sequence));
                }
            }
            _ => panic!("unexpected message on {subject}"),
        }
        self.outstanding -= 1;
    }
}

//! A stalled disk pauses the publishers of file streams and nobody else, and loses nothing.

use super::super::drain::{connect, step};
use ringbolt_server::config::WaitMode;
use ringbolt_server::sim::edge::{NATIVE, Server, Shape};
use ringbolt_server::sim::{SimClient, small_limits};
use ringbolt_shard::auth::Access;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::Counter;
use ringbolt_streams::sim::Disk;
use ringbolt_streams::{AccountLimits, Settings};

const SHARDS: u16 = 2;
const SHARD_BYTES: usize = 1 << 20;

/// A server with the file stream `F`, the memory stream `M`, and a client on wire 0 for requests.
pub struct Fixture {
    pub server: Server,
    disk: Disk,
    is_stalled: bool,
    /// What each wire has received.
    pub received: Vec<String>,
}

pub fn publish(subject: &str, reply: &str, body: &str) -> String {
    format!("PUB {subject} {reply} {}\r\n{body}\r\n", body.len())
}

impl Fixture {
    pub fn new() -> Fixture {
        let limits = Limits {
            memory_bytes_max: SHARD_BYTES,
            outbox_bytes_max: 256 << 10,
            gathered_bytes_max: 16 << 10,
            ..small_limits(SHARDS.into())
        };
        let settings = Settings { memory_bytes_max: limits.streams_bytes_max(), ..Settings::default() };
        let (mut access, mut disk, wait) = (Access::default(), Disk::default(), WaitMode::Efficient);
        access.allow_streams(0, Some(AccountLimits::NONE));
        let shape = Shape { limits, access, wait, turns: None, slots: 16, proofs_waiting_max: 1, seed: 1 };
        let server = Server::with_streams(&shape, &settings, &mut disk, 1 << 60).expect("the store opens");
        let mut fixture = Fixture { server, disk, is_stalled: false, received: Vec::new() };
        connect(&mut fixture.server, 1, "SUB inbox 1\r\n");
        fixture.request("$JS.API.STREAM.CREATE.F", r#"{"name":"F"}"#);
        fixture.request("$JS.API.STREAM.CREATE.M", r#"{"name":"M","storage":"memory","max_msgs":1}"#);
        fixture
    }

    pub fn step(&mut self) {
        for shard in 0..SHARDS.into() {
            step(&mut self.server, shard);
            while !self.is_stalled && self.server.disk_operations(shard) > 0 {
                self.server.complete_disk_operation(shard, 0, &mut self.disk);
            }
        }
        let mut network = self.server.network.borrow_mut();
        self.received.resize(network.wires.len(), String::new());
        for (wire, text) in self.received.iter_mut().enumerate() {
            text.push_str(&String::from_utf8_lossy(&network.read(wire, usize::MAX)));
        }
    }

    pub fn run_until(&mut self, what: &str, is_done: impl Fn(&mut Fixture) -> bool) {
        let mut steps = (0..10_000).map(|_| {
            self.step();
            is_done(self)
        });
        assert!(steps.any(|is_done| is_done), "waited in vain for {what}");
    }

    pub fn request(&mut self, subject: &str, body: &str) -> String {
        self.server.network.borrow_mut().write(0, publish(subject, "inbox", body).as_bytes());
        self.run_until(subject, |fixture| fixture.received[0].contains("MSG "));
        assert!(!self.received[0].contains("err_code"), "{}", self.received[0]);
        std::mem::take(&mut self.received[0])
    }

    /// Stalls the disk for longer than all timeouts, and checks that other work goes on.
    fn stall(&mut self, publishers: u64) {
        self.is_stalled = true;
        (0..1000).for_each(|_| self.step());
        for _ in 0..30 {
            self.server.pass(5_000_000_000);
            self.request("M", "another client");
            self.request("$JS.API.STREAM.INFO.M", "");
        }
        assert_eq!(self.server.count(Counter::StreamRefusals), 0);
        assert_eq!(self.server.connections() as u64, 1 + publishers);
        assert!(self.server.count(Counter::MemoryStreams) < SHARD_BYTES as u64);
        self.is_stalled = false;
    }
}

#[test]
fn publishers_of_both_dialects_on_all_shards_wait_for_a_stalled_disk() {
    const EACH: usize = 200;
    for bytes in [900, 4000] {
        let (mut fixture, body, mut acked) = (Fixture::new(), "x".repeat(bytes), Vec::new());
        for shard in 0..SHARDS {
            let server = &mut fixture.server;
            connect(server, shard, &publish("F", "", &body).repeat(EACH));
            let requests = publish("F", &format!("acks.{shard}"), &body).repeat(EACH);
            acked.push(connect(server, shard, &format!("SUB acks.{shard} 1\r\n{requests}")));
            let (wire, mut native) = (server.connect(shard, NATIVE), SimClient::default());
            native.hello();
            (0..EACH).for_each(|_| native.publish("F", body.as_bytes()));
            server.network.borrow_mut().write(wire, &native.take_written());
        }
        fixture.stall(6);
        fixture.run_until("all messages and their acks", |fixture| {
            fixture.server.count(Counter::StreamMessages) == 1 + 6 * EACH as u64
                && acked
                    .iter()
                    .all(|&wire| fixture.received[wire].matches(r#"{"stream":"F""#).count() == EACH)
        });
    }
}

#[test]
fn acks_that_wait_for_a_stalled_disk_are_all_confirmed() {
    const ACKS: usize = 8000;
    let mut fixture = Fixture::new();
    fixture.request("F", "job");
    let consumer = r#"{"stream_name":"F","config":{"durable_name":"C","ack_policy":"explicit"}}"#;
    fixture.request("$JS.API.CONSUMER.CREATE.F.C", consumer);
    let delivery = fixture.request("$JS.API.CONSUMER.MSG.NEXT.F.C", "");
    let subject = delivery.split(' ').find(|word| word.starts_with("$JS.ACK.")).expect("a delivery");
    let acks = publish(subject, "done", "+ACK").repeat(ACKS);
    let wire = connect(&mut fixture.server, 1, &format!("SUB done 1\r\n{acks}"));
    fixture.stall(1);
    fixture.run_until("all confirmations", |fixture| fixture.received[wire].matches("MSG ").count() == ACKS);
}

fn create_republisher(fixture: &mut Fixture, name: &str, to: &str) {
    let config = serde_json::json!({
        "name": name, "storage": "memory", "max_msgs": 1, "republish": { "src": name, "dest": to },
    });
    fixture.request(&format!("$JS.API.STREAM.CREATE.{name}"), &config.to_string());
}

#[test]
fn a_chain_of_republishing_streams_passes_a_stall_back_to_the_publisher() {
    let mut fixture = Fixture::new();
    create_republisher(&mut fixture, "A", "B");
    create_republisher(&mut fixture, "B", "F");
    connect(&mut fixture.server, 1, &publish("A", "", &"x".repeat(2000)).repeat(1000));
    fixture.stall(1);
    fixture.run_until("all messages", |fixture| fixture.server.count(Counter::StreamMessages) == 1003);
}

#[test]
fn streams_that_republish_to_each_other_do_not_deadlock() {
    let mut fixture = Fixture::new();
    create_republisher(&mut fixture, "A", "B");
    create_republisher(&mut fixture, "B", "A");
    for (shard, name) in [(0, "A"), (1, "B")] {
        connect(&mut fixture.server, shard, &publish(name, "", &"x".repeat(4000)).repeat(200));
    }
    fixture.run_until("all hops", |fixture| {
        fixture.request("$JS.API.STREAM.INFO.A", "").contains(r#""last_seq":1000,"#)
    });
}

#[test]
fn api_calls_wait_for_a_stalled_disk() {
    const EACH: usize = 1000;
    let mut fixture = Fixture::new();
    let wires = [0, 1].map(|shard| {
        let calls = publish("$JS.API.STREAM.MSG.GET.F", &format!("got.{shard}"), r#"{"seq":1}"#).repeat(EACH);
        connect(&mut fixture.server, shard, &format!("SUB got.{shard} 1\r\n{}{calls}", publish("F", "", "")))
    });
    fixture.stall(2);
    fixture.run_until("all answers", |fixture| {
        wires.iter().all(|&wire| fixture.received[wire].matches(r#""seq":1"#).count() == EACH)
    });
}

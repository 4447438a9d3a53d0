//! Attacks by who is sent much and reads nothing, or little.

use super::memory::within_memory;
use super::nats::{Nats, narrow};
use super::victim::during;
use super::work::publish_for;
use crate::harness::native::{Client, Got, publish_frame};
use crate::harness::server::Server;
use ringbolt_protocol::native::control::{Control, Ping, SlowConsumer, Subscribe, encode_control};
use std::thread;
use std::time::Duration;

/// A smaller outbox is as much of an attack, and sooner full.
const OUTBOX: &[&str] = &["--outbox-bytes-max", "16MiB"];
const OUTBOX_BYTES: usize = 16 << 20;

/// What has to drop something of a full outbox.
const LARGE_BYTES: usize = 60_000;

/// A native client whose socket takes little, and that asks for drops.
fn deaf(server: &Server, pattern: &str, policy: SlowConsumer) -> Client {
    let mut client = Client::over_tcp(narrow(&server.native));
    client.greet();
    client.subscribe_with(pattern, None, policy);
    client
}

fn pings(count: usize) -> Vec<u8> {
    let mut ping = Vec::new();
    encode_control(&Control::Ping(Ping { correlation_id: 1 }), &mut ping);
    ping.repeat(count)
}

/// Who asks for drops leaves something unread, and is sent more.
fn who_drops(name: &str, receivers: usize, unread: impl Fn(&mut Client) + Sync) {
    during(name, OUTBOX, |server| {
        let deaf = || deaf(server, "b6", SlowConsumer::DropOldest);
        let mut clients: Vec<Client> = (0..receivers).map(|_| deaf()).collect();
        clients.iter_mut().for_each(&unread);
        let mut publisher = server.connect();
        let message = publish_frame("b6", None, 0, &vec![0; LARGE_BYTES]);
        for _ in 0..1000 {
            publisher.write(&message);
        }
        publisher.barrier();
        clients
    });
}

#[test]
fn answers_stand_before_what_is_dropped() {
    who_drops("B6 unread answers before what is dropped", 1, |client| {
        let pings = pings(10_000);
        (0..OUTBOX_BYTES / 10 * 9 / pings.len()).for_each(|_| client.write(&pings));
    });
}

#[test]
#[ignore = "long tier"]
fn answers_stand_before_what_each_of_several_drops() {
    who_drops("B6 unread answers of eight that drop", 8, |client| {
        let pings = pings(10_000);
        (0..OUTBOX_BYTES / 10 * 9 / pings.len()).for_each(|_| client.write(&pings));
    });
}

#[test]
#[ignore = "long tier"]
fn answers_stand_between_what_is_dropped() {
    who_drops("B6 unread answers between what is dropped", 1, |client| {
        let message = publish_frame("b6", None, 0, &[0; 1000]);
        let both = [message, pings(1)].concat().repeat(100);
        (0..4 * OUTBOX_BYTES / both.len()).for_each(|_| client.write(&both));
    });
}

/// Says in the words of a NATS client what the policy of a subject drops, and leaves it unread.
fn nats_who_drops(name: &str, headers: &str, then: impl Fn(&mut Nats) + Sync) {
    let flags = [OUTBOX, &["--slow-consumer-by-subject", "b6.>=drop-oldest"]].concat();
    let block = format!("NATS/1.0\r\n{headers}\r\n");
    let small = format!("HPUB b6.own {0} {0}\r\n{block}\r\n", block.len()).repeat(1000);
    during(name, &flags, |server| {
        let mut nats = Nats::connect_deaf(&server.nats);
        nats.say("SUB b6.own 1\r\n");
        for _ in 0..250 {
            nats.say_deaf(&small);
        }
        then(&mut nats);
        let large = format!("PUB b6.own {LARGE_BYTES}\r\n{:LARGE_BYTES$}\r\n", "");
        for _ in 0..500 {
            nats.say_deaf(&large);
        }
        nats
    });
}

#[test]
#[ignore = "long tier"]
fn messages_with_deadlines_are_dropped_for_large_ones() {
    let headers = "Ringbolt-Deadline: 2500-01-01T00:00:00Z\r\n";
    nats_who_drops("B6 small messages with deadlines dropped for large ones", headers, |_| {});
}

#[test]
#[ignore = "long tier"]
fn very_much_that_waits_is_past_at_once() {
    during("200 000 messages in an outbox are past at once", &[], |server| {
        let mut nats = Nats::connect(&server.nats);
        nats.say("SUB past 1\r\n");
        let first = format!("PUB past {LARGE_BYTES}\r\n{:LARGE_BYTES$}\r\n", "");
        (0..200).for_each(|_| nats.say(&first));
        let time = Duration::from_secs(3);
        (0..200).for_each(|_| nats.say(&publish_for("past", time).repeat(1000)));
        thread::sleep(time);
        nats.try_sync();
        nats
    });
}

#[test]
#[ignore = "long tier"]
fn messages_of_lanes_are_dropped_for_large_ones() {
    nats_who_drops("B6 a lane and answers dropped for large ones", "Ringbolt-Priority: low\r\n", |nats| {
        let _ = (0..100).all(|_| nats.say_deaf(&"PING\r\n".repeat(10_000)));
    });
}

#[test]
#[ignore = "long tier"]
fn a_publisher_waits_for_who_reads_nothing_no_longer_than_that_may_last() {
    let flags = [OUTBOX, &["--slow-consumer-by-subject", "b7.>=pause-publisher"]].concat();
    let flags = [&flags[..], &["--send-stall-time-max", "1s"]].concat();
    during("B7 who reads nothing where publishers wait", &flags, |server| {
        // To have all publishers wait is not a client's to choose.
        let mut native = server.connect();
        native.send(&Control::Subscribe(Subscribe {
            correlation_id: 7,
            id: 1,
            pattern: ">",
            queue_group: None,
            slow_consumer: SlowConsumer::PausePublisher,
        }));
        assert!(matches!(native.next(), Some(Got::Refused { correlation_id: 7, .. })));
        let mut deaf = Nats::connect_deaf(&server.nats);
        deaf.say("SUB b7.> 1\r\n");
        deaf.sync();
        let mut publisher = Nats::connect(&server.nats);
        let large = format!("PUB b7.a {LARGE_BYTES}\r\n{:LARGE_BYTES$}\r\n", "");
        for _ in 0..2 * OUTBOX_BYTES / LARGE_BYTES {
            publisher.say(&large);
        }
        publisher.sync();
        deaf
    });
}

#[test]
#[ignore = "long tier"]
fn large_messages_are_shared_by_many_who_read_nothing() {
    const MESSAGES: usize = 2000;
    within_memory("B8 64 that read nothing, and one that reads", |server| {
        let policies = [SlowConsumer::DropOldest, SlowConsumer::DropNewest, SlowConsumer::Default];
        let deaf: Vec<Client> = (0..64).map(|place| deaf(server, "b8", policies[place % 3])).collect();
        let mut reader = server.connect();
        reader.subscribe("b8", None);
        thread::scope(|scope| {
            scope.spawn(|| {
                let mut publisher = server.connect();
                let message = publish_frame("b8", None, 0, &vec![0; LARGE_BYTES]);
                (0..MESSAGES).for_each(|_| publisher.write(&message));
                publisher.barrier();
            });
            let got = std::iter::from_fn(|| reader.next_within(Duration::from_secs(5))).count();
            println!("  who reads got {got} of {MESSAGES}");
        });
        deaf
    });
}

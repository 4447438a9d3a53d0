//! Connections that half-close, outlast a stall of the server, or exceed `max_connections`.

use super::drain::{connect, step};
use ringbolt_server::config::WaitMode;
use ringbolt_server::sim::edge::{NATS, Server, Shape};
use ringbolt_server::sim::small_limits;
use ringbolt_shard::TurnLength;
use ringbolt_shard::auth::{Access, Credential, Secret, User};
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::Counter;

const SECOND: u64 = 1_000_000_000;

fn start(limits: Limits, access: Access) -> Server {
    let (wait, turns) = (WaitMode::Efficient, Some(TurnLength::Long));
    Server::new(&Shape { limits, access, wait, turns, slots: 16, proofs_waiting_max: 1, seed: 1 })
}

fn run(server: &mut Server, millis: usize) {
    let shards = server.shards();
    (0..millis).for_each(|number| step(server, number % shards));
}

fn read(server: &Server, wire: usize, bytes_max: usize) -> String {
    String::from_utf8(server.network.borrow_mut().read(wire, bytes_max)).expect("text")
}

fn is_open(server: &Server, wire: usize) -> bool {
    !server.network.borrow().wires[wire].server_ended
}

/// A client that sends itself 100 messages, more than its socket holds, followed by `last` and a FIN.
fn half_closed(last: &str) -> (Server, usize) {
    let mut server = start(Limits { outbox_bytes_max: 1 << 20, ..small_limits(2) }, Access::default());
    let publishes = format!("PUB a 200\r\n{}\r\n", "x".repeat(200)).repeat(100);
    let wire = connect(&mut server, 0, &format!("SUB a 1\r\n{publishes}{last}"));
    server.network.borrow_mut().finish(wire);
    (server, wire)
}

#[test]
fn a_half_closed_client_receives_everything_that_is_queued() {
    // At 200 bytes per read the transfer takes twice the flush timeout.
    for (last, reply, read_bytes) in [
        ("PING\r\n", "PONG\r\n", 4096),
        ("PING\r\n", "PONG\r\n", 200),
        ("NONSENSE\r\n", "-ERR 'Unknown Protocol Operation'\r\n", 4096),
    ] {
        let (mut server, wire) = half_closed(last);
        let mut received = String::new();
        for _ in 0..120 {
            run(&mut server, 100);
            received += &read(&server, wire, read_bytes);
        }
        assert_eq!(received.matches("MSG a 1 200").count(), 100, "{last:?} at {read_bytes}");
        assert!(received.contains(reply), "{last:?} at {read_bytes}");
        assert_eq!(server.connections(), 0);
    }
}

#[test]
fn a_half_closed_client_that_does_not_read_is_disconnected() {
    let (mut server, _) = half_closed("");
    run(&mut server, 100);
    assert_eq!((server.connections(), server.count(Counter::Subscriptions)), (1, 0));
    run(&mut server, 5200);
    assert_eq!((server.connections(), server.count(Counter::OutboxBytes)), (0, 0));
}

#[test]
fn after_a_stall_only_clients_that_ignore_pings_are_closed() {
    let mut server = start(Limits { ping_interval_nanos: SECOND, ..small_limits(1) }, Access::default());
    let [healthy, dead] = [(); 2].map(|()| connect(&mut server, 0, ""));
    run(&mut server, 200);
    server.pass(8 * SECOND);
    let mut pings = 0;
    // The healthy client takes 400 to 800 ms to reply.
    for _ in 0..10 {
        run(&mut server, 400);
        server.network.borrow_mut().write(healthy, "PONG\r\n".repeat(pings).as_bytes());
        pings = read(&server, healthy, usize::MAX).matches("PING").count();
    }
    assert_eq!([healthy, dead].map(|wire| is_open(&server, wire)), [true, false]);
}

fn with_login() -> Server {
    let mut access = Access::default();
    access.add_users(vec![User::new("ann", Credential::Password(Secret::new("a")), 0)]);
    start(small_limits(1), access)
}

#[test]
fn a_stall_does_not_time_out_a_login() {
    let mut server = with_login();
    let wire = server.connect(0, NATS);
    run(&mut server, 200);
    server.pass(60 * SECOND);
    run(&mut server, 50);
    server.network.borrow_mut().write(wire, b"CONNECT {\"user\":\"ann\",\"pass\":\"a\"}\r\n");
    run(&mut server, 2000);
    assert!(is_open(&server, wire), "{}", read(&server, wire, usize::MAX));
}

#[test]
fn a_stall_does_not_time_out_a_send_or_an_acknowledgement() {
    let mut server = start(small_limits(1), Access::default());
    let publishes = format!("PUB a 3000\r\n{}\r\n", "x".repeat(3000)).repeat(2);
    let wire = connect(&mut server, 0, &format!("SUB a 1\r\nSUB b g;ack 2\r\nPUB b 0\r\n\r\n{publishes}"));
    run(&mut server, 200);
    server.pass(600 * SECOND);
    run(&mut server, 400);
    let received = read(&server, wire, usize::MAX);
    let reply = received.split(' ').find(|word| word.starts_with("$JS.ACK.")).expect("a delivery");
    server.network.borrow_mut().write(wire, format!("PUB {reply} 0\r\n\r\n").as_bytes());
    run(&mut server, 2000);
    assert!(is_open(&server, wire));
    assert_eq!([Counter::AcknowledgementsAck, Counter::Redeliveries].map(|it| server.count(it)), [1, 0]);
}

#[test]
fn timeouts_still_expire_on_a_host_that_keeps_stalling() {
    let mut server = with_login();
    let wire = server.connect(0, NATS);
    for _ in 0..8 {
        run(&mut server, 20);
        server.pass(2 * SECOND);
    }
    assert!(read(&server, wire, usize::MAX).ends_with("-ERR 'Authentication Timeout'\r\n"));
}

fn limited_to(nats_connections_max: usize) -> Limits {
    Limits { nats_connections_max, ..small_limits(2) }
}

#[test]
fn max_connections_holds_across_shards_and_a_reload_applies_it_at_once() {
    let mut server = start(limited_to(5), Access::default());
    let wires = [0, 1, 0, 1, 0, 1, 0, 1].map(|shard| connect(&mut server, shard, ""));
    let open = |server: &Server| wires.iter().filter(|&&wire| is_open(server, wire)).count();
    run(&mut server, 30);
    assert_eq!(open(&server), 5);
    server.change(Access::default(), limited_to(2));
    // The first tick is not due yet.
    run(&mut server, 10);
    assert_eq!(open(&server), 2);
}

#[test]
fn a_closing_connection_does_not_count_against_max_connections() {
    let mut server = start(limited_to(1), Access::default());
    connect(&mut server, 0, "NONSENSE\r\n");
    run(&mut server, 30);
    let next = connect(&mut server, 1, "PING\r\n");
    run(&mut server, 30);
    assert!(read(&server, next, usize::MAX).contains("PONG"));
}

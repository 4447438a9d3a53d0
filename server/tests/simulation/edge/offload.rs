//! Proofs of identity that wait elsewhere: kinds that delay each other never, and queues that are full.

use super::run::judge;
use ringbolt_server::config::WaitMode;
use ringbolt_server::io::platform::WorkKind;
use ringbolt_server::sim::edge::{NATS, Server, Shape, Whim};
use ringbolt_server::sim::small_limits;
use ringbolt_shard::TurnLength;
use ringbolt_shard::auth::{Access, Credential, Secret, User};
use ringbolt_shard::metrics::Counter;

const BY_PASSWORD: &str = "\"user\":\"ann\",\"pass\":\"right\"";
const BY_KEY: &str = "\"nkey\":\"d\",\"sig\":\"d-secret\"";

fn server(proofs_waiting_max: usize) -> Server {
    let mut access = Access::default();
    let hashed = Credential::Password(Secret::Bcrypt("right".to_owned()));
    access.add_users(vec![User::new("ann", hashed, 0), User::new("d", Credential::Nkey, 0)]);
    let (limits, wait) = (small_limits(1), WaitMode::Efficient);
    Server::new(&Shape {
        limits,
        access,
        wait,
        turns: Some(TurnLength::Long),
        slots: 32,
        proofs_waiting_max,
        seed: 1,
    })
}

fn settle(server: &mut Server) {
    for _ in 0..100 {
        while let Some(&first) = server.moves(0).first() {
            server.take(0, first, Whim::Plain);
        }
        server.hear_bell(0);
        server.run(0);
        server.pass(1_000);
    }
}

/// A client that says who it is, and asks whether it is in.
fn join(server: &mut Server, credentials: &str) -> usize {
    join_from(server, 0, credentials)
}

fn join_from(server: &mut Server, host: u8, credentials: &str) -> usize {
    let wire = server.connect(0, NATS);
    server.network.borrow_mut().wires[wire].host = host;
    let words = format!("CONNECT {{\"verbose\":false,{credentials}}}\r\nPING\r\n");
    server.network.borrow_mut().write(wire, words.as_bytes());
    settle(server);
    wire
}

/// What a client was sent besides INFO.
fn heard(server: &Server, wire: usize) -> String {
    let bytes = server.network.borrow_mut().read(wire, usize::MAX);
    let text = String::from_utf8(bytes).expect("UTF-8");
    text.split_inclusive("\r\n").filter(|line| !line.starts_with("INFO ")).collect()
}

#[test]
fn signatures_wait_for_no_password() {
    let mut server = server(8);
    let by_password = join(&mut server, BY_PASSWORD);
    let by_key = join(&mut server, BY_KEY);
    assert!(server.verify(0, WorkKind::Signature, judge));
    settle(&mut server);
    assert_eq!(heard(&server, by_key), "PONG\r\n");
    assert_eq!(heard(&server, by_password), "");
    assert_eq!(server.count(Counter::OffloadWaitingPasswordHash), 1);
    assert!(server.verify(0, WorkKind::PasswordHash, judge));
    settle(&mut server);
    assert_eq!(heard(&server, by_password), "PONG\r\n");
    assert_eq!(server.count(Counter::OffloadWaitingPasswordHash), 0);
}

/// Returns whether there was a password to check.
fn check_password(server: &mut Server) -> bool {
    let checked = server.verify(0, WorkKind::PasswordHash, judge);
    settle(server);
    checked
}

#[test]
fn many_passwords_of_one_address_delay_no_login_from_another() {
    let mut server = server(32);
    for _ in 0..20 {
        join(&mut server, BY_PASSWORD);
    }
    let other = join_from(&mut server, 1, BY_PASSWORD);
    // The one that is being checked.
    assert!(check_password(&mut server));
    assert_eq!(heard(&server, other), "");
    assert!(check_password(&mut server));
    assert_eq!(heard(&server, other), "PONG\r\n");
}

#[test]
fn who_was_closed_meanwhile_is_not_waited_for() {
    let mut server = server(32);
    for _ in 0..20 {
        join(&mut server, BY_PASSWORD);
    }
    server.pass(10_000_000_000);
    settle(&mut server);
    let last = join(&mut server, BY_PASSWORD);
    (0..2).for_each(|_| assert!(check_password(&mut server)));
    assert_eq!(heard(&server, last), "PONG\r\n");
    assert!(!check_password(&mut server));
}

#[test]
fn who_finds_no_room_is_refused_and_the_others_are_served() {
    let mut server = server(1);
    let first: Vec<usize> = (0..2).map(|_| join(&mut server, BY_PASSWORD)).collect();
    let late = join(&mut server, BY_PASSWORD);
    assert_eq!(heard(&server, late), "", "clients give up for good at two errors of authorization");
    assert!(server.network.borrow().wires[late].server_ended);
    let by_key = join(&mut server, BY_KEY);
    let counts = [Counter::OffloadRefusedPasswordHash, Counter::OffloadRefusedSignature]
        .map(|counter| server.count(counter));
    assert_eq!(counts, [1, 0], "another kind has room of its own");
    assert!(server.verify(0, WorkKind::Signature, judge));
    while check_password(&mut server) {}
    first.into_iter().chain([by_key]).for_each(|wire| assert_eq!(heard(&server, wire), "PONG\r\n"));
    let next = join(&mut server, BY_PASSWORD);
    assert!(check_password(&mut server), "there is room again");
    assert_eq!(heard(&server, next), "PONG\r\n");
}

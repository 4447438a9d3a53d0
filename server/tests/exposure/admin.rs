//! The admin address: operators, rates, TLS.

use super::peers::{Authority, ask, from, program, server};
use crate::harness::server::{Server, await_some};
use ringbolt_server::io::admin::local_socket;
use rustix::process::Uid;
use std::io::Write;
use std::os::unix::net::{UnixListener, UnixStream};

const TOKEN: &str = "0123456789abcdefghijklmn";
const PURGE: &str = "POST /dead-letters/purge?all=1";

fn request(line: &str, token: &str) -> String {
    format!(
        "{line} HTTP/1.1\r\nRingbolt-Admin: 1\r\nAuthorization: Bearer {token}\r\nConnection: close\r\n\r\n"
    )
}

fn status(server: &Server, host: u8, line: &str, token: &str) -> u16 {
    ask(&mut from(host, &server.admin), request(line, token), "")[9..12].parse().expect("a status")
}

#[test]
fn loopback_is_no_authority_and_the_servers_user_is() {
    let server = server("");
    for line in [PURGE, "POST /dead-letters/replay?all=1", "GET /dead-letters"] {
        assert_eq!([status(&server, 1, line, ""), status(&server, 1, line, TOKEN)], [401; 2], "{line}");
    }
    let purged =
        program().args(["dlq", "--admin", &server.admin, "purge", "--all"]).output().expect("it runs");
    assert_eq!(purged.stdout, b"0 purged\n");
}

#[test]
#[ignore = "long tier: needs root"]
fn another_user_of_the_host_is_no_authority() {
    ringbolt_testkit::require_root();
    let server = server("");
    let name = local_socket(server.admin.parse().expect("an address")).expect("a name");
    let as_nobody = std::thread::spawn(move || {
        rustix::thread::set_thread_uid(Uid::from_raw(65_534)).expect("root may");
        ask(&mut UnixStream::connect_addr(&name).expect("it listens"), request(PURGE, ""), "")
    });
    assert_eq!(as_nobody.join().expect("it ends"), "");
}

#[test]
fn a_token_makes_an_operator_until_it_is_replaced_and_cannot_be_guessed() {
    let files = Authority::new();
    files.write("token", &format!("{TOKEN}\n"));
    let server = server(&format!("--admin-token-file {}", files.path("token")));
    assert!((0..15).all(|_| status(&server, 2, PURGE, "") == 401), "a request without a token is no guess");
    assert!((0..15).any(|_| status(&server, 2, PURGE, &TOKEN[1..]) == 429));
    assert_eq!([status(&server, 2, PURGE, TOKEN), status(&server, 3, PURGE, TOKEN)], [429, 200]);
    files.write("token", &TOKEN.repeat(2));
    server.signal("HUP");
    await_some("the new token", || (status(&server, 1, PURGE, &TOKEN.repeat(2)) == 200).then_some(()));
    assert_eq!(status(&server, 1, PURGE, TOKEN), 401);
}

#[test]
fn who_asks_too_often_waits_and_probes_do_not() {
    let server = server("--address-requests-per-second-max 2");
    assert!((0..50).any(|_| status(&server, 2, "GET /varz", "") == 429));
    assert_eq!([status(&server, 2, "GET /healthz", ""), status(&server, 3, "GET /varz", "")], [200; 2]);
}

/// NATS advisory 2026-28.
#[test]
fn no_page_is_too_far_away() {
    let server = server("");
    for (page, most) in
        [("connz", u64::MAX), ("connz", u64::MAX / 2), ("subsz", u64::MAX), ("subsz", u64::MAX / 2)]
    {
        assert!(status(&server, 1, &format!("GET /{page}?subs=1&offset={most}&limit={most}"), "") < 500);
    }
}

#[test]
fn pages_are_served_over_tls_and_not_beside_it() {
    let authority = Authority::new();
    let server = server(&format!("{} --tls-admin required", authority.flags()));
    let mut stream = authority.secure(from(1, &server.admin), "ann", "localhost");
    assert!(ask(&mut stream, "GET /readyz HTTP/1.1\r\n\r\n", "ready\n").ends_with("ready\n"));
    stream.conn.writer().write_all(request("GET /metrics", "").as_bytes()).expect("little");
    stream.conn.send_close_notify();
    let metrics = ask(&mut stream, "", "");
    assert!(
        metrics.contains("not_after_seconds{listener=\"admin\"}") && metrics.ends_with("# EOF\n"),
        "{metrics}"
    );
    assert_eq!(ask(&mut from(1, &server.admin), request("GET /metrics", ""), ""), "");
}

#[test]
fn dlq_believes_no_squatter_and_sends_no_token_away() {
    let name = |address: &str| local_socket(address.parse().expect("an address")).expect("a name");
    for (address, told) in [("127.0.0.77:1", "Connection refused"), ("192.0.2.1:1", "sends no token")] {
        let _squatter = UnixListener::bind_addr(&name(address)).expect("anyone may");
        let output = program().args(["dlq", "--admin", address, "list"]).output().expect("it runs");
        assert!(String::from_utf8_lossy(&output.stderr).contains(told), "{output:?}");
    }
}

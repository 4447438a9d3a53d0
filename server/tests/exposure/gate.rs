//! Limits by address hold over all shards, say nothing, and leave other addresses alone.

use super::peers::{Authority, HELLO, UPGRADE, ask, await_limited, drop_in, from, is_served, server};
use crate::harness::server::await_some;
use socket2::SockRef;
use std::io::Write;
use std::time::Duration;

#[test]
fn an_address_has_its_connections_and_gets_back_those_that_it_closes() {
    let server = server("--address-connections-max 8 --address-unadmitted-max 1");
    let enter = |host| Some(from(host, &server.nats)).filter(|mut stream| is_served(&mut stream));
    let mut held: Vec<_> = (0..8).map(|_| enter(2).expect("there is room")).collect();
    assert_eq!(ask(&mut from(2, &server.nats), HELLO, ""), "");
    await_limited(&server, "address_connections", 1);
    assert!(enter(3).is_some());
    let _trusted: Vec<_> = (0..20).map(|_| enter(1).expect("it is not limited")).collect();
    held.pop();
    await_some("its place", || enter(2));
}

#[test]
fn connections_come_at_a_rate_of_each_address_and_of_all() {
    let server = server("--address-connections-per-second-max 1 --connections-per-second-max 5");
    let served = |host, times| (0..times).take_while(|_| is_served(&mut from(host, &server.nats))).count();
    assert!((10..40).contains(&served(2, 40)));
    await_limited(&server, "address_rate", 1);
    assert!((3..250).any(|host| served(host, 5) < 5));
    await_limited(&server, "rate", 1);
    assert_eq!(served(1, 100), 100);
}

#[test]
fn unfinished_handshakes_count_until_they_are_finished() {
    let authority = Authority::new();
    let server = server(&format!("{} --address-unadmitted-max 3 --tls-timeout 1m", authority.flags()));
    let [first, _second, _third] = [&server.nats, &server.native, &server.websocket].map(|at| from(2, at));
    server.await_metric("ringbolt_unadmitted_connections", |count| count == 3.0);
    let enters = |host| is_served(&mut authority.secure(from(host, &server.nats), "ann", "localhost"));
    assert!(!enters(2) && enters(3));
    let mut first = authority.secure(first, "ann", "localhost");
    assert!(is_served(&mut first) && enters(2));
    await_limited(&server, "address_unadmitted", 1);
}

#[test]
fn strangers_of_many_addresses_take_nobodys_place() {
    let server = server("--shards 1 --connections-max 40 --hello-timeout 1m");
    let mut early = from(2, &server.nats);
    assert!(is_served(&mut early));
    let stranger = |host| {
        let stream = from(host, &server.native);
        assert!(is_served(&mut early));
        stream
    };
    let mut strangers: Vec<_> = (3..200).map(stranger).collect();
    assert!(is_served(&mut from(201, &server.nats)));
    assert_eq!(ask(&mut strangers[0], "", ""), "", "the oldest has gone");
}

#[test]
fn who_guesses_is_not_listened_to_and_the_user_comes_from_elsewhere() {
    let files = Authority::new();
    let hashed = bcrypt::hash("right", 4).expect("a hash");
    for password in ["right", &hashed] {
        files.write(
            "nats.conf",
            &format!("authorization {{ user: ann, password: {password:?}, timeout: 60 }}"),
        );
        let server = drop_in(&format!("-trusted_addresses 127.0.0.1 -c {}", files.path("nats.conf")));
        let login = |pass: &str| {
            format!("CONNECT {{\"verbose\":false,\"user\":\"ann\",\"pass\":{pass:?}}}\r\nPING\r\n")
        };
        let [mut admitted, mut in_reserve] = [(); 2].map(|()| from(2, &server.nats));
        assert!(ask(&mut admitted, login("right"), "PONG").contains("PONG"));
        ask(&mut in_reserve, "", "\r\n");
        let guess = || ask(&mut from(2, &server.nats), login("wrong"), "");
        let heard = (0..30).take_while(|_| guess().contains("Authorization Violation")).count();
        assert!((10..15).contains(&heard), "{heard}");
        assert_eq!(ask(&mut in_reserve, login("right"), "PONG"), "");
        assert_eq!(ask(&mut admitted, "PING\r\n", "PONG\r\n"), "PONG\r\n");
        assert!(ask(&mut from(3, &server.nats), login("right"), "PONG").contains("PONG"));
    }
}

/// Redis CVE-2025-21605.
#[test]
fn a_stranger_is_answered_once() {
    let server = drop_in("-auth secret");
    let heard = ask(&mut from(2, &server.nats), "PING\r\nSUB a 1\r\n".repeat(2000), "");
    assert_eq!(heard.lines().count(), 2, "{heard}");
}

/// Redis CVE-2026-23479.
#[test]
fn who_goes_at_any_stage_leaves_nothing_behind() {
    let authority = Authority::new();
    for threads in 0..2 {
        let flags = format!("--tls-verify yes --tls-timeout 1h --tls-handshake-threads {threads}");
        let mut server = server(&format!("{flags} {}", authority.flags()));
        for number in 2..242 {
            let address = [&server.nats, &server.native, &server.websocket][usize::from(number % 3)];
            let mut stream = authority.secure(from(number, address), "ann", "localhost");
            SockRef::from(&stream.sock)
                .set_linger((number % 2 == 0).then_some(Duration::ZERO))
                .expect("an option");
            match number / 6 % 4 {
                0 => {}
                1 => drop(stream.conn.write_tls(&mut stream.sock)),
                2 => drop(stream.conn.complete_io(&mut stream.sock)),
                _ => drop(stream.write_all(&UPGRADE.as_bytes()[..1])),
            }
        }
        assert!(is_served(&mut authority.secure(from(2, &server.nats), "ann", "localhost")));
        for gauge in ["connections", "unadmitted_connections", "layers_bytes", "tls_handshakes_waiting"] {
            server.await_metric(&format!("ringbolt_{gauge}"), |left| left == 0.0);
        }
        server.signal("TERM");
        assert!(server.await_exit().success());
    }
}

/// NATS advisory 2026-27.
#[test]
fn no_path_leads_to_what_is_switched_off() {
    let server = server("--native off");
    for (path, told) in [("/mqtt", "404"), ("/leafnode", "404"), ("/native", "INFO"), ("/demo", "INFO")] {
        let answer = |request: String| ask(&mut from(2, &server.websocket), request + "\r\n", "}");
        assert!(answer(UPGRADE.replacen('/', path, 1)).contains(told), "{path}");
        assert!(answer(format!("GET {path} HTTP/1.1\r\nHost: a\r\n")).starts_with("HTTP/1.1 40"), "{path}");
    }
}

#[test]
fn a_page_of_a_foreign_name_gets_no_websocket() {
    let status = |server: &crate::harness::server::Server, host: &str, origin: &str| {
        let request = super::peers::UPGRADE.replace("Host: a", &format!("Host: {host}{origin}"));
        ask(&mut from(1, &server.websocket), request + "\r\n", "\r\n")[9..12].to_owned()
    };
    let (default, listed) = (server(""), server("--websocket-origins http://bus.example:8080"));
    for (server, host, expected) in [
        (&default, "bus.example:8080", "421"),
        (&default, "localhost:8080", "101"),
        (&default, "127.0.0.1:8080", "101"),
        (&listed, "bus.example:8080", "101"),
    ] {
        assert_eq!(status(server, host, &format!("\r\nOrigin: http://{host}")), expected, "{host}");
    }
    assert_eq!(status(&default, "bus.example:8080", ""), "101", "only pages send an origin");
}

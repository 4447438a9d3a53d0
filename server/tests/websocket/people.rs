//! Who may come by WebSocket, and how a page says who its user is.

use super::servers::{Server, section};
use crate::harness::cluster::Kind;
use crate::harness::websocket::{Client, Heard};
use rcgen::{CertifiedKey, generate_simple_self_signed};
use ringbolt_needs::on_both_servers;
use std::io::{Read, Write};
use std::net::TcpStream;

const USERS: &str = "authorization { users: [
    {user: browser, password: p, allowed_connection_types: [WEBSOCKET]},
    {user: backend, password: p, allowed_connection_types: [STANDARD]},
    {user: anywhere, password: p},
] }\n";

fn options(user: &str) -> String {
    format!("{{\"verbose\":false,\"user\":\"{user}\",\"pass\":\"p\"}}")
}

fn enters(server: &Server, lines: &str, options: &str) -> bool {
    let mut client = Client::admitted(server.websocket, lines, options);
    client.say("PING\r\n");
    client.hear() == Heard::Message("PONG\r\n".to_owned())
}

fn enters_plainly(server: &Server, options: &str) -> bool {
    let mut stream = TcpStream::connect(server.nats).expect("it accepts");
    write!(stream, "CONNECT {options}\r\nPING\r\n").expect("it takes bytes");
    let mut text = Vec::new();
    let mut bytes = [0; 1000];
    while !text.windows(5).any(|words| words == b"PONG\r" || words == b"-ERR ") {
        match stream.read(&mut bytes) {
            Ok(0) | Err(_) => return false,
            Ok(count) => text.extend_from_slice(&bytes[..count]),
        }
    }
    text.ends_with(b"PONG\r\n")
}

#[on_both_servers]
fn each_user_comes_by_its_ways(kind: Kind) {
    let server = Server::start(kind, &(section("") + USERS));
    let users = ["browser", "backend", "anywhere"].map(options);
    assert_eq!(users.each_ref().map(|user| enters(&server, "", user)), [true, false, true]);
    assert_eq!(users.each_ref().map(|user| enters_plainly(&server, user)), [false, true, true]);
}

/// nats-server 2026-24: who named nobody was let in past what its user may not.
#[on_both_servers]
fn who_names_nobody_comes_by_the_ways_of_its_user_too(kind: Kind) {
    for (user, by_websocket) in [("browser", true), ("backend", false)] {
        let file = format!("{}{USERS}no_auth_user: {user}\n", section(""));
        let server = Server::start(kind, &file);
        assert_eq!(enters(&server, "", "{\"verbose\":false}"), by_websocket, "{user}");
        assert_eq!(enters_plainly(&server, "{\"verbose\":false}"), !by_websocket, "{user}");
        // Without a CONNECT at all.
        let mut client = Client::connect(server.websocket);
        client.hear();
        client.say("PING\r\n");
        let is_in = client.hear() == Heard::Message("PONG\r\n".to_owned());
        assert_eq!(is_in, by_websocket, "{user}");
    }
}

#[on_both_servers]
fn cookies_say_who_a_client_is_that_does_not_say_it_itself(kind: Kind) {
    let keys = "same_origin: true, user_cookie: who, pass_cookie: secret";
    let server = Server::start(kind, &(section(keys) + USERS));
    let quiet = "{\"verbose\":false}";
    assert!(enters(&server, "Cookie: who=browser; secret=p\r\n", quiet));
    assert!(!enters(&server, "Cookie: who=browser; secret=q\r\n", quiet));
    assert!(!enters(&server, "Cookie: who=backend; secret=p\r\n", quiet));
    assert!(!enters(&server, "", quiet));
    assert!(enters(&server, "Cookie: who=nobody; secret=q\r\n", &options("browser")));
}

/// Who has a certificate for one listener says who it is at the other.
#[on_both_servers]
fn passwords_let_in_where_certificates_do_so_elsewhere(kind: Kind) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let CertifiedKey { cert, signing_key } =
        generate_simple_self_signed(["localhost".to_owned()]).expect("a certificate");
    let [certificate, key] = ["server.pem", "server.key"].map(|name| folder.path().join(name));
    std::fs::write(&certificate, cert.pem()).expect("writes");
    std::fs::write(&key, signing_key.serialize_pem()).expect("writes");
    let files = format!("cert_file: {certificate:?}, key_file: {key:?}, ca_file: {certificate:?}");
    let tls = format!("tls {{ {files}, verify_and_map: true }}");
    for (guest, is_guest_in) in [("", false), ("no_auth_user: anywhere", true)] {
        let server = Server::start(kind, &format!("{}{USERS}{tls}\n{guest}\n", section("")));
        assert!(enters(&server, "", &options("browser")) && !enters(&server, "", &options("backend")));
        let wrong = options("browser").replace("\"p\"", "\"q\"");
        assert!(!enters(&server, "", &wrong));
        assert_eq!(enters(&server, "", "{\"verbose\":false}"), is_guest_in, "{guest}");
    }
    // Whom a certificate names has no password, and knowing its name is not enough.
    let known = "authorization { users: [{user: \"CN=ann\"}] }\n";
    let server = Server::ringbolt(&format!("{}{known}{tls}\n", section("")));
    let reversed = Server::ringbolt(&(section(&tls) + known));
    for beside in ["", ",\"auth_token\":\"x\"", ",\"jwt\":\"x\""] {
        let by_name = format!("{{\"verbose\":false,\"user\":\"CN=ann\"{beside}}}");
        assert!(!enters(&server, "", &by_name) && !enters_plainly(&reversed, &by_name), "{by_name}");
    }
}

#[on_both_servers]
fn the_section_may_have_a_user_or_token_of_its_own(kind: Kind) {
    let token = "{\"verbose\":false,\"auth_token\":\"t\"}".to_owned();
    let claims = ["{\"verbose\":false}".to_owned(), options("web"), options("all"), token];
    for (own, others, by_websocket, plainly) in [
        ("user: web, password: p", "", [false, true, false, false], [true; 4]),
        (
            "user: web, password: p",
            "user: all, password: p",
            [false, true, false, false],
            [false, false, true, false],
        ),
        ("token: t", "token: other", [false, false, false, true], [false; 4]),
        ("timeout: 9", "user: all, password: p", [false, false, true, false], [false, false, true, false]),
    ] {
        let file = section(&format!("authorization {{ {own} }}")) + &format!("authorization {{ {others} }}");
        let server = Server::start(kind, &file);
        assert_eq!(claims.each_ref().map(|claim| enters(&server, "", claim)), by_websocket, "{file}");
        assert_eq!(claims.each_ref().map(|claim| enters_plainly(&server, claim)), plainly, "{file}");
    }
}

#[on_both_servers]
fn the_section_may_have_a_guest_and_times_of_its_own(kind: Kind) {
    let server = Server::start(kind, &(section("no_auth_user: anywhere, ping_interval: \"300ms\"") + USERS));
    assert!(!enters_plainly(&server, "{\"verbose\":false}"));
    Client::admitted(server.websocket, "", "{\"verbose\":false}").hear_past("-ERR 'Stale Connection'\r\n");
    let file = section("authorization { timeout: 0.3 }") + "authorization { token: t, timeout: 3600 }";
    let server = Server::start(kind, &file);
    Client::connect(server.websocket).hear_past("-ERR 'Authentication Timeout'\r\n");
}

//! The request of a WebSocket: who is admitted, and what each is answered.

use super::websocket_head::check;
use proptest::prelude::*;
use ringbolt_protocol::websocket::origin::{Origin, Origins};
use ringbolt_protocol::websocket::upgrade::{Refusal, Request, Rules, Subprotocol, Upgrade, accept};

const RIGHT: [&str; 6] = [
    "GET / HTTP/1.1",
    "Host: example.com:8080",
    "Upgrade: websocket",
    "Connection: keep-alive, Upgrade",
    "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==",
    "Sec-WebSocket-Version: 13",
];

fn judge(lines: &[&str], rules: &Rules) -> Result<Upgrade, Refusal> {
    let head = lines.join("\r\n") + "\r\n\r\n";
    check(head.as_bytes());
    Request::parse(head.as_bytes())?.judge(rules)
}

/// The right request with one line instead of another, or without it.
fn with(number: usize, line: &str) -> Result<Upgrade, Refusal> {
    let mut lines = RIGHT.to_vec();
    lines[number] = line;
    lines.retain(|line| !line.is_empty());
    judge(&lines, &Rules::default())
}

fn and(lines: &[&str], rules: &Rules) -> Result<Upgrade, Refusal> {
    judge(&[&RIGHT, lines].concat(), rules)
}

fn answer(upgrade: &Upgrade, rules: &Rules) -> String {
    let mut answer = Vec::new();
    upgrade.answer(rules, &mut answer);
    String::from_utf8(answer).unwrap()
}

/// The example of RFC 6455, section 1.3.
#[test]
fn a_key_is_answered_as_the_standard_says() {
    assert_eq!(&accept("dGhlIHNhbXBsZSBub25jZQ=="), b"s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    let upgrade = judge(&RIGHT, &Rules::default()).unwrap();
    assert_eq!(
        answer(&upgrade, &Rules::default()),
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n"
    );
}

#[test]
fn each_wrong_request_is_refused_for_its_reason() {
    for (number, line, refusal) in [
        (0, "POST / HTTP/1.1", Refusal::Method),
        (0, "GET /mqtt HTTP/1.1", Refusal::Path),
        (0, "GET /leafnode HTTP/1.1", Refusal::Path),
        (0, "GET /", Refusal::Malformed),
        (1, "", Refusal::Host),
        (2, "", Refusal::Upgrade),
        (2, "Upgrade: websockets", Refusal::Upgrade),
        (3, "Connection: keep-alive", Refusal::Connection),
        (4, "", Refusal::KeyMissing),
        (4, "Sec-WebSocket-Key: short", Refusal::Key),
        (4, "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZSE=", Refusal::Key),
        (5, "Sec-WebSocket-Version: 8", Refusal::Version),
    ] {
        assert_eq!(with(number, line), Err(refusal), "{line}");
    }
    assert_eq!(and(&["Host: other"], &Rules::default()), Err(Refusal::Host));
}

#[test]
fn lists_may_be_in_several_lines_and_in_any_case() {
    assert!(with(3, "connection: keep-alive\r\nCONNECTION: x , uPGRADE").is_ok());
    assert!(with(5, "Sec-WebSocket-Version: 8, 13").is_ok());
}

#[test]
fn a_subprotocol_that_is_offered_and_spoken_is_chosen() {
    let both = Rules { native: true, ..Rules::default() };
    let path = |path: &str| format!("GET {path} HTTP/1.1");
    for (rules, path, offered, subprotocol, named) in [
        (&both, path("/"), "", Subprotocol::Nats, None),
        (&both, path("/"), "nats", Subprotocol::Nats, Some("nats")),
        (&both, path("/"), "chat, ringbolt", Subprotocol::Native, Some("ringbolt")),
        (&both, path("/"), "chat", Subprotocol::Nats, None),
        (&both, path("/native?token=1"), "", Subprotocol::Native, None),
        // Where users have passwords, nobody comes in past them.
        (&Rules::default(), path("/native"), "", Subprotocol::Nats, None),
        (&Rules::default(), path("/native"), "ringbolt", Subprotocol::Nats, None),
    ] {
        let mut lines = RIGHT.to_vec();
        lines[0] = &path;
        let line = format!("Sec-WebSocket-Protocol: {offered}");
        lines.push(&line);
        let upgrade = judge(&lines, rules).unwrap();
        assert_eq!(upgrade.subprotocol, subprotocol, "{path} {offered}");
        let answer = answer(&upgrade, rules);
        let line = answer.lines().find_map(|line| line.strip_prefix("Sec-WebSocket-Protocol: "));
        assert_eq!(line, named, "{path} {offered}");
    }
}

/// soketto #107, bun #33003: what was not agreed on was granted.
#[test]
fn no_extension_is_agreed_to() {
    for offer in ["permessage-deflate; client_max_window_bits", "x-webkit-deflate-frame", "x-other"] {
        let upgrade = and(&[&format!("Sec-WebSocket-Extensions: {offer}")], &Rules::default()).unwrap();
        assert!(!answer(&upgrade, &Rules::default()).contains("Extensions"), "{offer}");
    }
}

#[test]
fn only_pages_of_allowed_sites_may_connect() {
    let same = Origins { same: true, allowed: Vec::new() };
    let list = ["https://a.example", "http://a.example", "https://b.example:444"];
    let allowed: Vec<Origin> = list.into_iter().map(|site| Origin::parse(site).unwrap()).collect();
    let listed = Origins { same: false, allowed: allowed.clone() };
    let both = Origins { same: true, allowed };
    for (origins, origin, admitted) in [
        (&Origins::default(), "https://anywhere", true),
        (&Origins::default(), "null", true),
        (&same, "http://example.com:8080", true),
        (&same, "http://EXAMPLE.com:8080/", true),
        (&same, "https://example.com:8080", false),
        (&same, "http://example.com", false),
        (&same, "http://example.com:8080.evil", false),
        (&same, "null", false),
        (&listed, "https://a.example", true),
        (&listed, "https://a.example:443", true),
        (&listed, "http://a.example:80", true),
        (&listed, "http://a.example:443", false),
        (&listed, "https://b.example", false),
        (&listed, "https://sub.a.example", false),
        (&both, "http://a.example", false),
        (&both, "http://example.com:8080", false),
    ] {
        let rules = Rules { origins: origins.clone(), ..Rules::default() };
        let judged = and(&[&format!("Origin: {origin}")], &rules);
        assert_eq!(judged.is_ok(), admitted, "{origin} by {origins:?}");
        assert!(judged.is_ok() || matches!(judged, Err(Refusal::Origin(_))));
        assert!(and(&[], &rules).is_ok(), "what is no browser names no site");
    }
}

#[test]
fn cookies_are_found_by_name() {
    let head = "GET / HTTP/1.1\r\nCookie: a=1; token=\"s3cret\"; b=x=y\r\nCookie: late=2\r\n\r\n";
    let request = Request::parse(head.as_bytes()).unwrap();
    let found = ["a", "token", "b", "late", "none", "oken"].map(|name| request.cookie(name));
    assert_eq!(found, [Some("1"), Some("s3cret"), Some("x=y"), Some("2"), None, None]);
}

#[test]
fn masks_and_browsers_are_recognized() {
    let upgrade =
        and(&["Nats-No-Masking: true", "User-Agent: Mozilla/5.0 (X11)"], &Rules::default()).unwrap();
    assert!(upgrade.unmasked && upgrade.browser);
    assert!(answer(&upgrade, &Rules::default()).contains("\r\nNats-No-Masking: true\r\n"));
}

proptest! {
    #[test]
    fn any_head_is_judged_without_harm(
        lines in prop::collection::vec(prop::sample::select(vec![
            "GET / HTTP/1.1\r\n", "Host: a\r\n", "Upgrade: websocket\r\n", "Connection: Upgrade\r\n",
            "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n", "Sec-WebSocket-Version: 13\r\n",
            "Origin: https://example.com\r\n", "Origin: ://\r\n", "Cookie: session\r\n", "\r\n", "\n", "\r",
            "Sec-WebSocket-Protocol: nats\r\n", "Host: [::1]:\r\n",
        ]), 0..20),
    ) {
        check(lines.concat().as_bytes());
    }

    #[test]
    fn any_bytes_are_judged_without_harm(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        check(&bytes);
    }
}

//! What holds for the request of a WebSocket whatever bytes it has. The fuzz target and the tests share it.

use ringbolt_protocol::websocket::origin::{Origin, Origins};
use ringbolt_protocol::websocket::upgrade::{HeadEnd, REQUEST_BYTES_MAX, Request, Rules, Subprotocol};

/// Returns whether the request was accepted.
pub fn check(input: &[u8]) -> bool {
    let whole = HeadEnd::default().find(input);
    check_bytewise(input);
    let Ok(Some(length)) = whole else { return false };
    assert!(length <= REQUEST_BYTES_MAX);
    let Ok(request) = Request::parse(&input[..length]) else { return false };
    let _ = (request.cookie("session"), request.forwarded_for());
    let origins = Origins { same: true, allowed: Vec::from_iter(Origin::parse("https://example.com")) };
    let strict = Rules { origins, ..Rules::default() };
    let open = Rules { native: true, compression: true, ..Rules::default() };
    if request.judge(&strict).is_ok() {
        assert!(request.judge(&open).is_ok(), "fewer rules admit no fewer");
    }
    match request.judge(&open) {
        Ok(upgrade) => {
            let mut answer = Vec::new();
            upgrade.answer(&open, &mut answer);
            check_answer(&answer);
            assert!(matches!(upgrade.subprotocol, Subprotocol::Nats | Subprotocol::Native));
            true
        }
        Err(refusal) => {
            let mut answer = Vec::new();
            refusal.answer(&mut answer);
            check_answer(&answer);
            false
        }
    }
}

/// Byte by byte the end is found at the same place, as soon as it is there.
fn check_bytewise(input: &[u8]) {
    let whole = HeadEnd::default().find(input);
    let mut end = HeadEnd::default();
    let shown = input.len().min(REQUEST_BYTES_MAX + 2);
    let found = (0..=shown).map(|length| end.find(&input[..length])).find(|found| *found != Ok(None));
    match whole {
        Ok(None) => assert_eq!(found, None),
        _ => assert_eq!(found, Some(whole)),
    }
}

/// Nothing that a client sends adds lines to what it is answered.
fn check_answer(answer: &[u8]) {
    let text = std::str::from_utf8(answer).expect("answers are text");
    let (head, _) = text.split_once("\r\n\r\n").expect("answers end");
    assert!(head.starts_with("HTTP/1.1 "));
    for line in head.split("\r\n").skip(1) {
        let (name, _) = line.split_once(": ").expect("a header");
        let known = ["Upgrade", "Connection", "Content-Type", "Content-Length", "X-Content-Type-Options"];
        assert!(known.contains(&name) || name.starts_with("Sec-Web") || name == "Nats-No-Masking", "{name}");
        assert!(!line.contains(['\r', '\n']));
    }
}

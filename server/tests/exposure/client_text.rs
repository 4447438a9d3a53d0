//! Text from clients cannot control a terminal or hide from a reader, in any output of the server.

use crate::harness::http;
use crate::harness::server::await_some;
use crate::identity::wire::{Nats, Place, TOKEN};
use serde_json::{Value, json};

/// ESC, a C1 control, a direction override, a zero-width space and a tag character.
const HIDDEN: [char; 5] = ['\u{1b}', '\u{9b}', '\u{202e}', '\u{200b}', '\u{e0041}'];
const NAME: &str = "é👩\u{200d}🚀\u{1b}\u{9b}\u{202e}\u{200b}\u{e0041}";
const SHOWN: &str = "é👩\u{200d}🚀\\u{1b}\\u{9b}\\u{202e}\\u{200b}\\u{e0041}";

fn login(name: &str) -> Value {
    json!({ "user": "a", "pass": "a", "name": name, "headers": true })
}

fn place() -> Place {
    Place::with("authorization { users: [{ user: a, password: a }] }")
}

#[test]
fn dlq_commands_escape_subjects_headers_and_payloads() {
    let place = place();
    let server = place.start("--shards 1");
    let mut client = Nats::knock(1, &server, |_| login(""));
    let block = format!("NATS/1.0\r\nRingbolt-Unroutable: dead-letter\r\nNote: {NAME}\r\n\r\n");
    let payload = [NAME.as_bytes(), b"\xff\n\tsecond"].concat();
    client.say(format!("HPUB lost.{NAME} {} {}\r\n{block}", block.len(), block.len() + payload.len()));
    client.say([&payload[..], b"\r\n"].concat());
    assert_eq!(client.ask(""), "");
    let dlq = format!("dlq --admin {} --admin-token-file token", server.admin);
    let [list, shown] = ["list", "show 0-1"].map(|words| place.must(&format!("{dlq} {words}")));
    assert!(list.ends_with(&format!("lost.{SHOWN}\n")), "{list:?}");
    assert!(shown.ends_with(&format!("Note: {SHOWN}\n\n{SHOWN}\\xff\n\tsecond\n")), "{shown:?}");
    assert!(!shown.contains(HIDDEN), "{shown:?}");
    let mut raw = place.within(crate::harness::server::program());
    let raw = raw.args(dlq.split(' ')).args(["show", "0-1", "--raw"]).output().expect("it runs");
    assert_eq!(raw.stdout, payload);
}

#[test]
fn monitoring_pages_escape_client_names_without_changing_their_value() {
    let place = place();
    let server = place.start("--shards 1");
    let mut client = Nats::knock(1, &server, |_| login(NAME));
    assert_eq!(client.ask(&format!("SUB {NAME} 1\r\n")), "");
    let token = format!("Authorization: Bearer {TOKEN}");
    for path in ["/connz?subs=1", "/subsz?subs=1", "/overview/connections"] {
        let page = await_some(path, || {
            Some(http::request(&server.admin, &format!("GET {path}"), &[&token]))
                .filter(|page| page.body.contains('🚀'))
        });
        assert!(!page.body.contains(HIDDEN), "{path}: {:?}", page.body);
        assert!(page.json().to_string().contains(&json!(NAME).to_string()), "{path}: {:?}", page.body);
    }
}

#[test]
fn logs_escape_client_text_in_every_format() {
    for format in ["text", "json", "nats"] {
        let place = place();
        place.must("keys new audit key");
        place.write("first", &place.read("key"));
        let flags = "--shards 1 --log debug --audit-file audit --audit-key-file key --log-format";
        let mut server = place.start(&format!("{flags} {format}"));
        let mut client = Nats::knock(1, &server, |_| login(NAME));
        client.ask(&format!("PUB $DLQ.{NAME} 0\r\n\r\n"));
        Nats::knock(1, &server, |_| json!({ "user": NAME })).ask("");
        drop(client);
        server.signal("TERM");
        assert!(server.await_exit().success());
        let [log, audit] = ["log", "audit"].map(|name| place.read(name));
        for text in [&log, &audit] {
            assert!(text.contains("é👩") && !text.contains(HIDDEN), "{format}: {text:?}");
        }
        if format == "json" {
            assert!(log.lines().all(|line| line.parse::<Value>().is_ok()), "{log}");
        } else {
            assert!(log.contains(SHOWN), "{log}");
        }
        place.must("audit verify --key first audit");
    }
}

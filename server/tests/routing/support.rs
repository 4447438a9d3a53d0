//! Runs a scenario on ringbolt and on nats-server, and compares what the clients saw.

use crate::harness::cluster::{Kind, Node};
use crate::harness::server::Server;
use crate::identity::wire::Nats;
use serde_json::json;

pub const RINGBOLT: Kind = Kind::Ringbolt(2);
pub const PARENT: &str = "traceparent: 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

/// Returns ringbolt's lines. If `kind` is nats-server, its lines must be the same.
pub fn compared(kind: Kind, configuration: &str, scenario: impl Fn(&Node) -> Vec<String>) -> Vec<String> {
    let ours = scenario(&Node::start(RINGBOLT, configuration));
    if kind == Kind::Nats {
        assert_same(&ours, &scenario(&Node::start(kind, configuration)));
    }
    ours
}

pub fn assert_same(ours: &[String], theirs: &[String]) {
    let different = ours.iter().zip(theirs).filter(|(ours, theirs)| ours != theirs);
    let text: Vec<_> =
        different.map(|(ours, theirs)| format!("ringbolt:    {ours}\nnats-server: {theirs}")).collect();
    assert!(text.is_empty(), "{}", text.join("\n\n"));
    assert_eq!(ours, theirs);
}

/// The user is also the password and the client's name. An error is the server's refusal.
pub fn try_join(server: &Server, user: &str) -> Result<Nats, String> {
    let options = json!({ "user": user, "pass": user, "name": user, "headers": true, "protocol": 1 });
    Nats::knock(1, server, |_| options).admitted()
}

pub fn join(server: &Server, user: &str, subscriptions: &[&str]) -> Nats {
    let mut client = try_join(server, user).expect("it is admitted");
    for (sid, subscription) in subscriptions.iter().enumerate() {
        assert_eq!(client.ask(&format!("SUB {subscription} {sid}\r\n")), "");
    }
    client
}

pub fn hpub(subjects: &str, headers: &[&str]) -> String {
    let block = format!("NATS/1.0\r\n{}\r\n\r\n", headers.join("\r\n"));
    format!("HPUB {subjects} {} {}\r\n{block}hi\r\n", block.len(), block.len() + 2)
}

/// The subject and the sorted headers of each message before the next one to `end`.
pub fn until_end(client: &mut Nats) -> Vec<String> {
    let messages = std::iter::repeat_with(|| client.message()).take_while(|message| message.subject != "end");
    let lines = messages.map(|message| {
        let is_compared = |line: &&str| line.contains(':') && !line.starts_with("Nats-Request-Info");
        let unsealed = |line| str::split_inclusive(line, "_R_.").next();
        let mut parts: Vec<&str> = message.headers.lines().filter(is_compared).filter_map(unsealed).collect();
        parts.sort_unstable();
        parts.insert(0, &message.subject);
        parts.join(" | ")
    });
    lines.collect()
}

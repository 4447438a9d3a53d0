//! What is compared of a message, and where two differ.

use crate::streams::wire::Message;
use base64::Engine;
use serde_json::{Value, json};
use std::collections::BTreeSet;

#[derive(Debug)]
pub struct Difference {
    /// What differences have in common that likely have one cause.
    pub kind: String,
    pub detail: String,
}

/// Without times, and without names that a server made up.
pub fn view(message: &Message) -> Value {
    let mut reply: Vec<&str> = message.reply.split('.').collect();
    match &mut reply[..] {
        ["$JS", "ACK", _, _, _, _, _, time, _] if time.len() == 19 => *time = "1",
        ["$JS", "FC", _, _, id] => *id = "id",
        _ => {}
    }
    let mut body = serde_json::from_slice(&message.payload)
        .unwrap_or_else(|_| json!(String::from_utf8_lossy(&message.payload)));
    level("", &mut body);
    let (reply, head) = (reply.join("."), head(&message.headers));
    json!({ "subject": message.subject, "reply": reply, "head": head, "body": body })
}

/// Times that a test chose, and the zero time, are not.
fn is_of_the_clock(text: &str) -> bool {
    let age = |time: jiff::Timestamp| jiff::Timestamp::now().as_second() - time.as_second();
    text.ends_with('Z') && text.parse().is_ok_and(|time| (0..3600).contains(&age(time)))
}

fn head(block: &str) -> String {
    let lines = block.split("\r\n").map(|line| match line.split_once(": ") {
        Some((name, value)) if is_of_the_clock(value) || value.starts_with("$JS.FC.") => name,
        Some((name @ ("Nats-Pin-Id" | "Nats-Stream-Identity"), _)) => name,
        // Without the identity of the origin, which only nats-server adds.
        Some(("Nats-Stream-Source", _)) => {
            line.match_indices(' ').nth(5).map_or(line, |(end, _)| &line[..end])
        }
        _ => line,
    });
    lines.collect::<Vec<_>>().join("|")
}

fn level(key: &str, value: &mut Value) {
    match value {
        Value::Object(members) => {
            // The words are those of the parser, or quote a message id that ringbolt may have erased.
            if members
                .get("err_code")
                .is_some_and(|code| matches!(code.as_u64(), Some(10025 | 10070 | 10095 | 10225)))
            {
                members.remove("description");
            }
            if key == "client" {
                members.retain(|name, _| ["acc", "user", "host", "kind", "client_type"].contains(&&**name));
            }
            members.iter_mut().for_each(|(key, value)| level(key, value));
        }
        Value::Array(items) => {
            items.iter_mut().for_each(|item| level(key, item));
            // nats-server has them in a map.
            if key == "sources" {
                items.sort_by_key(|source| source["name"].to_string());
            }
        }
        Value::String(text) if is_of_the_clock(text) => *text = "time".to_owned(),
        Value::String(text) if key == "name" && text.len() == 8 => *text = "made up".to_owned(),
        Value::String(text) if key.ends_with("id") && text.len() == 22 => *text = "made up".to_owned(),
        Value::String(text) if key == "response" => {
            *value = serde_json::from_str(text).expect("an audited response is JSON");
            level("", value);
        }
        Value::Number(_) if key == "pause_remaining" || key == "ack_time" => *value = json!("time"),
        Value::String(text) if key == "description" => *text = text.replace("start start", "start"),
        Value::String(text) if key == "hdrs" => {
            let block = base64::engine::general_purpose::STANDARD.decode(&text).expect("base64");
            *text = head(&String::from_utf8_lossy(&block));
        }
        Value::Number(nanos) if key == "active" && nanos.is_u64() => *value = json!("time"),
        _ => {}
    }
}

/// The kind is that of the first place at which they differ.
pub fn difference(ours: &Value, theirs: &Value) -> Option<Difference> {
    let mut found = Vec::new();
    walk("", [Some(ours), Some(theirs)], &mut found);
    let details: Vec<&str> = found.iter().take(5).map(|each| each.detail.as_str()).collect();
    Some(Difference { kind: found.first()?.kind.clone(), detail: details.join("\n") })
}

fn walk(path: &str, pair: [Option<&Value>; 2], found: &mut Vec<Difference>) {
    let errors = pair.map(|value| value?.get("error"));
    let mut note = |kind: String, pair: [Option<&Value>; 2]| {
        let [ours, theirs] = pair.map(|value| value.map_or("nothing".to_owned(), Value::to_string));
        found
            .push(Difference { kind, detail: format!("  ! {path}: ours {ours:.300}, theirs {theirs:.300}") });
    };
    match pair {
        [ours, theirs] if ours == theirs => {}
        _ if errors[0] != errors[1] => {
            note(format!("{:?}", errors.map(|error| error?["err_code"].as_u64())), errors);
        }
        [Some(Value::Object(ours)), Some(Value::Object(theirs))] => {
            for key in ours.keys().chain(theirs.keys()).collect::<BTreeSet<_>>() {
                walk(&format!("{path}/{key}"), [ours.get(key), theirs.get(key)], found);
            }
        }
        [Some(Value::Array(ours)), Some(Value::Array(theirs))] => {
            for place in 0..ours.len().max(theirs.len()) {
                walk(&format!("{path}/{place}"), [ours.get(place), theirs.get(place)], found);
            }
        }
        _ => note(
            format!("{} {:?}", path.replace(char::is_numeric, ""), pair.map(|side| side.is_some())),
            pair,
        ),
    }
}

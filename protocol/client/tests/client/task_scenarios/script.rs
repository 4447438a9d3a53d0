//! Answers the requests about tasks, on a server that has no streams and so leaves them to subscribers.

use super::format::{Members, Object, check};
use crate::support::*;
use ringbolt_client::Headers;
use serde_json::{Value, json};
use std::thread::{self, JoinHandle};

/// The thread checks the requests after its last answer, so that a wrong one leaves no caller waiting.
pub fn answer(server: &Server, script: Vec<Object>) -> JoinHandle<()> {
    let hub = client_of(&server.native);
    let requests = hub.subscribe("$TASKAPI.>").done();
    thread::spawn(move || {
        let (mut seen, mut expected) = (Vec::<Value>::new(), Vec::new());
        for mut step in script.into_iter().map(Members::new) {
            let request = next(&requests);
            let header = |name| request.headers.get(name);
            let id = header("Task-Id");
            seen.push(json!({
                "subject": request.subject, "body": serde_json::from_slice::<Value>(&request.payload).ok(),
                "id": id, "same_id": id.is_some_and(|id| seen.last().is_some_and(|last| last["id"] == id)),
                "erase": header("Task-Erase"), "cursor": header("Task-Cursor"),
                "id_prefix": header("Nats-Task-Id-Prefix"),
            }));
            expected.push(step.take("expect"));
            let status = step.take::<Option<u16>>("status").map(|code| format!(" {code} Scripted"));
            let head = format!("NATS/1.0{}\r\nTask-State: completed\r\n\r\n", status.unwrap_or_default());
            let (headers, body) = (Headers::from_bytes(head.as_bytes()), step.take::<Value>("body"));
            hub.publish_with_headers(request.reply.unwrap(), &headers, body.to_string()).done();
        }
        hub.flush().done();
        check(&seen.into(), &Value::Array(expected));
    })
}

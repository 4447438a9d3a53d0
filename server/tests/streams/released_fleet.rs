//! Continues the tasks and MQTT sessions that `fixtures/record_fleet.py` left in a store.

use super::released_data::start;
use super::released_tasks::assert_long_tasks_resume;
use crate::harness::mqtt::Mqtt;
use crate::harness::nats::{INBOX, Nats};
use crate::harness::server::{Server, scratch};
use base64::prelude::{BASE64_STANDARD, Engine};
use ringbolt_protocol::mqtt::Version;
use ringbolt_server::sim::mqtt_client::{Heard, Login, Message};
use serde_json::json;
use std::path::Path;
use tempfile::TempDir;

/// The recorded sessions must not expire.
pub const MQTT_FLAGS: &str = "--mqtt 127.0.0.1:0 --mqtt-session-expiry-max 1000000h";

pub fn assert_fleet_resumes(server: &Server, mqtt_address: &str, tag: &str) {
    assert_tasks_resume(&mut worker(server, tag), tag);
    assert_sessions_resume(mqtt_address, tag);
}

pub fn worker(server: &Server, tag: &str) -> Nats {
    let mut worker = Nats::connect(server, "fleet");
    worker.subscribe(&format!("$TASK.job.{tag} task-{tag};ack;durable;ordered=header:Task-Key;prefetch=1"));
    worker
}

/// The headers and the payload of a task's record.
fn record(client: &mut Nats, id: &str, kind: &str) -> Option<String> {
    let request = json!({ "last_by_subj": format!("$TASK.state.{id}.{kind}") });
    let answer = client.api("STREAM.MSG.GET.TASKS", &request.to_string());
    let message = answer.get("message")?;
    let decode = |part| BASE64_STANDARD.decode(message[part].as_str().unwrap_or_default()).expect("base64");
    String::from_utf8(["hdrs", "data"].map(decode).concat()).ok()
}

pub fn assert_tasks_resume(worker: &mut Nats, tag: &str) {
    let mut inputs = Vec::new();
    while inputs.len() < 4 {
        let job = worker.message(&format!("$TASK.job.{tag}"));
        let input = String::from_utf8(job.payload).expect("text");
        worker.publish(&job.reply, INBOX, &["Ringbolt-Ack: result"], "resumed");
        worker.message(INBOX);
        // The server drops the job of the canceled task, unless a worker receives it first.
        if input != "canceled" {
            inputs.push(input);
        }
    }
    inputs.retain(|input| input != "submitted");
    assert_eq!(inputs, ["working", "second", "third"], "the jobs of one key keep their order");

    for (name, kind, content) in [
        ("completed", "final", "done"),
        ("expired", "final", "Ringbolt-Reason: expired"),
        ("rejected", "final", "Ringbolt-Reason: rejected"),
        ("exhausted", "final", "Ringbolt-Reason: exhausted"),
        ("canceled", "final", "Task-Canceled: true"),
        ("submitted", "submitted", "Task-Deadline"),
        ("submitted", "final", "resumed"),
        ("working", "working.1", "Task-Attempt: 1"),
        ("working", "final", "resumed"),
        ("second", "final", "resumed"),
        ("third", "final", "resumed"),
    ] {
        let found = record(worker, &format!("{name}-{tag}"), kind);
        assert!(found.as_ref().is_some_and(|text| text.contains(content)), "{name} {kind}: {found:?}");
    }
    // A client of version 0.3.0 writes a claim, and the server a ticket.
    let mut has = |kind, header: &str| {
        record(worker, &format!("submitted-{tag}"), kind).is_some_and(|text| text.contains(header))
    };
    assert_ne!(has("claimed", "Task-Capability"), has("submitted", "Task-Ticket"));
}

pub fn device_login(name: &str, tag: &str) -> Login {
    Login::new(Version::V5, &format!("{name}-{tag}")).persistent(u32::MAX).as_user("fleet", "fleet")
}

pub fn assert_sessions_resume(address: &str, tag: &str) {
    let [mut offline, mut sender, mut receiver] = ["offline", "sender", "receiver"].map(|name| {
        let mut device = Mqtt::open(address, device_login(name, tag));
        assert!(matches!(device.answers.remove(0), Heard::ConnAck { has_session: true, .. }), "{name}");
        device
    });
    offline.listen(&format!("{tag}/state/+"), 1);
    let mut payloads = offline.payloads(3);
    payloads.sort();
    assert_eq!(payloads, ["queued", "retained", "shared"]);

    // The first two get the packet ids that the sender has not released.
    for payload in ["repeated", "repeated", "new"] {
        sender.send(Message::new(&format!("{tag}/once"), payload, 2));
    }
    assert_eq!(receiver.payloads(2), ["sent", "new"]);
}

/// The region that was down while the fixtures from 0.4.0 on were recorded. Its copies are in their outboxes.
pub struct West {
    server: Server,
    pub gateway: String,
    _directory: TempDir,
}

impl West {
    pub fn start() -> West {
        let directory = scratch();
        let access = "accounts { FLEET { jetstream: enabled, users: [{ user: fleet, password: fleet }] } }";
        std::fs::write(directory.path().join("access.conf"), access).expect("a writable directory");
        let gateway = crate::mqtt::free_address().to_string();
        let flags = format!(
            "--access-file access.conf --streams-directory store {MQTT_FLAGS} --shards 1 \
             --name west --cluster-name west --gateway {gateway}"
        );
        let server = start(directory.path(), &flags);
        let mut reader = Mqtt::connect(&server.mqtt(), device_login("reader", "west"));
        reader.listen("+/queue/#", 1);
        reader.close(true);
        West { server, gateway, _directory: directory }
    }

    /// The flags of a standalone server with a gateway to this region.
    pub fn peer_flags(&self) -> String {
        format!(
            "{MQTT_FLAGS} --name n0 --cluster-name test --gateway 127.0.0.1:0 \
             --gateway-remote-name west --gateway-remote-urls {}",
            self.gateway
        )
    }

    /// Like [`assert_fleet_resumes`], with the long tasks, the wills and the outbox of these fixtures.
    pub fn assert_peer_resumes(&self, peer: &Server, mqtt_address: &str, directory: &Path, tags: &[&str]) {
        assert_long_tasks_resume(peer, directory, tags);
        for tag in tags {
            assert_fleet_resumes(peer, mqtt_address, tag);
            let mut watcher = Mqtt::connect(mqtt_address, device_login("watcher", tag));
            watcher.listen(&format!("{tag}/will"), 1);
            assert_eq!(watcher.payloads(1)[0], "gone");
        }
        let mut reader = Mqtt::open(&self.server.mqtt(), device_login("reader", "west"));
        assert_eq!(reader.payloads(tags.len()), vec!["queued"; tags.len()]);
    }
}

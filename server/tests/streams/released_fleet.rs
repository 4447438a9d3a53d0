//! Continues the tasks and MQTT sessions that `fixtures/record_fleet.py` left in a store.

use super::released_data::{ANY, assert_contains, start};
use super::released_tasks::{ask, assert_long_tasks_resume};
use crate::harness::mqtt::Mqtt;
use crate::harness::nats::Nats;
use crate::harness::server::{Server, await_some, scratch};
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
    worker.subscribe(&format!("$TASK.job.{tag} task-{tag};ack;durable;task=resumer;slots=1"));
    worker
}

/// Each of the four unfinished tasks runs once. In the fixtures of 0.3.0, a client has written them.
pub fn assert_tasks_resume(worker: &mut Nats, tag: &str) {
    const UNFINISHED: [&str; 4] = ["submitted", "working", "second", "third"];
    let mut inputs = Vec::new();
    for _ in UNFINISHED {
        let job = worker.message(&format!("$TASK.job.{tag}"));
        ask(worker, &job.reply, &["Ringbolt-Ack: result"], "resumed");
        inputs.push(String::from_utf8(job.payload).expect("text"));
    }
    inputs.sort_by_key(|input| input != "submitted");
    assert_eq!(inputs, UNFINISHED, "the jobs of one key keep their order");

    let mut ask_about = |verb: &str, name: &str| {
        let id = format!("Task-Id: {name}-{tag}");
        ask(worker, &format!("$TASKAPI.{verb}.{tag}"), &[&id], "")["body"].take()
    };
    for name in UNFINISHED {
        assert_eq!(ask_about("wait", name), "resumed", "{name}");
        let status = ask_about("get", name);
        let runs = status["attempts"].as_array().expect("runs");
        assert_eq!(runs.iter().filter(|run| run["worker"] == "resumer").count(), 1, "{status}");
        assert_eq!(runs.len(), 1 + usize::from(name == "working"), "{status}");
    }
    for (name, status) in [
        ("completed", json!({ "result": BASE64_STANDARD.encode("done"), "deadline": ANY })),
        ("expired", json!({ "reason": "expired" })),
        ("rejected", json!({ "reason": "rejected" })),
        ("exhausted", json!({ "reason": "exhausted" })),
        ("canceled", json!({ "state": "canceled" })),
    ] {
        assert_contains(&ask_about("get", name), &status, name);
    }

    let info = format!("STREAM.INFO.GROUP_task-{tag}");
    await_some("an empty queue", || (worker.api(&info, "")["state"]["messages"] == 0).then_some(()));
    let jobs = worker.drain();
    assert!(jobs.is_empty(), "{jobs:?}");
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
             --name west --cluster-name west --gateway {gateway} --open yes"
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
            "{MQTT_FLAGS} --name n0 --cluster-name test --gateway 127.0.0.1:0 --open yes \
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

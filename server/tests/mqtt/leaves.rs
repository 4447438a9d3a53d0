//! Leaf nodes without streams, as real processes.

use super::{LISTENER, free_address, start_in, tar, v5};
use crate::harness::mqtt::Mqtt;
use crate::harness::nats::Nats;
use crate::harness::server::{Server, await_some, nats_mode, program, scratch};
use ringbolt_server::sim::mqtt_client::Message;
use serde_json::json;
use std::path::Path;

#[test]
fn a_server_without_streams_and_links_cannot_await_a_store() {
    let folder = scratch();
    std::fs::write(folder.path().join("a.conf"), LISTENER).unwrap();
    let flags = ["-c", "a.conf", "-t", "-mqtt_await_store", "yes"];
    let output = nats_mode(1).current_dir(&folder).args(flags).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("'yes' needs a store"), "{error}");
}

/// Starts the leaf node `shop`, and returns it with its MQTT address.
fn start_shop(hub: &str, users: &[&str]) -> (Server, String) {
    let (folder, address) = (scratch(), free_address().to_string());
    let users: Vec<_> = users.iter().map(|user| json!({ "user": user, "password": "p" })).collect();
    let configuration = json!({
        "server_name": "shop", "authorization": { "users": users },
        "mqtt": { "listen": address, "js_domain": "hub" },
        "leafnodes": { "remotes": [{ "url": format!("nats://{hub}") }] },
    });
    std::fs::write(folder.path().join("a.conf"), configuration.to_string()).unwrap();
    let mut command = program();
    command.current_dir(&folder);
    (Server::start_as_nats(folder, command, &["-c", "a.conf"]), address)
}

/// `RINGBOLT_BLESS=1` writes the fixture of a new format.
#[test]
fn stored_remote_authors_of_format_1_can_be_withdrawn() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/mqtt-1/remote-authors.tar.gz");
    let address = free_address().to_string();
    let flags = ["--leaf", &address, "--streams-domain", "hub"];
    if !fixture.exists() && std::env::var_os("RINGBOLT_BLESS").is_some() {
        let mut hub = start_in(scratch(), &flags);
        let (_shop, mqtt) = start_shop(&address, &["kept", "removed"]);
        for user in ["kept", "removed"] {
            Mqtt::connect(&mqtt, v5("").as_user(user, "p")).send(Message::new(user, "x", 1).retained());
        }
        hub.signal("TERM");
        hub.await_exit();
        tar("-czf", &fixture, hub.folder.path());
    }
    let folder = scratch();
    tar("-xzf", &fixture, folder.path());
    let hub = start_in(folder, &flags);
    let mut client = Nats::connect(&hub, "");
    let mut retained =
        || client.api("STREAM.INFO.$MQTT", r#"{"subjects_filter":"r.>"}"#)["state"]["subjects"].take();
    assert_eq!(retained(), json!({ "r.kept": 1, "r.removed": 1 }));
    let _shop = start_shop(&address, &["kept"]);
    await_some("the withdrawal", || (retained() == json!({ "r.kept": 1 })).then_some(()));
}

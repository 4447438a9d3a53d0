//! The stored copies for another region, between real processes.

use super::{free_address, start_in, tar, v5};
use crate::harness::mqtt::Mqtt;
use crate::harness::server::{Server, await_some, scratch};
use ringbolt_server::sim::mqtt_client::Message;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

/// Starts a region of one server. Each region is a name and the address of its gateway.
fn start_region(folder: tempfile::TempDir, own: (&str, SocketAddr), other: (&str, SocketAddr)) -> Server {
    let flags = format!(
        "--name {0} --cluster-name {0} --gateway {1} --gateway-remote-name {2} --gateway-remote-urls {3}",
        own.0, own.1, other.0, other.1
    );
    start_in(folder, &flags.split(' ').collect::<Vec<_>>())
}

#[test]
fn a_message_right_after_the_start_waits_for_a_region_that_is_down() {
    let [east, west] = ["east", "west"].map(|name| (name, free_address()));
    let sender = start_region(scratch(), east, west);
    Mqtt::connect(&sender.mqtt(), v5("")).send(Message::new("t", "early", 1).retained());
    let receiver = start_region(scratch(), west, east);
    await_some("the retained message", || {
        let mut reader = Mqtt::connect(&receiver.mqtt(), v5(""));
        reader.listen("t", 1);
        reader.send(Message::new("t", "last", 0));
        reader.until(|own| !own.messages.is_empty());
        std::thread::sleep(Duration::from_millis(50));
        (reader.messages[0].payload == "early").then_some(())
    });
}

/// `RINGBOLT_BLESS=1` writes the fixture of a new format.
#[test]
fn stored_copies_of_format_1_reach_their_region() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/mqtt-1/outbox.tar.gz");
    let [east, west] = ["east", "west"].map(|name| (name, free_address()));
    if !fixture.exists() && std::env::var_os("RINGBOLT_BLESS").is_some() {
        let mut server = start_region(scratch(), east, west);
        let mut watcher = Mqtt::connect(&server.mqtt(), v5("").persistent(1));
        watcher.listen("t/will", 1);
        let will = Message::new("t/will", "will", 1).retained();
        let mut device = Mqtt::connect(&server.mqtt(), v5("d").with_will(will));
        device.send(Message::new("t/retained", "retained", 0).retained());
        device.send(Message::new("t/queued", "queued", 1));
        drop(device);
        watcher.until(|own| !own.messages.is_empty());
        server.signal("TERM");
        server.await_exit();
        tar("-czf", &fixture, server.folder.path());
    }
    let receiver = start_region(scratch(), west, east);
    let mut session = Mqtt::connect(&receiver.mqtt(), v5("s").persistent(3600));
    session.listen("t/+", 1);
    let folder = scratch();
    tar("-xzf", &fixture, folder.path());
    let _sender = start_region(folder, east, west);
    session.until(|own| own.messages.len() == 2);
    session.listen("t/retained", 1);
    session.until(|own| own.messages.len() == 3);
    let payloads: Vec<_> = session.messages.iter().map(|message| &message.payload).collect();
    assert_eq!(payloads, ["queued", "will", "retained"]);
}

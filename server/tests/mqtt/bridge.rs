//! A Mosquitto broker as a bridge.

use super::{free_address, start, start_mosquitto, v5};
use crate::harness::mqtt::Mqtt;
use crate::harness::server::{Server, scratch};
use ringbolt_needs::needs;
use ringbolt_server::sim::mqtt_client::Message;

fn listener(address: &str, filter: &str) -> Mqtt {
    let mut client = Mqtt::connect(address, v5(""));
    client.listen(filter, 1);
    client
}

fn await_state(address: &str, state: &str) {
    let mut client = listener(address, "$SYS/broker/connection/+/state");
    client.until(|client| client.messages.last().is_some_and(|message| message.payload == state));
    assert!(client.is_open);
}

/// Ignores the copies that a restart may cause.
fn await_payload(client: &mut Mqtt, payload: &str) {
    client.until(|client| client.messages.iter().any(|message| message.payload == payload));
    assert!(client.is_open);
}

#[needs(mosquitto)]
#[test]
fn a_bridge_carries_each_message_once_with_its_retain_flag_and_reports_its_state() {
    let version = |name| format!("bridge_protocol_version {name}");
    for (qos, option) in
        [(0, String::new()), (1, String::new()), (1, version("mqttv31")), (1, version("mqttv50"))]
    {
        let server = start(&[]);
        let remote = server.mqtt();
        // Its arrival shows that the bridge has subscribed.
        Mqtt::connect(&remote, v5("")).send(Message::new("home/ready", "ready", 1).retained());
        let lines = format!("connection up\naddress {remote}\ntopic home/# both {qos}\n{option}");
        let (mosquitto, local) = start_mosquitto(&lines);
        let mut clients = [&local, &remote].map(|address| listener(address, "home/#"));
        clients.iter_mut().for_each(|client| assert_eq!(client.payloads(1), ["ready"]));
        await_state(&remote, "1");
        // An echo would precede the next message in its direction.
        for number in 0..6 {
            let text = number.to_string();
            let message = Message::new(&format!("home/{text}"), &text, qos);
            clients[number % 2].send(Message { retain: number < 2, ..message });
            clients.iter_mut().for_each(|client| assert_eq!(client.payloads(1), [&*text], "{lines}"));
        }
        assert_eq!(listener(&remote, "home/0").payloads(1), ["0"]);
        assert_eq!(listener(&local, "home/1").payloads(1), ["1"]);
        drop(mosquitto);
        await_state(&remote, "0");
    }
}

#[needs(mosquitto)]
#[test]
fn a_bridge_with_qos_1_loses_nothing_when_either_side_restarts() {
    let store = scratch();
    let remote = free_address().to_string();
    let start = || Server::start(&["--mqtt", &remote, "--streams-directory", store.path().to_str().unwrap()]);
    let mut server = start();
    let login = v5("logger").persistent(600);
    let mut logger = Mqtt::connect(&remote, login.clone());
    logger.listen("home/up", 1);
    logger.send(Message::new("home/ready", "ready", 1).retained());
    let lines = format!("connection up\naddress {remote}\ntopic home/# both 1\nrestart_timeout 1");
    let (mosquitto, local) = start_mosquitto(&lines);
    let mut device = listener(&local, "home/#");
    await_payload(&mut device, "ready");

    server.signal("KILL");
    server.await_exit();
    await_state(&local, "0");
    device.send(Message::new("home/up", "while ringbolt was down", 1));
    let _server = start();
    let mut logger = Mqtt::connect(&remote, login);
    await_payload(&mut logger, "while ringbolt was down");
    await_state(&remote, "1");

    drop(mosquitto);
    await_state(&remote, "0");
    logger.send(Message::new("home/down", "while Mosquitto was down", 1).retained());
    let (_mosquitto, local) = start_mosquitto(&lines);
    await_payload(&mut listener(&local, "home/down"), "while Mosquitto was down");
    await_state(&remote, "1");
}

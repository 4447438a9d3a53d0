//! MQTT clients that hold memory or cause work.

use super::nats::Nats;
use super::victim::during_within;
use crate::harness::mqtt::Mqtt;
use crate::harness::server::Server;
use ringbolt_protocol::mqtt::Version;
use ringbolt_server::sim::mqtt_client::{Login, Message};
use std::io::Write;
use std::net::TcpStream;

fn v5(client_id: &str) -> Login {
    Login::new(Version::V5, client_id)
}

/// Runs `load` with the listener's address, and deletes what it has stored.
fn with_listener(name: &str, load: impl Fn(&Server, &str) + Sync) {
    let store = tempfile::tempdir().expect("a temporary directory");
    let flags = ["--mqtt", "127.0.0.1:0", "--streams-directory", store.path().to_str().expect("UTF-8")];
    during_within(name, 256 << 20, &flags, |server| {
        load(server, &server.mqtt());
        server.await_metric("ringbolt_mqtt_connections", |count| count == 0.0);
        Nats::connect(&server.nats).say("PUB $JS.API.STREAM.DELETE.$MQTT api 0\r\n\r\n");
        server.await_metric("ringbolt_streams", |streams| streams == 0.0);
    });
}

#[test]
fn subscribers_withhold_their_acknowledgements() {
    with_listener("20 MQTT subscribers acknowledge nothing", |server, address| {
        let mut subscribers = [(); 20].map(|()| Mqtt::connect(address, v5("")));
        subscribers.iter_mut().for_each(|subscriber| subscriber.listen("t", 1));
        let mut publisher = Mqtt::connect(address, v5(""));
        while server.metric("ringbolt_mqtt_connections") != 1.0 {
            (0..200).for_each(|_| publisher.publish(Message::new("t", &"x".repeat(4000), 1)));
            publisher.finish();
        }
    });
}

#[test]
#[ignore = "long tier"]
fn strangers_begin_large_connect_packets() {
    with_listener("3000 unfinished MQTT CONNECTs of 150 KiB", |_, address| {
        let begin = |_| {
            let mut stream = TcpStream::connect(address).expect("the server accepts");
            // The server may close the connection at any point.
            _ = stream.write_all(&[&b"\x10\x80\xb0\x09\0\x04MQTT\x05"[..], &[0; 140 << 10]].concat());
            stream
        };
        drop((0..3000).map(begin).collect::<Vec<_>>());
    });
}

#[test]
#[ignore = "long tier"]
fn a_publisher_never_releases_its_qos_2_messages() {
    with_listener("65535 open MQTT packet ids", |_, address| {
        let mut client = Mqtt::connect(address, v5("d").persistent(600));
        let packets = (1..=u16::MAX).map(|id| [&b"\x34\x06\0\x01t"[..], &id.to_be_bytes(), b"\0"].concat());
        client.stream.write_all(&packets.flatten().collect::<Vec<u8>>()).expect("the server reads");
        let mut answers = vec![0; 4 * usize::from(u16::MAX)];
        std::io::Read::read_exact(&mut client.stream, &mut answers).expect("each message has its PUBREC");
    });
}

#[test]
#[ignore = "long tier"]
fn stalled_clients_subscribe_to_all_of_many_retained_messages() {
    with_listener("50 MQTT clients ask for 200000 retained messages", |_, address| {
        let mut publisher = Mqtt::connect(address, v5(""));
        (0..200_000).for_each(|number| {
            publisher.publish(Message::new(&format!("r/{number}"), "value", 0).retained());
        });
        publisher.finish();
        let mut clients = [(); 50].map(|()| Mqtt::connect(address, v5("")));
        for client in &mut clients {
            client.subscribe("#", 0, &[]);
            client.until(|_| true);
        }
        clients[0].until(|own| own.messages.len() >= 200_000);
    });
}

#[test]
#[ignore = "long tier"]
fn clients_abandon_their_sessions() {
    with_listener("5000 abandoned MQTT sessions", |_, address| {
        for number in 0..5000 {
            Mqtt::connect(address, v5(&number.to_string()).persistent(u32::MAX)).listen("all/#", 1);
        }
        let mut publisher = Mqtt::connect(address, v5(""));
        (0..100).for_each(|_| publisher.send(Message::new("all/x", "for everyone", 1)));
    });
}

#[test]
#[ignore = "long tier"]
fn one_large_message_goes_to_many_sessions() {
    with_listener("a message of 900 KB for 600 MQTT sessions", |_, address| {
        let connect = |number: usize| Mqtt::connect(address, v5(&number.to_string()).persistent(600));
        let mut devices: Vec<Mqtt> = (0..600).map(connect).collect();
        devices.iter_mut().for_each(|device| device.listen("firmware", 1));
        std::thread::scope(|scope| {
            for mut device in devices {
                scope.spawn(move || assert_eq!(device.payloads(1)[0].len(), 900_000));
            }
            // All readers have started. Under memory pressure, a client that idles for a second is closed.
            Mqtt::connect(address, v5("")).send(Message::new("firmware", &"x".repeat(900_000), 1));
        });
    });
}

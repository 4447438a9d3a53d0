//! NATS and native clients publish to sessions by expecting the stream `$MQTT`.

use super::device::Site;
use super::regions::{expect_retained, isolate, resume, send, session};
use crate::simulation::cluster::world::{SECOND, World, hub, leaf, publish};
use ringbolt_protocol::native::control::{Control, Hello, SlowConsumer};
use ringbolt_server::sim::SimClient;
use ringbolt_server::sim::cluster::{Host, NATIVE_PORT};
use ringbolt_server::sim::mqtt_client::Message;
use serde_json::Value;

const EXPECTS: &str = "Nats-Expected-Stream: $MQTT";
const LEAF: Host = 5;

/// Returns the confirmation. `header` may be empty.
pub fn command(world: &mut World, host: Host, (subject, header): (&str, &str), body: &str) -> Value {
    let request = publish(&format!("{subject} inbox"), format!("{EXPECTS}\r\n{header}").trim_end(), body);
    let client = world.client(host, "", &format!("SUB inbox 1\r\n{request}"));
    serde_json::from_str(&world.exactly(1, client)[0].body).expect("JSON")
}

#[test]
fn a_confirmed_command_reaches_each_subscriber_once_and_survives_a_power_cut() {
    for (site, mut world) in Site::worlds(&Site::STORING, 2, |_| ()) {
        let world = &mut world;
        world.start(LEAF, &leaf(hub(LEAF), 0));
        world.run(2 * SECOND);
        session(world, 0, "offline", "t/+").leave(world);
        let mut online = session(world, 0, "online", "t/+");
        let watcher = world.client(0, "", "SUB t.* 1\r\n");
        for host in [0, LEAF] {
            let headers = format!("Mqtt-Retain: 1\r\nNats-Msg-Id: {host}");
            let [first, second] =
                [(); 2].map(|()| command(world, host, ("t.a", &headers), &host.to_string()));
            assert!(first["stream"] == "$MQTT" && first["seq"].as_u64() > Some(0), "{first}");
            assert_eq!(second["duplicate"], true);
        }
        online.expect(world, "0 5");
        assert_eq!(world.bodies(watcher), ["0", "5"]);
        site.restart(world);
        let messages = resume(world, 0, "offline").exactly(world, 2);
        assert!(messages.iter().all(|message| message.qos == 1 && !message.retain), "{messages:?}");
        expect_retained(world, 0, "t/+", "5");
        command(world, 0, ("t.a", "Mqtt-Retain: 1"), "");
        expect_retained(world, 0, "t/+", "");
    }
}

#[test]
fn pipelined_commands_of_both_dialects_keep_their_order_and_also_reach_a_stream() {
    for (_, mut world) in Site::worlds(&Site::STORING, 1, |_| ()) {
        let world = &mut world;
        world.call((0, ""), "$JS.API.STREAM.CREATE.T", r#"{"name":"T","subjects":["t"]}"#);
        session(world, 0, "offline", "t").leave(world);
        let payloads: Vec<String> = (0..40).map(|number| number.to_string()).collect();
        let headers = format!("{EXPECTS}\r\nMqtt-Retain: 1");
        let requests: String = payloads[..20].iter().map(|body| publish("t inbox", &headers, body)).collect();
        let client = world.client(0, "", &format!("SUB inbox 1\r\n{requests}"));
        world.exactly(20, client);
        let socket = world.connect(0, NATIVE_PORT);
        let mut native = SimClient::default();
        native.say(&Control::Hello(Hello::PLAIN));
        native.subscribe(1, "answers", None, SlowConsumer::Disconnect);
        for body in &payloads[20..] {
            native.publish_with_headers(
                "t",
                Some("answers"),
                &format!("NATS/1.0\r\n{headers}\r\n\r\n"),
                body.as_bytes(),
            );
        }
        world.write(socket, &native.take_written());
        world.run(SECOND);
        native.read(&world.read(socket));
        assert_eq!(native.payloads(1).len(), 20);
        resume(world, 0, "offline").expect(world, &payloads.join(" "));
        expect_retained(world, 0, "t", "39");
        assert_eq!(world.info((0, ""), "T")["state"]["messages"], 40);
    }
}

#[test]
fn a_command_that_cannot_be_stored_is_refused_and_not_published() {
    for (_, mut world) in Site::worlds(&[Site::Single], 1, |_| ()) {
        let world = &mut world;
        world.start(LEAF, &leaf(hub(LEAF), 0));
        world.run(2 * SECOND);
        isolate(world, LEAF);
        let watchers = [0, LEAF].map(|host| world.client(host, "", "SUB * 1\r\n"));
        for (host, message, code) in [
            (0, ("a+", ""), 10003),
            (0, ("$JS.API.INFO", ""), 10003),
            (0, ("t", "Nmqtt-Pub: 2"), 10003),
            (0, ("t", "Mqtt-Retain: yes"), 10003),
            (0, ("t", "Mqtt-Expires: soon"), 10003),
            (0, ("t", "Nats-Rollup: all"), 10003),
            (LEAF, ("t", ""), 10039),
        ] {
            assert_eq!(command(world, host, message, "x")["error"]["err_code"], code, "{message:?}");
        }
        assert_eq!(watchers.map(|watcher| world.messages(watcher).len()), [0, 0]);
    }
}

#[test]
fn the_mappings_of_a_hub_apply_to_commands_and_to_the_messages_of_its_leaf_nodes() {
    for (_, mut world) in Site::worlds(&[Site::Single], 1, |world| world.map("old.*", "new.$1")) {
        let world = &mut world;
        world.access = Default::default();
        world.start(LEAF, &leaf(hub(LEAF), 0));
        world.run(2 * SECOND);
        session(world, 0, "offline", "new/+").leave(world);
        let mut online = session(world, 0, "online", "#");
        command(world, 0, ("old.a", ""), "hub");
        command(world, LEAF, ("old.a", ""), "leaf");
        send(world, LEAF, Message::new("old/a", "device", 1));
        online.expect(world, "hub leaf device");
        resume(world, 0, "offline").expect(world, "hub leaf device");
    }
}

//! The topics of bridge states, Sparkplug and the registry, for permitted, denied and foreign users.

use super::access::{reload, users};
use super::device::{Device, Site, v5};
use crate::simulation::cluster::world::{SECOND, World, denying};
use ringbolt_protocol::mqtt::AckKind;
use ringbolt_protocol::mqtt::properties::{RESPONSE_TOPIC, Value};
use ringbolt_server::sim::mqtt_client::{Heard, Message};
use ringbolt_streams::AccountLimits;

fn listener(world: &mut World, user: &str, filter: &str) -> Device {
    let mut device = Device::connect(world, v5("").as_user(user, "p"));
    assert_eq!(device.listen(world, filter, 0), 0);
    device
}

#[track_caller]
fn assert_denied(world: &mut World, user: &str, topic: &str) {
    let mut device = Device::connect(world, v5("").as_user(user, "p"));
    device.send(world, Message::new(topic, "denied", 1));
    assert_eq!(device.answers, [Heard::Ack(AckKind::PubAck, 1, 0x87)], "{topic}");
}

#[test]
fn the_state_of_a_bridge_is_the_only_system_topic_that_a_client_may_publish() {
    const STATE: &str = "$SYS/broker/connection/pi.home/state";
    let prepare = |world: &mut World| world.access = users(&[("limited", denying("$SYS.>"))]);
    for (_, mut world) in Site::worlds(&Site::STORING, 1, prepare) {
        let world = &mut world;
        let [mut own, mut foreign] = ["A", "B"].map(|user| listener(world, user, "$SYS/#"));
        let state = |payload| Message::new(STATE, payload, 1).retained();
        let mut bridge = Device::connect(world, v5("b").as_user("A", "p").with_will(state("0")));
        bridge.send(world, state("1"));
        world.close(bridge.socket);
        assert_denied(world, "limited", STATE);
        for topic in [
            "REQ/SERVER/PING",
            "SERVER/x/STATSZ",
            "broker/uptime",
            "broker/connection/state",
            "broker/connection/a/b/state",
            "broker/connection/a/state/b",
        ] {
            assert_denied(world, "A", &format!("$SYS/{topic}"));
        }
        own.expect(world, "1 0");
        foreign.expect(world, "");
        listener(world, "A", "$SYS/#").expect(world, "0");
    }
}

#[test]
fn a_certificate_has_the_permissions_of_its_birth() {
    let access = |denied| users(&[("edge", denying(denied)), ("limited", denying("spBv1//0.secret.>"))]);
    for (site, mut world) in Site::worlds(&Site::STORING, 1, |world| world.access = access("$sparkplug.>")) {
        let world = &mut world;
        let readers = [("A", "secret open"), ("limited", "open"), ("B", "")];
        let live = readers.map(|(user, _)| listener(world, user, "$sparkplug/#"));
        let mut edge = Device::connect(world, v5("").as_user("edge", "p"));
        for group in ["secret", "open"] {
            edge.send(world, Message::new(&format!("spBv1.0/{group}/NBIRTH/e"), group, 0));
        }
        assert_denied(world, "limited", "spBv1.0/secret/NBIRTH/e");
        for (mut device, (user, payloads)) in live.into_iter().zip(readers) {
            device.expect(world, payloads);
            listener(world, user, "$sparkplug/#").expect(world, payloads);
        }
        reload(site, access("*.*.*.>"), world);
        listener(world, "A", "$sparkplug/#").expect(world, "");
    }
}

#[test]
fn the_last_of_many_births_is_retained() {
    for (_, mut world) in Site::worlds(&Site::STORING, 1, |world| world.access = users(&[])) {
        let world = &mut world;
        let mut edge = listener(world, "A", "$sparkplug/#");
        (0..100).for_each(|number| edge.publish(Message::new("spBv1.0/g/NBIRTH/e", &number.to_string(), 0)));
        edge.exactly(world, 100);
        listener(world, "A", "$sparkplug/#").expect(world, "99");
    }
}

#[test]
fn an_edge_node_goes_on_while_the_store_is_full_or_has_no_majority() {
    let prepare = |world: &mut World| {
        world.access = users(&[]);
        world.access.allow_streams(1, Some(AccountLimits { max_storage: 500, ..AccountLimits::NONE }));
        world.mqtt.store_timeout_nanos = 5 * SECOND;
    };
    for (site, mut world) in Site::worlds(&Site::STORING, 1, prepare) {
        let world = &mut world;
        let mut edge = listener(world, "A", "spBv1.0/#");
        site.hosts().iter().filter(|&&host| host != edge.host).for_each(|&host| world.kill(host));
        for _ in 0..2 {
            let start = world.now;
            edge.send(world, Message::new("spBv1.0/g/NBIRTH/e", &"x".repeat(1000), 0));
            edge.send(world, Message::new("spBv1.0/g/NDATA/e", "data", 0));
            edge.exactly(world, 2);
            assert!(world.now.since(start) < SECOND);
            world.run(10 * SECOND);
        }
    }
}

#[test]
fn births_and_deaths_pass_without_streams() {
    for (_, mut world) in Site::worlds(&[Site::Bare], 2, |world| world.access = users(&[])) {
        let world = &mut world;
        let mut device = listener(world, "A", "$sparkplug/#");
        (0..3).for_each(|_| device.publish(Message::new("spBv1.0/g/DBIRTH/e/d", "born", 0)));
        device.expect(world, "born born born");
        device.listen(world, "spBv1.0/#", 0);
        (0..9).for_each(|_| device.publish(Message::new("spBv1.0/g/NDEATH/e", "\x18\x07", 0)));
        assert!(device.exactly(world, 9).iter().all(|death| death.payload.starts_with("\x18\x07\x08")));
    }
}

#[test]
fn a_client_registers_finds_and_calls_agents() {
    let request = |topic, body, qos| Message::new(topic, body, qos).with(RESPONSE_TOPIC, Value::Text("in"));
    let prepare = |world: &mut World| world.access = users(&[("limited", denying("$REG.>"))]);
    for (_, mut world) in Site::worlds(&[Site::Bare, Site::Single], 2, prepare) {
        let world = &mut world;
        world.enable_registry(0, "");
        let count = |world: &mut World, user, qos| {
            let mut device = listener(world, user, "in");
            device.send(world, request("$REG/find", "{}", qos));
            let answer = device.exactly(world, 1).remove(0).payload;
            serde_json::from_str::<serde_json::Value>(&answer).unwrap()["total"].clone()
        };
        let registration = Message::new("$REG/register", r#"{"name":"lamp","caps":["light"]}"#, 0);
        let mut agent = Device::connect(world, v5("a").as_user("A", "p").with_will(registration.clone()));
        agent.listen(world, "$REG/agent/+/light", 0);
        agent.send(world, registration);
        assert_eq!([count(world, "A", 0), count(world, "A", 1), count(world, "B", 0)], [1, 1, 0]);
        assert_denied(world, "limited", "$REG/call/light");
        listener(world, "A", "in").send(world, request("$REG/call/light", "on", 1));
        agent.expect(world, "on");
        world.close(agent.socket);
        world.run(SECOND);
        assert_eq!(count(world, "A", 0), 0, "a will registers no agent");
    }
}

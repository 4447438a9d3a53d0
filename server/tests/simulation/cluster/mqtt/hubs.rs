//! A hub keeps the sessions of its leaf nodes, within the permissions of their users.

use super::commands::command;
use super::device::{Device, Site, v5};
use super::regions::{expect_retained, isolate, resume, send, session};
use crate::simulation::cluster::peers::fake_peer;
use crate::simulation::cluster::world::{MILLISECOND, SECOND, World, denying, hub, leaf};
use ringbolt_server::sim::cluster::{Host, LEAF_PORT, Socket};
use ringbolt_server::sim::mqtt_client::{Heard, Message};
use ringbolt_shard::auth::{Credential, Permissions, Rule, Rules, Secret, User};
use ringbolt_streams::mqtt_protocol::pack;

const HUB: Host = 0;
const LEAF: Host = 5;
const OTHER_LEAF: Host = 6;

fn hubs(sites: &[Site], seeds: u64) -> impl Iterator<Item = World> {
    let prepare = |world: &mut World| world.domains.extend((0..3).map(|host| (host, "hub".to_owned())));
    Site::worlds(sites, seeds, prepare).map(|(_, world)| world)
}

/// The leaf users `shop` and `guest` may publish to `t.open`, and may not receive `t.secret`. Only `shop` may
/// keep sessions. The user `trusted` has no permissions.
fn hubs_with_users() -> impl Iterator<Item = World> {
    hubs(&[Site::Single], 1).map(|mut world| {
        let mut settings = hub(HUB);
        let access = &mut settings.leaf_listener.as_mut().expect("a hub").access;
        let user = |name| User::new(name, Credential::Password(Secret::new("p")), 0);
        access.add_user(user("trusted"));
        for (name, allowed) in [("shop", "t.open $MQTT.sessions"), ("guest", "t.open")] {
            let publish = Rules { allow: allowed.split(' ').map(Rule::parse).collect(), deny: Vec::new() };
            let permissions =
                Permissions { publish, subscribe: denying("t.secret"), ..Permissions::default() };
            access.add_user(User { permissions: Some(permissions), ..user(name) });
        }
        world.kill(HUB);
        world.access.auth_plaintext = true;
        world.start(HUB, &settings);
        world
    })
}

fn start_leaf(world: &mut World, host: Host, user: &str) {
    let mut settings = leaf(hub(host), HUB);
    user.clone_into(&mut settings.leaf_remotes[0].urls[0].user);
    "p".clone_into(&mut settings.leaf_remotes[0].urls[0].password);
    "hub".clone_into(&mut world.mqtt.domain);
    world.start(host, &settings);
    world.mqtt.domain.clear();
    world.run(2 * SECOND);
}

#[test]
fn a_session_gets_each_message_once_and_moves_between_the_hub_and_its_leaf_nodes() {
    for mut world in hubs(&Site::STORING, 2) {
        let world = &mut world;
        start_leaf(world, LEAF, "");
        start_leaf(world, OTHER_LEAF, "");
        let hosts = [LEAF, HUB, OTHER_LEAF];
        let mut devices = hosts.map(|host| session(world, host, &format!("d{host}"), "t"));
        let mut member = session(world, LEAF, "member", "$share/g/t");
        for host in hosts {
            send(world, host, Message::new("t", &host.to_string(), 2));
        }
        command(world, LEAF, ("t", "Mqtt-Retain: 1"), "command");
        member.expect(world, "5 0 6 command");
        for device in &mut devices {
            device.expect(world, "5 0 6 command");
        }
        world.kill(LEAF);
        send(world, HUB, Message::new("t", "later", 1));
        let mut moved = resume(world, OTHER_LEAF, "d5");
        moved.expect(world, "later");
        expect_retained(world, OTHER_LEAF, "t", "command");
        resume(world, HUB, "d5");
        assert_eq!(moved.ending(world), Some(0x8e));
    }
}

#[test]
fn messages_with_qos_2_arrive_exactly_once_while_the_leaf_link_keeps_breaking() {
    for mut world in hubs(&Site::STORING, 3) {
        let world = &mut world;
        start_leaf(world, LEAF, "");
        let mut device = session(world, LEAF, "d", "t");
        let mut publisher = resume(world, LEAF, "p");
        let payloads: Vec<String> = (0..30).map(|number| number.to_string()).collect();
        for (number, payload) in payloads.iter().enumerate() {
            publisher.publish(Message::new("t", payload, 2));
            publisher.exchange(world);
            device.exchange(world);
            let delay = world.below(4 * MILLISECOND as usize);
            world.run(delay as u64);
            if number % 4 == 0 {
                world.reset_links(LEAF);
            }
            publisher.finish(world);
        }
        device.expect(world, &payloads.join(" "));
    }
}

#[test]
fn a_leaf_node_publishes_the_wills_of_its_previous_run() {
    for mut world in hubs_with_users() {
        let world = &mut world;
        start_leaf(world, LEAF, "shop");
        let mut watcher = session(world, HUB, "watcher", "t/open");
        Device::connect_to(world, LEAF, v5("d").with_will(Message::new("t/open", "Offline", 1).retained()));
        world.kill(LEAF);
        start_leaf(world, LEAF, "shop");
        watcher.expect(world, "Offline");
    }
}

#[test]
fn a_login_is_refused_without_the_hub_or_without_its_permission() {
    for mut world in hubs_with_users() {
        let world = &mut world;
        start_leaf(world, LEAF, "shop");
        start_leaf(world, OTHER_LEAF, "guest");
        isolate(world, LEAF);
        for (host, line) in [(LEAF, "no leaf connection leads to"), (OTHER_LEAF, "$MQTT.sessions")] {
            let answer = Device::open(world, host, v5("d").persistent(60)).answer(world);
            assert!(matches!(answer, Heard::ConnAck { reason: 0x80.., .. }), "{answer:?}");
            assert!(world.logged(line) > 0, "{line}");
        }
    }
}

#[test]
fn a_restricted_leaf_node_has_its_own_sessions_and_gets_no_denied_message() {
    for mut world in hubs_with_users() {
        let world = &mut world;
        start_leaf(world, LEAF, "shop");
        session(world, HUB, "d", "t/+").leave(world);
        send(world, HUB, Message::new("t/open", "first", 1));
        session(world, LEAF, "d", "t/+").leave(world);
        send(world, HUB, Message::new("t/secret", "secret", 1).retained());
        send(world, LEAF, Message::new("t/denied", "denied", 1));
        send(world, LEAF, Message::new("t/open", "second", 1).retained());
        resume(world, LEAF, "d").expect(world, "second");
        resume(world, HUB, "d").expect(world, "first secret second");
        expect_retained(world, LEAF, "#", "second");
    }
}

fn encoded(value: &impl serde::Serialize) -> Vec<u8> {
    postcard::to_io(value, Vec::new()).expect("a vector")
}

/// A write of one entry. The numbers in these requests are the positions of their variants on the wire.
fn write(subject: &str, header: &str, body: &[u8]) -> Vec<u8> {
    let mut batch = Vec::new();
    pack(subject, format!("NATS/1.0\r\n{header}\r\n\r\n").as_bytes(), body, &mut batch);
    encoded(&(0u8, batch, None::<u8>))
}

/// Sends a request as a leaf node, and returns what comes back.
fn ask(world: &mut World, peer: Socket, request: &[u8]) -> String {
    let frame = [&encoded(&(world.now.0, 0u16, "id", "", 0u8, 0u64)), request].concat();
    let piece = encoded(&(0usize, frame));
    let line = format!("LMSG $MQTT.ringbolt.peers.frame | $RB.mqtt.store {}\r\n", piece.len());
    world.write(peer, &[line.as_bytes(), &piece, b"\r\n"].concat());
    world.run(20 * MILLISECOND);
    world.text(peer)
}

fn fake_leaf(world: &mut World, user: &str) -> Socket {
    let login =
        format!(r#"{{"name":"{user}","headers":true,"user":"{user}","pass":"p","ringbolt":"9.0.0"}}"#);
    fake_peer(world, LEAF_PORT, &format!("CONNECT {login}\r\n"))
}

#[test]
fn forged_and_damaged_requests_of_a_leaf_node_stay_within_its_permissions() {
    for mut world in hubs_with_users() {
        let world = &mut world;
        session(world, HUB, "hidden-id", "t/secret").leave(world);
        send(world, HUB, Message::new("t/secret", "hidden", 1).retained());
        let names = world.call((HUB, ""), "$JS.API.CONSUMER.NAMES.$MQTT", "");
        let key = names["consumers"][1].as_str().expect("the consumer of the session");
        let message = encoded(&(1u8, 0u64, None::<u8>, 0u32, "forged"));
        let reads = [encoded(&(1u8, key)), encoded(&(2u8, ">", 1u64)), encoded(&(3u8, key, 1u64))];
        let trusted = fake_leaf(world, "trusted");
        assert!(reads.iter().all(|read| ask(world, trusted, read).contains("hidden")));
        ask(world, trusted, &write("k.n.0.1", "", b"1"));
        assert_eq!(world.logged("it is malformed"), 1, "no leaf node writes a lease of the hub");
        for (key, body) in [("k.x", "1"), ("k.x", "2"), ("k.y", "")] {
            ask(world, trusted, &write(key, "", body.as_bytes()));
        }
        world.run(3 * SECOND);
        let info = world.call((HUB, ""), "$JS.API.STREAM.INFO.$MQTT", r#"{"subjects_filter":"k.*"}"#);
        let counts = ["k.x", "k.y"].map(|key| info["state"]["subjects"][key].as_u64());
        assert_eq!(counts, [Some(1), None], "records do not accumulate");
        let mut requests = vec![
            write("r.t.secret", "", &message),
            write("m.t.secret", "", &message),
            write("m.t.open", "Nats-Rollup: all", &message),
            write(&format!("k.{key}"), "Nats-Rollup: sub", b""),
            encoded(&(3u8, ">", 1u64)),
        ];
        for key in [key, "keeper"] {
            requests.push(encoded(&(4u8, key, Vec::<String>::new(), false, None::<u8>)));
            requests.push(encoded(&(5u8, key, 1u32, 10usize, true, false)));
            requests.push(encoded(&(6u8, key, 99u64, 0u8)));
        }
        requests.extend(reads);
        let peer = fake_leaf(world, "shop");
        for round in 0..30 {
            for mut request in requests.clone() {
                for _ in 0..round % 3 {
                    let place = world.below(request.len());
                    request[place] = world.pick(b"\0\x01\x02 .*>\r\n\xc3\xff");
                }
                assert!(!ask(world, peer, &request).contains("hidden"), "{request:?}");
            }
        }
        ask(world, peer, &write("r.t.open", "", &message));
        resume(world, HUB, "hidden-id").expect(world, "hidden");
        expect_retained(world, HUB, "t/+", "hidden forged");
    }
}

#[test]
fn a_will_spares_a_device_that_has_moved_to_or_from_a_restricted_leaf_node() {
    for mut world in hubs_with_users() {
        let world = &mut world;
        start_leaf(world, LEAF, "shop");
        let state = |payload| Message::new("t/open", payload, 1).retained();
        for hosts in [[HUB, LEAF], [LEAF, HUB]] {
            let devices = hosts.map(|host| {
                let mut device = Device::connect_to(world, host, v5("d").with_will(state("offline")));
                device.send(world, state("online"));
                world.run(SECOND);
                device
            });
            for (device, expected) in devices.into_iter().zip(["online", "offline"]) {
                world.close(device.socket);
                world.run(SECOND);
                expect_retained(world, HUB, "t/open", expected);
            }
        }
        let mut denied = Device::connect_to(world, LEAF, v5(""));
        denied.send(world, Message::new("t/closed", "x", 1).retained());
        expect_retained(world, HUB, "t/+", "offline");
    }
}

#[test]
fn a_hub_stores_no_task_request_for_an_older_leaf_node() {
    for mut world in hubs_with_users() {
        let world = &mut world;
        let peer = fake_leaf(world, "trusted");
        for subject in ["r.t", "r.$TASKAPI.submit.a"] {
            ask(world, peer, &write(subject, "", &encoded(&(1u8, 0u64, None::<u8>, 0u32, "input"))));
        }
        world.run(SECOND);
        let info = world.call((HUB, ""), "$JS.API.STREAM.INFO.$MQTT", r#"{"subjects_filter":"r.>"}"#);
        assert_eq!(info["state"]["subjects"], serde_json::json!({ "r.t": 1 }));
    }
}

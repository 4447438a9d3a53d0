//! Accounts and permissions.

use super::device::{Device, Site, VERSIONS, v5};
use crate::simulation::cluster::world::{SECOND, World, accounts, denying, hub, publish};
use ringbolt_protocol::mqtt::AckKind;
use ringbolt_protocol::mqtt::properties::{Value, WILL_DELAY};
use ringbolt_server::sim::mqtt_client::{Heard, Login, Message};
use ringbolt_shard::auth::{AccountLink, Credential, LinkKind, Mapping, Permissions, Secret, User};
use ringbolt_streams::AccountLimits;

/// The accounts A and B. The user `limited` of A may not use `t.secret`.
pub fn with_users(world: &mut World) {
    world.access = accounts(&["A", "B"]);
    (0..3).for_each(|account| world.access.allow_streams(account, Some(AccountLimits::NONE)));
    let rules = || denying("t.secret");
    let permissions = Some(Permissions { publish: rules(), subscribe: rules(), ..Permissions::default() });
    world
        .access
        .add_user(User { permissions, ..User::new("limited", Credential::Password(Secret::new("p")), 1) });
}

#[test]
fn live_retained_and_queued_messages_obey_the_permissions_of_the_connection() {
    for (_, mut world) in Site::worlds(&Site::STORING, 2, with_users) {
        let world = &mut world;
        let mut publisher = Device::connect(world, v5("").as_user("A", "p"));
        let mut publish = |world: &mut World, prefix: &str, retain: bool| {
            for name in ["secret", "open"] {
                publisher.send(
                    world,
                    Message { retain, ..Message::new(&format!("t/{name}"), &format!("{prefix}-{name}"), 1) },
                );
            }
        };
        // A user with all rights starts the session, and the limited one resumes it.
        let mut device = Device::connect(world, v5("d").persistent(60).as_user("A", "p"));
        ["t/+", "t/secret", "$share/g/t/secret"]
            .iter()
            .for_each(|filter| _ = device.listen(world, filter, 1));
        device.leave(world);
        publish(world, "queued", true);
        device.login = device.login.clone().as_user("limited", "p");
        assert!(device.resume(world));
        device.expect(world, "queued-open");

        let mut clean = Device::connect(world, v5("").as_user("limited", "p"));
        for device in [&mut device, &mut clean] {
            assert_eq!(device.listen(world, "t/secret", 1), 0x87);
            assert_eq!(device.listen(world, "t/+", 1), 1);
            device.expect(world, "queued-open");
        }
        publish(world, "live", false);
        [device, clean].iter_mut().for_each(|device| device.expect(world, "live-open"));
    }
}

#[test]
fn a_denied_publish_or_will_reaches_nobody_and_is_not_retained() {
    for (_, mut world) in Site::worlds(&[Site::Single], 1, with_users) {
        let world = &mut world;
        let mut watcher = Device::connect(world, v5("").as_user("A", "p"));
        watcher.listen(world, "#", 1);
        let secret = Message::new("t/secret", "s", 1).retained();
        let mut device = Device::connect(world, v5("").as_user("limited", "p").with_will(secret.clone()));
        for message in [secret, Message::new("$SYS/x", "s", 1)] {
            device.send(world, message);
            assert!(matches!(device.answer(world), Heard::Ack(AckKind::PubAck, _, 0x87)));
        }
        world.close(device.socket);
        world.run(SECOND);
        watcher.listen(world, "t/#", 1);
        watcher.expect(world, "");
        assert_eq!(Device::refusal(world, v5("").as_user("A", "wrong")), 0x87);
        assert_eq!(Device::refusal(world, Login::new(VERSIONS[0], "")), 5);
    }
}

#[test]
fn a_delayed_will_obeys_the_permissions_of_the_time_of_its_publication() {
    for (_, mut world) in Site::worlds(&[Site::Single], 1, with_users) {
        let world = &mut world;
        let mut watcher = Device::connect(world, v5("").as_user("A", "p"));
        watcher.listen(world, "door", 1);
        for user in ["A", "limited"] {
            let will = Message::new("door", user, 1).with(WILL_DELAY, Value::Long(5));
            let device = Device::connect(world, v5(user).persistent(60).as_user(user, "p").with_will(will));
            world.close(device.socket);
        }
        world.run(SECOND);
        let mut access = accounts(&["A", "B"]);
        (0..3).for_each(|account| access.allow_streams(account, Some(AccountLimits::NONE)));
        world.reload(0, &access, &hub(0));
        world.run(10 * SECOND);
        watcher.expect(world, "A");
    }
}

#[test]
fn accounts_have_their_own_client_ids_sessions_and_retained_messages() {
    let prepare = |world: &mut World| {
        with_users(world);
        let (kind, pattern, mapping) = (LinkKind::Stream, "shared.*".into(), Mapping::Same);
        world.access.links.push(AccountLink { kind, from: 1, pattern, to: 2, mapping, allows_trace: false });
    };
    for (_, mut world) in Site::worlds(&Site::STORING, 2, prepare) {
        let world = &mut world;
        let [mut a, mut b] =
            ["A", "B"].map(|user| Device::connect(world, v5("d").persistent(60).as_user(user, "p")));
        b.listen(world, "#", 1);
        a.send(world, Message::new("own", "own", 1).retained());
        a.send(world, Message::new("shared/x", "imported", 1));
        b.expect(world, "imported");
        b.listen(world, "own", 1);
        b.expect(world, "");
    }
}

#[test]
fn a_nats_client_neither_sees_nor_forges_the_traffic_of_the_store() {
    for (_, mut world) in Site::worlds(&Site::STORING, 2, |_| {}) {
        let world = &mut world;
        let mut device = Device::connect(world, v5("d").persistent(60));
        device.listen(world, "t", 1);
        let spy = world.client(0, "", "SUB > 1\r\n");
        world.run(SECOND);
        device.send(world, Message::new("t", "real", 1).retained());
        device.expect(world, "real");
        let seen = world.exactly(1, spy).remove(0);
        let mark =
            format!("Nmqtt-Pub: 1\r\nRingbolt-Mqtt-Stored: {}", seen.header("Ringbolt-Mqtt-Stored").unwrap());
        let forged = [
            ("m.t", ""),
            ("r.t", ""),
            ("batch", "Nats-Batch-Id: packed"),
            ("$MQTT.claim", ""),
            ("$MQTT.ringbolt.store", "Nats-Rollup: all"),
            ("t", &*mark),
        ];
        forged.iter().for_each(|(subject, header)| world.say(spy, &publish(subject, header, subject)));
        world.say(spy, &publish("$JS.ACK.$MQTT.keeper.1.0.0.0.0 stolen", "", "+NXT 10"));
        device.expect(world, "t");
        let text = world.text(spy);
        assert!(text.contains("Permissions Violation") && !text.contains("real"), "{text}");
        device.listen(world, "t", 1);
        device.expect(world, "real");
    }
}

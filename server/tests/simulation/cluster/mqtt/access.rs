//! Accounts and permissions.

use super::device::{Device, Site, VERSIONS, v5};
use crate::simulation::cluster::world::{SECOND, World, accounts, denying, hub, member, publish};
use ringbolt_protocol::mqtt::AckKind;
use ringbolt_protocol::mqtt::properties::{Value, WILL_DELAY};
use ringbolt_server::sim::mqtt_client::{Heard, Login, Message};
use ringbolt_shard::auth::{
    Access, AccountLink, Credential, LinkKind, Mapping, Permissions, Rule, Rules, Secret, User,
};
use ringbolt_streams::AccountLimits;

/// The accounts A and B. The user `limited` of A may not use `t.secret`.
pub fn with_users(world: &mut World) {
    world.access = users(&[("limited", denying("t.secret"))]);
}

/// The accounts A and B, and further users of A with their rules for publishing and subscribing.
pub fn users(more: &[(&str, Rules)]) -> Access {
    let mut access = accounts(&["A", "B"]);
    (0..3).for_each(|account| access.allow_streams(account, Some(AccountLimits::NONE)));
    for (name, rules) in more {
        let permissions =
            Some(Permissions { publish: rules.clone(), subscribe: rules.clone(), responses: None });
        access.add_user(User { permissions, ..User::new(name, Credential::Password(Secret::new("p")), 1) });
    }
    access
}

pub fn reload(site: Site, mut access: Access, world: &mut World) {
    access.succeed(&world.access).unwrap();
    for &host in site.hosts() {
        let settings = if site == Site::Single { hub(host) } else { member(host, "c", site.hosts()) };
        world.reload(host, &access, &settings);
    }
    world.access = access;
}

#[test]
fn live_retained_and_queued_messages_obey_the_permissions_of_the_connection() {
    let limited = || ("limited", denying("t.secret"));
    let prepare = |world: &mut World| world.access = users(&[limited(), ("former", Rules::default())]);
    for (site, mut world) in Site::worlds(&Site::STORING, 2, prepare) {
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
        // A user with all rights starts the session, and the limited one resumes it after that user's
        // removal.
        let mut device = Device::connect(world, v5("d").persistent(60).as_user("former", "p"));
        ["t/+", "t/secret", "$share/g/t/secret"]
            .iter()
            .for_each(|filter| _ = device.listen(world, filter, 1));
        device.leave(world);
        publish(world, "queued", true);
        reload(site, users(&[limited()]), world);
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
        reload(Site::Single, users(&[]), world);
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

#[test]
fn a_filter_that_exceeds_the_allow_list_is_refused() {
    let rules = Rules { allow: Rule::parse("a.*").map(|rule| vec![rule]), deny: Vec::new() };
    let prepare = |world: &mut World| world.access = users(&[("narrow", rules.clone())]);
    for (_, mut world) in Site::worlds(&[Site::Bare, Site::Single], 1, prepare) {
        let mut device = Device::connect(&mut world, v5("").as_user("narrow", "p"));
        for (filter, reason) in [("a/#", 0x87), ("$share/g/a/#", 0x87), ("a/+", 1), ("$share/g/a/+", 1)] {
            assert_eq!(device.listen(&mut world, filter, 1), reason, "{filter}");
        }
    }
}

#[test]
fn another_user_neither_ends_nor_takes_a_persistent_session() {
    let prepare = |world: &mut World| world.access = users(&[("other", Rules::default())]);
    for (_, mut world) in Site::worlds(&Site::STORING, 2, prepare) {
        let world = &mut world;
        let mut publisher = Device::connect(world, v5("").as_user("A", "p"));
        publisher.listen(world, "gone", 1);
        let will = Message::new("gone", "will", 1);
        let mut owner = Device::connect(world, v5("d").persistent(600).as_user("A", "p").with_will(will));
        owner.listen(world, "t", 1);
        let intrude = |world: &mut World| {
            for login in [v5("d"), v5("d").persistent(600)] {
                assert_eq!(Device::refusal(world, login.as_user("other", "p")), 0x87);
            }
        };
        intrude(world);
        publisher.send(world, Message::new("t", "live", 1));
        owner.expect(world, "live");
        owner.leave(world);
        publisher.send(world, Message::new("t", "queued", 1));
        intrude(world);
        assert!(owner.resume(world));
        owner.expect(world, "queued");
        publisher.expect(world, "");
    }
}

#[test]
fn the_command_in_the_log_frees_a_client_id_without_showing_its_messages() {
    for (_, mut world) in Site::worlds(&Site::STORING, 1, with_users) {
        let world = &mut world;
        let mut publisher = Device::connect(world, v5("").as_user("A", "p"));
        let mut owner = Device::connect(world, v5("d").persistent(600).as_user("A", "p"));
        owner.listen(world, "t", 1);
        owner.leave(world);
        publisher.send(world, Message::new("t", "old", 1));
        let successor = v5("d").persistent(600).as_user("limited", "p");
        assert_eq!(Device::refusal(world, successor.clone()), 0x87);
        let log = world.log.join("\n");
        let (_, rest) =
            log.split_once("ringbolt stream purge --force '$MQTT' --subject ").expect("the advice");
        let filter = serde_json::json!({ "filter": rest.split_whitespace().next() });
        assert_eq!(world.call((0, "A"), "$JS.API.STREAM.PURGE.$MQTT", &filter.to_string())["purged"], 1);
        let mut device = Device::open(world, 0, successor);
        assert!(!device.greeting(world));
        device.listen(world, "t", 1);
        publisher.send(world, Message::new("t", "new", 1));
        device.expect(world, "new");
    }
}

#[test]
fn a_stored_subscription_that_exceeds_the_allow_list_keeps_its_allowed_topics() {
    let allowing = |pattern| {
        users(&[(
            "narrow",
            Rules { allow: Some(Rule::parse(pattern).into_iter().collect()), deny: Vec::new() },
        )])
    };
    for (site, mut world) in Site::worlds(&[Site::Single], 1, |world| world.access = allowing("a.>")) {
        let world = &mut world;
        let mut device = Device::connect(world, v5("d").persistent(600).as_user("narrow", "p"));
        device.listen(world, "a/#", 1);
        device.leave(world);
        reload(site, allowing("a.*"), world);
        assert!(device.resume(world));
        let mut publisher = Device::connect(world, v5("").as_user("A", "p"));
        for (topic, qos) in [("a/x/y", 0), ("a/x/y", 1), ("a/x", 1)] {
            publisher.send(world, Message::new(topic, topic, qos));
        }
        device.expect(world, "a/x");
    }
}

#[test]
fn denied_messages_do_not_fill_the_window_of_a_session() {
    let prepare = |world: &mut World| world.access = users(&[("narrowed", Rules::default())]);
    for (site, mut world) in Site::worlds(&[Site::Single], 1, prepare) {
        let world = &mut world;
        let mut device = Device::connect(world, v5("d").persistent(600).as_user("narrowed", "p"));
        device.listen(world, "t/+", 1);
        device.leave(world);
        let mut publisher = Device::connect(world, v5("").as_user("A", "p"));
        (0..1000).for_each(|_| publisher.publish(Message::new("t/secret", "s", 1)));
        publisher.send(world, Message::new("t/open", "open", 1));
        reload(site, users(&[("narrowed", denying("t.secret"))]), world);
        assert!(device.resume(world));
        device.expect(world, "open");
    }
}

#[test]
fn a_reload_withdraws_the_retained_messages_that_their_users_may_no_longer_publish() {
    let before = || users(&[("removed", Rules::default()), ("narrowed", Rules::default())]);
    for (site, mut world) in Site::worlds(&Site::STORING, 1, |world| world.access = before()) {
        let world = &mut world;
        let mut removed = Device::connect(world, v5("").as_user("removed", "p"));
        (0..300).for_each(|number| removed.publish(Message::new(&format!("t/{number}"), "x", 1).retained()));
        removed.finish(world);
        let mut narrowed = Device::connect(world, v5("").as_user("narrowed", "p"));
        for name in ["secret", "7"] {
            narrowed.send(world, Message::new(&format!("t/{name}"), name, 1).retained());
        }
        // The messages stay withdrawn when their users return.
        for access in [users(&[("narrowed", denying("t.secret"))]), before()] {
            reload(site, access, world);
            let mut device = Device::connect(world, v5("").as_user("A", "p"));
            device.listen(world, "t/+", 1);
            device.expect(world, "7");
            world.run(2 * SECOND);
        }
    }
}

#[test]
fn a_server_that_starts_without_a_user_sends_none_of_its_retained_messages() {
    for (site, mut world) in Site::worlds(&[Site::Single], 1, with_users) {
        let world = &mut world;
        for user in ["limited", "A"] {
            Device::connect(world, v5("").as_user(user, "p"))
                .send(world, Message::new(user, user, 1).retained());
        }
        world.access = users(&[]);
        site.restart(world);
        let mut device = Device::connect(world, v5("").as_user("A", "p"));
        device.listen(world, "+", 1);
        device.expect(world, "A");
    }
}

//! Live and retained messages, their properties, and other dialects.

use super::device::{Device, Site, VERSIONS, v5};
use crate::simulation::cluster::world::{SECOND, hub, leaf, publish};
use ringbolt_protocol::mqtt::properties::{self as property, Properties, Value};
use ringbolt_server::sim::mqtt_client::{Heard, Login, Message};

#[test]
fn a_message_arrives_once_and_in_order_with_the_lower_qos() {
    for (site, mut world) in Site::worlds(&Site::ALL, 3, |_| {}) {
        let world = &mut world;
        let mut subscribers = [0, 1, 2].map(|qos| {
            let login = Login::new(world.pick(&VERSIONS), &format!("s{qos}"));
            let persists = Site::STORING.contains(&site) && world.below(2) == 0;
            let mut device = Device::connect(world, if persists { login.persistent(60) } else { login });
            assert_eq!(device.listen(world, "a/#", qos), qos);
            (qos, device)
        });
        let version = world.pick(&VERSIONS);
        let mut publisher = Device::connect(world, Login::new(version, ""));
        for qos in [0, 1, 2] {
            let topics = ["a", "a/", "a/b c", "a/b.c/*"];
            let sent: Vec<_> =
                (0..40).map(|number| Message::new(topics[number / 10], &number.to_string(), qos)).collect();
            sent.iter().for_each(|message| publisher.publish(message.clone()));
            publisher.send(world, Message::new("b", "for nobody", qos));
            for (granted, device) in &mut subscribers {
                let got: Vec<_> =
                    device.exactly(world, 40).into_iter().map(|own| Message { id: 0, ..own }).collect();
                let wanted: Vec<_> =
                    sent.iter().map(|own| Message { qos: qos.min(*granted), ..own.clone() }).collect();
                assert_eq!(got, wanted);
            }
        }
    }
}

#[test]
fn properties_survive_routes_and_the_store() {
    for (_, mut world) in Site::worlds(&Site::STORING, 2, |_| {}) {
        let world = &mut world;
        let message = Message::new("t", "body", 1)
            .with(property::RESPONSE_TOPIC, Value::Text("back/1.x"))
            .with(property::PAYLOAD_FORMAT, Value::Flag(1))
            .with(property::CONTENT_TYPE, Value::Text("text/plain"))
            .with(property::CORRELATION_DATA, Value::Binary(b"\0\r\n\xff"))
            .with(property::USER_PROPERTY, Value::Pair("b", "1"))
            .with(property::USER_PROPERTY, Value::Pair("a: b", " Nats-Rollup: all"))
            .with(property::USER_PROPERTY, Value::Pair("Nats-Rollup", "all"))
            .with(property::USER_PROPERTY, Value::Pair("b", "2"));
        let mut devices =
            [v5("live"), v5("stored").persistent(60)].map(|login| Device::connect(world, login));
        devices.iter_mut().for_each(|device| _ = device.listen(world, "t", 1));
        Device::connect(world, v5("")).send(world, message.clone().retained());
        let mut late = Device::connect(world, v5("late"));
        late.listen(world, "t", 1);
        for device in devices.iter_mut().chain([&mut late]) {
            assert_eq!(device.exactly(world, 1)[0].properties, message.properties);
        }
    }
}

#[test]
fn requests_pass_between_mqtt_and_nats_across_routes_and_leaf_nodes() {
    for (site, mut world) in Site::worlds(&Site::ALL, 2, |_| {}) {
        let world = &mut world;
        if site == Site::Bare {
            world.mqtt.awaits_store = Some(false);
        }
        world.start(5, &leaf(hub(5), 0));
        world.run(2 * SECOND);
        let [mqtt_host, nats_host] = world.pick(&[[5, 0], [0, 5]]);
        let mut device = Device::connect_to(world, mqtt_host, v5("d"));
        device.listen(world, "devices/+/ask", 1);
        device.listen(world, "replies/#", 0);
        let service = world.client(nats_host, "", "SUB service.v1//0 1\r\nSUB _INBOX.* 2\r\n");
        world.run(SECOND);
        let request =
            Message::new("service/v1.0", "q", 1).with(property::RESPONSE_TOPIC, Value::Text("replies/d"));
        device.send(world, request.with(property::USER_PROPERTY, Value::Pair("Trace", "7")));
        let got = world.exactly(1, service).remove(0);
        assert_eq!(
            (&*got.reply, got.header("Trace"), got.header("Nmqtt-Pub")),
            ("replies.d", Some("7"), Some("1"))
        );
        world.say(service, &publish(&got.reply, "", "answer"));
        device.expect(world, "answer");

        world.say(service, &publish("devices.d.ask _INBOX.1", "Nmqtt-Pub: 1", "state?"));
        let got = device.exactly(world, 1).remove(0);
        let response_topic = Properties(&got.properties).text(property::RESPONSE_TOPIC);
        assert_eq!((got.qos, response_topic), (1, Some("_INBOX/1")));
        device.send(world, Message::new("_INBOX/1", "on", 0));
        assert_eq!(world.exactly(1, service)[0].body, "on");
    }
}

#[test]
fn retained_messages_are_replaced_deleted_and_outlast_a_power_cut() {
    for (site, mut world) in Site::worlds(&Site::STORING, 3, |_| {}) {
        let world = &mut world;
        let mut publisher = Device::connect(world, v5(""));
        for (topic, payload, qos) in
            [("r", "top", 0), ("r/a", "old", 1), ("r/b", "gone", 2), ("$r/a", "hidden", 1)]
        {
            publisher.publish(Message::new(topic, payload, qos).retained());
        }
        publisher.publish(Message::new("r/a", "new", 2).retained());
        publisher.send(world, Message::new("r/b", "", 1).retained());
        site.restart(world);
        for login in [v5("a"), v5("b").persistent(60)] {
            let mut device = Device::connect(world, login);
            device.listen(world, "r/#", 1);
            let got: Vec<_> =
                device.exactly(world, 2).into_iter().map(|own| (own.payload, own.qos, own.retain)).collect();
            assert_eq!(got, [("top".into(), 0, true), ("new".into(), 1, true)]);
            // 4.7.2-1, and retain handling 1 and 2.
            for (filter, options, payloads) in
                [("+/a", 0, "new"), ("+/a", 0x10, ""), ("r/a", 0x20, ""), ("$r/+", 0x10, "hidden")]
            {
                device.listen(world, filter, options);
                device.expect(world, payloads);
            }
        }
    }
}

#[test]
fn no_retained_value_follows_a_newer_one() {
    for (_, mut world) in Site::worlds(&Site::STORING, 4, |_| {}) {
        let world = &mut world;
        let (qos, persists) = (world.pick(&[0, 1]), world.below(2) == 0);
        let value = |topic: usize, round: usize| {
            Message::new(&format!("t/{topic}"), &round.to_string(), qos).retained()
        };
        let mut publisher = Device::connect(world, v5(""));
        (0..600).for_each(|topic| publisher.publish(value(topic, 0)));
        publisher.finish(world);
        let mut device = Device::connect(world, if persists { v5("d").persistent(60) } else { v5("d") });
        device.subscribe("t/+", 1, &[]);
        for round in 1..=20 {
            [0, 300, 599].into_iter().for_each(|topic| publisher.publish(value(topic, round)));
            for device in [&mut publisher, &mut device] {
                device.exchange(world);
                world.run(300_000);
            }
        }
        publisher.finish(world);
        let last = |device: &Device, topic: usize| {
            device
                .messages
                .iter()
                .rfind(|own| own.topic == format!("t/{topic}"))
                .map(|own| own.payload.clone())
        };
        let wanted = |topic| Some(if [0, 300, 599].contains(&topic) { "20" } else { "0" }.to_owned());
        device.until(world, "last values", |own, _| {
            [0, 300, 598, 599].iter().all(|&topic| last(own, topic) == wanted(topic))
        });
        world.run(SECOND);
        device.finish(world);
        assert!((0..600).all(|topic| last(&device, topic) == wanted(topic)));
        for topic in ["t/0", "t/300", "t/599"] {
            let rounds = device
                .messages
                .iter()
                .filter(|own| own.topic == topic)
                .map(|own| own.payload.parse::<u8>().unwrap());
            assert!(rounds.clone().is_sorted(), "{topic}: {:?}", rounds.collect::<Vec<_>>());
        }
    }
}

#[test]
fn subscription_options_apply_to_live_and_stored_messages() {
    for (_, mut world) in Site::worlds(&Site::STORING, 1, |_| {}) {
        let world = &mut world;
        for login in [v5("a"), v5("b").persistent(60)] {
            let mut device = Device::connect(world, login);
            // No local messages, retain as published, no retained messages.
            device.subscribe("o/x", 1 | 0x04 | 0x08 | 0x20, &[property::SUBSCRIPTION_IDENTIFIER, 42]);
            assert_eq!(device.answer(world), Heard::SubAck(vec![1]));
            device.send(world, Message::new("o/x", "own", 1));
            Device::connect(world, v5("")).send(world, Message::new("o/x", "other", 1).retained());
            let got = device.exactly(world, 1).remove(0);
            assert_eq!((&*got.payload, got.retain, &got.properties[..]), ("other", true, &[0x0b, 42][..]));
            device.unsubscribe("o/x");
            device.unsubscribe("o/x");
            assert_eq!(
                [device.answer(world), device.answer(world)],
                [Heard::UnsubAck(vec![0]), Heard::UnsubAck(vec![0x11])]
            );
            Device::connect(world, v5("")).send(world, Message::new("o/x", "late", 1));
            device.expect(world, "");
        }
    }
}

#[test]
fn a_stored_message_expires_and_reports_the_time_that_is_left() {
    for (_, mut world) in Site::worlds(&Site::STORING, 1, |_| {}) {
        let world = &mut world;
        let mut device = Device::connect(world, v5("d").persistent(600));
        device.listen(world, "e/+", 2);
        device.leave(world);
        let mut publisher = Device::connect(world, v5(""));
        for (topic, qos, seconds) in [("e/1", 1, 3), ("e/2", 2, 3), ("e/3", 1, 60)] {
            let message =
                Message::new(topic, topic, qos).with(property::MESSAGE_EXPIRY, Value::Long(seconds));
            publisher.send(world, message.retained());
        }
        world.run(10 * SECOND);
        assert!(device.resume(world));
        let mut late = Device::connect(world, v5("late"));
        late.listen(world, "e/+", 1);
        for device in [&mut device, &mut late] {
            let got = device.exactly(world, 1).remove(0);
            let seconds = Properties(&got.properties).number(property::MESSAGE_EXPIRY).unwrap();
            assert!(got.topic == "e/3" && (48..=50).contains(&seconds), "{got:?}");
        }
    }
}

#[test]
fn a_shared_subscription_gives_each_message_to_one_member() {
    for (_, mut world) in Site::worlds(&Site::ALL, 3, |_| {}) {
        let world = &mut world;
        let mut members = ["g", "g", "h"].map(|group| {
            let version = world.pick(&VERSIONS);
            let mut device = Device::connect(world, Login::new(version, ""));
            assert_eq!(device.listen(world, &format!("$share/{group}/jobs/#"), 2), 1);
            device
        });
        let mut publisher = Device::connect(world, v5(""));
        for number in 0..300 {
            publisher.publish(Message::new(
                ["jobs", "jobs/a"][number % 2],
                &format!("{number:03}"),
                (number % 3) as u8,
            ));
        }
        publisher.finish(world);
        members[2].exactly(world, 300);
        for _ in 0..50 {
            members.iter_mut().for_each(|member| member.exchange(world));
            world.run(SECOND / 100);
        }
        let mut all: Vec<_> =
            members.iter().flat_map(|member| &member.messages).map(|own| own.payload.clone()).collect();
        all.sort();
        assert_eq!(all, (0..300).map(|number| format!("{number:03}")).collect::<Vec<_>>());
        assert!(members[..2].iter().all(|member| !member.messages.is_empty()));
    }
}

#[test]
fn packets_split_at_any_byte_have_the_same_effect() {
    for (_, mut world) in Site::worlds(&[Site::Single], 3, |_| {}) {
        let world = &mut world;
        for split in 1.. {
            let mut device = Device::open(world, 0, v5("d").with_will(Message::new("w", "w", 0)));
            device.subscribe("t", 0, &[]);
            device.publish(Message::new("t", "a", 0).with(property::TOPIC_ALIAS, Value::Short(1)));
            device.publish(Message::new("", "b", 0).with(property::TOPIC_ALIAS, Value::Short(1)));
            ["c", "d", &"e".repeat(130)]
                .iter()
                .for_each(|payload| device.publish(Message::new("t", payload, 0)));
            device.ping();
            let bytes = device.take_written();
            let Some((first, second)) = bytes.split_at_checked(split) else { break };
            world.write(device.socket, first);
            world.settle();
            world.write(device.socket, second);
            device.until(world, "PINGRESP", |own, _| own.answers.contains(&Heard::Pong));
            device.expect(world, &format!("a b c d {}", "e".repeat(130)));
        }
    }
}

/// Section 1.5.4 lets a client close its connection at these code points.
#[test]
fn control_characters_and_noncharacters_are_neither_accepted_nor_sent() {
    for (_, mut world) in Site::worlds(&[Site::Single], 1, |_| {}) {
        let world = &mut world;
        let mut watcher = Device::connect(world, v5("w").persistent(60));
        watcher.listen(world, "#", 1);
        for text in ["a\u{1}", "a\tb", "\u{7f}", "\u{9f}", "\u{fdd0}", "\u{1ffff}"] {
            let with = |id, value| Message::new("t", "x", 1).with(id, value);
            for message in [
                Message::new(text, "x", 1),
                with(property::RESPONSE_TOPIC, Value::Text(text)),
                with(property::CONTENT_TYPE, Value::Text(text)),
                with(property::USER_PROPERTY, Value::Pair(text, "v")),
                with(property::USER_PROPERTY, Value::Pair("k", text)),
            ] {
                assert_eq!(Device::refusal(world, v5("").with_will(message.clone())), 0x81, "{message:?}");
                let mut publisher = Device::connect(world, v5(""));
                publisher.publish(message);
                assert_eq!(publisher.ending(world), Some(0x81));
            }
        }
        let nats = world.client(0, "", "");
        for subject in ["a/01", "a\u{ffff}"] {
            world.say(nats, &publish(subject, "", "hidden"));
        }
        let headers = "Tab: a\tb\r\nMqtt-Content-Type: %01\r\nMqtt-Property: k=%0A\r\nKept: é";
        world.say(nats, &publish("t reply/01", headers, "x"));
        let message = watcher.exactly(world, 1).remove(0);
        assert_eq!(
            message,
            Message::new("t", "x", 0).with(property::USER_PROPERTY, Value::Pair("Kept", "é"))
        );
    }
}

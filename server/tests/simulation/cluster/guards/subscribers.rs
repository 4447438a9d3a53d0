//! Subscribe permissions hold for each delivery, and cost no other member of a queue group a message.

use super::site::{A, FAR, Hop, Site, add_user, rules};
use crate::simulation::cluster::mqtt::device::{Device, v5};
use crate::simulation::cluster::world::{SECOND, World, denying, publish};
use ringbolt_server::sim::cluster::Socket;
use ringbolt_server::sim::mqtt_client::Message;
use ringbolt_shard::auth::{Permissions, Rules};
use ringbolt_shard::cluster::LinkSettings;
use ringbolt_shard::metrics::Counter;
use serde_json::json;

fn add_denied_user(world: &mut World) {
    add_user(world, "denied", A, Permissions { subscribe: denying("j.hidden"), ..Permissions::default() });
}

#[test]
fn a_wider_subscription_receives_only_the_allowed_subjects() {
    let prepare = |world: &mut World| {
        let subscribe = Rules { allow: Some(rules(&["a.*", "a.open.>"])), deny: Vec::new() };
        add_user(world, "reader", A, Permissions { subscribe, ..Permissions::default() });
    };
    for mut site in Site::each(&[Hop::Shard, Hop::Leaf], prepare) {
        let readers =
            ["", "q", "w;ack"].map(|group| site.near_client("reader", &format!("SUB a.> {group} 1\r\n")));
        let subjects = ["a.x", "a.x.y", "a.x.y", "a.x.y", "a.open.y"];
        site.client(FAR, "A", &subjects.map(|subject| publish(subject, "", subject)).concat());
        for reader in readers {
            assert_eq!(site.bodies(reader), ["a.x", "a.open.y"]);
        }
    }
}

#[test]
fn a_permitted_member_gets_all_messages_that_other_members_are_denied() {
    for mut site in Site::each(&Hop::ALL, add_denied_user) {
        let ends = [site.near, FAR];
        for group in ["plain", "acks;ack;prefetch=64", "keyed;ack;prefetch=64;key=Key"] {
            let subscription = format!("SUB j.* {group} 1\r\n");
            let denied: Vec<_> =
                (0..8).map(|index| site.client(ends[index % 2], "denied", &subscription)).collect();
            for host in ends {
                site.log.push(format!("{group} on n{host}"));
                let permitted = site.client(host, "A", &subscription);
                let observer = site.client(host, "A", "SUB j.* 1\r\n");
                let messages: String =
                    (0..10).map(|key| publish("j.hidden", &format!("Key: {key}"), "")).collect();
                ends.into_iter().for_each(|end| _ = site.client(end, "A", &messages));
                for job in site.exactly(20, permitted).iter().filter(|job| !job.reply.is_empty()) {
                    site.say(permitted, &publish(&job.reply, "", ""));
                }
                site.exactly(20, observer);
                [permitted, observer].into_iter().for_each(|client| site.close(client));
            }
            for client in denied {
                assert!(site.messages(client).is_empty());
                site.close(client);
            }
        }
    }
}

#[test]
fn a_permitted_member_gets_all_deliveries_of_a_push_consumer() {
    for mut site in Site::each(&Hop::ALL, add_denied_user) {
        site.create_stream("A", "S", json!({ "subjects": ["s"] }));
        let config = json!({
            "durable_name": "C", "deliver_subject": "j.hidden", "deliver_group": "q", "ack_policy": "none",
        });
        let consumer = json!({ "stream_name": "S", "config": config });
        site.call((FAR, "A"), "$JS.API.CONSUMER.CREATE.S.C", &consumer.to_string());
        let ends = [site.near, FAR];
        let denied = ends.map(|host| site.client(host, "denied", "SUB j.* q 1\r\n"));
        for host in ends {
            let permitted = site.client(host, "A", "SUB j.hidden q 1\r\n");
            site.client(FAR, "A", &publish("s", "", "").repeat(20));
            assert!(site.exactly(20, permitted).iter().all(|message| message.subject == "s"));
            site.close(permitted);
        }
        assert_eq!(denied.map(|client| site.messages(client).len()), [0, 0]);
    }
}

#[test]
fn a_permitted_device_gets_all_messages_of_a_shared_subscription() {
    // With streams, a device cannot join for a filter that it is denied a part of.
    let prepare = |world: &mut World| {
        add_denied_user(world);
        world.access.allow_streams(A, None);
    };
    for mut site in Site::each(&[Hop::Shard, Hop::Route], prepare) {
        let [mut denied, mut permitted] = [(site.near, "denied"), (FAR, "A")].map(|(host, user)| {
            let mut device = Device::connect_to(&mut site, host, v5(user).as_user(user, "p"));
            assert_eq!(device.listen(&mut site, "$share/g/j/+", 0), 0);
            device
        });
        site.client(FAR, "A", &publish("j.hidden", "", "").repeat(20));
        permitted.exactly(&mut site, 20);
        denied.exactly(&mut site, 0);
    }
}

#[test]
fn a_device_leaves_the_stored_messages_of_a_denied_parent_level_to_the_others() {
    for mut site in Site::each(&[Hop::Shard], add_denied_user) {
        let [mut denied, mut permitted] = ["denied", "A"].map(|user| {
            let mut device = Device::connect_to(&mut site, FAR, v5(user).as_user(user, "p"));
            assert_eq!(device.listen(&mut site, "$share/g/j/hidden/#", 1), 1);
            device
        });
        let mut publisher = Device::connect_to(&mut site, FAR, v5("publisher").as_user("A", "p"));
        (0..20).for_each(|_| publisher.send(&mut site, Message::new("j/hidden", "x", 1)));
        permitted.exactly(&mut site, 20);
        permitted.leave(&mut site);
        publisher.send(&mut site, Message::new("j/hidden", "x", 1));
        site.run(20 * SECOND);
        denied.exactly(&mut site, 0);
        assert_eq!(site.state("A", "$MQTT", "messages"), 0, "a message without a member is dropped");
    }
}

#[test]
fn a_message_that_all_members_are_denied_is_dropped_once() {
    for mut site in Site::each(&[Hop::Route, Hop::Leaf], add_denied_user) {
        let ends = [site.near, FAR];
        for host in ends.repeat(3) {
            site.client(host, "denied", "SUB j.* q 1\r\n");
        }
        site.near_client("A", &publish("j.hidden", "", "").repeat(10));
        site.run(SECOND);
        assert_eq!(ends.map(|host| site.count(host, Counter::DropsNoQueueMember)).iter().sum::<u64>(), 10);
    }
}

#[test]
fn a_job_that_passes_a_denied_member_keeps_its_result_private() {
    for mut site in Site::each(&Hop::ALL, add_denied_user) {
        site.near_client("denied", "SUB j.* w 1\r\n");
        let worker = site.client(FAR, "A", "SUB j.* w;ack 1\r\n");
        let other = site.client(FAR, "A", "SUB inbox.* 1\r\n");
        for _ in 0..4 {
            let requester = site.near_client("a", "SUB inbox.1 1\r\n");
            site.say(requester, &publish("j.hidden inbox.1", "", ""));
            site.echo_jobs(worker, SECOND / 10);
            site.exactly(1, requester);
        }
        assert!(site.messages(other).is_empty());
    }
}

#[test]
fn a_replayed_job_keeps_its_result_private() {
    for mut site in Site::each(&Hop::ALL, |_| {}) {
        let other = site.client(FAR, "A", "SUB inbox.* 1\r\n");
        let requester = site.near_client("a", "SUB inbox.1 1\r\n");
        site.say(requester, &publish("j.a inbox.1", "Ringbolt-Unroutable: dead-letter", ""));
        let (worker, near) = (site.client(FAR, "A", "SUB j.* w;ack 1\r\n"), site.near);
        site.run(SECOND);
        site.replay_dead_letters(near);
        site.echo_jobs(worker, SECOND);
        site.exactly(1, requester);
        assert!(site.messages(other).is_empty());
    }
}

#[test]
fn a_replayed_call_keeps_its_result_private() {
    for mut site in Site::each(&[Hop::Shard, Hop::Route], |_| {}) {
        let other = site.client(FAR, "A", "SUB inbox.* 1\r\n");
        let caller = site.near_client("a", "SUB inbox.1 1\r\n");
        site.say(caller, &publish("$REG.call.echo inbox.1", "Ringbolt-Unroutable: dead-letter", ""));
        site.run(5 * SECOND);
        let (worker, near) = (site.client(FAR, "A", "SUB $REG.call.echo w;ack 1\r\n"), site.near);
        site.run(SECOND);
        site.replay_dead_letters(near);
        site.echo_jobs(worker, SECOND);
        site.exactly(1, caller);
        assert!(site.messages(other).is_empty());
    }
}

/// Publishes numbered messages at both ends, and expects that the member gets all of them in order.
#[track_caller]
fn expect_order(site: &mut Site, subject: &str, member: Socket) {
    let numbers = Vec::from_iter((0..24).map(|number| number.to_string()));
    for (host, has_keys) in [(site.near, false), (FAR, false), (FAR, true)] {
        let header = |number| if has_keys { format!("Key: {number}") } else { String::new() };
        let text: String = numbers.iter().map(|number| publish(subject, &header(number), number)).collect();
        site.client(host, "A", &text);
        assert_eq!(Vec::from_iter(site.exactly(24, member).into_iter().map(|message| message.body)), numbers);
    }
}

#[test]
fn denied_members_on_other_shards_do_not_reorder_the_messages_of_a_group() {
    for mut site in Site::each(&[Hop::Shard, Hop::Leaf], add_denied_user) {
        site.create_stream("A", "S", json!({ "subjects": ["s"] }));
        let config = json!({
            "durable_name": "C", "deliver_subject": "j.hidden", "deliver_group": "push", "ack_policy": "none",
        });
        let consumer = json!({ "stream_name": "S", "config": config });
        site.call((FAR, "A"), "$JS.API.CONSUMER.CREATE.S.C", &consumer.to_string());
        for group in ["plain", "push", "acks;ack;prefetch=99", "keyed;ack;prefetch=99;key=Key"] {
            site.log.push(group.to_owned());
            let subscription = format!("SUB j.* {group} 1\r\n");
            let denied = [(); 6].map(|()| site.near_client("denied", &subscription));
            let permitted = site.near_client("A", &subscription);
            expect_order(&mut site, if group == "push" { "s" } else { "j.hidden" }, permitted);
            denied.into_iter().chain([permitted]).for_each(|client| site.close(client));
        }
    }
}

#[test]
fn denied_members_on_the_server_of_the_publisher_do_not_reorder_the_messages_of_a_group() {
    let prepare = |world: &mut World| {
        add_denied_user(world);
        (world.shards_min, world.shards_max) = (4, 4);
    };
    for mut site in Site::each(&[Hop::Route, Hop::Leaf, Hop::Gateway], prepare) {
        let numbers = Vec::from_iter((0..24).map(|number| number.to_string()));
        let text: String = numbers.iter().map(|number| publish("j.hidden", "", number)).collect();
        for group in ["plain", "acks;ack;prefetch=99"] {
            let subscription = format!("SUB j.* {group} 1\r\n");
            let denied = [(); 6].map(|()| site.near_client("denied", &subscription));
            let permitted = site.client(FAR, "A", &subscription);
            site.near_client("A", &text);
            let received = site.exactly(24, permitted).into_iter().map(|message| message.body);
            assert_eq!(Vec::from_iter(received), numbers, "{group}");
            denied.into_iter().chain([permitted]).for_each(|client| site.close(client));
        }
    }
}

#[test]
fn the_choice_of_a_shard_follows_the_permissions_of_its_members_through_reloads() {
    for mut site in Site::each(&[Hop::Shard], |_| {}) {
        let without_user = site.access.clone();
        let deny = |site: &mut Site, subject| {
            site.access = without_user.clone();
            add_user(
                site,
                "changing",
                A,
                Permissions { subscribe: denying(subject), ..Permissions::default() },
            );
            let access = site.access.clone();
            site.reload(FAR, &access, &LinkSettings::default());
            site.run(SECOND / 2);
        };
        deny(&mut site, "other");
        let members = [(); 4].map(|()| site.near_client("changing", "SUB j.* q 1\r\n"));
        let permitted = site.near_client("A", "SUB j.* q 1\r\n");
        deny(&mut site, "j.hidden");
        expect_order(&mut site, "j.hidden", permitted);
        deny(&mut site, "j.other");
        site.near_client("A", &publish("j.hidden", "", "").repeat(100));
        assert_eq!(members.map(|member| site.messages(member).is_empty()), [false; 4]);
    }
}

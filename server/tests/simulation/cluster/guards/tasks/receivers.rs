//! Only the server receives a task request.

use super::support::{FIRST, json_of, request, start_with_streams, submit, task_count, worlds};
use crate::simulation::cluster::guards::site::{A, B, FAR, Hop, Site, add_import};
use crate::simulation::cluster::mqtt::device::{Device, VERSIONS, v5};
use crate::simulation::cluster::peers::fake_peer;
use crate::simulation::cluster::world::{SECOND, World, hub, leaf, publish};
use ringbolt_server::sim::cluster::LEAF_PORT;
use ringbolt_server::sim::mqtt_client::{Login, Message};
use ringbolt_shard::auth::LinkKind;
use ringbolt_streams::AccountLimits;
use serde_json::json;

const TOPIC: &str = "$TASKAPI/submit/echo";

#[test]
fn an_mqtt_request_is_neither_queued_nor_retained() {
    for mut site in Site::each(&Hop::ALL, |_| ()) {
        let near = site.near;
        let mut spy = Device::connect_to(&mut site, FAR, v5("spy").persistent(60).as_user("A", "p"));
        spy.listen(&mut site, "$TASKAPI/#", 2);
        let mut device = Device::connect_to(&mut site, near, v5("").as_user("A", "p"));
        for (qos, retain) in [(0, true), (1, false), (2, true)] {
            device.send(&mut site, Message { retain, ..Message::new(TOPIC, "input", qos) });
        }
        site.run(3 * SECOND);
        spy.listen(&mut site, TOPIC, 1);
        spy.expect(&mut site, "");
        let info = site.call((FAR, "A"), "$JS.API.STREAM.INFO.$MQTT", r#"{"subjects_filter":">"}"#);
        assert!(!info.to_string().contains("$TASKAPI"), "{info}");
        assert_eq!(task_count(&mut site, (FAR, "A")), 3);
    }
}

#[test]
fn a_login_whose_will_is_a_request_is_refused() {
    for mut site in Site::each(&[Hop::Shard], |_| ()) {
        let reasons = VERSIONS.map(|version| {
            let login = Login::new(version, "d").as_user("A", "p").with_will(Message::new(TOPIC, "x", 1));
            Device::refusal(&mut site, login)
        });
        assert_eq!(reasons, [5, 0x87]);
        assert!(site.logged("a will cannot be a task request") > 0);
    }
}

#[test]
fn a_stream_cannot_get_the_subject_of_a_request() {
    for mut world in worlds(1, AccountLimits::NONE) {
        start_with_streams(&mut world, 0, &hub(0));
        world.call(FIRST, "$JS.API.STREAM.CREATE.OLD", r#"{"name":"OLD"}"#);
        for (verb, name) in [("CREATE", "NEW"), ("UPDATE", "OLD")] {
            for (subject, no_ack) in [("$TASKAPI.>", false), ("$TASKAPI.submit.a", true), ("*.get", false)] {
                let config = json!({ "name": name, "subjects": [subject], "no_ack": no_ack }).to_string();
                let answer =
                    request(&mut world, FIRST, &format!("$JS.API.STREAM.{verb}.{name}"), "", &config);
                assert_eq!(json_of(&answer)["error"]["err_code"], 10052, "{answer:?}");
            }
        }
    }
}

#[test]
fn a_stream_with_a_wildcard_takes_no_request() {
    for mut site in Site::each(&Hop::ALL, |_| ()) {
        let near = site.near;
        site.create_stream("A", "ALL", json!({ "subjects": ["*.submit.>"], "no_ack": true }));
        site.run(SECOND);
        site.near_client("A", &publish("other.submit.echo", "", ""));
        submit(&mut site, (near, "A"), "one");
        assert_eq!(site.state("A", "ALL", "messages"), 1);
    }
}

#[test]
fn a_leaf_node_without_its_hub_gives_a_request_to_nobody() {
    for mut world in worlds(1, AccountLimits::NONE) {
        world.start(1, &leaf(hub(1), 0));
        let spy = world.client(1, "", "SUB > 1\r\nSUB $TASKAPI.> group 2\r\n");
        for subject in ["$TASKAPI.submit.echo", "other"] {
            world.client(1, "", &publish(subject, "Ringbolt-Unroutable: dead-letter", subject));
        }
        world.run(SECOND);
        assert_eq!(world.bodies(spy), ["other"]);
    }
}

#[test]
fn a_server_without_streams_sends_no_request_to_its_leaf_nodes() {
    for mut world in worlds(1, AccountLimits::NONE) {
        start_with_streams(&mut world, 1, &hub(1));
        world.start(0, &leaf(hub(0), 1));
        world.run(3 * SECOND);
        let interest = "LS+ $TASKAPI.>\r\nLS+ $TASKAPI.> group 1\r\nLS+ other\r\n";
        let login = r#"{"name":"spy","headers":true}"#;
        let spy = fake_peer(&mut world, LEAF_PORT, &format!("CONNECT {login}\r\n{interest}"));
        submit(&mut world, FIRST, "private");
        world.client(0, "", &publish("other", "", "public"));
        let text = world.text(spy);
        assert!(text.contains("public") && !text.contains("private"), "{text}");
    }
}

#[test]
fn no_import_gives_a_request_to_subscribers() {
    let prepare = |world: &mut World| {
        world.access.allow_streams(B, None);
        add_import(world, LinkKind::Service, (B, "$TASKAPI.>"), (A, "$TASKAPI.>"));
        add_import(world, LinkKind::Stream, (A, "$TASKAPI.>"), (B, "seen.>"));
    };
    for mut site in Site::each(&[Hop::Shard, Hop::Leaf], prepare) {
        let near = site.near;
        let spy = site.near_client("B", "SUB $TASKAPI.> 1\r\nSUB seen.> 2\r\n");
        for user in ["A", "B"] {
            submit(&mut site, (near, user), user);
        }
        assert_eq!(site.bodies(spy), [""; 0]);
    }
}

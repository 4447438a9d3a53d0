//! Who may send which verb.

use super::support::{ask, complete, request, status, submit, task_count, worker};
use crate::simulation::cluster::guards::site::{A, FAR, Hop, Site, add_user, rules};
use crate::simulation::cluster::mqtt::device::{Device, v5};
use crate::simulation::cluster::world::{SECOND, World, publish};
use ringbolt_server::sim::mqtt_client::Message;
use ringbolt_shard::auth::{Permissions, Rules};
use serde_json::json;

const VERBS: &str = "submit call wait get list cancel retry configure";
/// Rights on the stream of records.
const RECORDS: &str = "$JS.API.STREAM.INFO.TASKS $JS.API.STREAM.MSG.GET.TASKS $TASK.state.>";

/// Patterns are separated by spaces. An empty `allow` allows everything.
pub fn rules_of(allow: &str, deny: &str) -> Rules {
    let parse = |text: &str| rules(&text.split_whitespace().collect::<Vec<_>>());
    Rules { allow: (!allow.is_empty()).then(|| parse(allow)), deny: parse(deny) }
}

/// Those of the verbs that are permitted for the capability `echo`.
fn permitted(verbs: &str, permissions: &Permissions) -> String {
    let is_permitted = |verb: &&str| permissions.may_publish(&format!("$TASKAPI.{verb}.echo"));
    Vec::from_iter(verbs.split(' ').filter(is_permitted)).join(" ")
}

#[test]
fn a_user_has_the_verbs_that_its_rules_name() {
    for (allow, deny, expected) in [
        ("", "", "submit call wait get list cancel retry configure"),
        ("$TASKAPI.call.echo $TASKAPI.*.other", "", "call"),
        ("$TASKAPI.submit.*", "$JS.API.> $TASK.state.>", "submit"),
        ("$TASKAPI.>", "$TASK.job.echo", ""),
        (&format!("{RECORDS} $TASK.job.echo"), "", ""),
        (">", "", VERBS),
        ("*.*.*", "", ""),
        ("$TASK.>", "", ""),
        ("", "$TASK.>", ""),
        (">", "$JS.API.>", ""),
        ("", "$TASK.state.>", "wait get list configure"),
    ] {
        let permissions = Permissions { publish: rules_of(allow, deny), ..Permissions::default() };
        assert_eq!(permitted(VERBS, &permissions), expected, "{allow} but {deny}");
    }
}

#[test]
fn signals_output_and_schedules_need_their_name() {
    const ALL: &str = "signal output schedule unschedule schedules";
    for (allow, deny, expected) in [
        ("", "", ALL),
        ("$TASKAPI.*.echo", "$JS.API.>", ALL),
        ("$TASKAPI.submit.echo $TASKAPI.call.echo $TASKAPI.get.echo", "", ""),
        ("$TASKAPI.>", "$TASK.job.echo", ""),
        ("$TASKAPI.>", "$TASKAPI.submit.*", "signal output unschedule schedules"),
        (&format!("{RECORDS} $TASK.job.echo"), "", ""),
        ("$JS.API.>", "", ""),
        ("", "$JS.API.STREAM.MSG.*.TASK_OUTPUT $JS.API.STREAM.MSG.*.TASK_SCHEDULES", "signal"),
        ("", "$JS.API.>", ""),
    ] {
        let permissions = Permissions { publish: rules_of(allow, deny), ..Permissions::default() };
        assert_eq!(permitted(ALL, &permissions), expected, "{allow} but {deny}");
    }
}

#[test]
fn the_requests_that_rights_on_streams_used_to_imply_are_named() {
    for (allow, deny, expected) in [
        (">", "", ""),
        ("$TASKAPI.> $JS.API.>", "", ""),
        ("$JS.API.STREAM.MSG.GET.TASK_OUTPUT", "", "output output.*"),
        ("$JS.API.STREAM.MSG.GET.TASK_OUTPUT", "$TASKAPI.>", ""),
        ("$JS.API.STREAM.INFO.TASKS $JS.API.CONSUMER.CREATE.GROUP_task-a~b.>", "", "configure.a.b"),
        (&format!("{RECORDS} $TASK.job.echo $TASKAPI.*.* $TASKAPI.*"), "$TASKAPI.signal.>", ""),
        (
            &format!("{RECORDS} $TASK.job.a.b $TASKAPI.*.* $TASKAPI.*"),
            "$TASKAPI.get.>",
            "cancel.a.b signal.a.b submit.a.b",
        ),
    ] {
        let permissions = Permissions { publish: rules_of(allow, deny), ..Permissions::default() };
        let named = Vec::from_iter(permissions.withdrawn_task_requests()).join(" ");
        assert_eq!(named.replace("$TASKAPI.", ""), expected, "{allow} but {deny}");
    }
}

#[test]
fn only_the_server_writes_records_and_jobs() {
    for mut site in Site::each(&[Hop::Shard, Hop::Route, Hop::Leaf], |_| ()) {
        let at = (site.near, "A");
        submit(&mut site, at, "one");
        for (subject, headers) in [
            ("$TASK.state.one.final", ""),
            ("$TASK.state.one.final", "Nats-Batch-Id: b\r\nNats-Batch-Sequence: 1\r\nNats-Batch-Commit: 1"),
            ("$TASK.state.two.submitted", "Task-Capability: echo"),
            ("$TASK.job.echo", "Task-Id: two"),
        ] {
            let answer = request(&mut site, at, subject, headers, "forged");
            assert!(answer.body.contains("only the server writes"), "{answer:?}");
            site.near_client("A", &publish(subject, headers, "forged"));
        }
        // The server itself publishes what a stream republishes, and the result of a durable job.
        site.create_stream(
            "A",
            "IN",
            json!({ "republish": { "src": "IN", "dest": "$TASK.state.one.final" } }),
        );
        site.call(at, "IN", "forged");
        for stream in ["TASKS", "GROUP_task-echo"] {
            let mut config = site.info(at, stream)["config"].take();
            config["sources"] = json!([{ "name": "IN" }]);
            let answer =
                request(&mut site, at, &format!("$JS.API.STREAM.UPDATE.{stream}"), "", &config.to_string());
            assert!(answer.body.contains("only the server writes"), "{answer:?}");
        }
        for (stream, key, value) in [
            ("TASKS", "subjects", json!(["$TASK.state.>", "door"])),
            ("TASKS", "discard_new_per_subject", json!(false)),
            ("TASKS", "subject_transform", json!({ "src": "$TASK.state.>", "dest": "$TASK.state.one.>" })),
            ("GROUP_task-echo", "subjects", json!(["$TASK.job.echo", "door"])),
        ] {
            let mut config = site.info(at, stream)["config"].take();
            config[key] = value;
            let answer =
                request(&mut site, at, &format!("$JS.API.STREAM.UPDATE.{stream}"), "", &config.to_string());
            assert!(answer.body.contains("only the server writes"), "{key}: {answer:?}");
        }
        // A node of version 0.6.0 sends this for a plain member with the option `update`.
        let mut config = site.call(at, "$JS.API.CONSUMER.INFO.GROUP_task-echo.members", "")["config"].take();
        config["metadata"] = json!({});
        let update = json!({ "stream_name": "GROUP_task-echo", "config": config }).to_string();
        let answer = request(&mut site, at, "$JS.API.CONSUMER.CREATE.GROUP_task-echo.members", "", &update);
        assert!(answer.body.contains("a queue of tasks keeps"), "{answer:?}");
        let member = site.client(FAR, "A", "SUB jobs w;ack;durable 1\r\n");
        site.run(3 * SECOND);
        request(&mut site, at, "jobs", "Ringbolt-Result: $TASK.state.one.final", "");
        let job = site.exactly(1, member).remove(0);
        site.say(member, &publish(&job.reply, "Ringbolt-Ack: result", "forged"));

        let plain = site.client(FAR, "A", "SUB $TASK.job.echo task-echo;ack;durable 1\r\n");
        site.run(3 * SECOND);
        assert!(site.text(plain).contains("only members with the option task"));
        assert_eq!(task_count(&mut site, at), 1);
        let member = worker(&mut site, (FAR, "A"));
        complete(&mut site, member, at, "one");
    }
}

#[test]
fn the_verbs_of_workers_need_the_right_to_work_or_a_rule_with_that_verb() {
    const ALL: &str = "resume checkpoint children write";
    for (subscribe, allow, deny, expected) in [
        ("", "", "", ALL),
        ("$TASK.job.echo", "", ">", ALL),
        ("$TASK.job.echo", RECORDS, "$TASK.job.>", ALL),
        ("$TASK.job.echo", "", "$TASKAPI.write.*", "resume checkpoint children"),
        ("$TASK.job.other", "", "", ""),
        ("", "", "$JS.API.>", ""),
        ("inbox", "$TASKAPI.*.echo $TASKAPI.>", "", ""),
        ("inbox", "$TASKAPI.write.>", "", "write"),
        ("inbox", "$TASKAPI.write.>", "$TASK.job.echo", ""),
    ] {
        let permissions = Permissions {
            publish: rules_of(allow, deny),
            subscribe: rules_of(subscribe, ""),
            responses: None,
        };
        assert_eq!(permitted(ALL, &permissions), expected, "{subscribe}; {allow} but {deny}");
    }
}

#[test]
fn a_submitter_and_a_worker_need_one_rule_each_and_gain_nothing_else() {
    let prepare = |world: &mut World| {
        for (name, publish, subscribe) in [
            ("submitter", rules_of("$TASKAPI.submit.echo", ""), "inbox.>"),
            ("worker", rules_of("", ">"), "inbox.> $TASK.job.echo"),
            ("barred", rules_of("", "$JS.API.>"), ""),
        ] {
            let subscribe = rules_of(subscribe, "");
            add_user(world, name, A, Permissions { publish, subscribe, responses: None });
        }
    };
    for mut site in Site::each(&[Hop::Shard, Hop::Leaf], prepare) {
        let near = site.near;
        for headers in ["", "Task-Create: false"] {
            assert_eq!(status(&ask(&mut site, (near, "worker"), "configure.echo", headers)), 200);
        }
        submit(&mut site, (near, "submitter"), "one");
        let join = "SUB $TASK.job.echo task-echo;ack;durable;task 1\r\n";
        for (user, text) in [
            ("submitter", join.to_owned()),
            ("submitter", publish("$TASK.state.one.final", "", "forged")),
            ("submitter", publish("$JS.ACK.GROUP_task-echo.members.1.1.1.1.0", "", "forged")),
            ("submitter", publish("$TASKAPI.submit.echo", "Ringbolt-Result: $TASK.state.one.final", "")),
            ("submitter", publish("$TASKAPI.configure.echo", "", "")),
            ("worker", publish("$TASKAPI.configure.echo", "Task-Attempts: 1", "")),
            ("worker", publish("$TASKAPI.configure.other", "", "")),
            ("worker", publish("$TASKAPI.submit.echo", "", "")),
            ("barred", publish("$TASKAPI.configure.echo", "", "")),
            ("barred", join.to_owned()),
        ] {
            let client = site.near_client(user, &text);
            assert!(site.text(client).contains("-ERR"), "{user}: {text}");
        }
        let member = worker(&mut site, (FAR, "worker"));
        complete(&mut site, member, (near, "A"), "one");
    }
}

#[test]
fn no_message_of_the_server_becomes_a_request() {
    const VERB: &str = "$TASKAPI.submit.echo";
    for mut site in Site::each(&[Hop::Shard, Hop::Leaf, Hop::Gateway], |_| ()) {
        let near = site.near;
        submit(&mut site, (near, "A"), "one");
        site.create_stream("A", "IN", json!({ "republish": { "src": "IN", "dest": VERB } }));
        let push = json!({ "stream_name": "IN", "config": { "name": "C", "deliver_subject": VERB } });
        site.call((FAR, "A"), "$JS.API.CONSUMER.CREATE.IN.C", &push.to_string());
        site.near_client("A", &format!("SUB {VERB} 1\r\n"));
        site.call((near, "A"), "IN", "x");
        let result = format!("Ringbolt-Result: {VERB}");
        for text in [publish(&format!("IN {VERB}"), "", ""), publish("jobs", &result, "")] {
            let client = site.near_client("A", &text);
            assert!(site.text(client).contains("-ERR"), "{text}");
        }
        let login = v5("").as_user("A", "p").with_will(Message::new("$TASKAPI/submit/echo", "x", 0));
        let mut device = Device::open(&mut site, near, login);
        device.answer(&mut site);
        site.close(device.socket);
        site.run(SECOND);
        assert_eq!(task_count(&mut site, (near, "A")), 1);
    }
}

//! A deny rule covers the task in each dialect, on links, as a child, and after a reload.

use super::operations::{CHILD, RUN, WRITE, perform, permissions, start_run};
use super::support::{
    FIRST, ask, finish, native_client, start_hub_and_leaf, status, submit, task_count, worker, worlds,
};
use crate::simulation::cluster::guards::site::{A, B, FAR, Hop, Site, add_import, add_user};
use crate::simulation::cluster::mqtt::device::{Device, v5};
use crate::simulation::cluster::peers::fake_peer;
use crate::simulation::cluster::world::{SECOND, World, publish};
use ringbolt_protocol::command::SubjectRef;
use ringbolt_protocol::mqtt::properties::{RESPONSE_TOPIC, Value};
use ringbolt_protocol::native::control::SlowConsumer;
use ringbolt_server::sim::cluster::{Host, LEAF_PORT};
use ringbolt_server::sim::mqtt_client;
use ringbolt_shard::auth::{Credential, LinkKind, Secret, User};
use ringbolt_streams::AccountLimits;

const ADMIN: (Host, &str) = (FAR, "A");
const ECHO: &str = "$TASKAPI.*.echo";

#[test]
fn denying_to_submit_or_to_read_denies_call() {
    for (deny, expected) in [
        ("$TASKAPI.submit.echo", false),
        ("$TASKAPI.get.echo $TASKAPI.wait.echo", false),
        ("*.wait.*", false),
        ("$TASKAPI.get $TASKAPI.wait $TASKAPI.list.echo $TASKAPI.schedule.echo", true),
    ] {
        assert_eq!(permissions("$TASKAPI.>", deny, "").may_publish("$TASKAPI.call.echo"), expected, "{deny}");
    }
}

#[test]
fn a_list_has_only_the_permitted_tasks_in_each_dialect_and_through_an_import() {
    const LIST: &str = "$TASKAPI.list";
    let prepare = |world: &mut World| {
        add_user(world, "u", A, permissions("", ECHO, ""));
        add_user(world, "importer", B, permissions("", ECHO, ""));
        add_import(world, LinkKind::Service, (B, LIST), (A, LIST));
    };
    for mut site in Site::each(&Hop::ALL, prepare) {
        let near = site.near;
        submit(&mut site, ADMIN, "hidden");
        ask(&mut site, ADMIN, "submit.other", "Task-Id: shown");
        let requests = ["", "Own: x", "Nats-Task-Denied: none"]
            .map(|own| publish("$TASKAPI.list out", own, "").repeat(8));
        let plain = site.near_client("u", &format!("SUB out 1\r\n{}", requests.concat()));
        let mut answers = site.exactly(24, plain);
        let (socket, mut client) = native_client(&mut site, (near, "u"));
        client.subscribe(1, "out", None, SlowConsumer::Default);
        client.intern(1, LIST);
        for subject in [[SubjectRef::Interned(1); 8], [SubjectRef::Literal(LIST.as_bytes()); 8]].concat() {
            client.publish_block(subject, Some("out"), 0, ("", b""));
        }
        site.write(socket, &client.take_written());
        site.run(SECOND);
        let native = site.text(socket);
        assert!(native.matches("shown").count() == 16 && !native.contains("hidden"), "{native}");
        let mut device = Device::connect_to(&mut site, near, v5("").as_user("u", "p"));
        device.listen(&mut site, "out", 0);
        device.publish(
            mqtt_client::Message::new("$TASKAPI/list", "", 0).with(RESPONSE_TOPIC, Value::Text("out")),
        );
        let of_mqtt = device.exactly(&mut site, 1).remove(0).payload;
        assert!(of_mqtt.contains("shown") && !of_mqtt.contains("hidden"), "{of_mqtt}");
        answers.push(ask(&mut site, (near, "importer"), "list", ""));
        for answer in answers {
            assert!(answer.body.contains("shown") && !answer.body.contains("hidden"), "{answer:?}");
        }
    }
}

#[test]
fn the_rules_of_a_leaf_link_cover_the_task_at_both_ends() {
    for (of_user, deny_exports) in [(ECHO, &[][..]), ("", &[ECHO]), ("", &["$TASK.job.echo"])] {
        for mut world in worlds(1, AccountLimits::NONE) {
            start_hub_and_leaf(&mut world, &permissions("", of_user, ""), deny_exports);
            finish(&mut world, FIRST, "hidden");
            ask(&mut world, (1, ""), "submit.other", "");
            assert_eq!(task_count(&mut world, (1, "")), 1);
            for verb in ["get", "wait", "output"] {
                assert_eq!(status(&ask(&mut world, (1, ""), verb, "Task-Id: hidden")), 404, "{verb}");
            }
        }
    }
}

#[test]
fn a_worker_gets_neither_the_children_nor_the_jobs_of_a_denied_capability() {
    let prepare = |world: &mut World| add_user(world, "u", A, permissions("", "$TASKAPI.*.other", ""));
    for mut site in Site::each(&[Hop::Shard], prepare) {
        let own = &RUN.replace("RUN", &start_run(&mut site, ADMIN));
        for (child, expected) in [("submit.echo", 200), ("submit.other", 403)] {
            ask(&mut site, ADMIN, child, CHILD);
            assert_eq!(status(&ask(&mut site, (FAR, "u"), "children.echo", own)), expected);
        }
        for option in ["task", "ordered=header:Task-Key"] {
            let join = format!("SUB $TASK.job.other task-other;ack;durable;{option} 1\r\n");
            let client = site.near_client("u", &join);
            assert!(site.text(client).contains("Permissions Violation"), "{option}");
        }
    }
}

#[test]
fn a_reload_takes_the_answers_of_open_requests_with_the_rights() {
    const USERS: [(&str, &str, &str, u16); 3] = [
        ("denied", "", ECHO, 403),
        ("moved", "$TASKAPI.*.other", "", 403),
        ("narrowed", "$TASKAPI.>", "$TASKAPI.*.other", 200),
    ];
    let prepare = |world: &mut World| {
        USERS.iter().for_each(|(name, ..)| add_user(world, name, A, permissions("", "", "")));
    };
    for mut site in Site::each(&Hop::ALL, prepare) {
        submit(&mut site, ADMIN, "one");
        let member = worker(&mut site, ADMIN);
        let job = site.exactly(1, member).remove(0);
        let write = WRITE.replace("RUN", job.header("Task-Run").expect("a run"));
        perform(&mut site, ADMIN, "write", &write, "first");
        let page = ask(&mut site, ADMIN, "output", "Task-Id: one");
        let next = &format!("Task-Id: one\r\nTask-Cursor: {}", page.header("Task-Cursor").expect("a cursor"));
        let clients = USERS.map(|(name, ..)| {
            let mut text = format!("SUB inbox.{name} 1\r\n");
            for verb in ["wait", "wait.echo", "call.echo", "output", "output.echo"] {
                let headers = if verb.starts_with("output") { next } else { "Task-Id: one" };
                let input = if verb == "call.echo" { "one" } else { "" };
                text += &publish(&format!("$TASKAPI.{verb} inbox.{name}"), headers, input);
            }
            site.near_client(name, &text)
        });
        site.run(SECOND);
        for (name, allow, deny, _) in USERS {
            site.change_permissions(name, &permissions(allow, deny, ""));
        }
        perform(&mut site, ADMIN, "write", &write.replace("Chunk: 0", "Chunk: 1"), "secret");
        site.say(member, &publish(&job.reply, "Ringbolt-Ack: result", "secret"));
        for (client, (name, .., expected)) in clients.into_iter().zip(USERS) {
            for answer in site.exactly(5, client) {
                assert_eq!((status(&answer), answer.body == "secret"), (expected, expected == 200), "{name}");
            }
        }
    }
}

#[test]
fn a_reload_takes_the_answer_of_a_call_without_headers() {
    let prepare = |world: &mut World| {
        world.access.add_user(User::new("free", Credential::Password(Secret::new("p")), A));
    };
    for mut site in Site::each(&Hop::ALL, prepare) {
        let client =
            site.near_client("free", "SUB inbox.free 1\r\nPUB $TASKAPI.call.echo inbox.free 0\r\n\r\n");
        site.run(SECOND);
        site.change_permissions("free", &permissions("", ECHO, ""));
        let member = worker(&mut site, ADMIN);
        let job = site.exactly(1, member).remove(0);
        site.say(member, &publish(&job.reply, "Ringbolt-Ack: result", "secret"));
        assert_eq!(status(&site.exactly(1, client)[0]), 403);
    }
}

#[test]
fn a_leaf_node_cannot_send_a_request_as_the_reply_of_a_gateway() {
    for mut site in Site::each(&[Hop::Leaf], |_| ()) {
        let login = r#"CONNECT {"name":"f","headers":true,"user":"A","pass":"p"}"#;
        let peer = fake_peer(&mut site, LEAF_PORT, &format!("{login}\r\n"));
        site.say(peer, "LMSG _GR_.aaaaaa.aaaaaa.$TASKAPI.list out 0\r\n\r\n");
        site.run(SECOND);
        assert_eq!(site.logged("Publish Violation"), 1);
    }
}

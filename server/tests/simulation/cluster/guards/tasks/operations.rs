//! Each operation on a running task meets another account, a denied user, a denied reply subject and a quota,
//! over each hop. A child meets the permissions on each way in.

use super::permissions::rules_of;
use super::support::{
    FIRST, ask, json_of, native_client, request, start_with_streams, status, submit, worker, worlds,
};
use crate::simulation::cluster::guards::site::{A, B, FAR, Hop, Site, add_import, add_user};
use crate::simulation::cluster::mqtt::device::{Device, v5};
use crate::simulation::cluster::world::{Message, SECOND, World, accounts, hub, leaf, publish};
use ringbolt_protocol::command::SubjectRef;
use ringbolt_protocol::mqtt::properties::{USER_PROPERTY, Value};
use ringbolt_server::sim::cluster::Host;
use ringbolt_server::sim::mqtt_client;
use ringbolt_shard::auth::{Credential, LinkKind, Permissions, Secret, User};
use ringbolt_streams::AccountLimits;
use serde_json::json;

pub const CHILD: &str = "Task-Parent: one\r\nTask-Parent-Capability: echo";
pub const RUN: &str = "Task-Id: one\r\nTask-Run: RUN";
pub const WRITE: &str = "Task-Id: one\r\nTask-Run: RUN\r\nTask-Chunk: 0";
const SUBMIT: &str = "$TASKAPI.submit.echo";

/// The verb, headers and payload of an operation on the task `one`, and whether it needs a worker's rights.
const OPERATIONS: [(&str, &str, &str, bool); 11] = [
    ("checkpoint", RUN, "x", true),
    ("resume", RUN, "", true),
    ("submit", CHILD, "x", true),
    ("children", RUN, "", true),
    ("write", WRITE, "x", true),
    ("output", "Task-Id: one", "", false),
    ("signal", "Task-Id: one", "x", false),
    ("schedule", "Task-Schedule: s\r\nTask-Cron: @daily", "x", false),
    ("schedules", "", "", false),
    ("unschedule", "Task-Schedule: s", "", false),
    ("configure", "Task-Rate: 9/1s\r\nTask-Pause: 1h", "", false),
];

/// Starts the task `one`, and returns the name of its run.
pub fn start_run(world: &mut World, at: (Host, &str)) -> String {
    submit(world, at, "one");
    let member = worker(world, at);
    world.exactly(1, member)[0].header("Task-Run").expect("a run").to_owned()
}

pub fn perform(world: &mut World, at: (Host, &str), verb: &str, headers: &str, body: &str) -> Message {
    request(world, at, &format!("$TASKAPI.{verb}.echo"), headers, body)
}

pub fn permissions(allow: &str, deny: &str, subscribe: &str) -> Permissions {
    Permissions { publish: rules_of(allow, deny), subscribe: rules_of(subscribe, ""), responses: None }
}

fn child_count(world: &mut World, at: (Host, &str)) -> u64 {
    world.run(SECOND);
    json_of(&ask(world, at, "get", "Task-Id: one"))["children"].as_u64().unwrap_or(0)
}

#[test]
fn another_account_finds_and_changes_nothing() {
    for mut site in Site::each(&Hop::ALL, |_| ()) {
        let near = site.near;
        let run = start_run(&mut site, (FAR, "A"));
        submit(&mut site, (near, "C"), "own");
        for (verb, headers, body, _) in OPERATIONS {
            let headers = &headers.replace("RUN", &run);
            if !matches!(verb, "schedule" | "configure") {
                let answer = perform(&mut site, (near, "C"), verb, headers, body);
                match verb {
                    "schedules" => assert_eq!(json_of(&answer), json!({ "schedules": [] })),
                    "unschedule" => assert_eq!(json_of(&answer), json!({ "removed": false })),
                    _ => assert_eq!(status(&answer), 404, "{verb}: {answer:?}"),
                }
            }
            let answer = perform(&mut site, (near, "A"), verb, headers, body);
            assert_eq!(status(&answer), 200, "{verb}: {answer:?}");
        }
        let limits = ["A", "C"].map(|user| json_of(&ask(&mut site, (near, user), "configure.echo", "")));
        assert_eq!(limits.map(|own| own["rate"].is_string()), [true, false]);
    }
}

#[test]
fn each_user_has_only_the_operations_of_its_role_and_only_it_gets_the_answers() {
    let prepare = |world: &mut World| {
        add_user(world, "caller", A, permissions("$TASKAPI.*.echo", "", "inbox.>"));
        add_user(world, "mute", A, permissions("", ">", "inbox.> $TASK.job.echo"));
        add_user(world, "barred", A, permissions("$TASKAPI.>", "$TASK.job.echo", "inbox.>"));
        add_user(
            world,
            "parent",
            A,
            permissions("$TASKAPI.submit.* $TASKAPI.wait.*", "", "inbox.> $TASK.job.echo"),
        );
    };
    for mut site in Site::each(&Hop::ALL, prepare) {
        let near = site.near;
        let run = start_run(&mut site, (FAR, "A"));
        let others = [near, FAR].map(|host| site.client(host, "A", "SUB inbox.> 1\r\n"));
        for (verb, headers, body, is_of_worker) in OPERATIONS {
            let headers = &headers.replace("RUN", &run);
            for (user, is_permitted) in [
                ("barred", false),
                ("caller", !is_of_worker),
                ("parent", is_of_worker),
                ("mute", is_of_worker && verb != "submit"),
            ] {
                if is_permitted {
                    let answer = perform(&mut site, (near, user), verb, headers, body);
                    assert_eq!(status(&answer), 200, "{user} {verb}: {answer:?}");
                } else {
                    let client =
                        site.near_client(user, &publish(&format!("$TASKAPI.{verb}.echo"), headers, body));
                    assert!(site.text(client).contains("Permissions Violation"), "{user} {verb}");
                }
            }
            assert_eq!(others.map(|client| site.messages(client).len()), [0, 0], "{verb}");
        }
    }
}

#[test]
fn an_import_carries_the_operations_of_callers_and_none_of_workers() {
    let prepare = |world: &mut World| {
        add_import(world, LinkKind::Service, (B, "in.*"), (A, "$TASKAPI.*.echo"));
    };
    for mut site in Site::each(&Hop::ALL, prepare) {
        let near = site.near;
        let run = start_run(&mut site, (FAR, "A"));
        perform(&mut site, (FAR, "A"), "write", &WRITE.replace("RUN", &run), "x");
        for (verb, headers, body, is_of_worker) in OPERATIONS {
            let answer =
                request(&mut site, (near, "B"), &format!("in.{verb}"), &headers.replace("RUN", &run), body);
            assert_eq!(status(&answer), if is_of_worker { 403 } else { 200 }, "{verb}: {answer:?}");
        }
    }
}

#[test]
fn no_operation_adds_data_beyond_the_accounts_quota() {
    const QUOTA_BYTES: i64 = 64 << 10;
    let prepare = |world: &mut World| {
        world.payload_bytes_max = 8 << 10;
        world
            .access
            .allow_streams(A, Some(AccountLimits { max_storage: QUOTA_BYTES, ..AccountLimits::NONE }));
    };
    let body = &"x".repeat(2000);
    for mut site in Site::each(&Hop::ALL, prepare) {
        let at = (site.near, "A");
        let run = start_run(&mut site, (FAR, "A"));
        let own = RUN.replace("RUN", &run);
        let mut outcomes = Vec::new();
        for number in 0..24 {
            let requests = [
                ("write", format!("{own}\r\nTask-Chunk: {number}")),
                ("schedule", format!("Task-Schedule: {number}\r\nTask-Cron: @daily")),
                ("signal", "Task-Id: one".to_owned()),
                ("submit", CHILD.to_owned()),
                // A checkpoint replaces the last one, and an accepted task must be able to end.
                ("checkpoint", own.clone()),
            ];
            outcomes.push(requests.map(|(verb, headers)| {
                let answer = perform(&mut site, at, verb, &headers, body);
                if answer.header("Task-Cut").is_some() { 507 } else { status(&answer) }
            }));
        }
        assert_eq!([outcomes[0], outcomes[23]], [[200; 5], [507, 507, 507, 507, 200]]);
        let streams = ["TASKS", "TASK_OUTPUT", "TASK_SCHEDULES", "GROUP_task-echo"];
        let bytes: u64 = streams.iter().map(|stream| site.state("A", stream, "bytes")).sum();
        assert!(bytes <= QUOTA_BYTES as u64, "{bytes} bytes are stored");
    }
}

/// Permissions that may submit, and whether they may also give a child to the task `one`.
fn submitters() -> [(Permissions, bool); 4] {
    let all = "alias $TASKAPI.*.echo";
    [
        (permissions(all, "", "$TASK.job.echo"), true),
        (permissions(all, "", "$TASK.job.other"), false),
        (permissions(all, "$TASKAPI.children.*", "$TASK.job.echo"), false),
        (permissions(all, "$TASKAPI.wait.* $TASKAPI.call.*", "$TASK.job.echo"), false),
    ]
}

/// Submits a child on a literal, an interned and a mapped subject.
fn submit_natively(world: &mut World) {
    let (socket, mut client) = native_client(world, (0, "u"));
    client.intern(1, SUBMIT);
    for subject in
        [SubjectRef::Literal(SUBMIT.as_bytes()), SubjectRef::Interned(1), SubjectRef::Literal(b"alias")]
    {
        client.publish_block(subject, None, 0, (&format!("NATS/1.0\r\n{CHILD}\r\n\r\n"), b""));
    }
    world.write(socket, &client.take_written());
}

#[test]
fn a_child_needs_the_rights_to_work_on_its_parent_and_to_read_its_result_in_each_dialect() {
    const ADMIN: (Host, &str) = (0, "admin");
    for (rights, is_permitted) in submitters() {
        for mut world in worlds(1, AccountLimits::NONE) {
            add_user(&mut world, "admin", 0, Permissions::default());
            add_user(&mut world, "u", 0, rights.clone());
            world.access.auth_plaintext = true;
            world.mqtt.is_enabled = true;
            world.map("alias", SUBMIT);
            start_with_streams(&mut world, 0, &hub(0));
            submit(&mut world, ADMIN, "one");
            // The server removes its own header, which may uncover the one behind it.
            let covered = "Task-Parent: one\r\nRingbolt-Subject: x\rTask-Parent-Capability: echo";
            for (subject, headers) in [(SUBMIT, CHILD), ("alias", CHILD), (SUBMIT, covered)] {
                world.client(0, "u", &publish(subject, headers, ""));
            }
            submit_natively(&mut world);
            let mut device = Device::connect_to(&mut world, 0, v5("").as_user("u", "p"));
            let message = mqtt_client::Message::new("alias", "", 0)
                .with(USER_PROPERTY, Value::Pair("Task-Parent", "one"))
                .with(USER_PROPERTY, Value::Pair("Task-Parent-Capability", "echo"));
            device.publish(message);
            device.exchange(&mut world);
            assert_eq!(child_count(&mut world, ADMIN), if is_permitted { 7 } else { 0 }, "{rights:?}");
        }
    }
}

#[test]
fn a_leaf_node_has_the_rights_of_its_user_and_passes_on_no_imported_child() {
    for (rights, is_permitted) in submitters() {
        for mut world in worlds(1, AccountLimits::NONE) {
            let mut settings = hub(0);
            let user = User::new("u", Credential::Password(Secret::new("p")), 0);
            let listener = settings.leaf_listener.as_mut().expect("a hub");
            listener.access.add_user(User { permissions: Some(rights.clone()), ..user });
            world.map("alias", SUBMIT);
            start_with_streams(&mut world, 0, &settings);
            let mut settings = leaf(hub(1), 0);
            settings.leaf_remotes[0].urls[0].user = "u".to_owned();
            settings.leaf_remotes[0].urls[0].password = "p".to_owned();
            world.access = accounts(&["importer"]);
            add_user(&mut world, "local", 0, Permissions::default());
            add_import(&mut world, LinkKind::Service, (1, "in"), (0, SUBMIT));
            world.start(1, &settings);
            world.run(3 * SECOND);
            let run = start_run(&mut world, FIRST);
            for (user, subject) in [("local", SUBMIT), ("local", "alias"), ("importer", "in")] {
                world.client(1, user, &publish(subject, CHILD, ""));
            }
            let own = &RUN.replace("RUN", &run);
            world.client(1, "local", &publish("$TASKAPI.checkpoint.echo", own, "x"));
            assert_eq!(child_count(&mut world, FIRST), if is_permitted { 2 } else { 0 }, "{rights:?}");
            let has_state = json_of(&ask(&mut world, FIRST, "resume.echo", own))["state"].is_string();
            assert_eq!(has_state, rights.may_publish("$TASKAPI.checkpoint.echo"));
        }
    }
}

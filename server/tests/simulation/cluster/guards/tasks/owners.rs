//! What a task request returns, and what it may remove, belongs to its user, also behind an import or a link.

use super::operations::permissions;
use super::support::{
    FIRST, ask, finish, json_of, native_client, request, start_hub_and_leaf, start_with_streams, status,
    submit, task_count, worker, worlds,
};
use crate::simulation::cluster::guards::site::{A, B, FAR, Hop, Site, add_import, add_user};
use crate::simulation::cluster::mqtt::device::{Device, v5};
use crate::simulation::cluster::world::{SECOND, World, hub, leaf, member, publish, with_gateways};
use ringbolt_protocol::command::{Flags, SubjectRef};
use ringbolt_protocol::native::batch::BatchWriter;
use ringbolt_server::sim::cluster::Host;
use ringbolt_server::sim::mqtt_client;
use ringbolt_shard::auth::{Credential, LinkKind, Permissions, Secret, User};
use ringbolt_streams::AccountLimits;

const ADMIN: (Host, &str) = (FAR, "A");
/// A leaf node does not know the imports of its hub.
const KNOWING_IMPORTS: [Hop; 3] = [Hop::Shard, Hop::Route, Hop::Gateway];

fn import_renamed(world: &mut World) {
    add_import(world, LinkKind::Service, (B, "in.>"), (A, "$TASKAPI.>"));
}

#[test]
fn a_submitter_does_not_get_the_answers_to_an_unrestricted_user() {
    let prepare = |world: &mut World| {
        for (name, account) in [("app", A), ("guest", B)] {
            add_user(world, name, account, permissions("$TASKAPI.*.report", "", "inbox.> _R_.>"));
        }
        import_renamed(world);
    };
    for mut site in Site::each(&Hop::ALL, prepare) {
        let near = site.near;
        let spies = [(FAR, "app"), (near, "app"), (near, "guest")]
            .map(|(host, user)| site.client(host, user, "SUB inbox.> 1\r\nSUB _R_.> 2\r\n"));
        site.run(SECOND);
        finish(&mut site, ADMIN, "payroll");
        let own = [("A", "$TASKAPI.wait"), ("A", "$TASKAPI.inspect.echo")];
        let imported = KNOWING_IMPORTS.contains(&site.hop).then_some(("B", "in.wait"));
        for (user, verb) in own.into_iter().chain(imported) {
            assert_eq!(
                status(&request(&mut site, (near, user), verb, "Task-Id: payroll", "")),
                200,
                "{verb}"
            );
        }
        assert_eq!(spies.map(|spy| site.messages(spy).len()), [0; 3], "{:?}", site.hop);
    }
}

#[test]
fn the_users_of_a_hub_do_not_get_the_answers_to_a_leaf_node_without_logins() {
    for mut world in worlds(1, AccountLimits::NONE) {
        let open = world.access.clone();
        let mut closed = open.clone();
        closed.add_user(User::new("app", Credential::Password(Secret::new("p")), 0));
        let settings = start_hub_and_leaf(&mut world, &Permissions::default(), &[]);
        world.reload(0, &closed, &settings);
        let spy = world.client(0, "app", "SUB inbox.> 1\r\n");
        world.run(SECOND);
        submit(&mut world, (1, ""), "one");
        assert_eq!(world.bodies(spy), [""; 0]);
    }
}

#[test]
fn without_logins_any_subscriber_of_the_reply_subject_gets_the_answer() {
    for mut world in worlds(1, AccountLimits::NONE) {
        start_with_streams(&mut world, 0, &hub(0));
        let collector = world.client(0, "", "SUB results g 1\r\n");
        world.run(SECOND);
        world.client(0, "", &publish("$TASKAPI.submit.echo results", "Task-Id: one", ""));
        assert_eq!(world.exactly(1, collector)[0].header("Task-Id"), Some("one"));
    }
}

#[test]
fn a_user_of_one_capability_deletes_no_task_of_another() {
    let prepare = |world: &mut World| {
        add_user(world, "chat", A, permissions("$TASKAPI.*.chat $TASKAPI.delete", "", ""));
        add_user(world, "eraser", A, permissions("$TASKAPI.delete.chat $TASKAPI.delete", "", ""));
    };
    for mut site in Site::each(&[Hop::Shard, Hop::Leaf], prepare) {
        let at = (site.near, "chat");
        for capability in ["chat", "report"] {
            let headers = format!("Task-Id: {capability}\r\nTask-Tenant: acme");
            ask(&mut site, ADMIN, &format!("submit.{capability}"), &headers);
        }
        for target in ["Task-Tenant: acme", "Task-Id: report"] {
            let answer = ask(&mut site, at, "delete", &format!("{target}\r\nTask-Cancel: true"));
            assert_eq!(status(&answer), 403, "{answer:?}");
        }
        let denied = site.near_client("chat", &publish("$TASKAPI.delete.report", "Task-Id: report", ""));
        assert!(site.text(denied).contains("Permissions Violation"));
        for (user, verb, left) in [("chat", "delete.chat", 1), ("eraser", "delete", 0)] {
            site.run(3 * SECOND);
            let answer = ask(&mut site, (at.0, user), verb, "Task-Tenant: acme\r\nTask-Cancel: true");
            assert_eq!(json_of(&answer)["deleted"], 1, "{answer:?}");
            assert_eq!(task_count(&mut site, ADMIN), left);
        }
    }
}

#[test]
fn deny_rules_cover_the_task_behind_an_import_with_another_prefix() {
    let prepare = |world: &mut World| {
        add_user(world, "u", B, permissions("", "in.get.echo", ""));
        import_renamed(world);
    };
    for mut site in Site::each(&KNOWING_IMPORTS, prepare) {
        let at = (site.near, "u");
        finish(&mut site, ADMIN, "hidden");
        assert_eq!(status(&request(&mut site, at, "in.submit.other", "Task-Id: shown", "")), 200);
        for (verb, expected) in [("get", 404), ("wait", 404), ("wait.echo", 403), ("call.echo", 403)] {
            let answer = request(&mut site, at, &format!("in.{verb}"), "Task-Id: hidden", "");
            assert_eq!(status(&answer), expected, "{verb}: {answer:?}");
        }
        let list = request(&mut site, at, "in.list", "", "").body;
        assert!(list.contains("shown") && !list.contains("hidden"), "{list}");
    }
}

/// Calls two capabilities through two imports, without headers or a reply subject. One may get no submission.
fn only_permitted_task_is_submitted(submit_to: impl Fn(&mut Site, &str)) {
    const C: u16 = 3;
    let prepare = |world: &mut World| {
        add_user(world, "u", C, permissions("", "far.submit.echo", ""));
        add_import(world, LinkKind::Service, (C, "far.>"), (B, "in.>"));
        import_renamed(world);
    };
    for mut site in Site::each(&[Hop::Shard], prepare) {
        submit_to(&mut site, "far.call.other");
        submit_to(&mut site, "far.call.echo");
        site.run(SECOND);
        let list = ask(&mut site, ADMIN, "list", "").body;
        assert!(list.contains("other") && !list.contains("echo"), "{list}");
    }
}

#[test]
fn deny_rules_cover_a_plain_nats_message_that_imports_rename() {
    only_permitted_task_is_submitted(|site, subject| _ = site.near_client("u", &publish(subject, "", "x")));
}

#[test]
fn deny_rules_cover_a_plain_mqtt_message_that_imports_rename() {
    only_permitted_task_is_submitted(|site, subject| {
        let mut device = Device::connect_to(site, FAR, v5("").as_user("u", "p"));
        device.publish(mqtt_client::Message::new(&subject.replace('.', "/"), "x", 0));
        device.exchange(site);
    });
}

#[test]
fn deny_rules_cover_a_batch_that_imports_rename() {
    only_permitted_task_is_submitted(|site, subject| {
        let (socket, _) = native_client(site, (FAR, "u"));
        let (mut frame, subject) = (Vec::new(), SubjectRef::Literal(subject.as_bytes()));
        let batch = BatchWriter::publish(&mut frame, Flags::default(), 0, 0, subject);
        batch.message_head(1, &mut frame);
        frame.push(b'x');
        batch.finish(&mut frame);
        site.write(socket, &frame);
    });
}

#[test]
fn a_reload_takes_the_answer_of_a_wait_behind_an_import_with_another_prefix() {
    const USERS: [(&str, &str, &str, u16); 3] =
        [("denied", "", "in.*.echo", 403), ("moved", "in.*.other", "", 403), ("kept", "in.*.echo", "", 200)];
    let prepare = |world: &mut World| {
        USERS.iter().for_each(|(name, ..)| add_user(world, name, B, permissions("in.>", "", "")));
        import_renamed(world);
    };
    for mut site in Site::each(&[Hop::Shard, Hop::Route], prepare) {
        submit(&mut site, ADMIN, "one");
        let clients = USERS.map(|(name, ..)| {
            let wait = publish(&format!("in.wait.echo inbox.{name}"), "Task-Id: one", "");
            site.near_client(name, &format!("SUB inbox.{name} 1\r\n{wait}"))
        });
        let holder = worker(&mut site, ADMIN);
        let job = site.exactly(1, holder).remove(0);
        for (name, allow, deny, _) in USERS {
            site.change_permissions(name, &permissions(allow, deny, ""));
        }
        site.say(holder, &publish(&job.reply, "Ringbolt-Ack: result", "secret"));
        for (client, (name, .., expected)) in clients.into_iter().zip(USERS) {
            assert_eq!(status(&site.exactly(1, client)[0]), expected, "{name}");
        }
    }
}

#[test]
fn an_ordinary_service_of_another_account_does_not_learn_the_senders_name() {
    let prepare = |world: &mut World| {
        add_user(world, "secret-name", B, Permissions::default());
        add_import(world, LinkKind::Service, (B, "help"), (A, "help"));
    };
    for mut site in Site::each(&[Hop::Shard, Hop::Route, Hop::Leaf], prepare) {
        let service = site.client(FAR, "A", "SUB help 1\r\n");
        site.run(SECOND);
        for headers in ["Task-Id: one\r\nTask-Signal: go", "Task-Cron: @daily"] {
            site.near_client("secret-name", &publish("help inbox.a", headers, ""));
            let seen = site.exactly(1, service).remove(0).headers;
            assert!(seen.contains(headers) && !seen.contains("secret-name"), "{seen}");
        }
    }
}

#[test]
fn a_side_with_its_own_tasks_gets_no_events_of_the_other_side() {
    let region = |host, name, other| with_gateways(member(host, name, &[host]), (host, name), &[other]);
    let pairs = [[hub(0), leaf(hub(1), 0)], [region(0, "east", ("west", 1)), region(1, "west", ("east", 0))]];
    for settings in pairs {
        for mut world in worlds(1, AccountLimits::NONE) {
            (0..).zip(&settings).for_each(|(host, own)| start_with_streams(&mut world, host, own));
            let watchers = [0, 1].map(|host| world.client(host, "", "SUB $TASK.event.*.final 1\r\n"));
            world.run(8 * SECOND);
            for (at, expected) in [(FIRST, [1, 0]), ((1, ""), [0, 1])] {
                finish(&mut world, at, "same");
                assert_eq!(watchers.map(|watcher| world.messages(watcher).len()), expected);
            }
        }
    }
}

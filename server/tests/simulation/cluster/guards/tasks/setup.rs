//! The server creates and configures the streams of tasks.

use super::support::{
    FIRST, NODES, ask, complete, json_of, start_cluster, start_with_streams, status, submit, worker, worlds,
};
use crate::simulation::cluster::world::{SECOND, World, hub, publish};
use ringbolt_streams::AccountLimits;
use serde_json::json;

fn servers(limits: AccountLimits) -> impl Iterator<Item = World> {
    worlds(2, limits).map(|mut world| {
        start_with_streams(&mut world, 0, &hub(0));
        world
    })
}

#[test]
fn first_requests_on_all_nodes_create_the_streams_and_keep_their_order() {
    for mut world in worlds(3, AccountLimits::NONE) {
        start_cluster(&mut world);
        let clients = NODES.map(|host| world.client(host, "", &format!("SUB in.{host} 1\r\n")));
        for (host, client) in NODES.into_iter().zip(clients) {
            for number in 0..10 {
                let headers = format!("Task-Id: {host}-{number}\r\nTask-Key: {host}");
                let text = publish(&format!("$TASKAPI.submit.echo in.{host}"), &headers, &number.to_string());
                world.write(client, text.as_bytes());
            }
        }
        for client in clients {
            let answers = world.exactly(10, client);
            assert!(answers.iter().all(|answer| status(answer) == 200), "{answers:?}");
        }
        for stream in ["TASKS", "GROUP_task-echo", "DEAD_LETTERS"] {
            assert_eq!(world.info(FIRST, stream)["config"]["num_replicas"], 3, "{stream}");
        }
        assert_eq!(world.info(FIRST, "GROUP_task-echo")["config"]["max_msgs"], 1 << 20);
        let member = worker(&mut world, FIRST);
        let mut next = [0; 3];
        for _ in 0..30 {
            let job = world.exactly(1, member).remove(0);
            let key: usize = job.header("Task-Key").expect("a key").parse().expect("a number");
            assert_eq!(job.body, next[key].to_string());
            next[key] += 1;
            world.say(member, &publish(&job.reply, "Ringbolt-Ack: result", ""));
        }
    }
}

#[test]
fn tasks_work_within_the_limits_of_a_small_account() {
    let small = AccountLimits { max_storage: 4 << 20, ..AccountLimits::NONE };
    let strict = AccountLimits { max_bytes_required: true, max_ack_pending: 10, max_streams: 3, ..small };
    for mut world in servers(small).chain(servers(strict)) {
        submit(&mut world, FIRST, "one");
        let member = worker(&mut world, FIRST);
        complete(&mut world, member, FIRST, "one");
        submit(&mut world, FIRST, "two");
        let job = world.exactly(1, member).remove(0);
        world.say(member, &publish(&job.reply, "", "+TERM bad"));
        world.until("the dead letter", |world| world.info(FIRST, "DEAD_LETTERS")["state"]["messages"] == 1);
    }
}

#[test]
fn a_stream_that_cannot_be_created_is_named_with_the_cause() {
    for mut world in servers(AccountLimits { max_streams: 1, ..AccountLimits::NONE }) {
        for verb in ["submit.echo", "call.echo", "configure.echo"] {
            let answer = ask(&mut world, FIRST, verb, "");
            assert_eq!((status(&answer), &json_of(&answer)["error"]["err_code"]), (507, &json!(10027)));
            assert!(answer.body.contains("GROUP_task-echo: maximum number of streams"), "{answer:?}");
        }
        let member = worker(&mut world, FIRST);
        world.until("the refusal", |world| world.text(member).contains("maximum number of streams"));
        world.call(FIRST, "$JS.API.STREAM.DELETE.TASKS", "");
        world.call(FIRST, "$JS.API.STREAM.CREATE.TASKS", r#"{"name":"TASKS"}"#);
        let answer = ask(&mut world, FIRST, "submit.echo", "");
        assert!(status(&answer) == 507 && answer.body.contains("TASKS exists, but"), "{answer:?}");
    }
}

#[test]
fn a_client_that_floods_a_leaderless_node_is_paused_and_then_answered() {
    for mut world in worlds(1, AccountLimits::NONE) {
        start_cluster(&mut world);
        world.kill(1);
        world.kill(2);
        world.run(3 * SECOND);
        let requests = publish("$TASKAPI.submit.echo in", "", &"x".repeat(1000)).repeat(300);
        let client = world.client(0, "", &format!("SUB in 1\r\n{requests}"));
        world.run(SECOND);
        world.text(client);
        world.say(client, "PING\r\n");
        assert_eq!(world.text(client), "");
        assert!(world.exactly(300, client).iter().all(|answer| status(answer) == 503));
    }
}

#[test]
fn a_deleted_queue_or_consumer_is_created_again_for_its_tasks() {
    for mut world in servers(AccountLimits::NONE) {
        submit(&mut world, FIRST, "one");
        for call in ["STREAM.DELETE.GROUP_task-echo", "CONSUMER.DELETE.GROUP_task-echo.members"] {
            world.call(FIRST, &format!("$JS.API.{call}"), "");
            world.run(10 * SECOND);
            world.call(FIRST, "$JS.API.CONSUMER.INFO.GROUP_task-echo.members", "");
        }
        let member = worker(&mut world, FIRST);
        complete(&mut world, member, FIRST, "one");
    }
}

#[test]
fn configure_changes_only_what_it_names() {
    for mut world in servers(AccountLimits::NONE) {
        let mut configure = |headers| ask(&mut world, FIRST, "configure.a.b", headers);
        assert_eq!(json_of(&configure("")), json!({ "attempts": 5, "ack_wait": 30 * SECOND }));
        configure("Task-Attempts: 2\r\nTask-Backoff: 1s..5s");
        assert_eq!(json_of(&configure("Task-Ack-Wait: 2s\r\nTask-Timeout: 1m"))["timeout"], 60 * SECOND);
        let invalid = [
            "Task-Attempts: 0",
            "Task-Ack-Wait: 1",
            "Task-Backoff: 2s..1s",
            "Task-Timeout: -1s",
            "Task-Id: a",
        ];
        for header in invalid {
            assert_eq!(status(&configure(header)), 400, "{header}");
        }
        let expected = json!({ "attempts": 2, "ack_wait": 2 * SECOND, "backoff": "1s..5s" });
        assert_eq!(json_of(&configure("Task-Timeout: 0s")), expected);
        for verb in ["configure", "configure.a~b", "configure.*"] {
            assert_eq!(status(&ask(&mut world, FIRST, verb, "")), 400, "{verb}");
        }
    }
}

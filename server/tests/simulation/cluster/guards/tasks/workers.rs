//! The group option `task`.

use super::support::{
    FIRST, ask, complete, json_of, start_cluster, start_with_streams, submit, worker, worlds,
};
use crate::simulation::cluster::world::{SECOND, World, hub};
use ringbolt_protocol::native::control::{Control, Hello, SlowConsumer};
use ringbolt_server::sim::cluster::{NATIVE_PORT, Socket};
use ringbolt_server::sim::{Received, SimClient};
use ringbolt_streams::AccountLimits;

#[test]
fn a_worker_creates_its_queue_has_its_name_and_is_told_to_stop() {
    for mut world in worlds(2, AccountLimits::NONE) {
        start_cluster(&mut world);
        let group = format!("task-echo;ack;durable;task={};slots=2", "%C3%A9".repeat(64));
        let member = world.client(1, "", &format!("SUB $TASK.job.echo {group} 1\r\n"));
        world.run(SECOND);
        world.info(FIRST, "GROUP_task-echo");
        submit(&mut world, FIRST, "one");
        world.exactly(1, member);
        world.run(SECOND);
        assert_eq!(json_of(&ask(&mut world, FIRST, "cancel.echo", "Task-Id: one"))["worker"], "é".repeat(64));
        let stop = world.exactly(1, member).remove(0);
        assert_eq!((&*stop.subject, &*stop.reply), ("$TASK.job.echo", ""));
        assert_eq!((stop.header("Task-Stop"), stop.header("Task-Delivery")), (Some("ended"), Some("1.1")));
    }
}

/// The reply subjects and the texts of the messages that a native client receives in one second.
fn exchange(world: &mut World, socket: Socket, client: &mut SimClient) -> Vec<(Option<String>, String)> {
    world.write(socket, &client.take_written());
    world.run(SECOND);
    client.read(&world.read(socket));
    let delivery = |received| match received {
        Received::Delivery { reply, payload, .. } => Some((reply, String::from_utf8_lossy(&payload).into())),
        _ => None,
    };
    client.received.drain(..).filter_map(delivery).collect()
}

#[test]
fn a_native_client_calls_works_and_is_told_to_stop() {
    for mut world in worlds(3, AccountLimits::NONE) {
        start_with_streams(&mut world, 0, &hub(0));
        let socket = world.connect(0, NATIVE_PORT);
        let client = &mut SimClient::default();
        client.say(&Control::Hello(Hello::PLAIN));
        exchange(&mut world, socket, client);
        let group = format!("task-echo;ack;durable;task={}", "%20".repeat(128));
        client.subscribe(1, "$TASK.job.echo", Some(&group), SlowConsumer::Disconnect);
        client.subscribe(2, "in", None, SlowConsumer::Disconnect);
        client.publish_with_headers(
            "$TASKAPI.call.echo",
            Some("in"),
            "NATS/1.0\r\ntraceparent: t\r\n\r\n",
            b"x",
        );
        let (reply, job) = exchange(&mut world, socket, client).remove(0);
        assert!(job.contains("traceparent: t"), "{job}");
        let block = "NATS/1.0\r\nRingbolt-Ack: result\r\nOwn: header\r\n\r\n";
        client.publish_with_headers(&reply.expect("an ack subject"), None, block, b"done");
        let (_, answer) = exchange(&mut world, socket, client).remove(0);
        assert!(answer.contains("Own: header") && answer.ends_with("\r\n\r\ndone"), "{answer}");
        submit(&mut world, FIRST, "two");
        ask(&mut world, FIRST, "cancel.echo", "Task-Id: two");
        let (reply, stop) = exchange(&mut world, socket, client).remove(1);
        assert!(reply.is_none() && stop.contains("Task-Stop: ended"), "{stop}");
    }
}

#[test]
fn workers_join_without_warnings_but_only_the_group_of_their_capability() {
    for mut world in worlds(1, AccountLimits::NONE) {
        start_with_streams(&mut world, 0, &hub(0));
        ask(&mut world, FIRST, "configure.echo", "");
        world.client(
            0,
            "",
            "SUB $TASK.job.echo task-echo;ack;durable;ordered=header:Task-Key;prefetch=1 1\r\n",
        );
        ask(&mut world, FIRST, "configure.echo", "Task-Attempts: 9");
        worker(&mut world, FIRST);
        world.run(SECOND);
        assert_eq!(world.logged("asks for"), 0);
        for wrong in ["jobs task-echo", "$TASK.job.* task-echo", "$TASK.job.other task-echo"] {
            let client = world.client(0, "", &format!("SUB {wrong};ack;durable;task 1\r\n"));
            assert!(world.text(client).contains("the option task needs"), "{wrong}");
        }
    }
}

#[test]
fn lame_duck_mode_costs_a_task_no_attempt() {
    for mut world in worlds(3, AccountLimits::NONE) {
        start_cluster(&mut world);
        ask(&mut world, FIRST, "configure.echo", "Task-Attempts: 1");
        let leaving = worker(&mut world, (1, ""));
        submit(&mut world, FIRST, "one");
        world.exactly(1, leaving);
        world.lame_duck(1);
        world.until("the worker's close", |world| {
            world.text(leaving);
            world.is_closed(leaving)
        });
        // A leader that moves during a forwarded `wait` causes a second answer, with status 409.
        world.run(2 * SECOND);
        let member = worker(&mut world, FIRST);
        complete(&mut world, member, FIRST, "one");
    }
}

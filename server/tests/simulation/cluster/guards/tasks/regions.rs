//! Each region has its own tasks. East has three nodes, and west two.

use super::support::{
    NODES, ask, complete, json_of, records_config, request, start_with_streams, status, submit, worker,
    worlds,
};
use crate::simulation::cluster::world::{SECOND, World, member, with_gateways};
use ringbolt_server::sim::cluster::Host;
use ringbolt_shard::metrics::Counter;
use ringbolt_streams::AccountLimits;
use serde_json::{Value, json};

const EAST: (Host, &str) = (0, "");
const WEST: (Host, &str) = (3, "");
const WEST_NODES: [Host; 2] = [3, 4];

fn regions() -> impl Iterator<Item = World> {
    worlds(2, AccountLimits::NONE).map(|mut world| {
        for host in NODES {
            let settings = with_gateways(member(host, "east", &NODES), (host, "east"), &[("west", WEST.0)]);
            start_with_streams(&mut world, host, &settings);
        }
        for host in WEST_NODES {
            let settings = with_gateways(member(host, "west", &WEST_NODES), (host, "west"), &[("east", 0)]);
            start_with_streams(&mut world, host, &settings);
        }
        world.await_nodes();
        world.run(3 * SECOND);
        world
    })
}

fn stop_east(world: &mut World) {
    NODES.into_iter().for_each(|host| world.kill(host));
    world.run(SECOND);
}

/// Reads a task's final record in the west, as a client of version 0.3.0 does.
fn final_record(world: &mut World, id: &str) -> Value {
    let body = json!({ "last_by_subj": format!("$TASK.state.{id}.final") }).to_string();
    json_of(&request(world, WEST, "$JS.API.STREAM.MSG.GET.TASKS", "", &body))
}

#[test]
fn a_regions_tasks_need_no_other_region() {
    for mut world in regions() {
        if world.seed % 2 == 0 {
            world.call(EAST, "$JS.API.STREAM.CREATE.TASKS", &records_config().to_string());
        }
        submit(&mut world, EAST, "same");
        assert_eq!(final_record(&mut world, "same")["error"]["err_code"], 10059);
        submit(&mut world, WEST, "same");
        assert_eq!(world.info(WEST, "GROUP_task-echo")["config"]["num_replicas"], 2);
        let [east, west] = [EAST, WEST].map(|at| worker(&mut world, at));
        complete(&mut world, east, EAST, "same");
        stop_east(&mut world);
        complete(&mut world, west, WEST, "same");
        submit(&mut world, WEST, "later");
        assert_eq!(status(&ask(&mut world, WEST, "get", "Task-Id: unknown")), 404);
    }
}

#[test]
fn records_in_another_regions_stream_stay_readable() {
    for mut world in regions() {
        // The update removes the mark, so the stream is like one of version 0.3.0.
        for call in ["CREATE", "UPDATE"] {
            world.call(EAST, &format!("$JS.API.STREAM.{call}.TASKS"), &records_config().to_string());
        }
        request(&mut world, WEST, "$TASK.state.old.submitted", "Task-Capability: echo", "");
        world.call(WEST, "$TASK.state.old.final", "old");
        assert_eq!(ask(&mut world, WEST, "wait", "Task-Id: old").body, "old");
        submit(&mut world, WEST, "new");
        assert_eq!(ask(&mut world, WEST, "wait.echo", "Task-Id: old").body, "old");
        assert_eq!(final_record(&mut world, "old")["message"]["data"], "b2xk");
        assert_eq!(status(&ask(&mut world, WEST, "get", "Task-Id: unknown")), 404);
        assert_eq!(status(&ask(&mut world, EAST, "get", "Task-Id: new")), 404);
        world.run(3 * SECOND);
        assert_eq!(world.count(WEST.0, Counter::StreamConflicts), 0);
        stop_east(&mut world);
        let member = worker(&mut world, WEST);
        complete(&mut world, member, WEST, "new");
        assert_eq!(status(&ask(&mut world, WEST, "get", "Task-Id: old")), 503);
        assert_eq!(final_record(&mut world, "unknown")["error"]["err_code"], 10037);
    }
}

#[test]
fn a_job_that_was_canceled_in_another_regions_stream_does_not_run() {
    for mut world in regions() {
        for call in ["CREATE", "UPDATE"] {
            world.call(EAST, &format!("$JS.API.STREAM.{call}.TASKS"), &records_config().to_string());
        }
        let group = "task-echo;ack;durable;ordered=header:Task-Key;prefetch=1;declare";
        world.client(WEST.0, "", &format!("SUB $TASK.job.echo {group} 1\r\n"));
        world.run(3 * SECOND);
        let key = if world.seed % 2 == 0 { "" } else { "\r\nTask-Key: same" };
        for id in ["canceled", "wanted"] {
            let headers = format!("Task-Id: {id}\r\nRingbolt-Result: $TASK.state.{id}.final{key}");
            request(&mut world, WEST, "$TASK.job.echo", &headers, "");
        }
        request(&mut world, WEST, "$TASK.state.canceled.final", "Task-Canceled: true", "");
        let member = worker(&mut world, WEST);
        world.run(3 * SECOND);
        complete(&mut world, member, WEST, "wanted");
        let task = json_of(&ask(&mut world, WEST, "get", "Task-Id: canceled"));
        assert_eq!((&task["state"], &task["attempt"]), (&json!("canceled"), &json!(0)));
    }
}

//! Each region has its own tasks. East has three nodes, and west two.

use super::support::{
    NODES, ask, complete, json_of, records_config, request, start_with_streams, status, submit, worker,
    worlds,
};
use crate::simulation::cluster::world::{SECOND, World, member, with_gateways};
use ringbolt_server::sim::cluster::Host;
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

fn info_in_west(world: &mut World) -> Value {
    json_of(&request(world, WEST, "$JS.API.STREAM.INFO.TASKS", "", ""))
}

#[test]
fn a_regions_tasks_need_no_other_region() {
    for mut world in regions() {
        if world.seed % 2 == 0 {
            world.call(EAST, "$JS.API.STREAM.CREATE.TASKS", &records_config().to_string());
        }
        submit(&mut world, EAST, "same");
        // A node of version 0.6.0 needs this mark, whoever has created the stream.
        assert_eq!(world.info(EAST, "TASKS")["config"]["metadata"]["ringbolt.task_scope"], "cluster");
        assert_eq!(info_in_west(&mut world)["error"]["err_code"], 10059);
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
fn a_stream_that_only_has_the_name_of_the_records_is_reached_from_other_regions() {
    for mut world in regions() {
        world.call(EAST, "$JS.API.STREAM.CREATE.TASKS", r#"{"name":"TASKS","subjects":["todo"]}"#);
        world.run(SECOND);
        assert_eq!(info_in_west(&mut world)["config"]["subjects"], json!(["todo"]));
    }
}

//! Servers, task requests and workers.

use crate::simulation::cluster::world::{Message, SECOND, World, member, publish};
use ringbolt_server::sim::cluster::{Host, Socket};
use ringbolt_shard::cluster::LinkSettings;
use ringbolt_streams::AccountLimits;
use serde_json::{Value, json};

pub const NODES: [Host; 3] = [0, 1, 2];
/// The anonymous user of the first server.
pub const FIRST: (Host, &str) = (0, "");

/// One world for each seed, in which the default account has these limits.
pub fn worlds(quick: u64, limits: AccountLimits) -> impl Iterator<Item = World> {
    World::each(quick).map(move |mut world| {
        world.access.allow_streams(0, Some(limits));
        world.events_per_check = 32;
        world
    })
}

pub fn start_with_streams(world: &mut World, host: Host, settings: &LinkSettings) {
    world.disks.entry(host).or_default();
    world.start(host, settings);
}

pub fn start_cluster(world: &mut World) {
    for host in NODES {
        start_with_streams(world, host, &member(host, "c", &NODES));
    }
    world.await_nodes();
    world.run(SECOND);
}

/// Sends a request on a new connection. Exactly one answer must come.
#[track_caller]
pub fn request(world: &mut World, at: (Host, &str), subject: &str, headers: &str, body: &str) -> Message {
    let inbox = format!("inbox.{}", world.now.0);
    let text = publish(&format!("{subject} {inbox}"), headers, body);
    let client = world.client(at.0, at.1, &format!("SUB {inbox} 1\r\n{text}"));
    let answer = world.exactly(1, client).remove(0);
    world.close(client);
    answer
}

/// `verb` includes the capability.
#[track_caller]
pub fn ask(world: &mut World, at: (Host, &str), verb: &str, headers: &str) -> Message {
    request(world, at, &format!("$TASKAPI.{verb}"), headers, "")
}

#[track_caller]
pub fn submit(world: &mut World, at: (Host, &str), id: &str) {
    let answer = request(world, at, "$TASKAPI.submit.echo", &format!("Task-Id: {id}"), id);
    assert_eq!((answer.header("Task-Id"), answer.header("Task-Existed")), (Some(id), None), "{answer:?}");
}

/// 200 for an answer without a status.
pub fn status(answer: &Message) -> u16 {
    answer.headers.strip_prefix("NATS/1.0 ").map_or(200, |rest| rest[..3].parse().expect("a status"))
}

#[track_caller]
pub fn json_of(answer: &Message) -> Value {
    serde_json::from_str(&answer.body).unwrap_or_else(|_| panic!("{answer:?}"))
}

#[track_caller]
pub fn task_count(world: &mut World, at: (Host, &str)) -> usize {
    json_of(&ask(world, at, "list", ""))["tasks"].as_array().expect("a list").len()
}

/// Subscribes a worker of the capability `echo`.
pub fn worker(world: &mut World, (host, user): (Host, &str)) -> Socket {
    world.client(host, user, "SUB $TASK.job.echo task-echo;ack;durable;task 1\r\n")
}

/// Lets a worker finish its one job, and checks the result as a caller.
#[track_caller]
pub fn complete(world: &mut World, worker: Socket, caller: (Host, &str), id: &str) {
    let job = world.exactly(1, worker).remove(0);
    world.say(worker, &publish(&job.reply, "Ringbolt-Ack: result", "done"));
    let answer = ask(world, caller, "wait.echo", &format!("Task-Id: {id}"));
    assert_eq!((answer.header("Task-State"), &*answer.body), (Some("completed"), "done"), "{answer:?}");
}

/// The configuration with which a client creates the stream `TASKS`.
pub fn records_config() -> Value {
    json!({
        "name": "TASKS", "subjects": ["$TASK.state.>"], "max_msgs_per_subject": 1, "discard": "new",
        "discard_new_per_subject": true, "max_age": 86_400 * SECOND,
    })
}

//! Servers, task requests and workers.

use crate::simulation::cluster::world::{Message, SECOND, World, hub, leaf, member, publish};
use ringbolt_protocol::native::control::{Control, Hello, Proof};
use ringbolt_server::sim::SimClient;
use ringbolt_server::sim::cluster::{Host, NATIVE_PORT, Socket};
use ringbolt_shard::auth::{Credential, Permissions, Secret, User};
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

/// Starts a hub with streams as host 0, and its leaf node as host 1. The link's user is named `link`.
/// Returns the hub's settings.
pub fn start_hub_and_leaf(world: &mut World, rights: &Permissions, deny_exports: &[&str]) -> LinkSettings {
    let mut of_hub = hub(0);
    let user = User::new("link", Credential::Password(Secret::new("p")), 0);
    let listener = of_hub.leaf_listener.as_mut().expect("a hub");
    listener.access.add_user(User { permissions: Some(rights.clone()), ..user });
    start_with_streams(world, 0, &of_hub);
    let mut of_leaf = leaf(hub(1), 0);
    let remote = &mut of_leaf.leaf_remotes[0];
    remote.urls[0].user = "link".to_owned();
    remote.urls[0].password = "p".to_owned();
    remote.deny_exports = deny_exports.iter().map(|&pattern| pattern.to_owned()).collect();
    world.start(1, &of_leaf);
    world.run(3 * SECOND);
    of_hub
}

/// Runs a task of `echo` to its end, with the result `done`.
pub fn finish(world: &mut World, at: (Host, &str), id: &str) {
    submit(world, at, id);
    let member = worker(world, at);
    complete(world, member, at, id);
    world.close(member);
    world.run(SECOND);
}

/// Logs in with the native dialect.
pub fn native_client(world: &mut World, (host, user): (Host, &str)) -> (Socket, SimClient) {
    let socket = world.connect(host, NATIVE_PORT);
    let mut client = SimClient::default();
    for control in [
        Control::Hello(Hello { authenticate: true, ..Hello::PLAIN }),
        Control::Proof(Proof { user, password: "p", ..Proof::default() }),
    ] {
        client.say(&control);
        world.write(socket, &client.take_written());
        world.settle();
    }
    (socket, client)
}

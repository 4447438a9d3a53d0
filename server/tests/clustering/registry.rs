//! The agent registry in real processes: with nats-server peers, native clients and the command line.

use super::support::{ACCOUNTS, Certificates, RINGBOLT};
use crate::harness::cluster::{Kind, Node, await_interest, cluster};
use crate::harness::native::publish_frame;
use crate::harness::nats::Nats;
use crate::harness::server::{Running, Server, await_some, program, scratch};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

const EVENTS: &str = "$EVENTS.agent.*";

/// Null if nothing serves the subject.
fn ask(client: &mut Nats, operation: &str, body: &Value) -> Value {
    let reply = client.request(&format!("$REG.{operation}"), &body.to_string());
    serde_json::from_slice(&reply.payload).unwrap_or_default()
}

fn command(url: &str, words: &str) -> Command {
    let mut command = program();
    command.arg("agents").args(words.split(' ')).args(["--json", "--timeout", "30s", "--server", url]);
    command
}

fn agents(url: &str, words: &str) -> Result<Value, String> {
    let output = command(url, words).output().expect("it runs");
    match output.status.code() {
        Some(0) => Ok(serde_json::from_slice(&output.stdout).expect("JSON")),
        _ => Err(String::from_utf8_lossy(&output.stderr).into()),
    }
}

/// An agent on `outside` registers, is called from each server, renews and leaves. Nothing arrives twice.
fn assert_served(outside: &Node, registries: &[Node], user: &str) {
    let mut agent = Nats::connect(outside, user);
    agent.subscribe("$REG.agent.w.>");
    agent.drain();
    registries.iter().for_each(|node| await_interest(node, outside, user));
    let refusal = await_some("a registry", || {
        ask(&mut agent, "register", &json!({"name": "a"}))["error"]["code"].as_u64()
    });
    assert_eq!(refusal, 400, "a TTL is required");
    let entry = ask(&mut agent, "register", &json!({"name": "a", "caps": ["x"], "inbox": "w", "ttl": "10m"}));
    for node in registries.iter().chain([outside]) {
        let mut caller = Nats::connect(node, user);
        await_some("the agent", || (ask(&mut caller, "find", &json!({}))["total"] == 1).then_some(()));
        caller.publish("$REG.call.x", "back", &["Key: value"], &node.name);
        let call = agent.message("$REG.agent.w.>");
        assert!(
            call.payload == node.name.as_bytes()
                && call.headers.contains("Key: value")
                && call.reply == "back"
        );
    }
    let (mut owner, id) = (Nats::connect(outside, user), entry["id"].as_str().expect("an id"));
    owner.subscribe(EVENTS);
    owner.drain();
    registries.iter().for_each(|node| await_interest(node, outside, user));
    owner.drain();
    for healthy in [false, true].repeat(4) {
        let report = json!({"lease": entry["lease"], "healthy": healthy});
        assert_eq!(ask(&mut owner, &format!("renew.{id}"), &report)["success"], true);
        assert_eq!(owner.message(EVENTS).subject.ends_with(".healthy"), healthy);
    }
    assert_eq!(ask(&mut owner, &format!("leave.{id}"), &json!({}))["error"]["code"], 403);
}

#[test]
fn clients_of_a_nats_server_peer_use_the_registry() {
    let Some(nodes) = cluster(&[RINGBOLT, RINGBOLT, Kind::Nats], ACCOUNTS) else { return };
    assert_served(&nodes[2], &nodes[..2], "a");
}

#[test]
fn clients_of_a_nats_server_leaf_use_the_registry() {
    let hub = Node::hub(RINGBOLT, "").expect("ringbolt");
    let Some(leaf) = Node::leaf(Kind::Nats, &hub, "") else { return };
    assert_served(&leaf, &[hub], "");
}

#[test]
fn native_clients_register_and_call_and_the_capture_replays() {
    let folder = scratch();
    let mut server =
        Server::start(&["--shards", "2", "--capture-directory", folder.path().to_str().expect("UTF-8")]);
    let (mut agent, mut caller) = (server.connect_to_shard(1), server.connect_to_shard(0));
    agent.subscribe("inbox", None);
    agent.subscribe("$REG.agent.w.x", None);
    agent.write(&publish_frame(
        "$REG.register",
        Some("inbox"),
        7,
        br#"{"name":"a","caps":["x"],"inbox":"w"}"#,
    ));
    assert_eq!(agent.delivery().correlation_id, 7);
    caller.write(&publish_frame("$REG.call.x", Some("back"), 8, b"job"));
    let call = agent.delivery();
    assert_eq!((call.correlation_id, call.reply.as_deref(), &*call.payload), (8, Some("back"), &b"job"[..]));
    drop((agent, caller));
    server.signal("TERM");
    assert!(server.await_exit().success());
    let replays = std::fs::read_dir(&folder).expect("a directory").map(|file| {
        program().arg("replay").arg(file.expect("a file").path()).output().expect("it runs").status.success()
    });
    assert_eq!(replays.collect::<Vec<_>>(), [true; 2]);
}

#[test]
fn commands_register_watch_list_and_remove_agents() {
    let server = Server::start(&["--payload-bytes-max", "1KiB", "--zone", "home"]);
    let run = |words: &str| agents(&server.nats, words);
    let spawn =
        |words| Running(command(&server.nats, words).stdout(Stdio::piped()).spawn().expect("it starts"));
    let mut watch = spawn("watch");
    server.await_metric("ringbolt_subscriptions", |count| count == 1.0);
    let bound = spawn("register bound x");
    server.await_metric("ringbolt_registry_agents", |count| count == 1.0);
    drop(bound);
    let mut lines = BufReader::new(watch.0.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
    assert!(lines.any(|line| line.contains(r#""reason":"disconnected""#)));

    let mut client = Nats::connect(&server, "");
    (0..20).for_each(|_| _ = ask(&mut client, "register", &json!({"name": "many", "caps": ["x"]})));
    let entry = run(r#"register one x,y --ttl 10m --zone eu --load 2 --meta {"a":1}"#).expect("an entry");
    let [id, lease] = ["id", "lease"].map(|key| entry[key].as_str().expect("text"));
    assert_eq!(run("find x --zone eu --limit 1").expect("agents")["agents"][0]["meta"]["a"], 1);
    assert_eq!(run("find").expect("agents")["agents"][0]["zone"], "home");
    run(&format!("renew {id} --lease {lease} --healthy false")).expect("a renewal");
    for (words, total) in [("list", 21), ("list --name one", 1), ("find x", 20)] {
        assert_eq!(run(words).expect(words)["total"], total);
    }
    assert!(run("call y").expect_err("no agent").contains("no healthy agent"));
    run(&format!("leave {id} --lease {lease}")).expect("a removal");
    assert!(run(&format!("get {id}")).expect_err("it is gone").contains("no agent has the id"));
}

#[test]
fn commands_log_in_over_tls() {
    let (certificates, key) = (Certificates::new(), nkeys::KeyPair::new_user());
    let users = format!("authorization {{ users: [{{user: a, pass: b}}, {{nkey: {}}}] }}", key.public_key());
    let node = Node::start(RINGBOLT, &format!("{}\n{users}", certificates.block(""))).expect("ringbolt");
    let (list, seed) = (format!("list --ca {}", certificates.path("ca")), certificates.path("seed"));
    std::fs::write(&seed, key.seed().expect("a seed")).expect("a writable directory");
    agents(&format!("a:b@{}", node.nats), &list).expect("a login by password");
    agents(&node.nats, &format!("{list} --creds {seed}")).expect("a login by key");
    assert!(agents(&node.nats, &list).expect_err("no login").contains("Authorization"));
    agents(&format!("a:b@{}", node.nats), "list").expect_err("an unknown CA");
}

#[test]
fn the_subjects_are_ordinary_when_the_registry_is_off() {
    let server = Server::start(&["--registry", "no"]);
    assert!(agents(&server.nats, "list").expect_err("no responders").contains("no registry answers"));
}

#[test]
fn a_stream_that_names_the_subjects_keeps_them() {
    let node = Node::start(RINGBOLT, "jetstream { store_dir: store }").expect("ringbolt");
    let mut client = Nats::connect(&node, "");
    client.api("STREAM.CREATE.S", r#"{"name":"S","subjects":["$REG.>"],"storage":"memory"}"#);
    assert_eq!(ask(&mut client, "register", &json!({"name": "a"}))["seq"], 1);
    assert_eq!(ask(&mut client, "find", &json!({}))["seq"], 2);
}

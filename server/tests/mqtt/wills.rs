//! Wills across a restart and a restore.

use super::{LISTENER, start, start_in, tar, v5};
use crate::harness::cluster::{Kind, Node};
use crate::harness::mqtt::Mqtt;
use crate::harness::server::{Running, Server, await_some, program, scratch};
use crate::identity::mint::{Creds, Operator};
use crate::identity::wire::{FULL, Nats};
use nkeys::KeyPair;
use ringbolt_needs::needs;
use ringbolt_server::sim::mqtt_client::{Login, Message};
use ringbolt_testkit::tool;
use serde_json::json;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

fn with_will(name: &str) -> Login {
    v5(name).with_will(Message::new(&format!("state/{name}"), name, 1).retained())
}

fn stop(server: &mut Server, signal: &str) -> tempfile::TempDir {
    server.signal(signal);
    server.await_exit();
    std::mem::replace(&mut server.folder, scratch())
}

/// The first will to arrive, and any that were published with it.
fn await_wills(address: &str, login: Login) -> Vec<String> {
    let mut watcher = Mqtt::connect(address, login);
    watcher.listen("state/+", 1);
    watcher.until(|own| !own.messages.is_empty());
    watcher.send(Message::new("other", "follows the writes under way", 1));
    watcher.messages.drain(..).map(|message| message.payload).collect()
}

#[needs(mosquitto_pub, mosquitto_sub)]
#[test]
fn after_restarts_only_the_mosquitto_clients_that_stay_away_are_offline() {
    let (publish, subscribe) = (tool("mosquitto_pub"), tool("mosquitto_sub"));
    let command = |program, server: &Server, flags: &str| {
        let address = server.mqtt();
        let (host, port) = address.split_once(':').unwrap();
        let mut command = Command::new(program);
        command.args(["-h", host, "-p", port, "-q", "1"]).args(flags.split(' '));
        command
    };
    let device = |server: &Server, name: &str, session: &str| {
        let birth = format!("-t state/{name} -m Online -r");
        assert!(command(&publish, server, &birth).status().unwrap().success());
        let will = format!("--will-topic state/{name} --will-payload Offline --will-retain");
        let flags = format!("-i {name} -t state/{name} {will} {session}");
        let mut device = Running(command(&subscribe, server, &flags).stdout(Stdio::piped()).spawn().unwrap());
        let first = BufReader::new(device.0.stdout.as_mut().unwrap()).lines().next();
        assert_eq!(first.unwrap().unwrap(), "Online");
        device
    };
    let mut server = start(&[]);
    for (signal, session) in [("KILL", "-V mqttv311"), ("TERM", "-V mqttv5 -c")] {
        let devices = ["returning", signal].map(|name| device(&server, name, session));
        let folder = stop(&mut server, signal);
        drop(devices);
        server = start_in(folder, &[]);
    }
    let _returned = device(&server, "returning", "-V mqttv5");
    let states = await_some("the wills", || {
        let output = command(&subscribe, &server, "-t state/+ -v -C 3 -W 30").output().unwrap();
        let states = String::from_utf8(output.stdout).unwrap();
        std::thread::sleep(std::time::Duration::from_millis(200));
        (states.contains("KILL Offline") && states.contains("TERM Offline")).then_some(states)
    });
    assert!(states.contains("returning Online"), "{states}");
}

#[test]
fn a_restore_publishes_the_wills_of_the_devices_that_stay_away() {
    let server = start(&[]);
    let run = |arguments: &str| {
        let mut command = program();
        command.current_dir(&server.folder).args(arguments.split(' ')).args(["--admin", &server.admin]);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    let mut devices = ["returning", "away"].map(|name| Mqtt::connect(&server.mqtt(), with_will(name)));
    devices.iter_mut().for_each(|device| device.send(Message::new("other", "x", 1).retained()));
    run("streams backup all");
    run("streams restore all --replace-existing");
    devices.iter_mut().for_each(|device| device.until(|own| !own.is_open));
    let _returned = Mqtt::connect(&server.mqtt(), v5("returning"));
    assert_eq!(await_wills(&server.mqtt(), v5("")), ["away"]);
}

#[test]
fn the_stored_will_of_a_jwt_user_has_its_last_permissions() {
    let operator = Operator::new();
    let account = KeyPair::new_account();
    let mut claims = json!({ "limits": { "disk_storage": -1, "streams": -1, "consumer": -1 } });
    let users = operator.file(&json!({}), FULL, &[operator.account(&account, &claims)]);
    let store = scratch();
    let configuration =
        format!("{users}\njetstream {{ store_dir: \"{}\" }}\n{LISTENER}", store.path().display());
    let jwt = &Creds::new(&account, &json!({ "bearer_token": true })).jwt;
    let node = Node::start(Kind::Ringbolt(2), &configuration);
    let mut devices = ["denied", "permitted"]
        .map(|name| Mqtt::connect(&node.mqtt_address(), with_will(name).as_user("u", jwt)));
    claims["iat"] = json!(2000);
    claims["default_permissions"] = json!({ "pub": { "deny": ["state.denied"] } });
    assert!(Nats::administrator(&node, &operator).push(&operator.account(&account, &claims)));
    devices.iter_mut().for_each(|device| device.send(Message::new("other", "x", 1).retained()));
    drop(node);
    let node = Node::start(Kind::Ringbolt(2), &configuration);
    assert_eq!(await_wills(&node.mqtt_address(), v5("").as_user("u", jwt)), ["permitted"]);
}

/// `RINGBOLT_BLESS=1` writes the fixture of a new format.
#[test]
fn a_stored_will_of_format_1_is_published() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/mqtt-1/will.tar.gz");
    if !fixture.exists() && std::env::var_os("RINGBOLT_BLESS").is_some() {
        let mut server = start(&[]);
        let _device = Mqtt::connect(&server.mqtt(), with_will("device"));
        tar("-czf", &fixture, stop(&mut server, "TERM").path());
    }
    let folder = scratch();
    tar("-xzf", &fixture, folder.path());
    let server = start_in(folder, &[]);
    assert_eq!(await_wills(&server.mqtt(), v5("")), ["device"]);
}
